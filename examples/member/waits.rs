//! Reports on standard error why a member is waiting, and for which peers.

use std::time::Duration;

use quorate::{
    client::{Client, Completion},
    node::Status,
};

/// A status poller that remembers the last reported reason.
pub(crate) struct Waits {
    client: Client,
    asked: Option<Completion<Status>>,
    next: Duration,
    said: Option<String>,
}

impl Waits {
    pub(crate) fn new(client: Client) -> Self {
        let next = client.now() + INTERVAL;
        Self { client, asked: None, next, said: None }
    }

    /// Polls the status once per second, and prints the reason when it changes. Call this often.
    pub(crate) fn look(&mut self) {
        if let Some(Ok(status)) = self.asked.as_mut().and_then(Completion::try_take) {
            self.asked = None;
            let now = status.waiting.map(|it| it.to_string());
            match (&self.said, &now) {
                (said, Some(text)) if said.as_ref() != Some(text) => eprintln!("{text}"),
                (Some(_), None) => eprintln!("no longer waiting"),
                _ => {}
            }
            self.said = now;
        }
        let now = self.client.now();
        if now >= self.next {
            self.next = now + INTERVAL;
            self.asked = Some(self.client.status());
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(1);

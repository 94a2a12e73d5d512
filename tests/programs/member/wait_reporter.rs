//! Reports on standard error why a member is waiting, and for which peers.

use std::time::Duration;

use quorate::{
    client::{Client, Completion},
    status::Status,
};

/// A status poller that remembers the last reported reason.
pub(crate) struct WaitReporter {
    client: Client,
    pending: Option<Completion<Status>>,
    /// The time of the next status request, on the client's clock.
    next: Duration,
    /// The reason in the last status, or `None` if the member was not waiting.
    reported: Option<String>,
}

impl WaitReporter {
    pub(crate) fn new(client: Client) -> Self {
        let next = client.now() + INTERVAL;
        Self { client, pending: None, next, reported: None }
    }

    /// Polls the status once per second, and prints the reason when it changes. Call this often.
    pub(crate) fn poll(&mut self) {
        if let Some(Ok(status)) = self.pending.as_mut().and_then(Completion::try_take) {
            self.pending = None;
            let now = status.waiting.map(|it| it.to_string());
            match (&self.reported, &now) {
                (reported, Some(text)) if reported.as_ref() != Some(text) => eprintln!("{text}"),
                (Some(_), None) => eprintln!("no longer waiting"),
                _ => {}
            }
            self.reported = now;
        }
        let now = self.client.now();
        if now >= self.next {
            self.next = now + INTERVAL;
            self.pending = Some(self.client.status());
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(1);

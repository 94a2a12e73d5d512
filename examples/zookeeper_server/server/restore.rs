//! Rebuilds the cluster in `--peers` after a backup was restored on one of its servers.
//!
//! The empty servers stop bootstrapping and join, and the leader adds and promotes them.

use std::time::Duration;

use quorate::{
    client::{Client, Completion},
    node::{Status, Waiting},
};

/// Takes this server's part in rebuilding a restored cluster.
pub(crate) struct Rebuilder {
    client: Client,
    status: Option<Completion<Status>>,
    next_status: Duration,
    /// The membership change in flight. A failed one is retried after the next status.
    change: Option<Completion<()>>,
}

/// The action that the server must take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    Continue,
    /// Reopen the node as a member that joins.
    Join,
}

impl Rebuilder {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, status: None, next_status: Duration::ZERO, change: None }
    }

    /// Checks the status once a second, and starts the next membership change. Never blocks.
    pub(crate) fn poll(&mut self) -> Next {
        if let Some(Ok(status)) = self.status.as_mut().and_then(Completion::try_take) {
            self.status = None;
            if matches!(status.waiting, Some(Waiting::RestoredPeer(_))) {
                return Next::Join;
            }
            if self.change.as_ref().is_none_or(Completion::is_done) {
                self.change = self.next_change(&status);
            }
        }
        let now = self.client.now();
        if now >= self.next_status {
            self.next_status = now + INTERVAL;
            self.status = Some(self.client.status());
        }
        Next::Continue
    }

    fn next_change(&self, status: &Status) -> Option<Completion<()>> {
        if status.predecessors.is_empty() || status.leader != Some(status.id) {
            return None;
        }
        if let Some(&applicant) = status.applicants.first() {
            return Some(self.client.add_learner(applicant));
        }
        let mut caught_up = status.configured.intersection(&status.synced);
        let learner = caught_up.find(|id| status.members.get(id).is_some_and(|it| !it.voter))?;
        Some(self.client.promote(*learner))
    }
}

const INTERVAL: Duration = Duration::from_secs(1);

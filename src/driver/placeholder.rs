//! The stand-in for a member that currently has no node. It reports the reason in the status, and
//! leaves requests queued until there is a node.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    client::{Error, mailbox::Calls},
    config::Config,
    driver::HostContext,
    id::{Boot, StoreId},
    node::{Node, OpenError, Restored, Waiting},
    request::RequestError,
    time::Now,
};

/// An endpoint that responds in place of a node.
#[derive(Debug)]
pub(crate) struct PlaceholderEndpoint {
    /// A joining node that receives no messages. It only supplies the status of a non-member.
    node: Node,
    request_timeout: Duration,
    /// The reason for which the member is waiting.
    why: Arc<Mutex<String>>,
}

impl PlaceholderEndpoint {
    pub(crate) fn new(joining: Config, why: Arc<Mutex<String>>) -> Result<Self, OpenError> {
        let request_timeout = joining.tick_interval() * joining.limits().request_ticks_max;
        let store = StoreId::from_bytes([0; 16]);
        let boot = Boot { counter: 1, nonce: 0 };
        Ok(Self { node: Node::open(joining, Restored::new(store, boot))?, request_timeout, why })
    }

    /// Answers status requests, fails the requests that have timed out, and runs the timers and
    /// tasks of handles. Returns the time of the next turn.
    pub(crate) fn turn(&self, context: &HostContext, now: Now) -> Duration {
        let HostContext { inbox, shared, .. } = context;
        let mailbox = &shared.mailbox;
        mailbox.begin_turn(now.mono);
        inbox.take_all();
        let late = now.mono.saturating_sub(self.request_timeout);
        let why = Error::Request(RequestError::NoLeader);
        for promise in mailbox.give_up(&mut Calls::new(), late, &why).status {
            let mut status = self.node.status();
            status.waiting = Some(Waiting::Cluster(self.why.lock().clone()));
            promise.fill(Ok(status));
        }
        *shared.request_timeout.lock() = self.request_timeout;
        shared.writes.give_up(&why);
        shared.timers.fire();
        shared.tasks.run();
        shared.timers.next_deadline(now.mono + TURN)
    }
}

/// The interval between checks for timeouts.
const TURN: Duration = Duration::from_millis(100);

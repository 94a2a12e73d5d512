//! A member that has no node yet, or no more: it says what it waits for, and keeps what it is asked
//! for until it has one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    client::{Error, Shared, local::LocalCall, mailbox::Answerable},
    config::Config,
    id::{Boot, StoreId},
    node::{Node, OpenError, Restored, Waiting},
    request::RequestError,
    time::Now,
};

/// What answers in place of a node.
#[derive(Debug)]
pub(crate) struct PlaceholderEndpoint {
    /// Joins, and hears of nobody: it only says how a member is that belongs to no cluster.
    node: Node,
    /// How long a call waits for its answer.
    request_timeout: Duration,
    /// What the member waits for.
    why: Arc<Mutex<String>>,
}

impl PlaceholderEndpoint {
    pub(crate) fn new(joining: Config, why: Arc<Mutex<String>>) -> Result<Self, OpenError> {
        let request_timeout = joining.tick_interval() * joining.limits().request_ticks_max;
        let (store, boot) = (StoreId::from_bytes([0; 16]), Boot { counter: 1, nonce: 0 });
        Ok(Self { node: Node::open(joining, Restored::new(store, boot))?, request_timeout, why })
    }

    /// Answers who asks for the status, and who has waited for too long; and what handles do by
    /// themselves goes on. Returns when more of that is due.
    pub(crate) fn turn(&self, shared: &Arc<Shared>, now: Now) -> Duration {
        let mailbox = &shared.mailbox;
        mailbox.begin_turn(now.mono);
        mailbox.drop_frames();
        let late = now.mono.saturating_sub(self.request_timeout);
        let why = Error::Request(RequestError::NoLeader);
        let Answerable { status, late } = mailbox.pick(late, &why, &mut BTreeSet::new());
        for call in status {
            if let LocalCall::Status(promise) = call {
                let mut status = self.node.status();
                status.waiting = Some(Waiting::Cluster(self.why.lock().clone()));
                promise.fill(Ok(status));
            }
        }
        late.into_iter().for_each(|(call, why, adopt)| call.refuse_adopting(why, adopt));
        *shared.request_timeout.lock() = self.request_timeout;
        shared.timers.fire(&shared.clock);
        shared.tasks.run();
        shared.timers.next_deadline(now.mono + TURN)
    }
}

/// How often it looks who has waited for too long.
const TURN: Duration = Duration::from_millis(100);

//! The writes of a node's calls. `WriteOrder` decides when each is sent.

use std::time::Duration;

use bytes::Bytes;

use super::{Calls, Event, Fence, routing::Waiter};
use crate::{
    base::{
        id::{LeaseId, SessionId},
        mutant::Mutant,
        op::{Check, FencePosition, Guard, Op, OpError, Txn},
        path::Path,
    },
    core::{
        node::Node,
        request::{Request, SessionEndpoint},
        session::{
            Error,
            write_order::{OrderedWrite, Resolved},
            written::{Written, without_fence},
        },
    },
};

pub(super) struct QueuedWrite {
    call: u64,
    kind: WriteKind,
    /// A lower bound for the time at which the last attempt was sent.
    sent_at: Duration,
}

pub(super) enum WriteKind {
    Plain(Txn),
    /// `txn` has the fence at `position`.
    Fenced {
        txn: Txn,
        fence: Fence,
        position: FencePosition,
    },
    /// Creates the znode of a claim.
    Ephemeral(Path, Bytes),
    Grant(Duration),
    Revoke(LeaseId),
}

impl WriteKind {
    fn txn(&self, session: SessionId) -> Txn {
        match self {
            Self::Plain(txn) | Self::Fenced { txn, .. } => txn.clone(),
            // Unlike a create, this put makes the missing parents.
            Self::Ephemeral(path, data) => {
                let lease = Some(session.lease());
                Txn::new(Op::PutLeased { path: path.clone(), data: data.clone(), lease })
                    .guard(Guard { path: path.clone(), check: Check::Exists(false) })
            }
            Self::Grant(ttl) => Op::Grant { ttl: *ttl }.into(),
            Self::Revoke(lease) => Op::Revoke { lease: *lease }.into(),
        }
    }
}

impl OrderedWrite for QueuedWrite {
    fn outlives_session(&self) -> bool {
        !matches!(self.kind, WriteKind::Fenced { .. } | WriteKind::Revoke(_))
    }

    fn is_repeated(&self, result: &Result<Written, Error>) -> bool {
        // A write in flight has no timeout, so only the end of its session leaves the outcome
        // unknown. Whatever these two have created has ended with that session.
        matches!(self.kind, WriteKind::Ephemeral(..) | WriteKind::Grant(_))
            && result.as_ref().is_err_and(Error::outcome_unknown)
    }
}

impl Calls {
    pub(super) fn queue_timed_write(&mut self, call: u64, kind: WriteKind) {
        let write = QueuedWrite { call, kind, sent_at: Duration::ZERO };
        self.writes.push(call, write, Some(self.elapsed.saturating_add(self.request_timeout)));
    }

    /// Queues the write of a claim or a lease. It has no timeout, which would leave it unknown what
    /// the session holds.
    pub(super) fn queue_write(&mut self, position: u64, call: u64, kind: WriteKind) {
        self.writes.push(position, QueuedWrite { call, kind, sent_at: Duration::ZERO }, None);
    }

    /// Sends the writes that no earlier call holds up.
    pub(super) fn send_writes(&mut self, node: &mut Node) {
        while let Some(position) = self.writes.next_to_send(self.elapsed) {
            if self.order.holds_up(position) && !Mutant::CallOvertakes.active() {
                return;
            }
            match self.session(node) {
                None => return,
                Some(Ok(session)) => self.send_write(position, session, node),
                Some(Err(error)) => {
                    if let Some(failed) = self.writes.lacks_session(position, error, self.elapsed) {
                        self.finish_write(failed, node);
                    }
                }
            }
        }
    }

    fn send_write(&mut self, position: u64, session: SessionId, node: &mut Node) {
        let write = self.writes.get_mut(position).expect("it is unresolved");
        write.sent_at = self.routes.now;
        let txn = write.kind.txn(session);
        self.writes.begin_attempt(position, txn.bytes());
        match self.routes.sessions.submit(node, session, |seq| Request::SessionTxn { seq, txn }) {
            Ok((ticket, write)) => {
                // The queue has deadlines of its own, and must learn the outcome of each attempt.
                node.disable_timeout(session, ticket);
                self.routes.expect(ticket, Some(write), Waiter::Write(position));
            }
            Err(error) => self.write_answered(position, Err(error.into()), node),
        }
    }

    pub(super) fn write_answered(
        &mut self,
        position: u64,
        result: Result<Written, Error>,
        node: &Node,
    ) {
        self.writes.record(position, result);
        let now = self.elapsed;
        while let Some(resolved) = self.writes.next_resolved(|| now) {
            self.finish_write(resolved, node);
        }
    }

    /// Passes the result of a write on to its call.
    pub(super) fn finish_write(&mut self, resolved: Resolved<QueuedWrite>, node: &Node) {
        let Resolved { write: QueuedWrite { call, kind, sent_at }, result, .. } = resolved;
        let result = match kind {
            WriteKind::Plain(_) => result,
            WriteKind::Fenced { fence, position, .. } => {
                without_fence(result, position).map_err(|error| fence.explain(error))
            }
            WriteKind::Ephemeral(..) => return self.ephemeral_created(call, result),
            WriteKind::Grant(_) => return self.lease_granted(call, result, sent_at, node),
            // After a failure, the lease has ended already, or expires for lack of keep-alives.
            WriteKind::Revoke(_) => return self.finish_lease_release(call),
        };
        match result {
            Ok(Written { zxid, outcome }) => {
                self.emit(call, |call| Event::Written { call, zxid, outcome });
            }
            Err(error) => self.fail(call, error),
        }
    }
}

impl Fence {
    /// Turns the error of a write into [`Error::TermLost`] if the loss of this fence has caused it.
    fn explain(&self, error: Error) -> Error {
        let has_failed = match error.op() {
            Some(OpError::GuardFailed { path, .. }) => *path == self.znode.path,
            _ => false,
        };
        if !has_failed && !error.is_session_lost() {
            return error;
        }
        let cause = error.op().cloned().map(Box::new);
        Error::TermLost { path: self.path.clone(), outcome_unknown: false, cause }
    }
}

//! The additional leases of a node's calls. `Sessions` sends their keep-alives.

use std::{mem, time::Duration};

use super::{ByNumber, Calls, Event, Release, numbers, own_session::Deadline, writes::WriteKind};
use crate::{
    base::{
        id::{LeaseId, SessionId},
        op::Outcome,
    },
    core::{
        node::Node,
        request::SessionEndpoint,
        session::{Error, attached::first_keep_alive, written::Written},
    },
};

#[derive(Default)]
pub(super) struct Leases {
    by_call: ByNumber<LeaseCall>,
    /// The calls whose lease was granted so late that it must be renewed before it can be reported.
    unconfirmed: Vec<u64>,
    /// The calls whose grant was refused for now, as by a full disk, and waits for the next tick.
    delayed: Vec<u64>,
}

struct LeaseCall {
    ttl: Duration,
    /// `None` while the write that grants it is unresolved or delayed.
    granted: Option<Granted>,
    /// Whether the application counts as the holder.
    is_held: bool,
    release: Release,
}

#[derive(Clone, Copy)]
struct Granted {
    session: SessionId,
    lease: LeaseId,
    deadline: Deadline,
}

impl Leases {
    pub(super) fn len(&self) -> usize {
        self.by_call.len()
    }

    pub(super) fn contains(&self, call: u64) -> bool {
        self.by_call.contains_key(&call)
    }
}

impl Calls {
    pub(super) fn add_lease(&mut self, call: u64, ttl: Duration) {
        let lease =
            LeaseCall { ttl, granted: None, is_held: false, release: Release::NotRequested };
        self.leases.by_call.insert(call, lease);
        self.queue_write(call, call, WriteKind::Grant(ttl));
    }

    pub(super) fn held_lease(&self, call: u64, now: Duration) -> Option<LeaseId> {
        let granted = self.leases.by_call.get(&call).filter(|lease| lease.is_held)?.granted?;
        (now < self.lease_deadline(granted)).then_some(granted.lease)
    }

    fn lease_deadline(&self, granted: Granted) -> Duration {
        granted.deadline.at.min(self.session_deadline())
    }

    /// Handles the result of the write that was sent at `sent_at`.
    pub(super) fn lease_granted(
        &mut self,
        call: u64,
        result: Result<Written, Error>,
        sent_at: Duration,
        node: &Node,
    ) {
        let session = self.open_session();
        let Some(state) = self.leases.by_call.get_mut(&call) else { return };
        let (lease, ttl, session) = match (result, session) {
            (Ok(Written { outcome: Outcome::Granted { lease, ttl }, .. }), Some(session)) => {
                (lease, ttl, session)
            }
            (Err(error), _) if error.is_transient() => return self.leases.delayed.push(call),
            (result, _) => {
                self.leases.by_call.remove(&call);
                let error = result.err().unwrap_or_else(Error::unexpected_write_response);
                return self.fail_lasting(call, &"a lease", error);
            }
        };
        // The lease may have started at any time after the request.
        let until = node.earliest_end(sent_at, ttl);
        state.granted = Some(Granted { session, lease, deadline: Deadline::new(until, ttl, node) });
        if state.release == Release::Started {
            let position = self.next_number();
            return self.start_lease_release(call, position);
        }
        self.routes.sessions.keep_lease(session, lease, call, ttl, first_keep_alive(until, ttl));
        self.confirm_lease(call);
    }

    /// Reports a granted lease if it is valid, and asks for another if it has ended before that.
    fn confirm_lease(&mut self, call: u64) {
        let Some(&LeaseCall {
            granted: Some(granted), ttl, release: Release::NotRequested, ..
        }) = self.leases.by_call.get(&call)
        else {
            return;
        };
        let deadline = self.lease_deadline(granted);
        let state = self.leases.by_call.get_mut(&call).expect("it was just found");
        if self.routes.sessions.lease(granted.session, granted.lease).is_none() {
            state.granted = None;
            let position = self.next_number();
            self.queue_write(position, call, WriteKind::Grant(ttl));
        } else if self.routes.now < deadline {
            state.is_held = true;
            self.next_loss = self.next_loss.min(deadline);
            self.emit(call, |call| Event::Granted { call, lease: granted.lease });
        } else {
            self.leases.unconfirmed.push(call);
        }
    }

    pub(super) fn tick_leases(&mut self) {
        for call in mem::take(&mut self.leases.unconfirmed) {
            self.confirm_lease(call);
        }
        for call in mem::take(&mut self.leases.delayed) {
            let LeaseCall { ttl, release, .. } = self.leases.by_call[&call];
            if release == Release::Started {
                self.finish_lease_release(call);
            } else {
                let position = self.next_number();
                self.queue_write(position, call, WriteKind::Grant(ttl));
            }
        }
    }

    pub(super) fn lease_renewed(&mut self, session: SessionId, lease: LeaseId, until: Duration) {
        let call = self.routes.sessions.lease(session, lease);
        let state = call.and_then(|call| self.leases.by_call.get_mut(call));
        if let Some(granted) = state.and_then(|state| state.granted.as_mut()) {
            granted.deadline.renew(until);
        }
    }

    pub(super) fn lease_ended(&mut self, session: SessionId, lease: LeaseId) {
        let Some(call) = self.routes.sessions.forget_lease(session, lease) else { return };
        if self.leases.by_call.get(&call).is_some_and(|state| state.is_held) {
            self.lose_lease(call);
        }
    }

    /// Reports the loss of the held leases whose deadline has passed, and schedules that of the
    /// others.
    pub(super) fn expire_leases(&mut self) {
        for call in numbers(&self.leases.by_call, |state| state.is_held) {
            let granted = self.leases.by_call[&call].granted.expect("a held lease was granted");
            let deadline = self.lease_deadline(granted);
            if self.routes.now < deadline {
                self.next_loss = self.next_loss.min(deadline);
            } else {
                // Without keep-alives, the lease expires in the cluster too.
                self.routes.sessions.forget_lease(granted.session, granted.lease);
                self.lose_lease(call);
            }
        }
    }

    fn lose_lease(&mut self, call: u64) {
        self.leases.by_call.remove(&call);
        self.emit(call, |call| Event::Lost { call });
    }

    /// Returns whether `call` is a lease that had not been released yet.
    pub(super) fn request_lease_release(&mut self, call: u64) -> bool {
        let state = self.leases.by_call.get_mut(&call);
        let Some(state) = state.filter(|state| state.release == Release::NotRequested) else {
            return false;
        };
        state.release = Release::Queued;
        state.is_held = false;
        true
    }

    /// Revokes a lease with a write at `position`, or does so once it has been granted.
    pub(super) fn start_lease_release(&mut self, call: u64, position: u64) {
        let Some(state) = self.leases.by_call.get_mut(&call) else { return };
        state.release = Release::Started;
        if let Some(Granted { session, lease, .. }) = state.granted {
            self.routes.sessions.forget_lease(session, lease);
            self.queue_write(position, call, WriteKind::Revoke(lease));
        }
    }

    pub(super) fn finish_lease_release(&mut self, call: u64) {
        if self.leases.by_call.remove(&call).is_some() {
            self.emit(call, |call| Event::Released { call });
        }
    }

    pub(super) fn end_leases(&mut self, error: &Error) {
        for call in numbers(&mem::take(&mut self.leases).by_call, |_| true) {
            self.fail(call, error.clone());
        }
    }
}

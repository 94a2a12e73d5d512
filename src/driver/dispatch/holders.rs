//! Passes the reports of contenders on to the handles that wait for their locks or hold them.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use foldhash::fast::FixedState;

use crate::{
    base::collections,
    client::{Error, NodeGone, Session, completion::Promise, ownership::Ownership},
    core::session::contenders::{Report, Runners, Standing},
};

/// The handles of all contenders, by the ids of those.
#[derive(Default)]
pub(super) struct Holders {
    holders: HashMap<u64, Holder, FixedState>,
    /// The start time and id of each release that a caller awaits, oldest first. An entry stays
    /// until its timeout, even if the release has completed.
    releasing: VecDeque<(Duration, u64)>,
}

/// The calls that belong to one contender. A promise without a completion ignores its result.
struct Holder {
    /// Keeps the session open until the contender has left its queue.
    session: Session,
    /// The state from which guards and terms read the contender's position.
    ownership: Arc<Ownership>,
    /// The call that waits to become the holder.
    grant: Promise<()>,
    /// The call that waits for the znode to be deleted.
    released: Promise<()>,
}

impl Holders {
    /// Registers the handles of a new contender. `grant` is filled when it holds the lock.
    pub(super) fn insert(
        &mut self,
        session: Session,
        ownership: Arc<Ownership>,
        grant: Promise<()>,
    ) {
        let released = Promise::default();
        self.holders.insert(ownership.id, Holder { session, ownership, grant, released });
    }

    /// Records the release of a contender. `promise` is filled when its znode is deleted.
    pub(super) fn release(&mut self, id: u64, promise: Promise<()>, now: Duration) {
        let Some(holder) = self.holders.get_mut(&id) else {
            // The contender and its znode are already gone.
            promise.fill(Ok(()));
            return;
        };
        // A call that still waits for the lock has been cancelled.
        holder.grant = Promise::default();
        // The release of a dropped guard has no caller that could be answered or timed out.
        if promise.has_completion() {
            debug_assert!(!holder.released.has_completion(), "a position is released once");
            holder.released = promise;
            self.releasing.push_back((now, id));
        }
    }

    /// Takes the reports of `runners`.
    pub(super) fn update(&mut self, runners: &mut Runners, now: Duration) {
        while let Some((id, report)) = runners.next_report() {
            let holder = self.holders.get_mut(&id).expect("a contender has handles until it ends");
            match report {
                Report::Moved(standing) => holder.ownership.publish(standing),
                Report::Granted(znode) => {
                    holder.ownership.grant(znode);
                    mem::take(&mut holder.grant).fill(Ok(()));
                }
                // The call sees no error. If it waits for too long, the service's warning names
                // this one as the cause.
                Report::Retried(error) => {
                    holder.session.client().shared().retried.record(error, now)
                }
                Report::Ended { error, released } => {
                    self.holders.remove(&id).expect("it was just found").end(error, released);
                }
            }
        }
    }

    /// Times out the releases that started before `cutoff`. The znodes are still deleted.
    pub(super) fn give_up(&mut self, cutoff: Duration) {
        while let Some(&(started, id)) = self.releasing.front() {
            if started >= cutoff {
                break;
            }
            self.releasing.pop_front();
            if let Some(holder) = self.holders.get_mut(&id) {
                mem::take(&mut holder.released).fill(Err(Error::timed_out()));
            }
        }
    }

    /// Fails all calls, because the endpoint has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        // Callers are woken in the order of their calls, and not in that of the hash map.
        let mut holders: Vec<_> = mem::take(&mut self.holders).into_values().collect();
        collections::sort_by_key(&mut holders, |holder| holder.ownership.id);
        for holder in holders {
            // A write of the contender may be in flight, so its outcome is unknown.
            let error = gone.error_with_unknown_outcome();
            holder.end(error.clone(), Err(error));
        }
    }
}

impl Holder {
    fn end(self, error: Error, released: Result<(), Error>) {
        self.ownership.publish(Standing::Lost);
        self.grant.fill(Err(error));
        self.released.fill(released);
    }
}

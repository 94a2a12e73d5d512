//! The shared state of a contender's position in the queue of a lock or an election.
//!
//! The host writes the state. Guards and terms read it, so they all agree on whether the lock is
//! held. If a job takes several permits of a semaphore, their znodes count as one claim here, with
//! a state for each znode.

use std::{
    fmt, mem,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;

use crate::{
    base::{id::Zxid, op::Guard, path::Path},
    client::{
        Client, LeaseState, Session, States, state::session::SessionCell, states::Observable,
    },
    core::{recipes::contender::OwnZnode, session::contenders::Standing},
    sys::task::{Notify, Subscription},
};

/// The state of a contender, from joining its queue until it has left. It keeps neither the
/// position nor the session alive.
pub(crate) struct Ownership {
    /// Identifies the contender in the calls to the host.
    pub(crate) id: u64,
    session: Arc<SessionCell>,
    client: Client,
    standing: Mutex<Standing>,
    /// The holder's znode. It is set before the caller learns that the lock is granted.
    znode: OnceLock<OwnZnode>,
    /// Whether the handle has left the queue. If so, it is not held, whatever the host reports.
    has_left: AtomicBool,
    /// If several znodes make up one claim, the state of the one whose fence guards the job's
    /// writes. The loss of this contender's own znode marks that other state as incomplete.
    fencing_ownership: OnceLock<Weak<Self>>,
    /// Whether this znode fences a claim of which another znode was lost. If so, this znode does
    /// not count as held either.
    is_incomplete: AtomicBool,
    /// Notified when `standing`, `has_left` or `is_incomplete` changes.
    changed: Notify,
}

impl Ownership {
    pub(super) fn new(session: &Session) -> Self {
        Self {
            id: session.client().next_id(),
            session: Arc::clone(session.cell()),
            client: session.client().clone(),
            standing: Mutex::new(Standing::Waiting(None)),
            znode: OnceLock::new(),
            has_left: AtomicBool::new(false),
            fencing_ownership: OnceLock::new(),
            is_incomplete: AtomicBool::new(false),
            changed: Notify::default(),
        }
    }

    /// Records the position that the host has observed, and wakes the observers if it has changed.
    pub(crate) fn publish(&self, standing: Standing) {
        let before = mem::replace(&mut *self.standing.lock(), standing);
        debug_assert!(
            before.may_become(standing),
            "a contender went from {before:?} to {standing:?}"
        );
        // The host publishes after each response, and most change nothing.
        if before != standing {
            self.propagate_loss();
            self.changed.notify_all();
        }
    }

    /// Makes this znode part of a claim of several znodes, so that losing it ends that claim.
    /// `fence` is the state of the znode that fences the claim's writes.
    pub(crate) fn bind_to(&self, fence: &Arc<Self>) {
        assert!(
            self.fencing_ownership.set(Arc::downgrade(fence)).is_ok(),
            "a znode belongs to one claim"
        );
        // The znode may have been lost while the holder waited for the others.
        self.propagate_loss();
    }

    /// Marks the claim that this znode is part of as incomplete, if this znode was lost.
    fn propagate_loss(&self) {
        let is_lost = *self.standing.lock() == Standing::Lost;
        // A handle that has left is being released. A release deletes the other znodes of a claim
        // before the fencing one, and that is no loss.
        if !is_lost || self.has_left() {
            return;
        }
        if let Some(fence) = self.fencing_ownership.get().and_then(Weak::upgrade) {
            fence.is_incomplete.store(true, Ordering::Release);
            fence.changed.notify_all();
        }
    }

    /// Records the znode with which the contender holds the lock.
    pub(crate) fn grant(&self, znode: OwnZnode) {
        debug_assert_eq!(*self.standing.lock(), Standing::First, "only the first is granted");
        assert!(self.znode.set(znode).is_ok(), "a contender is granted its lock once");
    }

    /// Records that the handle has left the queue. Returns `false` if it already had.
    pub(super) fn mark_left(&self) -> bool {
        let had_left = self.has_left.swap(true, Ordering::AcqRel);
        self.changed.notify_all();
        !had_left
    }

    /// Returns whether the handle has left the queue.
    pub(super) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Acquire)
    }

    /// Waits until another contender is known to be ahead of this one.
    pub(super) async fn blocked(&self) {
        self.changed.wait_for(|| self.ahead()).await;
    }

    /// Returns the number of contenders ahead of this one, if it is waiting and that is known.
    pub(super) fn ahead(&self) -> Option<usize> {
        match *self.standing.lock() {
            Standing::Waiting(ahead) => ahead,
            Standing::First | Standing::Lost => None,
        }
    }

    /// Returns the state of the session's lease if this contender holds the lock, and `Lost`
    /// otherwise.
    pub(crate) fn lease_state(&self) -> LeaseState {
        // The host publishes the loss of a claim before it publishes a later renewal. This reads in
        // the opposite order, the lease first, so that it cannot combine the old standing with the
        // new deadline.
        let lease = self.session.state(&self.client);
        let is_first = *self.standing.lock() == Standing::First;
        let is_incomplete = self.is_incomplete.load(Ordering::Acquire);
        if !is_first || is_incomplete || self.has_left() {
            return LeaseState::Lost;
        }
        lease
    }

    pub(crate) fn states(self: &Arc<Self>) -> States {
        States::new(&self.client, Arc::clone(self))
    }

    /// Returns the condition that a transaction meets while the holder's znode exists. Comparing
    /// the czxid excludes a later znode with the same path.
    pub(crate) fn fence(&self) -> Guard {
        self.znode().fence()
    }

    /// Returns the czxid of the holder's znode, which grows with each holder.
    pub(crate) fn token(&self) -> Zxid {
        self.znode().token
    }

    /// Returns the path of the holder's own znode.
    pub(crate) fn path(&self) -> &Path {
        &self.znode().path
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn session(&self) -> &Arc<SessionCell> {
        &self.session
    }

    fn znode(&self) -> &OwnZnode {
        self.znode.get().expect("only a holder asks for its znode")
    }
}

impl Observable for Arc<Ownership> {
    fn state(&self, _: &Client) -> LeaseState {
        self.lease_state()
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        subscription.add(&self.changed);
        self.session.subscribe(client, subscription);
    }
}

impl fmt::Debug for Ownership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let standing = *self.standing.lock();
        f.debug_struct("Ownership")
            .field("session", &self.session.id)
            .field("standing", &standing)
            .field("znode", &self.znode.get())
            .finish_non_exhaustive()
    }
}

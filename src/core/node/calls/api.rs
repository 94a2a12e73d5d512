//! The methods with which an application makes calls on a node.

use std::time::Duration;

use bytes::Bytes;

#[cfg(doc)]
use super::Event;
use super::{
    CallId, Calls, Fence, SessionOptions, claims::ClaimKind, watches::Watched, writes::WriteKind,
};
use crate::{
    base::{
        id::{LeaseId, Lineage, Zxid},
        op::{Identities, Op, Txn},
        path::Path,
        time::Now,
    },
    core::{
        node::Node,
        recipes::Layout,
        request::{Misuse, ReadOp},
        session::{Error, write_order::QUEUED_MAX},
    },
};

/// # Calls
///
/// A call returns its id at once, and its results are [`Event`]s in [`ready`](Self::ready). Calls
/// can be made at any time, also before there is a leader. They take effect in the order in which
/// they were made, and each write at most once. The node opens a session for them, renews it,
/// replaces it when it is lost, and retries refused requests.
///
/// A read or a write that has not succeeded within the request timeout (10 s by default) ends with
/// [`Event::Failed`]. The other calls wait for a quorum without a timeout, and last until they are
/// [released](Self::release). They fail only for a permanent cause, such as an ACL or a limit,
/// which is also logged.
///
/// # Errors
///
/// Each fails at once if its path is invalid, if the node has [ended](Self::ended), or with
/// [`Error::Full`] if 131,072 calls are unfinished.
impl Node {
    /// Writes a value, and creates the znode and its parents if they are missing. The event is
    /// [`Event::Written`].
    pub fn put(&mut self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Result<CallId, Error> {
        self.txn(put(path.as_ref(), data.into())?)
    }

    /// Deletes a znode without children, if it exists. The event is [`Event::Written`].
    pub fn delete(&mut self, path: impl AsRef<str>) -> Result<CallId, Error> {
        self.txn(Op::DeleteIfPresent { path: Path::new(path.as_ref())? }.into())
    }

    /// Applies a transaction. The event is [`Event::Written`].
    #[doc(alias = "propose")]
    pub fn txn(&mut self, txn: Txn) -> Result<CallId, Error> {
        self.call(|calls, call| calls.queue_timed_write(call, WriteKind::Plain(txn)))
    }

    /// Like [`put`](Self::put), under a fence as in [`txn_fenced`](Self::txn_fenced).
    pub fn put_fenced(
        &mut self,
        fence: &Fence,
        path: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Result<CallId, Error> {
        self.txn_fenced(fence, put(path.as_ref(), data.into())?)
    }

    /// Applies a transaction only if no other holder can have taken over from the one of `fence`.
    /// Otherwise the call fails with [`Error::TermLost`].
    pub fn txn_fenced(&mut self, fence: &Fence, txn: Txn) -> Result<CallId, Error> {
        let (txn, position) = txn.fenced(fence.znode.fence());
        let write = WriteKind::Fenced { txn, fence: fence.clone(), position };
        self.call(|calls, call| calls.queue_timed_write(call, write))
    }

    /// Reads a znode. The event is [`Event::Value`], and reflects every write that was acknowledged
    /// on any member before the call. [`view`](Self::view) reads at once, but may be stale.
    #[doc(alias = "read_index")]
    pub fn get(&mut self, path: impl AsRef<str>) -> Result<CallId, Error> {
        let op = ReadOp::Get(Path::new(path.as_ref())?);
        self.call(|calls, call| calls.queue_timed_read(call, op))
    }

    /// Like [`get`](Self::get), for lists and for several reads of one state. The event is
    /// [`Event::Loaded`].
    pub fn get_view(&mut self) -> Result<CallId, Error> {
        self.call(|calls, call| calls.queue_timed_read(call, ReadOp::View))
    }

    /// Joins the queue of the lock at `path`. Locks are granted in order, and are not reentrant.
    ///
    /// [`Event::Acquired`] reports the grant. The call ends with its [release](Self::release), or
    /// with [`Event::Lost`]. Ask [`held`](Self::held) before each piece of work.
    #[doc(alias("mutex", "acquire"))]
    pub fn lock(&mut self, path: impl AsRef<str>) -> Result<CallId, Error> {
        self.claim(ClaimKind::Lock, path.as_ref(), Bytes::new())
    }

    /// Enters the election at `path`. While this candidate leads, others
    /// [see](Self::follow_leader) `value`, such as its address.
    ///
    /// Each leadership lasts from [`Event::Acquired`] to [`Event::Lost`], after which the candidate
    /// campaigns again. [`release`](Self::release) resigns. This election is independent of Raft's,
    /// which [`campaign`](Self::campaign) and [`is_leader`](Self::is_leader) are about.
    #[doc(alias("elect", "LeaderLatch", "leader election"))]
    pub fn join_election(
        &mut self,
        path: impl AsRef<str>,
        value: impl Into<Bytes>,
    ) -> Result<CallId, Error> {
        self.claim(ClaimKind::Election, path.as_ref(), value.into())
    }

    /// Reports the leader of the election at `path` with [`Event::Leader`], at first and after each
    /// change. Use it to route requests, and not to decide who may act: a leader that has crashed
    /// is shown until its session expires.
    pub fn follow_leader(&mut self, path: impl AsRef<str>) -> Result<CallId, Error> {
        self.start_watch(path.as_ref(), Watched::Leader { reported: None })
    }

    /// Creates a znode that lasts until its [release](Self::release), or as long as the session.
    /// Its missing parents are created as persistent znodes. The events are those of a
    /// [`lock`](Self::lock).
    ///
    /// The call fails with [`OpError::NodeExists`](crate::tree::OpError::NodeExists) if the path is
    /// taken. After a restart, that is so until the previous session has expired. To take a path
    /// over, put it under a [lease](Self::grant_lease) instead.
    pub fn create_ephemeral(
        &mut self,
        path: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Result<CallId, Error> {
        self.claim(ClaimKind::Ephemeral, path.as_ref(), data.into())
    }

    /// Asks for a lease, which the node renews as long as its session lasts. Put znodes under it
    /// with [`Op::PutLeased`].
    ///
    /// [`Event::Granted`] has its id. The call ends with [`Event::Lost`], or with its
    /// [release](Self::release), which deletes those znodes. The cluster clamps `ttl` to its
    /// limits.
    pub fn grant_lease(&mut self, ttl: Duration) -> Result<CallId, Error> {
        self.call(|calls, call| calls.add_lease(call, ttl))
    }

    /// Watches the znode at `path` and its descendants. They need not exist.
    ///
    /// [`Event::Loaded`] has the present state, and [`Event::Changed`] each later transaction, once
    /// and in order. Another `Loaded` follows if this node falls so far behind that it lacks some
    /// changes, or if an ACL changes what the caller may read. The call fails if `path` itself is
    /// or becomes unreadable.
    #[doc(alias("mirror", "subscribe"))]
    pub fn watch_tree(&mut self, path: impl AsRef<str>) -> Result<CallId, Error> {
        self.start_watch(path.as_ref(), Watched::Tree { from: None })
    }

    /// Like [`watch_tree`](Self::watch_tree), but goes on after the `position` of an earlier
    /// [`Event::Changed`] on any member, or after the lineage and zxid of a view. It starts with
    /// [`Event::Loaded`] only if the history does not have that position.
    pub fn resume_watch(
        &mut self,
        path: impl AsRef<str>,
        position: (Lineage, Zxid),
    ) -> Result<CallId, Error> {
        self.start_watch(path.as_ref(), Watched::Tree { from: Some(position) })
    }

    /// Ends a call that lasts: unlocks, resigns, leaves a queue, deletes an ephemeral znode,
    /// revokes a lease, or stops a watch. It has no effect on a read, a write or a call that has
    /// ended.
    ///
    /// The call counts as not held at once, but others get it only after this node's earlier
    /// writes. Its last event is [`Event::Released`], or [`Event::Failed`] if the cluster refuses
    /// the deletion or the request timeout passes. The node still repeats the deletion after that.
    #[doc(alias("unlock", "resign", "revoke", "cancel"))]
    pub fn release(&mut self, call: CallId) {
        self.with_calls(|calls, node| {
            if let Some(call) = calls.number_of(call) {
                calls.release(call, node);
                node.drain.is_due = true;
            }
        });
    }

    /// Returns the fence of a lock, a leadership or an ephemeral znode, if it is held at `now`.
    ///
    /// Pass a fresh reading of the clock that you [`tick`](Self::tick) with, so that the answer is
    /// right even after a pause of the process. Nothing is held at a time before the last tick.
    #[doc(alias("is_held", "token"))]
    pub fn held(&self, call: CallId, now: Now) -> Option<Fence> {
        let calls = self.calls_at(now)?;
        calls.held(calls.number_of(call)?, now.mono).cloned()
    }

    /// Like [`held`](Self::held), for a lease.
    pub fn held_lease(&self, call: CallId, now: Now) -> Option<LeaseId> {
        let calls = self.calls_at(now)?;
        calls.held_lease(calls.number_of(call)?, now.mono)
    }

    /// Returns the calls, unless nothing can be held at `now`.
    fn calls_at(&self, now: Now) -> Option<&Calls> {
        let calls = self.calls.as_deref()?;
        // A time before the last tick is stale or from another clock, and proves nothing.
        (self.ended.is_none() && now.mono >= calls.routes.now).then_some(calls)
    }

    fn claim(&mut self, kind: ClaimKind, path: &str, data: Bytes) -> Result<CallId, Error> {
        let path = Path::new(path)?;
        self.call(|calls, call| calls.add_claim(call, kind, path, data))
    }

    fn start_watch(&mut self, path: &str, watched: Watched) -> Result<CallId, Error> {
        let path = Path::new(path)?;
        self.call(|calls, call| calls.add_watch(call, path, watched))
    }

    /// Numbers a call, which `queue` then records.
    fn call(&mut self, queue: impl FnOnce(&mut Calls, u64)) -> Result<CallId, Error> {
        if let Some(ended) = &self.ended {
            return Err(Error::Closed { why: ended.to_string(), submitted: false });
        }
        let calls = self.calls_mut();
        if calls.len() >= QUEUED_MAX {
            return Err(Error::Full { max: QUEUED_MAX });
        }
        let call = calls.next_number();
        queue(calls, call);
        let call = calls.id(call);
        self.drain.is_due = true;
        Ok(call)
    }
}

/// # Options of the calls
///
/// # Errors
///
/// Each fails with [`Misuse::OptionAfterCall`] once a call has been made.
impl Node {
    /// Sets the time after which the locks of a crashed or unreachable node pass on. The cluster
    /// clamps it to its limits. Default: 10 s, or the TTL of
    /// [`fast_takeover`](crate::options::ConfigBuilder::fast_takeover).
    pub fn set_session_ttl(&mut self, ttl: Duration) -> Result<(), Misuse> {
        self.options_mut().map(|options| options.ttl = Some(ttl))
    }

    /// Sets the identities against which ACLs are checked. Default: none.
    pub fn set_identities(&mut self, identities: Identities) -> Result<(), Misuse> {
        self.options_mut().map(|options| options.identities = identities)
    }

    /// Sets the names of the znodes of locks and elections, to share them with ZooKeeper's clients.
    /// Default: Curator's.
    pub fn set_layout(&mut self, layout: Layout) -> Result<(), Misuse> {
        self.options_mut().map(|options| options.layout = layout)
    }

    fn options_mut(&mut self) -> Result<&mut SessionOptions, Misuse> {
        let calls = self.calls_mut();
        if calls.last_number > 0 { Err(Misuse::OptionAfterCall) } else { Ok(&mut calls.options) }
    }
}

fn put(path: &str, data: Bytes) -> Result<Txn, Error> {
    Ok(Txn::new(Op::Put { path: Path::new(path)?, data }).lasting())
}

//! Handles of a running node: cheap to clone, usable from any thread, with no thread of their own.
//!
//! Each call returns a [`Completion`] at once. Wait for it ([`Completion::wait`]), or await it on
//! any runtime. Everything that waits ends: when the node stops or ends, with [`Error::Closed`].
//!
//! A [`Client`] writes outside any session: such a write has no identity for a retry, and after a
//! failure nobody may know its outcome. A [`Session`] writes exactly once and in order, and owns
//! ephemeral nodes, locks and leaderships.
//!
//! What a handle may do and see is what its identities may, which the application hands in and this
//! library does not check: [`Client::with_identities`]. A session has those of the client that
//! opened or attached it. A client without any is the world.

pub(crate) mod answer;
pub(crate) mod call;
mod calls;
mod clock;
pub(crate) mod completion;
mod error;
#[cfg(feature = "tcp")]
pub(crate) mod exit;
mod gateway;
pub(crate) mod lease;
pub(crate) mod local;
pub(crate) mod mailbox;
pub(crate) mod notify;
pub(crate) mod ownership;
mod parker;
pub(crate) mod recipe;
mod runtime;
mod session;
mod shared;
pub(crate) mod state;
pub(crate) mod states;
pub(crate) mod streams;
mod watcher;

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    Limits,
    client::{
        answer::ReadPromise,
        call::Call,
        calls::{WATCH_BUFFER, calls},
        completion::Promise,
        local::LocalCall,
        mailbox::Mailbox,
        state::stream::Stream,
    },
    id::{LeaseId, NodeId, Secret, Zxid},
    namespace::{Past, View},
    node::{Image, Status},
    op::{Acl, CreateMode, Filter, Identities, List, Op, Owned, Page, Quota, Stat, Txn, Usage},
    path::{Path, PathPrefix},
    request::{Caller, Consistency, Read, ReadOp, Request, Watch},
};

pub use answer::Answer;
pub use clock::Clock;
pub(crate) use clock::Pauses;
pub use completion::Completion;
pub use error::Error;
pub(crate) use error::NodeGone;
pub use gateway::Gateway;
pub use lease::{Lease, LeaseState};
pub use recipe::{Acquire, LeaderGuard, LockGuard};
pub use session::Session;
pub(crate) use shared::Shared;
#[deprecated(since = "0.2.0", note = "renamed to `GatewayAnswer`")]
#[doc(hidden)]
pub use state::gateway::GatewayAnswer as GuestAnswer;
#[deprecated(since = "0.2.0", note = "renamed to `GatewayEvent`")]
#[doc(hidden)]
pub use state::gateway::GatewayEvent as Told;
#[deprecated(since = "0.2.0", note = "renamed to `GatewayRequest`")]
#[doc(hidden)]
pub use state::gateway::GatewayRequest as Ask;
pub use state::{
    gateway::{GatewayAnswer, GatewayEvent, GatewayRequest},
    session::SessionKey,
    stream::Changes,
    written::Written,
};
pub use states::States;
pub use watcher::{Observation, Watcher};

/// A handle of one node; see the [module](self).
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::{CreateMode, node::Consistency};
/// let path = "/config".parse()?;
/// client.create(&path, "v1", CreateMode::Persistent).wait()?;
/// let (data, stat) = client.get(&path, Consistency::Linearizable).wait()?;
/// client.set(&path, "v2", Some(stat.version)).wait()?; // only if nobody was faster
/// # drop(data);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    who: Identities,
    /// Of a client outside the cluster, which ends when nobody has a handle.
    _count: Option<HandleCount>,
}

/// Counts as a handle as long as it lives.
struct HandleCount(Arc<Shared>);

impl HandleCount {
    fn new(shared: &Arc<Shared>) -> Self {
        if let Some(handles) = &shared.handles {
            handles.fetch_add(1, Ordering::AcqRel);
        }
        Self(Arc::clone(shared))
    }
}

impl Clone for HandleCount {
    fn clone(&self) -> Self {
        Self::new(&self.0)
    }
}

impl Drop for HandleCount {
    fn drop(&mut self) {
        #[cfg(feature = "tcp")]
        exit::install();
        if self.0.handles.as_ref().is_some_and(|it| it.fetch_sub(1, Ordering::AcqRel) == 1) {
            self.0.mailbox.request_turn();
        }
    }
}

impl Client {
    pub(crate) fn new(shared: Arc<Shared>, who: Identities) -> Self {
        let _count = shared.handles.is_some().then(|| HandleCount::new(&shared));
        Self { shared, who, _count }
    }

    /// The same node, for somebody with these identities; they replace those of this handle.
    ///
    /// The application has verified them: whoever has such a handle has their rights, and so have
    /// the sessions that it opens or attaches. Identities limit which znodes this client can read
    /// and change; members, status and image are for every handle.
    ///
    /// ```no_run
    /// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::{Acl, CreateMode, DigestId, Identities, Identity};
    /// let ann = Identity::Digest(DigestId::new("ann", "what stands for the password")?);
    /// let ann = client.with_identities(Identities::new([ann])?);
    /// let path = "/ann".parse()?;
    /// ann.create(&path, "", CreateMode::Persistent).wait()?;
    /// ann.set_acl(&path, Acl::creator(), None).wait()?; // nobody else, from here on
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_identities(&self, identities: Identities) -> Self {
        Self { who: identities, ..self.clone() }
    }

    /// Who the handle speaks for.
    pub fn identities(&self) -> &Identities {
        &self.who
    }

    /// Submits a transaction outside any session; an ephemeral node needs a [`Session`].
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        let identities = self.who.clone();
        self.request(|promise| Call::Txn { identities, txn, promise })
    }

    calls!();

    /// Follows the leader of an election in any layout. Returns at once.
    pub fn observe(&self, path: &Path) -> Observation {
        let cell = Arc::new(Stream::new());
        let (id, who) = (self.next_id(), self.who.clone());
        self.call(Call::Observe { id, who, path: path.clone(), cell: Arc::clone(&cell) });
        Observation::new(id, cell, Arc::clone(&self.shared.mailbox))
    }

    /// Opens a session that lives for `ttl` without renewal; the handle renews it. A `ttl` outside
    /// of 2 s to 1 h, or what the cluster's [`Limits`](crate::Limits::session_ttl_min) say, is
    /// moved to that bound: [`Session::ttl`] tells.
    pub fn open_session(&self, ttl: Duration) -> Completion<Session> {
        let identities = self.who.clone();
        self.request(|promise| Call::Open { secret: None, ttl, identities, promise })
    }

    /// Opens a session with a secret of one's own, which nobody else may guess: 16 random bytes.
    ///
    /// When the outcome is unknown, the same call with the same secret at the same node gives the
    /// session that was opened, or opens it. One that is given up ends by itself. A handle with
    /// other identities than those that the session has is refused
    /// ([`OpError::OtherIdentities`](crate::OpError::OtherIdentities)): it may
    /// [`attach`](Self::attach) it.
    pub fn open_session_with(&self, secret: Secret, ttl: Duration) -> Completion<Session> {
        let identities = self.who.clone();
        self.request(|promise| Call::Open { secret: Some(secret), ttl, identities, promise })
    }

    /// Attaches a session that was left by [`Session::leave`], or that another process opened. The
    /// epoch must be greater than that of every earlier attachment; whoever has it elsewhere loses
    /// it there. From here on the session has this handle's identities.
    ///
    /// ```no_run
    /// # fn example(here: quorate::client::Session, there: quorate::client::Client)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::client::SessionKey;
    /// let key = here.leave();
    /// let next = SessionKey::new(key.session, key.secret, key.epoch + 1);
    /// let session = there.attach(next).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn attach(&self, key: SessionKey) -> Completion<Session> {
        let identities = self.who.clone();
        self.request(|promise| Call::Attach { key, identities, promise })
    }

    /// The node's tree, frozen, at most one turn old, as these identities may see it. It has all
    /// that handles of the node were told before: answers, and events of watches. While somebody
    /// asks, each turn publishes one, and the answer is there at once; the first to ask waits for a
    /// turn.
    pub fn view(&self) -> Completion<View> {
        if let Some(view) = self.published_view() {
            return Completion::ready(Ok(view.seen_by(self.who.clone())));
        }
        let caller = self.caller();
        self.request(|promise| Call::Local(LocalCall::View(caller, promise)))
    }

    /// The whole state as the node has applied it, frozen, to be compared with other members' or
    /// kept as a backup. Outside the cluster only a superuser may ask for it.
    pub fn image(&self) -> Completion<Image> {
        self.request(|promise| Call::Local(LocalCall::Image(promise)))
    }

    /// What the node knows of itself and its cluster; outside it, the member that is asked.
    pub fn status(&self) -> Completion<Status> {
        self.request(|promise| Call::Local(LocalCall::Status(promise)))
    }

    /// Adds a learner, with an id that was never used.
    ///
    /// Any member may be asked for a change of the membership; it brings it to the leader. If that
    /// refuses it, nothing has changed, and
    /// [`RequestError::Membership`](crate::node::RequestError::Membership) says why.
    ///
    /// No change takes away the last majority: with fewer voters heard within an election timeout
    /// than a majority of those afterwards, each is refused as
    /// [`RequestError::NoMajorityLeft`](crate::node::RequestError::NoMajorityLeft), which names the
    /// silent ones.
    pub fn add_learner(&self, id: NodeId) -> Completion<()> {
        self.change(Request::AddLearner(id))
    }

    /// Makes a learner that has caught up a voter.
    pub fn promote(&self, id: NodeId) -> Completion<()> {
        self.change(Request::Promote(id))
    }

    /// Demotes a voter to learner. To demote the leader, transfer the leadership first.
    ///
    /// Requires the rules of release 0.3, and is not available to remote clients.
    pub fn demote(&self, id: NodeId) -> Completion<()> {
        self.change(Request::Demote(id))
    }

    /// Removes a member for ever. The leader stays: hand its leadership to another one first.
    ///
    /// Let it run until another member does not name it any more ([`status`](Self::status)): of
    /// two, the one that stays may need the word of the one that goes to know that it is alone.
    pub fn remove(&self, id: NodeId) -> Completion<()> {
        self.change(Request::Remove(id))
    }

    /// Removes a member as [`remove`](Self::remove) does, although the voters that are heard are no
    /// majority afterwards. **The cluster stands still until enough of the silent ones return.** If
    /// they never do, it is lost.
    pub fn force_remove(&self, id: NodeId) -> Completion<()> {
        self.change(Request::ForceRemove(id))
    }

    /// Replaces the cluster's limits: those that [`Limits`] calls *replicated*; the others are each
    /// member's own. [`Status::limits`] has those in force, to begin with. What is beyond a new
    /// limit stays, and nothing may be added to it.
    pub fn set_limits(&self, limits: Limits) -> Completion<()> {
        self.change(Request::SetLimits(limits))
    }

    /// Ends an upgrade: what the new release changes in the replicated state is in force from now
    /// on, without the wait of
    /// [`ConfigBuilder::upgrade_delay`](crate::ConfigBuilder::upgrade_delay). Refused as long as a
    /// member runs an earlier release; after it none can go back to one.
    pub fn finish_upgrade(&self) -> Completion<()> {
        self.change(Request::FinishUpgrade)
    }

    /// Starts to hand the leadership to another voter; whether it comes there, the
    /// [status](Self::status) tells.
    pub fn transfer_leader(&self, to: NodeId) -> Completion<()> {
        self.request(|promise| Call::Local(LocalCall::TransferLeader(to, promise)))
    }

    /// Ends this member: another cluster has taken the place of its own.
    #[cfg(feature = "tcp")]
    pub(crate) fn succeed(&self, id: NodeId) -> Completion<()> {
        self.request(|promise| Call::Local(LocalCall::Succeed(id, promise)))
    }

    /// Returns the longest TTL of any session or lease in this member's state and log.
    #[cfg(feature = "tcp")]
    pub(crate) fn longest_ttl(&self) -> Completion<Duration> {
        self.request(|promise| Call::Local(LocalCall::LongestTtl(promise)))
    }

    /// Sets or clears a conflict with a peer. While one is set and the node is the only voter, it
    /// refuses clients.
    ///
    /// The setting belongs to the current node. A node that replaces it starts without one.
    #[cfg(feature = "tcp")]
    pub(crate) fn set_conflict(&self, conflict: Option<crate::node::Conflict>) {
        self.call(Call::Local(LocalCall::SetConflict(conflict)));
    }

    /// The clock by which sessions and guards are measured: it goes on while the machine sleeps,
    /// where the platform can tell.
    pub fn now(&self) -> Duration {
        self.shared.clock.now()
    }

    /// The newest view that the host has published, which sees everything.
    pub(crate) fn published_view(&self) -> Option<View> {
        self.shared.published.view()
    }

    /// Makes a call that is answered.
    pub(crate) fn request<T>(&self, call: impl FnOnce(Promise<T>) -> Call) -> Completion<T> {
        let (completion, promise) = self.promise();
        self.call(call(promise));
        completion
    }

    /// Returns a completion and the promise that fills it.
    pub(crate) fn promise<T>(&self) -> (Completion<T>, Promise<T>) {
        let (completion, promise) = Completion::pair();
        (completion.simulated(self.shared.mailbox.is_simulated()), promise)
    }

    /// Returns the timeout of a call that consists of several requests. It is slightly longer than
    /// theirs, so that a more precise error of the first request arrives before it.
    pub(crate) fn call_timeout(&self) -> Duration {
        let timeout = *self.shared.request_timeout.lock();
        timeout.saturating_add(timeout / 20)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn call(&self, call: Call) {
        self.shared.mailbox.call(call);
    }

    /// Whether it is a client outside the cluster.
    #[cfg(feature = "sim")]
    pub(crate) fn is_remote(&self) -> bool {
        self.shared.is_remote()
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.shared.mailbox
    }

    fn caller(&self) -> Caller {
        Caller::Plain(self.who.clone())
    }

    fn change(&self, request: Request) -> Completion<()> {
        self.request(|promise| Call::Change { request, promise })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

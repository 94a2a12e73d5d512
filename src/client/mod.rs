//! Client handles. They are cheap to clone, can be used from any thread, and have no thread of
//! their own.
//!
//! Calls return a [`Completion`] immediately. Block on it with [`Completion::wait`], or await it on
//! any runtime. When the node stops, pending calls fail with [`Error::Closed`].
//!
//! A [`Client`] writes without a session. Such writes are not deduplicated, so their outcome may be
//! unknown after a failure. A [`Session`] applies writes exactly once and in order, and owns
//! ephemeral znodes, locks and leaderships.
//!
//! ACLs are checked against a handle's identities. The application authenticates them and passes
//! them to [`Client::with_identities`]; this library does not verify them. A session has the
//! identities of the client that opened or attached it. A client without identities has only the
//! permissions granted to everyone (`world`).

pub(crate) mod answer;
pub(crate) mod call;
mod calls;
pub(crate) mod completion;
mod deletion;
#[cfg(feature = "tcp")]
pub(crate) mod exit;
pub(crate) mod gateway;
pub(crate) mod lease;
pub(crate) mod local;
pub(crate) mod mailbox;
pub(crate) mod ownership;
pub(crate) mod position;
mod runtime;
mod scan;
mod session;
mod shared;
pub(crate) mod state;
pub(crate) mod states;
pub(crate) mod streams;
mod voter_list;
mod voters;
mod watcher;

use std::{
    convert::identity,
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        config::Limits,
        id::{LeaseId, NodeId, Secret, Zxid},
        op::{Acl, CreateMode, Filter, Identities, List, Op, Owned, Page, Quota, Stat, Txn, Usage},
        path::{Path, PathPrefix},
    },
    client::{
        answer::{done, found, written},
        call::Call,
        calls::{WATCH_BUFFER, calls, pick},
        completion::{Decode, Promise},
        local::LocalCall,
    },
    core::{
        namespace::{Past, View},
        node::{Image, Status},
        request::{Caller, ClientLoads, Consistency, Read, ReadOp, Request, RequestError, Watch},
    },
    sys::task::HostSignal,
};

pub use answer::Answer;
pub use completion::Completion;
pub use deletion::Deletion;
#[cfg(any(test, feature = "zookeeper"))]
pub(crate) use gateway::Gateway;
pub use lease::{Lease, LeaseState};
pub(crate) use position::{Acquire, Position};
pub use scan::Scan;
pub use session::Session;
pub(crate) use shared::Shared;
#[cfg(any(test, feature = "zookeeper"))]
pub(crate) use state::gateway::GatewayAnswer;
pub(crate) use state::gateway::{GatewayEvent, GatewayRequest};
pub use state::{session::SessionKey, stream::Changes};
pub use states::States;
pub use watcher::Watcher;

pub(crate) use crate::core::session::NodeGone;
pub use crate::{
    core::session::{Error, written::Written},
    sys::task::Clock,
};

/// A handle for reading and writing znodes, opening sessions and administering the cluster. See the
/// [module documentation](self).
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::{Consistency, tree::CreateMode};
/// let path = "/config".parse()?;
/// client.create(&path, "v1", CreateMode::Persistent).wait()?;
/// let (data, stat) = client.get(&path, Consistency::Linearizable).wait()?;
/// client.set(&path, "v2", Some(stat.version)).wait()?; // only if unchanged since the read
/// # drop(data);
/// # Ok(())
/// # }
/// ```
///
/// # Differences from `Service`
///
/// Most applications use a [`Service`](crate::service::Service), which is built on a client. Its
/// writes are retried, and apply in order and at most once. Those of a client have no session, so a
/// failure can leave their outcome unknown. Some methods also share a name but not a meaning:
///
/// | method | on `Client` | on `Service` |
/// |---|---|---|
/// | [`get`](Self::get) | fails on a missing znode | returns `None` |
/// | [`list`](Self::list) | returns one page | returns all names |
/// | [`create`](Self::create) | fails if the znode exists | returns `false` |
/// | [`create`](Self::create) | fails without the parent | creates the parents |
/// | [`delete`](Self::delete) | fails on a missing znode | succeeds |
/// | [`delete_tree`](Self::delete_tree) | is atomic, up to a size limit | splits a larger one |
///
/// Each read of a client takes a [`Consistency`], while `get`, `list` and `scan` of a service are
/// always linearizable.
#[doc(alias("ZooKeeper", "CuratorFramework", "KV"))]
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// The identities against which the ACLs of this handle's calls are checked.
    identities: Identities,
    /// Set for a remote client, which stops when its last handle is dropped.
    _handle_count: Option<HandleCount>,
}

/// A reference count of a remote client's handles.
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
        // The thread that drops a handle may be about to end the process. The hook makes the main
        // thread wait briefly at its exit, so that the client can send its last requests, such as
        // the release of a lock.
        #[cfg(feature = "tcp")]
        exit::install();
        let Some(handles) = &self.0.handles else { return };
        if handles.fetch_sub(1, Ordering::AcqRel) == 1 {
            // This was the last handle. The client's thread notices that in its next turn, and
            // stops.
            self.0.signal.request_turn();
        }
    }
}

impl Client {
    pub(crate) fn new(shared: Arc<Shared>, identities: Identities) -> Self {
        let _handle_count = if shared.is_remote() { Some(HandleCount::new(&shared)) } else { None };
        Self { shared, identities, _handle_count }
    }

    /// Returns a handle to the same node that has `identities` instead of this handle's.
    ///
    /// The application must have authenticated them: the new handle gets their permissions, as do
    /// the sessions that it opens or attaches. Identities restrict only access to znodes. On a
    /// member, any handle can change the membership, read the status and take an image. A remote
    /// client always has the identities of its connection, and must be [an
    /// administrator](crate::manual::securing#administration) to change the membership or take an
    /// image.
    ///
    /// ```no_run
    /// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::tree::{Acl, CreateMode, DigestId, Identities, Identity};
    /// let ann = Identity::Digest(DigestId::new("ann", "password hash")?);
    /// let ann = client.with_identities(Identities::new([ann])?);
    /// let path = "/ann".parse()?;
    /// ann.create(&path, "", CreateMode::Persistent).wait()?;
    /// ann.set_acl(&path, Acl::creator(), None).wait()?; // only ann has access now
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias("addAuthInfo", "add_auth"))]
    #[must_use]
    pub fn with_identities(&self, identities: Identities) -> Self {
        Self { identities, ..self.clone() }
    }

    /// Returns the identities that are used for this handle's ACL checks.
    pub fn identities(&self) -> &Identities {
        &self.identities
    }

    /// Submits a transaction without a session. Creating an ephemeral znode requires a [`Session`].
    #[doc(alias("multi", "transaction"))]
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        let request = Request::Txn { identities: self.identities.clone(), txn };
        self.request(written, |reply| Call::Submit { request, reply })
    }

    // Expands to the reads, writes and watches that `Client` and `Session` have in common
    // (`calls.rs`).
    calls!();

    /// Opens a session that expires after `ttl` without a keep-alive. The handle sends the
    /// keep-alives.
    ///
    /// `ttl` is clamped to the cluster's [`Limits`](crate::options::Limits::session_ttl_min).
    /// [`Session::ttl`] returns the granted value.
    pub fn open_session(&self, ttl: Duration) -> Completion<Session> {
        let is_reopening = false;
        self.open_or_reopen_session(ttl, is_reopening)
    }

    /// Opens a session. `is_reopening` is whether it replaces a session that a service has closed
    /// for being unused, in which case a full disk does not prevent it, because the service needs a
    /// session for its deletes.
    pub(crate) fn open_or_reopen_session(
        &self,
        ttl: Duration,
        is_reopening: bool,
    ) -> Completion<Session> {
        let identities = self.identities.clone();
        // Without a secret, the host draws a random one.
        self.request(identity, |promise| Call::Open {
            secret: None,
            is_reopening,
            ttl,
            identities,
            promise,
        })
    }

    /// Opens a session with the given secret, which must be 16 unpredictable random bytes.
    ///
    /// If the outcome is unknown, retry with the same secret on the same node: that returns the
    /// session if it was opened, and opens it otherwise. An abandoned session expires. A successful
    /// retry ends any earlier handle of the session.
    ///
    /// A retry with different identities fails with
    /// [`OpError::OtherIdentities`](crate::tree::OpError::OtherIdentities) on the same node. On
    /// another node, which a remote client may have moved to, it replaces the identities.
    ///
    /// Once the session has been attached again, a retry fails with
    /// [`OpError::Moved`](crate::tree::OpError::Moved). Then call [`attach`](Self::attach) with the
    /// session that the error names, and an epoch greater than the one in the error. A session can
    /// be attached again without a call of `attach`: a remote client does that after each failover,
    /// and a successful retry does it if an earlier handle may still be in use.
    pub fn open_session_with(&self, secret: Secret, ttl: Duration) -> Completion<Session> {
        let identities = self.identities.clone();
        self.request(identity, |promise| Call::Open {
            secret: Some(secret),
            is_reopening: false,
            ttl,
            identities,
            promise,
        })
    }

    /// Attaches a session that was detached with [`Session::leave`], or opened by another process.
    ///
    /// The key's epoch must be greater than that of every earlier attachment. Any existing
    /// attachment ends, and the session takes this handle's identities.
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
    #[doc(alias = "resume_session")]
    pub fn attach(&self, key: SessionKey) -> Completion<Session> {
        let identities = self.identities.clone();
        self.request(identity, |promise| Call::Attach { key, identities, promise })
    }

    /// Returns an immutable view of the node's tree, subject to this handle's permissions.
    ///
    /// The view is at most one turn old, and reflects every response and watch event that was
    /// already delivered to the node's handles. The first call waits for a turn. While views are in
    /// use, each turn publishes one and calls complete immediately.
    pub fn view(&self) -> Completion<View> {
        if let Some(view) = self.published_view() {
            return Completion::ready(Ok(view.seen_by(self.identities.clone())));
        }
        let caller = self.caller();
        self.request(identity, |promise| Call::Local(LocalCall::view(caller, promise)))
    }

    /// Returns a snapshot of the node's whole applied state, for a backup or for comparison with
    /// other members. A remote client must be [an
    /// administrator](crate::manual::securing#administration).
    #[doc(alias("snapshot", "backup"))]
    pub fn image(&self) -> Completion<Image> {
        self.request(identity, |promise| Call::Local(LocalCall::Image(promise)))
    }

    /// Returns the status of the node and its cluster. A remote client gets the status of the
    /// member that it is connected to.
    #[doc(alias("member_list", "mntr"))]
    pub fn status(&self) -> Completion<Status> {
        self.request(identity, |promise| Call::Local(LocalCall::Status(promise)))
    }

    /// Passes a request for a new cluster, which counts for `lifetime`, to the local node.
    pub(crate) fn found(&self, lifetime: Duration) -> Completion<bool> {
        self.request(identity, |promise| {
            Call::Local(LocalCall::on_node(local::NO_MEMBER, promise, move |node| {
                Ok(node.found_within(lifetime))
            }))
        })
    }

    /// Returns the clients of the member that a remote client is connected to. That requires the
    /// `ADMIN` permission on the root.
    pub(crate) fn client_loads(&self) -> Completion<ClientLoads> {
        self.request(identity, |promise| Call::Local(LocalCall::Loads(promise)))
    }

    /// Adds a learner, whose id must never have been used. To add a voter, use
    /// [`add_voter`](Self::add_voter).
    ///
    /// Any member accepts membership changes and forwards them to the leader. If the leader rejects
    /// a change, the membership is unchanged and
    /// [`RequestError::Membership`] gives the reason.
    ///
    /// A change is also rejected if the voters that responded within an election timeout would not
    /// form a quorum afterwards.
    /// [`RequestError::NoMajorityLeft`] then lists the
    /// unresponsive voters.
    #[doc(alias("member_add", "reconfig"))]
    pub fn add_learner(&self, id: NodeId) -> Completion<()> {
        self.change(Request::AddLearner(id))
    }

    /// Promotes a learner that has caught up to voter. To wait for that, use
    /// [`promote_when_ready`](Self::promote_when_ready).
    ///
    /// A `Member` refuses promotions and demotions with
    /// [`SubmitError::FoundersVote`](crate::error::SubmitError::FoundersVote). Use
    /// [`set_voters`](Self::set_voters) there.
    #[doc(alias = "member_promote")]
    pub fn promote(&self, id: NodeId) -> Completion<()> {
        self.change(Request::Promote(id))
    }

    /// Demotes a voter to learner. To demote the leader, transfer the leadership first.
    ///
    /// Not available to remote clients.
    pub fn demote(&self, id: NodeId) -> Completion<()> {
        self.change(Request::Demote(id))
    }

    /// Permanently removes a member. To remove the leader, transfer the leadership first.
    ///
    /// Keep the removed member running until the [`status`](Self::status) of another member no
    /// longer lists it. In a two-member cluster, the remaining member may need a message from it to
    /// learn that it is now the only one. If the remaining member crashes before it has saved that
    /// fact, it needs the removed member again, so keep the removed member's data until a later
    /// write has succeeded.
    #[doc(alias = "member_remove")]
    pub fn remove(&self, id: NodeId) -> Completion<()> {
        self.change(Request::Remove(id))
    }

    /// Like [`remove`](Self::remove), but proceeds even if the responsive voters do not form a
    /// quorum afterwards.
    ///
    /// **The cluster is unavailable until enough of the unresponsive voters return.** If they never
    /// do, it has lost its quorum permanently.
    pub fn force_remove(&self, id: NodeId) -> Completion<()> {
        self.change(Request::ForceRemove(id))
    }

    /// Replaces the cluster's *replicated* [`Limits`]. The other limits are local to each member.
    ///
    /// [`Status::limits`] has the current values to start from. State that exceeds a new limit is
    /// kept, but cannot grow. Not available to remote clients.
    pub fn set_limits(&self, limits: Limits) -> Completion<()> {
        self.change(Request::SetLimits(limits))
    }

    /// Activates the rules of the new release without waiting for
    /// [`ConfigBuilder::upgrade_delay`](crate::options::ConfigBuilder::upgrade_delay).
    ///
    /// Fails while any member lacks those rules. After a success, no member can be downgraded past
    /// them.
    pub fn finish_upgrade(&self) -> Completion<()> {
        self.change(Request::FinishUpgrade)
    }

    /// Starts to transfer the leadership to another voter. Check the [status](Self::status) to see
    /// whether the transfer succeeded.
    ///
    /// A remote client must be [an administrator](crate::manual::securing#administration).
    #[doc(alias = "move_leader")]
    pub fn transfer_leader(&self, to: NodeId) -> Completion<()> {
        self.request(identity, |promise| Call::Local(LocalCall::TransferLeader(to, promise)))
    }

    /// Returns the current time on the clock that measures sessions and guards. The clock advances
    /// while the machine is suspended, if the platform supports that.
    pub fn now(&self) -> Duration {
        self.shared.clock.now()
    }

    /// Returns the view of the tree that the host has published in its latest turn. The host
    /// publishes none while views are not in use. The view bypasses ACLs.
    pub(crate) fn published_view(&self) -> Option<View> {
        self.shared.published.view()
    }

    /// Sends a call, and returns the completion for its result. `call` builds the call around the
    /// promise that the host fills. `decode` converts the host's result, and is `identity` where
    /// that needs no conversion. The decoders `written` and `done` yield the result of a write and
    /// of a request without an outcome.
    pub(crate) fn request<R, T: Send + 'static>(
        &self,
        decode: impl Decode<R, T>,
        call: impl FnOnce(Promise<R>) -> Call,
    ) -> Completion<T> {
        let (completion, promise) = self.decoding(decode);
        self.call(call(promise));
        completion
    }

    /// Returns a completion and the promise that fills it.
    pub(crate) fn promise<T: Send + 'static>(&self) -> (Completion<T>, Promise<T>) {
        self.decoding(identity)
    }

    /// Returns a completion, and the promise whose value `decode` converts for it. A blocking wait
    /// for that completion on the host's own thread panics, because it would never end.
    pub(crate) fn decoding<R, T: Send + 'static>(
        &self,
        decode: impl Decode<R, T>,
    ) -> (Completion<T>, Promise<R>) {
        let (completion, promise) = Completion::decoding(decode);
        (completion.needing(self.shared.signal.loop_thread()), promise)
    }

    /// Returns the timeout of a call that consists of several requests. It is the request timeout
    /// plus 5 %, so that a request's more precise error arrives first.
    pub(crate) fn call_timeout(&self) -> Duration {
        crate::base::time::with_margin(*self.shared.request_timeout.lock())
    }

    /// Returns the time at which a call of the application times out, if it begins at `since`.
    /// While a member with an anchor is starting, the timeout counts from the expected end of that
    /// start.
    pub(crate) fn call_deadline(&self, since: Duration) -> Duration {
        self.shared.start.counts_from(since).saturating_add(self.call_timeout())
    }

    /// Waits until a call that begins now has timed out, and returns its error: `NotStarted` if the
    /// member is still starting, and otherwise `TimedOut`.
    pub(crate) fn call_times_out(&self) -> impl Future<Output = Error> + Send + use<> {
        let now = self.now();
        let expiry = self.sleep(self.call_deadline(now).saturating_sub(now));
        let shared = Arc::clone(&self.shared);
        async move {
            expiry.await;
            shared.start.timeout_error(RequestError::TimedOut)
        }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Queues `call` for the host's next turn.
    pub(crate) fn call(&self, call: Call) {
        self.shared.mailbox.call(call);
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.shared.is_remote()
    }

    /// Returns a number that is unique among all handles of this member or remote client.
    pub(crate) fn next_id(&self) -> u64 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    #[cfg(any(feature = "sim", feature = "tcp", feature = "zookeeper"))]
    pub(crate) fn mailbox(&self) -> &mailbox::Mailbox {
        &self.shared.mailbox
    }

    /// Returns the signal that wakes the host.
    pub(crate) fn signal(&self) -> &Arc<HostSignal> {
        &self.shared.signal
    }

    /// Returns this client. The macro `calls!` is shared with `Session`, and reaches the client of
    /// either type through this method.
    fn client(&self) -> &Self {
        self
    }

    /// Returns the caller of this handle's reads and watches, which belong to no session.
    pub(crate) fn caller(&self) -> Caller {
        Caller::Plain(self.identities.clone())
    }

    /// Calls `run` with the member's node, in the host's next turn. Fails on a remote client, and
    /// while the member has no node.
    #[cfg(feature = "tcp")]
    pub(crate) fn on_node<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut crate::core::node::Node) -> T + Send + 'static,
    ) -> Completion<T> {
        let call = |promise| LocalCall::on_node(local::NO_MEMBER, promise, |node| Ok(run(node)));
        self.request(identity, |promise| Call::Local(call(promise)))
    }

    /// Submits a change of the cluster, such as one of its membership or limits.
    fn change(&self, request: Request) -> Completion<()> {
        self.request(done, |reply| Call::Submit { request, reply })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

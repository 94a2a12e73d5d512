//! A node as the endpoint of its own calls, and of the handles in its process.
//!
//! The traits document the methods. Most of them call the node's method of the same name, and count
//! the request for the load report and the metrics. Those that matter only for a remote client do
//! nothing here.

use std::time::Duration;

#[cfg(feature = "driver")]
use crate::{
    base::{
        flow::Source,
        id::{Secret, Zxid},
        op::EventList,
    },
    core::{
        namespace::View,
        request::{Access, Attachment, Endpoint, Load, OpenerKind},
    },
};
use crate::{
    base::{id::SessionId, time::as_micros},
    core::{
        node::Node,
        request::{
            Claim, ClaimStatus, Read, Request, SessionEndpoint, SubmitError, Ticket, Watch, WatchId,
        },
    },
};

impl SessionEndpoint for Node {
    fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        #[cfg(feature = "driver")]
        self.count_local(|load| load.count_request(&request));
        let result = Self::submit(self, request);
        self.count_refusal(result)
    }

    fn reopen_session(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        #[cfg(feature = "driver")]
        self.count_local(|load| load.count_request(&request));
        // Unlike `submit`, this does not refuse a new session on a full disk, because a service
        // that has closed its unused session needs a new one even to delete znodes.
        let result = self.accept_request(request);
        self.count_refusal(result)
    }

    fn disable_timeout(&mut self, session: SessionId, ticket: Ticket) {
        self.pending.disable_timeout(session, ticket);
    }

    fn read(&mut self, read: Read) -> Result<Ticket, SubmitError> {
        #[cfg(feature = "driver")]
        self.count_local(|load| load.reads += 1);
        let result = Self::read(self, read);
        self.count_refusal(result)
    }

    fn watch(&mut self, watch: Watch) -> Result<WatchId, SubmitError> {
        let armed = Self::watch(self, watch).map(|armed| armed.id);
        self.count_refusal(armed)
    }

    fn track_claim(&mut self, claim: Claim) -> Result<(WatchId, Option<ClaimStatus>), SubmitError> {
        let (id, status) = self.check_and_track_claim(claim);
        Ok((id, Some(status)))
    }

    fn credit(&mut self, watch: WatchId, events: u32) {
        Self::credit(self, watch, events);
    }

    fn unwatch(&mut self, watch: WatchId) {
        Self::unwatch(self, watch);
        // The id may be that of a claim instead.
        self.claims.remove(watch);
    }

    fn shorten_session(&mut self, session: SessionId, ttl: Duration) {
        self.pending.keep_alives.shorten(session, as_micros(ttl));
    }

    fn session_ttl(&self, session: SessionId) -> Option<Duration> {
        self.namespace.session_ttl_us(session).map(Duration::from_micros)
    }

    fn earliest_end(&self, asked: Duration, ttl: Duration) -> Duration {
        self.earliest_expiry(asked, as_micros(ttl))
    }
}

#[cfg(feature = "driver")]
impl Endpoint for Node {
    fn check_backlog(&self, _: SessionId) -> Result<(), SubmitError> {
        // A node refuses an excess request at once, so a session has no waiting requests to check.
        Ok(())
    }

    fn next_claim_update(&mut self) -> Option<(WatchId, ClaimStatus)> {
        self.claims.next_update()
    }

    fn take_shared_events(&mut self) -> EventList {
        let events = self.watches.sharing.take();
        #[cfg(feature = "metrics")]
        {
            self.watches.sharing.taken_events += events.len() as u64;
        }
        events
    }

    fn arm(&mut self, watch: Watch, content: bool) -> Result<(WatchId, Option<View>), SubmitError> {
        // If this node replaces one that had a newer tree, a watch from the current state must not
        // start behind the state that the handles have already seen. `check_read_floor` fails until
        // this node has reached that state. A caller that asks for `content`, such as the follower
        // of a path, makes that check itself.
        if !content && watch.from.is_none() {
            self.check_read_floor()?;
            if self.restoring.is_some() {
                let deferred = self.defer_watch(watch).map(|id| (id, None));
                return self.count_refusal(deferred);
            }
        }
        let armed = Self::watch(self, watch).map(|armed| (armed.id, Some(armed.view)));
        self.count_refusal(armed)
    }

    fn report_access(&mut self, watch: WatchId) -> Option<Access> {
        self.watches.report_access(watch, &self.namespace)
    }

    fn next_access_report(&mut self) -> Option<(WatchId, Access)> {
        self.watches.next_access_report()
    }

    fn reload(&mut self, _: WatchId) -> bool {
        // A node supplies the watched znodes only once, as the view that `arm` returns. To get them
        // again, the caller must arm a new watch.
        false
    }

    fn progress(&mut self, watch: WatchId) {
        Self::progress(self, watch);
    }

    fn end_scan(&mut self, zxid: Zxid) {
        self.scans.end(zxid);
    }

    fn leave_session(&mut self, _: SessionId) {
        // The attachment stays until the session expires or is attached elsewhere.
    }

    fn assign_opened(&mut self, attachment: &Attachment, opener: OpenerKind) -> Option<u64> {
        self.pending.assign_opened(attachment, opener)
    }

    fn allow_new_secret(&mut self, _: Ticket) {
        // A node resends a request to open a session unchanged, and never needs a new secret.
    }

    fn session_secret(&self, _: SessionId) -> Option<Secret> {
        // A node always uses the requested secret.
        None
    }

    fn has_leader(&self) -> bool {
        // A sole member elects itself at its next tick, so its requests can already wait for that.
        let is_only_member = self.membership.members.keys().eq([&self.config.id]);
        is_only_member || self.following.leader.is_some()
    }
}

impl Node {
    /// Returns the counts of the requests of the handles in this process.
    #[cfg(feature = "driver")]
    pub(crate) fn local_load(&self) -> Load {
        self.local_load
    }

    /// Returns whether [`Endpoint::next_access_report`] has a report.
    #[cfg(feature = "driver")]
    pub(crate) fn has_access_reports(&self) -> bool {
        self.watches.has_access_reports()
    }

    /// Applies `count` to the local load, if the current request comes from this process.
    #[cfg(feature = "driver")]
    fn count_local(&mut self, count: impl FnOnce(&mut Load)) {
        if self.source == Source::Local {
            count(&mut self.local_load);
        }
    }

    /// Returns the number of events that were delivered in shared lists since the last call.
    #[cfg(feature = "metrics")]
    pub(crate) fn take_shared_event_count(&mut self) -> u64 {
        std::mem::take(&mut self.watches.sharing.taken_events)
    }

    /// Adds a rejected request to the metrics, and returns `result` unchanged.
    #[cfg(feature = "metrics")]
    fn count_refusal<T>(&mut self, result: Result<T, SubmitError>) -> Result<T, SubmitError> {
        result.inspect_err(|error| self.counts.refuse(error))
    }

    #[cfg(not(feature = "metrics"))]
    fn count_refusal<T>(&self, result: Result<T, SubmitError>) -> Result<T, SubmitError> {
        result
    }
}

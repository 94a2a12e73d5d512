//! The `Endpoint` implementation of a node, which serves the handles in its own process.

use std::time::Duration;

use crate::{
    flow::Source,
    id::{Secret, SessionId, Zxid},
    namespace::View,
    node::Node,
    op::EventList,
    request::{
        Attachment, Claim, ClaimStatus, Endpoint, Load, OpenerKind, Read, Request, SubmitError,
        Ticket, Watch, WatchId,
    },
    time::as_micros,
};

impl Endpoint for Node {
    fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        self.count_local(|load| load.count_request(&request));
        let result = Self::submit(self, request);
        self.count_refusal(result)
    }

    fn reopen_session(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        self.count_local(|load| load.count_request(&request));
        let result = self.admit(request);
        self.count_refusal(result)
    }

    fn check_backlog(&self, _: SessionId) -> Result<(), SubmitError> {
        // A node refuses at once, so nothing waits for its rate limit.
        Ok(())
    }

    fn disable_timeout(&mut self, session: SessionId, ticket: Ticket) {
        self.pending.disable_timeout(session, ticket);
    }

    fn read(&mut self, read: Read) -> Result<Ticket, SubmitError> {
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
        // A watch from the current state must not start behind the state that the handles have
        // already seen. The follower of a path, which asks for `content`, checks that for itself.
        #[cfg(feature = "driver")]
        if !content && watch.from.is_none() {
            self.check_floor()?;
        }
        let armed = Self::watch(self, watch).map(|armed| (armed.id, Some(armed.view)));
        self.count_refusal(armed)
    }

    fn reload(&mut self, _: WatchId) -> bool {
        false
    }

    fn credit(&mut self, watch: WatchId, events: u32) {
        Self::credit(self, watch, events);
    }

    fn progress(&mut self, watch: WatchId) {
        Self::progress(self, watch);
    }

    fn unwatch(&mut self, watch: WatchId) {
        Self::unwatch(self, watch);
        self.claims.remove(watch);
    }

    fn end_scan(&mut self, zxid: Zxid) {
        self.scans.end(zxid);
    }

    fn shorten_session(&mut self, session: SessionId, ttl: Duration) {
        self.pending.keep_alives.shorten(session, as_micros(ttl));
    }

    fn session_ttl(&self, session: SessionId) -> Option<Duration> {
        self.namespace.session_ttl_us(session).map(Duration::from_micros)
    }

    fn leave_session(&mut self, _: SessionId) {}

    fn assign_opened(&mut self, attachment: &Attachment, opener: OpenerKind) -> Option<u64> {
        self.pending.assign_opened(attachment, opener)
    }

    fn may_draw_again(&mut self, _: Ticket) {}

    fn session_secret(&self, _: SessionId) -> Option<Secret> {
        None
    }

    fn has_leader(&self) -> bool {
        let is_only_member = self.membership.members.keys().eq([&self.config.id]);
        is_only_member || self.following.leader.is_some()
    }

    fn earliest_end(&self, asked: Duration, ttl: Duration) -> Duration {
        self.earliest_expiry(asked, as_micros(ttl))
    }
}

impl Node {
    /// Returns the requests of the handles in this process.
    pub(crate) fn local_load(&self) -> Load {
        self.local_load
    }

    /// Applies `count` to the local load, if the current request comes from this process.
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

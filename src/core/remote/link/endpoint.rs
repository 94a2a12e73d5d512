//! The `Endpoint` implementation of a link, which serves the handles of a remote client.
//!
//! [`Endpoint`] documents the methods. A node answers some of them at once from its own tree. A
//! link has no tree, so it returns `None` for such a result, and reports the member's response
//! later as an event.

use std::time::Duration;

use super::{Link, check_caller, watches::Purpose};
use crate::{
    base::{
        id::{Secret, SessionId, Zxid},
        op::EventList,
        time::lease_deadline,
    },
    core::{
        namespace::View,
        remote::{ClientMessage, ClientPayload, NO_VIEW},
        request::{
            Access, Attachment, Claim, ClaimStatus, Endpoint, OpenerKind, Read, ReadOp, Request,
            SessionEndpoint, SubmitError, Ticket, Watch, WatchId,
        },
    },
};

impl SessionEndpoint for Link {
    fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        self.submit_request(request)
    }

    fn disable_timeout(&mut self, _: SessionId, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(&ticket.0) {
            pending.has_timeout = false;
        }
    }

    fn read(&mut self, read: Read) -> Result<Ticket, SubmitError> {
        if read.op == ReadOp::View {
            return Err(NO_VIEW);
        }
        check_caller(&read.caller)?;
        self.submit_read(read)
    }

    fn watch(&mut self, watch: Watch) -> Result<WatchId, SubmitError> {
        self.begin_watch(watch, Purpose::Events)
    }

    fn track_claim(&mut self, claim: Claim) -> Result<(WatchId, Option<ClaimStatus>), SubmitError> {
        Ok((self.begin_claim(claim)?, None))
    }

    fn credit(&mut self, watch: WatchId, events: u32) {
        self.give_credit(watch, events);
    }

    fn unwatch(&mut self, watch: WatchId) {
        self.end_watch(watch);
    }

    fn shorten_session(&mut self, session: SessionId, ttl: Duration) {
        // The TTL is remembered, because each new member has to be asked for the short TTL again.
        if let Some(state) = self.sessions.get_mut(&session) {
            state.short_ttl = Some(ttl);
        }
        self.send_short_ttl(session);
    }

    fn session_ttl(&self, session: SessionId) -> Option<Duration> {
        // The key `None` stands for the session's own lease.
        Some(self.sessions.get(&session)?.leases.get(&None)?.ttl())
    }

    fn earliest_end(&self, requested_at: Duration, ttl: Duration) -> Duration {
        // The TTL is shortened by the drift, because the leader's clock may run faster.
        lease_deadline(requested_at, ttl, self.options.max_drift_ppm)
    }
}

impl Endpoint for Link {
    fn check_backlog(&self, session: SessionId) -> Result<(), SubmitError> {
        // A link has a backlog only while it throttles a session, which means that it limits the
        // rate of its requests after a refusal.
        self.check_throttle(session)
    }

    fn next_claim_update(&mut self) -> Option<(WatchId, ClaimStatus)> {
        self.claim_updates.pop_front()
    }

    fn take_shared_events(&mut self) -> EventList {
        // A member sends each watch its own events, so a link has no shared lists. An output with
        // an empty list stands for a shared one, so this is called only if a faulty member has sent
        // a message without events.
        Vec::new().into()
    }

    fn arm(&mut self, watch: Watch, content: bool) -> Result<(WatchId, Option<View>), SubmitError> {
        let purpose = if content { Purpose::Content } else { Purpose::Events };
        Ok((self.begin_watch(watch, purpose)?, None))
    }

    fn report_access(&mut self, _: WatchId) -> Option<Access> {
        None
    }

    fn next_access_report(&mut self) -> Option<(WatchId, Access)> {
        None
    }

    fn reload(&mut self, watch: WatchId) -> bool {
        self.reload_watch(watch.0);
        true
    }

    fn progress(&mut self, watch: WatchId) {
        self.request_progress(watch);
    }

    fn end_scan(&mut self, zxid: Zxid) {
        // A member keeps a snapshot of its tree for the later pages of a scan, and this message
        // releases it.
        if self.is_up() {
            self.outbox.push_back(ClientMessage::unnumbered(ClientPayload::EndScan(zxid)));
        }
    }

    fn leave_session(&mut self, session: SessionId) {
        self.forget_session(session);
    }

    fn assign_opened(&mut self, _: &Attachment, _: OpenerKind) -> Option<u64> {
        // `None` means that the client that has opened the session needs no higher epoch. A
        // repeated request can return a session that an earlier client still uses, but the member
        // then attaches that session under a higher epoch before responding.
        None
    }

    fn allow_new_secret(&mut self, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(&ticket.0) {
            pending.has_generated_secret = true;
        }
    }

    fn session_secret(&self, session: SessionId) -> Option<Secret> {
        // A retry of the request to open the session may have drawn a new secret.
        self.sessions.get(&session).map(|state| state.secret)
    }

    fn has_leader(&self) -> bool {
        // With `false`, the dispatcher would load followers from the local tree. A link has no
        // tree, and looks for a member with a leader instead.
        true
    }
}

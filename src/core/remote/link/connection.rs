//! The changes of a link's [`ConnectionState`]: whether to use a member, and when to leave it
//! (docs/design/remote.md, "Rules", rule 3). `liveness` detects a member that does not respond at
//! all, and `affinity` one of another cluster.
//!
//! A link leaves its member if a request to open or attach a session is unanswered for 2 s, or a
//! probe for 3 s. A probe is a linearizable read without content, which the link sends every 3 s,
//! or every 10 s if the client has no sessions, watches or requests. A link stays with a member
//! without a leader only to finish a request for its status, which tells an operator what is wrong,
//! or for an image under `Connect::allow_stale_images`.

use std::time::Duration;

use super::{
    CANNOT_SERVE, ConnectionState, Link, ReportedAddresses, SILENCE_MAX,
    admin::PendingAdminRequest, affinity::Affinity,
};
use crate::{
    base::{
        id::{Lineage, Zxid},
        mutant::Mutant,
    },
    core::{
        remote::{ClientMessage, ClientPayload, MemberState, PROTOCOL_VERSION_MIN},
        request::{Caller, Consistency, Read, ReadOp, SubmitError},
    },
};

impl Link {
    /// Sends a probe if one is due, and leaves a member that is late with its state or a response.
    pub(super) fn check_connection(&mut self) {
        let now = self.now;
        // A client with no sessions, watches or requests probes only to stay connected.
        let is_unused =
            self.watches.is_empty() && self.sessions.is_empty() && self.pending.is_empty();
        let probe_interval = if is_unused { UNUSED_PROBE_INTERVAL } else { PROBE_INTERVAL };
        let awaits_admin_response = self.admin_requests.values().any(PendingAdminRequest::is_sent);
        // Without a session there is no slack, because only attaches and keep-alives measure the
        // time of a commit.
        let has_session = !self.sessions.is_empty() || !self.attach_attempts.is_empty();
        let slack = if has_session { self.liveness.slack() } else { Duration::ZERO };

        match self.connection {
            // The link stays with a member without a leader only to finish its admin requests.
            ConnectionState::Leaderless { since, .. }
                if !awaits_admin_response || now.saturating_sub(since) >= SILENCE_MAX =>
            {
                self.connection = ConnectionState::Left(CANNOT_SERVE);
            }
            ConnectionState::New { since }
                if now.saturating_sub(since) >= self.liveness.state_timeout() =>
            {
                self.liveness.timed_out(now);
                self.connection = ConnectionState::Left(
                    "it did not report its state: if it is still starting, its log says why",
                );
            }
            ConnectionState::Up { probe: Some((_, requested_at)), .. }
                if now.saturating_sub(requested_at) >= SILENCE_MAX + slack =>
            {
                self.connection = ConnectionState::Left("it cannot reach a quorum");
            }
            ConnectionState::Up { quorum_at, probe: None }
                if now.saturating_sub(quorum_at) >= probe_interval =>
            {
                self.probe();
            }
            _ => {}
        }
    }

    /// Sets whether the address of the current connection is known only from other members.
    pub(crate) fn set_address_learned(&mut self, is_learned: bool) {
        self.is_address_learned = is_learned;
    }

    /// Handles the state that the member reports, and decides whether to use that member.
    pub(super) fn handle_state(&mut self, state: MemberState) {
        let is_too_old = state.version < PROTOCOL_VERSION_MIN;
        if let Err(foreign) = self.affinity.check(&state, self.is_address_learned) {
            // The oldest members do not name their cluster, and so only seem to be foreign.
            if is_too_old && state.cluster.is_none() {
                return self.leave_old_member(state.version);
            }
            self.rejection = Some(foreign.to_string());
            self.connection = ConnectionState::Left(CANNOT_SERVE);
            return;
        }

        self.rejection = state.refusal;
        let has_history = state.lineage != Lineage::NONE;
        // The lineage of a member that refuses clients is not pinned, because that member may be a
        // restored copy of a cluster that is still running.
        if self.rejection.is_none() && has_history && state.lineage != self.affinity.lineage() {
            self.pin_lineage(state.lineage);
        }

        // The addresses of another cluster would lead the dialer astray. A member without a history
        // may be about to join any cluster, so its addresses count only until a lineage is pinned.
        let is_own_cluster = state.lineage == self.affinity.lineage();
        // A member that refuses clients is trusted only if it has served this connection so far.
        let is_trusted = is_own_cluster && (self.rejection.is_none() || self.is_up());
        // With this deliberate bug, the client learns addresses only when it connects.
        let is_ignored = self.is_up() && Mutant::DialsOneByOne.active();
        if is_trusted && !is_ignored {
            self.reported_addresses = Some(ReportedAddresses {
                addresses: state.addresses,
                voters: state.voters,
                // A complete list replaces the addresses that the dialer has learned earlier. The
                // member knows all current members if it has a leader, or has just been serving.
                is_complete: (state.has_leader && has_history) || self.is_up(),
            });
        }

        // This follows the addresses, because the other members may have been upgraded already.
        if is_too_old {
            return self.leave_old_member(state.version);
        }

        let has_usable_data = has_history && self.rejection.is_none();
        if !(state.has_leader && has_usable_data) {
            // `allows_stale_images` is whether a member without a leader may provide an image.
            self.handle_leaderless(self.allows_stale_images && has_usable_data);
        } else if matches!(
            self.connection,
            ConnectionState::New { .. } | ConnectionState::Leaderless { .. }
        ) {
            self.connection = ConnectionState::Up { quorum_at: self.now, probe: None };
            // The delay before a reconnect doubles with this count, so this ends that backoff.
            self.liveness.unusable_connections = 0;
            self.failed_addresses = None;
            // This happens only when the member comes into use, and not each time that it repeats
            // its state.
            self.resume(state.zxid);
        }
    }

    /// Leaves a member whose `version` of the protocol is too old, without sending it anything.
    fn leave_old_member(&mut self, version: u32) {
        self.unsupported_version = Some(version);
        self.rejection = Some(SubmitError::MemberTooOld { version }.to_string());
        self.connection = ConnectionState::Left(CANNOT_SERVE);
    }

    /// Accepts only members of `lineage` and its successors from now on.
    fn pin_lineage(&mut self, lineage: Lineage) {
        self.affinity = Affinity::Pinned(lineage);
        // The zxids and sequence numbers of the old lineage are forgotten. Lower ones in the new
        // lineage would otherwise look like a rollback.
        self.seen_zxid = Zxid::ZERO;
        for session in self.sessions.values_mut() {
            session.applied_seq = 0;
        }
    }

    /// Stays with a member that has no leader only if it can answer a pending admin request.
    fn handle_leaderless(&mut self, allows_images: bool) {
        match self.connection {
            // The status of such a member is how an operator finds out what is wrong with it.
            ConnectionState::New { .. } if self.has_leaderless_request(allows_images) => {
                self.connection = ConnectionState::Leaderless { since: self.now, allows_images };
                // Only an image needs the login, because it requires the identities of a superuser.
                if allows_images {
                    self.send_login();
                }
                self.send_admin_requests();
            }
            // A member without a leader repeats its state at intervals, which must not end the
            // transfer of an image.
            ConnectionState::Leaderless { allows_images: true, .. } if allows_images => {}
            ConnectionState::Up { .. } if self.rejection.is_some() => {
                // The member has begun to refuse clients, and gets some time to answer the requests
                // in flight. The wait is a fraction of the shortest TTL, because no keep-alives are
                // sent meanwhile.
                let until = self.now + (self.ttl_min / 4).clamp(LEAVE_WAIT_MIN, LEAVE_WAIT_MAX);
                self.connection = ConnectionState::Leaving { until };
            }
            _ => self.connection = ConnectionState::Left(CANNOT_SERVE),
        }
    }

    /// Leaves a member that refuses new requests, once its time is up or no request is in flight
    /// that could not be repeated on another member.
    pub(super) fn finish_leaving(&mut self) {
        if let ConnectionState::Leaving { until } = self.connection {
            if self.now >= until || !self.has_unrepeatable() {
                self.connection = ConnectionState::Left(CANNOT_SERVE);
            }
        }
    }

    /// Sends the user and password, if there are any. A member forgets them with the connection.
    /// The message has the number 0, because it has no response.
    fn send_login(&mut self) {
        if let Some((user, password)) = self.login.clone() {
            self.outbox.push_back(ClientMessage {
                number: 0,
                what: ClientPayload::Login { user, password },
            });
        }
    }

    /// Resumes the sessions, watches and unanswered requests on a member that has just become
    /// usable. `zxid` is the last transaction that this member has applied.
    fn resume(&mut self, zxid: Zxid) {
        self.send_login();
        // A member refuses a client whose first request precedes its receive window.
        self.open_receive_window();
        // If the member is behind this client, watches and requests wait until a probe has shown
        // that the cluster has lost no data. This must therefore precede the steps below.
        self.check_for_rollback(zxid);
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.attach_again(session);
        }
        self.resume_watches();
        self.send_admin_requests();
        self.send_all();
    }

    /// Sends a `Barrier`, a read without content, that needs a quorum. A member's reported state is
    /// not enough, as it may be stale.
    pub(super) fn probe(&mut self) {
        let number = self.next_number();
        if let ConnectionState::Up { probe, .. } = &mut self.connection {
            *probe = Some((number, self.now));
        }
        let what = ClientPayload::Read(Read {
            caller: Caller::world(),
            op: ReadOp::Barrier,
            consistency: Consistency::Linearizable,
        });
        self.outbox.push_back(ClientMessage { number, what });
    }

    /// Returns whether `number` is that of the probe in flight. If so, records that the member had
    /// a quorum when the probe's timeout began.
    pub(super) fn finish_probe(&mut self, number: u64) -> bool {
        let ConnectionState::Up { quorum_at, probe } = &mut self.connection else { return false };
        let Some((_, requested_at)) = probe.take_if(|(probe, _)| *probe == number) else {
            return false;
        };
        *quorum_at = requested_at;
        true
    }

    /// Restarts the timeout of the probe, because an event or the confirmation of a keep-alive has
    /// arrived. The probe's response may be queued behind such messages, and only a member with a
    /// quorum keeps producing them.
    pub(super) fn restart_probe_timeout(&mut self) {
        if let ConnectionState::Up { probe: Some((_, waits_since)), .. } = &mut self.connection {
            *waits_since = self.now;
        }
    }

    /// Abandons the member if it is in use. The dialer then closes the connection, and finds
    /// another member.
    pub(super) fn leave(&mut self, why: &'static str) {
        if matches!(self.connection, ConnectionState::Up { .. }) {
            self.connection = ConnectionState::Left(why);
        }
    }
}

/// The interval between probes. A member that wrongly reports a leader is left after this time plus
/// the timeout of a probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between the probes of a client that has no sessions, watches or requests.
const UNUSED_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The limits of the time for which a member that is stopping may still answer requests in flight.
const LEAVE_WAIT_MIN: Duration = Duration::from_millis(300);
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(2);

//! Numbering and timing of the keep-alives that clients submit to this member
//! (docs/design/sessions.md, "Keep-alives").

use std::{collections::VecDeque, mem, num::NonZeroU64, time::Duration};

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::{
        collections::{SlabMap, SlabSet},
        id::{LeaseId, SessionId},
        mutant::Mutant,
    },
    core::{command::KeepAlive, node::Node},
};

/// Keep-alives of the sessions that are attached here, and of their leases.
#[derive(Debug, Default)]
pub(crate) struct KeepAlives {
    /// The state of each session, under `None`, and of each of its additional leases.
    renewals: SlabMap<(SessionId, Option<LeaseId>), Renewals>,
    /// The keep-alives to send to the leader.
    pub(in crate::core::node) outbox: SlabMap<(SessionId, Option<LeaseId>), KeepAlive>,
    /// The scheduled resends, earliest first. Invariant: exactly the `resend_at` of each entry of
    /// `renewals` that has one. Checked by `check_invariants`.
    resends: SlabSet<(Duration, SessionId, Option<LeaseId>)>,
    /// The time within which a keep-alive commits, unless it is lost: one renewal interval, for
    /// which the leader may hold it, plus an election timeout for the commit. The renewal interval
    /// is the time between the leader's entries with keep-alives.
    commit_timeout: Duration,
    /// Whether the cluster allows TTLs below its usual minimum, for a fast takeover. While it does
    /// not, keep-alives omit the request for such a TTL, which would have no effect.
    allows_short_sessions: bool,
}

/// The keep-alives of one session or lease.
#[derive(Debug)]
struct Renewals {
    /// The epoch of the attachment that submits the keep-alives.
    epoch: u64,
    ttl_us: u64,
    /// The short TTL that the client has asked for.
    short_ttl_us: Option<NonZeroU64>,
    /// The number of the newest keep-alive.
    number: u64,
    /// The number and submission time of each uncommitted keep-alive, oldest first.
    uncommitted: VecDeque<(u64, Duration)>,
    /// The sequence number up to which the newest keep-alive acknowledges the session's replies.
    acked: u64,
    /// The time at which the newest keep-alive is sent again, unless it has committed.
    resend_at: Option<Duration>,
}

impl Node {
    /// Resends the keep-alives that may have been lost on their way to the leader.
    pub(in crate::core::node) fn tick_keep_alives(&mut self) {
        let renewal_interval = Duration::from_micros(self.namespace.parameters().renewal_us);
        let keep_alives = &mut self.pending.keep_alives;
        keep_alives.commit_timeout = renewal_interval + self.config.election_timeout();
        keep_alives.allows_short_sessions = self.namespace.allows_short_sessions();
        keep_alives.resend_due(self.clock.now.mono);
    }
}

impl KeepAlives {
    /// Starts to track the keep-alives of a session, or of one of its leases.
    pub(crate) fn begin(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        epoch: u64,
        ttl_us: u64,
    ) {
        self.renewals.entry((session, lease)).or_insert(Renewals {
            epoch,
            ttl_us,
            short_ttl_us: None,
            number: 0,
            uncommitted: VecDeque::new(),
            acked: 0,
            resend_at: None,
        });
    }

    /// Makes the later keep-alives of a session ask for a short TTL.
    pub(crate) fn shorten(&mut self, session: SessionId, ttl_us: u64) {
        if let Some(renewals) = self.renewals.get_mut(&(session, None)) {
            // A TTL of 0 would mean that none is requested.
            renewals.short_ttl_us = NonZeroU64::new(ttl_us.max(1));
        }
    }

    /// Numbers and queues a keep-alive. Does nothing if the session or lease is not tracked.
    /// `acked` is the sequence number up to which the client has received the session's replies.
    pub(crate) fn submit(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        acked: u64,
        now: Duration,
    ) {
        let Some(renewals) = self.renewals.get_mut(&(session, lease)) else {
            return;
        };
        renewals.number += 1;
        if renewals.uncommitted.len() == UNCOMMITTED_MAX {
            // The oldest is kept, so that the commit of a forgotten keep-alive still has an earlier
            // time to count from. The newest ones are kept because they give the latest deadlines.
            renewals.uncommitted.remove(1);
        }
        renewals.uncommitted.push_back((renewals.number, now));
        renewals.acked = acked;
        self.send_newest(session, lease, now);
    }

    /// Queues the keep-alives again that have not committed in time. Each keeps its number, so the
    /// earlier copy stays valid.
    fn resend_due(&mut self, now: Duration) {
        while let Some(&(at, session, lease)) = self.resends.first() {
            if at > now {
                break;
            }
            self.send_newest(session, lease, now);
        }
    }

    /// Queues the newest keep-alive, and schedules its next copy.
    fn send_newest(&mut self, session: SessionId, lease: Option<LeaseId>, now: Duration) {
        let renewals = &self.renewals[&(session, lease)];
        let &Renewals { epoch, number, acked, .. } = renewals;
        let short_ttl_us = if self.allows_short_sessions { renewals.short_ttl_us } else { None };
        let keep_alive = KeepAlive { session, lease, epoch, number, acked, short_ttl_us };
        self.outbox.insert((session, lease), keep_alive);
        let resend_at = self.next_resend_time(renewals, now);
        self.schedule_resend(session, lease, resend_at);
    }

    /// Returns the time at which to resend the newest keep-alive if it is sent `now`, or `None` if
    /// it must not be sent again.
    fn next_resend_time(&self, renewals: &Renewals, now: Duration) -> Option<Duration> {
        if Mutant::DropsKeepAlive.active() {
            return None;
        }
        let &(_, submitted_at) = renewals.uncommitted.back()?;
        let ttl = Duration::from_micros(renewals.ttl_us);
        // A client submits a keep-alive every third of the TTL. A copy after half of that time
        // comes before the next one, however short the TTL is.
        let delay = self.commit_timeout.min(ttl / 6).max(RESEND_DELAY_MIN);
        let next = now.saturating_add(delay);

        // Within half a TTL, a client that is alive submits another keep-alive. The lease of a
        // client that has died must not be renewed long afterwards.
        if next.saturating_sub(submitted_at) >= ttl / 2 {
            return None;
        }
        // If the clock has reached its maximum, the next copy would be due at once, and
        // `resend_due` would never return.
        if next <= now {
            return None;
        }
        Some(next)
    }

    /// Replaces the scheduled resend of a session or lease. `None` cancels it.
    fn schedule_resend(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        at: Option<Duration>,
    ) {
        let Some(renewals) = self.renewals.get_mut(&(session, lease)) else { return };
        if let Some(before) = mem::replace(&mut renewals.resend_at, at) {
            self.resends.remove(&(before, session, lease));
        }
        if let Some(at) = at {
            self.resends.insert((at, session, lease));
        }
    }

    /// Queues the newest uncommitted keep-alive of each session and lease for a new leader. `acked`
    /// returns the sequence number up to which a session's client has received its replies.
    ///
    /// Unlike the periodic resends, this has no age limit, because no keep-alive can commit while
    /// there is no leader, however long that lasts.
    pub(crate) fn resend_uncommitted(&mut self, acked: impl Fn(SessionId) -> u64) {
        for (&(session, lease), renewals) in &self.renewals {
            if let Some(&(number, _)) = renewals.uncommitted.back() {
                let epoch = renewals.epoch;
                let acked = acked(session);
                let short_ttl_us =
                    if self.allows_short_sessions { renewals.short_ttl_us } else { None };
                let keep_alive = KeepAlive { session, lease, epoch, number, acked, short_ttl_us };
                self.outbox.insert((session, lease), keep_alive);
            }
        }
    }

    /// Gives the newest uncommitted keep-alives new numbers and resends them, after a snapshot that
    /// may include them was installed. The state machine ignores a number that it has seen, so a
    /// copy under the old number would never be acknowledged.
    pub(crate) fn renumber(&mut self, now: Duration) {
        let mut repeated = Vec::new();
        for (&key, renewals) in &mut self.renewals {
            if let Some((number, _)) = renewals.uncommitted.back_mut() {
                renewals.number += 1;
                // The submission time stays, because the guaranteed lifetime counts from it.
                *number = renewals.number;
                // A keep-alive that is no longer resent is old, and its client may have died.
                if renewals.resend_at.is_some() {
                    repeated.push(key);
                }
            }
        }
        for (session, lease) in repeated {
            self.send_newest(session, lease, now);
        }
    }

    /// Handles a committed keep-alive. Returns the submission time of the newest keep-alive that it
    /// covers, and the TTL, or `None` if it covers no uncommitted keep-alive of this attachment.
    ///
    /// `session_ttl_us` returns the current TTL of the session, which may have been shortened.
    pub(crate) fn committed(
        &mut self,
        keep_alive: &KeepAlive,
        session_ttl_us: impl FnOnce() -> Option<u64>,
    ) -> Option<(Duration, u64)> {
        let renewals = self.renewals.get_mut(&(keep_alive.session, keep_alive.lease))?;
        if renewals.epoch != keep_alive.epoch {
            return None;
        }
        if keep_alive.lease.is_none() {
            renewals.ttl_us = session_ttl_us()?;
        }

        // The loop stops at this keep-alive's number. A later one may never commit, so no guarantee
        // may count from the time of that one.
        let mut submitted_at = None;
        while let Some(&(number, at)) = renewals.uncommitted.front() {
            if number > keep_alive.number && !Mutant::NewestAcknowledged.active() {
                break;
            }
            submitted_at = Some(at);
            renewals.uncommitted.pop_front();
        }

        let ttl_us = renewals.ttl_us;
        if renewals.uncommitted.is_empty() {
            self.schedule_resend(keep_alive.session, keep_alive.lease, None);
        }
        submitted_at.map(|at| (at, ttl_us))
    }

    pub(crate) fn end_lease(&mut self, session: SessionId, lease: LeaseId) {
        self.end(session, Some(lease));
    }

    pub(crate) fn end_session(&mut self, session: SessionId) {
        let leases: Vec<LeaseId> = self.leases_of(session).collect();
        for lease in leases {
            self.end_lease(session, lease);
        }
        self.end(session, None);
    }

    fn end(&mut self, session: SessionId, lease: Option<LeaseId>) {
        self.schedule_resend(session, lease, None);
        self.renewals.remove(&(session, lease));
        self.outbox.remove(&(session, lease));
    }

    /// Returns the tracked leases of a session.
    pub(crate) fn leases_of(&self, session: SessionId) -> impl Iterator<Item = LeaseId> + '_ {
        self.renewals
            .range((session, None)..)
            .take_while(move |((owner, _), _)| *owner == session)
            .filter_map(|((_, lease), _)| *lease)
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        for (&(session, lease), renewals) in self.renewals.iter().take(SCAN_MAX) {
            ensure!(
                renewals.resend_at.is_none_or(|at| self.resends.contains(&(at, session, lease))),
                "the keep-alive of session {session}, lease {lease:?} lacks its resend"
            );
        }
        for &(at, session, lease) in self.resends.iter().take(SCAN_MAX) {
            let renewals = self.renewals.get(&(session, lease));
            ensure!(
                renewals.is_some_and(|renewals| renewals.resend_at == Some(at)),
                "the keep-alive of session {session}, lease {lease:?} has a stale resend at {at:?}"
            );
        }
        Ok(())
    }
}

/// The maximum number of uncommitted keep-alives tracked per session or lease.
const UNCOMMITTED_MAX: usize = 32;
/// Keeps the next copy of a keep-alive out of the current tick, however short the TTL is.
const RESEND_DELAY_MIN: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            let session = SessionId::new(7).expect("not 0");
            let mut keep_alives = KeepAlives::default();
            // A session with epoch 1 and a TTL of 1 s has one keep-alive, and so a scheduled
            // resend.
            keep_alives.begin(session, None, 1, 1_000_000);
            keep_alives.submit(session, None, 0, Duration::ZERO);
            keep_alives
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<KeepAlives>(
            valid,
            KeepAlives::check_invariants,
            &[
                ("lacks its resend", |keep_alives| keep_alives.resends.clear()),
                ("stale resend", |keep_alives| keep_alives.renewals.clear()),
            ],
        );
    }

    const SESSION: SessionId = SessionId::new(7).unwrap();
    const MS: Duration = Duration::from_millis(1);

    /// Returns the state for `SESSION` under epoch 1, with this TTL and a commit timeout of 1 s.
    fn tracked(ttl_ms: u64) -> KeepAlives {
        let mut keep_alives = KeepAlives { commit_timeout: 1_000 * MS, ..KeepAlives::default() };
        keep_alives.begin(SESSION, None, 1, ttl_ms * 1_000);
        keep_alives
    }

    fn take_sent(keep_alives: &mut KeepAlives) -> Option<KeepAlive> {
        keep_alives.outbox.pop_first().map(|(_, keep_alive)| keep_alive)
    }

    /// Submits a keep-alive that acknowledges the replies up to 5, and returns it as it is sent.
    fn submit(keep_alives: &mut KeepAlives, now: Duration) -> KeepAlive {
        keep_alives.submit(SESSION, None, 5, now);
        take_sent(keep_alives).expect("it is sent at once")
    }

    /// Commits `keep_alive` for a session with a TTL of 9 s, and returns the time from which that
    /// renewal counts.
    fn commit(keep_alives: &mut KeepAlives, keep_alive: KeepAlive) -> Option<Duration> {
        keep_alives.committed(&keep_alive, || Some(9_000_000)).map(|(since, _)| since)
    }

    /// Returns the milliseconds of the first 10 s at which a copy of `original` is sent.
    fn copy_times(keep_alives: &mut KeepAlives, original: KeepAlive) -> Vec<u32> {
        let mut times = Vec::new();
        for ms in (0..10_000).step_by(100) {
            keep_alives.resend_due(ms * MS);
            if let Some(copy) = take_sent(keep_alives) {
                assert_eq!(copy, original);
                times.push(ms);
            }
        }
        times
    }

    #[test]
    fn an_uncommitted_keep_alive_is_repeated_until_it_is_half_a_ttl_old() {
        // Each case has a TTL and the times of the copies, in milliseconds. The interval is the
        // lesser of the commit timeout and a sixth of the TTL.
        let cases = [(9_000, vec![1_000, 2_000, 3_000, 4_000]), (3_000, vec![500, 1_000])];
        for (ttl_ms, times) in cases {
            let mut keep_alives = tracked(ttl_ms);
            let original = submit(&mut keep_alives, Duration::ZERO);
            assert_eq!(original.acked, 5);
            assert_eq!(copy_times(&mut keep_alives, original), times);
        }
    }

    #[test]
    fn only_the_commit_of_the_newest_keep_alive_ends_its_copies() {
        for is_newest in [false, true] {
            let mut keep_alives = tracked(9_000);
            let older = submit(&mut keep_alives, Duration::ZERO);
            let newest = submit(&mut keep_alives, Duration::ZERO);
            commit(&mut keep_alives, if is_newest { newest } else { older });
            assert_eq!(copy_times(&mut keep_alives, newest).is_empty(), is_newest);
        }
    }

    #[test]
    fn a_renewal_never_counts_from_a_later_keep_alive_or_one_of_another_attachment() {
        let mut keep_alives = tracked(9_000);
        let sent: Vec<KeepAlive> = (0..100).map(|ms| submit(&mut keep_alives, ms * MS)).collect();
        assert_eq!(commit(&mut keep_alives, KeepAlive { epoch: 2, ..sent[99] }), None);
        // Only the oldest time and the newest ones are kept (`UNCOMMITTED_MAX`), so a keep-alive
        // from the middle counts from the oldest.
        assert_eq!(commit(&mut keep_alives, sent[50]), Some(Duration::ZERO));
        assert_eq!(commit(&mut keep_alives, sent[98]), Some(98 * MS));
    }

    #[test]
    fn a_short_ttl_is_requested_only_once_the_log_may_contain_it() {
        for is_allowed in [false, true] {
            let mut keep_alives = tracked(9_000);
            keep_alives.allows_short_sessions = is_allowed;
            keep_alives.shorten(SESSION, 500_000);
            let first = submit(&mut keep_alives, Duration::ZERO);
            assert_eq!(first.short_ttl_us.map(NonZeroU64::get), is_allowed.then_some(500_000));
            keep_alives.resend_uncommitted(|_| 5);
            assert_eq!(take_sent(&mut keep_alives), Some(first), "for a new leader");
        }
    }

    #[test]
    fn after_a_snapshot_a_recent_keep_alive_is_sent_under_a_new_number() {
        let mut keep_alives = tracked(9_000);
        let first = submit(&mut keep_alives, Duration::ZERO);
        keep_alives.renumber(100 * MS);
        let second = take_sent(&mut keep_alives).expect("sent again");
        assert!(second.number > first.number);
        keep_alives.resend_uncommitted(|_| 5);
        assert_eq!(take_sent(&mut keep_alives), Some(second), "for a new leader");
        assert_eq!(commit(&mut keep_alives, second), Some(Duration::ZERO));

        let last = submit(&mut keep_alives, 200 * MS);
        // This lets 10 s pass, after which the keep-alive is no longer resent.
        copy_times(&mut keep_alives, last);
        keep_alives.renumber(10_000 * MS);
        assert_eq!(take_sent(&mut keep_alives), None, "its client may have died");
    }
}

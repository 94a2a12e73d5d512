//! The anchor as a compare-and-set register: the schedule of one instance's reads and writes, and
//! their latest result. This file does no I/O. It returns each [`AnchorCall`], and gets the
//! [`AnchorReply`].
//!
//! One call is in flight at a time. Each read allows one write, so the interval of the reads also
//! limits the writes. `next_call` ends each turn of the caller. This file also measures the time
//! for which the record has not been renewed.

use std::{collections::VecDeque, time::Duration};

use sha2::{Digest as _, Sha256};

use super::{
    activity::Activity,
    record::{Record, State},
};
use crate::{
    base::{id::Lineage, mutant::Mutant},
    core::consensus::Commit,
};

/// A call to the anchor. It cancels the previous one, if that is still running.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AnchorCall {
    /// Identifies the call in its reply.
    pub(crate) number: u64,
    pub(crate) request: AnchorRequest,
}

/// A method of [`Anchor`](super::Anchor), with its arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AnchorRequest {
    Read,
    Replace { old: Option<String>, new: String },
}

/// The result of a [`AnchorRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AnchorReply {
    Read(Option<String>),
    Replaced(bool),
    Failed(String),
}

/// The latest known contents of the anchor.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    /// The exact text, with which the next write is compared.
    text: Option<String>,
    /// `None` if the record is missing.
    pub(super) record: Option<Record>,
    /// Whether this is the result of a successful write of this process, and not of a read.
    is_own_write: bool,
    /// Whether another instance has renewed the record since the previous reading.
    pub(super) is_renewed_by_other: bool,
    /// The time at which this reading arrived.
    pub(super) received_at: Duration,
    /// The time at which this renewal of the record was first received.
    pub(super) renewal_seen_at: Duration,
    /// The start of the time that counts as without a renewal. It begins as `renewal_seen_at`, and
    /// moves forward when the anchor fails, because a living cluster could not renew the record
    /// then.
    watched_since: Duration,
}

impl Reading {
    /// Returns whether this process has just written the record, so that it cannot be stale.
    pub(super) fn is_just_written(&self, now: Duration) -> bool {
        self.is_own_write && now < self.received_at + CALL_TIMEOUT
    }

    /// Returns the time for which the anchor has worked and no member has renewed the record.
    pub(super) fn unrenewed_for(&self) -> Duration {
        self.received_at.saturating_sub(self.watched_since)
    }
}

/// One instance's access to its anchor.
#[derive(Debug)]
pub(super) struct Register {
    cluster: String,
    /// The nonce of this process, from which all its random values are derived.
    seed: u64,
    /// The number of random values that have been derived from `seed`.
    draws: u64,
    reading: Option<Reading>,
    /// The reason why the last read has failed.
    read_error: Option<String>,
    /// The reason why the last write has failed.
    write_error: Option<String>,
    /// Whether a read has succeeded since the last turn, which gives this turn the right to one
    /// write.
    may_write: bool,
    /// Whether `may_write` outlasts this turn.
    is_write_postponed: bool,
    /// The times that the latest answered calls have taken, oldest first.
    call_times: VecDeque<Duration>,
    /// The last time at which the anchor has answered a call.
    answered_at: Duration,
    /// The time at which the last write has failed, unless one has succeeded since.
    write_failed_at: Option<Duration>,
    /// The highest zxid in any record so far. It outlasts a deletion of the record.
    highest_zxid: u64,
    /// The cluster that a record has last described, and its latest commit in any record so far. It
    /// outlasts a deletion too.
    latest_commit: Option<(Lineage, Commit)>,
    /// The time at which jobs could last run, which each write enters in the record.
    pub(super) activity: Activity,
    /// The write that this turn has decided on.
    planned_write: Option<AnchorRequest>,
    /// The call in flight, and its deadline.
    in_flight: Option<(AnchorCall, Duration)>,
    /// The number of calls so far, which is also the number of the latest one.
    last_call_number: u64,
    /// The time at which the last read was sent.
    last_read_at: Duration,
    /// The time of a read that is due regardless of the interval.
    extra_read_at: Duration,
    /// The time at which the next read or a timeout is due.
    next_turn_at: Duration,
}

impl Register {
    pub(super) fn new(cluster: String, seed: u64) -> Self {
        Self {
            cluster,
            seed,
            draws: 0,
            reading: None,
            read_error: None,
            write_error: None,
            may_write: false,
            is_write_postponed: false,
            call_times: VecDeque::new(),
            answered_at: Duration::ZERO,
            write_failed_at: None,
            highest_zxid: 0,
            latest_commit: None,
            activity: Activity::default(),
            planned_write: None,
            in_flight: None,
            last_call_number: 0,
            last_read_at: Duration::ZERO,
            extra_read_at: Duration::ZERO,
            next_turn_at: Duration::ZERO,
        }
    }

    /// Handles the reply to call `number`, unless that call has been given up.
    pub(super) fn receive(&mut self, number: u64, reply: AnchorReply, now: Duration) {
        // After a pause of this process, the reply may no longer describe the record.
        self.expire(now);
        let Some((call, deadline)) = self.in_flight.take_if(|(call, _)| call.number == number)
        else {
            return;
        };
        match (call.request, reply) {
            (request, AnchorReply::Failed(why)) => {
                self.fail(&request, why, now);
                return;
            }
            (_, AnchorReply::Read(text)) => {
                let is_own_write = false;
                self.observe(text, is_own_write, now);
            }
            (AnchorRequest::Replace { new, .. }, AnchorReply::Replaced(true)) => {
                self.write_error = None;
                self.write_failed_at = None;
                let is_own_write = true;
                self.observe(Some(new), is_own_write, now);
            }
            // Another instance has written first, or the anchor does not know whether the write
            // took effect, which it also reports as `false`.
            (_, AnchorReply::Replaced(_)) => {
                self.write_error = None;
                // A random delay keeps the same writers from colliding again.
                let slots = 1 + (self.random_number() % RETRY_SLOTS) as u32;
                self.extra_read_at = now + RETRY_SLOT * slots;
            }
        }

        self.answered_at = now;
        if self.call_times.len() == MEASURED_CALLS {
            self.call_times.pop_front();
        }
        // The call was sent `CALL_TIMEOUT` before its deadline, which gives the time that it took.
        let time_left = deadline - now;
        self.call_times.push_back(CALL_TIMEOUT.saturating_sub(time_left));
    }

    /// Gives up the call in flight if it has taken too long.
    pub(super) fn expire(&mut self, now: Duration) {
        if let Some((call, _)) = self.in_flight.take_if(|(_, deadline)| now >= *deadline) {
            let why = format!(
                "no answer within {CALL_TIMEOUT:?}; check its server, and that the application's \
                 runtime is neither blocked nor shut down"
            );
            self.fail(&call.request, why, now);
            // The next call cancels the one that hangs.
            self.extra_read_at = now;
        }
    }

    /// Replaces the record that has just been read, and renews it, which restarts the wait before
    /// the cluster may be replaced. Returns `false` if no read has just finished, in which case the
    /// caller decides again after the next one.
    pub(super) fn replace(&mut self, mut record: Record) -> bool {
        record.renewal = self.random_number();
        self.write(record)
    }

    /// Like [`replace`](Self::replace), but keeps the record's `renewal`. The write therefore does
    /// not restart the wait, and is no sign that the cluster is alive.
    pub(super) fn amend(&mut self, record: Record) -> bool {
        self.write(record)
    }

    /// Plans the write of `record` for the end of this turn, and completes the fields that no write
    /// may set back. Returns `false` if no read has just finished.
    fn write(&mut self, mut record: Record) -> bool {
        if !std::mem::take(&mut self.may_write) {
            return false;
        }
        // The nonce keeps any text from being written twice, so the text can serve as a version.
        record.nonce = self.random_number();
        record.zxid = record.zxid.max(self.highest_zxid());
        if let Some(lineage) = record.lineage() {
            record.commit = record.commit.max(self.latest_commit(lineage));
        }
        // The position of a schedule is exact only while the schedule cannot run. A cluster may run
        // its schedules at any time after its founding, except while it is idle. An idle voter that
        // serves remote clients has put the positions in doubt itself.
        let was_founding = self.record().is_some_and(|old| old.state == State::Founding);
        let may_have_moved = match record.state {
            State::Running => record.idle.is_none(),
            // A mark copies the positions of the record that it replaces. A founding record may
            // still call them exact, although its cluster has started and run schedules.
            State::Rescuing { .. } => was_founding,
            State::Blank | State::Founding | State::Closed => false,
        };
        if may_have_moved && !Mutant::PositionsStayExact.active() {
            record.put_positions_in_doubt();
        }
        record.active_at = self.activity.time_for(record.state);
        let old = self.reading.as_ref().and_then(|reading| reading.text.clone());
        self.planned_write =
            Some(AnchorRequest::Replace { old, new: record.to_text(&self.cluster) });
        true
    }

    /// Notes that no log which ends before `commit` may lead the cluster `lineage`.
    pub(super) fn raise_floor(&mut self, lineage: Lineage, commit: Commit) {
        self.latest_commit = Some((lineage, commit.max(self.latest_commit(lineage))));
    }

    /// Keeps the right to write for the next turn. Returns `false` if no read has just finished.
    pub(super) fn postpone_write(&mut self) -> bool {
        self.is_write_postponed = self.may_write;
        self.may_write
    }

    /// Makes a read due at once.
    pub(super) fn read_now(&mut self) {
        self.extra_read_at = Duration::ZERO;
    }

    /// Makes a read due at once, or shortly after the previous one.
    pub(super) fn read_soon(&mut self) {
        self.extra_read_at = self.extra_read_at.min(self.last_read_at + READ_GAP_MIN);
    }

    /// Ends a turn. Returns its write, or a read if none has been sent for `interval`.
    pub(super) fn next_call(&mut self, interval: Duration, now: Duration) -> Option<AnchorCall> {
        // The postponed write follows in the next turn, unless its read is too old. At a slow
        // anchor, the next read is due already, and would keep that write from being sent.
        if std::mem::take(&mut self.is_write_postponed) {
            if let Some(reading) = &self.reading {
                if now < reading.received_at + CALL_TIMEOUT {
                    self.next_turn_at = now;
                    return None;
                }
            }
        }
        if std::mem::take(&mut self.may_write) {
            // This turn could have written and did not, so a write that has failed is obsolete.
            self.write_error = None;
        }
        if self.in_flight.is_some() {
            return None;
        }

        self.next_turn_at = self.last_read_at.saturating_add(interval).min(self.extra_read_at);
        let request = match self.planned_write.take() {
            Some(write) => write,
            None if now < self.next_turn_at => return None,
            None => {
                self.last_read_at = now;
                self.extra_read_at = Duration::MAX;
                AnchorRequest::Read
            }
        };

        self.last_call_number += 1;
        let call = AnchorCall { number: self.last_call_number, request };
        self.next_turn_at = now + CALL_TIMEOUT;
        self.in_flight = Some((call.clone(), self.next_turn_at));
        Some(call)
    }

    /// Returns bytes that differ from those of every other call and process.
    pub(super) fn random_bytes(&mut self) -> [u8; 16] {
        self.draws += 1;
        let hash = Sha256::digest([self.seed.to_le_bytes(), self.draws.to_le_bytes()].concat());
        hash[..16].try_into().expect("the hash has 32 bytes")
    }

    pub(super) fn reading(&self) -> Option<&Reading> {
        self.reading.as_ref()
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.reading.as_ref()?.record.as_ref()
    }

    /// Returns the reason why the anchor cannot be used at present.
    pub(super) fn error(&self) -> Option<&str> {
        self.read_error.as_deref().or(self.write_error.as_deref())
    }

    /// Returns whether the anchor has just answered, and has not refused a write of late.
    pub(super) fn is_working(&self, now: Duration) -> bool {
        let Some(reading) = &self.reading else { return false };
        self.error().is_none()
            && now < reading.received_at + CALL_TIMEOUT
            && self.write_failed_at.is_none_or(|at| now >= at + WRITE_FAILURE_MEMORY)
    }

    /// Returns the longest time that one of the latest answered calls has taken.
    pub(super) fn call_time(&self) -> Duration {
        self.call_times.iter().copied().max().unwrap_or_default()
    }

    /// Like [`call_time`](Self::call_time), but ignores the slowest call, which may be the only
    /// slow one.
    pub(super) fn repeated_call_time(&self) -> Duration {
        let mut longest = Duration::ZERO;
        let mut second = Duration::ZERO;
        for &time in &self.call_times {
            // Of this call and the longest so far, the shorter is a candidate for the second
            // longest.
            second = second.max(time.min(longest));
            longest = longest.max(time);
        }
        second
    }

    /// Returns whether the last read has failed.
    pub(super) fn cannot_read(&self) -> bool {
        self.read_error.is_some()
    }

    /// Returns the number that the next call gets.
    pub(super) fn next_number(&self) -> u64 {
        self.last_call_number + 1
    }

    /// Returns the highest zxid in any record that this process has seen.
    pub(super) fn highest_zxid(&self) -> u64 {
        if Mutant::ForgetsRecordedZxid.active() { 0 } else { self.highest_zxid }
    }

    /// Returns the latest commit of the cluster `lineage` that a record has shown.
    pub(super) fn latest_commit(&self, lineage: Lineage) -> Commit {
        match self.latest_commit {
            Some((recorded, commit)) if recorded == lineage => commit,
            _ => Commit::default(),
        }
    }

    /// Returns the time at which the next read or a timeout is due.
    pub(super) fn next_turn_at(&self) -> Duration {
        self.next_turn_at
    }

    /// Records the content of the anchor, after a read or a successful write.
    fn observe(&mut self, text: Option<String>, is_own_write: bool, now: Duration) {
        // An operator may clear the record by emptying it.
        let content = text.as_deref().filter(|text| !text.trim().is_empty());
        let record = match content.map(|text| Record::parse(text, &self.cluster)).transpose() {
            Ok(record) => record,
            Err(error) => {
                // Without a reading, this instance cannot overwrite a text that is not its own.
                self.reading = None;
                self.read_error = Some(error.to_string());
                return;
            }
        };
        if let Some(record) = &record {
            self.highest_zxid = self.highest_zxid.max(record.zxid);
            if let Some(lineage) = record.lineage() {
                self.raise_floor(lineage, record.commit);
            }
            self.activity.observe(record);
        }

        let renewal = record.as_ref().map(|record| record.renewal);
        let mut reading = Reading {
            text,
            record,
            is_own_write,
            is_renewed_by_other: false,
            received_at: now,
            renewal_seen_at: now,
            watched_since: now,
        };
        if let Some(last) = &self.reading {
            if last.record.as_ref().map(|record| record.renewal) == renewal {
                reading.renewal_seen_at = last.renewal_seen_at;
                // While the anchor may have been down, a living cluster could not renew the record.
                // Any answer, even to a write that has lost a race, shows that the anchor was up.
                // After a failed read, or more than `CALL_TIMEOUT` without an answer, the time
                // without a renewal starts again, except under automatic recovery.
                let answered_at =
                    if self.read_error.is_none() { self.answered_at } else { last.received_at };
                let gap = now.saturating_sub(answered_at);
                let is_steady = self.read_error.is_none() && gap <= CALL_TIMEOUT;
                if is_steady || Mutant::OutageCountsAsSilence.active() {
                    reading.watched_since = last.watched_since;
                } else if last.record.as_ref().is_some_and(|old| old.recovery_wait().is_some()) {
                    // Under automatic recovery, only the gap is left out of that time, or an anchor
                    // that fails now and then would prevent every recovery. After a long gap, the
                    // cluster also gets time to reconnect.
                    let setback = if gap <= CALL_TIMEOUT { gap } else { gap + RECONNECTION };
                    reading.watched_since = (last.watched_since + setback).min(now);
                }
            } else {
                reading.is_renewed_by_other = !is_own_write;
            }
        }

        self.reading = Some(reading);
        self.read_error = None;
        // A write gives no right to another, or the writes would have no pace.
        self.may_write = !is_own_write;
    }

    /// Records that a call has failed or timed out.
    fn fail(&mut self, request: &AnchorRequest, why: String, now: Duration) {
        // The message comes from a server, and ends up in logs and in files of one line per field.
        let why: String = why.chars().take(ERROR_CHARS_MAX).collect();
        let why = why.replace(char::is_control, " ");
        match request {
            AnchorRequest::Read => self.read_error = Some(why),
            AnchorRequest::Replace { .. } => {
                self.write_error = Some(why);
                self.write_failed_at = Some(now);
                // An anchor that only refuses writes keeps a cluster from renewing the record too,
                // so the time without a renewal starts again.
                if let Some(reading) = &mut self.reading {
                    reading.watched_since = reading.received_at;
                }
            }
        }
    }

    pub(super) fn random_number(&mut self) -> u64 {
        u128::from_le_bytes(self.random_bytes()) as u64
    }
}

/// The time after which a call is given up. The libraries for Kubernetes and PostgreSQL set no
/// limit of their own.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of calls from which the speed of the anchor is judged. With fewer, an anchor whose
/// calls vary would often seem fast.
const MEASURED_CALLS: usize = 16;
/// The time for which a voter whose write has failed does not offer to lead. The failure must
/// expire, because a follower writes nothing, and so has no successful write that would clear it.
const WRITE_FAILURE_MEMORY: Duration = Duration::from_secs(30);
/// The shortest time between a read and one that [`Register::read_soon`] asks for.
const READ_GAP_MIN: Duration = Duration::from_millis(200);
/// After a write that has lost a race, the next read waits for 1 to `RETRY_SLOTS` times this long.
const RETRY_SLOT: Duration = Duration::from_millis(100);
const RETRY_SLOTS: u64 = 8;
/// The length at which the message of an anchor's error is cut.
const ERROR_CHARS_MAX: usize = 1000;
/// The time that a leader, or a survivor with better data than this instance, gets to use the
/// anchor again after an outage: a call that still hangs, a read and a write.
const RECONNECTION: Duration = CALL_TIMEOUT.saturating_mul(3);

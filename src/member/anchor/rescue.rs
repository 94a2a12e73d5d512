//! An operator's request to replace a dead cluster (docs/design/anchor.md, "Rescue").
//!
//! The instance that gets the request only checks it, and marks the record. `protocol/founding.rs`
//! then founds the next cluster.

use std::time::Duration;

use super::{
    facts::Facts,
    protocol::RENEWAL_INTERVAL,
    record::{Record, State},
    register::Register,
};
use crate::{
    base::{config::ANCHORED_TTL_MAX, id::Lineage, mutant::Mutant},
    member::{
        rescue::{PROBING_TIME, RescueError},
        rescue_request::RescueRequest,
    },
};

/// A rescue in progress, on the instance that has received the request.
#[derive(Debug)]
pub(super) struct AnchoredRescue {
    /// The argument of the request is whether the new cluster may start with an empty tree.
    pub(super) request: RescueRequest<bool>,
    /// Whether `Builder::never_found` forbids an empty tree without an operator, so that even a
    /// blank or closed record needs a rescue.
    never_found: bool,
    requested_at: Duration,
    /// The record when this rescue first read it. Its `renewal`, a number that each renewal
    /// changes, is updated for the renewals within the first `PROBING_TIME`.
    first_record: Option<Record>,
    /// Whether the record has been seen in the state `Rescuing`, or with the next cluster.
    is_marked: bool,
    /// The last time at which an instance had data for the marked record.
    survivor_seen_at: Option<Duration>,
}

impl AnchoredRescue {
    pub(super) fn new(request: RescueRequest<bool>, never_found: bool, now: Duration) -> Self {
        Self {
            request,
            never_found,
            requested_at: now,
            first_record: None,
            is_marked: false,
            survivor_seen_at: None,
        }
    }

    /// Advances the rescue. Returns whether a new cluster runs.
    ///
    /// `has_survivor` is whether this instance or a peer has data of the record's cluster.
    pub(super) fn poll(
        &mut self,
        register: &mut Register,
        has_survivor: bool,
        facts: &Facts<'_>,
    ) -> Result<bool, RescueError> {
        let allows_empty = self.request.arguments;
        let elapsed = facts.now.saturating_sub(self.requested_at);
        let timeout = if self.is_marked { TIMEOUT } else { CHECK_TIMEOUT };
        if elapsed >= timeout {
            return Err(self.timed_out(register));
        }

        let Some(reading) = register.reading() else { return Ok(false) };
        let Some(record) = &reading.record else { return Ok(false) };
        let first = self.first_record.get_or_insert_with(|| record.clone());
        // The rescue has succeeded once the next cluster has renewed its record, which ends the
        // state `Founding`.
        if is_successor(record, first.lineage()) {
            self.is_marked = true;
            return Ok(record.state != State::Founding);
        }

        // For `PROBING_TIME` (5 s), no sign of life counts: right after the loss, members still
        // believe in their leader, and may renew the record.
        if elapsed < PROBING_TIME {
            return Ok(false);
        }
        if let Some(leader) = facts.leader_of(record.lineage()) {
            // A peer may have named this leader and been killed since. Such a report is remembered
            // for a few seconds, so the request is refused only after those have passed.
            if elapsed < 2 * PROBING_TIME {
                return Ok(false);
            }
            return Err(RescueError::HasLeader { leader });
        }

        match record.state {
            // The record names no cluster, or one that has stopped in an orderly way. The instances
            // found a new one by themselves.
            State::Blank | State::Closed if !self.never_found => {
                return Err(RescueError::NoCluster);
            }
            // `never_found` keeps the instances from doing that, so the record needs a mark.
            State::Blank | State::Closed => {}
            State::Rescuing { allows_empty: mark_allows_empty } => {
                self.is_marked = true;
                if has_survivor {
                    self.survivor_seen_at = Some(facts.now);
                }
                // Data that was seen a moment ago still counts: a survivor that has founded the
                // next cluster no longer offers its old data, and its probes can show that before
                // the record does.
                let may_continue =
                    self.survivor_seen_at.is_some_and(|at| reading.received_at < at + PROBING_TIME);
                // Under `never_found`, the mark of an automatic recovery allows no empty tree, even
                // if its `allows_empty` is set.
                let is_forbidden = self.never_found && record.is_automatic_mark();
                // The existing mark is enough if it allows an empty tree, or if there is data and
                // this request does not ask for an empty tree. Otherwise the request is refused
                // below, or writes a mark of its own.
                if (mark_allows_empty && !is_forbidden) || (may_continue && !allows_empty) {
                    return Ok(false);
                }
            }
            State::Founding | State::Running if Mutant::RescuesRenewedRecord.active() => {}
            State::Founding | State::Running => {
                if record.renewal != first.renewal {
                    // Only a renewal after the first seconds shows that the cluster is alive.
                    if reading.renewal_seen_at >= self.requested_at + PROBING_TIME {
                        return Err(RescueError::Renewed);
                    }
                    first.renewal = record.renewal;
                }
                if reading.unrenewed_for() < ABANDONED_MIN {
                    return Ok(false);
                }
            }
        }

        if !has_survivor && !allows_empty {
            return Err(RescueError::NoSurvivor);
        }
        // The wait of the mark is the longest TTL that the old cluster can have granted.
        let state = State::Rescuing { allows_empty };
        register.replace(Record { state, wait: Some(ANCHORED_TTL_MAX), ..record.clone() });
        Ok(false)
    }

    /// Returns whether the rescue is still checking that the cluster is dead.
    pub(super) fn is_checking(&self) -> bool {
        !self.is_marked
    }

    /// Returns the error for a rescue that has run out of time, with the likely cause.
    fn timed_out(&self, register: &Register) -> RescueError {
        let why = match register.error() {
            Some(error) => format!("the anchor cannot be used: {error}"),
            None if self.is_marked => format!(
                "no new cluster has started within {TIMEOUT:?}: check that the instance with the \
                 most recent data can use the anchor and has disk space, or stop it"
            ),
            None => format!("the anchor has not answered steadily for {ABANDONED_MIN:?}"),
        };
        RescueError::Unfinished { why }
    }
}

/// Returns whether `record` describes a cluster that was founded after the one with `lineage`.
fn is_successor(record: &Record, lineage: Option<Lineage>) -> bool {
    record.lineage() != lineage && lineage.is_none_or(|old| record.lineages.contains(&old))
}

/// The time without a renewal after which a cluster counts as dead, 15 s. A living cluster begins a
/// renewal every `RENEWAL_INTERVAL` (5 s). The renewal is a read and a write of the record, and
/// each of these calls to the anchor may take another 5 s before it times out.
const ABANDONED_MIN: Duration = RENEWAL_INTERVAL.saturating_mul(3);
/// The time from the request within which the record must be marked. A failed call to the anchor
/// can restart the count towards `ABANDONED_MIN`, so this is more than twice that time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);
/// The time from the request within which the new cluster must run. It covers `CHECK_TIMEOUT`, the
/// 30 s after the mark in which the old leases expire, and the founding itself.
const TIMEOUT: Duration = Duration::from_secs(120);

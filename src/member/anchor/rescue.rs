//! An operator's request to replace a dead cluster (docs/design/anchor.md, "Rescue").
//!
//! The instance that gets the request only checks it, and marks the record. The instance with the
//! best data then founds the next cluster, as it would in place of any vacant record.

use std::time::Duration;

use super::{
    facts::Facts,
    protocol::RENEWAL_INTERVAL,
    record::{Record, State},
    register::Register,
};
use crate::{
    config::ANCHORED_TTL_MAX,
    id::Lineage,
    member::rescue::{PROBING, REQUESTERS_MAX, Requester, RescueError},
    mutant::Mutant,
};

#[derive(Debug)]
pub(super) struct Rescue {
    allows_empty: bool,
    /// Whether the instances found no empty cluster by themselves.
    never_found: bool,
    requesters: Vec<Requester>,
    requested_at: Duration,
    /// The first record that this request has seen.
    first: Option<Record>,
    /// Whether the record has been seen with the mark of a rescue.
    is_marked: bool,
}

impl Rescue {
    pub(super) fn new(
        allows_empty: bool,
        never_found: bool,
        requester: Requester,
        now: Duration,
    ) -> Self {
        Self {
            allows_empty,
            never_found,
            requesters: vec![requester],
            requested_at: now,
            first: None,
            is_marked: false,
        }
    }

    /// Handles a further request. A repetition gets the outcome of this rescue.
    pub(super) fn merge(&mut self, other: Self) {
        if other.allows_empty == self.allows_empty && self.requesters.len() < REQUESTERS_MAX {
            self.requesters.extend(other.requesters);
        } else {
            other.finish(&Err(RescueError::InProgress));
        }
    }

    pub(super) fn finish(self, outcome: &Result<(), RescueError>) {
        for requester in self.requesters {
            // The requester may have stopped waiting.
            let _ = requester.try_send(outcome.clone());
        }
    }

    /// Advances the rescue. Returns whether a new cluster runs.
    pub(super) fn poll(
        &mut self,
        register: &mut Register,
        has_survivor: bool,
        facts: &Facts<'_>,
    ) -> Result<bool, RescueError> {
        let elapsed = facts.now.saturating_sub(self.requested_at);
        if elapsed >= if self.is_marked { TIMEOUT } else { CHECK_TIMEOUT } {
            return Err(self.timed_out(register));
        }
        let Some(reading) = register.reading() else { return Ok(false) };
        let Some(record) = &reading.record else { return Ok(false) };
        let first = self.first.get_or_insert_with(|| record.clone());
        if is_successor(record, first.lineage()) {
            self.is_marked = true;
            return Ok(record.state != State::Founding);
        }
        // Right after the loss, members still believe in their leader, and may renew the record.
        if elapsed < PROBING {
            return Ok(false);
        }
        if let Some(leader) = facts.leader_of(record.lineage()) {
            // The report of a member that has since been killed counts for a few seconds.
            if elapsed < 2 * PROBING {
                return Ok(false);
            }
            return Err(RescueError::HasLeader { leader });
        }
        match record.state {
            State::Blank | State::Closed if !self.never_found => {
                return Err(RescueError::NoCluster);
            }
            State::Blank | State::Closed => {}
            State::Rescuing { allows_empty } => {
                self.is_marked = true;
                if allows_empty || has_survivor && !self.allows_empty {
                    return Ok(false);
                }
            }
            State::Founding | State::Running if Mutant::RescuesRenewedRecord.active() => {}
            State::Founding | State::Running => {
                if record.renewal != first.renewal {
                    if reading.since >= self.requested_at + PROBING {
                        return Err(RescueError::Renewed);
                    }
                    first.renewal = record.renewal;
                }
                if reading.abandoned_for() < ABANDONED_MIN {
                    return Ok(false);
                }
            }
        }
        if !has_survivor && !self.allows_empty {
            return Err(RescueError::NoSurvivor);
        }
        let state = State::Rescuing { allows_empty: self.allows_empty };
        register.replace(Record { state, wait: Some(ANCHORED_TTL_MAX), ..record.clone() });
        Ok(false)
    }

    pub(super) fn is_checking(&self) -> bool {
        !self.is_marked
    }

    fn timed_out(&self, register: &Register) -> RescueError {
        let why = match register.error() {
            Some(error) => format!("the anchor cannot be used: {error}"),
            None if self.is_marked => format!(
                "no new cluster has started within {TIMEOUT:?}: check that the instance with the \
                 most recent data can use the anchor"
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

/// The time without a renewal after which a cluster counts as dead: an interval and two calls.
const ABANDONED_MIN: Duration = RENEWAL_INTERVAL.saturating_mul(3);
/// The time within which the record must be marked.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);
/// The time within which the new cluster must run.
const TIMEOUT: Duration = Duration::from_secs(120);

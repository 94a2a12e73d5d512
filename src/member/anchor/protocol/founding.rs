//! The founding of a cluster in place of a vacant record, and the waits before it
//! (docs/design/anchor.md, "The rules").
//!
//! A record is *vacant* if it describes no living cluster. An idle record can be replaced too, and
//! the functions here then treat it as vacant.
//!
//! - For a rescuing record, the count of the wait restarts whenever the instance hears of a leader
//!   of the old cluster, because that leader may still be renewing leases.
//! - For a blank record, a failed call restarts the count, because a running cluster may have been
//!   unable to write its record during that failure. For a closed record it does not, because
//!   leases expire whether or not the anchor works.
//! - An empty instance does not replace a blank record while a member answers at one of its
//!   configured `seeds`, because that answer shows that a cluster exists.
//!
//! The founder saves its new lineage in a file before the write, so that it recognizes the record
//! as its own after a lost reply or a crash.
//!
//! An instance that restarts begins its count again, so one that keeps restarting might never reach
//! the end of a closed record's wait. A waiting instance therefore writes the remaining time to the
//! closed record as the new wait.

use std::{iter, time::Duration};

use super::{FOUNDING, Protocol, RENEWAL_INTERVAL, RESCUE};
use crate::{
    base::{
        config::{RecoveryWait, recovery::round_up_to_seconds},
        id::Lineage,
        mutant::Mutant,
    },
    core::namespace::RESTORE_JUMP,
    member::{
        anchor::{
            facts::{Decision, Facts, InstanceStanding, Step},
            record::{Record, State},
            register::{CALL_TIMEOUT, Reading},
        },
        rescue::with_drift,
    },
};

/// A lack of disk space that would keep a new cluster from starting on this instance.
#[derive(Clone, Copy, Debug)]
pub(in crate::member) struct SpaceShortage {
    pub(in crate::member) free_bytes: u64,
    pub(in crate::member) needed_bytes: u64,
}

impl Protocol {
    /// Returns whether an instance may found a cluster soon, so that its disk space matters.
    pub(in crate::member) fn may_found_soon(&self) -> bool {
        let is_idle = self.register.record().is_some_and(|record| record.idle_wait().is_some());
        // `is_idling` means that this instance is the idle voter itself, whose node is suspended.
        self.is_vacant() || (is_idle && !self.is_idling())
    }

    pub(super) fn is_vacant(&self) -> bool {
        self.register.record().is_some_and(Record::is_vacant)
    }

    /// Returns the cluster that this instance is starting as its founder.
    pub(in crate::member) fn founding(&self) -> Option<Lineage> {
        self.founding
    }

    /// Notes whether the founder of the record's cluster, which may be this instance, is still
    /// starting that cluster.
    pub(super) fn track_founder(&mut self, facts: &Facts<'_>) {
        self.founding = None;
        let Some(record) = self.register.record() else { return };
        let Some(lineage) = record.lineage() else { return };
        let can_go_on = match &facts.standing {
            // The founder has not started its node yet. If the record has been marked since its
            // write, it must not do so, and the founding begins anew.
            InstanceStanding::Outside { .. } => record.state == State::Founding,
            // A founder with a full disk cannot finish, and must not hold up a recovery.
            InstanceStanding::Member(member) => !member.status.disk.is_full,
            InstanceStanding::InTransition
            | InstanceStanding::Restarting(_)
            | InstanceStanding::Joining(_) => true,
        };
        // The intent is deleted once the node has a leader, so a matching one shows that this
        // instance is still founding.
        if self.intent == Some(lineage) && can_go_on && !self.is_anchor_failing() {
            self.founding = Some(lineage);
        }

        let mut peers = facts.peers.iter().filter_map(|peer| peer.anchored.as_ref());
        if self.founding.is_some() || peers.any(|peer| peer.founding == Some(lineage)) {
            self.founder_heard_at = Some(facts.now);
        }
    }

    /// Returns whether the founder of the record's cluster was recently heard to be still starting,
    /// so that no recovery may replace that cluster. Writing a large tree can take longer than the
    /// wait of the record. A recovery would gain nothing, because any other survivor would need as
    /// long.
    pub(super) fn is_founder_at_work(&self, now: Duration) -> bool {
        self.founder_heard_at.is_some_and(|at| now < at + FIRST_RENEWAL_MAX)
            && !Mutant::ReplacesSlowFounder.active()
    }

    /// Sets or clears the lack of space that keeps this instance from founding.
    pub(in crate::member) fn set_space_shortage(&mut self, shortage: Option<SpaceShortage>) {
        self.space_shortage = shortage;
    }

    /// Tries to become the founder in place of a vacant record.
    pub(super) fn try_to_found(&mut self, facts: &Facts<'_>) -> Decision {
        let reading = self.register.reading().expect("the record is vacant");
        let vacant = reading.record.clone().expect("the record is vacant");
        if let Some(reason) = self.reason_not_to_found(&vacant, reading, facts) {
            // An instance with data lists itself in the record, so that its peers and a rescue find
            // that data.
            self.add_own_address(facts);
            self.shorten_closed_wait(&vacant, facts);
            return Decision::wait(reason);
        }

        // An earlier attempt may still take effect, so its lineage is used again. If the record
        // lists that lineage, the attempt has taken effect and its cluster is the one to replace or
        // a predecessor, so the new cluster needs another lineage.
        let lineage = match self.intent {
            Some(lineage) if !vacant.lineages.contains(&lineage) => lineage,
            _ => Lineage::from_bytes(self.register.random_bytes()),
        };
        let vacant_zxid = vacant.zxid;
        let is_recovery = vacant.is_automatic_mark();
        let record = self.founding_record(lineage, vacant, facts);

        // The instance saves the intent before it sends the write of the same turn.
        let mut decision = Decision::wait(FOUNDING);
        if self.register.replace(record) {
            self.contested_zxid = vacant_zxid;
            self.is_recovering = is_recovery;
            if self.intent != Some(lineage) {
                self.intent = Some(lineage);
                decision.step = Some(Step::SaveIntent(lineage));
            }
        }
        decision
    }

    /// Returns the record that replaces `vacant` if this instance founds the cluster `lineage`.
    fn founding_record(&self, lineage: Lineage, vacant: Record, facts: &Facts<'_>) -> Record {
        let own_zxid = match &facts.standing {
            InstanceStanding::Member(member) => member.status.zxid.as_u64(),
            _ => self.kept.as_ref().map_or(0, |kept| kept.record.zxid),
        };
        // The jump puts the new cluster's fencing tokens above all that the old one may have
        // issued. The record gets that zxid at once, because the founder may die before any
        // renewal.
        let zxid = self.register.highest_zxid().max(own_zxid) + RESTORE_JUMP;
        let has_data = self.own_rank(&vacant, facts).is_some();
        // `generations` counts the lineages whose data a rescue may use, and an empty founder
        // normally resets it. But a cluster with automatic recovery serves only after its first
        // renewal. If its empty founder dies before that, a survivor that returns still has the
        // latest tree. Such a start is *gated*, and adds its lineage to the count instead of
        // resetting it.
        let starts_gated = vacant.is_automatic_mark() && self.own_wait.is_some();

        let lineages = iter::once(lineage).chain(vacant.lineages).collect();
        let mut record = Record::new(State::Founding, lineages, zxid);
        record.wait = self.own_wait.and_then(RecoveryWait::finite);
        if has_data || starts_gated {
            record.generations = vacant.generations.saturating_add(1);
        }
        // The positions say how far each schedule has run, so the new cluster continues from there.
        record.positions = vacant.positions;
        // The founder's address goes first. The others stay, so that the survivors find each other.
        let others = vacant.members.into_iter().filter(|address| *address != facts.address);
        record.members = iter::once(facts.address.clone()).chain(others).collect();
        record
    }

    /// Returns the reason why this instance may not replace the vacant `record` yet.
    fn reason_not_to_found(
        &self,
        record: &Record,
        reading: &Reading,
        facts: &Facts<'_>,
    ) -> Option<String> {
        // If this instance won, it could not start the cluster, and all others would wait for it.
        if let Some(SpaceShortage { free_bytes, needed_bytes }) = self.space_shortage {
            return Some(format!(
                "this instance cannot found a cluster, because its data directory has {} MiB free \
                 and needs {} MiB: free some space, or replace the instance",
                free_bytes / MIB,
                needed_bytes.div_ceil(MIB)
            ));
        }
        // `recovery.rs` has the rules for the two cases that involve no operator.
        if record.is_automatic_mark() || record.idle_wait().is_some() {
            return self.reason_not_to_recover(record, reading, facts);
        }
        if let State::Rescuing { allows_empty } = record.state {
            if let Some(reason) = self.reason_not_to_continue(record, allows_empty, facts) {
                return Some(reason);
            }
        } else if self.never_found {
            return Some(format!(
                "the anchor names no running cluster, and `never_found` forbids an empty one: to \
                 start one, run `{RESCUE} --allow-empty` on any instance"
            ));
        }

        let Some(wait) = record.wait else {
            return Some("the anchor's record has an endless wait: delete the record".to_owned());
        };
        // The record may have been deleted under a running cluster, which must get time to write it
        // again.
        if record.state == State::Blank {
            if let Some(seed) = facts.seed_with_data {
                return Some(format!(
                    "the anchor names no cluster, but a member answers at the seed {seed}: give \
                     that cluster access to this anchor, or stop it, or remove the seed"
                ));
            }
            // The builder's option `found_at_once` waives this wait.
            if self.found_at_once || reading.unrenewed_for() >= with_drift(wait) {
                return None;
            }
            return Some(format!(
                "the anchor names no cluster: founding one, unless a running cluster writes the \
                 record within {wait:?}"
            ));
        }

        let expiry = self.lease_expiry(record, wait, reading);
        if wait.is_zero() || facts.now >= expiry || Mutant::FoundsBeforeExpiry.active() {
            return None;
        }
        Some(format!("waiting {wait:?} for the leases of the previous cluster to expire"))
    }

    /// Returns the reason why a rescue must not continue from this instance's data.
    fn reason_not_to_continue(
        &self,
        record: &Record,
        allows_empty: bool,
        facts: &Facts<'_>,
    ) -> Option<String> {
        let own = self.own_rank(record, facts);
        match facts.best_peer(record) {
            Some(_) if Mutant::WorseDataFounds.active() && (own.is_some() || allows_empty) => None,
            Some((rank, peer)) if Some(rank) > own => {
                Some(format!(
                    "rescuing: the instance at {} has the most recent data, and starts the new \
                     cluster once the old leases have expired; if this persists, see its log",
                    peer.location.name()
                ))
            }
            _ if own.is_none() && facts.best_possible_rank(record).is_some() => Some(
                "rescuing: an instance that may have data is restarting; if this persists, see its \
                 log, or stop it to give up its data"
                    .to_owned(),
            ),
            _ if own.is_none() && !allows_empty => Some(format!(
                "rescuing: no instance with data answers; if none will return, run \
                 `{RESCUE} --allow-empty`"
            )),
            _ => None,
        }
    }

    /// Returns whether the record may name this instance as the founder, now or later. If this
    /// instance stopped then, the record would name a cluster that never ran, and later instances
    /// would need a rescue to replace it.
    pub(super) fn may_have_won(&self) -> bool {
        let Some(intent) = self.intent else { return false };
        // Every founding raises the zxid above `contested_zxid`, that of the record which this
        // instance has tried to replace. A record without such a rise may be a stale read, while a
        // higher one that names another cluster shows that a rival has won.
        self.register.record().is_none_or(|record| {
            let is_own = record.state == State::Founding && record.lineage() == Some(intent);
            is_own || record.zxid <= self.contested_zxid
        })
    }

    /// Returns the time by which all leases of the cluster that the vacant `record` describes have
    /// expired. `wait` is the wait of that record.
    fn lease_expiry(&self, record: &Record, wait: Duration, reading: &Reading) -> Duration {
        // A leader may have renewed leases for as long as it was heard. A closed cluster has none,
        // whatever the peers still remember.
        let mut since = reading.renewal_seen_at;
        if record.state != State::Closed {
            since = since.max(self.leader_heard_at);
        }
        let expiry = since + with_drift(wait);
        match self.closed_until {
            // `shorten_closed_wait` has computed `until` from an earlier reading. That time still
            // holds, because a closed cluster stays closed.
            Some((closed, until))
                if record.state == State::Closed && record.lineage() == Some(closed) =>
            {
                expiry.min(until)
            }
            _ => expiry,
        }
    }

    /// Replaces the wait of a closed record with the part of it that has not passed yet. Otherwise
    /// an application that gives up its start before the wait is over would begin the whole wait
    /// again after each restart.
    fn shorten_closed_wait(&mut self, record: &Record, facts: &Facts<'_>) {
        let (State::Closed, Some(lineage), Some(wait)) =
            (record.state, record.lineage(), record.wait)
        else {
            return;
        };
        let reading = self.register.reading().expect("the record is vacant");
        let expiry = self.lease_expiry(record, wait, reading);
        self.closed_until = Some((lineage, expiry));

        let remaining = round_up_to_seconds(expiry.saturating_sub(facts.now));
        // To limit the number of writes, each must shorten the wait by a whole interval.
        if remaining + RENEWAL_INTERVAL <= wait {
            // The shorter wait counts from this write, so this uses `replace`, which restarts the
            // wait for all readers.
            self.register.replace(Record { wait: Some(remaining), ..record.clone() });
        }
    }
}

const MIB: u64 = 1 << 20;
/// The time that a founder gets for its first renewal once its node leads: a read and a write of
/// the anchor at their timeouts. A founder stops announcing its founding when its node leads, so
/// this time counts from the last announcement that was heard.
const FIRST_RENEWAL_MAX: Duration = CALL_TIMEOUT.saturating_mul(2);

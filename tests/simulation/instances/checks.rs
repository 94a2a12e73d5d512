//! The checks that only scenarios with several histories need, and the writes that exercise them.
//!
//! Each machine creates a new znode every 2 s. A rescue or a restore starts the next history. Only
//! the newest history may acknowledge writes, zxids must grow across histories, and no acknowledged
//! write may be lost unless the scenario allows that.
//!
//! After every step, only the newest lineage may acknowledge writes, zxids must grow, and the
//! membership may lack at most one voter.

use std::{collections::BTreeMap, time::Duration};

use super::World;
use crate::{
    base::{
        id::{Lineage, Zxid},
        op::CreateMode,
        path::Path,
    },
    client::{Completion, Written},
};

#[derive(Default)]
pub(super) struct Checks {
    /// The number of voters that the cluster has when no replacement is in progress. A scenario
    /// sets it to 0 to turn the check of that number off.
    pub(super) voters: usize,
    /// The histories that have acknowledged a write, in order.
    histories: Vec<Lineage>,
    /// The number of rescues and restores that an operator has requested. Each may start one
    /// history after the first.
    pub(super) histories_allowed: usize,
    /// The highest zxid of any acknowledged write, in any history.
    highest_zxid: Option<Zxid>,
    /// The writes that must survive, each with the time of its acknowledgement.
    acknowledged: Vec<(Path, Duration)>,
    /// The writer of each machine, by the machine's position (`at`).
    writers: BTreeMap<usize, Writer>,
    /// Whether the machines have stopped writing.
    pub(super) is_quiet: bool,
}

/// The writes through one machine, of which one at a time is in flight.
#[derive(Default)]
struct Writer {
    next_at: Duration,
    /// The number of writes so far, which makes their paths unique.
    count: u64,
    pending: Option<PendingWrite>,
}

struct PendingWrite {
    path: Path,
    result: Completion<Written>,
    /// The machine's count of process starts (`Machine::lives`) when the write was made.
    start: u64,
    /// The number of histories, and the highest acknowledged zxid, when the write was made.
    histories: usize,
    highest_zxid: Option<Zxid>,
}

impl Checks {
    /// Permits the loss of the writes that were acknowledged after `time`.
    pub(super) fn forget_writes_after(&mut self, time: Duration) {
        self.acknowledged.retain(|(_, at)| *at <= time);
    }

    /// Records a write that the history `lineage` has acknowledged, and checks that it was allowed
    /// to.
    fn acknowledge(
        &mut self,
        write: PendingWrite,
        lineage: Lineage,
        zxid: Zxid,
        now: Duration,
    ) -> Result<(), String> {
        let position = self.histories.iter().position(|known| *known == lineage);
        match position {
            // A later history had already acknowledged a write when this write was made. A write
            // that was made before then may still be acknowledged late.
            Some(position) if position + 1 < write.histories => {
                return Err(format!("split brain: {lineage} accepts writes after its successor"));
            }
            None if self.histories.len() > self.histories_allowed => {
                return Err(format!("split brain: a second cluster, {lineage}, accepts writes"));
            }
            Some(_) => {}
            None => self.histories.push(lineage),
        }
        // Zxids are the fencing tokens. Concurrent writes may be acknowledged in any order, so only
        // those that were acknowledged before this one was made must have lower zxids.
        if let Some(highest) = write.highest_zxid.filter(|highest| *highest >= zxid) {
            return Err(format!("tokens repeat: {zxid} was issued after {highest}"));
        }
        self.highest_zxid = self.highest_zxid.max(Some(zxid));
        self.acknowledged.push((write.path, now));
        Ok(())
    }
}

impl World {
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.check_voter_count()?;
        (0..self.cluster.machines.len()).try_for_each(|at| self.check_writes(at))
    }

    /// Checks that machine `at` has every acknowledged write that must survive.
    pub(super) fn check_durability(&self, at: usize) -> Result<(), String> {
        let view = self.cluster.machines[at].node().ok_or("the machine is down")?.view();
        let is_lost =
            |(path, _): &&(Path, Duration)| !view.stat(path).is_ok_and(|stat| stat.is_some());
        match self.checks.acknowledged.iter().find(is_lost) {
            Some((path, time)) => {
                Err(format!("machine {at} lacks {path}, acknowledged at {time:?}"))
            }
            None => Ok(()),
        }
    }

    /// Checks that no leader lacks more than one of the expected voters. One may be missing,
    /// because a dead voter is removed before its replacement is promoted.
    fn check_voter_count(&self) -> Result<(), String> {
        let nodes = self.cluster.machines.iter().filter_map(|machine| machine.node());
        let counts = nodes.filter(|node| node.is_leader()).map(|node| node.voters().count());
        match counts.min().filter(|count| count + 1 < self.checks.voters) {
            Some(count) => Err(format!("only {count} of {} voters remain", self.checks.voters)),
            None => Ok(()),
        }
    }

    /// Checks the result of the write through machine `at`, if it has one, and starts the next
    /// write when that is due.
    fn check_writes(&mut self, at: usize) -> Result<(), String> {
        let machine = &self.cluster.machines[at];
        let checks = &mut self.checks;
        let writer = checks.writers.entry(at).or_default();
        // A write whose process has ended has an unknown outcome.
        writer.pending.take_if(|write| write.start != machine.lives);
        if let Some(result) = writer.pending.as_mut().and_then(|write| write.result.try_take()) {
            let acknowledged = writer.pending.take().zip(result.ok());
            if let Some(((write, written), node)) = acknowledged.zip(machine.node()) {
                return checks.acknowledge(
                    write,
                    node.status().lineage,
                    written.zxid,
                    self.cluster.now,
                );
            }
        }
        let is_due =
            writer.pending.is_none() && self.cluster.now >= writer.next_at && !checks.is_quiet;
        if let Some(process) = machine.process().filter(|_| is_due) {
            writer.count += 1;
            writer.next_at = self.cluster.now + WRITE_INTERVAL;
            let path = Path::new(&format!("/write-{at}-{}", writer.count)).expect("a valid path");
            writer.pending = Some(PendingWrite {
                result: process.client().create(&path, "", CreateMode::Persistent),
                path,
                start: machine.lives,
                histories: checks.histories.len(),
                highest_zxid: checks.highest_zxid,
            });
        }
        Ok(())
    }
}

const WRITE_INTERVAL: Duration = Duration::from_secs(2);

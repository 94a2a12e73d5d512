//! The invariants that are checked at every step, and the writes that exercise them.

use std::{collections::BTreeMap, time::Duration};

use super::World;
use crate::{
    client::{Completion, Written},
    id::{Lineage, NodeId, Zxid},
    node::Role,
    op::CreateMode,
    path::Path,
};

#[derive(Default)]
pub(super) struct Checks {
    /// The term and checksum of each applied entry, by lineage and index.
    applied: BTreeMap<(Lineage, u64), (u64, u32)>,
    /// The machine on which each member has run.
    hosts: BTreeMap<NodeId, usize>,
    /// The number of voters that the cluster has when no replacement is in progress.
    pub(super) voters: usize,
    /// The histories that have acknowledged a write, in order.
    histories: Vec<Lineage>,
    /// The number of rescues and restores that an operator has requested.
    pub(super) histories_allowed: usize,
    highest_zxid: Option<Zxid>,
    /// The writes that must survive, each with the time of its acknowledgement.
    acknowledged: Vec<(Path, Duration)>,
    writers: BTreeMap<usize, Writer>,
    /// Whether the machines have stopped writing.
    pub(super) is_quiet: bool,
}

#[derive(Default)]
struct Writer {
    next_at: Duration,
    count: u64,
    pending: Option<PendingWrite>,
}

struct PendingWrite {
    path: Path,
    result: Completion<Written>,
    /// The start number of the process that has made it.
    start: u64,
    /// The number of histories, and the highest acknowledged zxid, when the write was made.
    histories: usize,
    highest_zxid: Option<Zxid>,
}

impl Checks {
    /// Permits the loss of the writes that were acknowledged after `time`.
    pub(super) fn forget_writes_after(&mut self, time: Duration) {
        self.acknowledged.retain(|it| it.1 <= time);
    }

    fn acknowledge(
        &mut self,
        write: PendingWrite,
        lineage: Lineage,
        zxid: Zxid,
        now: Duration,
    ) -> Result<(), String> {
        let position = self.histories.iter().position(|it| *it == lineage);
        match position {
            Some(position) if position + 1 < write.histories => {
                return Err(format!("split brain: {lineage} accepts writes after its successor"));
            }
            None if self.histories.len() > self.histories_allowed => {
                return Err(format!("split brain: a second cluster, {lineage}, accepts writes"));
            }
            Some(_) => {}
            None => self.histories.push(lineage),
        }
        if let Some(highest) = write.highest_zxid.filter(|it| *it >= zxid) {
            return Err(format!("tokens repeat: {zxid} was issued after {highest}"));
        }
        self.highest_zxid = self.highest_zxid.max(Some(zxid));
        self.acknowledged.push((write.path, now));
        Ok(())
    }
}

impl World {
    /// Checks the invariants after a turn of machine `at`.
    pub(super) fn check(&mut self, at: usize) -> Result<(), String> {
        self.check_log(at)?;
        self.check_writes(at)
    }

    /// Checks that machine `at` has every acknowledged write that must survive.
    pub(super) fn check_durability(&self, at: usize) -> Result<(), String> {
        let view = self.machines[at].node().ok_or("the machine is down")?.view();
        let is_lost = |it: &&(Path, Duration)| !view.stat(&it.0).is_ok_and(|it| it.is_some());
        match self.checks.acknowledged.iter().find(is_lost) {
            Some((path, time)) => {
                Err(format!("machine {at} lacks {path}, acknowledged at {time:?}"))
            }
            None => Ok(()),
        }
    }

    /// Checks that all members apply the same entries, and that the voters are spread safely.
    fn check_log(&mut self, at: usize) -> Result<(), String> {
        let machine = &self.machines[at];
        let (Some(process), Some(node)) = (&machine.process, machine.node()) else { return Ok(()) };
        let applied = node.basic_status().applied;
        if applied <= process.checked || !node.belongs() {
            return Ok(());
        }
        let status = node.status();
        let checks = &mut self.checks;
        checks.hosts.insert(status.id, at);
        if status.lineage == Lineage::NONE {
            return Ok(());
        }
        for index in process.checked + 1..=applied {
            let Some(entry) = node.entry(index) else { continue };
            let known = *checks.applied.entry((status.lineage, index)).or_insert(entry);
            if known != entry {
                return Err(format!(
                    "entry {index} of machine {at} is {entry:?}, elsewhere {known:?}"
                ));
            }
        }
        if status.role == Role::Leader {
            let voters: Vec<_> =
                status.members.iter().filter(|it| it.1.voter).map(|it| it.0).collect();
            // A dead voter is removed before its replacement is promoted.
            if voters.len() + 1 < checks.voters {
                return Err(format!("only {} of {} voters remain", voters.len(), checks.voters));
            }
            let mut hosts: Vec<_> = voters.iter().filter_map(|id| checks.hosts.get(id)).collect();
            hosts.sort();
            if let Some(pair) = hosts.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(format!("machine {} has two votes, and can stop the cluster", pair[0]));
            }
        }
        self.machines[at].process.iter_mut().for_each(|it| it.checked = applied);
        Ok(())
    }

    /// Writes through every machine, and checks that one history at a time acknowledges.
    fn check_writes(&mut self, at: usize) -> Result<(), String> {
        let machine = &self.machines[at];
        let checks = &mut self.checks;
        let writer = checks.writers.entry(at).or_default();
        writer.pending.take_if(|it| it.start != machine.starts);
        if let Some(result) = writer.pending.as_mut().and_then(|it| it.result.try_take()) {
            if let (Some(write), Ok(written), Some(node)) =
                (writer.pending.take(), result, machine.node())
            {
                return checks.acknowledge(write, node.status().lineage, written.zxid, self.now);
            }
        }
        let is_due = writer.pending.is_none() && self.now >= writer.next_at && !checks.is_quiet;
        if let Some(process) = machine.process.as_ref().filter(|_| is_due) {
            writer.count += 1;
            writer.next_at = self.now + WRITE_INTERVAL;
            let path = Path::new(&format!("/write-{at}-{}", writer.count)).expect("a valid path");
            writer.pending = Some(PendingWrite {
                result: process.host_context.client().create(&path, "", CreateMode::Persistent),
                path,
                start: machine.starts,
                histories: checks.histories.len(),
                highest_zxid: checks.highest_zxid,
            });
        }
        Ok(())
    }
}

const WRITE_INTERVAL: Duration = Duration::from_secs(2);

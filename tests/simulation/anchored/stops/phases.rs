//! Every way in which the only survivor can end, in every phase of a recovery and of a tie-break,
//! while a new pod waits for its tree.
//!
//! The simulator has no threads, so it plays what `Member` does when it is stopped or dropped.
//! `member::tests::endings` checks that with real members.

use std::time::Duration;

use super::{Conditions, Deployment, PRODUCTION, seconds};
use crate::{
    base::{op::Op, path::Path},
    member::anchor::{Patience, State},
    sim::{anchored::ensure, runner::Runner as _},
};

/// The way in which a process ends.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(in super::super) enum Ending {
    /// `Member::shutdown`.
    Shutdown,
    /// The member is dropped during its shutdown, which continues.
    ShutdownAndDrop,
    /// The member is dropped without a shutdown.
    Drop,
    /// The runtime that makes the calls to the anchor ends, and then the member is stopped.
    RuntimeEndsFirst,
    /// The process dies with its disk.
    Kill,
    /// The disk fills up, and then the member is stopped.
    FullDisk,
}

/// The moment at which the survivor's ending begins. The first five belong to a recovery, and the
/// others to a tie-break.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    /// Two of three voters have just been killed.
    QuorumLost,
    /// An instance has marked the record, and so begun the recovery.
    Marked,
    /// The survivor has won the founding, and still has its old store.
    FoundingWon,
    /// It has started the first node of the new cluster.
    NodeStarted,
    /// It has renewed the record for the first time.
    Recovered,
    /// One of two voters has just been killed.
    PartnerLost,
    /// The survivor's claim is in the record, and the reply is on its way.
    Claimed,
    /// It leads alone.
    TieWon,
}

/// One ending in one phase.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Case {
    ending: Ending,
    phase: Phase,
    /// Whether each disk needs 25 s for a copy of the tree.
    is_slow: bool,
}

pub(in super::super) fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for is_slow in [false, true] {
        for phase in PHASES {
            for ending in ENDINGS {
                cases.push(Case { ending, phase, is_slow });
            }
        }
    }
    cases
}

impl Case {
    pub(in super::super) fn run(self, seed: u64) -> Result<(), String> {
        let mut world = Deployment::with_schedules(Conditions::IDEAL, seed);
        world.end_survivor(self).map_err(|why| format!("{self:?}: {why}, {}", world.describe()))
    }
}

impl Deployment {
    /// Plays a case. No empty tree may serve while the survivor lives, an orderly shutdown must
    /// pass the tree on, and each due time must get its outcome.
    fn end_survivor(&mut self, Case { ending, phase, is_slow }: Case) -> Result<(), String> {
        let is_tie = matches!(phase, Phase::PartnerLost | Phase::Claimed | Phase::TieWon);
        self.scale_to(if is_tie { 2 } else { 3 })?;
        self.write_large_znodes()?;
        self.wait_for_runs()?;
        // Any point between two due times, which are 8 s apart.
        self.run_for_up_to(seconds(8))?;
        if is_slow {
            self.slow_down_disks();
        }
        let survivor = self.pods_of(PRODUCTION)[0];
        // This kills all pods except the first.
        self.lose_pods(1);
        self.start(PRODUCTION);
        self.reach(phase, survivor)?;

        self.begin_ending(survivor, ending);
        let is_gone = self.wait("the survivor is gone", |world| {
            // Without its anchor, the survivor cannot admit a successor, and closes its cluster.
            let has_closed = ending == Ending::RuntimeEndsFirst && world.status(survivor).is_none();
            let has_empty_tree =
                !has_closed && world.pods.keys().any(|at| world.serves_empty_tree(*at));
            let is_gone = !world.pods.contains_key(&survivor);
            if is_gone || has_empty_tree { Some(is_gone) } else { None }
        })?;
        ensure(is_gone, "an empty tree serves beside an instance with data")?;
        self.clean_up_after_ending(survivor);

        self.wait_until("the cluster is healthy", |world| world.is_healthy(PRODUCTION))?;
        // A process that is gone, or lacks its anchor or its disk, cannot pass anything on.
        if matches!(ending, Ending::Shutdown | Ending::ShutdownAndDrop) {
            self.check_large_znodes()?;
        }
        self.settle_schedules()
    }

    /// Runs from the loss of the other voters until the `survivor` is in `phase`.
    fn reach(&mut self, phase: Phase, survivor: usize) -> Result<(), String> {
        let lineage = self.lineage();
        self.wait_until("the phase has come", |world| {
            let Some(record) = world.anchor().record() else { return false };
            let node = world.cluster.machines[survivor].node();
            match phase {
                Phase::QuorumLost | Phase::PartnerLost => true,
                Phase::Marked => matches!(record.state, State::Rescuing { .. }),
                Phase::FoundingWon => record.state == State::Founding,
                Phase::NodeStarted => {
                    node.is_some_and(|node| Some(node.namespace().lineage()) != lineage)
                }
                Phase::Recovered => record.state == State::Running && record.lineage() != lineage,
                Phase::Claimed => record.offer.is_some_and(|offer| offer.winner.is_some()),
                Phase::TieWon => node.is_some_and(|node| node.voters().count() == 1),
            }
        })
    }

    /// Begins to end the process of a pod. The pod is deleted once that has ended.
    pub(in super::super) fn begin_ending(&mut self, pod: usize, ending: Ending) {
        let application = self.pods[&pod].application.clone();
        match ending {
            Ending::Kill => self.kill(pod),
            // The member closes its service, but has no time to leave: its patience, the time that
            // a stop may take, is zero. A shutdown that has already begun continues after a drop.
            Ending::Drop if !application.borrow().is_stopping => {
                let pod = self.pods.get_mut(&pod).expect("it runs");
                pod.patience = Patience::exactly(Duration::ZERO);
            }
            Ending::Shutdown | Ending::ShutdownAndDrop | Ending::Drop => {}
            Ending::RuntimeEndsFirst => {
                self.anchor().unreachable_from.insert(pod);
                self.anchor().drop_replies_to(pod);
            }
            Ending::FullDisk => self.cluster.machines[pod].disk.set_full(true),
        }
        application.borrow_mut().is_stopping = true;
    }

    /// Ends the faults of an ending, so that they do not affect the next pod on the same machine.
    pub(in super::super) fn clean_up_after_ending(&mut self, pod: usize) {
        self.cluster.machines[pod].disk.set_full(false);
        self.heal();
    }

    /// Gives the tree a size of 1 MB.
    pub(super) fn write_large_znodes(&mut self) -> Result<(), String> {
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        let client = self.cluster.client(self.cluster.machines[leader].id).ok_or("it is down")?;
        for number in 0..LARGE_ZNODES {
            let put = Op::Put { path: large_znode(number), data: vec![7; 100_000].into() };
            let mut write = client.txn(put.into());
            self.wait("the write ends", |_| write.try_take())?
                .map_err(|error| error.to_string())?;
        }
        self.run_for(seconds(1))
    }

    /// Makes all present and future disks write 40 kB in a second.
    fn slow_down_disks(&mut self) {
        self.time_per_byte = Duration::from_micros(25);
        for machine in &self.cluster.machines {
            machine.disk.limit_throughput(self.time_per_byte);
        }
    }

    /// Checks that the tree has survived, by the znodes of `write_large_znodes`.
    pub(super) fn check_large_znodes(&self) -> Result<(), String> {
        ensure(!self.pods.keys().any(|at| self.serves_empty_tree(*at)), "the tree is lost")
    }

    /// Returns whether a pod is ready although it lacks the large znodes.
    fn serves_empty_tree(&self, at: usize) -> bool {
        let Some(node) = self.cluster.machines[at].node() else { return false };
        let last = large_znode(LARGE_ZNODES - 1);
        self.is_ready(at) && matches!(node.view().stat(&last), Ok(None))
    }
}

fn large_znode(number: usize) -> Path {
    Path::new(&format!("/large-{number}")).expect("it is valid")
}

pub(in super::super) const ENDINGS: [Ending; 6] = [
    Ending::Shutdown,
    Ending::ShutdownAndDrop,
    Ending::Drop,
    Ending::RuntimeEndsFirst,
    Ending::Kill,
    Ending::FullDisk,
];
const PHASES: [Phase; 8] = [
    Phase::QuorumLost,
    Phase::Marked,
    Phase::FoundingWon,
    Phase::NodeStarted,
    Phase::Recovered,
    Phase::PartnerLost,
    Phase::Claimed,
    Phase::TieWon,
];
/// The number of znodes of 100 kB, by which a test recognizes its tree.
const LARGE_ZNODES: usize = 10;

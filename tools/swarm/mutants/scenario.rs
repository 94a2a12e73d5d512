//! The simulation in which each mutant is run.

use std::time::Duration;

use quorate::{
    internal::{
        Mutant,
        simulation::{
            MachineKind, Swarm, run_anchor_swarm, run_anchored, run_deployment, run_idle,
            run_instances, run_numbered, run_offender, run_outages, run_recovery, run_schedules,
            run_second_cluster, run_stops, run_tie_breaks,
        },
    },
    sim::{Cluster, FaultKind, Faults, Plan, Violation},
};

use super::{member_scenarios, process::Outcome, remote_scenarios};
use crate::reproduce::catch_panic;

/// A simulation with its options. Together with a seed, it determines a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Scenario {
    Swarm {
        setup: Setup,
        is_remote: bool,
    },
    /// The swarm on each kind of machine. Each must detect the mutant.
    EveryMachine,
    /// A slow leader without clients. In the swarm, their writes take the place of heartbeats.
    IdleLeader,
    /// The swarm's faults in a cluster without writes.
    Idle,
    Instances,
    Numbered,
    Deployments,
    Offender,
    Schedules,
    Anchored,
    Recovery,
    Outages,
    Stops,
    TieBreaks,
    AnchorSwarm,
    Directed(Directed),
}

/// A situation that is arranged step by step, because random faults produce it only once in many
/// seeds. Each change to the simulator would otherwise cost a long search.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Directed {
    UnansweredWrite,
    IsolatedHolder,
    InterruptedTransfer,
    WrittenContainer,
    MissedEvent,
    DelayedOpen,
    RepeatedMessages,
    LongLoad,
    SecondCluster,
}

/// The faults and conditions of the swarm. A rare mutant needs its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Setup {
    /// All faults on short links, which give the most interleavings for the time spent.
    Ideal,
    /// The same with the progress check.
    Progress,
    /// The progress check with latency, hashed ids and departed learners.
    Harsh,
    /// The same without random faults, which would excuse a delay. The failures that follow them
    /// are enough.
    HarshAndCalm,
    /// A keep-alive is lost, and the cluster then stays calm until the next one is due.
    RareIsolation,
    /// A client moves to a member with a full disk while its write has no response.
    FullDisks,
    /// A ZooKeeper client leaves a paused server that has its handshake.
    ZooKeeper,
    /// Each process also makes calls on its node.
    NodeCalls,
    /// Members lose power just after they have voted.
    PowerLosses,
    /// Holders are paused, often soon after they have opened their sessions.
    Pauses,
    /// Four voters without random faults.
    EvenVoters,
}

impl Scenario {
    pub(super) fn of(mutant: Mutant) -> Self {
        let setup = match mutant {
            Mutant::ServerVotesTwice => return Self::Numbered,
            Mutant::HeldPastLease => return Self::EveryMachine,
            Mutant::SkipsLateHeartbeat => return Self::IdleLeader,
            Mutant::EndedNotDone => return Self::Directed(Directed::UnansweredWrite),
            Mutant::EvictsAtOnce => return Self::Directed(Directed::IsolatedHolder),
            Mutant::TransferNotResumed => return Self::Directed(Directed::InterruptedTransfer),
            Mutant::PutKeepsContainer => return Self::Directed(Directed::WrittenContainer),
            Mutant::AnsweredBeforeWatch => return Self::Directed(Directed::MissedEvent),
            Mutant::SoleFounderServesOn => return Self::Directed(Directed::SecondCluster),
            Mutant::CutTailWaits => return Self::Idle,
            Mutant::LoadOutlastsHistory | Mutant::BehindUnreported => {
                return Self::Directed(Directed::LongLoad);
            }
            Mutant::SecretKept => return Self::Directed(Directed::DelayedOpen),
            Mutant::ReusesTokens => return Self::Directed(Directed::RepeatedMessages),
            // These have scripts too, but show that the combined runs reach such faults.
            Mutant::TrustsAnyLeader | Mutant::ClaimsOnSlowDisk | Mutant::LoserWrites => {
                return Self::AnchorSwarm;
            }
            Mutant::CallHeldPastLease | Mutant::CallOvertakes => Setup::NodeCalls,
            Mutant::HalfMayStop => Setup::EvenVoters,
            Mutant::VoteBeforeSync => Setup::PowerLosses,
            Mutant::ShortensDeadline => Setup::Pauses,
            Mutant::ReplacedConnectionWrites => Setup::ZooKeeper,
            // The progress check of the recipes detects these.
            Mutant::ForgetsInterruption
            | Mutant::RunsShareTerm
            | Mutant::RepeatsAfterRestore
            | Mutant::KeepsWorkUnfit
            | Mutant::OnePermitAtATime
            | Mutant::TrustsRestarts => return Self::Instances,
            _ if mutant.source() == "flow-control" => return Self::Offender,
            _ if mutant.source() == "anchor" => return Self::Anchored,
            _ if mutant.source() == "recovery" => return Self::Recovery,
            _ if mutant.source() == "outage" => return Self::Outages,
            _ if mutant.source() == "stopping" => return Self::Stops,
            _ if mutant.source() == "tie-break" => return Self::TieBreaks,
            _ if mutant.source() == "schedules" => return Self::Schedules,
            _ if mutant.source() == "bootstrap" => return Self::Deployments,
            _ if mutant.source() == "membership" => return Self::Instances,
            Mutant::ReadyWhileBehind | Mutant::CountsOneTick => Setup::Progress,
            Mutant::AbandonsReadRound => Setup::Harsh,
            Mutant::SplitsVotes | Mutant::DialsOneByOne | Mutant::PaceStaysLow => {
                Setup::HarshAndCalm
            }
            Mutant::DropsKeepAlive => Setup::RareIsolation,
            Mutant::LimitsFirst => Setup::FullDisks,
            _ => Setup::Ideal,
        };
        // A mutant of the remote client can only be detected in runs with remote clients.
        Self::Swarm { setup, is_remote: mutant.source() == "remote" }
    }

    /// Runs one seed. `is_mutated` is whether a mutant is enabled.
    pub(super) fn run(self, seed: u64, is_mutated: bool) -> Outcome {
        let failed = |check: &str, why| Outcome::Failed { check: check.into(), why };
        let failure = catch_panic(|| match self {
            Self::Swarm { setup, is_remote } => {
                let violation = setup.swarm(is_remote).run(&Plan::new(seed)).err()?;
                Some(failed(&violation.check, violation.why.into()))
            }
            Self::EveryMachine => {
                let violation = on_every_machine(seed, is_mutated)?;
                Some(failed(&violation.check, violation.why.into()))
            }
            Self::IdleLeader => {
                let violation = slow_down_idle_leader(seed).err()?;
                Some(failed(&violation.check, violation.why.into()))
            }
            Self::Idle => {
                let violation = run_idle(seed, MachineKind::Host).err()?;
                Some(failed(&violation.check, violation.why.into()))
            }
            Self::Offender => {
                let violation = run_offender(seed).err()?;
                Some(failed(&violation.check, violation.why.into()))
            }
            Self::Schedules => {
                let violation = run_schedules(seed).err()?;
                Some(failed(&violation.check, violation.why.into()))
            }
            Self::Instances => Some(failed("instances", run_instances(seed).err()?)),
            Self::Anchored => Some(failed("anchored", run_anchored(seed).err()?)),
            Self::Recovery => Some(failed("recovery", run_recovery(seed).err()?)),
            Self::Outages => Some(failed("outages", run_outages(seed).err()?)),
            Self::Stops => Some(failed("stops", run_stops(seed).err()?)),
            Self::TieBreaks => Some(failed("tie-breaks", run_tie_breaks(seed).err()?)),
            Self::AnchorSwarm => Some(failed("anchor swarm", run_anchor_swarm(seed).err()?)),
            Self::Numbered => Some(failed("numbered", run_numbered(seed).err()?)),
            Self::Deployments => Some(failed("deployments", run_deployment(seed).err()?)),
            Self::Directed(directed) => Some(failed("directed", directed.run(seed).err()?)),
        });
        match failure {
            Ok(failure) => failure.unwrap_or(Outcome::Passed),
            Err(message) => failed("panic", message),
        }
    }
}

impl Directed {
    fn run(self, seed: u64) -> Result<(), String> {
        match self {
            Self::UnansweredWrite => {
                member_scenarios::end_session_with_unanswered_write(seed).map_err(describe)
            }
            Self::IsolatedHolder => member_scenarios::evict_isolated_holder(seed).map_err(describe),
            Self::InterruptedTransfer => {
                member_scenarios::interrupt_snapshot_transfer(seed).map_err(describe)
            }
            Self::WrittenContainer => member_scenarios::put_into_container(seed).map_err(describe),
            Self::SecondCluster => run_second_cluster(seed),
            Self::MissedEvent => remote_scenarios::read_after_missed_event(seed),
            Self::LongLoad => remote_scenarios::load_beside_writes(seed),
            Self::DelayedOpen => remote_scenarios::delay_first_open(seed),
            Self::RepeatedMessages => remote_scenarios::repeat_messages_after_restart(seed),
        }
    }
}

fn describe(violation: Violation) -> String {
    format!("{}: {}", violation.check, violation.why)
}

/// Runs a few seeds on each kind of machine. With a mutant, the run fails only if it does on every
/// kind. Without one, any failure counts.
fn on_every_machine(seed: u64, is_mutated: bool) -> Option<Violation> {
    let mut failures = MachineKind::ALL.iter().map(|kind| {
        let mut swarm = Setup::Ideal.swarm(false);
        swarm.machines = Some(*kind);
        let mut seeds = seed * SEEDS_PER_KIND..(seed + 1) * SEEDS_PER_KIND;
        seeds.find_map(|seed| swarm.run(&Plan::new(seed)).err())
    });
    if is_mutated {
        failures.try_fold(None, |_, found| found.map(Some))?
    } else {
        failures.flatten().next()
    }
}

/// Checks that a leader stays if its turns are less than the election timeout apart.
fn slow_down_idle_leader(seed: u64) -> Result<(), Violation> {
    let builder = Cluster::builder().seed(seed).nodes(3).faults(Faults::none());
    let mut cluster = builder.build().expect("the defaults are valid");
    cluster.run_for(Duration::from_secs(10))?;
    let leader = cluster.leader().ok_or_else(|| cluster.violation("slow turns", "no leader"))?;
    let term = |cluster: &Cluster| cluster.status(leader).map(|status| status.term);
    let first_term = term(&cluster);
    for _ in 0..100 {
        cluster.pause(leader, SLOW_TURN);
        cluster.run_for(SLOW_TURN + Duration::from_millis(1))?;
    }
    if term(&cluster) == first_term {
        return Ok(());
    }
    Err(cluster.violation("slow turns", format!("the idle leader {leader} was deposed")))
}

impl Setup {
    fn swarm(self, is_remote: bool) -> Swarm {
        let mut swarm = Swarm::default();
        swarm.outside = is_remote.then_some(true);
        swarm.harsh_world = matches!(self, Self::Harsh | Self::HarshAndCalm);
        swarm.checks_progress = !matches!(
            self,
            Self::Ideal
                | Self::FullDisks
                | Self::ZooKeeper
                | Self::NodeCalls
                | Self::PowerLosses
                | Self::Pauses
        );
        match self {
            Self::Ideal | Self::Progress | Self::Harsh => {}
            Self::HarshAndCalm => {
                swarm.nodes = Some(3);
                swarm.faults = Faults::none();
            }
            Self::RareIsolation => {
                swarm.nodes = Some(3);
                swarm.faults = Faults::none().every(FaultKind::Isolation, Duration::from_secs(8));
            }
            Self::PowerLosses => {
                swarm.nodes = Some(3);
                let interval = Duration::from_millis(700);
                swarm.faults = Faults::none()
                    .every(FaultKind::PowerLoss, interval)
                    .every(FaultKind::SlowDisk, interval)
                    .outage_max(Duration::from_secs(1));
            }
            Self::Pauses => {
                swarm.nodes = Some(5);
                let pauses = Faults::none().every(FaultKind::Pause, Duration::from_millis(700));
                swarm.faults = pauses.outage_max(Duration::from_secs(3));
            }
            Self::EvenVoters => {
                swarm.nodes = Some(4);
                swarm.faults = Faults::none();
            }
            Self::NodeCalls => swarm.node_calls = Some(true),
            Self::ZooKeeper => {
                swarm.zookeeper = Some(true);
                let pauses = Faults::none().every(FaultKind::Pause, Duration::from_secs(3));
                swarm.faults = pauses.outage_max(Duration::from_secs(3));
            }
            Self::FullDisks => {
                let interval = Duration::from_secs(2);
                swarm.faults = Faults::none()
                    .every(FaultKind::FullDisk, interval)
                    .every(FaultKind::Crash, interval)
                    .every(FaultKind::Isolation, interval);
            }
        }
        swarm
    }
}

const SEEDS_PER_KIND: u64 = 4;
/// Less than the election timeout, but two of them are more.
const SLOW_TURN: Duration = Duration::from_millis(400);

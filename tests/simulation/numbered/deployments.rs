//! The small deployments of self-healing hosts (docs/design/testing.md, "Deployments").
//!
//! The founders are at the first positions. `World::layout` is the configuration with which servers
//! start from then on. A configuration *lists* the numbers of the servers that it expects to vote
//! (`configured_members`).

use std::{ops::Range, time::Duration};

use bytes::Bytes;

use super::{Conditions, Machine, World, voters};
use crate::{
    base::id::Lineage,
    client::Completion,
    driver::{Host, Unhealthy},
    sim::{
        deployments::{Family, Fate, Listed, Order, Outcome},
        packet::Payload,
        runner::Runner as _,
    },
};

/// The way in which a cluster has grown since its bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Growth {
    Voters,
    Learners,
    /// The new servers vote, and the founders were removed.
    Successors,
}

/// A running cluster loses some of its disks and processes at once.
#[derive(Clone, Debug)]
struct Disaster {
    founders: usize,
    growth: Growth,
    /// The fate of each server: those of the founders, and then those of the later ones.
    fates: Vec<Fate>,
    /// Whether the founders' configuration lists the later voters.
    is_current: bool,
    /// Whether the first founder has lost its disk before, and so has another id.
    was_healed: bool,
    /// Whether nobody asks for a new cluster after the disaster.
    is_unasked: bool,
    order: Order,
}

/// Empty servers start for the first time.
#[derive(Debug)]
struct FirstStart {
    founders: usize,
    servers: usize,
    /// The time between the starts of two servers.
    pause: Duration,
    /// Whether the last server counts itself as a further founder, unlike the others, and starts
    /// first.
    lists_differ: bool,
}

/// The parameters of the families in which servers lose their disks one at a time.
#[derive(Debug)]
struct Replacement {
    servers: usize,
    /// The server that is affected first.
    first: usize,
    /// A delay before an emptied server starts, which varies its timing relative to the periodic
    /// probes of the others.
    phase: Duration,
    /// Whether the cluster has grown from one server, which is all that the configurations list.
    is_outdated: bool,
}

/// A fourth server lists itself as a further founder, after the disks of the three others have been
/// replaced in turn.
#[derive(Debug)]
struct LateFounder {
    /// The number of disks that are replaced before the fourth server starts.
    replacements: usize,
}

/// A learner that lists itself as a voter, while the voters do not list it.
#[derive(Debug)]
struct Unlisted {
    /// Whether it is a demoted replacement of a voter. Otherwise it joins a restored cluster.
    is_demoted: bool,
}

/// A backup is restored, and one server of the old cluster returns with its disk.
#[derive(Debug)]
struct Restore {
    /// The size of the new cluster. The old one had two more servers, of which one returns.
    servers: usize,
    /// Whether the first founder has lost its disk before, and so has another id.
    was_healed: bool,
    /// Whether the old cluster has itself started from the same backup.
    was_restored: bool,
    /// The time from the restore to that return, or `None` if the server returns first.
    returns_after: Option<Duration>,
    /// Whether the server that returns is the last server of the new cluster, whose disk is emptied
    /// only later. Otherwise it is not a part of the new cluster.
    is_in_place: bool,
}

pub(in crate::sim) fn families() -> Vec<Family> {
    let mut starts = Vec::new();
    for founders in 1..=3 {
        // The pauses are none, one within the listening period, and one beyond it.
        for servers in founders..=founders + 2 {
            for pause in [0, 2, 8].map(Duration::from_secs) {
                starts.push(FirstStart { founders, servers, pause, lists_differ: false });
            }
        }
        for pause in [0, 2, 8].map(Duration::from_secs) {
            starts.push(FirstStart { founders, servers: founders + 1, pause, lists_differ: true });
        }
    }
    let replacements = |is_outdated| {
        let phases = move |(servers, first)| {
            let case = move |phase| Replacement { servers, first, phase, is_outdated };
            (0..4).map(move |step| case(SECOND / 4 * step))
        };
        // The number of servers, and the position of the server that is affected first.
        [(3, 0), (3, 1), (3, 2), (5, 0)].into_iter().flat_map(phases)
    };
    let all_replacements = replacements(false).chain(replacements(true));
    let growths = [0, 2, 3, 7].map(|replacements| LateFounder { replacements });
    let unlisted = [false, true].map(|is_demoted| Unlisted { is_demoted });
    let mut restores = Vec::new();
    for (servers, is_in_place) in [(1, false), (3, false), (3, true)] {
        for (was_healed, was_restored) in [(false, false), (true, false), (false, true)] {
            let case = |returns_after| Restore {
                servers,
                was_healed,
                was_restored,
                returns_after,
                is_in_place,
            };
            restores.extend([0, 2, 6, 12].map(|seconds| case(Some(SECOND * seconds))));
            restores.push(case(None));
        }
    }
    vec![
        Family::new("hosts_lose_disks", disasters(), |case| {
            run(case.fates.len(), case, lose_disks)
        }),
        Family::new("hosts_start", starts, |case| run(case.servers, case, start)),
        Family::new("hosts_replace_disks", all_replacements, |case| {
            run(case.servers, case, replace)
        }),
        Family::new("hosts_grow", growths, |case| run(4, case, add_founder)),
        Family::new("hosts_keep_learners", unlisted, |case| run(4, case, keep_learner)),
        Family::new("hosts_get_late_copies", replacements(false), |case| {
            run(case.servers, case, replay)
        }),
        Family::new("hosts_restore", restores, |case| run(case.servers + 2, case, restore)),
        Family::new("hosts_keep_restoring", replacements(false), |case| {
            run(case.servers, case, restore_again)
        }),
    ]
}

/// Returns every combination of fates for up to five servers, of which one to three are founders.
fn disasters() -> Vec<Disaster> {
    let mut all = Vec::new();
    for founders in 1..=3 {
        for later in 0..=5 - founders {
            let growths = [Growth::Voters, Growth::Learners, Growth::Successors];
            // Without later servers, the three kinds of growth are the same.
            for &growth in &growths[..if later == 0 { 1 } else { 3 }] {
                for first in Fate::combinations(founders) {
                    for rest in Fate::combinations(later) {
                        all.extend(variants(founders, growth, [first.clone(), rest].concat()));
                    }
                }
            }
        }
    }
    all
}

/// Returns the configurations and orders of one state. They matter only if all founders are empty.
fn variants(founders: usize, growth: Growth, fates: Vec<Fate>) -> Vec<Disaster> {
    let are_empty = fates[..founders].iter().all(|fate| *fate == Fate::Empty);
    let voters = if growth == Growth::Voters { fates.len() } else { founders };
    let has_later_voters = growth != Growth::Learners && fates.len() > founders;
    let plain = Disaster {
        founders,
        growth,
        fates,
        is_current: has_later_voters,
        was_healed: false,
        is_unasked: false,
        order: Order::Together,
    };
    if !are_empty {
        // With `Successors`, the founders were removed, and their stores are of no use. The cases
        // in which one of them keeps its disk are left out.
        return if growth == Growth::Successors { Vec::new() } else { vec![plain] };
    }
    let mut all = Vec::new();
    for is_current in [false, true].into_iter().filter(|is_set| !is_set || has_later_voters) {
        // Only a cluster of three or more voters can heal the loss of a disk.
        for was_healed in [false, true].into_iter().filter(|is_set| !is_set || voters >= 3) {
            let case = Disaster { is_current, was_healed, ..plain.clone() };
            all.extend(Order::ALL.map(|order| Disaster { order, ..case.clone() }));
            all.push(Disaster { is_unasked: true, ..case });
        }
    }
    all
}

/// Runs a procedure on servers that are all down, on a perfect network.
fn run<T>(servers: usize, case: &T, procedure: fn(&mut World, &T) -> Outcome) -> Outcome {
    let conditions = Conditions {
        servers: servers as u64,
        delay: Duration::from_millis(1),
        jitter: Duration::ZERO,
        loss_ppm: 0,
        duplicate_ppm: 0,
        message_bytes_max: usize::MAX,
        commit_latency: Duration::from_millis(2),
        uses_files: false,
    };
    let mut world = World::new(0, conditions);
    // The procedures need no background writes.
    world.workload.is_paused = true;
    procedure(&mut world, case).map_err(|why| format!("{why}\n{}", world.describe()))
}

/// Checks that a second cluster starts exactly where the manual says, and that the old one recovers
/// if most voters have their data.
fn lose_disks(world: &mut World, case: &Disaster) -> Outcome {
    let Disaster { founders, growth, ref fates, is_current, .. } = *case;
    let servers = fates.len();
    let voters = match growth {
        Growth::Voters => 0..servers,
        Growth::Learners => 0..founders,
        Growth::Successors => founders..servers,
    };
    let layout = &mut world.layout;
    layout.listed_by_founders = 1..=if is_current { servers } else { founders } as u64;
    layout.listed_by_others = voters.start as u64 + 1..=voters.end as u64;
    let old = world.grow(founders, growth, case.was_healed)?;
    world.layout.is_unasked = case.is_unasked;

    // The founders do not list their successors, and the successors list only themselves.
    let is_unnamed = growth == Growth::Successors && !is_current;
    let excuse = Fate::excuse(fates, founders).or(is_unnamed.then_some(Listed::NobodyIsNamed));
    let excuse = excuse.filter(|_| !case.is_unasked);
    let has_second_history = world.strike(fates, case.order, old)?;
    match (has_second_history, excuse) {
        (true, Some(cause)) => return Ok(Some(cause)),
        (true, None) => return Err("a second cluster has started".to_owned()),
        // A second cluster need not start although neither side lists the other, because a leader
        // still contacts the member that it has removed last.
        (false, None | Some(Listed::NobodyIsNamed)) => world.check_waits()?,
        (false, Some(_)) => return Err("founders that know of no cluster do not start".to_owned()),
    }

    for at in 0..servers {
        if world.cluster.machines[at].host().is_none() {
            world.start(at)?;
        }
    }
    let intact = fates[voters.clone()].iter().filter(|fate| **fate != Fate::Empty).count();
    if intact * 2 > voters.len() {
        let serving = if growth == Growth::Successors { voters } else { 0..servers };
        world.wait_until_ready(serving)?;
    }
    if world.watch(SECOND, old)? {
        Err("a second cluster has started".to_owned())
    } else {
        Ok(None)
    }
}

/// Checks that founders with the same list start a cluster, and that those with different lists
/// wait and name the cause.
fn start(world: &mut World, case: &FirstStart) -> Outcome {
    let FirstStart { founders, servers, pause, lists_differ } = *case;
    if lists_differ {
        // The layout still makes all servers founders, so this one gets a longer list of founders
        // than the others.
        world.start(founders)?;
    }
    world.layout.founders = founders as u64;
    // All remaining servers start in turn. Each configuration expects all servers to vote, even
    // those that are not founders.
    for at in 0..servers - usize::from(lists_differ) {
        world.start(at)?;
        world.run_for(pause)?;
    }
    if !lists_differ {
        return world.wait_until_ready(0..founders).map(|()| None);
    }
    // No cluster has this lineage, so any cluster that serves is found.
    if world.watch(LISTENED, Lineage::NONE)? {
        return Err("founders with different lists have started a cluster".to_owned());
    }
    world.check_waits().map(|()| None)
}

/// Replaces each disk as soon as the previous server is ready.
fn replace(world: &mut World, case: &Replacement) -> Outcome {
    let founders = if case.is_outdated { 1 } else { case.servers };
    world.layout.listed_by_founders = 1..=founders as u64;
    world.layout.listed_by_others = 1..=founders as u64;
    world.grow(founders, Growth::Voters, false)?;
    for offset in 0..case.servers {
        let at = (case.first + offset) % case.servers;
        world.cluster.machines[at].lose_disk();
        world.run_for(case.phase)?;
        world.start(at)?;
        world.wait_until_ready(at..at + 1)?;
        let status = world.cluster.machines[at].status().ok_or("the server is down")?;
        if !voters(&status).contains(&status.id) {
            return Err("a replacement is ready before it votes".to_owned());
        }
        if voters(&status).len() > case.servers {
            return Err("a replacement is ready while its predecessor counts".to_owned());
        }
    }
    world.wait_until_ready(0..case.servers).map(|()| None)
}

/// Checks that the fourth server waits until it is added, and then becomes ready.
fn add_founder(world: &mut World, case: &LateFounder) -> Outcome {
    world.layout.founders = 3;
    world.layout.listed_by_founders = 1..=3;
    (0..3).try_for_each(|at| world.start(at))?;
    world.wait_until_ready(0..3)?;
    for at in (0..3).cycle().take(case.replacements) {
        world.replace_disk(at)?;
        world.wait_until_ready(0..3)?;
    }
    world.layout.founders = 4;
    world.layout.listed_by_founders = 1..=4;
    world.start(3)?;
    world.run_for(3 * SECOND)?;
    let client = world.cluster.machines[0].host().ok_or("the server is down")?.client();
    world.complete(client.add_learner(world.cluster.machines[3].id))?;
    world.wait_until_ready(0..4).map(|()| None)
}

/// Checks that a learner is ready if only its own configuration lists it as a voter.
fn keep_learner(world: &mut World, case: &Unlisted) -> Outcome {
    let learner = world.cluster.machines[3].id;
    world.layout.listed_by_founders = 1..=3;
    world.grow(3, if case.is_demoted { Growth::Voters } else { Growth::Learners }, false)?;
    let client =
        |world: &World| world.cluster.machines[0].host().map(Host::client).ok_or("it is down");
    if case.is_demoted {
        world.replace_disk(3)?;
        world.wait_until_ready(0..4)?;
        // The server that is about to be demoted must not be the leader.
        world.complete(client(world)?.transfer_leader(world.cluster.machines[0].id))?;
        world.run_for(SECOND)?;
        let id = world.cluster.machines[3].status().ok_or("the server is down")?.id;
        world.complete(client(world)?.demote(id))?;
    } else {
        // The three founders vote in the restored cluster, and the fourth server waits to be added.
        world.restore_all(world.backup(0), 3)?;
        world.complete(client(world)?.add_learner(learner))?;
    }
    world.run_for(SECOND)?;
    world.wait_until_ready(3..4)?;
    let health = world.cluster.machines[3].probes().ok_or("the server is down")?.health();
    // The learner must warn that its configuration differs from the membership.
    if health.warnings.is_empty() { Err("it has no warning".to_owned()) } else { Ok(None) }
}

/// A server loses its disk twice. While it is a learner again and cut off, the messages of its
/// previous id arrive once more. They must not keep the server from becoming a voter again.
fn replay(world: &mut World, case: &Replacement) -> Outcome {
    world.grow(case.servers, Growth::Voters, false)?;
    let at = case.first;
    let number = world.cluster.machines[at].id;
    world.cluster.network.recording = Some(Vec::new());
    world.replace_disk(at)?;
    world.wait("it is replaced", |world| world.is_healthy().then_some(()))?;
    let sent = world.cluster.network.recording.take().into_iter().flatten();
    let copies = Vec::from_iter(sent.filter_map(|((from, _), payload)| match payload {
        Payload::Frame { message, .. } if from == number => Some(message),
        _ => None,
    }));
    world.run_for(case.phase)?;
    world.replace_disk(at)?;
    // Wait until the server has the state of the cluster (`belongs`). The steps are half a
    // millisecond, so that the server can be cut off before it is promoted.
    let deadline = world.cluster.now + 120 * SECOND;
    while !world.cluster.machines[at].status().is_some_and(|status| status.belongs) {
        if world.cluster.now > deadline {
            return Err("the server has not joined again".into());
        }
        world.cluster.run_script_for(SECOND / 2_000)?;
    }
    world.isolate(Some(number));
    world.run_for(SECOND)?;
    // The copies arrive again and again, for 2 s.
    for _ in 0..10 {
        for message in &copies {
            let receiver = world.cluster.machines[message.to.as_u64() as usize - 1].host();
            receiver
                .into_iter()
                .for_each(|host| _ = host.inbox().deliver(number, message.bytes.clone()));
        }
        world.run_for(SECOND / 5)?;
    }
    world.isolate(None);
    world.wait("all servers vote", |world| world.is_healthy().then_some(None))
}

/// Restores a backup under the same name, while one server of the old cluster returns.
fn restore(world: &mut World, case: &Restore) -> Outcome {
    let servers = case.servers;
    let old = world.grow(servers, Growth::Voters, case.was_healed)?;
    let backup = world.backup(0);
    if case.was_restored {
        world.restore_all(backup.clone(), servers + 2)?;
    }
    let survivor = if case.is_in_place { servers - 1 } else { servers };
    for (at, server) in world.servers_mut().iter_mut().enumerate() {
        if at == survivor { server.crash() } else { server.lose_disk() }
    }
    if case.returns_after.is_none() {
        world.start(survivor)?;
        world.run_for(SECOND)?;
    }
    // The returning server keeps the old configuration. In the new one, nobody asks the empty
    // founders to bootstrap without the backup.
    let old_layout = world.layout.clone();
    world.layout.listed_by_founders = 1..=servers as u64;
    world.layout.is_unasked = true;
    world.start_from(0, backup)?;
    (1..servers).filter(|at| *at != survivor).try_for_each(|at| world.start(at))?;
    if let Some(time) = case.returns_after {
        world.run_for(time)?;
        let new_layout = std::mem::replace(&mut world.layout, old_layout);
        world.start(survivor)?;
        world.layout = new_layout;
    }
    world.run_for(LISTENED)?;
    if case.is_in_place {
        world.replace_disk(survivor)?;
    }
    world.wait_until_ready(0..servers)?;
    let status = world.cluster.machines[0].status().ok_or("the server is down")?;
    // A restored cluster names the lineage of its backup as its predecessor. A cluster that has
    // bootstrapped without the backup has none.
    if status.predecessors == [old] { Ok(None) } else { Err("the backup is lost".to_owned()) }
}

/// The server that has restored a cluster keeps that configuration, and loses its disk.
fn restore_again(world: &mut World, case: &Replacement) -> Outcome {
    world.grow(case.servers, Growth::Voters, false)?;
    let backup = world.backup(0);
    world.restore_all(backup.clone(), case.servers)?;
    let client = world.cluster.machines[0].host().ok_or("the server is down")?.client();
    world.complete(client.transfer_leader(world.cluster.machines[case.first].id))?;
    world.run_for(SECOND)?;
    let lineage = world.cluster.machines[1].status().ok_or("the server is down")?.lineage;
    world.cluster.machines[0].lose_disk();
    world.run_for(case.phase)?;
    world.start_from(0, backup)?;
    if world.watch(2 * LISTENED, lineage)? {
        return Err("the backup has started beside the cluster".to_owned());
    }
    world.wait_until_ready(0..case.servers).map(|()| None)
}

impl World {
    /// Bootstraps a cluster of `founders`, and adds the other servers. With `heals`, the first
    /// founder then loses its disk and rejoins. Returns the cluster's lineage.
    fn grow(&mut self, founders: usize, growth: Growth, heals: bool) -> Result<Lineage, String> {
        let servers = self.size;
        self.layout.founders = founders as u64;
        // Only this first bootstrap skips the listening period.
        self.layout.found_at_once = true;
        self.start_all()?;
        self.layout.found_at_once = false;
        self.wait_until_ready(0..founders)?;
        let client = self.cluster.machines[0].host().ok_or("the founder is down")?.client();
        for at in founders..servers {
            let id = self.cluster.machines[at].id;
            self.complete(client.add_learner(id))?;
            if growth != Growth::Learners {
                self.complete(client.promote_when_ready(id, Self::TIMEOUT))?;
            }
        }
        if heals {
            self.cluster.machines[0].lose_disk();
            self.start(0)?;
        }
        self.wait_until_ready(0..servers)?;
        // This gives every member the time to record the stores of the others.
        self.run_for(SECOND)?;
        if growth == Growth::Successors {
            (0..founders).try_for_each(|at| self.remove(at))?;
        }
        Ok(self.cluster.machines[servers - 1].status().ok_or("the server is down")?.lineage)
    }

    /// Empties all servers, and restores `backup` on the first. Waits for the first `voters`.
    fn restore_all(&mut self, backup: Option<Vec<Bytes>>, voters: usize) -> Result<(), String> {
        self.servers_mut().iter_mut().for_each(Machine::lose_disk);
        // Let the last messages of the old cluster arrive while no server runs.
        self.run_for(SECOND / 10)?;
        self.start_from(0, backup)?;
        (1..self.size).try_for_each(|at| self.start(at))?;
        self.wait_until_ready(0..voters)?;
        self.run_for(SECOND)
    }

    /// Removes a founder through the last server, and stops it before it learns of that.
    fn remove(&mut self, at: usize) -> Result<(), String> {
        let last = self.servers().last().expect("there are servers");
        let heir = last.id;
        let client = last.host().ok_or("the server is down")?.client();
        let id = self.cluster.machines[at].status().ok_or("the founder is down")?.id;
        self.complete(client.transfer_leader(heir))?;
        self.run_for(SECOND / 2)?;
        self.complete(client.demote(id))?;
        self.cluster.machines[at].crash();
        self.complete(client.remove(id))
    }

    /// Gives each server its fate, and starts the empty ones. Returns whether they serve a cluster
    /// that is not `old`.
    fn strike(&mut self, fates: &[Fate], order: Order, old: Lineage) -> Result<bool, String> {
        let with = |wanted| (0..fates.len()).filter(move |at| fates[*at] == wanted);
        // With `EmptyFirst`, the kept servers restart 2 s after the empty ones. With `Staggered`,
        // the empty ones start 2 s apart. With `Restarted`, the empty ones first run beside the
        // kept ones, and then restart alone.
        with(Fate::Down).for_each(|at| self.cluster.machines[at].crash());
        with(Fate::Empty).for_each(|at| self.cluster.machines[at].lose_disk());
        if order == Order::EmptyFirst {
            self.servers_mut().iter_mut().for_each(Machine::crash);
        }
        // Let the last messages of the stopped processes arrive first. They would otherwise tell
        // the new, empty processes about the old cluster.
        self.run_for(SECOND / 10)?;
        let mut is_split = false;
        for at in with(Fate::Empty) {
            self.start(at)?;
            is_split |= order == Order::Staggered && self.watch(2 * SECOND, old)?;
        }
        if order == Order::EmptyFirst {
            is_split |= self.watch(2 * SECOND, old)?;
            with(Fate::Kept).try_for_each(|at| self.start(at))?;
        }
        if order == Order::Restarted && !self.watch(LISTENED, old)? {
            self.servers_mut().iter_mut().for_each(Machine::crash);
            with(Fate::Empty).try_for_each(|at| self.start(at))?;
        }
        Ok(is_split || self.watch(LISTENED, old)?)
    }

    /// Runs for `time`, or until a server serves a cluster that is not `old`. Returns whether one
    /// does.
    fn watch(&mut self, time: Duration, old: Lineage) -> Result<bool, String> {
        let found = self.run_until(time, |world| {
            let mut statuses = world.servers().iter().filter_map(Machine::status);
            statuses
                .any(|status| status.lineage != old && status.check_ready().is_ok())
                .then_some(())
        });
        Ok(found?.is_some())
    }

    fn wait_until_ready(&mut self, servers: Range<usize>) -> Result<(), String> {
        self.wait("the servers are ready", |world| {
            let is_ready = |server: &Machine| {
                server.probes().is_some_and(|probes| probes.health().ready.is_ok())
            };
            world.cluster.machines[servers.clone()].iter().all(is_ready).then_some(())
        })
    }

    /// Checks that each server without a cluster names the cause of its wait. The listening period
    /// does not count as a cause, because it ends by itself.
    fn check_waits(&self) -> Result<(), String> {
        for server in self
            .servers()
            .iter()
            .filter(|server| server.status().is_some_and(|status| !status.belongs))
        {
            match server.probes().map(|probes| probes.health().check_ready()) {
                Some(Err(Unhealthy::Waiting { message, .. })) if !message.contains("listening") => {
                }
                other => return Err(format!("server {} waits with {other:?}", server.id)),
            }
        }
        Ok(())
    }

    fn complete(&mut self, mut call: Completion<()>) -> Result<(), String> {
        self.wait("a call completes", |_| call.try_take())?.map_err(|error| error.to_string())
    }
}

const SECOND: Duration = Duration::from_secs(1);
/// The longest listening period (5 s), plus the time for an election. A cluster that is going to
/// start has done so by then.
const LISTENED: Duration = Duration::from_secs(8);

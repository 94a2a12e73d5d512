//! The small deployments of `Member` instances (docs/design/testing.md, "Deployments").

use std::{collections::BTreeSet, ops::Range, time::Duration};

use super::{Conditions, World, run::Run};
use crate::{
    base::id::Lineage,
    sim::{
        deployments::{Family, Fate, Listed, Order, Outcome},
        names::DnsRecord,
        runner::Runner as _,
    },
};

/// The seeds that each instance is configured with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Seeds {
    None,
    /// The name of each machine.
    List,
    /// One name for all machines.
    Name,
    /// One name for all machines, with a lookup that takes longer than the listening period.
    SlowName,
}

/// The founders that each instance lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Names {
    /// This number of machines, starting with the first, each by its own name.
    Separate(usize),
    /// One name with the addresses of all machines.
    Shared,
    /// One name with the address of a load balancer in front of all machines.
    Balancer,
    /// Only the instance itself.
    Own,
}

/// A running cluster loses some of its disks and processes at once.
#[derive(Debug)]
struct Disaster {
    founders: usize,
    /// The fate of each machine: those of the founders, and then those of the learners.
    fates: Vec<Fate>,
    seeds: Seeds,
    /// Whether nobody asks for a new cluster after the disaster.
    is_unasked: bool,
    order: Order,
}

/// Empty instances start for the first time.
#[derive(Debug)]
struct FirstStart {
    machines: usize,
    names: Names,
    seeds: Seeds,
    /// The time between the starts of two machines.
    pause: Duration,
}

/// Empty machines start as founders, beside a cluster that does not list them.
#[derive(Debug)]
struct NewFounders {
    founders: usize,
    seeds: Seeds,
}

/// A case of a family in which the same happens to each founder, such as the loss of its disk.
#[derive(Debug)]
struct Phased {
    founders: usize,
    /// A delay that varies the timing of that event relative to the instances' periodic probes.
    phase: Duration,
}

/// Copies of the members' disks start on further machines.
#[derive(Debug)]
struct Copies {
    founders: usize,
    /// The number of instances that are copied. The founders come first, and then the cluster's
    /// only learner.
    copies: usize,
    /// Whether the copies list themselves as the founders.
    have_own_list: bool,
    are_originals_down: bool,
}

/// A backup is restored, and one instance of the old cluster returns with its disk.
#[derive(Debug)]
struct Restore {
    founders: usize,
    /// Whether the instance that returns with its old disk was a founder.
    is_founder: bool,
    /// Whether it runs before the restored one starts.
    is_first: bool,
}

pub(super) fn families() -> Vec<Family> {
    let all_seeds = [Seeds::None, Seeds::List, Seeds::Name, Seeds::SlowName];
    let new_founders =
        (1..=3).flat_map(|founders| all_seeds.map(|seeds| NewFounders { founders, seeds }));
    // Five delays, `step` apart, for each number of founders in `sizes`.
    let phased = |sizes: &[usize], step: Duration| -> Vec<Phased> {
        let phases = |&founders| (0..5).map(move |at| Phased { founders, phase: step * at });
        sizes.iter().flat_map(phases).collect()
    };
    let mut copies = Vec::new();
    for founders in 1..=3 {
        for have_own_list in [false, true] {
            let case = |copies, are_originals_down| Copies {
                founders,
                copies,
                have_own_list,
                are_originals_down,
            };
            copies.extend((1..=founders + 1).map(|count| case(count, false)));
            copies.extend(have_own_list.then(|| case(founders, true)));
        }
    }
    // The number of founders, and whether the instance that returns is one of them.
    let restores = [(1, false), (3, false), (3, true)];
    let restores = restores.into_iter().flat_map(|(founders, is_founder)| {
        [false, true].map(|is_first| Restore { founders, is_founder, is_first })
    });
    vec![
        Family::new("members_lose_disks", disasters(), |case| {
            run(case.founders, case.fates.len(), case, lose_disks)
        }),
        Family::new("members_start", first_starts(), |case| run(1, case.machines, case, start)),
        Family::new("members_get_new_founders", new_founders, |case| {
            run(1, case.founders + 1, case, add_founders)
        }),
        Family::new("members_lose_their_names", phased(&[1, 2, 3], 2 * SECOND), |case| {
            run(case.founders, 2 * case.founders, case, move_names)
        }),
        Family::new("members_are_copied", copies, |case| {
            run(case.founders, case.founders + 1 + case.copies, case, copy)
        }),
        Family::new("members_replace_disks", phased(&[3, 5], SECOND / 2), |case| {
            run(case.founders, case.founders, case, replace)
        }),
        Family::new("members_restore", restores, |case| {
            run(case.founders, case.founders + 1, case, restore)
        }),
    ]
}

/// Returns every combination of fates for up to four machines, of which one to three are founders.
fn disasters() -> Vec<Disaster> {
    let mut all = Vec::new();
    for founders in 1..=3 {
        for learners in 0..=4 - founders {
            for first in Fate::combinations(founders) {
                for rest in Fate::combinations(learners) {
                    let fates = [first.clone(), rest].concat();
                    let case = |seeds, is_unasked, order| Disaster {
                        founders,
                        fates: fates.clone(),
                        seeds,
                        is_unasked,
                        order,
                    };
                    // The configuration and the order matter only if all founders are empty.
                    if first.iter().any(|fate| *fate != Fate::Empty) {
                        all.push(case(Seeds::None, false, Order::Together));
                        continue;
                    }
                    for seeds in [Seeds::None, Seeds::List, Seeds::Name] {
                        all.extend(Order::ALL.map(|order| case(seeds, false, order)));
                        all.push(case(seeds, true, Order::Together));
                    }
                }
            }
        }
    }
    all
}

fn first_starts() -> Vec<FirstStart> {
    let mut all = Vec::new();
    for machines in 1..=4 {
        let separate = (1..=machines.min(3)).map(Names::Separate);
        for names in separate.chain([Names::Shared, Names::Balancer, Names::Own]) {
            for seeds in [Seeds::None, Seeds::List, Seeds::Name] {
                let pauses = [Duration::ZERO, SECOND, LISTENED];
                all.extend(pauses.map(|pause| FirstStart { machines, names, seeds, pause }));
            }
        }
    }
    all
}

/// Runs a procedure on machines that are all down.
pub(super) fn run<T: std::fmt::Debug>(
    founders: usize,
    machines: usize,
    case: &T,
    procedure: fn(&mut Run, &T) -> Outcome,
) -> Outcome {
    // Each case has its own seed, which stays the same when other cases are added.
    let seed = crc32c::crc32c(format!("{case:?}").as_bytes());
    let mut run = Run::new(founders, machines, Conditions::IDEAL, seed.into());
    // A change of a name takes effect at once. The background writes and the check of the number of
    // voters are turned off, because the procedures make their own checks.
    run.world.cluster.names.dns_ttl = Duration::ZERO;
    run.world.checks.is_quiet = true;
    run.world.checks.voters = 0;
    (0..machines).for_each(|at| run.shut_down(at));
    procedure(&mut run, case).map_err(|why| format!("{why}\n{}", run.world.describe()))
}

/// Checks that a second cluster starts exactly where the manual says, and that the old one recovers
/// if most founders have their data.
fn lose_disks(run: &mut Run, case: &Disaster) -> Outcome {
    let Disaster { founders, ref fates, seeds, is_unasked, order } = *case;
    let machines = fates.len();
    run.world.set_seeds(seeds);
    let old = run.bootstrap(machines)?;
    run.world.cluster.machines.iter_mut().for_each(|machine| machine.is_unasked = is_unasked);

    let excuse = Fate::excuse(fates, founders).filter(|_| !is_unasked);
    match (run.strike(fates, order, old)?, excuse) {
        (true, Some(cause)) => return Ok(Some(cause)),
        (true, None) => return Err("a second cluster has started".to_owned()),
        (false, Some(_)) => return Err("founders that know of no cluster do not start".to_owned()),
        // The empty instances wait, and may name any cause.
        (false, None) => run.world.check_waits("")?,
    }
    run.start(0..machines);
    let intact = fates[..founders].iter().filter(|fate| **fate != Fate::Empty).count();
    if intact * 2 > founders {
        run.wait_until_ready(0..machines)?;
    }
    run.expect_only(SECOND, old)
}

/// Checks that a correct configuration starts one cluster, and that the instances of any other wait
/// and name the cause.
fn start(run: &mut Run, case: &FirstStart) -> Outcome {
    let FirstStart { machines, names, seeds, pause } = *case;
    let world = &mut run.world;
    world.set_seeds(seeds);
    let all = Vec::from_iter(0..machines);
    let dns_record = if names == Names::Balancer {
        DnsRecord::Balancer(all)
    } else {
        DnsRecord::Machines(all, Duration::ZERO)
    };
    world.cluster.names.shared.insert(FOUNDER_NAME.to_owned(), dns_record);
    for at in 0..machines {
        world.cluster.machines[at].settings_mut().founders = match names {
            Names::Separate(founders) => world.names(0..founders),
            Names::Shared | Names::Balancer => [FOUNDER_NAME.to_owned()].into(),
            Names::Own => world.names(at..at + 1),
        };
        world.cluster.machines[at].start_at(pause * at as u32);
    }
    let mut lineages = BTreeSet::new();
    world.run_until(pause * machines as u32 + 3 * LISTENED, |world| {
        lineages.extend(world.served());
        (lineages.len() > 1 || (0..machines).all(|at| world.is_ready(at)) && lineages.len() == 1)
            .then_some(())
    })?;
    // No instance has the address of another, so each founds its own cluster.
    let is_unnamed = names == Names::Own && seeds == Seeds::None;
    // With a pause of `LISTENED`, the first instance has founded a cluster before the next one
    // starts. The others then join it, even if their founders are misconfigured.
    let is_correct = matches!(names, Names::Separate(_)) || machines == 1 || pause == LISTENED;
    let cause = if names == Names::Own { "different founders" } else { "several instances" };
    match lineages.len() {
        2.. if is_unnamed => Ok(Some(Listed::NobodyIsNamed)),
        1 if is_correct => run.wait_until_ready(0..machines).map(|()| None),
        0 if !is_correct => run.world.check_waits(cause).map(|()| None),
        count => Err(format!("{count} clusters have started")),
    }
}

/// Checks that new founders join the cluster on machine 0, unless no seed leads them to it.
fn add_founders(run: &mut Run, case: &NewFounders) -> Outcome {
    let new = 1..=case.founders;
    let old = run.bootstrap(1)?;
    run.world.set_seeds(case.seeds);
    for at in new {
        run.world.cluster.machines[at].settings_mut().founders =
            run.world.names(1..case.founders + 1);
    }
    run.start(1..case.founders + 1);
    if case.seeds == Seeds::None && run.watch(2 * LISTENED, old)? {
        return Ok(Some(Listed::NobodyIsNamed));
    }
    run.wait_until_ready(0..case.founders + 1)?;
    run.expect_only(SECOND, old)
}

/// Points the founders' names at empty machines, while the old ones run. The new instances must
/// join the old cluster, instead of founding another.
fn move_names(run: &mut Run, case: &Phased) -> Outcome {
    let founders = case.founders;
    let old = run.bootstrap(founders)?;
    run.world.run_for(case.phase)?;
    for at in 0..founders {
        let dns_record = DnsRecord::Machines(vec![founders + at], Duration::ZERO);
        run.world
            .cluster
            .names
            .shared
            .insert(run.world.cluster.machines[at].settings().name.clone(), dns_record);
    }
    run.start(founders..2 * founders);
    run.expect_only(LISTENED, old)?;
    run.wait_until_ready(0..2 * founders).map(|()| None)
}

/// Checks that copies wait without disturbing their originals. If the originals are down, nothing
/// can reveal a copy.
fn copy(run: &mut Run, case: &Copies) -> Outcome {
    let originals = case.founders + 1;
    let copies = originals..originals + case.copies;
    run.bootstrap(originals)?;
    for at in copies.clone() {
        let image = run.world.cluster.machines[at - originals].disk.image();
        run.world.cluster.machines[at].replace_disk(image);
        if case.have_own_list {
            let founders = originals..originals + case.founders.min(case.copies);
            run.world.cluster.machines[at].settings_mut().founders = run.world.names(founders);
        }
    }
    if case.are_originals_down {
        (0..originals).for_each(|at| run.shut_down(at));
        run.start(copies.clone());
        return run.wait_until_ready(copies).map(|()| Some(Listed::OriginalIsDown));
    }
    // The originals get ahead of their copies.
    run.write(0, "/after-the-copy")?;
    run.start(copies.clone());
    let is_disturbed = run.world.run_until(LISTENED, |world| {
        let has_copy = copies.clone().any(|at| world.cluster.machines[at].node().is_some());
        (has_copy || !(0..originals).all(|at| world.is_ready(at))).then_some(())
    })?;
    if is_disturbed.is_some() {
        return Err("a copy has started, or has disturbed its original".to_owned());
    }
    run.world.check_waits("is a copy").map(|()| None)
}

/// Replaces each disk as soon as the previous instance is ready.
fn replace(run: &mut Run, case: &Phased) -> Outcome {
    run.bootstrap(case.founders)?;
    for at in 0..case.founders {
        run.empty(at);
        run.world.run_for(case.phase)?;
        run.start(at..at + 1);
        run.wait_until_ready(at..at + 1)?;
        let status = run.world.status(at).ok_or("the instance is down")?;
        if !status.members.get(&status.id).is_some_and(|member| member.voter) {
            return Err("a replacement is ready before it votes".to_owned());
        }
    }
    // `heal` ends all faults, and waits until the cluster is healthy. Its text is for a timeout's
    // error.
    run.heal("all founders vote").map(|_| None)
}

/// Restores a backup on machine 0, under the same cluster name. One instance of the old cluster,
/// the survivor, then returns with its disk. It must neither serve nor disturb the new cluster.
fn restore(run: &mut Run, case: &Restore) -> Outcome {
    let machines = case.founders + 1;
    run.bootstrap(machines)?;
    let backup: Vec<_> =
        run.world.cluster.machines[0].node().ok_or("it is down")?.image().chunks().collect();
    let survivor = if case.is_founder { case.founders - 1 } else { case.founders };
    run.shut_down(survivor);
    let others = (0..machines).filter(|at| *at != survivor);
    for at in others.clone() {
        run.empty(at);
        // Otherwise the empty founders could bootstrap before the backup is restored.
        run.world.cluster.machines[at].is_unasked = true;
    }
    if case.is_first {
        run.start(survivor..survivor + 1);
        // Machine 0 stays down, because the backup is restored on it next.
        others.clone().skip(1).for_each(|at| run.start(at..at + 1));
        run.world.run_for(2 * SECOND)?;
    }
    run.world.cluster.machines[0]
        .restore(&backup, run.world.cluster.now)
        .map_err(|error| error.to_string())?;
    others.clone().for_each(|at| run.start(at..at + 1));
    others.clone().try_for_each(|at| run.wait_until_ready(at..at + 1))?;
    let new = run.world.status(0).ok_or("it is down")?.lineage;

    run.start(survivor..survivor + 1);
    run.expect_only(2 * LISTENED, new)?;
    others.clone().try_for_each(|at| run.write(at, "/beside-the-survivor"))?;
    run.empty(survivor);
    run.heal("the survivor joins with an empty disk").map(|_| None)
}

impl Run {
    /// Starts the first machines, and returns the lineage of their cluster.
    pub(super) fn bootstrap(&mut self, machines: usize) -> Result<Lineage, String> {
        self.start(0..machines);
        self.wait_until_ready(0..machines)?;
        self.world.settle()?;
        self.world.served().next().ok_or_else(|| "no instance is ready".to_owned())
    }

    /// Starts those of `machines` that are down.
    pub(super) fn start(&mut self, machines: Range<usize>) {
        let now = self.world.cluster.now;
        self.world.cluster.machines[machines].iter_mut().for_each(|machine| machine.start_at(now));
    }

    /// Stops a machine, and gives it an empty disk.
    fn empty(&mut self, at: usize) {
        self.shut_down(at);
        self.world.cluster.machines[at].empty_disk();
    }

    /// Gives each machine its fate, and starts the empty ones. Returns whether they serve a cluster
    /// that is not `old`.
    fn strike(&mut self, fates: &[Fate], order: Order, old: Lineage) -> Result<bool, String> {
        let with = |wanted| (0..fates.len()).filter(move |at| fates[*at] == wanted);
        with(Fate::Down).for_each(|at| self.shut_down(at));
        with(Fate::Empty).for_each(|at| self.empty(at));
        // Let the last probes of the stopped processes arrive first. They would otherwise tell the
        // new, empty processes about the old cluster.
        self.world.run_for(SECOND / 4)?;
        let now = self.world.cluster.now;
        let pause = if order == Order::Staggered { 2 * SECOND } else { Duration::ZERO };
        let mut last_start = Duration::ZERO;
        for (position, at) in (0..).zip(with(Fate::Empty)) {
            last_start = pause * position;
            self.world.cluster.machines[at].start_at(now + last_start);
        }
        // In this order, the processes that keep their disks are killed, and restart 2 s after the
        // empty ones have started.
        if order == Order::EmptyFirst {
            with(Fate::Kept).for_each(|at| self.world.cluster.machines[at].kill(now + 2 * SECOND));
        }
        // In this order, the empty instances first run beside the kept ones, and then restart
        // alone. An instance that has met the old cluster must still not bootstrap.
        if order == Order::Restarted && !self.watch(LISTENED, old)? {
            (0..fates.len()).for_each(|at| self.shut_down(at));
            with(Fate::Empty).for_each(|at| self.start(at..at + 1));
        }
        self.watch(last_start + LISTENED, old)
    }

    /// Runs for `time`, or until an instance serves a cluster that is not `old`. Returns whether
    /// one does.
    fn watch(&mut self, time: Duration, old: Lineage) -> Result<bool, String> {
        let is_split = |world: &mut World| world.served().any(|new| new != old).then_some(());
        Ok(self.world.run_until(time, is_split)?.is_some())
    }

    /// Runs for `time`, and fails if an instance serves a cluster that is not `old`.
    fn expect_only(&mut self, time: Duration, old: Lineage) -> Outcome {
        if self.watch(time, old)? {
            Err("a second cluster has started".to_owned())
        } else {
            Ok(None)
        }
    }

    pub(super) fn wait_until_ready(&mut self, machines: Range<usize>) -> Result<(), String> {
        self.wait("the instances are ready", |world| {
            machines.clone().all(|at| world.is_ready(at)).then_some(())
        })
    }
}

impl World {
    /// Returns the DNS names of these machines.
    pub(super) fn names(&self, machines: Range<usize>) -> BTreeSet<String> {
        self.cluster.machines[machines]
            .iter()
            .map(|machine| machine.settings().name.clone())
            .collect()
    }

    fn set_seeds(&mut self, seeds: Seeds) {
        let all = 0..self.cluster.machines.len();
        let delay = if seeds == Seeds::SlowName { LISTENED } else { Duration::ZERO };
        let dns_record = DnsRecord::Machines(all.clone().collect(), delay);
        self.cluster.names.shared.insert(SEED_NAME.to_owned(), dns_record);
        let seeds = match seeds {
            Seeds::None => BTreeSet::new(),
            Seeds::List => self.names(all),
            Seeds::Name | Seeds::SlowName => [SEED_NAME.to_owned()].into(),
        };
        self.cluster
            .machines
            .iter_mut()
            .for_each(|machine| machine.settings_mut().seeds.clone_from(&seeds));
    }

    /// Returns the lineage of each node that has a leader and serves. A new cluster gets its
    /// lineage with an entry of its first leader, which a follower may have yet to apply.
    fn served(&self) -> impl Iterator<Item = Lineage> {
        let nodes = self.cluster.machines.iter().filter_map(|machine| machine.node());
        let lineages = nodes.filter(|node| node.is_ready()).map(|node| node.namespace().lineage());
        lineages.filter(|lineage| *lineage != Lineage::NONE)
    }

    /// Checks that each running instance without a node names a cause that contains `expected`. The
    /// listening period does not count as a cause, because it ends by itself.
    fn check_waits(&self, expected: &str) -> Result<(), String> {
        for (at, machine) in self.cluster.machines.iter().enumerate() {
            let cause = self.waiting(at).unwrap_or_default();
            let is_named =
                !cause.is_empty() && cause.contains(expected) && !cause.contains("listening");
            if machine.process().is_some() && machine.node().is_none() && !is_named {
                return Err(format!("machine {at} waits with {cause:?}"));
            }
        }
        Ok(())
    }
}

const FOUNDER_NAME: &str = "founders:7001";
const SEED_NAME: &str = "seeds:7001";
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The longest listening period (5 s), plus the time for an election. A cluster that is going to
/// start has done so by then.
pub(super) const LISTENED: Duration = Duration::from_secs(8);

//! The deployments of `Member` instances beside another cluster of their name, or beside copies.
//!
//! They check that production gives up no data, member or leader, and that no instance of staging
//! gets into it (docs/design/identity.md, "Neighbors").
//!
//! *Production* is the cluster on the first machines. *Staging* is a second deployment with the
//! same cluster name, on the machines that follow.

use std::{ops::Range, time::Duration};

use super::{
    World,
    deployments::{LISTENED, SECOND, run},
    run::Run,
};
use crate::sim::{
    deployments::{Family, Outcome},
    runner::Runner as _,
};

/// An empty founder of staging gets an IP address that production still calls.
#[derive(Debug)]
struct Reuse {
    /// The number of founders in each environment.
    founders: usize,
    former_owner: Owner,
    /// Whether both environments list the same DNS names of founders, which each resolves to its
    /// own machines.
    has_same_names: bool,
}

/// The instance of production that had the address before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Owner {
    LearnerThatLeft,
    LearnerThatCrashed,
    /// A founder that runs at another address, while the others' DNS caches have the old one.
    FounderThatMoved,
}

/// The founders' disks are copied, and the copies do not find their originals when they start.
#[derive(Debug)]
struct Copies {
    founders: usize,
    /// The number of founders that are copied.
    copies: usize,
    lookups: Lookups,
}

/// The way in which the copies resolve production's names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lookups {
    /// To the copies, as in another namespace.
    Own,
    /// Not at all at first, and then to production.
    Late,
}

/// A copy takes over the name of a founder that is down. The original then starts again.
#[derive(Debug)]
struct Return {
    /// The number of times that the original starts again. After one start, its store has counted
    /// as many boots as the copy, and after two it has counted more.
    starts: usize,
    /// Whether the original still resolves its name to itself, as from a DNS cache. All others
    /// resolve it to the copy.
    is_cached: bool,
}

pub(super) fn families() -> Vec<Family> {
    let mut reuses = Vec::new();
    for (founders, former_owner) in [
        (1, Owner::LearnerThatLeft),
        (1, Owner::LearnerThatCrashed),
        (3, Owner::FounderThatMoved),
        (3, Owner::LearnerThatCrashed),
        (3, Owner::LearnerThatLeft),
    ] {
        let case = |has_same_names| Reuse { founders, former_owner, has_same_names };
        reuses.extend([true, false].map(case));
    }
    // The number of founders, and the number of them that are copied.
    let copies = [(1, 1), (3, 1), (3, 2), (3, 3)].into_iter().flat_map(|(founders, copies)| {
        [Lookups::Late, Lookups::Own].map(|lookups| Copies { founders, copies, lookups })
    });
    let returns =
        (1..=2).flat_map(|starts| [false, true].map(|is_cached| Return { starts, is_cached }));
    vec![
        Family::new("members_reuse_addresses", reuses, |case| {
            run(case.founders, 2 * case.founders + 1, case, reuse)
        }),
        Family::new("members_are_copied_unseen", copies, |case| {
            run(case.founders, case.founders + 1 + case.copies, case, copy)
        }),
        Family::new("members_return_to_their_copies", returns, |case| run(3, 4, case, come_back)),
    ]
}

/// Checks that production is undisturbed, and that staging waits and names the cause.
fn reuse(run: &mut Run, case: &Reuse) -> Outcome {
    let founders = case.founders;
    // Production has its founders and one learner. Staging has the same number of founders.
    let learner = founders;
    let staging = learner + 1..learner + 1 + founders;
    // This starts production's machines, and returns the lineage of their cluster.
    let production = run.bootstrap(learner + 1)?;
    let owner = if case.former_owner == Owner::FounderThatMoved { 0 } else { learner };
    if case.former_owner == Owner::LearnerThatLeft {
        let controller = run.world.cluster.machines[learner].controller().ok_or("it is down")?;
        controller.lock().leave();
        run.wait("the learner has left", |_| controller.lock().has_left())?;
    }
    run.shut_down(owner);
    // The owner gets an unused IP address, and staging's first machine gets its old one.
    let cluster = &mut run.world.cluster;
    let unused = cluster.names.unused_ip();
    let ip = std::mem::replace(&mut cluster.machines[owner].settings_mut().ip, unused);
    cluster.machines[staging.start].settings_mut().ip = ip;
    if case.former_owner == Owner::FounderThatMoved {
        // For the other members, the name of founder 0 now leads to staging's first machine.
        run.world.resolve(1..learner + 1, 0, Some(staging.start));
        run.start(0..1);
        run.wait_until_ready(0..learner + 1)?;
        run.world.run_for(3 * SECOND)?;
    }
    run.write(0, ACKNOWLEDGED)?;

    for at in staging.clone() {
        if case.has_same_names {
            run.world.resolve(staging.clone(), at - staging.start, Some(at));
        } else {
            run.world.cluster.machines[at].settings_mut().founders =
                run.world.names(staging.clone());
        }
    }
    run.start(staging.clone());
    run.watch_production(0..founders, 2 * LISTENED)?;
    for at in staging.clone() {
        if run.world.status(at).is_some_and(|status| status.lineage == production) {
            return Err(format!("machine {at} of staging has joined production"));
        }
        // Only the machine with the reused address hears from production, and names that contact as
        // the reason for its wait. The other founders of staging learn from that machine that a
        // cluster exists.
        let is_called = at == staging.start;
        run.world
            .check_wait(at, if is_called { "has contacted this" } else { "existing cluster" })?;
    }
    Ok(None)
}

/// Checks that production, which has one learner, is undisturbed while the copies run and after
/// they have stopped.
fn copy(run: &mut Run, case: &Copies) -> Outcome {
    let originals = case.founders + 1;
    let copies = originals..originals + case.copies;
    run.bootstrap(originals)?;
    for at in copies.clone() {
        let original = at - originals;
        let image = run.world.cluster.machines[original].disk.image();
        run.world.cluster.machines[at].replace_disk(image);
        run.world.cluster.machines[at].is_duplicate = true;
        let target = if case.lookups == Lookups::Own { Some(at) } else { None };
        run.world.resolve(copies.clone(), original, target);
    }
    run.write(0, ACKNOWLEDGED)?;
    run.start(copies.clone());
    run.watch_production(0..originals, 3 * SECOND)?;
    if case.lookups == Lookups::Late {
        // This undoes `resolve`, so the copies now find their originals.
        run.world.cluster.names.views.clear();
    }
    run.watch_production(0..originals, 2 * LISTENED)?;
    for at in copies {
        // Only copies of a minority must find out that they are copies. Those of a majority can
        // form a quorum of their own.
        if case.copies * 2 <= case.founders {
            run.world.check_wait(at, "is a copy")?;
        }
        run.shut_down(at);
    }
    run.watch_production(0..originals, 2 * SECOND).map(|()| None)
}

/// Checks that the original on machine 0 waits as a copy, once machine 3 has taken its place.
fn come_back(run: &mut Run, case: &Return) -> Outcome {
    run.bootstrap(3)?;
    run.shut_down(0);
    let image = run.world.cluster.machines[0].disk.image();
    run.world.cluster.machines[3].replace_disk(image);
    // The name of machine 0 leads to machine 3, for all machines or for all but machine 0.
    run.world.resolve(usize::from(case.is_cached)..4, 0, Some(3));
    run.start(3..4);
    run.wait_until_ready(1..4)?;
    run.write(3, ACKNOWLEDGED)?;

    run.world.cluster.machines[0].is_duplicate = true;
    for _ in 0..case.starts {
        run.start(0..1);
        run.watch_production(1..4, LISTENED)?;
        run.world.check_wait(0, "is a copy")?;
        run.shut_down(0);
    }
    Ok(None)
}

impl Run {
    /// Runs for `time`, and fails if `members` lose their readiness, leader, voters or data, or if
    /// their cluster gets a new member.
    fn watch_production(&mut self, members: Range<usize>, time: Duration) -> Result<(), String> {
        let before = self.world.status(members.start).ok_or("production is down")?;
        let is_intact = |world: &World, at: usize| {
            world.is_ready(at)
                && world.status(at).is_some_and(|now| {
                    (now.lineage, now.term, now.leader)
                        == (before.lineage, before.term, before.leader)
                        && now.members.keys().eq(before.members.keys())
                })
        };
        let harmed = self
            .world
            .run_until(time, |world| members.clone().find(|at| !is_intact(world, *at)))?;
        let path = ACKNOWLEDGED.parse().expect("it is a valid path");
        let lacks_data = |at: &usize| {
            let node = self.world.cluster.machines[*at].node();
            !node.is_some_and(|node| node.view().stat(&path).is_ok_and(|stat| stat.is_some()))
        };
        match harmed.or_else(|| members.clone().find(lacks_data)) {
            Some(at) => Err(format!("machine {at} of production is disturbed")),
            None => Ok(()),
        }
    }
}

impl World {
    /// Makes the name of the machine `named` lead to the machine `target` for the machines
    /// `viewers`. If `target` is `None`, their lookups fail.
    fn resolve(&mut self, viewers: Range<usize>, named: usize, target: Option<usize>) {
        let name = &self.cluster.machines[named].settings().name;
        for viewer in viewers {
            self.cluster.names.views.insert((viewer, name.clone()), target);
        }
    }

    /// Checks that an instance waits or has stopped, and that its reason contains `cause`.
    fn check_wait(&self, at: usize, cause: &str) -> Result<(), String> {
        let reason = self.waiting(at).unwrap_or_default();
        if reason.contains(cause) {
            return Ok(());
        }
        Err(format!("machine {at} waits with {reason:?} instead of {cause:?}"))
    }
}

/// The znode that production must keep.
const ACKNOWLEDGED: &str = "/acknowledged";

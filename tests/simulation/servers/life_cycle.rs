//! The deployments of one ensemble: lost disks, replacements, growth and restores.
//!
//! The server on machine `at` has the number `at + 1`. With `is_restored`, the cluster was restored
//! from a backup before the case begins.

use std::time::Duration;

use super::{LISTENED, PRODUCTION, SECOND, World, address, run};
use crate::sim::{
    deployments::{Family, Fate, Outcome},
    runner::Runner as _,
};

/// A running ensemble loses some of its disks and processes at once.
#[derive(Debug)]
struct Disaster {
    founders: usize,
    /// The fates of the founders, and possibly that of an observer.
    fates: Vec<Fate>,
    /// Whether nobody asks for a new cluster after the disaster.
    is_unasked: bool,
}

/// Each of three disks is replaced twice, and the first one a third time.
#[derive(Debug)]
struct Replacements {
    /// The server whose disk is replaced first.
    first: usize,
    /// The time for which the server is down.
    pause: Duration,
    is_restored: bool,
}

/// A fourth server lists the three others and itself, and is added with `reconfig`.
#[derive(Debug)]
struct Growth {
    /// The number of disks that have been replaced before.
    replaced: usize,
    /// Whether the fourth server is added as a participant, and not as an observer.
    votes: bool,
    is_restored: bool,
}

/// All other servers lose their disks, and the survivor's backup is restored on the survivor.
#[derive(Debug)]
struct Restore {
    /// Whether the survivor is an observer, beside three voters.
    is_observer: bool,
    /// Whether the others have restarted with empty disks before, and keep running.
    are_waiting: bool,
    /// Whether the survivor's own disk has been replaced earlier.
    was_replaced: bool,
}

/// The third voter is removed, and added again as an observer. All still list it as a participant.
#[derive(Debug)]
struct Demotion {
    /// Whether it restarts on an empty disk. Otherwise it keeps running.
    is_emptied: bool,
    /// Whether the server that gets the `reconfig` leads.
    asks_leader: bool,
    is_restored: bool,
}

pub(super) fn families() -> Vec<Family> {
    let mut replacements = Vec::new();
    let mut growths = Vec::new();
    let mut restores = Vec::new();
    let mut demotions = Vec::new();
    for is_restored in [false, true] {
        for first in 0..3 {
            let case = |pause| Replacements { first, pause, is_restored };
            replacements.extend([Duration::ZERO, SECOND].map(case));
        }
        for replaced in 0..=3 {
            growths.extend([false, true].map(|votes| Growth { replaced, votes, is_restored }));
        }
        for is_emptied in [false, true] {
            let case = |asks_leader| Demotion { is_emptied, asks_leader, is_restored };
            demotions.extend([false, true].map(case));
        }
    }
    for was_replaced in [true, false] {
        for is_observer in [false, true] {
            let case = |are_waiting| Restore { is_observer, are_waiting, was_replaced };
            restores.extend([false, true].map(case));
        }
    }
    vec![
        Family::new("servers_lose_disks", disasters(), |case| {
            run(case.fates.len(), case, lose_disks)
        }),
        Family::new("servers_replace_disks", replacements, |case| run(3, case, replace)),
        Family::new("servers_grow", growths, |case| run(4, case, grow)),
        Family::new("servers_restore", restores, |case| {
            run(3 + usize::from(case.is_observer), case, restore)
        }),
        Family::new("servers_become_observers", demotions, |case| run(3, case, demote)),
    ]
}

fn disasters() -> Vec<Disaster> {
    let mut all = Vec::new();
    for founders in 1..=3 {
        for first in Fate::combinations(founders) {
            for observers in Fate::combinations(0).into_iter().chain(Fate::combinations(1)) {
                let fates = [first.clone(), observers].concat();
                // A request matters only if all founders are empty.
                if first.iter().all(|fate| *fate == Fate::Empty) {
                    all.push(Disaster { founders, fates: fates.clone(), is_unasked: true });
                }
                all.push(Disaster { founders, fates, is_unasked: false });
            }
        }
    }
    all
}

/// Checks that a second cluster starts exactly where the manual says, that empty servers without a
/// quorum name the cause, and that the ensemble recovers if most founders have their data.
fn lose_disks(world: &mut World, case: &Disaster) -> Outcome {
    let Disaster { founders, ref fates, is_unasked } = *case;
    let all = 0..fates.len();
    world.configure(PRODUCTION, all.clone(), founders);
    let old = world.bootstrap(all.clone())?;
    for (at, fate) in fates.iter().enumerate() {
        world.cluster.machines[at].is_unasked = is_unasked;
        match fate {
            Fate::Kept => {}
            Fate::Down => world.stop(at..at + 1),
            Fate::Empty => world.empty(at..at + 1),
        }
    }
    // Let the last frames of the stopped processes arrive first. They would otherwise tell the new,
    // empty processes about the old cluster.
    world.run_for(SECOND)?;
    let emptied: Vec<usize> = all.clone().filter(|at| fates[*at] == Fate::Empty).collect();
    for &at in &emptied {
        world.start(at..at + 1);
    }
    let is_second = |world: &World, at: usize| {
        world.is_ready(at) && world.status(at).is_some_and(|status| status.lineage != old)
    };
    let second = world.run_until(LISTENED, |world| all.clone().find(|at| is_second(world, *at)))?;
    // A second cluster is expected if all founders are empty, and no process with data runs.
    let excuse = if is_unasked { None } else { Fate::excuse(fates, founders) };
    match (second, excuse) {
        (Some(_), Some(cause)) => return Ok(Some(cause)),
        (Some(_), None) => return Err("a second cluster has started".to_owned()),
        (None, Some(_)) => return Err("founders that know of no cluster do not start".to_owned()),
        (None, None) => {}
    }
    let kept = fates[..founders].iter().filter(|fate| **fate == Fate::Kept).count();
    // Without a running quorum, the empty servers cannot be added, and must say why.
    if kept * 2 <= founders {
        for at in emptied {
            world.check_wait(at, cause_of_wait(case, at))?;
        }
    }
    world.start(all.clone());
    let intact = fates[..founders].iter().filter(|fate| **fate != Fate::Empty).count();
    if intact * 2 > founders {
        world.wait_for_members(all, founders)?;
    }
    Ok(None)
}

/// Returns a part of the reason why the empty server `at` waits, while there is no quorum.
fn cause_of_wait(case: &Disaster, at: usize) -> &'static str {
    if at >= case.founders || case.fates.contains(&Fate::Kept) {
        "waiting to be added to the cluster, which needs a quorum"
    } else if case.is_unasked {
        "nobody has asked"
    } else {
        "start any founders that are down"
    }
}

/// Starts three servers, whose cluster has been restored or not.
fn begin(world: &mut World, is_restored: bool) -> Result<(), String> {
    world.configure(PRODUCTION, 0..3, 3);
    world.bootstrap(0..3)?;
    if is_restored { world.restore_in_place(0..3) } else { Ok(()) }
}

fn replace(world: &mut World, case: &Replacements) -> Outcome {
    begin(world, case.is_restored)?;
    for offset in 0..7 {
        world.replace_disk((case.first + offset) % 3, case.pause)?;
    }
    world.wait_for_members(0..3, 3)?;
    check_data(world, 3)
}

fn grow(world: &mut World, case: &Growth) -> Outcome {
    begin(world, case.is_restored)?;
    for at in 0..case.replaced {
        world.replace_disk(at, Duration::ZERO)?;
    }
    // Machine 3 is server 4, and lists four servers, all as participants.
    world.configure_one(3, PRODUCTION, 4, 4, 4);
    world.start(3..4);
    world.run_for(5 * SECOND)?;
    world.check_wait(3, "waiting to be added")?;
    world.add(0, &address(PRODUCTION, 4), 4, case.votes)?;
    world.wait_for_members(0..4, 3 + usize::from(case.votes))?;
    check_data(world, 4)
}

fn restore(world: &mut World, case: &Restore) -> Outcome {
    let servers = 3 + usize::from(case.is_observer);
    let survivor = servers - 1;
    world.configure(PRODUCTION, 0..servers, 3);
    let old = world.bootstrap(0..servers)?;
    if case.was_replaced {
        world.replace_disk(survivor, Duration::ZERO)?;
        world.wait_for_members(0..servers, 3)?;
    }
    world.empty(0..survivor);
    if case.are_waiting {
        world.start(0..survivor);
        world.run_for(LISTENED)?;
    }
    let backup = world.backup(survivor)?;
    world.restore(survivor, &backup)?;
    world.start(0..servers);
    // An observer on which a backup is restored becomes a voter, so all servers vote.
    world.wait_for_members(0..servers, servers)?;
    if world.required_status(0)?.predecessors != [old] {
        return Err("the backup is lost".to_owned());
    }
    check_data(world, servers)
}

fn demote(world: &mut World, case: &Demotion) -> Outcome {
    begin(world, case.is_restored)?;
    // Machine 0 gets the `reconfig`, which adds no server and removes server 3. Machine 0 or 1
    // leads.
    world.transfer_leader(usize::from(!case.asks_leader))?;
    world.reconfig(0, "", "3")?;
    if case.is_emptied {
        world.empty(2..3);
        world.start(2..3);
    }
    world.run_for(5 * SECOND)?;
    world.check_wait(2, "waiting to be added")?;
    world.add(0, &address(PRODUCTION, 3), 3, false)?;
    world.wait_for_members(0..3, 2)?;

    // Neither a restart of all servers nor a new disk gives it a vote.
    world.stop(0..3);
    world.start(0..3);
    world.wait_until_ready(0..3)?;
    world.replace_disk(2, Duration::ZERO)?;
    world.run_for(3 * SECOND)?;
    world.wait_for_members(0..3, 2)?;

    // Once it is a participant again, its vote survives a new disk.
    world.add(0, &address(PRODUCTION, 3), 3, true)?;
    world.wait_for_members(0..3, 3)?;
    world.replace_disk(2, Duration::ZERO)?;
    world.wait_for_members(0..3, 3).map(|()| None)
}

/// Checks that the first `servers` have the znode that `bootstrap` has written.
fn check_data(world: &World, servers: usize) -> Outcome {
    match (0..servers).find(|at| !world.has(*at, "/data")) {
        Some(at) => Err(format!("machine {at} lacks the data")),
        None => Ok(None),
    }
}

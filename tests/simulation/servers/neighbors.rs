//! The deployments of an ensemble beside another of its name, or beside copies of its servers.
//!
//! They check that production gives up no data, member or leader, and that no server of staging
//! gets into it (docs/design/identity.md, "Neighbors").
//!
//! *Production* has three servers, usually on the machines 0 to 2. *Staging* is a second ensemble
//! with the same cluster name, on the machines 3 to 5. Its server 3 is on machine 5.

use std::{ops::Range, time::Duration};

use super::{LISTENED, PRODUCTION, SECOND, World, address, id, run};
use crate::sim::{
    deployments::{Family, Outcome},
    runner::Runner as _,
};

/// Server 3 of staging gets the address that server 3 of production has had.
#[derive(Debug)]
struct Reuse {
    /// Whether production has removed that server, which is then only left in its configuration
    /// files. Otherwise the server is still a member, and is down.
    is_removed: bool,
    staging: Staging,
    /// Whether the other servers of production have had their disks replaced, and so have new ids.
    has_new_ids: bool,
}

/// The state of staging when its server gets that address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Staging {
    /// Three empty founders start.
    New,
    /// An ensemble of three runs, and its server moves to the address with its data.
    Running,
    /// The same for an ensemble of that one server.
    Single,
    /// A backup of production is restored on that server.
    Restored,
}

/// A backup of production is restored in staging, at addresses of its own.
#[derive(Debug)]
struct Drill {
    /// The number of production's disks that have been replaced.
    replaced: usize,
}

/// The disks of production's first `copies` servers are copied. The copies start at other
/// addresses, with the same configuration.
#[derive(Debug)]
struct Copies {
    /// The number of servers that are copied.
    copies: usize,
    /// Whether a copy that looks up the name of a copied server gets the address of that server's
    /// copy. Otherwise it gets that of the original.
    has_own_names: bool,
    /// The machine that leads production.
    leader: usize,
}

/// A copy takes over the address of a server that is down. The original then starts elsewhere.
#[derive(Debug)]
struct Return {
    /// The number of times that the original starts again. After one start, its store has counted
    /// as many boots as the copy, and after two it has counted more.
    starts: usize,
    does_copy_lead: bool,
}

pub(super) fn families() -> Vec<Family> {
    let mut reuses = Vec::new();
    for has_new_ids in [false, true] {
        for staging in [Staging::Restored, Staging::Running, Staging::New] {
            reuses.extend([false, true].map(|is_removed| Reuse {
                is_removed,
                staging,
                has_new_ids,
            }));
        }
        // `Single` needs a removed server. A sole voter with the number and the address of a
        // current member cannot be told from that member after it has lost its disk and founded a
        // second cluster.
        reuses.push(Reuse { is_removed: true, staging: Staging::Single, has_new_ids });
    }
    let mut copies = Vec::new();
    for count in 1..=3 {
        // Machine 0 is always copied, and machine 2 only if all three are.
        for leader in [0, 2] {
            let case = |has_own_names| Copies { copies: count, has_own_names, leader };
            copies.extend([true, false].map(case));
        }
    }
    let returns = (1..=2)
        .flat_map(|starts| [false, true].map(|does_copy_lead| Return { starts, does_copy_lead }));
    vec![
        Family::new("servers_reuse_addresses", reuses, |case| run(6, case, reuse)),
        Family::new("servers_drill", [0, 1, 3].map(|replaced| Drill { replaced }), |case| {
            run(6, case, drill)
        }),
        Family::new("servers_are_copied", copies, |case| run(3 + case.copies, case, copy)),
        Family::new("servers_return_to_their_copies", returns, |case| run(4, case, come_back)),
    ]
}

/// Checks that production is undisturbed. A new staging must wait and name the cause, and any other
/// must keep its own data.
fn reuse(world: &mut World, case: &Reuse) -> Outcome {
    world.configure(PRODUCTION, 0..3, 3);
    let production = world.bootstrap(0..3)?;
    if case.has_new_ids {
        (0..2).try_for_each(|at| world.replace_disk(at, Duration::ZERO))?;
    }
    let staging = if case.staging == Staging::Single { 5..6 } else { 3..6 };
    world.configure(STAGING, 3..6, 3);
    if case.staging == Staging::Single {
        let ensemble = &mut world.settings(5).ensemble;
        ensemble.voters = [id(3)].into();
        ensemble.addresses.retain(|server, _| *server == id(3));
    }
    let has_data = matches!(case.staging, Staging::Running | Staging::Single);
    if has_data {
        world.bootstrap(staging.clone())?;
        world.stop(staging.clone());
    } else if case.staging == Staging::Restored {
        let backup = world.backup(0)?;
        world.restore(5, &backup)?;
    }
    // Server 3 of production must not lead when it stops, so that the other two go on without an
    // election.
    world.transfer_leader(0)?;
    world.stop(2..3);
    if case.is_removed {
        // Through machine 0, add no server and remove server 3.
        world.reconfig(0, "", "3")?;
    }
    world.write(0, "/acknowledged")?;

    world.settings(5).address = address(PRODUCTION, 3);
    for at in staging.clone() {
        world.settings(at).ensemble.addresses.insert(id(3), address(PRODUCTION, 3));
    }
    world.start(staging.clone());
    world.watch(0..2, LISTENED)?;
    if let Some(at) =
        staging.clone().find(|at| world.status(*at).is_some_and(|own| own.lineage == production))
    {
        return Err(format!("machine {at} of staging has joined production"));
    }
    if case.staging == Staging::New {
        world.check_wait(5, "no configured server answers for that cluster")?;
        return (3..5).try_for_each(|at| world.check_wait(at, "existing cluster")).map(|()| None);
    }
    world.wait_for_members(staging.clone(), staging.len())?;
    // A server that gives up its store continues under a new member id.
    if world.required_status(5)?.id != id(3) {
        return Err("the server of staging has given up its store".to_owned());
    }
    Ok(None)
}

/// Checks that the restored servers dial no address of production, although the backup has them.
fn drill(world: &mut World, case: &Drill) -> Outcome {
    world.configure(PRODUCTION, 0..3, 3);
    world.bootstrap(0..3)?;
    for at in (0..3).rev().take(case.replaced) {
        world.replace_disk(at, Duration::ZERO)?;
    }
    // Let the servers record the addresses of the new members, so that the backup has them.
    world.run_for(2 * SECOND)?;
    let backup = world.backup(0)?;
    world.write(0, "/acknowledged")?;
    world.configure(STAGING, 3..6, 3);
    world.restore(3, &backup)?;
    world.start(3..6);
    let call = world.run_until(2 * LISTENED, |world| {
        let servers = world.cluster.machines[3..].iter().filter_map(|machine| machine.server());
        let mut dialed = servers.flat_map(|server| server.dials.values());
        dialed.find(|address| address.starts_with(PRODUCTION)).cloned()
    })?;
    if let Some(address) = call {
        return Err(format!("the drill dials {address}"));
    }
    world.wait_for_members(3..6, 3)?;
    world.watch(0..3, SECOND).map(|()| None)
}

/// Checks that production is undisturbed while the copies run, and after they have stopped.
fn copy(world: &mut World, case: &Copies) -> Outcome {
    world.configure(PRODUCTION, 0..3, 3);
    world.bootstrap(0..3)?;
    world.transfer_leader(case.leader)?;
    for original in 0..case.copies {
        let at = 3 + original;
        world.copy_server(original, at);
        world.cluster.machines[at].is_duplicate = true;
        world.settings(at).address = address(STAGING, original + 1);
        if case.has_own_names {
            let name = |number| (address(PRODUCTION, number), address(STAGING, number));
            // `view` overrides DNS for one server.
            world.settings(at).view = (1..=case.copies).map(name).collect();
        }
    }
    world.write(0, "/acknowledged")?;
    world.start(3..3 + case.copies);
    world.watch(0..3, LISTENED)?;
    world.stop(3..3 + case.copies);
    world.watch(0..3, SECOND).map(|()| None)
}

/// Checks that the original on machine 3 waits, once its copy on machine 0 has taken its place.
fn come_back(world: &mut World, case: &Return) -> Outcome {
    world.configure(PRODUCTION, 1..4, 3);
    world.bootstrap(1..4)?;
    // Machine 0 takes the place of machine 3, as after the move of a disk.
    world.stop(3..4);
    world.copy_server(3, 0);
    world.start(0..1);
    world.wait_for_members(0..3, 3)?;
    // The copy is on machine 0, and another server on machine 1.
    world.transfer_leader(usize::from(!case.does_copy_lead))?;
    world.write(0, "/acknowledged")?;

    world.cluster.machines[3].is_duplicate = true;
    world.settings(3).address = address(STAGING, 3);
    for _ in 0..case.starts {
        world.start(3..4);
        world.watch(0..3, 3 * SECOND)?;
        // The server gets no responses, so it suspects that it is itself the copy, and says so.
        world.check_wait(3, "the answers go to the original")?;
        world.stop(3..4);
    }
    Ok(None)
}

impl World {
    /// Gives machine `to` the disk and the configuration of a server of production.
    fn copy_server(&mut self, from: usize, to: usize) {
        let number = self.settings(from).ensemble.server.as_u64() as usize;
        // Like its original, the copy lists three servers, all as voters.
        self.configure_one(to, PRODUCTION, number, 3, 3);
        let image = self.cluster.machines[from].disk.image();
        self.cluster.machines[to].replace_disk(image);
    }

    /// Runs for `time`, and fails if `servers` lose their readiness, leader, members or data.
    fn watch(&mut self, servers: Range<usize>, time: Duration) -> Result<(), String> {
        let before = self.required_status(servers.start)?;
        let is_intact = |world: &World, at: usize| {
            world.status(at).is_some_and(|now| {
                (now.lineage, now.term, now.leader) == (before.lineage, before.term, before.leader)
                    && now.members.keys().eq(before.members.keys())
                    && now.check_ready().is_ok()
            })
        };
        let harmed =
            self.run_until(time, |world| servers.clone().find(|at| !is_intact(world, *at)))?;
        match harmed.or_else(|| servers.clone().find(|at| !self.has(*at, "/acknowledged"))) {
            Some(at) => Err(format!("machine {at} of production is disturbed")),
            None => Ok(()),
        }
    }
}

const STAGING: &str = "staging";

//! Tests of self-healing, the probes and the worker, through the API of an application.
//!
//! Each test has three servers at the positions 0 to 2.

use std::time::Duration;

use testkit::length;

use super::{Conditions, World, run_numbered, voters, worker_of};
use crate::{
    base::{op::OpError, path::Path},
    client::{Completion, Error},
    core::{
        node::Waiting,
        recipes::State,
        request::{MembershipError, RequestError},
        wire::{Body, Frame},
    },
    driver::{Unhealthy, numbered},
    service::Service,
    sim::{packet::Payload, runner::Runner as _},
};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);
/// Three servers on short links that lose nothing.
const NEAR: Conditions = Conditions {
    servers: 3,
    delay: MILLISECOND,
    jitter: MILLISECOND,
    loss_ppm: 0,
    duplicate_ppm: 0,
    message_bytes_max: 1_200,
    commit_latency: MILLISECOND,
    uses_files: false,
};

fn healthy(conditions: Conditions) -> World {
    let mut world = World::new(0, conditions);
    world.start_all().unwrap();
    world.settle().unwrap();
    world
}

fn finish<T>(world: &mut World, mut call: Completion<T>) -> Result<T, Error> {
    world.wait("the call completes", |_| call.try_take()).unwrap()
}

fn follower(world: &World) -> usize {
    (world.leader().unwrap() + 1) % world.size
}

#[test]
#[ignore = "slow"]
fn servers_heal_after_random_faults_and_a_seed_repeats() {
    let seeds = length::pick(4, 100);
    let run = |seed| run_numbered(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let messages: Vec<u64> = (0..seeds).map(run).collect();
    // A run returns its number of messages, which differs if the simulation is not deterministic.
    assert_eq!(run(0), messages[0]);
}

/// The log of the restarted server has an entry that asks the members to compare their states. The
/// server responds to that entry while it opens its store. The simulator fails the run if the
/// response is addressed to the new member id of server 3, instead of its number.
#[test]
#[ignore = "slow"]
fn a_restarted_server_addresses_its_first_messages_by_number() {
    let mut world = healthy(NEAR);
    world.replace_disk(2).unwrap();
    world.settle().unwrap();
    // Long enough for the members to compare their states.
    world.run_for(25 * SECOND).unwrap();
    world.restart(1).unwrap();
    world.settle().unwrap();
}

#[test]
#[ignore = "slow"]
fn a_server_with_an_empty_disk_votes_again_under_a_new_id_and_keeps_its_handles() {
    for uses_files in [false, true] {
        let mut world = healthy(Conditions { uses_files, ..NEAR });
        let mut ids = vec![world.cluster.machines[2].id];
        for _ in 0..2 {
            world.replace_disk(2).unwrap();
            // A handle that is taken before the server has its new id must go on working.
            let write =
                Service::new(world.cluster.machines[2].host().unwrap().client()).put("/early", "x");
            finish(&mut world, write).unwrap();
            world.settle().unwrap();
            let id = world.cluster.machines[2].status().unwrap().id;
            assert!(numbered::server(id) == 3 && !ids.contains(&id), "{id}");
            // The host keeps the server's number as its own id.
            assert_eq!(world.cluster.machines[2].host().unwrap().id(), ids[0]);
            ids.push(id);
        }
        world.restart(2).unwrap();
        world.settle().unwrap();
        assert_eq!(
            world.cluster.machines[2].status().unwrap().id,
            ids[2],
            "a restart keeps the id"
        );
    }
}

#[test]
fn servers_that_have_lost_a_majority_of_their_disks_wait_for_a_restore() {
    let mut world = healthy(NEAR);
    world.cluster.machines[1].lose_disk();
    world.replace_disk(2).unwrap();
    world.start(1).unwrap();
    world.run_for(15 * SECOND).unwrap();
    assert_eq!(world.leader(), None);
    let health = world.cluster.machines[1].probes().unwrap().health();
    // The empty server waits for a leader to add it, and an orchestrator must not restart it.
    assert!(matches!(
        health.check_ready(),
        Err(Unhealthy::Waiting { cause: Waiting::Admission, .. })
    ));
    assert_eq!(health.alive, Ok(()));
}

#[test]
#[ignore = "slow"]
fn a_cluster_that_is_restored_on_one_server_is_rebuilt() {
    let mut world = healthy(NEAR);
    world.restore().unwrap();
    world.settle().unwrap();
    let status = world.cluster.machines[0].status().unwrap();
    // The predecessor is the cluster of the backup. All servers vote under their first ids again.
    assert_eq!(status.predecessors.len(), 1);
    assert!(voters(&status).into_iter().eq(world.servers().iter().map(|server| server.id)));
}

/// A greeting lists the earlier boots of its store. A peer may have recorded one of them, and would
/// reject the store as rolled back if that boot were missing.
#[test]
#[ignore = "slow"]
fn a_founder_that_joins_a_restored_cluster_remembers_its_earlier_boots() {
    let mut world = healthy(Conditions { delay: 150 * MILLISECOND, ..NEAR });
    let backup = world.lose_cluster();
    // The second server boots twice as an empty founder, before the third restores the backup.
    world.start(1).unwrap();
    world.run_for(SECOND).unwrap();
    let first_boot = world.cluster.machines[1].status().unwrap().incarnation.boot;
    world.restart(1).unwrap();
    world.start_from(2, backup).unwrap();
    world.cluster.network.recording = Some(Vec::new());
    let greeting_of_joiner = |world: &mut World| {
        let sent = world.cluster.network.recording.iter().flatten();
        let messages = sent.filter_map(|(_, payload)| match payload {
            Payload::Frame { message, .. } => Some(&message.bytes),
            _ => None,
        });
        let mut frames = messages.filter_map(|bytes| Frame::decode(bytes, usize::MAX).ok());
        frames.find_map(|frame| match frame.body {
            Body::Hello(hello) if !hello.founder => Some(hello),
            _ => None,
        })
    };
    let hello = world.wait("the second server joins", greeting_of_joiner).unwrap();
    assert!(hello.opening.before.earlier.contains(&first_boot));
}

#[test]
fn a_removed_server_keeps_its_data_and_is_not_added_again() {
    let mut world = healthy(NEAR);
    let at = follower(&world);
    let client = world.cluster.machines[world.leader().unwrap()].host().unwrap().client();
    let probes = world.cluster.machines[at].probes().unwrap();
    let _removal = client.remove(world.cluster.machines[at].id);
    // The simulator reports a member that stops as an error of the run.
    let ended = world.run_for(10 * SECOND).unwrap_err();
    assert!(ended.contains("was removed"), "{ended}");
    assert!(matches!(probes.health().check_alive(), Err(Unhealthy::Stopped(_))));
    world.replace_disk(at).unwrap();
    world.run_for(10 * SECOND).unwrap();
    let status = finish(&mut world, client.status()).unwrap();
    assert_eq!(status.members.len(), 2);
    let warnings =
        world.cluster.machines[world.leader().unwrap()].probes().unwrap().health().warnings;
    assert!(warnings[0].contains("the configuration lists members 1, 2 and 3"), "{warnings:?}");
}

#[test]
#[ignore = "slow"]
fn a_promotion_waits_for_its_learner() {
    let mut world = healthy(NEAR);
    let at = follower(&world);
    let id = world.cluster.machines[at].id;
    let client = world.cluster.machines[world.leader().unwrap()].host().unwrap().client();
    finish(&mut world, client.demote(id)).unwrap();
    world.cluster.machines[at].crash();
    world.run_for(3 * SECOND).unwrap();
    let refusal = finish(&mut world, client.promote_when_ready(id, SECOND)).unwrap_err();
    let Error::Request(RequestError::Membership(refusal)) = refusal else { panic!("{refusal}") };
    assert!(matches!(refusal, MembershipError::NotCaughtUp { .. }), "{refusal}");
    // The request timeout is 10 s.
    let promotion = client.promote_when_ready(id, 60 * SECOND);
    world.run_for(12 * SECOND).unwrap();
    assert!(!promotion.is_done(), "it outlasts the request timeout");
    world.start(at).unwrap();
    finish(&mut world, promotion).unwrap();
    assert!(voters(&finish(&mut world, client.status()).unwrap()).contains(&id));
}

#[test]
fn one_voter_at_a_time_may_stop_and_only_with_a_quorum_left() {
    let mut world = healthy(NEAR);
    let leader = world.leader().unwrap();
    let at = follower(&world);
    assert_eq!(world.may_stop(at).unwrap(), Ok(()));
    let refusal = world.may_stop(leader).unwrap().unwrap_err();
    assert!(refusal.contains(&format!("member {} has permission", at + 1)), "{refusal}");
    world.restart(at).unwrap();
    world.settle().unwrap();

    // The leader still counts a voter that has only just crashed as synced, so the refusals below
    // cannot rest on the leader's status alone.
    world.cluster.machines[at].crash();
    // The positions add up to 3, so the second asker is the other follower.
    for asker in [leader, 3 - leader - at] {
        let refusal = world.may_stop(asker).unwrap().unwrap_err();
        assert!(refusal.contains(&format!("start member {} first", at + 1)), "{refusal}");
    }
    world.start(at).unwrap();
    assert_eq!(world.may_stop(leader).unwrap(), Ok(()), "the permission was released");
}

#[test]
#[ignore = "slow"]
fn asking_again_renews_the_permission_to_stop() {
    let mut world = healthy(NEAR);
    assert_eq!(world.may_stop(0).unwrap(), Ok(()));
    world.run_for(55 * SECOND).unwrap();
    assert_eq!(world.may_stop(0).unwrap(), Ok(()));
    // The first permission would have expired by now.
    world.run_for(10 * SECOND).unwrap();
    assert!(world.may_stop(1).unwrap().is_err());
}

#[test]
fn a_server_that_is_being_healed_needs_the_permission_to_stop() {
    let mut world = healthy(Conditions { delay: 50 * MILLISECOND, ..NEAR });
    let at = follower(&world);
    world.replace_disk(at).unwrap();
    let has_new_id = |world: &mut World| {
        let server = &world.cluster.machines[at];
        server.status().filter(|status| status.id != server.id).map(drop)
    };
    world.wait("it takes a new id", has_new_id).unwrap();
    // Whether or not the request is granted, exactly one of the two servers may stop.
    let is_granted = world.may_stop(at).unwrap().is_ok();
    world.settle().unwrap();
    assert_eq!(world.may_stop((at + 1) % 3).unwrap().is_ok(), !is_granted);
}

#[test]
fn a_delayed_release_does_not_end_a_later_permission_to_stop() {
    let mut world = World::new(0, NEAR);
    world.start_all().unwrap();
    // Wait for the bootstrap without `settle`, which would call the health probes.
    world.run_for(6 * SECOND).unwrap();
    let at = follower(&world);
    // If the probe of a ready server began to release the permission, the isolation would delay
    // that release until after the grant below.
    world.isolate(Some(world.cluster.machines[at].id));
    assert_eq!(world.cluster.machines[at].probes().unwrap().health().ready, Ok(()));
    world.run_for(10 * MILLISECOND).unwrap();
    world.isolate(None);
    assert_eq!(world.may_stop(at).unwrap(), Ok(()));
    world.run_for(2 * SECOND).unwrap();
    assert!(world.may_stop((at + 1) % 3).unwrap().is_err());
}

#[test]
fn a_host_is_not_ready_without_a_leader_and_not_alive_without_turns() {
    let mut world = healthy(NEAR);
    let probes = world.cluster.machines[0].probes().unwrap();
    world.isolate(Some(world.cluster.machines[0].id));
    world.run_for(3 * SECOND).unwrap();
    assert!(probes.health().alive.is_ok() && probes.health().ready.is_err());
    // A host counts as unresponsive once its next turn is overdue by 1 s.
    world.cluster.pause(world.cluster.machines[0].id, 3 * SECOND);
    world.run_for(2 * SECOND).unwrap();
    assert_eq!(probes.health().check_alive(), Err(Unhealthy::Unresponsive));
    world.isolate(None);
    world.settle().unwrap();
    world.cluster.machines[0].crash();
    assert!(matches!(probes.health().check_alive(), Err(Unhealthy::Stopped(_))));
}

#[test]
#[ignore = "slow"]
fn a_worker_keeps_its_lock_and_its_watch_while_each_server_fails_in_turn() {
    let lossy =
        Conditions { delay: 40 * MILLISECOND, loss_ppm: 20_000, duplicate_ppm: 50_000, ..NEAR };
    let mut world = healthy(lossy);
    let client = worker_of(&world.cluster);
    let service = Service::new(client.clone());
    let session = finish(&mut world, client.open_session(10 * SECOND)).unwrap();
    let mut acquire = session.lock(&"/lock".parse().unwrap());
    let lock = world.wait("the lock is held", |_| acquire.try_take()).unwrap().unwrap();
    let followed = finish(&mut world, service.follow("/large")).unwrap();
    for at in 0..3 {
        world.cluster.machines[at].crash();
        // The value takes hundreds of datagrams.
        let value = vec![at as u8; 300_000];
        world.run_for(5 * SECOND).unwrap();
        finish(&mut world, service.put("/large", value.clone())).unwrap();
        let has_value = |_: &mut World| followed.latest().filter(|latest| *latest == value);
        world.wait("the watch has the value", has_value).unwrap();
        world.start(at).unwrap();
        world.settle().unwrap();
        assert!(matches!(lock.state(), State::Held { .. }), "{:?}", lock.state());
    }
}

#[test]
fn a_worker_has_only_the_identities_that_the_application_gives_it() {
    let mut world = healthy(NEAR);
    let client = worker_of(&world.cluster);
    // Only a superuser may remove a member, and this simulation gives its worker no identity.
    let removal = client.remove(world.cluster.machines[0].id);
    let refusal = finish(&mut world, removal).unwrap_err();
    assert!(matches!(refusal.op(), Some(OpError::NoAuth { path, .. }) if *path == Path::root()));
}

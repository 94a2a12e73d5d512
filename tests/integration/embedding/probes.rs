//! Readiness, the permission to stop, the numbers of servers, and the end of a session.
//!
//! The permission lasts a minute, or until its holder has restarted. A voter whose disk hangs
//! cannot record a permission. Once the disk has hung for 5 s, the voter may stop if the others are
//! a quorum, and then takes no part for a minute. Here a disk counts as hanging only from its next
//! write, which the first, refused request makes.

use fixtures::world::{World, numbers};
use quorate::{
    Consistency, Path, client::LeaseState, error::Detach, status::NotReady, tree::CreateMode,
};

use super::SECOND;

#[test]
fn a_rolling_restart_needs_no_readiness_probe() {
    let mut world = World::ready();
    for number in numbers() {
        world.may_stop(number).unwrap();
        world.run_for(3 * SECOND);
        let other = numbers().into_iter().find(|other| *other != number).unwrap();
        assert!(world.may_stop(other).unwrap_err().contains("has permission"));
        world.start(number);
        world.await_ready();
        world.run_for(SECOND / 4);
    }
}

#[test]
fn a_request_that_has_failed_leaves_no_permission_behind() {
    let mut world = World::ready();
    let [_, first, second] = world.roles();
    world.servers.values_mut().for_each(|server| server.is_disk_hung = true);
    world.may_stop(first).unwrap_err();
    // The write of the refused request may still commit once the disks have recovered.
    world.run_for(15 * SECOND);
    world.servers.values_mut().for_each(|server| server.is_disk_hung = false);
    world.run_for(4 * SECOND);
    world.may_stop(second).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_voter_whose_disk_hangs_may_stop_and_is_then_not_counted() {
    // The disk of the leader hangs, and then that of a follower.
    for hung in [0, 1] {
        let mut world = World::ready();
        let roles = world.roles();
        let (hung, healthy) = (roles[hung], roles[2]);
        world.server(hung).is_disk_hung = true;
        let refusal = world.may_stop(hung).unwrap_err();
        // The refusal must blame the disk, and must not advise the operator to start a voter.
        assert!(refusal.contains("disk") && !refusal.contains("start"), "{refusal}");
        world.may_stop(hung).unwrap();
        world.server(hung).is_disk_hung = false;
        // The first voter takes no part although its disk has recovered, so no other may stop.
        world.run_for(5 * SECOND);
        world.may_stop(healthy).unwrap_err();
        // The voter has not stopped after all, and takes part again after the minute.
        world.run_for(60 * SECOND);
        world.may_stop(healthy).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn a_voter_whose_disk_hangs_does_not_count_on_one_that_may_stop() {
    // The leader has the permission, and then a follower.
    for holder in [0, 1] {
        let mut world = World::ready();
        let roles = world.roles();
        world.may_stop(roles[holder]).unwrap();
        world.server(roles[2]).is_disk_hung = true;
        // The first request makes the disk hang. The second is refused because the holder of the
        // permission does not count towards the remaining quorum.
        for _ in 0..2 {
            world.may_stop(roles[2]).unwrap_err();
        }
    }
}

#[test]
#[ignore = "slow"]
fn asking_again_does_not_keep_a_voter_out_whose_disk_has_recovered() {
    let mut world = World::ready();
    let [_, hung, _] = world.roles();
    world.server(hung).is_disk_hung = true;
    world.may_stop(hung).unwrap_err();
    world.may_stop(hung).unwrap();
    world.server(hung).is_disk_hung = false;
    // This request falls within the minute, and must not extend it.
    world.run_for(45 * SECOND);
    assert!(world.may_stop(hung).unwrap_err().contains("takes no part for"));
    world.run_for(20 * SECOND);
    world.status(hung).check_ready().unwrap();
}

#[test]
fn a_voter_whose_disk_hangs_may_not_stop_without_a_quorum() {
    let mut world = World::ready();
    let [_, hung, down] = world.roles();
    world.server(hung).is_disk_hung = true;
    world.may_stop(hung).unwrap_err();
    world.servers.remove(&down);
    world.may_stop(hung).unwrap_err();
}

#[test]
fn no_member_is_ready_while_no_write_commits() {
    let mut world = World::ready();
    let [leader, ..] = world.roles();
    // Heartbeats still pass, but the message with the write does not.
    world.drops_above = Some(65_000);
    let _write = world.client(leader).set(&Path::root(), vec![1; 100_000], None);
    world.run_for(10 * SECOND);
    for number in numbers() {
        let cause = world.status(number).check_ready().unwrap_err();
        assert!(matches!(cause, NotReady::Unconfirmed { stalled_bytes: Some(100_000..), .. }));
        let text = world.server(number).probes.health().ready.unwrap_err();
        // The text names the option to set, and the size of the entry, a little over 100,000 bytes.
        assert!(text.contains("frame_bytes_max") && text.contains("has 1000"), "{text}");
    }
    world.drops_above = None;
    let start = world.now();
    world.await_ready();
    assert!(world.now() - start < SECOND);
}

#[test]
fn a_server_that_has_healed_is_found_by_its_number() {
    let mut world = World::ready();
    let [leader, healed, _] = world.roles();
    // The server restarts without its store.
    world.stores.remove(&healed);
    world.start(healed);
    world.until(|world| world.status(healed).id != healed);
    world.await_ready();
    let member = world.status(healed).id;
    let worker = world.start_worker("worker");
    for status in [world.status(leader), world.finish(worker.status()).unwrap()] {
        assert_eq!(
            (status.member_id(healed), status.server_number(member)),
            (Some(member), healed)
        );
        assert_eq!(status.member_id(leader), Some(leader));
    }
    // `remove` takes a member id, and the server's number is only that of its former member.
    world.finish(world.client(leader).remove(healed)).unwrap_err();
    world.finish(world.client(leader).remove(member)).unwrap();
    assert_eq!(world.status(leader).member_id(healed), None);
}

#[test]
fn a_session_whose_host_is_gone_says_so_in_every_way() {
    let mut world = World::ready();
    let [_, follower, _] = world.roles();
    let clients = [world.client(follower), world.start_worker("worker")];
    let handles = clients.map(|client| {
        let session = world.finish(client.open_session(10 * SECOND)).unwrap();
        let lease = world.finish(session.grant_lease(10 * SECOND)).unwrap();
        let lock = quorate::Service::new(client).lock(format!("/lock-{}", session.id()));
        (world.finish(lock.acquire()).unwrap(), lease, session)
    });
    world.servers.remove(&follower);
    world.workers.clear();
    for (guard, lease, session) in handles {
        assert_eq!(session.over(), Some(Detach::NodeEnded));
        assert_eq!([session.state(), lease.state()], [LeaseState::Lost; 2]);
        assert_eq!(guard.term().state(), LeaseState::Lost);
        assert_eq!(session.states().blocking().last(), Some(LeaseState::Lost));
        let mut write = session.create(&"/a".parse().unwrap(), "", CreateMode::Ephemeral);
        assert!(matches!(write.try_take(), Some(Err(quorate::Error::Closed { .. }))));
    }
}

#[test]
fn a_close_waits_for_the_reads_before_it() {
    let mut world = World::ready();
    let clients = numbers().map(|number| world.client(number));
    for client in clients.into_iter().chain([world.start_worker("worker")]) {
        let session = world.finish(client.open_session(10 * SECOND)).unwrap();
        let write = session.set(&Path::root(), "new", None);
        let kinds = [Consistency::Linearizable, Consistency::Local, Consistency::Linearizable];
        let reads = kinds.map(|kind| session.get(&Path::root(), kind));
        let start = world.now();
        world.finish(session.close()).unwrap();
        assert!(world.now() - start < SECOND / 2);
        world.finish(write).unwrap();
        for read in reads {
            assert_eq!(world.finish(read).unwrap().0, "new");
        }
    }
}

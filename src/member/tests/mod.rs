//! Tests of instances on loopback that bootstrap or join a cluster, lose their disks, and leave.
//!
//! These are real `Member`s with threads, sockets and directories. `addresses` reserves free ports,
//! and `until` polls a condition until it yields a value, or fails with its description after
//! `DEADLINE`. `NEVER` is a time that no test reaches. The text of an `expect` says why the call
//! must succeed. An *heir* is a member that can take over a vote.
#![expect(clippy::disallowed_methods, reason = "real instances need real time")]

pub(super) mod anchored;
mod endings;
mod founding;
mod names;
mod panics;
mod readiness;
#[cfg(target_os = "linux")]
mod reclaiming;
mod recovery;
mod secrets;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use tempfile::TempDir;
use testkit::{
    ports::addresses,
    wait::{DEADLINE, NEVER, until_ok, until_some as until},
};

use super::*;
use crate::{
    ClusterId, Config, NodeId,
    base::op::CreateMode,
    core::request::Consistency,
    driver::{Host, Inbox},
};

/// The options that the instances of one cluster share, and the parent of their directories.
struct World {
    data: TempDir,
    founders: Vec<String>,
    /// Whether founders may skip listening for an existing cluster, which saves time.
    is_new: bool,
}

impl World {
    fn new(founders: &[String]) -> Self {
        let data = TempDir::new().expect("a directory");
        Self { data, founders: founders.to_vec(), is_new: true }
    }

    /// Returns the options of an instance with the subdirectory `dir` and the address `listen`.
    fn builder(&self, dir: &str, listen: &str) -> Builder {
        Member::builder("tests")
            .data(self.data.path().join(dir))
            .listen(listen)
            .founders(&self.founders)
            .found_at_once(self.is_new)
            .configure(patient)
    }

    fn start(&self, dir: &str, listen: &str) -> Member {
        asked(self.builder(dir, listen))
    }
}

/// Starts an instance, and asks it to found a cluster.
fn asked(builder: Builder) -> Member {
    let member = builder.start().expect("the options are right");
    member.found();
    member
}

/// Sets timeouts that a busy machine does not reach: 2 s for elections, and 60 s for requests.
fn patient(config: crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder {
    config.election_ticks(40).limits(crate::base::config::Limits {
        request_ticks_max: 1_200,
        ..crate::base::config::Limits::default()
    })
}

/// Waits until all `members` are ready.
fn ready(members: &[&Member]) {
    for (at, member) in members.iter().enumerate() {
        until_ok(&format!("{at} is ready"), || member.health().ready);
    }
}

/// Returns the number of voters, and of all members.
fn members(member: &Member) -> (usize, usize) {
    let status = member.client().status().wait().expect("it runs");
    (status.members.values().filter(|it| it.voter).count(), status.members.len())
}

#[test]
fn three_found_a_cluster_and_an_empty_disk_gets_its_vote_back() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let mut all: Vec<Member> = at.iter().map(|it| world.start(it, it)).collect();
    let path = "/a".parse().expect("a path");
    // The write waits until the cluster exists.
    all[0].client().create(&path, "1", CreateMode::Persistent).wait().expect("founded in time");
    ready(&all.iter().collect::<Vec<_>>());
    all.remove(2).stop().expect("it runs");
    // Restart it with the same options and an empty disk.
    all.push(world.start("lost", &at[2]));
    until("it votes", || {
        let status = all[2].client().status().wait().ok()?;
        // With `found_at_once`, it first bootstraps under its old id, until it meets the others.
        let is_voter = status.belongs && status.members.get(&status.id)?.voter;
        (is_voter && members(&all[0]) == (3, 3)).then_some(())
    });
    let read = all[2].client().get(&path, Consistency::Linearizable).wait().expect("it is there");
    assert_eq!(&read.0[..], b"1");
}

#[test]
fn an_instance_joins_and_leaves_and_a_voter_stays_until_it_has_an_heir() {
    let at: [String; 4] = addresses();
    let world = World::new(&at[..1]);
    let first = world.start("1", &at[0]);
    let (second, third) = (world.start("2", &at[1]), world.start("3", &at[2]));
    ready(&[&first, &second, &third]);
    assert_eq!(members(&first), (1, 3));
    third.leave(DEADLINE).expect("it has no vote");
    until("two are left", || (members(&first) == (1, 2)).then_some(()));
    // It returns with its old directory, and joins as a new member.
    let third = world.start("3", &at[2]);
    ready(&[&third]);
    third.stop().expect("it runs");
    // The leader hands its vote and then the leadership to the other running member, and leaves.
    let left = first.leave(DEADLINE);
    assert!(left.is_ok(), "it has an heir: {:?}", second.client().status().wait());
    until("one votes", || (members(&second).0 == 1).then_some(()));
    assert!(first.leave(Duration::ZERO).is_ok(), "a repeated call has the same result");
    // The last voter has no heir. It stops all the same, so a repeated call fails without waiting.
    assert!(matches!(second.leave(Duration::from_secs(1)), Err(MemberError::StillNeeded)));
    assert!(matches!(second.leave(Duration::MAX), Err(MemberError::StillNeeded)), "it has stopped");
}

#[test]
fn a_promotion_that_would_be_undone_is_refused_and_a_sole_voter_is_a_warning() {
    let at: [String; 2] = addresses();
    let world = World::new(&at[..1]);
    let first = world.start("1", &at[0]);
    ready(&[&first]);
    assert_eq!(first.health().warnings, [""; 0]);
    let second = world.start("2", &at[1]);
    ready(&[&second]);
    let learner = second.client().status().wait().expect("it runs").id;
    let refused = Err(crate::core::request::SubmitError::FoundersVote.into());
    for member in [&first, &second] {
        assert_eq!(member.client().promote_when_ready(learner, DEADLINE).wait(), refused);
        assert_eq!(member.client().demote(learner).wait(), refused);
        until("it warns", || {
            member.health().warnings.into_iter().find(|it| it.contains("the only voter"))
        });
    }
    assert_eq!(members(&first), (1, 2));
}

#[test]
fn members_find_each_other_at_new_addresses_by_one_that_stayed() {
    let at: [String; 5] = addresses();
    let world = World::new(&at[..3]);
    let all = [0, 1, 2].map(|n| world.start(&n.to_string(), &at[n]));
    ready(&all.each_ref());
    let path = "/a".parse().expect("a path");
    all[1].client().create(&path, "1", CreateMode::Persistent).wait().expect("all is well");
    for member in all {
        member.stop().expect("it runs");
    }
    // The directories 0, 1 and 2 restart at the addresses 0, 3 and 4.
    // Only the first keeps its address, so the other two can find each other only through it.
    let all = [0, 3, 4].map(|n| world.start(&(n % 3 + n / 3).to_string(), &at[n]));
    ready(&all.each_ref());
    assert_eq!(members(&all[2]), (3, 3));
    all[2].client().set(&path, "2", Some(0)).wait().expect("it is there");
}

#[test]
fn each_mistake_is_reported_with_its_remedy_and_does_no_harm() {
    let at: [String; 4] = addresses();
    let world = World::new(&at[..2]);
    let waits_for = |member: &Member, what: &str| {
        until(what, || member.waiting().filter(|it| it.contains(what)))
    };
    let first = world.start("1", &at[0]);
    waits_for(&first, &at[1]);
    // This instance lists a third founder, which never starts.
    let other = World::new(&at[..3]);
    let differs = other.start("2", &at[1]);
    waits_for(&first, "lists different founders");
    waits_for(&differs, &at[2]);
    let status = first.client().status().wait().expect("it answers without a cluster, too");
    assert!(status.waiting.is_some_and(|it| it.to_string().contains("different founders")));
    drop(differs);
    let stranger = Member::builder("other").data(other.data.path().join("x")).listen(&at[1]);
    let stranger = stranger.founders([&at[1]]).start().expect("another cluster");
    waits_for(&first, "another cluster");
    drop(stranger);
    let second = world.start("2", &at[1]);
    ready(&[&first, &second]);
    let start = |dir: &str, listen: &str| world.builder(dir, listen).start().map(drop);
    assert!(matches!(start("1", &at[2]), Err(MemberError::Store(_))), "its directory is in use");
    assert!(matches!(start("3", &at[0]), Err(MemberError::Transport(_))), "its port is taken");
    assert!(matches!(start("3", "nowhere"), Err(MemberError::Place { .. })));
    let alone = other.builder("alone", &at[3]).founders([&at[3]]).found_at_once(true);
    let alone = alone.start().expect("a cluster of its own");
    until("it is ready", || {
        assert!(alone.waiting().is_none_or(|why| !why.contains("listening for an existing")));
        alone.health().ready.ok()
    });
    let nobody = Member::builder("tests").data("x").listen("127.0.0.1:0").start();
    assert!(matches!(nobody.map(drop), Err(MemberError::NobodyNamed)));
    ready(&[&first, &second]);
}

/// `may_stop` gives one voter at a time the permission to stop, so that a quorum remains.
#[test]
fn one_of_three_that_ask_together_may_stop() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let [first, second] = [&at[0], &at[1]].map(|address| world.start(address, address));
    assert!(first.waiting().is_some() && second.waiting().is_some(), "a founder is missing");
    let all = [first, second, world.start(&at[2], &at[2])];
    ready(&all.each_ref());
    let asked = until("one has permission", || {
        let asked = all.each_ref().map(Member::may_stop);
        asked.iter().any(Result::is_ok).then_some(asked)
    });
    let may: Vec<_> = (0..3).filter(|it| asked[*it].is_ok()).collect();
    assert_eq!(may.len(), 1, "{asked:?}");
    until_ok("it keeps its permission", || all[may[0]].may_stop());
    let mut all = Vec::from(all);
    // With one member down, neither of the others may stop, even if it had permission.
    let other = all.remove((may[0] + 1) % 3);
    other.stop().expect("it runs");
    until("a majority would be lost", || all.iter().all(|it| it.may_stop().is_err()).then_some(()));
}

#[test]
fn concurrent_callers_on_one_member_all_get_its_permission() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let all = at.each_ref().map(|address| world.start(address, address));
    ready(&all.each_ref());
    let start = std::sync::Barrier::new(8);
    let ask = || {
        start.wait();
        all[0].may_stop()
    };
    until("it has permission", || {
        let answers = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(ask)).map(|caller| caller.join().unwrap())
        });
        answers.iter().all(Result::is_ok).then_some(())
    });
    assert!(all[1].may_stop().is_err(), "the first has the permission");
}

#[test]
fn messages_name_peers_by_address() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let [first, second, third] = at.each_ref().map(|address| world.start(address, address));
    ready(&[&first, &second, &third]);
    let ids = first.client().status().wait().expect("it runs").members.into_keys();
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    let assert_names = |message: String, named: &[String]| {
        assert!(named.iter().all(|address| message.contains(address)), "{message}");
        assert!(!ids.iter().any(|id| message.contains(id)), "{message}");
    };
    until_ok("the second has permission", || second.may_stop());
    let refusal = || first.may_stop().expect_err("it must not stop");
    let has_permission = |reason: &String| reason.contains("has permission");
    assert_names(until("the refusal", || Some(refusal()).filter(has_permission)), &at[1..2]);
    drop((second, third));
    let is_about_voters = |reason: &String| reason.contains("no leader can be elected without");
    assert_names(until("it waits", || first.waiting().filter(is_about_voters)), &at[1..]);
    // On a busy machine, the member may not answer in time. That reason names no peer.
    let is_response = |reason: &String| *reason != Unhealthy::Unresponsive.to_string();
    let not_ready = || first.health().ready.expect_err("it is alone");
    assert_names(until("a response", || Some(not_ready()).filter(is_response)), &at[1..]);
    assert_names(until("a response", || Some(refusal()).filter(is_response)), &at[1..]);
}

#[test]
fn the_controller_sleeps_while_idle_and_wakes_when_it_is_needed() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let [first, second, third] = at.each_ref().map(|it| world.start(it, it));
    let rests = || first.controller.lock().is_idle(None);
    ready(&[&first, &second, &third]);
    // A request can coincide with a periodic turn, or time out on a busy machine.
    until("three requests in a row wake it", || {
        let is_woken = |_| {
            until("it rests", || rests().then_some(()));
            // Let it fall asleep. Its next periodic turn is up to 2 s away.
            thread::sleep(Duration::from_millis(400));
            first.may_stop().is_ok()
        };
        (0..3).all(is_woken).then_some(())
    });
    // With a status, `is_idle` also requires that nothing relevant has changed since that status.
    let before = first.client().status().wait().expect("it runs");
    drop((second, third));
    until("it says that it is alone", || first.waiting());
    assert!(!rests() && !first.controller.lock().is_idle(Some(&before)));
}

#[test]
fn the_next_one_may_stop_once_the_one_before_is_back() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let mut all = Vec::from(at.each_ref().map(|it| world.start(it, it)));
    ready(&all.iter().collect::<Vec<_>>());
    for place in &at {
        until_ok("it may stop", || {
            let decision = all[0].may_stop();
            let is_taken = decision.as_ref().is_err_and(|why| why.contains("has permission"));
            assert!(!is_taken, "the last permission was left to expire");
            decision
        });
        all.remove(0).stop().expect("it runs");
        all.push(world.start(place, place));
        ready(&[&all[2]]);
        // A restarted member releases the permission that it had before its stop. The next member
        // may ask only after that.
        let released = all[2].probes.permission.released();
        all[2].client().block_on_timeout(Some(DEADLINE), released).expect("the release ends");
    }
}

/// Follows the procedure in docs/operating.md, "Backups".
#[test]
fn instances_restore_the_backup_of_a_survivor_without_a_quorum() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let mut all = Vec::from(at.each_ref().map(|it| world.start(it, it)));
    ready(&all.iter().collect::<Vec<_>>());
    let path = "/a".parse().expect("a path");
    all[0].client().create(&path, "1", CreateMode::Persistent).wait().expect("all is well");
    for member in all.drain(1..) {
        member.stop().expect("it runs");
    }
    let backup: Vec<_> = all[0].client().image().wait().expect("it is up").chunks().collect();
    drop(all);

    // A host of its own turns the backup into the store of the first instance.
    let world = World::new(&at);
    let (cluster, id) = (ClusterId::named("restored"), NodeId::new(1).expect("not 0"));
    let inbox = Inbox::new();
    let network = TcpTransport::bind(id, cluster, "127.0.0.1:0", inbox.clone()).expect("a port");
    let config = Config::restoring(cluster, id, [id], backup).found_at_once(true);
    let config = patient(config).build().expect("it is right");
    let host = Host::builder(config).transport(network, inbox).open(world.data.path().join("0"));
    let node = Driver::spawn(host.expect("an empty directory")).expect("a thread");
    let read = node.client().get(&path, Consistency::Linearizable).wait().expect("it leads");
    assert_eq!(&read.0[..], b"1");
    assert_eq!(node.stop(), None);

    let log = testkit::log::LogCapture::default();
    let warnings = slog::Drain::fuse(slog::LevelFilter(log.clone(), slog::Level::Warning));
    let start = |n: usize| {
        let builder = Member::builder("restored").data(world.data.path().join(n.to_string()));
        builder
            .logger(slog::Logger::root(warnings.clone(), slog::o!()))
            .listen(&at[n])
            .founders(&at)
            .configure(patient)
            .start()
            .expect("the options are right")
    };
    let all = [0, 1, 2].map(start);
    ready(&all.each_ref());
    until("three vote", || (members(&all[0]) == (3, 3)).then_some(()));
    let read = all[2].client().get(&path, Consistency::Linearizable).wait().expect("it is there");
    assert_eq!(&read.0[..], b"1");
    assert_eq!(log.text(), "", "nothing needs an operator");
}

/// A member that was removed during a partition rejoins, and its process keeps running.
#[test]
fn an_instance_keeps_working_when_its_node_is_replaced() {
    let at: [String; 2] = addresses();
    let world = World::new(&at[..1]);
    let (first, second) = (world.start("1", &at[0]), world.start("2", &at[1]));
    ready(&[&first, &second]);
    let value = second.follow("/a").wait().expect("it is a member");
    let _here = second.register("/here", "2").wait().expect("it is a member");
    let (service, terms) = (second.service().clone(), Arc::new(AtomicU64::new(0)));
    let counted = Arc::clone(&terms);
    let leading = thread::spawn(move || {
        // The job runs until its first term is lost, and returns in its second.
        let job = move |_| {
            let term = counted.fetch_add(1, Ordering::Relaxed) + 1;
            async move {
                if term == 1 {
                    std::future::pending::<()>().await;
                }
                Ok::<_, String>(term)
            }
        };
        service.lead("/leader", job).wait()
    });
    until("it leads", || (terms.load(Ordering::Relaxed) == 1).then_some(()));
    let id = second.client().status().wait().expect("it runs").id;
    first.client().remove(id).wait().expect("it has no vote");
    until("another node", || {
        second.client().status().wait().ok().filter(|it| it.belongs && it.id != id)
    });
    first.put("/a", "1").wait().expect("all is well");
    until("the value", || value.get().filter(|it| it == "1"));
    let living = first.living("/here").wait().expect("all is well");
    until("it is registered", || (living.get() == ["2"]).then_some(()));
    assert_eq!(second.with_lock("/lock", async |_| 1).wait(), Ok(1));
    assert_eq!(leading.join().expect("no panic"), Ok(2), "it leads again");
}

/// A service may follow a znode as its first call, before the cluster exists.
#[test]
fn a_value_followed_before_the_bootstrap_is_available_after_it() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    // The second `configure` replaces `patient`, so the default timeouts apply. The test can then
    // show that `follow` waits for the cluster for longer than the timeout of a request.
    let start = |index: usize| {
        let builder = world.builder(&index.to_string(), &at[index]).configure(|config| config);
        builder.start().expect("the options are right")
    };
    let first = start(0);
    let mut value = first.follow("/a");
    // The default timeout of a request is 10 s.
    assert!(value.wait_timeout(Duration::from_secs(11)).is_none(), "it waits for the others");
    let others = [1, 2].map(start);
    let value = value.wait().expect("the cluster is founded");
    until_ok("a write", || others[0].put("/a", "1").wait());
    until("the value", || value.get().filter(|it| it == "1"));
}

#[test]
fn options_of_the_transport_do_not_take_the_secret_away() {
    use crate::transport::tcp::{ClusterSecret, TcpOptions, TcpRefusal};
    // An *unproven* peer is one that has not shown the secret, as `stranger` here.
    for accepts_unproven in [false, true] {
        let at: [String; 2] = addresses();
        let world = World::new(&at[..1]);
        let secret = ClusterSecret::new("0123456789abcdef").expect("long enough");
        let first = world.builder("1", &at[0]).found_at_once(true);
        let first = first.secret(secret).accept_unproven(accepts_unproven);
        let first = first.transport(TcpOptions::default()).start().expect("the options are right");
        let stranger = world.start("2", &at[1]);
        let has_joined = until("it joins, or is refused", || {
            let refused = first.transport().status().inbound.refused;
            let refused = refused.contains_key(&TcpRefusal::Unproven).then_some(false);
            refused.or(stranger.health().ready.is_ok().then_some(true))
        });
        assert_eq!(has_joined, accepts_unproven);
    }
}

#[test]
fn port_zero_works_for_a_sole_founder_and_is_refused_for_several() {
    let world = World::new(&["127.0.0.1:0".to_owned()]);
    for count in ["1", "2"] {
        let member = world.start("data", "127.0.0.1:0");
        member.put("/starts", count).wait().expect("it is its own founder");
    }
    let several = world.builder("other", "127.0.0.1:0").founders(["127.0.0.1:0", "127.0.0.1:1"]);
    assert!(matches!(several.start(), Err(MemberError::FounderPort { .. })));
}

#[test]
fn a_founder_that_is_listed_under_two_names_is_reported_as_such() {
    let [address] = addresses();
    let world = World::new(&[address.clone(), address.replace("127.0.0.1", "localhost")]);
    let member = world.start("data", &address);
    until("it says so", || member.waiting().filter(|it| it.contains("the same instance")));
}

#[test]
fn members_write_their_znodes_whatever_clients_do() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let all = at.each_ref().map(|it| world.start(it, it));
    ready(&all.each_ref());
    // This znode holds the permission to stop.
    let refused = all[1].put("/quorate/stopping", "x").wait().expect_err("it is reserved");
    assert!(!refused.is_transient() && refused.to_string().contains("reserved"), "{refused}");
    // This ACL lets no client create a znode below the root. The members must still be able to.
    let grant = crate::base::op::Grant {
        principal: crate::base::op::Principal::World,
        rights: crate::base::op::Rights::ADMIN,
    };
    let acl = crate::base::op::Acl::new([grant]).expect("one grant");
    let lock_out = crate::base::op::Op::SetAcl { path: crate::Path::root(), acl, version: None };
    all[1].client().txn(lock_out.into()).wait().expect("the root has no ACL yet");
    until("it may stop", || all[0].may_stop().ok());
    until("the refusal", || {
        all[1].may_stop().expect_err("the first has it").contains("has permission").then_some(())
    });
}

#[test]
fn health_has_typed_causes() {
    let at: [String; 2] = addresses();
    let world = World::new(&at);
    let first = world.start("1", &at[0]);
    let health = until("a response", || Some(first.health()).filter(|health| health.alive.is_ok()));
    assert!(matches!(health.check_ready(), Err(Unhealthy::Waiting { .. })), "{health:?}");
    assert_eq!(health.ready, health.check_ready().map_err(|it| it.to_string()));
    assert_eq!(health.check_alive(), Ok(()));
    first.stop().expect("it runs");
    assert!(matches!(first.health().check_alive(), Err(Unhealthy::Stopped(_))));
}

#[test]
fn followed_values_watches_and_states_are_streams() -> Result<(), crate::Error> {
    fn next<S: futures_core::Stream + Unpin>(member: &Member, stream: &mut S) -> Option<S::Item> {
        let next = std::future::poll_fn(|cx| std::pin::Pin::new(&mut *stream).poll_next(cx));
        member.client().block_on_timeout(Some(DEADLINE), next).expect("it is woken")
    }
    let world = World::new(&["127.0.0.1:0".to_owned()]);
    let member = world.start("data", "127.0.0.1:0");
    let mut value = member.follow("/a").wait()?.into_stream();
    let filter = crate::base::op::Filter::Node("/a".parse()?);
    let mut watcher = member.client().watch(filter, None).wait()?;
    let session = member.client().open_session(NEVER).wait()?;
    let mut states = session.states();
    assert_eq!(next(&member, &mut value), Some(Ok(None)));
    assert!(matches!(next(&member, &mut states), Some(crate::client::LeaseState::Held { .. })));

    drop(member.put("/a", "1"));
    assert_eq!(next(&member, &mut value), Some(Ok(Some("1".into()))));
    assert_eq!(next(&member, &mut watcher).transpose()?.map(|it| it.events.len()), Some(1));
    member.stop().expect("it runs");
    assert!(matches!(next(&member, &mut value), Some(Err(_))));
    assert_eq!(next(&member, &mut value), None);
    Ok(())
}

#[test]
fn a_member_that_stops_lets_its_remote_clients_finish_their_writes_and_move() {
    let at: [String; 3] = addresses();
    let world = World::new(&at);
    let all = at.each_ref().map(|it| world.start(it, it));
    ready(&all.each_ref());
    let remote = Client::connect([&at[0]]).start().expect("a valid address");
    let path = "/a".parse().expect("a path");
    all[0].put("/a", "").wait().expect("all is well");
    until_ok("the client is connected", || remote.set(&path, "", None).wait());
    thread::scope(|scope| {
        let stopping = scope.spawn(|| all[0].stop());
        while !stopping.is_finished() {
            // Without a session, this fails if the connection closes before the response.
            remote.set(&path, "", None).wait().expect("the outcome is known");
        }
    });
    until_ok("the client has moved", || remote.set(&path, "", None).wait());
}

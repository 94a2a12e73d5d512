//! The calls of `Client` and `Session` that a service does not make for the application.

use quorate::{
    Consistency::Linearizable,
    service::Layout,
    tree::{Filter, Identities, Quota, Secret},
};

use super::fixture::{Access, SECOND, Sim, on_member_and_remote, path, value};

#[test]
fn a_quota_counts_and_limits_a_subtree() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let admin = service.client().with_identities(Identities::superuser());
    assert_eq!(admin.identities(), &Identities::superuser());
    let root = path("/app");
    sim.wait(service.put("/app/a", "123")).unwrap();
    let quota = Quota { nodes_hard: Some(2), ..Quota::default() };
    sim.wait(admin.set_quota(&root, Some(quota))).unwrap();
    let (stored, usage) = sim.wait(admin.quota(&root, Linearizable)).unwrap().unwrap();
    // The usage counts `/app` itself and its child, which has 3 bytes of data.
    assert_eq!((stored, usage.nodes, usage.bytes), (quota, 2, 3));
    let error = sim.wait(service.put("/app/b", "")).unwrap_err();
    assert!(error.to_string().contains("quota"), "{error}");

    sim.wait(admin.set_quota(&root, None)).unwrap();
    sim.wait(service.put("/app/b", "")).unwrap();
    // The flag says whether there were too many descendants to count.
    assert_eq!(sim.wait(admin.descendants(&root, Linearizable)), Ok((2, false)));
}

#[test]
fn the_past_has_earlier_values_and_an_idle_watch_reports_progress() {
    let mut sim = Sim::new(Access::Member);
    let client = sim.service(sim.local).client().clone();
    let root = path("/");
    let mut watcher = sim.wait(client.watch(Filter::Node(path("/idle")), None)).unwrap();
    let [old, new] = ["old", "new"].map(|data| sim.wait(client.set(&root, data, None)).unwrap());
    // `past` gives views of the tree at earlier zxids that are still in the history.
    let past = sim.wait(client.past()).unwrap();
    assert_eq!(past.at(old.zxid).unwrap().read(&root).unwrap().0, "old");
    assert_eq!(past.at(new.zxid).unwrap().read(&root).unwrap().0, "new");

    // `/idle` never changes, so the answer is an empty batch with the zxid that the watch has
    // reached.
    watcher.ask_progress();
    let progress = sim.wait(watcher.next()).unwrap().unwrap();
    assert!(progress.events.is_empty() && progress.zxid >= new.zxid);
}

#[test]
fn a_session_moves_to_another_member_with_its_leases() {
    let mut sim = Sim::new(Access::Member);
    let [here, there] = [sim.local, sim.peer].map(|node| sim.service(node).client().clone());
    let secret = Secret::from_bytes([7; 16]);
    let session = sim.wait(here.open_session_with(secret, 10 * SECOND)).unwrap();
    let lease = sim.wait(session.grant_lease(5 * SECOND)).unwrap();
    sim.wait(lease.create(&path("/leased"), "kept")).unwrap();

    let mut key = session.key();
    // Only a higher epoch takes the session from the member that has it.
    key.epoch += 1;
    let moved = sim.wait(there.attach(key)).unwrap();
    assert_eq!(moved.id(), session.id());
    // The old handle learns that it has lost the session.
    sim.run_until(|| session.over().is_some());
    let adopted = sim.wait(moved.lease(lease.id())).unwrap();
    assert_eq!(sim.wait(adopted.remaining()).unwrap().nodes, 1);
    assert_eq!(sim.read("/leased"), value("kept"));
    sim.wait(moved.close()).unwrap();
    assert_eq!(sim.read("/leased"), None);
}

#[test]
fn a_follower_sees_each_holder_in_the_layout_of_another_client() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let kazoo = service.with_layout(Layout::Kazoo);
        let leader = sim.wait(kazoo.join_election("/leader", "first")).unwrap();
        let seen = sim.wait(service.follow_leader("/leader")).unwrap();
        assert_eq!(seen.latest(), Some("first".into()));

        sim.wait(leader.resign()).unwrap();
        // In kazoo, an election is a lock.
        let _lock = sim.wait(kazoo.lock("/leader").data("second").acquire()).unwrap();
        sim.run_until(|| seen.latest() == Some("second".into()));
    });
}

#[test]
fn a_superuser_changes_the_voters_and_the_limits() {
    let mut sim = Sim::new(Access::Member);
    let admin = sim.service(sim.peer).client().with_identities(Identities::superuser());
    let voters = |sim: &mut Sim| {
        let members = sim.wait(admin.status()).unwrap().members;
        members.values().filter(|member| member.voter).count()
    };
    // All members run this release, so the call succeeds. The steps below do not test its effect.
    sim.wait(admin.finish_upgrade()).unwrap();
    let joiner = sim.add_machine();
    sim.wait(admin.add_learner(joiner)).unwrap();
    sim.wait(admin.promote_when_ready(joiner, 30 * SECOND)).unwrap();
    assert_eq!(voters(&mut sim), 4);
    sim.wait(admin.demote(joiner)).unwrap();
    assert_eq!(voters(&mut sim), 3);
    // Unlike `promote_when_ready`, `promote` does not wait for the learner to catch up.
    sim.run_for(SECOND);
    sim.wait(admin.promote(joiner)).unwrap();
    assert_eq!(voters(&mut sim), 4);
    sim.wait(admin.force_remove(joiner)).unwrap();
    assert_eq!(voters(&mut sim), 3);

    let mut limits = sim.wait(admin.status()).unwrap().limits;
    limits.session_ttl_min = 20 * SECOND;
    sim.wait(admin.set_limits(limits)).unwrap();
    // A shorter TTL is raised to the new minimum.
    assert_eq!(sim.wait(admin.open_session(SECOND)).unwrap().ttl(), 20 * SECOND);
}

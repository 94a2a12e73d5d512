//! Followed values are never wrongly absent, stale or silently skipped.
//!
//! Most tests check the three kinds at once: `follow`, `follow_tree` and `living`. A `Publisher`
//! writes the same text to what each of them follows. In a `Sim`, the followers are on `sim.local`.

use std::{collections::BTreeMap, rc::Rc, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use quorate::{
    Consistency, Path,
    client::Error,
    service::{Followed, Registration, Service},
    tree::{Acl, CreateMode, Filter, List, Op, Rights, Txn},
};

use super::fixture::{
    Access, LONG_TTL, Members, SECOND, Sim, Task, acl_without, drivers, on_member_and_remote, path,
    value, wait_until,
};

/// One follower of each kind.
struct Followers {
    value: Followed<Option<Bytes>>,
    tree: Followed<Arc<BTreeMap<Path, Bytes>>>,
    living: Followed<Vec<Bytes>>,
}

impl Followers {
    /// Starts all three at once.
    fn start(service: &Service) -> impl Future<Output = Result<Self, Error>> + use<> {
        let value = service.follow("/config/limit");
        let tree = service.follow_tree("/config");
        let living = service.living("/workers");
        async { Ok(Self { value: value.await?, tree: tree.await?, living: living.await? }) }
    }

    /// Returns the data that each follower has.
    fn get(&self) -> [Option<Bytes>; 3] {
        let in_tree = self.tree.get().get("/config/limit").cloned();
        [self.value.get(), in_tree, self.living.get().pop()]
    }

    /// Returns the same as [`get`](Self::get), without marking it as seen.
    fn latest(&self) -> [Option<Bytes>; 3] {
        let in_tree = self.tree.latest().get("/config/limit").cloned();
        [self.value.latest(), in_tree, self.living.latest().pop()]
    }
}

/// Returns the result of `Followers::get` when all three have `text`.
fn all(text: &str) -> [Option<Bytes>; 3] {
    [text; 3].map(value)
}

/// Writes the znodes that [`Followers`] follow.
struct Publisher {
    service: Service,
    registration: Registration,
}

impl Publisher {
    async fn start(service: Service, text: &'static str) -> Self {
        service.put("/config/limit", text).await.unwrap();
        let registration = service.register("/workers", text).await.unwrap();
        Self { service, registration }
    }

    fn on_peer(sim: &mut Sim, text: &'static str) -> Self {
        sim.wait(Self::start(sim.service_with_ttl(sim.peer, LONG_TTL), text))
    }

    async fn publish(&self, text: &'static str) {
        self.service.put("/config/limit", text).await.unwrap();
        self.registration.update(text).await.unwrap();
    }

    /// Sets the ACL of the value and of the one registered worker.
    async fn set_acl(&self, acl: Acl) {
        let client = self.service.client();
        let workers = client.list(List::of(path("/workers")), Consistency::Linearizable);
        let worker = format!("/workers/{}", workers.await.unwrap().children[0].name);
        for znode in ["/config/limit", &worker] {
            client.set_acl(&path(znode), acl.clone(), None).await.unwrap();
        }
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

#[test]
fn the_first_value_on_a_joining_member_waits_for_the_tree() {
    let mut sim = Sim::new(Access::Member);
    let publisher = Publisher::on_peer(&mut sim, "1");
    let joiner = sim.add_machine();
    let starting = Followers::start(&sim.service(joiner));
    let first = sim.spawn(async { starting.await.unwrap().get() });
    // The machine stays outside the cluster for longer than the request timeout of 10 s.
    sim.run_for(15 * SECOND);
    sim.wait(publisher.service.client().add_learner(joiner)).unwrap();
    assert_eq!(sim.join(first), all("1"));
}

#[test]
fn the_first_value_after_a_restart_has_the_writes_that_were_missed() {
    on_member_and_remote(|mut sim| {
        // The machine restarts after 5 s, and the publisher writes while it is down.
        sim.crash(sim.local, 5 * SECOND);
        let _publisher = Publisher::on_peer(&mut sim, "1");
        sim.await_start(sim.local);
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        assert_eq!(followers.get(), all("1"));
    });
}

#[test]
fn the_last_value_stays_during_a_partition() {
    on_member_and_remote(|mut sim| {
        let publisher = Publisher::on_peer(&mut sim, "1");
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        sim.run_until(|| followers.get() == all("1"));
        sim.lose_quorum();
        // The outage lasts for 15 s, which is longer than the request timeout.
        for _ in 0..150 {
            sim.run_for(SECOND / 10);
            assert_eq!(followers.get(), all("1"));
        }
        sim.cluster.heal();
        sim.wait(publisher.publish("2"));
        sim.run_until(|| {
            assert!(followers.get().iter().all(Option::is_some));
            followers.get() == all("2")
        });
    });
}

#[test]
fn the_first_value_on_a_new_instance_waits_for_the_tree() {
    let (cluster, founder) = Members::single();
    let _publisher = block_on(Publisher::start(founder.service().clone(), "1"));
    let member = cluster.builder("learner").start().unwrap();
    let followers = block_on(Followers::start(member.service())).unwrap();
    assert_eq!(followers.get(), all("1"));
}

#[test]
fn the_last_value_stays_while_a_member_rejoins() {
    let (cluster, founder) = Members::single();
    let publisher = block_on(Publisher::start(founder.service().clone(), "1"));
    let member = cluster.builder("learner").start().unwrap();
    let followers = block_on(Followers::start(member.service())).unwrap();
    wait_until(|| member.health().ready.is_ok() && followers.get() == all("1"));
    let id = member.client().status().wait().unwrap().id;
    // A removed member discards its store, and rejoins under a new id.
    founder.client().remove(id).wait().unwrap();
    let has_rejoined = || {
        let status = member.client().status().wait();
        status.is_ok_and(|status| status.id != id) && member.health().ready.is_ok()
    };
    thread::scope(|scope| {
        let rejoining = scope.spawn(|| wait_until(has_rejoined));
        wait_until(|| {
            assert_eq!(followers.get(), all("1"));
            rejoining.is_finished()
        });
    });
    block_on(publisher.publish("2"));
    wait_until(|| {
        assert!(followers.get().iter().all(Option::is_some));
        followers.get() == all("2")
    });
}

#[test]
fn get_does_not_hide_a_change_from_a_pending_changed() {
    on_member_and_remote(|mut sim| {
        let publisher = Publisher::on_peer(&mut sim, "1");
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        sim.run_until(|| followers.get() == all("1"));
        let changed_value = followers.value.changed();
        let changed_tree = followers.tree.changed();
        let changed_living = followers.living.changed();
        sim.wait(publisher.publish("2"));
        sim.run_until(|| followers.get() == all("2"));
        assert_eq!(sim.wait(changed_value), Ok(value("2")));
        assert_eq!(sim.wait(changed_tree).unwrap()["/config/limit"], "2");
        assert_eq!(sim.wait(changed_living).unwrap(), ["2"]);
    });
}

#[test]
fn latest_does_not_hide_a_change_from_a_later_changed() {
    on_member_and_remote(|mut sim| {
        let publisher = Publisher::on_peer(&mut sim, "1");
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        for text in ["2", "3"] {
            // Marks the previous value as seen.
            followers.get();
            sim.wait(publisher.publish(text));
            sim.run_until(|| followers.latest() == all(text));
            assert_eq!(sim.wait(followers.value.changed()), Ok(value(text)));
            assert_eq!(sim.wait(followers.tree.changed()).unwrap()["/config/limit"], text);
            assert_eq!(sim.wait(followers.living.changed()).unwrap(), [text]);
        }
    });
}

#[test]
fn a_change_wakes_every_waiter_of_one_handle() {
    fn spawn_waiters<T: 'static>(sim: &mut Sim, followed: Followed<T>) -> [Task<bool>; 5] {
        let followed = Rc::new(followed);
        [(); 5].map(|()| {
            let followed = Rc::clone(&followed);
            sim.spawn(async move { followed.changed().await.is_ok() })
        })
    }

    on_member_and_remote(|mut sim| {
        let publisher = Publisher::on_peer(&mut sim, "1");
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        sim.run_until(|| followers.get() == all("1"));
        let mut waiters = Vec::new();
        waiters.extend(spawn_waiters(&mut sim, followers.value));
        waiters.extend(spawn_waiters(&mut sim, followers.tree));
        waiters.extend(spawn_waiters(&mut sim, followers.living));
        sim.run_for(SECOND);
        assert!(!waiters.iter().any(Task::is_finished));
        // Cancelling a waiter must not affect the others.
        drop(waiters.remove(0));
        sim.wait(publisher.publish("2"));
        for waiter in waiters {
            assert!(sim.join(waiter));
        }
    });
}

#[test]
fn followers_catch_up_when_the_read_permission_returns() {
    on_member_and_remote(|mut sim| {
        let publisher = Publisher::on_peer(&mut sim, "1");
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        sim.run_until(|| followers.get() == all("1"));
        sim.wait(publisher.set_acl(acl_without(Rights::READ)));
        sim.wait(publisher.publish("2"));
        sim.run_for(SECOND);
        assert!(!followers.get().contains(&value("2")));
        sim.wait(publisher.set_acl(Acl::open()));
        sim.run_until(|| followers.get() == all("2"));
    });
}

#[test]
fn followers_that_started_without_the_read_permission_are_notified_of_it() {
    on_member_and_remote(|mut sim| {
        let publisher = Publisher::on_peer(&mut sim, "1");
        sim.wait(publisher.set_acl(acl_without(Rights::READ)));
        sim.run_for(SECOND);
        let followers = sim.wait(Followers::start(&sim.service(sim.local))).unwrap();
        assert_eq!(followers.get(), [None, None, None]);
        sim.wait(publisher.set_acl(Acl::open()));
        assert_eq!(sim.wait(followers.value.changed()), Ok(value("1")));
        assert_eq!(sim.wait(followers.tree.changed()).unwrap()["/config/limit"], "1");
        assert_eq!(sim.wait(followers.living.changed()).unwrap(), ["1"]);
    });
}

#[test]
#[ignore = "slow"]
fn an_unread_follower_shows_its_own_write_after_many_changes() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let publisher = sim.wait(Publisher::start(service.clone(), "1"));
        let followers = sim.wait(Followers::start(&service)).unwrap();
        for (round, text) in ["2", "3", "4"].into_iter().enumerate() {
            let create = |item| Op::Create {
                path: path(&format!("/config/{round}-{item}")).into(),
                data: "x".into(),
                mode: CreateMode::Persistent,
                acl: None,
            };
            // These are more events than the 1,024 that a watch buffers.
            let burst = service.client().txn(Txn::all((0..1_100).map(create)));
            let put = service.put("/config/limit", text);
            sim.wait(burst).unwrap();
            sim.wait(put).unwrap();
            let tree = followers.tree.get();
            assert_eq!(tree["/config/limit"], text);
            // The 2 are `/config` and `/config/limit`.
            assert_eq!(tree.len(), 2 + 1_100 * (round + 1));
        }
        // The buffer overflows again, this time with many changes of one znode.
        for _ in 0..1_100 {
            drop(service.put("/config/limit", "old"));
        }
        sim.wait(publisher.publish("5"));
        assert_eq!(followers.get(), all("5"));
    });
}

/// A view that is requested after a watch has delivered an event must contain that event's change.
#[test]
fn a_view_after_an_event_has_it() {
    let data = tempfile::tempdir().unwrap();
    // This is a real cluster of one member.
    let members = drivers(data.path(), 1);
    let client = members[0].client();
    client.create(&"/a".parse().unwrap(), "", CreateMode::Persistent).wait().unwrap();
    let mut watcher = client.watch(Filter::Subtree("/a".parse().unwrap()), None).wait().unwrap();
    let mut older = 0;
    for n in 0..200 {
        let path = format!("/a/{n}").parse().unwrap();
        drop(client.create(&path, "", CreateMode::Persistent));
        let seen = watcher.blocking().next().unwrap().unwrap().zxid;
        older += u32::from(client.view().wait().unwrap().zxid() < seen);
        thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(older, 0, "of 200 views that were asked for after an event, so many are older");
}

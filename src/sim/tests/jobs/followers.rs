//! Many followers in one process do not delay its jobs (docs/design/service.md, "Followers").
//!
//! The followers of one path share a watch, so the cost of a write must not grow with their number.
//! The simulator charges virtual time for work here, so a host that does too much falls behind, and
//! its job loses its lease.

use std::time::Duration;

use bytes::Bytes;
use testkit::length;

use super::{Fleet, Log, MS, PROMPT, SECOND};
use crate::{
    base::{
        op::{Acl, Grant, Identities, Identity, Principal, Rights},
        path::Path,
    },
    client::Error,
    service::{Followed, Service},
    sim::{Cluster, builder::MachineKind, clients::ClientKind},
};

/// Returns the value that a follower has at [`HOT`].
type Reader = Box<dyn Fn() -> Option<Bytes>>;

fn fleet(clients: ClientKind) -> Fleet {
    Fleet::of(Cluster::builder().machines(MachineKind::Host).clients(clients).costs(true))
}

/// Starts followers with `follow`, beside a job, and lets another machine write.
fn check_beside_a_writer(clients: ClientKind, follow: fn(&mut Fleet, &Service) -> Vec<Reader>) {
    let mut fleet = fleet(clients);
    let service = fleet.service(0);
    let writer = fleet.service(1);
    let terms = Log::new();
    let _job = fleet.lead(&service, "/job", &terms);
    fleet.until(|| terms.len() == 1);
    let readers = follow(&mut fleet, &service);
    assert_eq!(readers.len(), HANDLES);

    // At full length, the load outlasts the job's lease of 10 s.
    let load = Duration::from_millis(length::pick(300, 15_000));
    let end = fleet.cluster.now() + load;
    let mut writes = Vec::new();
    while fleet.cluster.now() < end {
        for _ in 0..WRITES_PER_10_MS {
            writes.push(writer.put(HOT, writes.len().to_string()));
        }
        fleet.run_for(10 * MS);
        // One handle is read all the time, and the others only at the end.
        readers[0]();
    }

    let began = fleet.cluster.now();
    fleet.wait(writes.pop().unwrap()).unwrap();
    fleet.wait(service.put(HOT, "own")).unwrap();
    // A host that has kept up has no backlog, so these two writes complete at once.
    let lag = fleet.cluster.now() - began;
    assert!(lag < PROMPT, "{clients:?} was {lag:?} behind after {load:?}");
    for reader in &readers {
        assert_eq!(reader().unwrap(), "own");
    }
    assert_eq!(terms.len(), 1, "the job of {clients:?} was interrupted");
    assert!(terms.last().is_held());
}

/// Starts all followers at once, and waits for their first values.
fn start<T: 'static, F>(fleet: &mut Fleet, follow: impl Fn(usize) -> F) -> Vec<Followed<T>>
where
    F: Future<Output = Result<Followed<T>, Error>> + 'static,
{
    let starting: Vec<F> = (0..HANDLES).map(follow).collect();
    fleet.wait(async move {
        let mut followers = Vec::new();
        for follower in starting {
            followers.push(follower.await.unwrap());
        }
        followers
    })
}

/// Follows the subtrees at the `depth` highest ancestors of [`HOT`], with the handles spread evenly
/// over them.
fn follow_trees(fleet: &mut Fleet, service: &Service, depth: usize) -> Vec<Reader> {
    // Each component of the path takes two characters.
    let trees = start(fleet, |number| service.follow_tree(&HOT[..2 * (1 + number % depth)]));
    let mut readers = Vec::<Reader>::new();
    for tree in trees {
        readers.push(Box::new(move || tree.latest().get(HOT).cloned()));
    }
    readers
}

#[test]
#[ignore = "slow"]
fn followers_of_one_subtree_keep_up_with_a_writer() {
    for clients in CLIENTS {
        check_beside_a_writer(clients, |fleet, service| follow_trees(fleet, service, 1));
    }
}

#[test]
#[ignore = "slow"]
fn followers_of_nested_subtrees_keep_up_with_a_writer() {
    for clients in length::pick(&CLIENTS[..1], &CLIENTS) {
        check_beside_a_writer(*clients, |fleet, service| follow_trees(fleet, service, 8));
    }
}

#[test]
#[ignore = "slow"]
fn followers_of_one_value_keep_up_with_a_writer() {
    for clients in length::pick(&CLIENTS[..1], &CLIENTS) {
        check_beside_a_writer(*clients, |fleet, service| {
            let mut readers = Vec::<Reader>::new();
            for value in start(fleet, |_| service.follow(HOT)) {
                readers.push(Box::new(move || value.latest()));
            }
            readers
        });
    }
}

/// Returns the number of watches on all members.
fn watches(fleet: &Fleet) -> usize {
    fleet.nodes.iter().map(|node| fleet.cluster.status(*node).unwrap().watches).sum()
}

#[test]
fn a_shared_watch_wakes_each_handle_and_ends_with_the_last() {
    for clients in CLIENTS {
        let mut fleet = fleet(clients);
        let service = fleet.service(0);
        fleet.wait(service.put(HOT, "0")).unwrap();
        fleet.run_for(SECOND);
        // The watches that exist before the first follower must not be counted.
        let others = watches(&fleet);
        let mut values: Vec<_> = (0..3).map(|_| fleet.wait(service.follow(HOT)).unwrap()).collect();
        for round in ["1", "2", "3"] {
            // These tasks are polled only when they are woken.
            let mut waits = Vec::new();
            for value in &values {
                // This marks the value as seen, so that `changed` waits for the next.
                value.get();
                let value = value.clone();
                waits.push(service.client().run_cancellable(async move { value.changed().await }));
            }
            fleet.run_for(PROMPT);
            fleet.wait(service.put(HOT, round)).unwrap();
            for wait in waits {
                assert_eq!(fleet.wait(wait), Ok(Some(round.into())));
            }
            fleet.run_for(PROMPT);
            assert_eq!(watches(&fleet), others + 1);
            // The first handle is the one whose watch the others have joined.
            values.remove(0);
        }
        fleet.run_for(PROMPT);
        assert_eq!(watches(&fleet), others);
    }
}

#[test]
fn followers_with_different_identities_share_neither_events_nor_snapshots() {
    let mut fleet = fleet(ClientKind::Local);
    let superuser = Identities::new([Identity::Super]).unwrap();
    let writer = Service::new(fleet.client(0).with_identities(superuser));
    fleet.wait(writer.put(HOT, "public")).unwrap();
    let services = [writer.clone(), fleet.service(0)];
    let trees = services.each_ref().map(|service| fleet.wait(service.follow_tree("/a")).unwrap());
    fleet.wait(writer.put("/a/other", "1")).unwrap();

    // With this ACL, only the superuser may read `HOT`.
    let admin = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).unwrap();
    fleet.wait(writer.client().set_acl(&Path::new(HOT).unwrap(), admin, None)).unwrap();
    // A follower of a subtree reloads it after each change of an ACL that it sees. Both followers
    // may read `/a/other`, so this change reloads them at the same time.
    let other = Path::new("/a/other").unwrap();
    fleet.wait(writer.client().set_acl(&other, Acl::open(), None)).unwrap();
    for secret in ["before the reload", "after the reload"] {
        fleet.wait(writer.put(HOT, secret)).unwrap();
        fleet.run_for(SECOND);
        assert_eq!(trees[0].latest()[HOT], secret);
        assert_eq!(trees[1].latest().get(HOT), None);
    }
}

#[test]
fn a_new_follower_does_not_inherit_an_unreadable_value_from_a_shared_watch() {
    for clients in CLIENTS {
        let mut fleet = fleet(clients);
        let service = fleet.service(0);
        let old = [(); 2].map(|()| fleet.wait(service.follow_tree("/a")).unwrap());
        fleet.wait(service.put("/a/other", "1")).unwrap();
        fleet.wait(service.put(HOT, "secret")).unwrap();
        // This ACL denies reading. The new follower must not get the value from the old ones, which
        // have seen it.
        let admin = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]);
        let hot = Path::new(HOT).unwrap();
        fleet.wait(service.client().set_acl(&hot, admin.unwrap(), None)).unwrap();

        let new = fleet.wait(service.follow_tree("/a")).unwrap();
        for value in ["2", "3"] {
            fleet.wait(service.put("/a/other", value)).unwrap();
        }
        assert_eq!(new.latest()["/a/other"], "3");
        assert_eq!(new.latest().get(HOT), None);

        // This change reloads all three from one snapshot.
        fleet.wait(service.client().set_acl(&hot, Acl::open(), None)).unwrap();
        fleet.run_for(SECOND);
        fleet.wait(service.put("/a/other", "4")).unwrap();
        for tree in old.iter().chain([&new]) {
            assert_eq!(tree.latest()[HOT], "secret");
            assert_eq!(tree.latest()["/a/other"], "4");
        }
    }
}

const CLIENTS: [ClientKind; 3] = [ClientKind::Local, ClientKind::Remote, ClientKind::Worker];
/// The znode that is written all the time.
const HOT: &str = "/a/b/c/d/e/f/g/h/hot";
/// The number of followers. A simulated machine has a whole core, so this is the load of 500
/// handles in a process that is limited to a quarter of a core.
const HANDLES: usize = 2_000;
const WRITES_PER_10_MS: usize = 30;

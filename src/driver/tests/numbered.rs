//! The decisions of a numbered server, and their effect on its directory (docs/design/identity.md,
//! "Servers that lose their store").
//!
//! Most tests build a `Scene` in which a change is due, and then edit one fact at a time.
//!
//! `Scene::add_member` takes whether the member votes, and `connect` whether the handshake has
//! completed.

use std::{collections::BTreeSet, io, path::Path as FsPath};

use super::*;
use crate::{
    base::id::Lineage,
    core::node::{Ended, MemberEntry, Node, Status},
    driver::numbered::{
        self, Action, Addresses, Change, Connection, Controller, Ensemble, MODULUS, Opening, Stop,
        StoreAction, StoreDir, StoreFacts, StoreState, Supervisor,
    },
    storage::wal::{Fs, Keep, MemoryFs},
};

/// A member id of server 2 after the loss of its store.
const NEW: u64 = 2 * MODULUS.get() + 2;

fn ids<const N: usize>(numbers: [u64; N]) -> BTreeSet<NodeId> {
    numbers.map(id).into()
}

/// Returns the address of the server of `member`, which all its ids share.
fn address(member: u64) -> String {
    format!("server-{}:1", member % MODULUS)
}

/// Returns the configuration of the first of three voters, with the observer 4.
fn ensemble() -> Ensemble {
    Ensemble {
        server: id(1),
        has_peer_address: true,
        addresses: [1, 2, 3].map(|server| (id(server), address(server))).into(),
        voters: ids([1, 2, 3]),
        observers: ids([4]),
        join: None,
        rejoins_after_removal: false,
    }
}

/// The input of a supervisor.
#[derive(Clone)]
struct Scene {
    status: Status,
    connections: Vec<Connection>,
    /// The addresses that the cluster has recorded for its members.
    recorded: Addresses,
}

/// A description, an edit of a scene, and the change that then follows.
type Case = (&'static str, fn(&mut Scene), Option<Change>);

impl Scene {
    /// Returns the input on member 1, which leads the voters 1 to 3.
    fn new() -> Self {
        let config = Config::founding(ClusterId::named("testbed"), id(1), ids([1, 2, 3]));
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 1 });
        let node = Node::open(config.build().expect("valid"), restored).expect("it opens");
        let status = Status { leader: Some(id(1)), configured: ids([1, 2, 3]), ..node.status() };
        let mut scene = Self { status, connections: Vec::new(), recorded: Addresses::new() };
        for voter in 1..=3 {
            scene.add_member(voter, true);
        }
        scene
    }

    fn add_member(&mut self, member: u64, is_voter: bool) {
        self.status.members.insert(id(member), MemberEntry::new(is_voter, None));
    }

    /// Sets the state of the connection to `peer`. `answered_by` is the id of the member that has
    /// answered at its address instead.
    fn connect(&mut self, peer: u64, is_established: bool, answered_by: Option<u64>) {
        self.connections.retain(|connection| connection.peer != id(peer));
        self.connections.push(Connection {
            peer: id(peer),
            address: address(peer),
            is_established,
            answered_by: answered_by.map(id),
        });
    }

    /// Lets the cluster record the address of `member`.
    fn record(&mut self, member: u64) {
        self.recorded.insert(id(member), address(member));
    }

    /// Returns what a new supervisor does in this scene.
    fn actions(&self) -> Vec<Action> {
        let mut supervisor = Supervisor::by_member_id(ensemble());
        supervisor.member_started(self.status.id);
        supervisor.observe(&self.status, &self.connections, &self.recorded, Duration::ZERO)
    }

    /// Checks each case on its own copy of this scene.
    fn check(&self, cases: &[Case]) {
        for (description, edit, expected) in cases {
            let mut scene = self.clone();
            edit(&mut scene);
            let change = scene.actions().into_iter().find_map(|action| match action {
                Action::Change(change) => Some(change),
                _ => None,
            });
            assert_eq!(change, *expected, "{description}");
        }
    }
}

#[test]
fn a_new_id_is_added_only_if_it_has_applied_and_is_authenticated() {
    // `NEW` answers at the address of server 2, has completed a handshake, and applies to be added.
    let mut scene = Scene::new();
    scene.connect(2, false, Some(NEW));
    scene.connect(NEW, true, None);
    scene.connect(3, true, None);
    scene.status.applicants = ids([NEW]);
    scene.check(&[
        ("all is in place", |_| {}, Some(Change::Add(id(NEW)))),
        ("a follower", |scene| scene.status.leader = Some(id(3)), None),
        ("no application", |scene| scene.status.applicants.clear(), None),
        ("no handshake", |scene| scene.connect(NEW, false, None), None),
        ("another server answers", |scene| scene.connect(2, false, Some(3)), None),
    ]);
}

#[test]
fn a_replaced_voter_is_removed_first_unless_its_successor_would_then_never_vote() {
    // `NEW` is a learner that has caught up. The old id is normally removed first, so that its
    // server never has two votes. But after that removal, the policy promotes only a later id of a
    // configured voter that was never an observer. Any other successor must be promoted first.
    let mut scene = Scene::new();
    scene.connect(2, false, Some(NEW));
    scene.connect(NEW, true, None);
    scene.add_member(NEW, false);
    scene.status.synced = ids([3, NEW]);
    let remove = Some(Change::Remove(id(2)));
    let promote = Some(Change::Promote(id(NEW)));
    scene.check(&[
        ("a configured voter", |_| {}, remove),
        ("the successor is behind", |scene| scene.status.synced.clear(), None),
        ("not configured", |scene| scene.status.configured = ids([1, 3]), promote),
        ("once an observer", |scene| scene.status.added_as_observers = ids([2]), promote),
        (
            "the successor has the first id of its server",
            |scene| {
                scene.add_member(NEW, true);
                scene.add_member(2, false);
                scene.connect(NEW, false, Some(2));
                scene.connect(2, true, None);
                scene.status.configured = ids([1, NEW, 3]);
                scene.status.synced = ids([2, 3]);
            },
            Some(Change::Promote(id(2))),
        ),
        (
            "a learner need not wait for its successor",
            |scene| {
                scene.add_member(2, false);
                scene.status.synced.clear();
            },
            remove,
        ),
        (
            "the successor leads",
            |scene| {
                scene.add_member(NEW, true);
                scene.connect(NEW, false, None);
                scene.status.id = id(NEW);
                scene.status.leader = Some(id(NEW));
                scene.status.synced.clear();
            },
            remove,
        ),
    ]);

    // The successor inherits the recorded address, so the old id must stay until that is copied.
    scene.record(2);
    scene.check(&[
        ("only the old id has a recorded address", |_| {}, None),
        ("both have one", |scene| scene.record(NEW), remove),
    ]);
}

#[test]
fn an_applicant_is_added_only_as_a_configured_observer_or_to_rebuild_a_restored_cluster() {
    let mut scene = Scene::new();
    scene.connect(4, true, None);
    scene.status.applicants = ids([4]);
    scene.check(&[
        ("an observer", |_| {}, Some(Change::Add(id(4)))),
        ("no handshake", |scene| scene.connect(4, false, None), None),
        ("it was removed", |scene| scene.status.removed_applicants = ids([4]), None),
        // `NEW + 2` is a later id of server 4.
        ("its server has a member", |scene| scene.add_member(NEW + 2, false), None),
    ]);

    let mut scene = Scene::new();
    scene.status.members.remove(&id(3));
    scene.connect(3, true, None);
    scene.status.applicants = ids([3]);
    // A cluster has a predecessor if it was restored from a backup.
    scene.status.predecessors = vec![Lineage::from_bytes([1; 16])];
    scene.check(&[
        ("a voter of a restored cluster", |_| {}, Some(Change::Add(id(3)))),
        ("not restored", |scene| scene.status.predecessors.clear(), None),
        ("not configured", |scene| scene.status.configured = ids([1, 2]), None),
    ]);
}

#[test]
fn only_a_change_that_has_succeeded_is_reported() {
    let mut sole = Testbed::sole_voter(|config| config);
    let mut controller = Controller::new(sole.client(1));
    for (change, succeeds) in [(Change::Promote(id(2)), false), (Change::Add(id(2)), true)] {
        // `carry_out` starts a change, and returns the previous one once that has succeeded. Member
        // 2 is no learner, so its promotion fails.
        assert_eq!(controller.carry_out(Some(change)), None);
        sole.run(Duration::from_millis(200));
        assert_eq!(controller.carry_out(None), succeeds.then_some(change));
    }
}

#[test]
fn a_new_id_is_dialed_unless_the_old_one_has_completed_a_handshake() {
    let dial = Action::Dial(id(NEW), address(NEW));
    let mut scene = Scene::new();
    scene.connect(2, false, Some(NEW));
    assert!(scene.actions().contains(&dial));
    scene.connect(2, true, Some(NEW));
    assert!(!scene.actions().contains(&dial));
}

/// The predecessor here is the member that the same server ran before.
#[test]
fn a_member_first_dials_the_configured_servers_and_those_that_its_predecessor_knew() {
    let dials = |servers: &[u64]| {
        Vec::from_iter(servers.iter().map(|&server| Action::Dial(id(server), address(server))))
    };
    let mut supervisor = Supervisor::by_member_id(ensemble());
    assert_eq!(supervisor.member_started(id(1)), dials(&[2, 3]));
    let mut scene = Scene::new();
    scene.record(5);
    supervisor.observe(&scene.status, &[], &scene.recorded, Duration::ZERO);
    assert_eq!(supervisor.member_started(id(1)), dials(&[2, 3, 5]));
}

#[test]
fn an_empty_server_bootstraps_only_if_nothing_suggests_that_a_cluster_exists() {
    let empty =
        StoreFacts { state: StoreState::Empty, id: id(1), was_removed: false, hides_data: false };
    let listed = || Supervisor::by_member_id(ensemble());
    // `hides_data` means that the server has other data, such as ZooKeeper's. The last server is
    // told to join. The 0 below is the random number for a new id.
    for (mut supervisor, store, role) in [
        (listed(), empty, numbered::Role::Founder),
        (listed(), StoreFacts { was_removed: true, ..empty }, numbered::Role::Joiner),
        (listed(), StoreFacts { hides_data: true, ..empty }, numbered::Role::Joiner),
        (Supervisor::by_number(id(1), true), empty, numbered::Role::Joiner),
    ] {
        assert_eq!(supervisor.open(store, 0).expect("it may start").role, role, "{store:?}");
    }

    // Data that the cluster has rejected is kept, and the server stops with the reason.
    let mut supervisor = listed();
    let removed = Ended::Removed { id: id(1) };
    supervisor.member_ended(removed.clone()).expect("the store decides");
    let founded = StoreFacts { state: StoreState::Founded, ..empty };
    assert_eq!(supervisor.open(founded, 0), Err(Stop::Ended(removed)));
}

#[test]
fn a_store_with_data_counts_itself_and_the_servers_that_it_joins_as_voters() {
    // Each case has the member, the servers that it joins, whether it has data, and then the
    // expected founders and number of voters. The configured voters are 1 to 3. Member 7 is not
    // among them, so it counts as a fourth. In the last case server 5 is the fourth, because server
    // 4 is an observer.
    for (member, join, has_state, founders, voters) in [
        (1, None, true, ids([1, 2, 3]), 3),
        (7, None, true, ids([7]), 4),
        (1, Some(ids([4, 5])), false, ids([1, 2, 3]), 3),
        (1, Some(ids([4, 5])), true, ids([1, 2, 3]), 4),
    ] {
        let ensemble = Ensemble { join, ..ensemble() };
        let cluster = ClusterId::named("testbed");
        let config =
            ensemble.member_config(cluster, id(member), numbered::Role::Founder, has_state);
        let config = config.build().expect("valid");
        assert_eq!((config.founders, config.configured_voters), (Some(founders), voters));
    }
}

#[test]
fn a_server_number_must_be_below_the_modulus() {
    for (number, is_valid) in [(MODULUS.get() - 1, true), (MODULUS.get(), false)] {
        let config = Config::founding(ClusterId::named("testbed"), id(1), ids([1, number]));
        let builder = Host::builder(config.build().expect("valid")).self_healing();
        assert_eq!(builder.open(MemoryStore::new()).is_ok(), is_valid, "{number}");
    }
}

fn store_dir(fs: &MemoryFs) -> StoreDir {
    StoreDir::new(Arc::new(fs.clone()), FsPath::new("/data"), ClusterId::named("testbed"))
}

#[test]
fn a_server_reopens_the_store_of_its_new_id_and_remembers_a_removal() {
    // A store is set aside, in place of being discarded, only after the removal of its member.
    for (action, was_removed) in [(StoreAction::Discard, false), (StoreAction::SetAside, true)] {
        let mut dir = store_dir(&MemoryFs::new());
        let old = dir.open(id(2)).expect("it is created");
        let opening = Opening { store: action, id: id(NEW), role: numbered::Role::Joiner };
        drop(dir.prepare(old, opening).expect("the disk works"));

        assert!(dir.open(id(3)).is_err(), "the store belongs to another server");
        let store = dir.open(id(2)).expect("it is the same server");
        let facts = dir.facts(&store, id(2));
        assert_eq!((facts.id, facts.was_removed), (id(NEW), was_removed), "{action:?}");
    }
}

#[test]
fn a_change_of_the_files_that_fails_leaves_no_store() {
    let mut dir = store_dir(&MemoryFs::new());
    drop(dir.open(id(2)).expect("it is created"));
    dir.change_files(|| Err(io::Error::other("interrupted"))).expect_err("it has failed");
    assert_eq!(dir.open(id(3)).expect("a new store is created").id, id(3));
}

/// While its files change, a directory is marked by the file `INCOMPLETE`. After a power cut,
/// neither of the two new files may therefore be the only one.
#[test]
fn a_power_cut_leaves_the_files_of_a_change_complete_or_marked() {
    let fs = MemoryFs::new();
    fs.record();
    let create = |name| fs.create(&FsPath::new("/data").join(name)).map(drop);
    store_dir(&fs).change_files(|| ["a", "b"].into_iter().try_for_each(create)).expect("changed");
    // Each moment is the disk at one operation. A crash keeps a random part of the unsynced
    // changes.
    for moment in fs.recorded() {
        for seed in 0..32 {
            let survivor = moment.fork();
            survivor.crash(Keep::Random { seed });
            let names = survivor.list(FsPath::new("/data")).expect("it is listed");
            assert!(names != ["a"] && names != ["b"], "{names:?}");
        }
    }
}

/// Returns the configuration of the first of three servers, with the backup of another cluster.
fn restoring_server() -> crate::base::config::ConfigBuilder {
    let mut old = Testbed::sole_voter(|config| config);
    let backup: Vec<_> = old.host(1).node().image().chunks().collect();
    let config = Config::restoring(ClusterId::named("testbed"), id(1), [id(1)], backup);
    config.configured_members(ids([1, 2, 3])).found_at_once(true)
}

/// The server may have restored the backup before, and lost its disk since. If it did not listen
/// for the other servers, it would start a second cluster beside theirs.
#[test]
fn a_self_healing_server_listens_before_it_restores_despite_found_at_once() {
    let mut server = Testbed::of_one(restoring_server(), HostBuilder::self_healing);
    server.run(Duration::from_millis(100));
    // `Calls` means that the founder is listening for members of an existing cluster.
    assert_eq!(server.host(1).node().status().waiting, Some(crate::core::node::Waiting::Calls));
}

/// The command line of release 0.4 can be built with this library. It runs the policy without
/// declaring that with `healed_by_policy`.
#[test]
fn the_policy_promotes_a_returning_server_whether_or_not_the_configuration_names_the_policy() {
    for names_policy in [true, false] {
        let config = sole_founder().id_modulus(MODULUS).configured_members(ids([1, 2, 3]));
        let config = if names_policy { config.healed_by_policy() } else { config };
        let mut leader = Testbed::of_one(config, |builder| builder).ready();
        leader.wait(leader.client(1).add_learner(id(NEW))).expect("a sole voter commits");

        let status = Status { synced: ids([NEW]), ..leader.host(1).node().status() };
        let mut scene = Scene { status, connections: Vec::new(), recorded: Addresses::new() };
        scene.connect(NEW, true, None);
        let promotion = Action::Change(Change::Promote(id(NEW)));
        assert!(scene.actions().contains(&promotion), "names_policy: {names_policy}");
    }
}

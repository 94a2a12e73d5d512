//! Followers learn of the changes that an ACL hides, and do no work for that at rest
//! (docs/design/service.md, "Hidden changes").

use futures_util::{FutureExt, future::try_join_all};
use testkit::length;

use super::{
    fixtures::{add_remote_client, everyone, sole_member},
    hidden::on_each_host,
    operating::path,
    *,
};
use crate::{
    base::{
        config::Limits,
        cost::{Spent, Unit},
        op::{Acl, CreateMode, Identities, Op, Rights, Txn},
    },
    client::Completion,
    service::Followed,
};

/// The cost of a time in which a service does nothing.
#[derive(Debug)]
struct Rest {
    /// The counted work of the member and of the client, which includes the bytes between them.
    work: Duration,
    requests: u64,
}

impl Rest {
    /// Measures 20 s at rest, while the service keeps the handles that `start` returns.
    fn measure<T>(is_remote: bool, start: impl FnOnce(&mut Fleet, &Service) -> T) -> Self {
        let mut fleet = sole_member();
        let host = if is_remote { add_remote_client(&mut fleet) } else { 0 };
        let service = fleet.service(host);
        // This keeps the session open. Closing it would be a change.
        let _here = fleet.wait(service.register("/here", "")).unwrap();
        let _handles = start(&mut fleet, &service);
        // Each watch reports its position once after the last write, and then finds no change.
        fleet.run_for(15 * SECOND);
        let requests_before = requests(&service);
        let before = Spent::now();
        fleet.run_for(20 * SECOND);
        Self { work: Spent::now().since(before), requests: requests(&service) - requests_before }
    }

    /// Asserts that `count` further items cost no request, and less than half a visit each.
    #[track_caller]
    fn assert_same_as(&self, few: &Self, count: usize) {
        let work_max = few.work + Unit::Visit.time(count as u64 / 2);
        assert!(self.work < work_max && self.requests == few.requests, "{few:?} became {self:?}");
    }
}

fn requests(service: &Service) -> u64 {
    service.client().shared().test_hooks.submitted.lock().all
}

/// Makes a call for each of the paths `/tree/0` to `/tree/{count - 1}`, and returns the results.
fn for_each_path<T: 'static>(
    fleet: &mut Fleet,
    count: usize,
    call: impl Fn(String) -> Completion<T>,
) -> Vec<T> {
    let calls: Vec<_> = (0..count).map(|number| call(format!("/tree/{number}"))).collect();
    fleet.wait(try_join_all(calls)).unwrap()
}

/// Applies `ops` in one transaction of a superuser.
fn administer(fleet: &mut Fleet, ops: impl IntoIterator<Item = Op>) {
    let admin = fleet.client(0).with_identities(Identities::superuser());
    fleet.wait(admin.txn(Txn::all(ops))).unwrap();
}

fn unreadable() -> Acl {
    everyone(Rights::CREATE | Rights::WRITE | Rights::DELETE)
}

fn hide(at: &str) -> Op {
    Op::SetAcl { path: path(at), acl: unreadable(), version: None }
}

fn show(at: &str) -> Op {
    Op::SetAcl { path: path(at), acl: Acl::open(), version: None }
}

fn create(at: &str, acl: Acl) -> Op {
    let mode = CreateMode::Persistent;
    Op::Create { path: path(at).into(), data: "new".into(), mode, acl: Some(acl) }
}

fn delete(at: &str) -> Op {
    Op::Delete { path: path(at), version: None }
}

/// Returns whether a follower has changed or was loaded again, and marks it as seen.
fn has_changed<T>(followed: &Followed<T>) -> bool {
    followed.changed().now_or_never().is_some()
}

#[test]
fn a_large_followed_tree_costs_nothing_at_rest() {
    for is_remote in [false, true] {
        let without = Rest::measure(is_remote, |_, _| ());
        let with = Rest::measure(is_remote, |fleet, service| {
            for_each_path(fleet, COUNT, |at| service.put(at, ""));
            fleet.wait(service.follow_tree("/tree")).unwrap()
        });
        with.assert_same_as(&without, COUNT);
    }
}

#[test]
fn the_cost_at_rest_does_not_depend_on_the_number_of_followers() {
    for is_remote in [false, true] {
        let [few, many] = [1, 1 + COUNT].map(|count| {
            Rest::measure(is_remote, |fleet, service| {
                // The paths are readable, unreadable and absent.
                for_each_path(fleet, count.div_ceil(2), |at| service.put(at, ""));
                administer(fleet, (0..count / 4).map(|number| hide(&format!("/tree/{number}"))));
                let values = for_each_path(fleet, count, |at| service.follow(at));
                (values, for_each_path(fleet, count, |at| service.living(at)))
            })
        });
        many.assert_same_as(&few, COUNT);
    }
}

#[test]
fn the_cost_at_rest_does_not_depend_on_the_number_of_registrations() {
    for (is_remote, acl) in [(false, unreadable()), (true, unreadable()), (true, Acl::open())] {
        let [few, many] = [1, 1 + COUNT].map(|count| {
            Rest::measure(is_remote, |fleet, service| {
                administer(fleet, [create("/instances", acl.clone())]);
                for_each_path(fleet, count, |data| service.register("/instances", data))
            })
        });
        many.assert_same_as(&few, COUNT);
    }
}

#[test]
fn groups_of_partitions_make_no_requests_at_rest() {
    let [few, many] = [1, 8].map(|count| {
        Rest::measure(true, |fleet, service| {
            let join = |number| service.partitions(format!("/{number}"), 1, |_, _| pending::<()>());
            Vec::from_iter((0..count).map(|number| fleet.spawn(join(number))))
        })
    });
    assert_eq!(many.requests, few.requests);
}

#[test]
fn thousands_of_followers_notice_a_lost_and_a_returned_permission() {
    let count = length::pick(2_000, 6_000);
    on_each_host(|fleet, service, _| {
        for_each_path(fleet, count, |at| service.put(at, ""));
        let followers = for_each_path(fleet, count, |at| service.follow(at));
        let paths = Vec::from_iter((0..count).map(|number| format!("/tree/{number}")));
        for (change, denied) in [(hide as fn(&str) -> Op, count), (show, 0)] {
            for paths in paths.chunks(500) {
                administer(fleet, paths.iter().map(|at| change(at)));
            }
            fleet.run_for(SECOND);
            assert_eq!(followers.iter().filter_map(Followed::error).count(), denied);
        }
    });
}

#[test]
fn changes_of_znodes_that_a_follower_never_had_cost_it_nothing() {
    on_each_host(|fleet, service, _| {
        administer(fleet, [create("/tree", Acl::open()), create("/other", Acl::open())]);
        let tree = fleet.wait(service.follow_tree("/tree")).unwrap();
        tree.get();
        let before = requests(service);
        for _ in 0..10 {
            let secret = "/tree/secret";
            let ops = [create(secret, unreadable()), hide(secret), delete(secret)];
            for op in ops.into_iter().chain([hide("/other"), show("/other")]) {
                administer(fleet, [op]);
            }
            fleet.run_for(2 * SECOND);
        }
        assert!(!has_changed(&tree));
        // The host of a local service has also submitted the 50 transactions.
        let own = if service.client().shared().is_remote() { 0 } else { 50 };
        assert_eq!(requests(service) - before, own);
    });
}

#[test]
fn a_hidden_deletion_shows_beside_other_unreadable_znodes_and_constant_changes_of_acls() {
    on_each_host(|fleet, service, _| {
        for_each_path(fleet, 2, |at| service.put(at, ""));
        let tree = fleet.wait(service.follow_tree("/tree")).unwrap();
        // The number of znodes stays the same.
        administer(fleet, [hide("/tree/0"), create("/tree/secret", unreadable())]);
        administer(fleet, [delete("/tree/0")]);
        // Each of these changes puts off the reload that the previous one has asked for.
        for _ in 0..30 {
            administer(fleet, [show("/tree/1")]);
            fleet.run_for(200 * MS);
        }
        assert!(tree.latest().keys().eq(&[path("/tree"), path("/tree/1")]));
    });
}

/// The watches of one path share the work for a large transaction.
#[test]
fn each_follower_learns_of_a_hidden_deletion_in_a_large_transaction() {
    on_each_host(|fleet, service, _| {
        for_each_path(fleet, 20, |at| service.put(at, ""));
        let trees = [(); 3].map(|()| fleet.wait(service.follow_tree("/tree")).unwrap());
        administer(fleet, [hide("/tree/0")]);
        administer(fleet, (0..20).map(|number| delete(&format!("/tree/{number}"))));
        fleet.run_for(SECOND);
        assert_eq!(trees.map(|tree| tree.latest().len()), [1; 3]);
    });
}

#[test]
fn a_series_of_hidden_deletions_reloads_a_tree_only_every_few_seconds() {
    on_each_host(|fleet, service, _| {
        for_each_path(fleet, 20, |at| service.put(at, ""));
        let tree = fleet.wait(service.follow_tree("/tree")).unwrap();
        tree.get();
        let mut loads = 0;
        for number in 0..20 {
            let at = format!("/tree/{number}");
            administer(fleet, [hide(&at), delete(&at)]);
            fleet.run_for(SECOND / 2);
            loads += usize::from(has_changed(&tree));
        }
        assert!((1..=3).contains(&loads), "{loads} loads in 10 s");
        fleet.expect(Duration::ZERO..=6 * SECOND, || tree.latest().len() == 1);
    });
}

#[test]
fn a_path_that_is_created_unreadable_is_denied_until_it_is_deleted_or_replaced() {
    on_each_host(|fleet, service, log| {
        let value = fleet.wait(service.follow("/value")).unwrap();
        let endings =
            [vec![delete("/value")], vec![delete("/value"), create("/value", Acl::open())]];
        for ending in endings {
            administer(fleet, [create("/value", unreadable())]);
            let is_denied = || value.error().is_some_and(|error| error.op().is_some());
            fleet.expect(Duration::ZERO..=PROMPT, is_denied);
            administer(fleet, ending);
            fleet.expect(Duration::ZERO..=PROMPT, || !is_denied());
        }
        // No event reports a creation in the transaction that deletes an unreadable znode.
        fleet.expect(Duration::ZERO..=6 * SECOND, || value.error().is_none());
        assert_eq!(value.latest().unwrap(), "new");

        administer(fleet, [hide("/value")]);
        fleet.run_for(75 * SECOND);
        assert_eq!(log.take_warnings().len(), 2, "it warns once a minute");
        assert_eq!(value.latest().unwrap(), "new");
    });
}

#[test]
fn a_tree_drops_a_znode_that_was_deleted_during_a_denial_when_the_denial_ends() {
    on_each_host(|fleet, service, _| {
        for_each_path(fleet, 1, |at| service.put(at, ""));
        let tree = fleet.wait(service.follow_tree("/tree")).unwrap();
        administer(fleet, [hide("/tree"), hide("/tree/0")]);
        administer(fleet, [delete("/tree/0")]);
        fleet.run_for(6 * SECOND);
        // The service may not learn of a deletion below a path that it cannot read.
        assert_eq!((tree.latest().len(), tree.error().is_some()), (2, true));
        administer(fleet, [show("/tree")]);
        fleet.run_for(SECOND);
        assert_eq!((tree.latest().len(), tree.error()), (1, None));
    });
}

/// A member that is cut off catches up from the log, or after more writes from a snapshot.
#[test]
fn followers_learn_what_was_hidden_while_their_member_was_cut_off() {
    for writes in [0, 60] {
        let limits = Limits {
            snapshot_log_bytes: 1 << 10,
            log_tail_bytes_max: 1 << 10,
            ..Limits::default()
        };
        let builder = Cluster::builder().config(move |config| config.limits(limits.clone()));
        let mut fleet = Fleet::of(builder);
        let service = fleet.service(1);
        for_each_path(&mut fleet, 3, |at| service.put(at, ""));
        let tree = fleet.wait(service.follow_tree("/tree")).unwrap();
        let [lost, returned] =
            ["/tree/1", "/tree/2"].map(|at| fleet.wait(service.follow(at)).unwrap());
        administer(&mut fleet, [hide("/tree/0"), hide("/tree/2")]);
        fleet.until(|| returned.error().is_some());

        fleet.isolate(1);
        administer(&mut fleet, [delete("/tree/0"), hide("/tree/1"), delete("/tree/2")]);
        for _ in 0..writes {
            administer(&mut fleet, [show("/")]);
        }
        fleet.run_for(5 * SECOND);
        fleet.cluster.heal();
        fleet.run_for(5 * SECOND);
        assert!(tree.latest().keys().eq(&[path("/tree")]));
        assert!(lost.error().is_some());
        assert_eq!((returned.latest(), returned.error()), (None, None));
    }
}

/// The number of further znodes or handles, whose cost must not show.
const COUNT: usize = 300;

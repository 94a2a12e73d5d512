//! Followers of a leader, also if an ACL hides its events (docs/design/service.md, "Permissions and
//! locks").
//!
//! Some tests write an election's znodes by hand: each `c-latch-N` is a candidate, and the lowest
//! `N` leads. With only the right `ADMIN`, a znode is unreadable.

use super::*;
use crate::base::op::{Acl, Grant, Op, Principal, Rights, Txn};

/// The interval of 5 s at which a host checks its followers, plus 500 ms for their requests.
const CHECK: Duration = Duration::from_millis(5_500);

fn acl(rights: Rights) -> Acl {
    Acl::new([Grant { principal: Principal::World, rights }]).unwrap()
}

#[test]
fn a_follower_of_a_leader_notices_each_change_that_an_acl_has_hidden() {
    let mut out = RemoteClient::new();
    // This waits for a Raft leader.
    out.testbed.leader();
    let admin = out.testbed.client(1).with_identities(Identities::superuser());
    let admin = out.wait(admin.open_session(Duration::from_secs(60))).unwrap();
    let write = |out: &mut RemoteClient, ops: Vec<Op>| {
        for op in ops {
            out.wait(admin.txn(Txn::new(op))).unwrap();
            out.run(Duration::from_millis(50));
        }
    };
    let put = |path: &Path, data: &'static str| Op::Put { path: path.clone(), data: data.into() };
    let campaign = |path: &Path, data: &'static str| {
        let mode = CreateMode::Ephemeral;
        Op::Create { path: path.clone().into(), data: data.into(), mode, acl: None }
    };
    let grant =
        |path: &Path, rights| Op::SetAcl { path: path.clone(), acl: acl(rights), version: None };

    // The hidden changes are the arrival of a first leader, a new proposal, the succession of the
    // second candidate, and that succession in an election that stays unreadable. All cases run
    // side by side, so that they wait for the same check.
    let mut followers = Vec::new();
    for change in ["first-leader", "proposal", "successor", "successor-unreadable"] {
        let election = path(&format!("/{change}"));
        let first = election.join("c-latch-0000000001").unwrap();
        let second = election.join("c-latch-0000000002").unwrap();
        write(&mut out, vec![put(&election, "")]);
        if change != "first-leader" {
            write(&mut out, vec![campaign(&first, "old"), campaign(&second, "new")]);
        }
        for client in [out.testbed.client(2), out.client.clone()] {
            let leader = out.wait(Service::new(client).follow_leader(&election)).unwrap();
            assert_eq!(leader.latest().is_some(), change != "first-leader");
            followers.push((change, leader));
        }

        let hide = |path| grant(path, Rights::ADMIN);
        let show = |path| grant(path, Rights::ALL);
        let resign = Op::Delete { path: first.clone(), version: None };
        let ops = match change {
            "first-leader" => {
                // The new candidate inherits the ACL of the election, so it starts out hidden.
                vec![hide(&election), campaign(&first, "new"), show(&first), show(&election)]
            }
            "proposal" => vec![hide(&first), put(&first, "new"), show(&first)],
            "successor" => vec![hide(&election), hide(&first), resign, show(&election)],
            _ => vec![hide(&election), hide(&first), resign],
        };
        write(&mut out, ops);
    }

    out.run(CHECK);
    for (change, leader) in followers {
        if change == "successor-unreadable" {
            assert!(matches!(leader.error().expect(change).op(), Some(OpError::NoAuth { .. })));
        } else {
            assert_eq!(leader.latest(), Some("new".into()), "{change}");
        }
    }
}

#[test]
fn a_follower_of_a_quiet_election_makes_no_reads() {
    let mut out = RemoteClient::new();
    // This waits for a Raft leader.
    out.testbed.leader();
    for name in ["/led/c-latch-0000000001", "/vacant"] {
        out.wait(out.client.txn(Op::Put { path: path(name), data: "".into() }.into())).unwrap();
    }
    let service = Service::new(out.testbed.client(2));
    let _followers =
        ["/led", "/vacant", "/missing"].map(|name| out.wait(service.follow_leader(name)).unwrap());
    out.run(Duration::from_millis(200));
    let reads =
        |out: &RemoteClient| out.testbed.hosts[1].as_ref().unwrap().node().local_load().reads;
    let before = reads(&out);
    out.run(CHECK);
    assert_eq!(reads(&out), before);
}

#[test]
fn a_leader_is_followed_through_a_new_value_and_a_succession() {
    let mut testbed = Testbed::new();
    let at = path("/app/leader");
    let (one, two) = (testbed.session(1), testbed.session(2));
    let mut first = one.campaign(&at, "one");
    let first = testbed.until("a leader", |_| first.try_take()).expect("alone");
    let following = Service::new(testbed.client(3)).follow_leader(&at);
    let seen = testbed.wait(following).expect("it is loaded");
    let await_value = |testbed: &mut Testbed, value: &'static str| {
        testbed.until(value, |_| (seen.latest() == Some(value.into())).then_some(()));
    };
    await_value(&mut testbed, "one");
    let set = Op::Set { path: first.fence().path, data: "one again".into(), version: None };
    testbed.wait(first.txn(set.into())).expect("it leads");
    await_value(&mut testbed, "one again");
    let mut second = two.campaign(&at, "two");
    testbed.run(Duration::from_millis(200));
    assert_eq!(seen.latest(), Some("one again".into()), "a candidate does not lead");
    testbed.wait(first.release()).expect("resigned");
    let _second = testbed.until("a successor", |_| second.try_take()).expect("it is next");
    await_value(&mut testbed, "two");
}

#[test]
fn a_follower_of_an_unreadable_election_reports_the_denial_and_ends_with_its_host() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    let mut campaign = session.campaign(&path("/election"), "me");
    let _leader = testbed.until("a leader", |_| campaign.try_take()).unwrap();
    testbed.wait(session.set_acl(&path("/election"), acl(Rights::ADMIN), None)).unwrap();

    let following = Service::new(testbed.client(1)).follow_leader("/election");
    let mut leader = testbed.wait(following).unwrap();
    let error = testbed.until("the denial", |_| leader.error());
    assert!(matches!(error.op(), Some(OpError::NoAuth { .. })), "{error}");
    testbed.hosts[0] = None;
    assert!(matches!(leader.blocking().last(), Some(Err(Error::Closed { .. }))));
}

//! The conclusions that a host's probes draw from the status and from the reports of other voters
//! (docs/design/instances.md, "Permission to stop").
//!
//! The tests edit the status that the probes have last seen.

use super::*;
use crate::{ClusterId, Config, Host, core::node::MemberEntry, storage::store::MemoryStore};

fn id(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// Returns the probes of member 1, which follows member 2 in a cluster of three voters, and the
/// time of their clock.
fn of_follower() -> (Probes, Arc<Mutex<Duration>>) {
    let now = Arc::new(Mutex::new(Duration::ZERO));
    let time = Arc::clone(&now);
    let voters = [1, 2, 3].map(id);
    let config = Config::founding(ClusterId::named("test"), id(1), voters).build().unwrap();
    let builder = Host::builder(config).simulated(Clock::new(move || *time.lock()), || [7; 16]);
    let probes = builder.open(MemoryStore::new()).unwrap().probes();

    let mut state = probes.shared.state.lock();
    // Each entry is that of a voter.
    state.status.members = voters.map(|voter| (voter, MemberEntry::new(true, None))).into();
    state.status.configured = voters.into();
    state.status.leader = Some(id(2));
    // The member is part of a bootstrapped cluster.
    state.status.belongs = true;
    drop(state);
    (probes, now)
}

#[test]
fn a_voter_counts_if_it_has_answered_and_the_leader_reports_it_as_synced() {
    const LEADER: u64 = 2;
    const OTHER: u64 = 3;
    let (probes, now) = of_follower();
    let since = probes.client.now();
    let nonce = probes.shared.state.lock().status.incarnation.boot.nonce;
    // Delivers the answer of member `from`. Only the leader's has a list of the synced voters. The
    // nonce and the time match it with the request, and `OTHER` holds the permission.
    let report = |from, synced: Option<&[u64]>| {
        let synced = synced.map(|voters| voters.iter().copied().map(id).collect());
        probes.receive(ReportMessage {
            cluster: ClusterId::named("test"),
            nonce,
            asked_at: since,
            response: Some((id(from), synced)),
            stopping: Some(id(OTHER)),
        });
    };
    // The arguments are the times since which the leader's reports and the voters' answers count.
    let remainder = || probes.remainder(since, since);

    // The leader's word alone is not enough. `OTHER` counts as down once its own answer is overdue.
    report(LEADER, Some(&[LEADER, OTHER]));
    assert!(matches!(remainder(), Remainder::Undecided(_)));
    *now.lock() += REPORT_TIMEOUT;
    assert!(matches!(remainder(), Remainder::NoQuorum(_)));
    report(OTHER, None);
    assert_eq!(remainder(), Remainder::Quorum);

    // A member that cannot write stops without the permission, so its holder, `OTHER`, may stop at
    // the same time, and does not count.
    probes.shared.state.lock().status.waiting = Some(Waiting::Disk);
    assert!(matches!(remainder(), Remainder::Undecided(_)));
    probes.shared.state.lock().status.waiting = None;
    // An answer is not enough either, if the leader does not report the voter as synced.
    report(LEADER, Some(&[LEADER]));
    assert!(matches!(remainder(), Remainder::Undecided(_)));

    report(9, None);
    assert!(!probes.shared.state.lock().reports.contains_key(&id(9)), "it is no member");
}

#[test]
fn a_learner_needs_the_permission_only_if_self_healing_will_promote_it() {
    for is_numbered in [false, true] {
        let config = Config::founding(ClusterId::named("test"), id(1), [1, 2, 3].map(id));
        let builder = Host::builder(config.build().unwrap());
        let builder = if is_numbered { builder.self_healing() } else { builder };
        let builder = builder.simulated(Clock::new(|| Duration::ZERO), || [7; 16]);
        let host = builder.open(MemoryStore::new()).unwrap();
        let probes = host.probes();
        // Member 1 is configured as a voter, but is only a learner so far.
        probes.shared.state.lock().status.members = [(id(1), MemberEntry::new(false, None))].into();
        assert_eq!(probes.needs_permission(), Ok(is_numbered));
    }
}

#[test]
fn the_warnings_name_strangers_and_voters_that_differ_from_the_configuration() {
    let (probes, _) = of_follower();
    let status = probes.shared.state.lock().status.clone();
    let warnings = |status: Status| probes.shared.warnings(&status).concat();
    assert_eq!(warnings(status.clone()), "");
    let contacted = Status { strangers: [id(9)].into(), ..status.clone() };
    assert!(warnings(contacted).contains("another cluster"));
    let misconfigured = Status { configured: [id(1)].into(), ..status };
    assert!(warnings(misconfigured).contains("the configuration lists"));
}

#[test]
fn a_member_that_has_withdrawn_acknowledges_no_write_that_completes_later() {
    let now = Arc::new(Mutex::new(Duration::ZERO));
    let voters = [1, 2].map(id);
    let mut hosts = voters.map(|voter| {
        let time = Arc::clone(&now);
        let config = Config::founding(ClusterId::named("test"), voter, voters).found_at_once(true);
        let builder = Host::builder(config.seed(voter.as_u64()).build().unwrap());
        let entropy = move || u128::from(voter.as_u64()).to_le_bytes();
        let builder = builder.simulated(Clock::new(move || *time.lock()), entropy);
        builder.open(MemoryStore::new()).unwrap()
    });
    // Turns one host, and passes its messages to the other.
    let turn = |from: &mut Host, to: &Host| {
        for message in from.turn(from.now()).messages {
            to.inbox().deliver(from.id(), message.bytes);
        }
    };
    while hosts.iter().any(|host| host.node().status().check_ready().is_err()) {
        *now.lock() += Duration::from_millis(50);
        let [first, second] = &mut hosts;
        for _ in 0..10 {
            turn(first, second);
            turn(second, first);
        }
    }
    // The leader sorts last.
    hosts.sort_by_key(|host| host.node().is_leader());
    let [follower, leader] = &mut hosts;

    // The follower issues its write in this turn, and completes it in the next.
    let write = leader.client().set(&crate::Path::root(), "new", None);
    turn(leader, follower);
    turn(follower, leader);
    let permission = Arc::clone(&follower.probes().shared.permission);
    permission.set_disk_hung(true);
    // The follower withdraws for an hour. The write needs both voters, so it must stay pending.
    assert!(permission.withdraw_if_hung(Duration::from_secs(3_600)));
    for _ in 0..10 {
        turn(follower, leader);
        turn(leader, follower);
    }
    assert!(!write.is_done());
}

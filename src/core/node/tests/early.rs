//! Requests that arrive before a member knows the rules in force
//! (docs/design/releases.md, "Early requests").

use super::*;

fn put(path: &str) -> Request {
    plain(Op::Put { path: path.parse().expect("valid"), data: "1".into() }.into())
}

#[test]
fn early_requests_on_a_new_cluster_wait_and_keep_their_order() {
    let mut cluster = Cluster::new(3);
    let first = cluster.submit(id(2), put("/a"));
    let second = cluster.submit(id(2), plain(create("/a/b")));
    // There is no member 9, so the demotion fails once it is examined.
    let limits = cluster.limits.clone();
    let limits = cluster.submit(id(3), Request::SetLimits(limits));
    let demotion = cluster.submit(id(1), Request::Demote(id(9)));
    let invalid = cluster.node(id(2)).submit(put("/quorate/stopping"));
    assert!(matches!(invalid, Err(SubmitError::Reserved { .. })), "this need not wait");
    cluster.elect();
    cluster.run(5);
    cluster.reply(id(2), first).expect("all founders have the rules");
    cluster.reply(id(2), second).expect("its parent was put first");
    assert_eq!(cluster.changed(id(3), limits), Some(Ok(())));
    assert!(matches!(cluster.changed(id(1), demotion), Some(Err(RequestError::Membership(_)))));
}

#[test]
fn an_early_request_waits_for_the_log_after_a_restart_and_on_a_joining_member() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.elect();
    cluster.join(4);
    let joining = cluster.submit(id(4), put("/joined"));
    cluster.change(leader, Request::AddLearner(id(4))).expect("added");
    cluster.run(20);
    cluster.reply(id(4), joining).expect("the snapshot has the rules");

    let member = follower(&cluster);
    // `Cluster::start` would drain the node, and so replay its log.
    let restored = cluster.disks.get_mut(&member).expect("a disk").open();
    let node = Node::open(cluster.config(member), restored).expect("opens");
    assert_eq!(node.status().release, Release::FIRST, "the log has not been replayed");
    cluster.nodes.insert(member, node);
    cluster.outputs.insert(member, Vec::new());
    let restarted = cluster.submit(member, put("/restarted"));
    cluster.run(20);
    cluster.reply(member, restarted).expect("the log has the rules");
}

#[test]
fn early_requests_are_bounded_in_number_and_in_time() {
    let limits = Limits { pending_count_max: 16, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    // Without the third founder there is no bootstrap, so the requests stay early.
    cluster.kill(id(3));
    let tickets: Vec<Ticket> = (0..16).map(|_| cluster.submit(id(1), put("/a"))).collect();
    let excess = cluster.node(id(1)).submit(put("/a"));
    assert!(matches!(excess, Err(SubmitError::Overloaded { .. })), "{excess:?}");
    cluster.run(cluster.limits.request_ticks_max as usize);
    for ticket in tickets {
        assert_eq!(cluster.reply(id(1), ticket), Err(RequestError::NoLeader));
    }
}

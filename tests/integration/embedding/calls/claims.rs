//! Locks, elections, ephemeral znodes and leases.

use quorate::service::Layout;

use super::*;

#[test]
fn a_lock_passes_on_in_order_and_after_the_writes_of_its_holder() {
    let mut cluster = Cluster::ready();
    let calls = [0, 1, 2].map(|index| {
        let call = cluster.node(index).lock("/lock").unwrap();
        cluster.run(SECOND);
        call
    });
    let mut previous: Option<Fence> = None;
    for (index, call) in calls.into_iter().enumerate() {
        let fence = cluster.acquired(call);
        assert_eq!(cluster.held(index, call), Some(fence.clone()));
        assert_eq!(cluster.held((index + 1) % 3, call), None, "the id is of another node");
        assert!(calls[index + 1..].iter().all(|&later| !cluster.has_event(later)));
        if let Some(previous) = previous.replace(fence.clone()) {
            assert!(previous.token() < fence.token());
            let late = cluster.node(index).put_fenced(&previous, "/a", "late").unwrap();
            assert!(matches!(
                cluster.failure(late),
                Error::TermLost { outcome_unknown: false, .. }
            ));
            assert_eq!(cluster.value(index, "/a").unwrap(), (index - 1).to_string());
        }
        cluster.node(index).put_fenced(&fence, "/a", index.to_string()).unwrap();
        cluster.node(index).release(call);
        assert_eq!(cluster.held(index, call), None);
        assert_eq!(cluster.event(call), Event::Released { call });
    }
    assert_eq!(cluster.children("/lock"), 0);
}

#[test]
fn a_leader_that_is_cut_off_learns_of_its_loss_first_and_campaigns_again() {
    // The first is also the Raft leader.
    for holder in [0, 1] {
        let mut cluster = Cluster::ready();
        let first = cluster.node(holder).join_election("/leader", "first").unwrap();
        let old = cluster.acquired(first);
        let second = cluster.node(2).join_election("/leader", "second").unwrap();
        cluster.run(30 * SECOND);
        assert_eq!(cluster.events, []);

        cluster.cut_off.insert(holder);
        let (lost_at, lost) = cluster.timed_event(first);
        assert_eq!(lost, Event::Lost { call: first });
        assert!(cluster.timed_event(second).0 > lost_at);
        cluster.cut_off.clear();
        cluster.node(2).release(second);
        assert!(cluster.acquired(first).token() > old.token());
        let late = cluster.node(holder).put_fenced(&old, "/a", "").unwrap();
        assert!(matches!(cluster.failure(late), Error::TermLost { .. }));
    }
}

#[test]
fn a_paused_holder_holds_nothing_even_before_its_next_tick() {
    let mut cluster = Cluster::ready();
    let [lock, lease] = [cluster.node(1).lock("/lock"), cluster.node(1).grant_lease(5 * SECOND)]
        .map(Result::unwrap);
    cluster.acquired(lock);
    cluster.event(lease);
    cluster.paused.insert(1);
    cluster.ask(2, |node| node.lock("/lock"));
    let now = cluster.time();
    assert_eq!((cluster.held(1, lock), cluster.node(1).held_lease(lease, now)), (None, None));
    assert_eq!(
        cluster.node(1).held(lock, Now { mono: STEP, ..now }),
        None,
        "that is another clock"
    );
    assert!(Node::timeout(cluster.node(1), now).unwrap().is_zero());
    cluster.paused.clear();
    cluster.step();
    assert!(cluster.has_event(lock) && cluster.has_event(lease));
}

#[test]
fn the_timeout_ends_when_a_lock_is_lost() {
    let mut cluster = Cluster::ready();
    let lock = cluster.node(1).lock("/lock").unwrap();
    cluster.acquired(lock);
    let mut now = cluster.time();
    let Server { node, disk, .. } = &mut cluster.servers[1];
    let (start, mut passes, mut events) = (now.mono, 0, Vec::new());
    while events.is_empty() {
        let timeout = node.timeout(now).unwrap();
        now.mono += timeout;
        let just_before = Now { mono: now.mono - Duration::from_nanos(1), ..now };
        assert!(node.held(lock, just_before).is_some(), "the loop has overslept");
        passes += 1;
        node.tick(now).unwrap();
        while let Some(ready) = node.ready() {
            disk.persist(node, ready.write);
            events.extend(ready.events);
        }
    }
    assert_eq!(events, [Event::Lost { call: lock }]);
    assert!(passes <= (now.mono - start).as_millis() / 50 + 3, "it wakes once for each tick");
}

#[test]
fn a_holder_whose_znode_is_deleted_loses_the_lock_and_a_waiter_joins_again() {
    let mut cluster = Cluster::ready();
    let holder = cluster.node(1).lock("/lock").unwrap();
    cluster.acquired(holder);
    let waiter = cluster.node(2).lock("/lock").unwrap();
    cluster.run(SECOND);
    cluster.apply(Op::DeleteTree { path: path("/lock") });
    assert_eq!(cluster.event(holder), Event::Lost { call: holder });
    cluster.acquired(waiter);
    cluster.run(SECOND);
    assert_eq!((cluster.children("/lock"), &cluster.events[..]), (1, &[][..]));
}

#[test]
fn a_release_during_a_long_partition_times_out_and_leaves_no_znode() {
    for steps_before_release in [0, 2] {
        let mut cluster = Cluster::ready();
        cluster.node(1).set_session_ttl(120 * SECOND).unwrap();
        cluster.ask(1, |node| node.put("/lock", ""));
        cluster.cut_off.insert(1);
        let node = cluster.node(1);
        let calls = [
            node.lock("/lock"),
            node.create_ephemeral("/lock/own", ""),
            node.grant_lease(60 * SECOND),
        ]
        .map(Result::unwrap);
        cluster.run(steps_before_release * STEP);
        calls.into_iter().for_each(|call| cluster.node(1).release(call));
        cluster.run(25 * SECOND);
        cluster.cut_off.clear();
        assert!(calls.iter().all(|call| cluster.has_event(*call)));
        for call in calls {
            match cluster.event(call) {
                Event::Failed { error, .. } => assert!(error.outcome_unknown()),
                // Only a claim whose write was never sent can be released without a quorum.
                event => assert_eq!((event, steps_before_release), (Event::Released { call }, 0)),
            }
        }
        cluster.run(5 * SECOND);
        assert_eq!((cluster.children("/lock"), &cluster.events[..]), (0, &[][..]));
    }
}

#[test]
fn an_acl_denies_a_lock_but_not_its_release() {
    let mut cluster = Cluster::ready();
    cluster.put("/lock", "");
    let holder = cluster.node(1).lock("/lock").unwrap();
    cluster.acquired(holder);
    cluster.restrict("/lock", Rights::READ);
    let refused = cluster.node(2).join_election("/lock", "").unwrap();
    assert!(is_denied(&cluster.failure(refused)));
    assert!(cluster.log.text().contains("a call has failed, and is not repeated"));
    cluster.node(1).release(holder);
    assert_eq!(cluster.event(holder), Event::Released { call: holder });
    assert_eq!(cluster.children("/lock"), 0);
}

#[test]
fn an_ephemeral_znode_has_one_owner() {
    let mut cluster = Cluster::ready();
    let first = cluster.node(1).create_ephemeral("/nodes/n1", "first").unwrap();
    assert_eq!(*cluster.acquired(first).znode(), path("/nodes/n1"));
    let second = cluster.node(2).create_ephemeral("/nodes/n1", "second").unwrap();
    assert_eq!(
        cluster.failure(second).op(),
        Some(&OpError::NodeExists { path: path("/nodes/n1") })
    );
    assert_eq!(cluster.value(2, "/nodes/n1").unwrap(), "first");
    cluster.node(1).release(first);
    assert_eq!(cluster.event(first), Event::Released { call: first });
    assert_eq!(cluster.value(2, "/nodes/n1"), None);
}

#[test]
fn an_ephemeral_znode_can_be_created_again_right_behind_its_release() {
    for steps_before_release in 0..8 {
        let mut cluster = Cluster::ready();
        let first = cluster.node(1).create_ephemeral("/own", "first").unwrap();
        cluster.run(steps_before_release * STEP);
        cluster.node(1).release(first);
        let second = cluster.node(1).create_ephemeral("/own", "second").unwrap();
        cluster.acquired(second);
        assert_eq!(cluster.value(2, "/own").unwrap(), "second");
    }
}

#[test]
fn a_lease_lasts_until_it_is_released_revoked_or_cut_off() {
    for end in ["released", "revoked", "cut off"] {
        let mut cluster = Cluster::ready();
        let call = cluster.node(1).grant_lease(2 * SECOND).unwrap();
        let Event::Granted { lease, .. } = cluster.event(call) else { panic!("no lease") };
        let put = Op::PutLeased { path: path("/up"), data: "".into(), lease: Some(lease) };
        cluster.ask(1, |node| node.txn(put.into()));
        cluster.run(20 * SECOND);
        let now = cluster.time();
        assert_eq!(cluster.node(1).held_lease(call, now), Some(lease));

        match end {
            "released" => cluster.node(1).release(call),
            "revoked" => _ = cluster.node(1).txn(Op::Revoke { lease }.into()).unwrap(),
            _ => _ = cluster.cut_off.insert(1),
        }
        let expected =
            if end == "released" { Event::Released { call } } else { Event::Lost { call } };
        assert_eq!(cluster.event(call), expected);
        assert_eq!(cluster.node(0).view().read(&path("/up")).is_ok(), end == "cut off");
        cluster.run(3 * SECOND);
        assert_eq!(cluster.value(0, "/up"), None);
    }
}

#[test]
fn a_fast_takeover_shortens_the_session() {
    let mut cluster = Cluster::ready_with(|config| config.fast_takeover(SECOND / 2));
    let holder = cluster.node(1).lock("/lock").unwrap();
    cluster.acquired(holder);
    let waiter = cluster.node(2).lock("/lock").unwrap();
    cluster.run(10 * SECOND);
    assert_eq!(cluster.events, []);
    cluster.cut_off.insert(1);
    let start = cluster.now;
    cluster.acquired(waiter);
    assert!(cluster.now - start < SECOND && cluster.has_event(holder));
}

#[test]
fn the_layout_names_the_znode() {
    let mut cluster = Cluster::ready();
    cluster.node(1).set_layout(Layout::Kazoo).unwrap();
    let call = cluster.node(1).lock("/lock").unwrap();
    assert!(cluster.acquired(call).znode().name().contains("__lock__"));
}

//! Reads and writes: their order, their failures, and their options.

use quorate::{
    node::{Misuse, Output, Request},
    tree::CreateMode,
};

use super::*;

#[test]
fn calls_before_the_first_election_take_effect_in_order() {
    let mut cluster = Cluster::with(|config| config);
    let node = cluster.node(1);
    let calls = [
        node.get("/a"),
        node.put("/a", "1"),
        node.get("/a"),
        node.put("/a", "2"),
        node.get("/a"),
        node.delete("/a"),
        node.get("/a"),
    ];
    let values = calls.map(|call| match cluster.event(call.unwrap()) {
        Event::Value { znode, .. } => znode.map_or("missing".into(), |(data, _)| data),
        Event::Written { .. } => Bytes::from("written"),
        other => panic!("{other:?}"),
    });
    assert_eq!(values, ["missing", "written", "1", "written", "2", "written", "missing"]);
}

#[test]
fn a_burst_beyond_the_window_is_applied_once_and_in_order_across_a_failover() {
    let mut cluster = Cluster::ready();
    cluster.put("/queue", "");
    let append = |number: u32| Op::Create {
        path: Path::sequential_prefix("/queue/i-").unwrap(),
        data: number.to_string().into(),
        mode: CreateMode::PersistentSequential,
        acl: None,
    };
    let calls =
        Vec::from_iter((0..3_000).map(|it| cluster.node(1).txn(append(it).into()).unwrap()));
    cluster.until(|cluster| cluster.has_event(calls[0]));
    assert!(!cluster.has_event(calls[2_999]));
    cluster.cut_off.insert(0);
    cluster.until(|cluster| cluster.has_event(calls[2_999]));
    assert!(cluster.events.iter().map(|(_, event)| event.call().unwrap()).eq(calls));

    let view = cluster.node(1).view();
    let items = view.subtree(&path("/queue")).unwrap().skip(1).map(|(_, data, _)| data);
    assert!(items.eq((0..3_000).map(|number| Bytes::from(number.to_string()))));
}

#[test]
fn without_a_quorum_a_call_times_out_and_says_whether_it_may_have_been_applied() {
    let mut cluster = Cluster::ready();
    cluster.node(1).set_session_ttl(60 * SECOND).unwrap();
    cluster.ask(1, |node| node.put("/a", "0"));
    cluster.cut_off.insert(1);
    let node = cluster.node(1);
    let [sent, read, unsent] =
        [node.put("/a", "1"), node.get("/a"), node.put("/b", "1")].map(Result::unwrap);
    let start = cluster.now;
    assert!(cluster.failure(sent).outcome_unknown());
    assert!((10 * SECOND..11 * SECOND).contains(&(cluster.now - start)));
    assert!(cluster.failure(read).is_transient());
    assert!(!cluster.failure(unsent).outcome_unknown());

    cluster.cut_off.clear();
    assert_eq!(cluster.value(1, "/b"), None);
}

#[test]
fn a_lost_session_is_reported_and_replaced() {
    let mut cluster = Cluster::ready();
    let create = Op::Create {
        path: path("/own").into(),
        data: "".into(),
        mode: CreateMode::Ephemeral,
        acl: None,
    };
    cluster.ask(1, |node| node.txn(create.into()));
    cluster.run(30 * SECOND);
    assert!(cluster.value(0, "/own").is_some(), "the session is renewed");
    cluster.cut_off.insert(1);
    cluster.run(15 * SECOND);
    cluster.cut_off.clear();
    cluster.until(|cluster| !cluster.events.is_empty());
    assert!(matches!(cluster.events[..], [(_, Event::SessionEnded { .. })]));
    assert!(matches!(cluster.ask(1, |node| node.put("/a", "")), Event::Written { .. }));
    assert_eq!(cluster.value(1, "/own"), None);
}

#[test]
fn a_write_that_fails_does_not_hold_up_the_next() {
    let mut cluster = Cluster::ready();
    cluster.put("/closed", "");
    cluster.restrict("/closed", Rights::CREATE);
    let node = cluster.node(1);
    assert!(node.put("relative", "").is_err());
    let large = node.put("/a", vec![0; 8 << 20]).unwrap();
    let reserved = node.lock("/quorate/stopping").unwrap();
    let denied = [node.put("/closed", ""), node.get("/closed")].map(Result::unwrap);
    let next = node.put("/a", "1").unwrap();
    for call in [large, reserved] {
        assert!(!cluster.failure(call).is_transient());
    }
    for call in denied {
        assert!(is_denied(&cluster.failure(call)));
    }
    assert!(matches!(cluster.event(next), Event::Written { .. }));
}

#[test]
fn options_are_refused_after_the_first_call() {
    let mut cluster = Cluster::with(|config| config);
    let node = cluster.node(0);
    node.set_session_ttl(SECOND).unwrap();
    node.get("/a").unwrap();
    assert_eq!(node.set_session_ttl(SECOND), Err(Misuse::OptionAfterCall));
    assert_eq!(node.set_identities(Identities::superuser()), Err(Misuse::OptionAfterCall));
}

#[test]
fn the_number_of_unfinished_calls_is_limited() {
    let mut cluster = Cluster::with(|config| config);
    let refusal =
        (0..=131_072).find_map(|count| Some((count, cluster.node(0).put("/a", "").err()?)));
    assert_eq!(refusal, Some((131_072, Error::Full { max: 131_072 })));
}

#[test]
fn the_reply_to_a_request_of_the_application_reaches_no_call() {
    let config = Config::founding(ClusterId::named("one"), id(0), [id(0)]).found_at_once(true);
    let (mut node, mut disk) = Disk::open(config.build().unwrap(), MemoryStore::new()).unwrap();
    let put = Op::Put { path: path("/app/servers/1"), data: "up".into() };
    let ticket =
        node.submit(Request::Txn { identities: Identities::none(), txn: put.into() }).unwrap();
    let election = node.join_election("/app/leader", "me").unwrap();
    let (mut events, mut outputs) = (Vec::new(), Vec::new());
    for step in 0..300 {
        node.tick(Now { mono: step * STEP, wall_ms: 0 }).unwrap();
        while let Some(ready) = node.ready() {
            disk.persist(&mut node, ready.write);
            events.extend(ready.events);
            outputs.extend(ready.outputs);
        }
    }
    assert!(matches!(events[..], [Event::Acquired { call, .. }] if call == election), "{events:?}");
    assert!(
        matches!(outputs[..], [Output::Reply { ticket: own, result: Ok(_), .. }] if own == ticket)
    );
}

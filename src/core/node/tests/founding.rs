//! Tests of the bootstrap: at most one cluster forms, whichever disks and messages are lost
//! (docs/design/identity.md, "Founding" and "The bootstrap check").
//!
//! The fixture sets `found_at_once` by default. Without it, a sole founder listens for 100 ticks.
//! The bootstrap snapshot has term 1, so a member in that term has never voted. The store 99 is a
//! new, empty disk.

use prost::Message as _;

use super::*;
use crate::{
    base::proto,
    core::wire::{Body, Hello},
};

/// Returns a cluster that member 1 bootstrapped and two others joined. A founder that starts later
/// listens first.
fn grown() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.elect();
    for member in [2, 3] {
        cluster.join(member);
        cluster.change(id(1), Request::AddLearner(id(member))).expect("added");
        cluster.run(10);
        cluster.change(id(1), Request::Promote(id(member))).expect("promoted");
    }
    cluster.run(5);
    cluster.write(id(1), create("/data")).expect("written");
    cluster.found_at_once = false;
    cluster
}

/// Restarts a member with an empty disk and the same configuration.
fn wipe(cluster: &mut Cluster, member: NodeId, store: u8) {
    cluster.kill(member);
    cluster.disks.insert(member, Disk::new(store));
    cluster.start(member);
}

fn is_wiped(cluster: &Cluster, member: NodeId) -> bool {
    matches!(cluster.nodes[&member].ended(), Some(Ended::Wiped { .. }))
}

#[test]
fn a_sole_founder_listens_first() {
    let mut cluster = Cluster::new(0);
    cluster.found_at_once = false;
    cluster.founders = vec![id(1)];
    cluster.join(1);
    // The founder is still listening for *calls*, the contact from an existing cluster.
    cluster.run(95);
    let status = cluster.nodes[&id(1)].status();
    assert_eq!((status.waiting, status.term), (Some(Waiting::Calls), 1));
    cluster.run(30);
    assert_eq!(cluster.leader(), Some(id(1)));
    // Later restarts do not wait.
    cluster.restart(id(1));
    cluster.run(21);
    assert_eq!(cluster.leader(), Some(id(1)));
}

#[test]
fn a_sole_voter_elects_itself_in_its_first_tick_unless_it_expects_others() {
    let mut cluster = Cluster::new(1);
    cluster.run(1);
    assert_eq!(cluster.leader(), Some(id(1)));
    cluster.restart(id(1));
    cluster.run(1);
    assert_eq!(cluster.leader(), Some(id(1)));

    // If its configuration lists other voters, it waits for an election timeout, so that they can
    // report a second cluster before it accepts a write.
    cluster.configure = |_, config| config.configured_members((1..=3).map(id));
    cluster.restart(id(1));
    cluster.run(5);
    assert_eq!(cluster.leader(), None);
    cluster.elect();
}

#[test]
fn a_founder_that_lost_its_disk_founds_no_second_cluster() {
    // The frames of the wiped founder may be lost, because it knows no addresses of the others.
    for is_heard in [true, false] {
        // The founder is down for `pause` ticks, so the others may or may not have a new leader.
        for pause in [0, 5, 60] {
            let mut cluster = grown();
            cluster.kill(id(1));
            cluster.run(pause);
            let store = StoreId::from_bytes([99; 16]);
            cluster.lose = Box::new(move |it| !is_heard && it.incarnation.store == store);
            wipe(&mut cluster, id(1), 99);
            for _ in 0..300 {
                cluster.run(1);
                assert_eq!(cluster.nodes[&id(1)].status().term, 1, "it never votes");
            }
            assert!(is_wiped(&cluster, id(1)), "{:?}", cluster.nodes[&id(1)].status());
            cluster.kill(id(1));
            let leader = cluster.elect();
            assert!(cluster.exists(leader, "/data"));
        }
    }
}

#[test]
fn a_second_cluster_stops_on_contact_with_the_first() {
    let mut cluster = grown();
    cluster.lose = Box::new(|it| it.from == id(1) || it.to == id(1));
    wipe(&mut cluster, id(1), 99);
    cluster.run(150);
    assert!(cluster.nodes[&id(1)].is_leader(), "nobody could tell it");
    // The first cluster can now reach the second one, but not the reverse.
    cluster.lose = Box::new(|it| it.from == id(1));
    cluster.run(60);
    assert!(is_wiped(&cluster, id(1)), "{:?}", cluster.nodes[&id(1)].status());
    cluster.kill(id(1));
    let restored = cluster.disks.get_mut(&id(1)).expect("a disk").open();
    let refused = Node::open(cluster.config(id(1)), restored).map(drop);
    assert_eq!(refused, Err(OpenError::Local(LocalRecordError::SecondCluster)));
    cluster.elect();
}

/// Contact from another cluster must not stop a cluster, unless that is a sole founder which was
/// bootstrapped later than the caller's cluster.
#[test]
fn other_clusters_of_the_same_name_refuse_each_other_and_continue() {
    // Greets member 1 as member 8 of a cluster that records another store for member 1.
    // `member_since_ms` is when the caller became a member, or 0 if it is in contact with its own
    // member 1.
    let call = |cluster: &mut Cluster, member_since_ms| {
        // `true` makes the greeting ask for one in return.
        let own = cluster.nodes[&id(1)].admission.greeting(true);
        let receiver = Some(StoreId::from_bytes([77; 16]));
        let hello = Hello { receiver, member_since_ms, pins: Vec::new(), ..own };
        let store = StoreId::from_bytes([78; 16]);
        let boot = Boot { counter: 1, nonce: 1 };
        let frame = Frame {
            cluster: ClusterId::named("test"),
            from: id(8),
            to: id(1),
            incarnation: crate::base::id::Incarnation { store, boot },
            body: Body::Hello(hello),
        };
        let refused = cluster.node(id(1)).step(id(8), frame.encode());
        assert!(refused.is_err() || cluster.nodes[&id(1)].ended().is_some(), "{refused:?}");
        cluster.run(30);
    };
    let mut alone = Cluster::elected(1);
    alone.run(3);
    let since = alone.nodes[&id(1)].admission.member_since_ms();
    assert!(since > 0);
    // The callers are a cluster that is in contact with its own member 1, one of the same age, and
    // a younger one.
    for theirs in [0, since, since + 1_000] {
        call(&mut alone, theirs);
        assert_eq!(alone.leader(), Some(id(1)));
        assert!(alone.nodes[&id(1)].status().strangers.contains(&id(8)), "it says so");
    }
    let (mut grown, mut three, mut upgraded) = (grown(), Cluster::elected(3), Cluster::elected(1));
    // Release 0.1.0 did not record the time of the bootstrap.
    let disk = upgraded.disks.get_mut(&id(1)).expect("a disk");
    let local_record = disk.local.clone().expect("it was written");
    let mut local_record = proto::LocalRecord::decode(local_record).expect("its own");
    local_record.member_since_ms = 0;
    disk.local = Some(local_record.encode_to_vec().into());
    upgraded.restart(id(1));
    upgraded.run(30);
    // Even a much older cluster stops none of these.
    for cluster in [&mut grown, &mut three, &mut upgraded] {
        call(cluster, 1);
        assert_eq!(cluster.nodes[&id(1)].ended(), None, "of several, or of unknown age");
    }
    call(&mut alone, since - 1);
    assert!(is_wiped(&alone, id(1)), "it was founded after them, and alone");
}

/// Two founders commit while the third has missed a confirmation, and then one of the two loses its
/// disk. The third must not wait forever.
#[test]
fn contact_with_a_bootstrapped_founder_completes_the_bootstrap() {
    let mut cluster = Cluster::new(3);
    // Member 3 misses the greetings that would complete its bootstrap: those that confirm the list
    // of stores (`agrees`), and those of bootstrapped founders.
    let is_last =
        |it: &Frame| matches!(&it.body, Body::Hello(hello) if hello.agrees || hello.founded);
    cluster.lose = Box::new(move |it| it.to == id(3) && is_last(it));
    cluster.elect();
    cluster.write(id(1), create("/a")).expect("two are a majority");
    assert!(matches!(cluster.nodes[&id(3)].status().waiting, Some(Waiting::Founders(_))));
    wipe(&mut cluster, id(2), 99);
    cluster.lose = Box::new(|_| false);
    cluster.run(60);
    assert!(is_wiped(&cluster, id(2)));
    cluster.elect();
    cluster.run(5);
    assert!(cluster.exists(id(3), "/a"));
}

/// Before the bootstrap completes, a founder can retry with a new disk. Its old disk is then
/// refused.
#[test]
fn a_founder_that_loses_its_disk_before_the_founding_takes_part_with_the_new_one() {
    let mut cluster = Cluster::new(3);
    // The bootstrap cannot complete while member 3 is not heard.
    cluster.lose = Box::new(|it| it.from == id(3));
    cluster.run(20);
    let old = cluster.disks[&id(2)].clone();
    wipe(&mut cluster, id(2), 99);
    cluster.run(30);
    cluster.kill(id(2));
    let new = cluster.disks.insert(id(2), old.clone()).expect("it has one");
    cluster.start(id(2));
    cluster.run(30);
    assert!(is_wiped(&cluster, id(2)), "{:?}", cluster.nodes[&id(2)].status());
    cluster.kill(id(2));
    cluster.disks.insert(id(2), new);
    cluster.start(id(2));
    cluster.lose = Box::new(|_| false);
    cluster.elect();
    cluster.run(30);
    assert_eq!(cluster.nodes[&id(2)].ended(), None);
    cluster.assert_agreement();
}

#[test]
fn a_founder_that_the_others_do_not_list_is_notified() {
    for founded in [false, true] {
        let mut cluster = Cluster::new(0);
        cluster.founders = vec![id(1), id(2)];
        [1, 2].into_iter().for_each(|member| cluster.join(member));
        if founded {
            cluster.elect();
        }
        cluster.founders = vec![id(1), id(2), id(3)];
        cluster.join(3);
        cluster.run(50);
        let waiting = |member| cluster.nodes[&id(member)].status().waiting;
        let text = waiting(3).expect("it waits").to_string();
        assert_eq!(waiting(3), Some(Waiting::Unlisted(vec![id(1), id(2)])), "{text}");
        assert!(text.contains("members 1 and 2"), "{text}");
        // The other founders are held up by the different list only if they have not bootstrapped
        // yet.
        let told = (!founded).then_some(Waiting::OtherBootstrap(id(3)));
        assert_eq!(waiting(1), told, "lists that differ found nothing");
    }
}

/// Two processes run as member 3, and founders 1 and 2 switch between them in opposite order. An
/// earlier message of founder 1 is delayed.
#[test]
fn an_id_that_was_started_twice_founds_no_two_clusters() {
    let mut first = Cluster::new(3);
    // `second` holds only the second process of member 3. Each frame is delivered by hand.
    let mut second = Cluster::new(0);
    second.founders = first.founders.clone();
    second.disks.insert(id(3), Disk::new(99));
    second.start(id(3));
    [1, 2, 3].into_iter().for_each(|member| pass(&mut first, member));
    // Member 1 receives from the second process, and member 2 from the first. Here and below, three
    // rounds let each side learn and confirm the other's stores.
    for _ in 0..3 {
        let greeting = greeting(&mut second, 3, 1);
        hear(&mut first, 3, 1, greeting);
        exchange(&mut first, &[(2, 1), (3, 2), (1, 2)]);
    }
    // These greetings of member 1 name the second process, and are delivered late.
    let late = [2, 3].map(|to| greeting(&mut first, 1, to));
    // Member 1 switches to the first process, which it accepts after the second has been silent.
    pass(&mut first, 1);
    for _ in 0..3 {
        exchange(&mut first, &[(3, 1), (2, 1), (2, 3), (1, 3)]);
    }
    // Member 2 switches to the second process, and both get the late greetings.
    pass(&mut first, 2);
    let [to_founder, to_second] = late;
    for _ in 0..3 {
        let greeting = greeting(&mut second, 3, 2);
        hear(&mut first, 3, 2, greeting);
        hear(&mut first, 1, 2, to_founder.clone());
        let greeting = self::greeting(&mut first, 2, 3);
        hear(&mut second, 2, 3, greeting);
        hear(&mut second, 1, 3, to_second.clone());
    }
    // Returns the store of member 3 with which a founder has bootstrapped, if it has.
    let founded = |member: u64| {
        let admission = &first.nodes[&id(member)].admission;
        if admission.takes_part_in_raft() {
            admission.pin(id(3)).map(|pin| pin.store)
        } else {
            None
        }
    };
    let stores = [founded(1), founded(2)];
    assert!(stores.contains(&None) || stores[0] == stores[1], "two clusters: {stores:?}");
}

/// Lets four election timeouts pass in which the member receives nothing. It then accepts another
/// store for a silent founder.
fn pass(cluster: &mut Cluster, member: u64) {
    for _ in 0..40 {
        cluster.now += TICK;
        let now = Now { mono: cluster.now, wall_ms: 1_000_000 };
        cluster.node(id(member)).tick(now).expect("drained");
        cluster.drain(id(member));
    }
    cluster.network.clear();
}

/// Returns the greeting that `from` would now send to `to`.
fn greeting(cluster: &mut Cluster, from: u64, to: u64) -> Bytes {
    let node = cluster.node(id(from));
    // With `false`, the greeting asks for none in return.
    node.greet(id(to), false);
    node.drain.messages.pop().expect("a greeting").bytes
}

/// Delivers a greeting, and discards the responses.
fn hear(cluster: &mut Cluster, from: u64, at: u64, greeting: Bytes) {
    let heard = cluster.node(id(at)).step(id(from), greeting);
    assert!(heard.is_ok(), "{at} hears {from}: {heard:?}");
    cluster.drain(id(at));
    cluster.network.clear();
}

/// Delivers a current greeting for each pair of sender and receiver.
fn exchange(cluster: &mut Cluster, ways: &[(u64, u64)]) {
    for &(from, to) in ways {
        let greeting = greeting(cluster, from, to);
        hear(cluster, from, to, greeting);
    }
}

#[test]
fn a_waiting_founder_names_only_the_founder_that_is_down() {
    let mut cluster = Cluster::new(3);
    cluster.kill(id(3));
    cluster.run(20);
    assert_eq!(cluster.node(id(1)).status().waiting, Some(Waiting::Founders(vec![id(3)])));
}

/// Member 9 is a cluster of its own. Founder 1 meets it once, and must not bootstrap afterwards.
#[test]
fn empty_founders_remember_a_cluster_that_has_gone_silent() {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(9)];
    cluster.join(9);
    cluster.elect();
    cluster.found_at_once = false;
    cluster.configure = |_, config| config.configured_members([1, 2, 9].map(id));
    cluster.founders = vec![id(1), id(2)];
    cluster.join(1);
    cluster.run(10);
    cluster.kill(id(9));
    cluster.restart(id(1));
    cluster.join(2);
    cluster.run(400);
    assert_eq!(cluster.leader(), None);
    let waiting = cluster.nodes[&id(1)].status().waiting.unwrap().to_string();
    assert!(waiting.contains("which it has met earlier"), "{waiting}");
}

#[test]
fn founders_bootstrap_once_one_of_them_is_asked_and_never_on_an_old_request() {
    let mut cluster = Cluster { found_at_once: false, is_asked: false, ..Cluster::new(0) };
    cluster.founders = (1..=3).map(id).collect();
    let assert_waiting = |cluster: &mut Cluster| {
        cluster.run(200);
        for node in cluster.nodes.values() {
            let waiting = node.status().waiting.expect("it has no cluster").to_string();
            assert!(
                waiting.contains("nobody has asked") && waiting.contains("`found`"),
                "{waiting}"
            );
        }
    };
    // The request expires before the third founder starts.
    (1..=2).for_each(|member| cluster.join(member));
    assert!(cluster.node(id(2)).found());
    cluster.run(12_200);
    cluster.join(3);
    assert_waiting(&mut cluster);

    // It also expires while the process is paused, and gets no ticks.
    assert!(cluster.node(id(2)).found());
    cluster.now += Duration::from_secs(601);
    assert_waiting(&mut cluster);

    assert!(cluster.node(id(2)).found());
    cluster.elect();
    assert!(!cluster.node(id(2)).found());
    for member in 1..=3 {
        cluster.kill(id(member));
    }
    for member in 1..=3 {
        cluster.disks.insert(id(member.into()), Disk::new(10 + member));
        cluster.start(id(member.into()));
    }
    assert_waiting(&mut cluster);
}

/// Only member 2 has met the cluster of member 9, and must tell founder 1 about it.
#[test]
fn a_sole_founder_waits_beside_an_empty_member_that_has_met_a_cluster() {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(9)];
    cluster.join(9);
    cluster.elect();
    cluster.found_at_once = false;
    cluster.configure = |_, config| config.configured_members([1, 2, 9].map(id));
    cluster.founders = vec![id(2)];
    cluster.join(2);
    cluster.run(10);
    cluster.kill(id(9));
    cluster.founders = vec![id(1)];
    cluster.join(1);
    cluster.run(400);
    let waiting = cluster.nodes[&id(1)].status().waiting.unwrap().to_string();
    assert!(waiting.contains("member 2 is waiting for an existing cluster"), "{waiting}");
}

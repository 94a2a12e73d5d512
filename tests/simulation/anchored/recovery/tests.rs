//! Tests of automatic recovery, and of its guarantees for each kind of client and of call.

use std::{cell::RefCell, collections::BTreeMap, net::Ipv4Addr, rc::Rc, sync::Arc};

use futures_lite::future::or;
use futures_util::FutureExt;
use parking_lot::Mutex;

use super::*;
use crate::{
    base::id::Secret,
    client::{Client, GatewayEvent},
    service::{Schedule, Service, Term},
    sim::{clients::ClientKind, sleep},
    zookeeper::{ConnectRequest, Connection, ConnectionOptions, Request, Watches},
};

#[test]
fn one_of_three_voters_recovers_with_its_tree() {
    run_event(("kill", Deployment::kill_most_voters), 3, 0).unwrap();
}

#[test]
fn a_cluster_that_is_cut_off_stops_before_its_successor_starts() {
    run_event(("cut", Deployment::cut_off_most_voters), 1, 0).unwrap();
}

#[test]
fn an_outage_of_the_anchor_is_named_and_ends_by_itself() {
    run_event(("outage", Deployment::have_a_long_outage), 2, 0).unwrap();
}

#[test]
fn brief_failures_of_the_anchor_do_not_prevent_a_recovery() {
    fn script(world: &mut Deployment) -> Result<(), String> {
        world.replace(&world.pods_of(PRODUCTION));
        world.forget_writes(PRODUCTION);
        let token = world.newest_token();
        // Reads fail every 13 s. If a failure restarted the wait of 20 s, the wait would never end.
        for _ in 0..4 {
            world.run_for(seconds(11))?;
            world.anchor().refuses_reads = true;
            world.run_for(seconds(2))?;
            world.anchor().refuses_reads = false;
        }
        assert!(world.newest_token() > token, "the work has not resumed");
        Ok(())
    }
    run_event(("failures", script), 1, 0).unwrap();
}

#[test]
fn a_survivor_founds_before_an_empty_pod_that_cannot_hear_it() {
    fn script(world: &mut Deployment) -> Result<(), String> {
        let (_, followers) = world.leader_of_three()?;
        let stray = world.start(PRODUCTION);
        world.isolate(stray);
        world.run_for_up_to(seconds(3))?;
        world.replace(&followers);
        world.expect_recovery(BOUND)?;
        world.heal();
        world.check_origin("survivor")
    }
    for seed in 0..4 {
        run_event(("stray", script), 3, seed).unwrap();
    }
}

#[test]
fn a_leader_without_the_anchor_hands_over() {
    run_event(("handover", Deployment::take_the_anchor_from_the_leader), 2, 0).unwrap();
}

#[test]
fn a_leader_whose_anchor_is_too_slow_hands_over_even_to_a_new_learner() {
    fn script(world: &mut Deployment) -> Result<(), String> {
        let new = world.start(PRODUCTION);
        world.wait_until("it is ready", |world| world.is_ready(new))?;
        // The anchor becomes slow just after a renewal. The first slow call is then a read, and the
        // permit in force has no extra time for it.
        let before = world.anchor().text();
        world.wait_until("the record is renewed", |world| world.anchor().text() != before)?;
        world.run_for(seconds(1))?;
        // Calls still succeed within their timeout of 5 s, but a renewal no longer fits a permit.
        world.anchor().slowness.insert(0, Duration::from_millis(4_500));
        world.run_for(seconds(25))?;
        ensure(world.leader(PRODUCTION) == Some(new), "the slow pod still leads")?;
        world.expect_grant(seconds(5))
    }
    let mut world = Deployment::unattended(Conditions::IDEAL, Faults::none(), 0);
    world.scale_to(1).unwrap();
    world.play(("slow", |world| world.without_recovery(script))).unwrap();
}

#[test]
fn data_that_returns_counts_until_an_empty_tree_may_have_served() {
    use crate::member::anchor::State::{Founding, Running};
    // The state of the record when the empty founder dies, and the origin of the next tree.
    for (state, origin) in [(Founding, "survivor"), (Running, "empty")] {
        let mut world = Deployment::unattended(Conditions::IDEAL, Faults::none(), 0);
        world.scale_to(1).unwrap();
        // The only pod with data is away for long enough that an empty one wins the founding.
        world.pause(0, BOUND);
        let founder = world.start(PRODUCTION);
        world.wait_for_state(Founding).unwrap();
        world.wait_for_state(state).unwrap();
        world.kill(founder);
        if state == Running {
            world.forget_writes(PRODUCTION);
        }
        world.check_origin(origin).unwrap();
    }
}

#[test]
fn a_permit_of_another_term_cluster_or_request_does_not_open_the_gate() {
    use crate::core::{
        consensus::Commit,
        node::{PermitNeeds, PermitRequest, Waiting},
    };
    let mut world = Deployment::ideal(true, 0);
    world.start_until_ready(1).unwrap();
    world.anchor().is_down = true;
    // The real permit of 10 s ends, so only the grants below can open the gate.
    world.run_for(seconds(12)).unwrap();
    let client = world.cluster.client(world.cluster.machines[0].id).unwrap();
    let mut asked = client.on_node(|node| node.request_permit(PermitNeeds::default()));
    let own = world.wait("the node answers", |_| asked.try_take()).unwrap().unwrap().unwrap();
    // Only a grant for the node's own request ends its wait for the anchor. `short_wait` is the
    // pod's `recover_after` of 20 s.
    let commit = Commit { term: own.term() - 1, ..own.commit };
    for (request, waiting) in [
        (PermitRequest { commit, ..own.clone() }, Some(Waiting::Anchor)),
        (PermitRequest { lineage: Lineage::NONE, ..own.clone() }, Some(Waiting::Anchor)),
        (PermitRequest { number: own.number - 1, ..own.clone() }, Some(Waiting::Anchor)),
        (own, None),
    ] {
        drop(client.on_node(move |node| node.grant_permit(&request, short_wait())));
        world.run_for(seconds(1)).unwrap();
        assert_eq!(world.status(0).unwrap().waiting, waiting);
    }
}

#[test]
#[ignore = "slow"]
fn no_trap_breaks_a_guarantee() {
    for seed in 0..TRAPS.len() as u64 {
        run_recovery(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

/// The time until which each kind of holder trusts its lease, on the clock of its pod.
type Trust = Rc<RefCell<BTreeMap<&'static str, Duration>>>;

/// A fault of the pod that follows the loss of its anchor.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    /// The process pauses so many seconds after it has lost the anchor.
    Pause(u64),
    /// Its disk hangs so many seconds after it has lost the anchor.
    HungDisk(u64),
}

#[test]
fn no_kind_of_client_trusts_a_lease_beyond_the_wait() {
    use Fault::{HungDisk, Pause};
    for clients in [ClientKind::Local, ClientKind::Remote] {
        // A pause at 14 or 17 s keeps the ZooKeeper listener from closing its client's connection
        // after the last ping.
        for fault in [Fault::None, Pause(3), Pause(14), Pause(17), HungDisk(3), HungDisk(9)] {
            lose_the_anchor_with(clients, fault, None)
                .unwrap_or_else(|why| panic!("{clients:?}, {fault:?}: {why}"));
        }
    }
}

#[test]
fn each_kind_of_client_keeps_its_lease_through_an_outage_but_not_beyond_the_longer_wait() {
    for clients in [ClientKind::Local, ClientKind::Remote] {
        lose_the_anchor_with(clients, Fault::None, Some(seconds(15)))
            .unwrap_or_else(|why| panic!("{clients:?}: {why}"));
    }
}

/// Takes the anchor down just after a renewal, and checks that no holder trusts its lease beyond
/// the record's wait. `outage` is the option `outlast_anchor_outage`. If it is set, all holders
/// must also keep their leases for `BOUND`.
fn lose_the_anchor_with(
    clients: ClientKind,
    fault: Fault,
    outage: Option<Duration>,
) -> Result<(), String> {
    let mut world = Deployment::unattended(Conditions::IDEAL, Faults::none(), 1);
    world.anchor_outage = outage;
    world.cluster.clients = clients;
    let pod = world.start(PRODUCTION);
    let trust = Trust::default();
    let shared = Rc::clone(&trust);
    let mut application = world.pods[&pod].application.borrow_mut();
    // The pod's usual side work goes on. It checks that a replaced cluster answers no request.
    let check_answers = application.side_work.take().unwrap();
    application.keeps_lock = true;
    application.side_work = Some(Rc::new(move |client| {
        let work = or(check_answers(client.clone()), hold_leases(client.clone(), shared.clone()));
        match clients {
            ClientKind::Local => or(work, ping_zookeeper(client, shared.clone())).boxed_local(),
            _ => work.boxed_local(),
        }
    }));
    drop(application);
    let now = |world: &Deployment| world.cluster.machines[pod].clock.at(world.cluster.now);

    // A session and a lease, and on a member also a ZooKeeper client.
    let kinds = if clients == ClientKind::Local { 3 } else { 2 };
    world.wait_until("all have a lease", |_| trust.borrow().len() == kinds)?;
    if outage.is_some() {
        // Only a cluster with two voters gets the longer wait.
        world.start(PRODUCTION);
    }
    // This exceeds the TTL of 10 s, so only leases that are being renewed are still valid.
    world.run_for(seconds(11))?;
    assert!(trust.borrow().values().all(|until| *until > now(&world)), "{trust:?}");

    let before = world.anchor().text();
    world.wait_until("the record is renewed", |world| world.anchor().text() != before)?;
    world.anchor().is_down = true;
    // The longer wait is the outage, 10 s for the longest TTL, and a margin of 20 s.
    let end_of_wait = now(&world) + outage.map_or(seconds(20), |outage| outage + seconds(30));
    if outage.is_some() {
        world.run_for(BOUND)?;
        assert!(trust.borrow().values().all(|until| *until > now(&world)), "{trust:?}");
    }
    match fault {
        Fault::None => {}
        Fault::Pause(after) => {
            world.run_for(seconds(after))?;
            world.pause(pod, seconds(20));
        }
        Fault::HungDisk(after) => {
            world.run_for(seconds(after))?;
            world.cluster.machines[pod].disk.slow_down(Duration::ZERO, seconds(20));
            world.run_for(seconds(1))?;
            world.cluster.machines[pod].disk.slow_down(Duration::ZERO, Duration::ZERO);
        }
    }
    world.run_for(BOUND)?;
    ensure(
        trust.borrow().values().all(|until| *until <= end_of_wait),
        &format!("{trust:?} exceeds {end_of_wait:?}"),
    )
}

/// Keeps a session and an additional lease, for both of which it asks for too long a TTL.
async fn hold_leases(client: Client, trust: Trust) {
    Service::new(client.clone()).ready().await.unwrap();
    let session = client.open_session(seconds(30)).await.unwrap();
    let lease = session.grant_lease(seconds(30)).await.unwrap();
    assert_eq!([session.ttl(), lease.ttl()], [seconds(10); 2]);
    loop {
        for (kind, until) in [("session", session.until()), ("lease", lease.until())] {
            let mut trust = trust.borrow_mut();
            let latest = trust.entry(kind).or_default();
            *latest = until.max(*latest);
        }
        sleep(&client, POLL).await;
    }
}

/// Runs a ZooKeeper port with one client, which trusts its session for two thirds of the timeout
/// after each packet.
async fn ping_zookeeper(client: Client, trust: Trust) {
    Service::new(client.clone()).ready().await.unwrap();
    let gateway = client.gateway(|| {});
    let options = Arc::new(ConnectionOptions::default());
    // The connection has the arbitrary id 1, here and in the gateway, which passes its requests to
    // the member.
    let peer = (1, Ipv4Addr::LOCALHOST.into());
    let mut connection = Connection::new(options, peer, Secret::from_bytes([1; 16]), client.now());
    let mut watches = Watches::default();
    let mut packet = Vec::new();
    let handshake = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout: 30_000,
        session: 0,
        password: Some(&[0; 16]),
        read_only: Some(false),
    };
    handshake.encode(&mut packet);
    loop {
        let now = client.now();
        if connection.wants_input() {
            let length = (packet.len() as u32).to_be_bytes();
            connection.receive(&[&length[..], &packet].concat(), &mut watches, now);
            packet.clear();
            // -2 is the xid that ZooKeeper reserves for pings.
            Request::Ping.encode(-2, &mut packet);
        }
        let mut events = Vec::new();
        gateway.take(&mut events);
        for event in events {
            // `Guest` is a response for one client of the gateway.
            if let GatewayEvent::Guest(_, answer) = event {
                connection.answer(answer, &mut watches, now);
            }
        }
        connection.tick(now);
        while !connection.output().is_empty() {
            // The timeout is 10 s, the longest TTL under the short `recover_after`.
            trust.borrow_mut().insert("zookeeper", now + seconds(10) * 2 / 3);
            connection.sent(connection.output().len(), &mut watches, now);
        }
        connection.take_asks(|ask| gateway.send(vec![(1, ask)]));
        sleep(&client, POLL).await;
    }
}

/// The highest token or zxid that each kind of call has shown.
type Progress = Arc<Mutex<BTreeMap<&'static str, u64>>>;

#[test]
fn every_call_continues_in_the_next_cluster() {
    for clients in [ClientKind::Local, ClientKind::Remote] {
        for keeps_tree in [true, false] {
            continue_calls(clients, keeps_tree)
                .unwrap_or_else(|why| panic!("{clients:?}, with the tree: {keeps_tree}: {why}"));
        }
    }
}

/// Forces a recovery, and checks that each call of one pod goes on in the next cluster.
fn continue_calls(clients: ClientKind, keeps_tree: bool) -> Result<(), String> {
    let mut world = Deployment::unattended(Conditions::IDEAL, Faults::none(), 2);
    world.cluster.clients = clients;
    let pod = world.start(PRODUCTION);
    let progress = Progress::default();
    let shared = Arc::clone(&progress);
    world.pods[&pod].application.borrow_mut().side_work =
        Some(Rc::new(move |client| make_every_call(client, shared.clone()).boxed_local()));
    // `make_every_call` reports five kinds of call.
    world.wait_until("all calls work", |_| progress.lock().len() == 5)?;

    if keeps_tree {
        world.scale_to(3)?;
        world.kill(1);
        world.kill(2);
    } else {
        world.cut_off(pod);
        world.start(PRODUCTION);
    }
    world.wait_for_state(crate::member::anchor::State::Founding)?;
    let first_zxid = world.anchor().record().unwrap().zxid;
    world.heal();
    // Without the tree, the pod first has to notice the successor, and to join it.
    let bound = seconds(if keeps_tree { 5 } else { 15 });
    let resumed = world.run_until(bound, |_| {
        progress.lock().values().all(|zxid| *zxid > first_zxid).then_some(())
    })?;
    resumed.ok_or_else(|| format!("not all of {progress:?} exceed {first_zxid}"))
}

/// Makes each kind of lasting call once, and records the token or the zxid that it shows.
async fn make_every_call(client: Client, progress: Progress) {
    let service = Service::new(client.clone());
    service.ready().await.unwrap();
    let note = move |kind, zxid: crate::Zxid| {
        progress.lock().insert(kind, zxid.as_u64());
    };
    let note = &note;
    let work = move |kind, term: Term| async move {
        note(kind, term.token());
        term.stopping().await;
    };
    let lead = service.lead("/leader", |term| work("lead", term));
    let partitions = service.partitions("/partitions", 1, move |_, term| work("partition", term));
    let schedule =
        service.schedule("/schedule", Schedule::every(seconds(2)), move |_, term| async move {
            note("schedule", term.token());
        });
    let handles = async {
        let candidate = service.join_election("/election", "").await.unwrap();
        let _registration = service.register("/instances", "here").await.unwrap();
        let instances = service.follow_tree("/instances").await.unwrap();
        loop {
            if let Some(term) = candidate.term() {
                note("candidate", term.token());
            }
            // The name of a registration differs in each session.
            for path in instances.get().keys().filter(|path| path.as_str() != "/instances") {
                if let Ok(Some(stat)) = client.exists(path, crate::Consistency::Local).await {
                    note("followed registration", stat.czxid);
                }
            }
            sleep(&client, POLL).await;
        }
    };
    let ended = or(or(lead, partitions), or(schedule, handles)).await;
    panic!("a call has ended with {ended:?}");
}

/// The interval at which the side work of these tests samples its state.
const POLL: Duration = Duration::from_millis(200);

#[test]
fn a_mirror_on_a_survivor_follows_the_tree_through_a_recovery() {
    use crate::sim::check::mirror::{CheckedMirror, SubtreeStates};

    let mut world = Deployment::unattended(Conditions::IDEAL, Faults::none(), 0);
    let (survivor, others) = world.leader_of_three().unwrap();
    let client = world.cluster.client(world.cluster.machines[survivor].id).unwrap();
    let mut call = Service::new(client).mirror("/");
    world.run_for(seconds(1)).unwrap();
    let mut checked = CheckedMirror::new(call.try_take().unwrap().unwrap());
    let mut states = SubtreeStates::new("/");
    let first = world.lineage();

    let mut batches_before = 0;
    for step in 0..500 {
        if step == 30 {
            world.replace(&others);
            batches_before = checked.batches;
        }
        world.run_for(Duration::from_millis(100)).unwrap();
        if let Some(node) = world.cluster.machines[survivor].node() {
            states.record(&node.past());
        }
        checked.poll(&states);
    }
    assert!(world.lineage().is_some_and(|lineage| Some(lineage) != first), "no recovery");
    assert!(checked.batches > batches_before + 2);
    assert_eq!(checked.mirror.znodes(), states.newest());
}

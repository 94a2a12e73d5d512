//! Tests of remote clients that are far from the members.
//!
//! With `outside`, each of the three machines runs a member and a remote client, which may connect
//! to any member. A client must not take a slow answer for a dead member.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};

use super::manual_faults::path;
use crate::{
    base::{op::CreateMode, path::Path},
    client::{Error, LeaseState},
    core::request::{Consistency, SubmitError},
    sim::{Builder, Cluster, FaultKind, Faults, Program, sleep},
};

/// The round trip of every link.
const FAR: Duration = Duration::from_millis(300);
const TTL: Duration = Duration::from_secs(10);

#[test]
fn connections_break_only_in_a_cluster_with_faults() {
    let breaks = |builder: Builder| {
        let builder = builder.nodes(1).outside(true).application(|_| {
            Program::new(async |client| {
                loop {
                    let _ = client.exists(&Path::root(), Consistency::Local).await;
                }
            })
        });
        let mut cluster = builder.build().expect("possible");
        cluster.run_for(Duration::from_secs(2)).expect("nothing is violated");
        let process = cluster.machines[0].process().expect("it runs");
        process.outside.as_ref().expect("it has a remote client").breaks()
    };
    assert_eq!(breaks(Cluster::builder()), 0);
    assert!(breaks(Cluster::builder().break_connections()) > 0);
    let rare = Faults::none().every(FaultKind::Delay, Duration::from_secs(3_600));
    for faults in [rare, Faults::swarm()] {
        assert!(breaks(Cluster::builder().grace(Duration::from_secs(2)).faults(faults)) > 0);
    }
}

/// Every round trip and every commit takes 300 ms. Some clients are busy, and the others idle.
#[test]
#[ignore = "slow"]
fn a_distant_client_stays_with_its_member_and_keeps_its_leases() {
    let mut distant_clients = 0;
    for seed in 0..4 {
        let leases = Rc::new(RefCell::new(Vec::new()));
        let granted = Rc::clone(&leases);
        let builder = Cluster::builder().seed(seed).round_trips(|_, _| FAR).commit_latency(FAR);
        let builder = builder.outside(true).break_connections().application(move |node| {
            let granted = Rc::clone(&granted);
            Program::new(move |client| async move {
                let session = loop {
                    // The bootstrap may take longer than the request timeout.
                    if let Ok(session) = client.open_session(TTL).await {
                        break session;
                    }
                };
                let lease = session.grant_lease(TTL).await.expect("it is granted");
                granted.borrow_mut().push(lease);
                let own = path(&format!("/{node}"));
                session.create(&own, "", CreateMode::Ephemeral).await.expect("it lives");
                // With an odd seed, the clients stay idle, and only renew their leases.
                if seed % 2 == 1 {
                    return;
                }
                loop {
                    session.set(&own, "", None).await.expect("it lives");
                    session.get(&own, Consistency::Linearizable).await.expect("it lives");
                }
            })
        });
        let mut cluster = builder.build().expect("a valid configuration");
        let has_leases = |_: &mut Cluster| (leases.borrow().len() == 3).then_some(());
        cluster.run_until(6 * TTL, has_leases).expect("all are granted");

        // For each machine: the member of its client, and the number of that client's connections
        // that the simulator has broken. A client may move only after such a break.
        let mut members = BTreeMap::new();
        let end = cluster.now() + 3 * TTL;
        let run = cluster.run_until(4 * TTL, |cluster| {
            for machine in &cluster.machines {
                let client = machine.process()?.outside.as_ref()?;
                let current = (client.server(), client.breaks());
                let before = members.entry(machine.id).or_insert(current);
                let is_excused = before.0.is_none() || before.1 < client.breaks();
                assert!(before.0 == current.0 || is_excused, "seed {seed}: a needless move");
                if before.0 != current.0 {
                    *before = current;
                }
            }
            let is_held = |state| matches!(state, LeaseState::Held { .. });
            assert!(leases.borrow().iter().all(|lease| is_held(lease.state())), "seed {seed}");
            (cluster.now() >= end).then_some(())
        });
        run.expect("nothing breaks");
        let is_distant = |(own, (member, _)): &(_, (Option<_>, _))| *member != Some(*own);
        distant_clients += members.into_iter().filter(is_distant).count();
    }
    // A client of the member on its own machine would not test anything.
    assert!(distant_clients > 0);
}

#[test]
#[ignore = "slow"]
fn a_distant_session_below_its_rate_limit_catches_up_after_an_outage() {
    // Each case has the session's rate limit and burst, and the writes per second. A session gets
    // at most one burst per tick of 50 ms, so a burst of 1 lowers the limit of 40 per second to 20.
    for (limit, burst, per_second) in [(20, 2, 15), (40, 1, 12)] {
        for results in writes_around_an_outage(limit, burst, per_second) {
            // A write that takes only a few round trips shows that no backlog is left. A broken
            // connection causes a new one for some seconds, so it need not be the very last write.
            let latest = &results[results.len() - 10 * per_second as usize..];
            assert!(latest.iter().all(|(result, _)| result.is_ok()), "at a limit of {limit}");
            let shortest = latest.iter().map(|(_, took)| *took).min().expect("it has written");
            assert!(shortest <= 4 * FAR, "{shortest:?} at a limit of {limit}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_distant_session_above_its_rate_limit_still_completes_writes_after_an_outage() {
    let is_limited = |result: &Result<(), Error>| {
        matches!(result, Err(Error::Submit(SubmitError::RateLimited { .. })))
    };
    let mut most = 0;
    // Each client writes at twice its limit, so at most 400 of 800 writes can succeed.
    for results in writes_around_an_outage(20, 2, 40) {
        // These are the writes of the last 20 s. A client that has changed its member resends its
        // backlog at the allowed rate. A client that has stayed has no such backlog, and completes
        // fewer writes: each refusal fails the writes in flight behind it with `Withheld`.
        let results = &results[results.len() - 800..];
        let successes = results.iter().filter(|(result, _)| result.is_ok()).count();
        assert!(successes >= 100, "{successes} of {}", results.len());
        assert!(results.iter().any(|(result, _)| is_limited(result)));
        let failed = results.iter().find(|(result, _)| {
            !is_limited(result) && !matches!(result, Ok(()) | Err(Error::Withheld))
        });
        assert!(failed.is_none(), "{failed:?}");
        most = most.max(successes);
    }
    assert!(most >= 200, "a paced backlog completes {most} of 800");
}

/// The result and the duration of each write of one client.
type Writes = Vec<(Result<(), Error>, Duration)>;

/// Lets three clients write steadily for a minute, with an outage of 3 s near the start. Each makes
/// `per_second` writes, under a session rate of `limit` and `burst`.
fn writes_around_an_outage(limit: u32, burst: u32, per_second: u32) -> Vec<Writes> {
    let results = Rc::new(RefCell::new(Vec::new()));
    let recorded = Rc::clone(&results);
    // Without broken connections, no client would change its member.
    let builder = Cluster::builder().outside(true).break_connections().round_trips(|_, _| FAR);
    let builder = builder.config(move |config| config.session_rate(limit, burst));
    let builder = builder.application(move |_| {
        let recorded = Rc::clone(&recorded);
        Program::new(move |client| async move {
            let session = client.open_session(3 * TTL).await.expect("a leader");
            let mut pending = VecDeque::new();
            let mut writes = Writes::new();
            let count = 60 * per_second as usize;
            while writes.len() < count {
                if writes.len() + pending.len() < count {
                    pending.push_back((session.set(&path("/"), "", None), client.now()));
                }
                sleep(&client, Duration::from_secs(1) / per_second).await;
                while let Some((write, began)) = pending.front_mut() {
                    let Some(result) = write.try_take() else { break };
                    writes.push((result.map(drop), client.now() - *began));
                    pending.pop_front();
                }
            }
            recorded.borrow_mut().push(writes);
        })
    });
    let mut cluster = builder.build().expect("a valid configuration");
    // The clients open their sessions and begin to write before the outage.
    cluster.run_for(Duration::from_secs(7)).expect("nothing breaks");
    let nodes = cluster.nodes();
    // This cuts all three links, so there is no quorum.
    (0..3).for_each(|at| cluster.cut(nodes[at], nodes[(at + 1) % 3]));
    cluster.run_for(Duration::from_secs(3)).expect("nothing breaks");
    cluster.heal();
    let have_ended = |_: &mut Cluster| (results.borrow().len() == 3).then_some(());
    cluster.run_until(9 * TTL, have_ended).expect("they end");
    results.take()
}

//! Tests of remote clients that are far from the members.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use super::manual_faults::path;
use crate::{
    client::LeaseState,
    node::Consistency,
    op::CreateMode,
    sim::{Cluster, Program, sleep},
};

const FAR: Duration = Duration::from_millis(300);
const TTL: Duration = Duration::from_secs(10);

/// Every round trip and every commit takes 300 ms. Some clients are busy, and the others idle.
#[test]
fn a_distant_client_stays_with_its_member_and_keeps_its_leases() {
    let mut distant_clients = 0;
    for seed in 0..4 {
        let leases = Rc::new(RefCell::new(Vec::new()));
        let granted = Rc::clone(&leases);
        let builder = Cluster::builder().seed(seed).round_trips(|_, _| FAR).commit_latency(FAR);
        let builder = builder.outside(true).application(move |node| {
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

        // The member of each machine's client, and the connections that the simulator has broken.
        let mut members = BTreeMap::new();
        let end = cluster.now() + 3 * TTL;
        let run = cluster.run_until(4 * TTL, |cluster| {
            for machine in &cluster.members {
                let client = machine.process()?.outside.as_ref()?;
                let current = (client.member(), client.breaks);
                let before = members.entry(machine.id).or_insert(current);
                let is_excused = before.0.is_none() || before.1 < client.breaks;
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
    assert!(distant_clients > 0);
}

#[test]
fn a_distant_session_below_its_rate_limit_catches_up_after_an_outage() {
    let results = Rc::new(RefCell::new(Vec::new()));
    let recorded = Rc::clone(&results);
    let builder = Cluster::builder().outside(true).round_trips(|_, _| FAR);
    let builder = builder.config(|config| config.session_rate(200, 20)).application(move |_| {
        let recorded = Rc::clone(&recorded);
        Program::new(move |client| async move {
            let session = client.open_session(3 * TTL).await.expect("a leader");
            let write = || session.set(&path("/"), "", None);
            for _ in 0..200 {
                let _steady: Vec<_> = (0..6).map(|_| write()).collect();
                sleep(&client, Duration::from_millis(100)).await;
            }
            let began = client.now();
            let result = write().await;
            recorded.borrow_mut().push((result.is_ok(), client.now() - began));
        })
    });
    let mut cluster = builder.build().expect("a valid configuration");
    cluster.run_for(Duration::from_secs(7)).expect("nothing breaks");
    let nodes = cluster.nodes();
    (0..3).for_each(|at| cluster.cut(nodes[at], nodes[(at + 1) % 3]));
    cluster.run_for(Duration::from_secs(3)).expect("nothing breaks");
    cluster.heal();
    let have_ended = |_: &mut Cluster| (results.borrow().len() == 3).then_some(());
    cluster.run_until(6 * TTL, have_ended).expect("they end");
    let results = results.borrow();
    assert!(results.iter().all(|&(is_ok, took)| is_ok && took <= 4 * FAR), "{results:?}");
}

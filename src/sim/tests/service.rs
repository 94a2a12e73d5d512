//! Tests of leadership, registration and followers of `Service` under faults.
//!
//! Every member campaigns, registers, and follows `/value`, which the leader keeps increasing. No
//! job may be polled after a later term has begun, and no reader may see the value go back. Once
//! the faults have ended, every member must list all registrations.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    future::{Future, poll_fn},
    pin::pin,
    rc::Rc,
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use testkit::length;

use super::{manual_faults::path, *};
use crate::{
    base::{
        config::Limits,
        id::{NodeId, Zxid},
        op::{CreateMode, Op},
    },
    client::Client,
    service::{Followed, Service, Term},
};

/// The observations of the programs on all members.
#[derive(Default)]
struct Seen {
    /// The newest term in which a job was polled, anywhere.
    newest: Zxid,
    terms: BTreeSet<Zxid>,
    /// How often any job was polled.
    polls: u64,
    /// The first violation.
    broken: Option<String>,
    /// The registered members and the followed value, as seen by each member.
    now: BTreeMap<NodeId, (Vec<Bytes>, Option<Bytes>)>,
}

impl Seen {
    /// Records a poll of the job whose term has `token`.
    fn polled(&mut self, node: NodeId, token: Zxid) {
        if token < self.newest {
            let newest = self.newest;
            self.broken = Some(format!("{node} works in term {token}, and {newest} has begun"));
        }
        self.newest = self.newest.max(token);
        self.terms.insert(token);
        self.polls += 1;
    }

    /// Records a violation if `value` is older than `least`, which the member has read or written
    /// before. `what` says which of the two, for the message.
    fn read(&mut self, node: NodeId, least: &Option<Bytes>, value: &Option<Bytes>, what: &str) {
        if value < least {
            self.broken = Some(format!("{node} reads {value:?} after {what} {least:?}"));
        }
    }
}

/// The program of each member. It registers, follows a value, and writes it while it leads.
async fn serve(node: NodeId, client: Client, seen: Rc<RefCell<Seen>>) {
    let service = Service::with_ttl(client.clone(), Duration::from_secs(2));
    // Every member tries this, so it fails on all but the first.
    let _ = client.create(&path("/value"), "", CreateMode::Persistent).await;
    let (value, living) = loop {
        match (service.follow("/value").await, service.living("/members").await) {
            (Ok(value), Ok(living)) => break (value, living),
            _ => sleep(&client, Duration::from_millis(100)).await,
        }
    };
    let mut registering = pin!(service.register("/members", node.to_string()));
    // The result of the registration, which lasts only while it is kept.
    let mut here = None;
    let lead = service.lead("/leader", |term| {
        let (seen, value) = (Rc::clone(&seen), value.clone());
        let work = work(node, client.clone(), term.clone(), value, Rc::clone(&seen));
        let work = Box::pin(work);
        Polled { node, term, seen, work }
    });
    let (mut lead, mut last) = (pin!(lead), None);
    // Each poll advances the registration, checks the followed value, and then runs the leader.
    poll_fn(|cx| {
        if here.is_none() {
            if let Poll::Ready(made) = registering.as_mut().poll(cx) {
                here = Some(made);
            }
        }
        let now = value.get();
        let mut seen = seen.borrow_mut();
        seen.read(node, &last, &now, "it has read");
        seen.now.insert(node, (living.get(), now.clone()));
        drop(seen);
        last = now;
        lead.as_mut().poll(cx).map(drop)
    })
    .await;
}

/// Writes increasing values. The cluster refuses those of terms that have ended.
async fn work(
    node: NodeId,
    client: Client,
    term: Term,
    value: Followed<Option<Bytes>>,
    seen: Rc<RefCell<Seen>>,
) {
    for n in 0_u64.. {
        // With the padding, the order of the bytes is that of the term and then of the write.
        let data = Bytes::from(format!("{:020}-{n:010}", term.token().as_u64()));
        let set = Op::Set { path: path("/value"), data: data.clone(), version: None };
        if term.txn(set.into()).await.is_ok() {
            // A follower must show the writes of its own service.
            seen.borrow_mut().read(node, &Some(data), &value.get(), "it has written");
        }
        sleep(&client, Duration::from_millis(20)).await;
    }
}

/// A wrapper that records each poll of a job.
struct Polled<J> {
    node: NodeId,
    term: Term,
    seen: Rc<RefCell<Seen>>,
    work: std::pin::Pin<Box<J>>,
}

impl<J: Future> Future for Polled<J> {
    type Output = J::Output;

    fn poll(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> Poll<Self::Output> {
        self.seen.borrow_mut().polled(self.node, self.term.token());
        self.work.as_mut().poll(cx)
    }
}

/// Runs 40 s of `faults` and the recovery from them. Returns the number of terms.
fn run(plan: &Plan, faults: Faults) -> Result<usize, Violation> {
    let seen = Rc::<RefCell<Seen>>::default();
    let (told, looked_at) = (Rc::clone(&seen), Rc::clone(&seen));
    let limits = Limits {
        // Members that return need a snapshot, and watches end with `Compacted`.
        snapshot_log_bytes: 24 << 10,
        log_tail_bytes_max: 4 << 10,
        history_count_max: 16,
        ..Limits::default()
    };
    let mut cluster = Cluster::builder()
        .plan(plan)
        .faults(faults)
        .config(move |config| config.limits(limits.clone()))
        .application(move |node| {
            let seen = Rc::clone(&told);
            Program::new(move |client| serve(node, client, seen))
        })
        .invariant("one job at a time, and no stale value", move |_| {
            looked_at.borrow().broken.clone().map_or(Ok(()), Err)
        })
        .build()
        .expect("possible");
    cluster.run_for(Duration::from_secs(40))?;
    cluster.heal();
    let all: Vec<Bytes> = cluster.nodes().iter().map(|it| it.to_string().into()).collect();
    let polls_before = seen.borrow().polls;
    // Only observations from after the faults count. A job must run, and each member must list all
    // registrations, and show a value that a leader has written.
    seen.borrow_mut().now.clear();
    cluster.run_until(Duration::from_secs(60), |_| {
        let seen = seen.borrow();
        let whole = |(living, value): &(Vec<Bytes>, Option<Bytes>)| {
            let mut living = living.clone();
            living.sort();
            living == all && value.as_ref().is_some_and(|it| !it.is_empty())
        };
        let again = seen.polls > polls_before && seen.now.len() == all.len();
        (again && seen.now.values().all(whole)).then_some(())
    })?;
    let terms = seen.borrow().terms.len();
    Ok(terms)
}

/// Each of these faults can end a leader's session, or delay the news of its end.
#[test]
#[ignore = "slow"]
fn services_have_one_leader_and_fresh_reads_and_all_recover() {
    let faults = Faults::none()
        .every(FaultKind::Pause, Duration::from_secs(8))
        .every(FaultKind::Isolation, Duration::from_secs(8))
        .every(FaultKind::Halves, Duration::from_secs(15))
        .every(FaultKind::Crash, Duration::from_secs(15))
        .every(FaultKind::Loss, Duration::from_secs(15))
        .every(FaultKind::Drift, Duration::from_secs(15))
        .every(FaultKind::ClockJump, Duration::from_secs(15));
    let mut terms = 0;
    let run = |plan: &Plan| run(plan, faults.clone()).map(|seen| terms += seen);
    let seeds = seed_count().div_ceil(3);
    search(0..seeds, run).unwrap_or_else(|violation| panic!("{violation}"));
    // A run of full length must average over two terms per seed. The single seed of a short run may
    // have no change of leader.
    let terms_min = length::pick(0, 2 * seeds);
    assert!(terms as u64 > terms_min, "{terms} terms");
}

//! The *bystanders*: the clients that must not notice the offender. Each holds claims, and makes
//! small requests.
//!
//! On each machine, one job writes its progress every `INTERVAL`, and the others only hold their
//! leadership. The durations of the calls go to `Shared`, and the parent module compares them with
//! their bounds.

use std::{future::pending, time::Duration};

use futures_util::future::{join, join_all};

use super::{Bystander, Scenario, Shared, jobs::Job};
use crate::{
    base::id::NodeId,
    client::Client,
    service::{Service, Term},
    sim::{sleep, swarm::zookeeper::crowd::Crowd},
};

/// Runs the jobs of `machine`, and the rivals of the jobs of another machine.
pub(super) async fn jobs(client: Client, machine: NodeId, scenario: Scenario, shared: &Shared) {
    let usual = Service::with_ttl(client.clone(), Service::TTL);
    let short = scenario.short_ttl.map(|ttl| Service::with_fast_takeover(client.clone(), ttl));
    // The wait fails if the cluster takes longer than a request timeout to start.
    while usual.ready().await.is_err() {
        sleep(&client, INTERVAL).await;
    }
    let mut campaigns = Vec::new();
    for job in scenario.jobs() {
        if job.machine != machine && super::rival_of(job.machine) != machine {
            continue;
        }
        let service = if job.is_short { short.as_ref().expect("it has a TTL") } else { &usual };
        let writes = job == Job { machine, is_short: false, is_evicted: false };
        let client = &client;
        let work = move |term| async move {
            if writes { write(client, term, machine, shared).await } else { pending().await }
        };
        campaigns.push(job.campaign(service, machine, shared, work));
    }
    // Some offenses need a client that follows the offender's writes, and `shared.follower` names
    // its machine. The parent module sets that before `shared.offender`, once the cluster has a
    // leader.
    let follow = async {
        while shared.offender.get().is_none() {
            sleep(&client, INTERVAL).await;
        }
        if shared.follower.get() == Some(machine) {
            let Err(error) = scenario.offense.follow(&usual).await;
            shared.fail(format!("machine {machine} cannot follow: {error}"));
        }
    };
    join(join_all(campaigns), follow).await;
}

/// Writes under `term` for ever, and records how long each write takes.
async fn write(client: &Client, term: Term, machine: NodeId, shared: &Shared) {
    loop {
        let phase = shared.phase.get();
        let began = client.now();
        // The result is ignored, because a failure is a timeout, which shows in the duration.
        let _ = term.put(format!("/progress/{machine}"), "1").await;
        shared.record(Bystander::Job(machine), phase, client.now() - began);
        sleep(client, INTERVAL).await;
    }
}

/// Keeps a session on the ZooKeeper port that an offender would use, and writes and reads in turn.
/// It ends only if its connection fails. That is a violation, unless its server is *left behind*:
/// too slow for the load, so that the leader does not wait for it.
pub(super) async fn zookeeper(mut crowd: Crowd, machine: NodeId, shared: &Shared) {
    let bystander = Bystander::ZooKeeper(machine);
    let why = async {
        // A `Crowd` is a group of ZooKeeper clients. This one has one client, which sends each
        // request once.
        crowd.connect(1).await?;
        loop {
            for is_write in [true, false] {
                let phase = shared.phase.get();
                let began = crowd.client().now();
                if is_write {
                    crowd.set_data("/", b"1", 1).await?;
                } else {
                    crowd.get_data("/", 1).await?;
                }
                shared.record(bystander, phase, crowd.client().now() - began);
            }
            sleep(crowd.client(), INTERVAL).await;
        }
    };
    let why: Result<(), String> = why.await;
    if !shared.is_left_behind(bystander) {
        shared.fail(format!("the ZooKeeper client has ended with {why:?}"));
    }
}

/// The pause between a bystander's calls, and between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(200);

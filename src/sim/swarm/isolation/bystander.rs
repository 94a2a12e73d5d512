//! The clients that must not notice the offender. Each holds a claim, and makes small writes.

use std::time::Duration;

use super::{Bystander, Shared, offenses::FOLLOWED};
use crate::{
    client::Client,
    id::NodeId,
    service::{Service, Term},
    sim::{sleep, swarm::zookeeper::crowd::Crowd},
};

/// Leads an election of its own, in a session with the default TTL.
pub(super) async fn job(client: Client, machine: NodeId, shared: &Shared) {
    let service = Service::new(client.clone());
    while service.ready().await.is_err() {
        sleep(&client, INTERVAL).await;
    }
    let is_follower = shared.follower.get() == Some(machine);
    let _followed = if is_follower { Some(service.follow(FOLLOWED).await) } else { None };
    let client = &client;
    let mut terms = 0;
    let job = |term: Term| {
        terms += 1;
        if terms > 1 {
            shared.fail(format!("the job on machine {machine} was interrupted"));
        }
        async move {
            loop {
                let phase = shared.phase.get();
                let began = client.now();
                // A failure is a timeout, which the time shows.
                let _ = term.put(format!("/progress/{machine}"), "1").await;
                shared.record(Bystander::Job(machine), phase, client.now() - began);
                sleep(client, INTERVAL).await;
            }
        }
    };
    let ended: Result<(), _> = service.lead(format!("/jobs/{machine}"), job).await;
    shared.fail(format!("the job on machine {machine} has ended with {ended:?}"));
}

/// Keeps a session on the server of ZooKeeper's offenders.
pub(super) async fn zookeeper(mut crowd: Crowd, machine: NodeId, shared: &Shared) {
    let why = async {
        crowd.connect(1).await?;
        loop {
            let phase = shared.phase.get();
            let began = crowd.client().now();
            crowd.set_data("/", b"1", 1).await?;
            shared.record(Bystander::ZooKeeper(machine), phase, crowd.client().now() - began);
            sleep(crowd.client(), INTERVAL).await;
        }
    };
    let why: Result<(), String> = why.await;
    shared.fail(format!("the ZooKeeper client has ended with {why:?}"));
}

const INTERVAL: Duration = Duration::from_millis(200);

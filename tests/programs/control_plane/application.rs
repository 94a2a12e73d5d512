//! The controllers and the storage nodes, as a user would write them.

use std::{env, time::Duration};

use quorate::{
    Client, Error, Member, Service, Term,
    service::{FailurePolicy, Transaction},
    tcp::ClusterSecret,
};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use crate::Result;

const CLUSTER: &str = "blocks";
pub(crate) const MEMBER_SECRET: &str = "the secret of the controllers";
const CLIENT_SECRET: &str = "the secret of the storage nodes";

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Volume {
    pub(crate) size: i64,
    pub(crate) node: Option<String>,
    /// Grows with each move, so that the data path can refuse the previous node.
    pub(crate) generation: u64,
}

async fn charge(tx: &Transaction, node: &str, bytes: i64) -> Result {
    let path = format!("/blocks/usage/{node}");
    let used: i64 = tx.get_json(&path).await?.unwrap_or(0);
    Ok(tx.put_json(&path, &(used + bytes))?)
}

/// Creates the volume, or grows it to `size`. A repetition is harmless.
pub(crate) async fn ensure_volume(service: &Service, name: &str, size: i64) -> Result {
    let path = format!("/blocks/volumes/{name}");
    let grow = async |tx: Transaction| {
        let old: Volume = tx.get_json(&path).await?.unwrap_or_default();
        let size = size.max(old.size);
        if let Some(node) = &old.node {
            charge(&tx, node, size - old.size).await?;
        }
        Ok(tx.put_json(&path, &Volume { size, ..old })?)
    };
    service.transact(grow).await
}

/// Moves the volume to the node `to`, which must be alive, unless its own node is.
async fn place(term: &Term, name: &str, to: &str) -> Result {
    let path = format!("/blocks/volumes/{name}");
    term.transact(async |tx| {
        let is_alive =
            async |node| tx.get(format!("/blocks/alive/{node}")).await.map(|it| it.is_some());
        let Some(volume) = tx.get_json::<Volume>(&path).await? else { return Ok(()) };
        if !is_alive(to).await? {
            return Ok(());
        }
        if let Some(from) = &volume.node {
            if is_alive(from).await? {
                return Ok(());
            }
            tx.delete(format!("/blocks/by-node/{from}/{name}"))?;
            charge(&tx, from, -volume.size).await?;
        }
        let generation = volume.generation + 1;
        charge(&tx, to, volume.size).await?;
        tx.put_json(format!("/blocks/by-node/{to}/{name}"), &generation)?;
        Ok(tx.put_json(
            &path,
            &Volume { node: Some(to.to_owned()), generation, size: volume.size },
        )?)
    })
    .await
}

pub(crate) async fn run_controller() -> Result {
    let name = env::var("NAME")?;
    let member = Member::builder(CLUSTER)
        .data(env::var("DATA")?)
        .listen(env::var("LISTEN")?)
        .founders(env::var("FOUNDERS")?.split(','))
        .session_ttl(Duration::from_secs(3))
        .secret(ClusterSecret::new(MEMBER_SECRET)?)
        .client_secret(ClusterSecret::new(CLIENT_SECRET)?)
        .start()?;
    member.set_name(&name)?;

    let service = member.with_failure_policy(FailurePolicy::restart(|why| eprintln!("{why}")));
    let active = service.lead_with("/blocks/controller", name, |term| reconcile(&service, term));
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        ended = active => ended?,
    }
    Ok(member.shutdown().await?)
}

/// Gives each volume a living node.
async fn reconcile(service: &Service, term: Term) -> Result {
    let mut volumes = service.mirror_json::<Volume>("/blocks/volumes").await?;
    let nodes = service.living_json::<String>("/blocks/alive").await?;
    loop {
        tokio::select! {
            changed = volumes.changed() => drop(changed?),
            changed = nodes.changed() => drop(changed?),
            () = term.stopping() => return Ok(()),
        }
        let live: Vec<String> = nodes.get().into_iter().flatten().collect();
        let is_placed = |volume: &Volume| volume.node.as_ref().is_some_and(|it| live.contains(it));
        let homeless = volumes.values().iter().filter(|(_, volume)| !is_placed(volume));
        for ((path, _), to) in homeless.zip(live.iter().cycle().skip(volumes.values().len())) {
            place(&term, path.name(), to).await?;
        }
    }
}

pub(crate) fn connect(addresses: &str) -> Result<Client> {
    let connect = Client::connect(addresses.split(',')).cluster(CLUSTER);
    Ok(connect.secret(ClusterSecret::new(CLIENT_SECRET)?).start()?)
}

/// Serves the volumes of its index, and reports the generation at which it serves each.
pub(crate) async fn run_node() -> Result {
    let name = env::var("NAME")?;
    let service = Service::with_ttl(connect(&env::var("FOUNDERS")?)?, Duration::from_secs(5));
    service.set_name(&name)?;
    let alive = loop {
        match service.register_as_json(format!("/blocks/alive/{name}"), &name).await {
            // The session of the earlier process has yet to expire.
            Err(Error::NameTaken { .. }) => service.sleep(Duration::from_millis(200)).await?,
            result => break result?,
        }
    };
    let mut assigned = service.mirror_json::<u64>(format!("/blocks/by-node/{name}")).await?;
    loop {
        for change in assigned.changed().await? {
            let report = async |tx: Transaction| {
                tx.require(&alive).await?;
                match tx.get_json::<u64>(&change.path).await? {
                    Some(at) => tx.put_json(format!("/blocks/served/{}", change.path.name()), &at),
                    None => Ok(()),
                }
            };
            while let Err(error) = service.transact(report).await {
                eprintln!("cannot report {}: {error}", change.path);
                service.sleep(Duration::from_millis(200)).await?;
            }
        }
    }
}

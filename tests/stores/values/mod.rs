//! Uses the operations that release 0.5 adds, after those of `ranges`. `write_0_5.rs` describes the
//! results. This module may only use the API of release 0.5.0.

use std::time::Duration;

use quorate::{Check, CreateMode, Guard, Op, Txn, client::Client};

use crate::{
    common::{Cluster, Result, path},
    ranges,
};

pub(crate) fn use_operations(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    ranges::use_operations(cluster, client, round)?;
    put_values(cluster, client, round)?;
    // This is the marker with which an operator drains the instance `old-ROUND`.
    let drain = Op::Put { path: path(&format!("/quorate/drained/old-{round}")), data: "".into() };
    cluster.wait(client.txn(drain.into()))?;
    // Round 4 follows the last snapshot, so later releases must replay this creation from the log.
    // Unlike that of other children, it does not advance the root's counter for sequential names,
    // because in ZooKeeper this znode exists from the start.
    if round == 4 {
        cluster.wait(client.create(&path("/zookeeper"), "", CreateMode::Persistent))?;
    }
    Ok(())
}

fn put_values(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let child = |name: &str| path(&format!("/values/{round}/{name}"));
    let put = |name| Op::Put { path: child(name), data: "put".into() };
    let put_with_ttl = |name, ttl| Op::PutWithTtl { path: child(name), data: "ttl".into(), ttl };

    let session = cluster.wait(client.open_session(DAY / 24))?;
    let lease = Some(session.id().lease());
    let put_leased = |name| Op::PutLeased { path: child(name), data: "leased".into(), lease };
    let earlier_values = [put("was-persistent"), put("moved"), put_leased("was-ephemeral")];
    cluster.wait(session.txn(Txn::all(earlier_values)))?;
    cluster.wait(client.create(&child("was-container"), "", CreateMode::Container))?;

    // No later write of the session acknowledges the response to this transaction, so snapshots
    // keep it.
    let operations = [
        put_leased("moved"),
        put_with_ttl("new", DAY),
        put_with_ttl("was-persistent", DAY),
        put_with_ttl("was-ephemeral", DAY),
        put_with_ttl("was-container", DAY),
        // This value is still in the stores. The test that opens them waits for its expiry.
        put_with_ttl("expires-later", Duration::from_secs(15)),
        // Release 0.5 deletes this value as soon as its TTL ends. Later releases wait for a safety
        // margin, but must still replay that deletion.
        put_with_ttl("expired", Duration::from_millis(100)),
    ];
    // This guard holds for a container that has never been given a value.
    let unwritten = Guard { path: child("was-container"), check: Check::Unwritten };
    cluster.wait(session.txn(Txn::all(operations).guard(unwritten)))?;
    // Lets `expired` expire.
    cluster.run(Duration::from_millis(200));
    // A drop would close the session, which must stay in the stores.
    std::mem::forget(session);
    Ok(())
}

const DAY: Duration = Duration::from_secs(86_400);

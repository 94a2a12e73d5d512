//! Makes the writes that the rules of 0.10 apply differently, below `/lasting/ROUND`:
//!
//! - `was-ttl` is persistent, because a put has removed its TTL.
//! - `ephemeral` has its first value, because a put has failed on it.
//! - `written` is the path of a lock, which a set has made persistent.
//! - `closed` is empty, because a session has deleted its own znode there without the permission.
//!
//! This module may only use the API of release 0.10.0.

use std::time::Duration;

use quorate::{
    Client, Service,
    tree::{Acl, CreateMode, Grant, Principal, Rights},
};

use crate::common::{Cluster, Result, path};

pub(crate) fn write(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let service = Service::new(client.clone());
    let session = cluster.wait(client.open_session(HOUR))?;
    let child = |name: &str| path(&format!("/lasting/{round}/{name}"));

    cluster.wait(service.put_with_ttl(child("was-ttl"), "expires", HOUR))?;
    cluster.wait(service.put(child("was-ttl"), "stays"))?;

    cluster.wait(session.create(&child("ephemeral"), "first", CreateMode::Ephemeral))?;
    assert!(cluster.wait(service.put(child("ephemeral"), "second")).is_err());

    cluster.wait(service.with_lock(child("written"), |_| async {}))?;
    cluster.wait(client.set(&child("written"), "stays", None))?;

    cluster.wait(service.put(child("closed"), ""))?;
    cluster.wait(session.create(&child("closed/own"), "", CreateMode::Ephemeral))?;
    let read_only = Acl::new([Grant { principal: Principal::World, rights: Rights::READ }])?;
    cluster.wait(client.set_acl(&child("closed"), read_only, None))?;
    cluster.wait(session.delete(&child("closed/own"), None))?;

    // A drop would close the session, which must stay in the stores.
    std::mem::forget(session);
    Ok(cluster.wait(service.close())?)
}

const HOUR: Duration = Duration::from_secs(3600);

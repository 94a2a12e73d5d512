//! Leaves claims in *transient* containers, which are removed with their last child. The first
//! and the last round each have:
//!
//! - `lock`, `leader` and `semaphore` below `/transient/ROUND`, which those recipes have created.
//! - `/written-ROUND/lock`. The ACL of its parent has been set since, so that parent must stay.
//!
//! This module may only use the API of release 0.8.0.

use std::{future::pending, time::Duration};

use quorate::{Acl, Service, client::Client};

use crate::common::{Cluster, Result, path};

pub(crate) fn hold_claims(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let service = Service::new(client.clone());
    let child = |name: &str| format!("/transient/{round}/{name}");
    // This is outside `/transient`, because a container that stays also keeps its parents.
    let written = format!("/written-{round}");
    cluster.keep_running(service.with_lock(child("lock"), |_| pending::<()>()));
    cluster.keep_running(service.lead_with(child("leader"), "old", |_| pending::<()>()));
    cluster.keep_running(service.semaphore(child("semaphore"), 2).run(|_| pending::<()>()));
    cluster.keep_running(service.with_lock(format!("{written}/lock"), |_| pending::<()>()));
    cluster.run(Duration::from_millis(200));
    cluster.wait(client.set_acl(&path(&written), Acl::open(), None))?;
    // A drop would close the session, which must stay in the stores.
    std::mem::forget(service);
    Ok(())
}

//! Writes `tests/stores/0.7`: the contents that `write_0_6.rs` describes, and those that release
//! 0.7 adds:
//!
//! - In `anchored`, a cluster with two voters. The anchor's records have the line `active`, with
//!   the time at which jobs could last run.
//! - In `recovery` and `schedules`, the stores that the modules of these names describe.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.7.0, and run
//! `cargo run --example write_0_7 -- DIRECTORY` there. It takes about seven minutes.

mod anchored;
mod common;
mod outcomes;
mod ranges;
mod recovery;
mod schedules;
mod values;

use std::{path::PathBuf, time::Duration};

use quorate::{Release, Service, client::Client};

use crate::common::{Cluster, Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 7 },
        configure: |config| config.fast_takeover(Duration::from_millis(500)),
        use_later_operations,
    })?;
    let dir = PathBuf::from(std::env::args().nth(1).expect("the other stores are in it"));
    schedules::write(&dir.join("schedules"))?;
    recovery::write(&dir.join("recovery"))?;
    anchored::write(&dir.join("anchored"))
}

/// Makes the writes of one of four rounds, of which the last is only in the log.
fn use_later_operations(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let service = Service::new(client.clone());
    // Writing the schedule's outcomes takes longer than the shorter TTLs of `values`. It comes
    // first, so that those values have not expired when the stores are saved.
    if round == 1 {
        cluster.wait(outcomes::write(&service))?;
    }
    values::use_operations(cluster, client, round)?;
    // This release deletes a value only after its TTL and a safety margin. The stores must have the
    // deletion of `expired`, so wait for it.
    while cluster.wait(service.get(format!("/values/{round}/expired")))?.is_some() {
        cluster.run(Duration::from_millis(100));
    }
    // The lock creates its missing parents in the same transaction, which the log must contain.
    cluster.wait(service.with_lock(format!("/parents/{round}/of/lock"), |_| async {}))?;
    Ok(cluster.wait(service.close())?)
}

//! Writes `tests/stores/0.9`: the contents that `write_0_8.rs` describes, and those that release
//! 0.9 adds:
//!
//! - Transient containers have a grace period. Those below `/parents` are empty, and within it.
//! - In `anchored`, `recovery` and `lines`, a position lists the ancestors of its schedule.
//! - In `positions` and `unused`, the stores that the modules of these names describe.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.9.0, and run
//! `cargo run --example write_0_9 -- DIRECTORY` there. It takes about three minutes.

mod anchored;
mod common;
mod lines;
mod outcomes;
mod positions;
mod ranges;
mod recovery;
mod schedules;
mod single;
mod transient;
mod unused;
mod values;

use std::{path::PathBuf, thread, time::Duration};

use quorate::{Release, Service, client::Client};

use crate::common::{Cluster, Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 9 },
        configure: |config| config.fast_takeover(Duration::from_millis(500)),
        use_later_operations,
    })?;
    let dir = PathBuf::from(std::env::args().nth(1).expect("the other stores are in it"));
    schedules::write(&dir.join("schedules"))?;
    unused::write(&dir.join("unused"))?;
    // These mostly wait for real time to pass, and each has its own anchor.
    thread::scope(|scope| {
        scope.spawn(|| recovery::write(&dir.join("recovery")).expect("the stages of a recovery"));
        scope.spawn(|| lines::write(&dir.join("lines")).expect("the stages with new lines"));
        scope.spawn(|| positions::write(&dir.join("positions")).expect("the positions"));
        anchored::write(&dir.join("anchored"))
    })
}

/// Makes the writes of one of four rounds, of which the last is only in the log.
fn use_later_operations(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let service = Service::new(client.clone());
    // Writing the schedule's outcomes takes longer than the shorter TTLs of `values`. It comes
    // first, so that those values have not expired when the stores are saved.
    if round == 1 {
        cluster.wait(outcomes::write(&service))?;
    }
    // Claims in every round would cause a further snapshot, which would include the last round.
    if round == 1 || round == 4 {
        transient::hold_claims(cluster, client, round)?;
    }
    values::use_operations(cluster, client, round)?;
    // The stores must have the deletion of `expired`, which follows its TTL and a safety margin.
    while cluster.wait(service.get(format!("/values/{round}/expired")))?.is_some() {
        cluster.run(Duration::from_millis(100));
    }
    cluster.wait(service.with_lock(format!("/parents/{round}/of/lock"), |_| async {}))?;
    Ok(cluster.wait(service.close())?)
}

//! Writes `tests/stores/0.8`: the contents that `write_0_7.rs` describes, and those that release
//! 0.8 adds:
//!
//! - Below `/transient`, the containers that the module of that name describes. Those below
//!   `/parents` are transient too, so the log removes them with their locks.
//! - The replies that the sessions retain have the fingerprints of their transactions. Those of the
//!   last round are computed again from the log, and all are part of the digests in `expected`.
//! - In `anchored` and `recovery`, the records have the lines `commit` and `offer`, and the logs of
//!   two voters have the confirmations of that offer.
//! - In `lines`, the stages that the module of that name describes.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.8.0, and run
//! `cargo run --example write_0_8 -- DIRECTORY` there. It takes about three minutes.

mod anchored;
mod common;
mod lines;
mod outcomes;
mod ranges;
mod recovery;
mod schedules;
mod transient;
mod values;

use std::{path::PathBuf, thread, time::Duration};

use quorate::{Release, Service, client::Client};

use crate::common::{Cluster, Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 8 },
        configure: |config| config.fast_takeover(Duration::from_millis(500)),
        use_later_operations,
    })?;
    let dir = PathBuf::from(std::env::args().nth(1).expect("the other stores are in it"));
    schedules::write(&dir.join("schedules"))?;
    // These mostly wait for real time to pass, and each has its own anchor.
    thread::scope(|scope| {
        scope.spawn(|| recovery::write(&dir.join("recovery")).expect("the stages of a recovery"));
        scope.spawn(|| lines::write(&dir.join("lines")).expect("the stages with new lines"));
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

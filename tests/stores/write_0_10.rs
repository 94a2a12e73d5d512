//! Writes `tests/stores/0.10`: the contents that `write_0_9.rs` describes, and those that release
//! 0.10 adds:
//!
//! - The zxids of a cluster without an anchor start at the wall clock.
//! - `members` has a list of voters.
//! - `/lasting/ROUND` has the znodes that the module of that name describes.
//! - `commands` has a backup with a label and an export, both from the `quorate` command.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.10.0. That release has
//! changed the API, so apply `api_0_10.patch` to the modules. Then run `cargo build -p quorate-cli`
//! and `cargo run --example write_0_10 -- DIRECTORY target/debug/quorate`. It takes about three
//! minutes.

mod anchored;
mod commands;
mod common;
mod lasting;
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

use quorate::{Client, Service, options::Release};

use crate::common::{Cluster, Contents, Result};

fn main() -> Result<()> {
    let program = std::env::args().nth(2).ok_or("name the `quorate` command too")?;
    common::write(Contents {
        release: Release { major: 0, minor: 10 },
        configure: |config| config.fast_takeover(Duration::from_millis(500)),
        use_later_operations,
    })?;
    let dir = PathBuf::from(std::env::args().nth(1).expect("the other stores are in it"));
    commands::write(&dir.join("commands"), &program)?;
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
    // These take longer than the shorter TTLs of `values`. They come first, so that those values
    // have not expired when the stores are saved.
    if round == 1 {
        cluster.wait(outcomes::write(&service))?;
    }
    // Writes in every round would cause a further snapshot, which would include the last round.
    if round == 1 || round == 4 {
        lasting::write(cluster, client, round)?;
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

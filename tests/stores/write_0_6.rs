//! Writes `tests/stores/0.6`: the contents that `write_0_5.rs` describes, and those that release
//! 0.6 adds:
//!
//! - Below `/parents`, locks that have created their parents in the same transaction.
//! - The schedule that the module `outcomes` describes.
//! - In `anchored`, the records and directories that the module of that name describes.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.6.0, and run
//! `cargo run --example write_0_6 -- DIRECTORY` there. It takes about three minutes.

mod anchored;
mod common;
mod outcomes;
mod ranges;
mod values;

use std::{path::Path as Dir, time::Duration};

use quorate::{Release, Service, client::Client};

use crate::common::{Cluster, Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 6 },
        // This permits the session with a TTL of 500 ms that `write_0_5.rs` describes.
        configure: |config| config.fast_takeover(Duration::from_millis(500)),
        use_later_operations,
    })?;
    let dir = std::env::args().nth(1).expect("the other stores are in it");
    anchored::write(&Dir::new(&dir).join("anchored"))
}

/// Makes the writes of one of four rounds. The last round follows the last snapshot, so its writes
/// are only in the log.
fn use_later_operations(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let service = Service::new(client.clone());
    // The schedule is written first, because values with a short TTL would expire while that runs.
    if round == 1 {
        cluster.wait(outcomes::write(&service))?;
    }
    values::use_operations(cluster, client, round)?;
    // `use_operations` has written `expired` with a TTL of 100 ms, and the stores must have its
    // deletion. This release deletes a value only after its TTL and a safety margin.
    while cluster.wait(service.get(format!("/values/{round}/expired")))?.is_some() {
        cluster.run(Duration::from_millis(100));
    }
    cluster.wait(service.with_lock(format!("/parents/{round}/of/lock"), |_| async {}))?;
    Ok(cluster.wait(service.close())?)
}

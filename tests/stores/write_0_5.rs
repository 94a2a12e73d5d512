//! Writes `tests/stores/0.5`: the contents that the modules `common` and `ranges` describe, and
//! those that release 0.5 adds:
//!
//! - Below `/values`, the results of puts with a TTL, of a transaction that is guarded by
//!   `Check::Unwritten`, and of a put that moves a znode to another lease.
//! - `/zookeeper`, whose creation takes no sequence number from the root.
//! - A session with a TTL of 500 ms, which `fast_takeover` permits. It owns the recipes' claims.
//! - The znodes for operators: below `/quorate`, the description of that session and the markers of
//!   drains, and below the schedule, its recent runs.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.5.0, and run
//! `cargo run --example write_0_5 -- DIRECTORY` there.

mod common;
mod ranges;
mod values;

use std::time::Duration;

use quorate::Release;

use crate::common::{Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 5 },
        configure: |config| config.fast_takeover(Duration::from_millis(500)),
        use_later_operations: values::use_operations,
    })
}

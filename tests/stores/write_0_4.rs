//! Writes `tests/stores/0.4`. The modules `common` and `ranges` describe its contents.
//!
//! Copy this file and those modules to `examples` in a checkout of release 0.4.0, and run
//! `cargo run --example write_0_4 -- DIRECTORY` there.

mod common;
mod ranges;

use quorate::Release;

use crate::common::{Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 4 },
        configure: |config| config,
        // These are the operations that release 0.3 lacks.
        use_later_operations: ranges::use_operations,
    })
}

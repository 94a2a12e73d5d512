//! Writes `tests/stores/0.3`. The module `common` describes its contents.
//!
//! Copy this file and `common` to `examples` in a checkout of release 0.3.0, and run
//! `cargo run --example write_0_3 -- DIRECTORY` there.

mod common;

use quorate::Release;

use crate::common::{Contents, Result};

fn main() -> Result<()> {
    common::write(Contents {
        release: Release { major: 0, minor: 3 },
        configure: |config| config,
        // This hook is for the operations that were added after 0.3.
        use_later_operations: |_, _, _| Ok(()),
    })
}

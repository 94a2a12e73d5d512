//! Sets `cfg(quorate_dev)`, under which the library includes the project's own simulations and its
//! fuzz harness. They use private items, so they cannot be another crate.
//!
//! The published package has neither those files nor this script. A Cargo feature would not do,
//! because `--all-features` must work in the package. `.cargo/config.toml` sets `QUORATE_DEV`, so a
//! project that depends on a checkout does not compile them either.

use std::env;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_DEV");
    let is_requested = env::var_os("QUORATE_DEV").is_some_and(|value| value == "1");
    let has_feature = |name: &&str| env::var_os(format!("CARGO_FEATURE_{name}")).is_some();
    if is_requested && ["SIM", "TCP", "ZOOKEEPER"].iter().all(has_feature) {
        println!("cargo::rustc-cfg=quorate_dev");
    }
}

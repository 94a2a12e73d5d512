//! The entry points of the fuzz targets. Each takes bytes, and panics if it finds a bug.
//!
//! This module is compiled for tests, which feed each target its corpus and mutated real inputs,
//! and for cargo-fuzz, which sets `--cfg fuzzing`. No input may make a target panic, hang, or use
//! more memory than the decoders' declared limits. `cfg(quorate_dev)` includes only the
//! decoders, for the test that measures their allocations.

#[cfg(feature = "tls")]
mod handshake;
#[cfg(feature = "zookeeper")]
mod packets;
mod readers;
#[cfg(feature = "driver")]
mod remote;
mod samples;

#[cfg(any(test, fuzzing))]
mod calls;
#[cfg(all(test, quorate_dev))]
mod fault_schedule;
#[cfg(any(test, fuzzing))]
mod input;
#[cfg(any(test, fuzzing))]
mod members;
#[cfg(any(test, fuzzing))]
mod open;
#[cfg(any(test, fuzzing))]
mod parse;
#[cfg(any(test, fuzzing))]
mod peers;
#[cfg(any(test, fuzzing))]
mod protos;
#[cfg(any(test, fuzzing))]
mod roles;
#[cfg(any(test, fuzzing))]
mod store;
#[cfg(all(any(test, fuzzing), feature = "zookeeper"))]
mod zookeeper_client;

pub use readers::{READERS, Reader, Reading};

#[cfg(all(any(test, fuzzing), feature = "tcp"))]
use crate::member::anchor::fuzzing as anchor_fuzzing;
#[cfg(all(any(test, fuzzing), feature = "driver"))]
use crate::service::schedule_fuzzing;

/// A fuzz target.
#[cfg(any(test, fuzzing))]
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the file in fuzz/fuzz_targets, and of the directory in fuzz/corpus.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
    /// Returns valid inputs, as a member produces them.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// The number of inputs that the test generates; a short run uses a quarter of them.
    pub inputs: u32,
    /// The maximum length of a random input.
    pub random_max: usize,
}

/// All targets, with their seed inputs.
#[cfg(any(test, fuzzing))]
pub const TARGETS: &[Target] = &[
    // The two numbers of each target are its `inputs` and its `random_max`.
    target("frame", parse::frame, parse::frame_seeds, (2_000, 100)),
    target("entry", parse::entry, parse::entry_seeds, (2_000, 100)),
    target("snapshot", parse::snapshot, parse::snapshot_seeds, (1_000, 30)),
    target("path", parse::path, parse::path_seeds, (10_000, 30)),
    #[cfg(feature = "tls")]
    target("greeting", handshake::greeting, handshake::seeds, (4_000, 200)),
    target("log", store::log, store::log_seeds, (2_000, 40)),
    target("manifest", store::manifest, store::manifest_seeds, (2_000, 20)),
    target("open", open::open, open::seeds, (4_000, 100)),
    target("peer_message", peers::peer_message, peers::seeds, (400, 600)),
    #[cfg(feature = "driver")]
    target("remote", remote::remote, remote::seeds, (4_000, 200)),
    #[cfg(feature = "driver")]
    target("schedule", schedule_fuzzing::run, schedule_fuzzing::seeds, (2_000, 100)),
    #[cfg(feature = "tcp")]
    target("anchor", anchor_fuzzing::run, anchor_fuzzing::seeds, (4_000, 100)),
    target("calls", calls::run, calls::seeds, (160, 400)),
    target("model", crate::core::namespace::tests::model::run, model_seeds, (80, 4_000)),
    // A whole cluster per input is too slow for a fuzzer, so this target runs only as a test.
    #[cfg(all(test, quorate_dev))]
    target("cluster", fault_schedule::cluster, fault_schedule::seeds, (12, 200)),
    #[cfg(feature = "zookeeper")]
    target("zookeeper", zookeeper_client::zookeeper, zookeeper_client::seeds, (400, 200)),
];

#[cfg(any(test, fuzzing))]
const fn target(
    name: &'static str,
    run: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
    (inputs, random_max): (u32, usize),
) -> Target {
    Target { name, run, seeds, inputs, random_max }
}

/// Returns inputs for the target `model`, which compares the state machine with a simple model
/// (`namespace::tests::model`). Any bytes select valid commands, so these are arbitrary patterns.
#[cfg(any(test, fuzzing))]
fn model_seeds() -> Vec<Vec<u8>> {
    let bytes = |seed: u8| (0..200_u8).map(move |at| at.wrapping_mul(seed).rotate_left(3) ^ seed);
    [1, 37, 101, 203].map(|seed| bytes(seed).collect()).into()
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    // Defines one test for each named target.
    macro_rules! takes_mutated_inputs {
        ($($(#[$attribute:meta])* $name:ident)*) => {$(
            #[test]
            $(#[$attribute])*
            fn $name() {
                let target = TARGETS.iter().find(|it| it.name == stringify!($name));
                mutated_inputs(target.expect("a target of this name"));
            }
        )*};
    }

    takes_mutated_inputs! { frame entry snapshot path log manifest model calls }
    takes_mutated_inputs! { #[ignore = "slow"] open #[ignore = "slow"] peer_message }

    #[cfg(feature = "driver")]
    takes_mutated_inputs! { remote schedule }

    #[cfg(feature = "tcp")]
    takes_mutated_inputs! { anchor }

    #[cfg(quorate_dev)]
    takes_mutated_inputs! { #[ignore = "slow"] cluster }

    #[cfg(feature = "tls")]
    takes_mutated_inputs! { greeting }

    #[cfg(feature = "zookeeper")]
    takes_mutated_inputs! { zookeeper }

    /// Prints the input on which a target panicked.
    struct PrintInputOnPanic<'a>(&'a [u8]);

    impl Drop for PrintInputOnPanic<'_> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                println!("the input: {:?}", self.0);
            }
        }
    }

    /// Runs a target on its seeds, its committed corpus, and mutations of both.
    #[expect(clippy::disallowed_methods, reason = "the corpus is in files")]
    fn mutated_inputs(target: &Target) {
        let Target { name, run, seeds, inputs, random_max } = target;
        let run = |input: &[u8]| {
            let _told = PrintInputOnPanic(input);
            run(input);
        };
        let mut known = seeds();
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
        // The target `cluster` has no corpus.
        if let Ok(entries) = fs::read_dir(folder) {
            let paths = entries.map(|entry| entry.expect("a committed input").path());
            known.extend(paths.map(|path| fs::read(path).expect("a committed input")));
        }
        known.sort();
        known.dedup();
        known.iter().for_each(|input| run(input));
        // An xorshift generator with a fixed seed, so that every run tests the same inputs.
        let mut draw = 0x9e37_79b9_7f4a_7c15_u64 ^ name.len() as u64;
        let mut below = |n: usize| {
            draw ^= draw << 13;
            draw ^= draw >> 7;
            draw ^= draw << 17;
            (draw % n as u64) as usize
        };
        let inputs = testkit::length::pick(inputs / 4, *inputs);
        for number in 0..inputs {
            // Every other input consists of random bytes, and is shorter than `random_max`.
            if number % 2 == 1 {
                let length = below(*random_max);
                run(&(0..length).map(|_| below(256) as u8).collect::<Vec<u8>>());
                continue;
            }
            let mut input = known[below(known.len())].clone();
            // One to four mutations of a known input.
            for _ in 0..=below(4) {
                let at = below(input.len() + 1);
                match below(4) {
                    0 => input.truncate(at),
                    1 => input.insert(at, below(256) as u8),
                    2 if at < input.len() => input[at] ^= 1 << below(8),
                    _ => input.extend((0..below(12)).map(|_| below(256) as u8)),
                }
            }
            run(&input);
        }
    }
}

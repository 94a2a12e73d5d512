//! The simulations that have a flag of their own, and report only whether each seed has passed.

use std::{collections::BTreeMap, sync::Mutex};

use quorate::internal::simulation::{
    run_anchor_swarm, run_anchored, run_numbered, run_obstacles, run_offender, run_outages,
    run_recovery, run_schedules, run_stops, run_tie_breaks,
};

use crate::{
    batch::Batch,
    reproduce::{CARGO_RUN, catch_panic},
};

pub(super) struct Mode {
    pub(super) flag: &'static str,
    name: &'static str,
    run_seed: fn(u64) -> Result<(), String>,
    /// Whether it also runs after the swarm, without its flag.
    pub(super) is_default: bool,
    /// Whether the remaining seeds run after a failure.
    keeps_going: bool,
}

impl Mode {
    /// Runs the seeds, and prints a summary.
    ///
    /// # Errors
    ///
    /// Returns the failures, each with the command that reproduces it.
    pub(super) fn run(&self, batch: &Batch) -> Result<(), String> {
        let Self { flag, name, run_seed, .. } = self;
        let failures = Mutex::new(BTreeMap::new());
        batch.first_failure(|seed| {
            let Err(why) = catch_panic(|| run_seed(seed)).and_then(|result| result) else {
                return Ok(());
            };
            let failure =
                format!("{name}, seed {seed}: {why}\nrerun: {CARGO_RUN} -- {flag} {seed}");
            failures.lock().expect("no thread panics with it").insert(seed, failure);
            if self.keeps_going { Ok(()) } else { Err(()) }
        });
        let failures = failures.into_inner().expect("no thread panics with it");
        if !failures.is_empty() {
            return Err(Vec::from_iter(failures.into_values()).join("\n"));
        }
        println!("{name}: {} seeds", batch.count());
        Ok(())
    }
}

/// Plays a seed with founders, and one of the random runs in which an anchor outlives the tree.
fn run_schedules_on_both_kinds_of_cluster(seed: u64) -> Result<(), String> {
    run_schedules(seed).map_err(|found| found.why)?;
    run_stops(seed.saturating_add(UNUSED_STOP_SEED))
}

/// The first seed that is far beyond those of `--stops`.
const UNUSED_STOP_SEED: u64 = 1_000_000;

pub(super) const MODES: [Mode; 10] = [
    Mode {
        flag: "--numbered",
        name: "numbered servers",
        run_seed: |seed| run_numbered(seed).map(drop),
        is_default: true,
        keeps_going: false,
    },
    Mode {
        flag: "--schedules",
        name: "schedules",
        run_seed: run_schedules_on_both_kinds_of_cluster,
        is_default: true,
        keeps_going: false,
    },
    Mode {
        flag: "--anchored",
        name: "instances with an anchor",
        run_seed: run_anchored,
        is_default: false,
        keeps_going: false,
    },
    Mode {
        flag: "--anchor-swarm",
        name: "the anchor's rules together",
        run_seed: run_anchor_swarm,
        is_default: false,
        keeps_going: true,
    },
    Mode {
        flag: "--recovery",
        name: "automatic recovery",
        run_seed: run_recovery,
        is_default: false,
        keeps_going: true,
    },
    Mode {
        flag: "--tie-breaks",
        name: "tie-breaks",
        run_seed: run_tie_breaks,
        is_default: false,
        keeps_going: true,
    },
    Mode {
        flag: "--outages",
        name: "outages",
        run_seed: run_outages,
        is_default: false,
        keeps_going: true,
    },
    Mode {
        flag: "--stops",
        name: "stops",
        run_seed: run_stops,
        is_default: false,
        keeps_going: true,
    },
    Mode {
        flag: "--obstacles",
        name: "obstacles",
        run_seed: |seed| run_obstacles(seed).map_err(|found| found.why.into()),
        is_default: false,
        keeps_going: true,
    },
    Mode {
        flag: "--offender",
        name: "offenders",
        run_seed: |seed| run_offender(seed).map_err(|found| found.why.into()),
        is_default: false,
        keeps_going: true,
    },
];

//! Fuzzes the simulator's fault schedule.
//!
//! An input has one byte for the seed and one for the size of the cluster. Each fault then has
//! five: its kind, its start, its duration, and two for its random choices.

use std::{collections::BTreeMap, time::Duration};

use testkit::length;

use super::input::Input;
use crate::sim::{FaultEvent, FaultId, FaultKind, Faults, Plan, swarm::Swarm};

/// Injects the faults that the input selects into a cluster under load. Every check of the
/// simulator must hold, and the cluster must recover afterwards.
pub(super) fn cluster(data: &[u8]) {
    let mut input = Input::new(data);
    // Three members are the most likely size.
    let (seed, nodes) = (u64::from(input.byte()), [3, 3, 3, 5, 1][input.below(5)]);
    let (kinds, mut events, mut numbers) = (kinds(), Vec::new(), BTreeMap::new());
    while !input.is_spent() && events.len() < EVENTS_MAX {
        let kind = kinds[input.below(kinds.len())];
        // The faults of each kind are numbered from 0.
        let number = numbers.entry(kind).or_insert(0);
        let id = FaultId { kind, number: *number };
        *number += 1;
        let at = FAULTY * u32::from(input.byte()) / 256;
        // From 20 ms to about 3 s.
        let lasts = Duration::from_millis(20 + u64::from(input.byte()) * 12);
        events.push(FaultEvent { id, at, lasts, draw: u64::from(input.short()) });
    }
    let mut swarm = Swarm::default();
    (swarm.nodes, swarm.faulty, swarm.faults) = (Some(nodes), FAULTY, Faults::scripted(events));
    if let Err(violation) = swarm.run(&Plan::new(seed)) {
        panic!("{violation}");
    }
}

/// Returns the inputs from which the test derives others. All have three members.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    // Each kind alone, twice in a run, and then all of them one after the other. The kind also
    // serves as the seed and as a random choice. The starts and the durations are arbitrary.
    let one = |kind: u8| vec![kind, 0, kind, 20, 100, kind, 0, kind, 90, 60, kind, 1];
    let kinds = u8::try_from(kinds().len()).expect("few");
    // A short run takes only the first kind alone, and a run at full length takes every kind.
    let stride = length::pick(usize::from(kinds), 1);
    let mut seeds: Vec<Vec<u8>> = (0..kinds).step_by(stride).map(one).collect();
    // The factor 10 staggers the starts. The other numbers and the seed 7 are arbitrary, and the 0
    // after the seed selects three members.
    let all = (0..kinds).flat_map(|kind| [kind, kind * 10, 80, kind, 3]);
    seeds.push([7, 0].into_iter().chain(all).collect());
    seeds
}

/// Returns the kinds of fault that a cluster must survive.
fn kinds() -> Vec<FaultKind> {
    FaultKind::ALL.into_iter().filter(|kind| kind.is_survivable()).collect()
}

/// The most faults of one input. Further bytes are ignored.
const EVENTS_MAX: usize = 40;
/// The time within which the faults begin.
const FAULTY: Duration = Duration::from_secs(4);

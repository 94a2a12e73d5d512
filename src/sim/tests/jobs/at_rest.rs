//! The work for jobs that do not change (docs/design/recipes.md, "Jobs at rest").
//!
//! The simulator counts units of work, and converts them to time. A *visit* is the unit for looking
//! at one item. A group with many more partitions must cost less than half a visit for each further
//! one, over a whole TTL.

use testkit::length;

use super::*;
use crate::base::cost::{Spent, Unit};

#[test]
fn a_partition_at_rest_is_not_visited() {
    let count = length::pick(500, 2_000);
    // The simulator's own checks examine up to 32 claims in each turn. Both groups have more, so
    // that work is the same for both.
    let [few, many] = [40, 40 + count].map(work_at_rest);
    assert!(many < few + Unit::Visit.time(u64::from(count) / 2), "{few:?} has become {many:?}");
}

/// Returns the counted work of a sole member in one TTL, while it owns this many partitions.
fn work_at_rest(partitions: u32) -> Duration {
    let mut fleet = Fleet::of(Cluster::builder().nodes(1));
    let terms = Log::new();
    let begun = terms.clone();
    let _call = fleet.spawn(fleet.service(0).partitions("/group", partitions, move |_, term| {
        begun.push(term);
        pending::<()>()
    }));
    fleet.until(|| terms.len() == partitions as usize);
    // The work of the start must be over before the measurement.
    fleet.run_for(5 * SECOND);
    let before = Spent::now();
    fleet.run_for(Service::TTL);
    Spent::now().since(before)
}

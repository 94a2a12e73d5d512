//! All small deployments, on a perfect network (docs/design/testing.md, "Deployments").
//!
//! Each case fails on a *second history*, another cluster that serves beside the first one or in
//! its place, unless docs/operating.md lists its cause.
//!
//! The modules that list the cases have a struct for the cases of each family. Their function
//! `families` pairs it with the *procedure* that plays a case, and returns an `Outcome`.
//!
//! A first start with a correct configuration completes, and a cluster that has a quorum becomes
//! healthy again. Beside another cluster of the same name, or beside a copy of its own stores, the
//! original cluster keeps its Raft term, leader, members and data at every step.

use std::fmt::Debug;

use super::rng::mix;

/// A cause of a second history that no process can detect. Each is a row in docs/operating.md.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Listed {
    /// All founders are empty, and all data is lost or on processes that are down.
    DataIsDown,
    /// The processes with data run, but neither they nor the empty founders have an address of the
    /// other side in their configuration.
    NobodyIsNamed,
    /// A copy of a store starts while its original is down.
    OriginalIsDown,
}

/// The result of a case: `Ok(None)` without a second history, `Ok(Some(cause))` with one whose
/// cause docs/operating.md lists (which excuses it), and otherwise the violated guarantee.
pub(super) type Outcome = Result<Option<Listed>, String>;

/// The cases that share a procedure.
pub(super) struct Family {
    name: &'static str,
    cases: Vec<Case>,
}

struct Case {
    description: String,
    run: Box<dyn Fn() -> Outcome>,
}

/// The state of a process after the disaster that a case describes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// It keeps running, with its disk.
    Kept,
    /// It stops and keeps its disk. It starts again only in the last step of the case.
    Down,
    /// It restarts on an empty disk.
    Empty,
}

/// The order in which the processes start after the disaster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    /// The empty ones start at once, beside those that are kept.
    Together,
    /// The empty ones start two seconds apart.
    Staggered,
    /// Those that are kept restart two seconds after the empty ones.
    EmptyFirst,
    /// The empty ones run beside those that are kept. Then all stop, and only the empty ones
    /// restart.
    Restarted,
}

impl Family {
    pub(super) fn new<T: Debug + 'static>(
        name: &'static str,
        cases: impl IntoIterator<Item = T>,
        run: fn(&T) -> Outcome,
    ) -> Self {
        let case =
            |case: T| Case { description: format!("{case:?}"), run: Box::new(move || run(&case)) };
        Self { name, cases: cases.into_iter().map(case).collect() }
    }

    fn run(&self, index: usize) -> Outcome {
        let case = &self.cases[index];
        (case.run)().map_err(|why| format!("{}, {}: {why}", self.name, case.description))
    }
}

impl Fate {
    /// Returns the fates of `count` interchangeable processes, each combination in one order.
    pub(super) fn combinations(count: usize) -> Vec<Vec<Self>> {
        let mut all = Vec::new();
        for kept in 0..=count {
            for down in 0..=count - kept {
                let empty = count - kept - down;
                all.push(
                    [vec![Self::Empty; empty], vec![Self::Down; down], vec![Self::Kept; kept]]
                        .concat(),
                );
            }
        }
        all
    }

    /// Returns the cause that excuses a second cluster: all founders are empty, and no process with
    /// data runs that they could hear. The first `founders` of `fates` are the founders.
    ///
    /// This assumes that the founders and the processes with data know of each other, and that
    /// someone asks for a new cluster.
    pub(super) fn excuse(fates: &[Self], founders: usize) -> Option<Listed> {
        let are_empty = fates[..founders].iter().all(|fate| *fate == Self::Empty);
        (are_empty && !fates.contains(&Self::Kept)).then_some(Listed::DataIsDown)
    }
}

impl Order {
    pub(super) const ALL: [Self; 4] =
        [Self::Together, Self::Staggered, Self::EmptyFirst, Self::Restarted];
}

/// Runs the deployment that `seed` selects.
///
/// This is public only for `tools/swarm`, and is exempt from semantic versioning.
///
/// # Errors
///
/// Returns the case, and the guarantee that it violates.
pub fn run_deployment(seed: u64) -> Result<(), String> {
    let families = families();
    let family = &families[(seed % families.len() as u64) as usize];
    // The seed is hashed, so that the choice of the case is independent of that of the family.
    family.run((mix(seed) % family.cases.len() as u64) as usize).map(drop)
}

fn families() -> Vec<Family> {
    let families = super::numbered::families().into_iter();
    let families = families.chain(super::instances::families()).chain(super::servers::families());
    families.collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use testkit::length;

    use super::{Listed::*, *};

    /// Runs an even sample of the cases of a family, or all of them at full length
    /// (`QUORATE_TEST_LENGTH=full`).
    ///
    /// At full length, the family must have exactly `cases` cases, and `second_histories` gives the
    /// number of excused cases for each cause. The counts reveal a change that excuses more of
    /// them.
    fn check(name: &str, cases: usize, second_histories: &[(Listed, usize)]) {
        let samples = if name.starts_with("hosts") { 4 } else { 2 };
        let family = families().into_iter().find(|family| family.name == name).unwrap();
        // The stride is odd, so that the sample does not always get the same value of an option
        // that alternates from case to case.
        let stride = length::pick(family.cases.len().div_ceil(samples) | 1, 1);
        let mut counts = BTreeMap::new();
        let mut failures = Vec::new();
        for index in (0..family.cases.len()).rev().step_by(stride) {
            match family.run(index) {
                Ok(None) => {}
                Ok(Some(cause)) => *counts.entry(cause).or_insert(0) += 1,
                Err(why) => failures.push(why),
            }
        }
        let shown = failures.iter().take(4).cloned().collect::<Vec<_>>().join("\n");
        assert!(failures.is_empty(), "{} cases fail:\n{shown}", failures.len());
        if length::is_full() {
            assert_eq!(
                (family.cases.len(), Vec::from_iter(counts)),
                (cases, second_histories.into())
            );
        }
    }

    macro_rules! families {
        ($($name:ident: $cases:literal, $second_histories:expr;)*) => {
            $(#[test]
            #[ignore = "slow"]
            fn $name() {
                check(stringify!($name), $cases, &$second_histories);
            })*

            #[test]
            fn every_family_has_a_test() {
                let names: Vec<_> = families().iter().map(|family| family.name).collect();
                assert_eq!(names, [$(stringify!($name)),*]);
            }
        };
    }

    // Each row has a family, its number of cases, and the number of cases that end with an excused
    // second history, by cause. `members` are `Member`s, `hosts` are self-healing hosts, and
    // `servers` run `quorate serve`. A change to the cases of a family must update its counts.
    families! {
        hosts_lose_disks: 2799, [(DataIsDown, 844), (NobodyIsNamed, 134)];
        hosts_start: 36, [];
        hosts_replace_disks: 32, [];
        hosts_grow: 4, [];
        hosts_keep_learners: 2, [];
        hosts_get_late_copies: 16, [];
        hosts_restore: 45, [];
        hosts_keep_restoring: 16, [];
        members_lose_disks: 636, [(DataIsDown, 228)];
        members_start: 189, [(NobodyIsNamed, 9)];
        members_get_new_founders: 12, [(NobodyIsNamed, 3)];
        members_lose_their_names: 15, [];
        members_are_copied: 21, [(OriginalIsDown, 3)];
        members_replace_disks: 10, [];
        members_restore: 6, [];
        members_reuse_addresses: 10, [];
        members_are_copied_unseen: 8, [];
        members_return_to_their_copies: 4, [];
        servers_lose_disks: 88, [(DataIsDown, 9)];
        servers_replace_disks: 12, [];
        servers_grow: 16, [];
        servers_restore: 8, [];
        servers_become_observers: 8, [];
        servers_reuse_addresses: 14, [];
        servers_drill: 3, [];
        servers_are_copied: 12, [];
        servers_return_to_their_copies: 4, [];
    }
}

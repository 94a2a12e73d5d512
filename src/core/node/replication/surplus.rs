//! Chooses the unused containers that lose their grace period when there are too many
//! (docs/design/tree.md, "Too many unused containers").
//!
//! A flood of new names consists of containers that were used briefly, alike, and below one path.
//! The room is therefore shared fairly among the groups of each [`Division`] in turn, so that the
//! flood displaces only itself.
//!
//! All very small groups of a division count as one. Otherwise each name of a nested flood, such as
//! `/orders/17/payment`, would have a share of its own, and recent names would go as soon as old
//! ones.
//!
//! The choice reads every unused container. The leader makes it only when they exceed the bound by
//! a quarter, so it reads at most five for each removal, and none at rest. It makes the next choice
//! as soon as the removals are applied. Beyond that quarter, their number thus depends only on the
//! writes in flight and on the depth of the paths, and not on the rate.

use std::{collections::HashMap, sync::Arc, time::Duration};

use foldhash::fast::FixedState;

use crate::{
    base::{collections, path::Path},
    core::namespace::UnusedContainer,
};

/// Containers that share some room, the longest empty first.
struct Group<'a> {
    containers: Vec<UnusedContainer<'a>>,
    division: Division,
}

/// The property by which a group is divided next.
#[derive(Clone, Copy)]
enum Division {
    /// Whether the container was used often or for long.
    Standing,
    /// The component of the path that follows the slash at this offset. All paths of the group are
    /// equal up to that slash.
    Name { offset: usize },
    /// The pattern of use: the depth of the path, and the number of uses and their period, each
    /// within a factor of two.
    Use,
    /// The group is not divided further, and keeps its most recent containers.
    None,
}

/// The value of a [`Division`] for one container.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key<'a> {
    Standing { is_established: bool },
    Use { depth: usize, uses: u32, period: u32 },
    Name(&'a str),
}

/// Returns the paths of all but `kept` of the `containers`, which are ordered by the time at which
/// they became empty.
pub(super) fn surplus(containers: Vec<UnusedContainer<'_>>, kept: usize) -> Vec<Path> {
    // Each new name of a nested flood is a small subtree. With a share for each of them, a name
    // that was just released would be as likely to go as the oldest.
    let small_max = (kept / SHARES_MAX).max(1);
    let mut surplus = Vec::new();
    // A path can have thousands of components, which is too deep for a recursion.
    let mut undecided = vec![(Group { containers, division: Division::Standing }, kept)];
    while let Some((group, room)) = undecided.pop() {
        let excess = group.containers.len().saturating_sub(room);
        if excess == 0 {
            continue;
        }
        if let Division::None = group.division {
            let oldest = group.containers[..excess].iter();
            surplus.extend(oldest.map(|unused| Path::from_shared_checked(Arc::clone(unused.path))));
            continue;
        }

        // The room that a smaller part does not need goes to the larger ones.
        let mut parts = group.divide(small_max);
        collections::sort_by_key(&mut parts, |part| part.containers.len());
        let mut room_left = room;
        for (parts_left, part) in (1..=parts.len()).rev().zip(parts) {
            let share = part.containers.len().min(room_left.div_ceil(parts_left));
            room_left -= share;
            undecided.push((part, share));
        }
    }
    surplus
}

impl<'a> Group<'a> {
    /// Returns a part for each key that more than `small_max` containers have, and one for all
    /// others.
    fn divide(self, small_max: usize) -> Vec<Self> {
        // The parts are numbered in the order of their first containers, because the order of the
        // map would make a simulation irreproducible.
        let mut numbers: HashMap<Key<'a>, usize, FixedState> = HashMap::default();
        let mut sizes: Vec<usize> = Vec::new();
        let mut number_of_each = Vec::with_capacity(self.containers.len());
        for container in &self.containers {
            let number = *numbers.entry(self.division.key(container)).or_insert(sizes.len());
            if number == sizes.len() {
                sizes.push(0);
            }
            sizes[number] += 1;
            number_of_each.push(number);
        }

        let mut parts = vec![Self { containers: Vec::new(), division: self.division.of_rest() }];
        let mut positions: Vec<Option<usize>> = vec![None; sizes.len()];
        for (container, number) in self.containers.into_iter().zip(number_of_each) {
            if sizes[number] <= small_max {
                parts[0].containers.push(container);
                continue;
            }
            let position = *positions[number].get_or_insert(parts.len());
            if position == parts.len() {
                let containers = Vec::with_capacity(sizes[number]);
                parts.push(Self { containers, division: self.division.within(&container) });
            }
            parts[position].containers.push(container);
        }
        parts
    }
}

impl Division {
    fn key<'a>(self, container: &UnusedContainer<'a>) -> Key<'a> {
        let magnitude = |count: u64| count.leading_zeros();
        match self {
            Self::Standing => Key::Standing {
                is_established: container.uses >= ESTABLISHED_USES
                    || container.period >= ESTABLISHED_PERIOD,
            },
            Self::Name { offset } => Key::Name(name_at(container.path, offset)),
            Self::Use | Self::None => Key::Use {
                depth: container.path.bytes().filter(|byte| *byte == b'/').count(),
                uses: magnitude(container.uses),
                period: magnitude(container.period.as_secs()),
            },
        }
    }

    /// Returns the next division for the containers that have the same key as `container`.
    fn within(self, container: &UnusedContainer<'_>) -> Self {
        match self {
            Self::Standing => Self::Name { offset: 0 },
            // An empty container has no descendants, so paths that share a component go on.
            Self::Name { offset } => {
                Self::Name { offset: offset + 1 + name_at(container.path, offset).len() }
            }
            Self::Use | Self::None => Self::None,
        }
    }

    /// Returns the next division for the containers whose keys are rare.
    fn of_rest(self) -> Self {
        match self {
            Self::Standing => Self::Name { offset: 0 },
            Self::Name { .. } => Self::Use,
            Self::Use | Self::None => Self::None,
        }
    }
}

/// Returns the component of `path` that follows the slash at `offset`.
fn name_at(path: &str, offset: usize) -> &str {
    let rest = &path[offset + 1..];
    rest.split_once('/').map_or(rest, |(name, _)| name)
}

/// A subtree or a pattern of use gets its own share once it would fill a hundredth of the room.
const SHARES_MAX: usize = 100;
/// The uses, or their period, from which a container no longer counts as a new name.
const ESTABLISHED_USES: u64 = 8;
const ESTABLISHED_PERIOD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    /// A path, its number of uses, and their period in seconds.
    type Case = (String, u64, u64);

    const KEPT: usize = 1_000;

    fn removed(cases: &[Case], kept: usize) -> Vec<String> {
        let paths = Vec::from_iter(cases.iter().map(|(path, ..)| Arc::from(path.as_str())));
        let containers = paths.iter().zip(cases).map(|(path, &(_, uses, seconds))| {
            UnusedContainer { path, uses, period: Duration::from_secs(seconds) }
        });
        let removed = surplus(containers.collect(), kept);
        assert_eq!(removed.len(), cases.len().saturating_sub(kept));
        removed.iter().map(ToString::to_string).collect()
    }

    fn flood(name: impl Fn(usize) -> String, uses: u64) -> impl Iterator<Item = Case> {
        (0..2 * KEPT).map(move |n| (name(n), uses, 0))
    }

    #[test]
    fn a_flood_of_any_shape_spares_the_older_paths_of_another_subtree() {
        let shapes: [fn(usize) -> String; 6] = [
            |n| format!("/app/orders/{n}"),
            |n| format!("/app/{n}"),
            |n| format!("/orders/{n}/payment"),
            |n| format!("/orders/{}/{}", n / 2, ["locks", "leases"][n % 2]),
            |n| format!("/tenants/{}/{n}", n % 50),
            |n| format!("/hashed/{}/{}/{n}", n % 7, n % 11),
        ];
        for shape in shapes {
            // They differ from the flood in nothing but their place.
            let others = (0..30).map(|n| (format!("/app/jobs/{n}"), 1, 0));
            let cases = Vec::from_iter(others.chain(flood(shape, 1)));
            let removed = removed(&cases, KEPT);
            assert!(!removed.iter().any(|path| path.starts_with("/app/jobs/")), "{}", shape(7));
            // A program that lists its path right after the release still finds it.
            for (path, ..) in &cases[cases.len() - KEPT / 2..] {
                assert!(!removed.contains(path), "{path}");
            }
        }
    }

    #[test]
    fn a_flood_spares_its_siblings_that_were_used_more_often_or_for_longer() {
        for uses in [1, 3] {
            let siblings = [("/app/hot".to_owned(), 50, 0), ("/app/leader".to_owned(), 1, 5)];
            let cases =
                Vec::from_iter(siblings.into_iter().chain(flood(|n| format!("/app/{n}"), uses)));
            let oldest = cases[2..2 + KEPT + 2].iter().map(|(path, ..)| path.clone());
            assert_eq!(removed(&cases, KEPT), Vec::from_iter(oldest));
        }
    }

    #[test]
    fn a_flood_with_many_patterns_of_use_spares_another_subtree() {
        let varied = (0..2 * KEPT).map(|n| (format!("/a/{n}"), 1 << (n % 17), 1 << (n % 19)));
        let cases = Vec::from_iter([("/b/leader".to_owned(), 1, 1)].into_iter().chain(varied));
        assert!(!removed(&cases, KEPT).contains(&cases[0].0));
    }

    #[test]
    fn established_paths_have_half_of_the_room_beside_any_flood_of_brief_ones() {
        let elections = (0..KEPT / 4).map(|n| (format!("/tenants/{n}/leader"), 1, 70));
        let locks = (0..KEPT / 4).map(|n| (format!("/hot/{n}"), 40, 0));
        let varied = (0..2 * KEPT as u64).map(|n| (format!("/t{}/{n}", n % 50), 1 + n % 7, n % 9));
        let cases = Vec::from_iter(elections.chain(locks).chain(varied));
        let removed = removed(&cases, KEPT);
        assert!(cases[..KEPT / 2].iter().all(|(path, ..)| !removed.contains(path)));
    }

    #[test]
    fn two_floods_get_equal_room() {
        let small = flood(|n| format!("/a/{n}"), 1).take(KEPT * 3 / 4);
        let cases = Vec::from_iter(small.chain(flood(|n| format!("/b/{n}"), 1)));
        let removed = removed(&cases, KEPT);
        assert_eq!(removed.iter().filter(|path| path.starts_with("/a/")).count(), KEPT / 4);
    }

    #[test]
    fn any_room_and_any_depth_are_handled() {
        let deep = "/x".repeat(2_000);
        let cases = Vec::from_iter((0..5).map(|n| (format!("{deep}/{n}"), 1, 0)));
        for kept in 0..7 {
            let oldest = cases.iter().take(5 - kept.min(5)).map(|(path, ..)| path.clone());
            assert_eq!(removed(&cases, kept), Vec::from_iter(oldest));
        }
    }
}

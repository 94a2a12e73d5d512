//! The input of an assignment strategy, and the default strategy (docs/design/recipes.md,
//! "Partitions").
//!
//! Where several plans need equally few moves, a member gives up the partitions that it got last.
//! In a rolling update it thus passes on those that it took over, and keeps its own jobs running.
//!
//! An instance's *load* is its number of partitions in all groups, in which it is recognized by its
//! session. Even in a balanced group, the planner moves an extra partition to another member if
//! that member's load is at least two below the owner's, and less than three quarters of it. A
//! partition thus moves from a load of 8 to one of 5, but not to one of 6. A load of 2 against 0
//! meets both conditions, so no instance stays idle while another has two partitions.
//!
//! Two planners cannot keep reacting to each other's moves. A planner sees only the groups of which
//! it is a member. An instance has the same session in all groups, so the planners of those groups
//! are at least as old as itself. An older planner therefore never sees the group of a younger one.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::base::collections;

/// The state of a group, from which a [strategy](super::Partitioning::strategy) assigns partitions.
/// Its members are the instances that share them.
///
/// ```
/// use quorate::service::{Group, Partitioning};
/// let round_robin = |group: &Group| {
///     (0..group.owners.len()).map(|partition| partition % group.members.len()).collect()
/// };
/// let shards = Partitioning::new(32).strategy(round_robin);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Group {
    /// The [addresses](super::Partitioning::address) of the instances, oldest session first. There
    /// is at least one. An instance on [probation](super::Partitioning::identity) is left out.
    pub members: Vec<Bytes>,
    /// For each partition, the index of the member that the previous assignment gave it to. It is
    /// `None` if the partition is new, or that member has left.
    pub owners: Vec<Option<usize>>,
}

impl Group {
    /// Creates a group, for example to test a strategy.
    pub fn new(members: Vec<Bytes>, owners: Vec<Option<usize>>) -> Self {
        Self { members, owners }
    }

    /// Assigns the partitions so that the shares differ by at most one, and as few as possible
    /// move. The result is empty if there are no members.
    ///
    /// The default strategy does the same. Where there is a choice, it also considers the other
    /// groups of the service, and the order in which a member got its partitions.
    pub fn balance(&self) -> Vec<usize> {
        if self.members.is_empty() {
            return Vec::new();
        }
        let mut shares = vec![Vec::new(); self.members.len()];
        for (partition, owner) in (0..).zip(&self.owners) {
            if let Some(share) = owner.and_then(|owner| shares.get_mut(owner)) {
                share.push(partition);
            }
        }

        let count = self.owners.len();
        // The larger shares go to the members that have the most partitions, which saves a move for
        // each.
        let sizes = share_sizes(shares.len(), count, |member| Reverse(shares[member].len()));
        resize(&mut shares, &sizes, count);

        let mut owners = vec![0; count];
        for (member, share) in shares.iter().enumerate() {
            for partition in share {
                owners[*partition as usize] = member;
            }
        }
        owners
    }
}

/// Applies the default strategy to `count` partitions. `shares` has the partitions of each member,
/// oldest member first, and `elsewhere` the number that each has in other groups.
pub(super) fn rebalance(shares: &mut [Vec<u32>], count: u32, elsewhere: &[usize]) {
    let count = count as usize;
    let smaller_size = count / shares.len();
    // The larger shares go first to the members that have one already, which saves a move. Among
    // equals they go to the least loaded member, and then to the newest, which a rolling update
    // stops last.
    let mut sizes = share_sizes(shares.len(), count, |member| {
        let would_cost_a_move = shares[member].len() <= smaller_size;
        (would_cost_a_move, elsewhere[member], Reverse(member))
    });
    balance_across_groups(&mut sizes, smaller_size, elsewhere);
    resize(shares, &sizes, count);
}

/// Moves larger shares from the most loaded members to the least loaded ones, where their loads in
/// all groups differ enough. Each of the `sizes` is `smaller_size`, or one more.
fn balance_across_groups(sizes: &mut [usize], smaller_size: usize, elsewhere: &[usize]) {
    let mut by_load: Vec<_> = (0..sizes.len()).collect();
    collections::sort_by_key(&mut by_load, |member| (elsewhere[*member], Reverse(*member)));
    let (givers, takers): (Vec<usize>, Vec<usize>) =
        by_load.into_iter().partition(|member| sizes[*member] > smaller_size);
    // Pair the most loaded giver with the least loaded taker, and so on.
    for (giver, taker) in givers.into_iter().rev().zip(takers) {
        let high = elsewhere[giver] + sizes[giver];
        let low = elsewhere[taker] + sizes[taker];
        // With a difference of one, the move would only swap the two loads.
        let evens_out = low + 2 <= high;
        // An imbalance of up to a quarter is not worth the restart of a job.
        let is_worth_a_move = low * 4 < high * 3;
        if evens_out && is_worth_a_move {
            sizes.swap(giver, taker);
        }
    }
}

/// Returns sizes that differ by at most one. The members of the lowest `rank` get the larger ones.
fn share_sizes<K: Ord>(members: usize, count: usize, rank: impl Fn(usize) -> K) -> Vec<usize> {
    let mut ranked: Vec<_> = (0..members).collect();
    collections::sort_by_key(&mut ranked, |member| rank(*member));
    let mut sizes = vec![count / members; members];
    for member in ranked.iter().take(count % members) {
        sizes[*member] += 1;
    }
    sizes
}

/// Brings each share to its size. A member gives up the partitions that it got last. In a rolling
/// update, it thus passes on those that it took over from a stopped member, and keeps its own.
fn resize(shares: &mut [Vec<u32>], sizes: &[usize], count: usize) {
    let mut is_kept = vec![false; count];
    for (share, size) in shares.iter_mut().zip(sizes) {
        share.truncate(*size);
        for partition in share {
            is_kept[*partition as usize] = true;
        }
    }

    let mut free =
        (0..).zip(is_kept).filter(|(_, is_kept)| !is_kept).map(|(partition, _)| partition);
    for (share, size) in shares.iter_mut().zip(sizes) {
        share.extend(free.by_ref().take(size - share.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the number of moves with that of the best of all balanced assignments.
    #[test]
    fn every_small_group_is_balanced_with_the_fewest_moves() {
        // Returns the `len` digits of `number` in `base`. Counting up thus enumerates all
        // assignments, with one digit for the owner of each partition.
        let digits = |number: usize, base: usize, len: u32| {
            (0..len).map(move |at| number / base.pow(at) % base)
        };
        for (members, count) in [(1, 3), (2, 5), (3, 2), (3, 4), (3, 5)] {
            let is_balanced = |plan: &Vec<usize>| {
                let loads =
                    || (0..members).map(|member| plan.iter().filter(|it| **it == member).count());
                plan.len() == count as usize && loads().max().unwrap() - loads().min().unwrap() <= 1
            };
            let plans = (0..usize::pow(members, count))
                .map(|number| digits(number, members, count).collect());
            let balanced: Vec<Vec<usize>> = plans.filter(is_balanced).collect();
            // The previous assignments have one more digit, 0, for a partition without an owner.
            for number in 0..usize::pow(members + 1, count) {
                let owners: Vec<_> =
                    digits(number, members + 1, count).map(|it| it.checked_sub(1)).collect();
                let moves = |plan: &Vec<usize>| {
                    plan.iter().zip(&owners).filter(|(new, old)| Some(**new) != **old).count()
                };
                let plan = Group::new(vec![Bytes::new(); members], owners.clone()).balance();
                assert!(is_balanced(&plan), "{owners:?} became {plan:?}");
                assert_eq!(Some(moves(&plan)), balanced.iter().map(moves).min(), "{owners:?}");
            }
        }
    }

    /// Replaces each member by a new one, and returns the most moves of any partition. With
    /// `has_surge`, each new member joins before an old one leaves, and otherwise after it.
    fn most_moves_in_a_rolling_update(members: usize, count: u32, has_surge: bool) -> usize {
        let mut shares = vec![Vec::new(); members];
        rebalance(&mut shares, count, &vec![0; members]);
        let mut moves = vec![0; count as usize];
        for joins in [has_surge, !has_surge].repeat(members) {
            if joins {
                shares.push(Vec::new());
            } else {
                shares.remove(0);
            }
            let before = shares.clone();
            rebalance(&mut shares, count, &vec![0; before.len()]);
            for (new, old) in shares.iter().zip(&before) {
                let gained = new.iter().filter(|partition| !old.contains(partition));
                for partition in gained {
                    moves[*partition as usize] += 1;
                }
                assert!(new.len().abs_diff(count as usize / before.len()) <= 1);
            }
        }
        moves.into_iter().max().unwrap()
    }

    #[test]
    fn a_rolling_update_moves_no_partition_more_than_three_times() {
        for members in [2, 3, 5, 10, 17, 40] {
            for count in [1, 2, 7, 12, 32, 64, 100, 256] {
                for has_surge in [false, true] {
                    let most = most_moves_in_a_rolling_update(members, count, has_surge);
                    assert!(most <= 3, "{most} moves: {members} members, {count}, {has_surge}");
                }
            }
        }
    }

    #[test]
    fn a_group_without_members_has_no_assignment() {
        assert_eq!(Group::new(Vec::new(), vec![None; 3]).balance(), [0; 0]);
    }

    #[test]
    fn a_larger_share_moves_only_to_a_member_with_a_much_lower_load_in_all_groups() {
        // The first member has the only partition, in addition to its load in other groups.
        // `owner` is the index of the member that has it afterwards.
        for (elsewhere, owner) in [
            ([0, 0, 0], 0),
            ([1, 0, 1], 1),
            ([1, 1, 0], 2),
            ([1, 1, 1], 0),
            // A load of 5 is less than three quarters of 7 + 1, and one of 6 is not.
            ([7, 5, 9], 1),
            ([7, 6, 9], 0),
            ([11, 10, 10], 0),
        ] {
            let mut shares = [vec![0], Vec::new(), Vec::new()];
            rebalance(&mut shares, 1, &elsewhere);
            assert_eq!(shares[owner], [0], "{elsewhere:?}");
        }
    }
}

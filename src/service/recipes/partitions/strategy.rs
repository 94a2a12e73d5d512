//! The input of an assignment strategy, and the default strategy.

use std::cmp::Reverse;

use bytes::Bytes;

/// The state of a group, from which a [strategy](super::Partitioning::strategy) assigns partitions.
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
    /// is at least one.
    pub members: Vec<Bytes>,
    /// For each partition, the index of the member that the previous plan gave it to. It is `None`
    /// if the partition is new, or that member has left.
    pub owners: Vec<Option<usize>>,
}

impl Group {
    /// Creates a group, for example to test a strategy.
    pub fn new(members: Vec<Bytes>, owners: Vec<Option<usize>>) -> Self {
        Self { members, owners }
    }

    /// Assigns the partitions so that the shares differ by at most one, and as few as possible
    /// move. This is the default strategy. The result is empty if there are no members.
    pub fn balance(&self) -> Vec<usize> {
        let members = self.members.len();
        let Some(share) = self.owners.len().checked_div(members) else { return Vec::new() };
        let owners = || self.owners.iter().map(|owner| owner.filter(|owner| *owner < members));
        let mut loads = vec![0_usize; members];
        owners().flatten().for_each(|owner| loads[owner] += 1);
        // The larger shares go to those who have most, which saves a move for each.
        let mut by_load: Vec<_> = (0..members).collect();
        by_load.sort_by_key(|member| Reverse(loads[*member]));
        let mut room = vec![share; members];
        by_load.iter().take(self.owners.len() % members).for_each(|member| room[*member] += 1);
        let mut keep = |owner: &usize| {
            let has_room = room[*owner] > 0;
            room[*owner] -= usize::from(has_room);
            has_room
        };
        let kept: Vec<_> = owners().map(|owner| owner.filter(&mut keep)).collect();
        let mut free = (0..members).flat_map(|member| std::iter::repeat_n(member, room[member]));
        kept.into_iter().filter_map(|owner| owner.or_else(|| free.next())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the number of moves with that of the best of all balanced assignments.
    #[test]
    fn every_small_group_is_balanced_with_the_fewest_moves() {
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
}

//! The plan, which says who should own each partition.
//!
//! It is text with one line per member: the name of its znode, and then its partitions in the order
//! in which it got them. Every member has a line, even without partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    str,
};

use bytes::Bytes;

use super::{
    COUNT_MAX, Group, Strategy,
    roster::{Probation, RosterEntry, identity_of, is_member},
    strategy::rebalance,
};
use crate::{
    base::collections::{CollectOrdered, SmallMap},
    client::Error,
};

/// The partitions of each member, by name.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct PartitionPlan<'a>(BTreeMap<&'a str, Vec<u32>>);

/// The way in which a plan is revised.
pub(super) enum Placement<'a> {
    /// The default strategy. The function returns the number of partitions that the member with
    /// this name has in other groups.
    Balanced(&'a dyn Fn(&str) -> usize),
    /// The application's strategy.
    Custom(&'a Strategy),
}

impl<'a> PartitionPlan<'a> {
    /// Returns `None` if `data` is not a plan. Empty data is a plan without members.
    pub(super) fn parse(data: &'a [u8]) -> Option<Self> {
        let mut shares = BTreeMap::new();
        for line in str::from_utf8(data).ok()?.lines() {
            let mut words = line.split(' ');
            let name = words.next().filter(|name| is_member(name))?;
            shares.insert(name, words.map(parse_partition).collect::<Option<_>>()?);
        }
        Some(Self(shares))
    }

    /// Returns whether the plan was made for these members and `count` partitions.
    pub(super) fn covers(&self, members: &[RosterEntry<'_>], count: u32) -> bool {
        let planned: usize = self.0.values().map(Vec::len).sum();
        // Both lists are sorted by name.
        planned == count as usize && self.0.keys().eq(members.iter().map(|member| &member.name))
    }

    /// Returns the encoded plan for `members`, of which there must be at least one.
    pub(super) fn revise(
        &self,
        members: &[RosterEntry<'_>],
        count: u32,
        placement: &Placement<'_>,
    ) -> Result<Bytes, Error> {
        let (eligible, mut shares): (Vec<_>, Vec<_>) =
            self.eligible(members, count).into_iter().unzip();
        match placement {
            Placement::Balanced(load_elsewhere) => {
                let elsewhere: Vec<_> =
                    eligible.iter().map(|member| load_elsewhere(member.name)).collect();
                rebalance(&mut shares, count, &elsewhere);
            }
            Placement::Custom(strategy) => {
                shares = apply_strategy(*strategy, &eligible, &shares, count)?
            }
        }

        // A member that is not eligible still gets a line, without partitions.
        let shares = eligible.iter().map(|member| member.name).zip(shares).collect_map();
        let mut lines = Vec::with_capacity(members.len());
        for member in members {
            let share = shares.get(member.name).map_or(&[][..], Vec::as_slice);
            lines.push(encode_line(member.name, share));
        }
        Ok(lines.join("\n").into())
    }

    /// Returns the members that may own partitions, each with those that it has so far. Partitions
    /// from `count` on are dropped.
    ///
    /// A member on probation is included only if it is the newest with its identity, and either has
    /// partitions, inherits those of its predecessor, or is needed because no member is proven.
    fn eligible<'m>(
        &self,
        members: &'m [RosterEntry<'m>],
        count: u32,
    ) -> Vec<(&'m RosterEntry<'m>, Vec<u32>)> {
        let mut vacant = self.vacant_shares(members);
        // The members are sorted by name, which is also the order of their joining, so the last of
        // each identity remains in the map.
        let newest =
            members.iter().map(|member| (identity_of(member.name), member.name)).collect_map();
        let is_any_proven = members.iter().any(RosterEntry::is_proven);

        let mut is_taken = vec![false; count as usize];
        let mut eligible = Vec::new();
        for member in members {
            let identity = identity_of(member.name);
            let mut share = self.0.get(member.name).filter(|share| !share.is_empty());
            if !member.is_proven() {
                // A newer member has the same identity, so this one has most likely crashed.
                if newest.get(&identity) != Some(&member.name) {
                    continue;
                }
                // After a single failure, an instance takes over the share of its predecessor.
                let may_inherit = matches!(member.probation, Some((_, Probation::FirstFailure)));
                if may_inherit && share.is_none() {
                    if let Some(identity) = identity {
                        share = vacant.remove(identity);
                    }
                }
                // Without a proven member, those on probation must do the work.
                if share.is_none() && is_any_proven {
                    continue;
                }
            }
            let share = share.map_or(&[][..], Vec::as_slice);
            eligible.push((member, take_free(share, &mut is_taken)));
        }
        assert!(!eligible.is_empty(), "a proven member or the newest one is eligible");
        eligible
    }

    /// Returns the shares of the members that have left the group, by their identities.
    fn vacant_shares(&self, members: &[RosterEntry<'_>]) -> SmallMap<&str, &Vec<u32>> {
        let names = members.iter().map(|member| member.name).collect_set();
        let departed =
            self.0.iter().filter(|(name, share)| !names.contains(*name) && !share.is_empty());
        departed.filter_map(|(name, share)| Some((identity_of(name)?, share))).collect_small_map()
    }
}

/// Returns the partitions of `share` that exist and are not taken yet, and marks them as taken. A
/// plan that was edited by hand may list a partition twice.
fn take_free(share: &[u32], is_taken: &mut [bool]) -> Vec<u32> {
    let mut free = Vec::new();
    for &partition in share {
        let Some(taken) = is_taken.get_mut(partition as usize) else { continue };
        if !*taken {
            *taken = true;
            free.push(partition);
        }
    }
    free
}

fn encode_line(name: &str, share: &[u32]) -> String {
    let mut line = name.to_owned();
    for partition in share {
        write!(line, " {partition}").expect("writing to a String cannot fail");
    }
    line
}

/// Returns the shares that the application's strategy chooses.
fn apply_strategy(
    strategy: &Strategy,
    members: &[&RosterEntry<'_>],
    shares: &[Vec<u32>],
    count: u32,
) -> Result<Vec<Vec<u32>>, Error> {
    let mut owners = vec![None; count as usize];
    for (index, share) in shares.iter().enumerate() {
        for partition in share {
            owners[*partition as usize] = Some(index);
        }
    }
    let addresses = members.iter().map(|member| member.address.clone()).collect();
    let assigned = strategy(&Group::new(addresses, owners));
    if assigned.len() != count as usize {
        let allowed = format!("the number of partitions, {count}");
        return Err(Error::invalid("length of the strategy's result", assigned.len(), allowed));
    }

    let mut shares = vec![Vec::new(); members.len()];
    for (partition, index) in (0..count).zip(assigned) {
        let Some(share) = shares.get_mut(index) else {
            let allowed = format!("below the number of members, {}", members.len());
            return Err(Error::invalid("member index from the strategy", index, allowed));
        };
        share.push(partition);
    }
    Ok(shares)
}

/// Returns the partitions of one member, without parsing the other lines.
pub(super) fn share_of(data: &[u8], name: &str) -> BTreeSet<u32> {
    // Every name ends with the same suffix, so no name is the start of another.
    let Some(share) = lines(data).find_map(|line| line.strip_prefix(name)) else {
        return BTreeSet::new();
    };
    share.split(' ').filter_map(parse_partition).collect_set()
}

/// Returns the number of partitions of each member that has any, without parsing them.
pub(super) fn loads(data: &[u8]) -> impl Iterator<Item = (&str, usize)> {
    let shares = lines(data).filter_map(|line| line.split_once(' '));
    // Spaces separate the partitions, so there is one more partition than there are spaces.
    shares.map(|(name, share)| (name, 1 + share.bytes().filter(|byte| *byte == b' ').count()))
}

/// Returns the lines of a plan. Data that is not text has none, and is reported by the task that
/// revises the plan (`planner.rs`).
fn lines(data: &[u8]) -> str::Lines<'_> {
    str::from_utf8(data).unwrap_or_default().lines()
}

fn parse_partition(word: &str) -> Option<u32> {
    word.parse().ok().filter(|partition| *partition < COUNT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::path::Path;

    const FIRST: Option<Probation> = Some(Probation::FirstFailure);
    const REPEATED: Option<Probation> = Some(Probation::RepeatedFailure);

    /// The name of each member without its suffix `-member`, and its probation. In a name such as
    /// `3-b`, the number is the order of joining, and the letter is the identity.
    type Roster<'a> = &'a [(&'a str, Option<Probation>)];

    /// Calls `check` with the plan `old` and the members of `roster`. In the lines of `old`, a
    /// colon stands for the suffix, so `1-a: 0 1` gives the member `1-a` the partitions 0 and 1.
    fn with_plan<T>(
        old: &[&str],
        roster: Roster<'_>,
        check: impl FnOnce(&PartitionPlan<'_>, &[RosterEntry<'_>]) -> T,
    ) -> T {
        let lines: Vec<_> = old.iter().map(|line| line.replacen(':', "-member", 1)).collect();
        let data = lines.join("\n");
        let names: Vec<_> = roster.iter().map(|(name, _)| format!("{name}-member")).collect();
        let path = Path::root();
        let address = Bytes::new();
        let mut members = Vec::new();
        for (name, (_, probation)) in names.iter().zip(roster) {
            let probation = probation.map(|probation| (&path, probation));
            members.push(RosterEntry { name, address: &address, probation });
        }
        check(&PartitionPlan::parse(data.as_bytes()).unwrap(), &members)
    }

    /// Returns the lines of the revised plan for four partitions.
    fn revise(
        old: &[&str],
        roster: Roster<'_>,
        placement: &Placement<'_>,
    ) -> Result<Vec<String>, Error> {
        let data = with_plan(old, roster, |plan, members| plan.revise(members, 4, placement))?;
        Ok(lines(&data).map(|line| line.replace("-member", ":")).collect())
    }

    #[test]
    fn a_plan_covers_only_its_own_members_and_its_own_number_of_partitions() {
        let roster = [("1-a", None), ("2-b", None)];
        for (old, count, expected) in [
            (["1-a: 0", "2-b: 1"], 2, true),
            (["1-a: 0", "2-b: 1"], 3, false),
            (["1-a: 0", "3-c: 1"], 2, false),
        ] {
            let covers = with_plan(&old, &roster, |plan, members| plan.covers(members, count));
            assert_eq!(covers, expected, "{old:?} for {count} partitions");
        }
    }

    #[test]
    fn a_member_on_probation_gets_a_share_only_if_no_working_owner_loses_one() {
        let shared = ["1-a: 0 1", "2-b: 3 2"];
        // Each case has the old plan, the current members, and the revised plan.
        let cases: [(&[&str], Roster<'_>, &[&str]); 8] = [
            // A member on probation inherits the share of its predecessor only after a single
            // failure, and once that predecessor has left.
            (&shared, &[("1-a", None), ("3-b", FIRST)], &["1-a: 0 1", "3-b: 3 2"]),
            (&shared, &[("1-a", None), ("3-b", REPEATED)], &["1-a: 0 1 2 3", "3-b:"]),
            (
                &shared,
                &[("1-a", None), ("2-b", None), ("3-b", FIRST)],
                &["1-a: 0 1", "2-b: 3 2", "3-b:"],
            ),
            (
                &["1-a: 0 1 2 3", "2-b:"],
                &[("1-a", None), ("3-b", FIRST)],
                &["1-a: 0 1 2 3", "3-b:"],
            ),
            // A member on probation keeps the share that it has.
            (&shared, &[("1-a", None), ("2-b", FIRST)], &shared),
            (&shared, &[("1-a", None), ("2-b", REPEATED)], &shared),
            // If no member is proven, the newest of each identity counts.
            (
                &[],
                &[("1-a", REPEATED), ("2-a", REPEATED), ("3-b", REPEATED)],
                &["1-a:", "2-a: 0 1", "3-b: 2 3"],
            ),
            // Proven members all get shares, even if they have the same identity.
            (&[], &[("1-a", None), ("2-a", Some(Probation::Over))], &["1-a: 0 1", "2-a: 2 3"]),
        ];
        for (old, roster, expected) in cases {
            // No member has partitions in other groups.
            let new = revise(old, roster, &Placement::Balanced(&|_| 0)).unwrap();
            assert_eq!(new, expected, "{old:?} with {roster:?}");
        }
    }

    #[test]
    fn a_partition_that_is_listed_twice_or_does_not_exist_is_dropped_from_the_plan() {
        let roster = [("1-a", None), ("2-b", None)];
        // Of the four partitions, 3 is listed twice and 2 is missing. There is no partition 9.
        let new = revise(&["1-a: 3 9 0", "2-b: 3 1"], &roster, &Placement::Balanced(&|_| 0));
        assert_eq!(new.unwrap(), ["1-a: 3 0", "2-b: 1 2"]);
        // 65,536 is `COUNT_MAX`, the first number that is never a partition.
        assert_eq!(share_of(b"1-a-member 65535 65536", "1-a-member"), BTreeSet::from([65_535]));
    }

    #[test]
    fn the_result_of_a_strategy_must_name_a_member_for_each_partition() {
        let roster = [("1-a", None), ("2-b", None)];
        let revise_with =
            |owners: Vec<usize>| revise(&[], &roster, &Placement::Custom(&move |_| owners.clone()));
        assert_eq!(revise_with(vec![1, 0, 1, 1]).unwrap(), ["1-a: 1", "2-b: 0 2 3"]);
        // These results are too short, too long, and name a third member.
        for owners in [vec![0; 3], vec![0; 5], vec![0, 0, 0, 2]] {
            let result = revise_with(owners);
            assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
        }
    }
}

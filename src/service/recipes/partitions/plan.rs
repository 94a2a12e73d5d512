//! The plan, which says who should own each partition.
//!
//! It is text with one line per member: the name of its znode, and then its partitions in the order
//! in which it got them. Release 0.3 rewrites a plan that does not list exactly the members.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    mem, str,
};

use bytes::Bytes;

use super::{
    COUNT_MAX, Group, Strategy,
    roster::{Member, Probation, identity_of, is_member},
    strategy::rebalance,
};
use crate::client::Error;

/// The partitions of each member, by name.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Plan<'a>(BTreeMap<&'a str, Vec<u32>>);

/// The way in which a plan is revised.
pub(super) enum Placement<'a> {
    /// The default, with the number of partitions that a member has in other groups.
    Balanced(&'a dyn Fn(&str) -> usize),
    Custom(&'a Strategy),
}

impl<'a> Plan<'a> {
    pub(super) fn parse(data: &'a [u8]) -> Option<Self> {
        let lines = str::from_utf8(data).ok()?.lines().map(|line| {
            let mut words = line.split(' ');
            let name = words.next().filter(|name| is_member(name))?;
            Some((name, words.map(parse_partition).collect::<Option<_>>()?))
        });
        lines.collect::<Option<_>>().map(Self)
    }

    /// Returns whether the plan was made for these members and `count` partitions.
    pub(super) fn covers(&self, members: &[Member<'_>], count: u32) -> bool {
        let planned: usize = self.0.values().map(Vec::len).sum();
        planned == count as usize && self.0.keys().eq(members.iter().map(|member| &member.name))
    }

    /// Returns the encoded plan for `members`, of which there must be at least one.
    pub(super) fn revise(
        &self,
        members: &[Member<'_>],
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
            Placement::Custom(strategy) => shares = apply(*strategy, &eligible, &shares, count)?,
        }
        let shares: BTreeMap<_, _> =
            eligible.iter().map(|member| member.name).zip(shares).collect();
        let line = |member: &Member<'_>| {
            let mut line = member.name.to_owned();
            for partition in shares.get(member.name).into_iter().flatten() {
                write!(line, " {partition}").expect("writing to a String cannot fail");
            }
            line
        };
        Ok(members.iter().map(line).collect::<Vec<_>>().join("\n").into())
    }

    /// Returns the members that may own partitions, each with those that it has so far.
    ///
    /// A member on probation is left out, unless it has or inherits partitions, or no member is
    /// proven. Even then, only the newest of each identity can still be running.
    fn eligible<'m>(
        &self,
        members: &'m [Member<'m>],
        count: u32,
    ) -> Vec<(&'m Member<'m>, Vec<u32>)> {
        let names: BTreeSet<&str> = members.iter().map(|member| member.name).collect();
        let departed =
            self.0.iter().filter(|(name, share)| !names.contains(*name) && !share.is_empty());
        let mut vacant: BTreeMap<_, _> =
            departed.filter_map(|(name, share)| Some((identity_of(name)?, share))).collect();
        let newest: BTreeMap<_, _> =
            members.iter().map(|member| (identity_of(member.name), member.name)).collect();
        let is_any_proven = members.iter().any(Member::is_proven);
        // A plan that was edited by hand may list a partition twice.
        let mut is_taken = vec![false; count as usize];
        let mut take = |partition: &u32| {
            is_taken.get_mut(*partition as usize).is_some_and(|taken| !mem::replace(taken, true))
        };
        let mut eligible = Vec::new();
        for member in members {
            let identity = identity_of(member.name);
            let mut share = self.0.get(member.name).filter(|share| !share.is_empty());
            if !member.is_proven() {
                if newest.get(&identity) != Some(&member.name) {
                    continue;
                }
                if matches!(member.probation, Some((_, Probation::FirstFailure))) {
                    share = share.or_else(|| vacant.remove(identity?));
                }
                if share.is_none() && is_any_proven {
                    continue;
                }
            }
            eligible
                .push((member, share.into_iter().flatten().copied().filter(&mut take).collect()));
        }
        assert!(!eligible.is_empty(), "a proven member or the newest one is eligible");
        eligible
    }
}

/// Returns the shares that the application's strategy chooses.
fn apply(
    strategy: &Strategy,
    members: &[&Member<'_>],
    shares: &[Vec<u32>],
    count: u32,
) -> Result<Vec<Vec<u32>>, Error> {
    let mut owners = vec![None; count as usize];
    for (index, share) in shares.iter().enumerate() {
        share.iter().for_each(|partition| owners[*partition as usize] = Some(index));
    }
    let addresses = members.iter().map(|member| member.address.clone()).collect();
    let assigned = strategy(&Group::new(addresses, owners));
    if assigned.len() != count as usize {
        let allowed = format!("the number of partitions, {count}");
        return Err(Error::invalid("length of the strategy's result", assigned.len(), allowed));
    }
    let mut shares = vec![Vec::new(); members.len()];
    for (partition, index) in (0..count).zip(assigned) {
        let allowed = || format!("below the number of members, {}", members.len());
        let invalid = || Error::invalid("member index from the strategy", index, allowed());
        shares.get_mut(index).ok_or_else(invalid)?.push(partition);
    }
    Ok(shares)
}

/// Returns the partitions of one member, without parsing the other lines.
pub(super) fn share_of(data: &[u8], name: &str) -> BTreeSet<u32> {
    let line = lines(data).find_map(|line| line.strip_prefix(name));
    line.into_iter().flat_map(|line| line.split(' ')).filter_map(parse_partition).collect()
}

/// Returns the number of partitions of each member that has any, without parsing them.
pub(super) fn loads(data: &[u8]) -> impl Iterator<Item = (&str, usize)> {
    let shares = lines(data).filter_map(|line| line.split_once(' '));
    shares.map(|(name, share)| (name, 1 + share.bytes().filter(|byte| *byte == b' ').count()))
}

fn lines(data: &[u8]) -> str::Lines<'_> {
    str::from_utf8(data).unwrap_or_default().lines()
}

fn parse_partition(word: &str) -> Option<u32> {
    word.parse().ok().filter(|partition| *partition < COUNT_MAX)
}

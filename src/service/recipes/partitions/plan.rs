//! The plan, which says who should own each partition.
//!
//! It is text with one line per member: the name of its znode, and then its partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    str,
};

use bytes::Bytes;

use super::{COUNT_MAX, Group, Strategy};
use crate::client::Error;

/// The partitions of each member, by name.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Plan<'a>(BTreeMap<&'a str, Vec<u32>>);

impl<'a> Plan<'a> {
    pub(super) fn parse(data: &'a [u8]) -> Option<Self> {
        let lines = str::from_utf8(data).ok()?.lines().map(|line| {
            let mut words = line.split(' ');
            let name = words.next().filter(|name| is_member(name))?;
            Some((name, words.map(parse_partition).collect::<Option<_>>()?))
        });
        lines.collect::<Option<_>>().map(Self)
    }

    /// Returns the encoded plan for these members, given by name with their addresses, or `None` if
    /// this one already covers them and `count` partitions.
    pub(super) fn revise(
        &self,
        members: &BTreeMap<&str, &Bytes>,
        count: u32,
        strategy: &Strategy,
    ) -> Result<Option<Bytes>, Error> {
        let planned: usize = self.0.values().map(Vec::len).sum();
        if planned == count as usize && self.0.keys().eq(members.keys()) {
            return Ok(None);
        }
        let mut owners = vec![None; count as usize];
        for (index, name) in members.keys().enumerate() {
            for partition in self.0.get(name).into_iter().flatten().filter(|it| **it < count) {
                owners[*partition as usize] = Some(index);
            }
        }
        let addresses = members.values().map(|address| Bytes::clone(address)).collect();
        let assigned = strategy(&Group::new(addresses, owners));
        if assigned.len() != count as usize {
            let allowed = format!("the number of partitions, {count}");
            return Err(Error::invalid("length of the strategy's result", assigned.len(), allowed));
        }
        let mut lines: Vec<_> = members.keys().map(|name| (*name).to_owned()).collect();
        for (partition, index) in assigned.into_iter().enumerate() {
            let allowed = || format!("below the number of members, {}", members.len());
            let line = lines.get_mut(index).ok_or_else(|| {
                Error::invalid("member index from the strategy", index, allowed())
            })?;
            write!(line, " {partition}").expect("writing to a String cannot fail");
        }
        Ok(Some(lines.join("\n").into()))
    }
}

/// Returns the partitions of one member, without parsing the other lines.
pub(super) fn share_of(data: &[u8], name: &str) -> BTreeSet<u32> {
    let line = str::from_utf8(data)
        .ok()
        .and_then(|text| text.lines().find_map(|it| it.strip_prefix(name)));
    line.into_iter().flat_map(|line| line.split(' ')).filter_map(parse_partition).collect()
}

/// Returns whether a child of `members` was created by this recipe.
pub(super) fn is_member(name: &str) -> bool {
    name.ends_with(MEMBER_SUFFIX)
}

fn parse_partition(word: &str) -> Option<u32> {
    word.parse().ok().filter(|partition| *partition < COUNT_MAX)
}

pub(super) const MEMBER_SUFFIX: &str = "-member";

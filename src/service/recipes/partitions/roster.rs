//! The members of a group, as the children of its znode `members` describe them.
//!
//! A member's znode is named `<call>-<identity>-member`, where `<call>` is the id of its session in
//! 16 hexadecimal digits, followed by a number. The names therefore sort by age. The identity is
//! hashed. It is missing in a znode of release 0.3, which stays in a stored tree until its session
//! expires. While a member is on probation, there is also the znode `<call>-probation`.

use bytes::Bytes;

use crate::{
    base::{collections::CollectOrdered, path::Path},
    service::snapshots::Znodes,
};

/// One member of a group.
pub(super) struct RosterEntry<'a> {
    /// The name of the member's znode.
    pub(super) name: &'a str,
    /// The data of the member's znode, which the application has set with `Partitioning::address`.
    pub(super) address: &'a Bytes,
    /// The path and the state of the member's probation znode, if it has one.
    pub(super) probation: Option<(&'a Path, Probation)>,
}

/// The state of a member whose instance has failed recently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Probation {
    /// The instance has failed once. The member may take over the partitions of its predecessor,
    /// the earlier member with the same identity.
    FirstFailure,
    /// The instance has failed several times in a row.
    RepeatedFailure,
    /// The probation has ended, but the group's plan, which assigns the partitions to the members,
    /// does not reflect that yet.
    Over,
}

/// Returns the members, oldest session first.
pub(super) fn roster(znodes: &Znodes) -> Vec<RosterEntry<'_>> {
    let probations = znodes
        .iter()
        .filter_map(|(path, data)| {
            Some((path.name().strip_suffix(PROBATION_SUFFIX)?, (path, Probation::parse(data))))
        })
        .collect_map();
    let members = znodes.iter().filter(|(path, _)| is_member(path.name()));
    members
        .map(|(path, address)| {
            let call = path.name().split('-').next().unwrap_or_default();
            RosterEntry { name: path.name(), address, probation: probations.get(call).copied() }
        })
        .collect()
}

impl RosterEntry<'_> {
    /// Returns whether the member is not on probation, or no longer.
    pub(super) fn is_proven(&self) -> bool {
        self.probation.is_none_or(|(_, probation)| probation == Probation::Over)
    }
}

impl Probation {
    pub(super) fn data(self) -> Bytes {
        Bytes::from_static(match self {
            Self::FirstFailure => b"first failure",
            Self::RepeatedFailure => b"repeated failure",
            Self::Over => b"over",
        })
    }

    fn parse(data: &Bytes) -> Self {
        // Unknown data counts as over, so that it cannot keep a member from its share for ever.
        let mut active = [Self::FirstFailure, Self::RepeatedFailure].into_iter();
        active.find(|probation| probation.data() == data).unwrap_or(Self::Over)
    }
}

/// Returns whether a child of `members` stands for a member.
pub(super) fn is_member(name: &str) -> bool {
    name.ends_with(MEMBER_SUFFIX)
}

/// Returns the hashed identity in the name of a member, if it has one.
pub(super) fn identity_of(name: &str) -> Option<&str> {
    Some(name.strip_suffix(MEMBER_SUFFIX)?.split_once('-')?.1)
}

/// Returns the session of a member, which is the same in all groups of its service.
pub(super) fn session_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.get(..16)?, 16).ok()
}

pub(super) const MEMBER_SUFFIX: &str = "-member";
pub(super) const PROBATION_SUFFIX: &str = "-probation";

//! The replicated list of the addresses at which voters run (docs/design/instances.md, "The list of
//! voters").

use std::collections::BTreeSet;

use crate::base::{collections::CollectOrdered, proto::VoterListRecord};

/// The addresses at which the voters of a cluster with founders should run.
///
/// The cluster takes the list from its founders, and `Client::set_voters` changes it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VoterList {
    /// Each voter's `host:port`. Empty for a `Host`, with an anchor, for a sole founder on port 0,
    /// and until the cluster serves.
    pub addresses: BTreeSet<String>,
    /// The number of times that this record has been replaced. A replacement takes effect only if
    /// it has the next version, so that none is based on an outdated record.
    pub(crate) version: u64,
    pub(crate) change: VoterChange,
}

/// The progress of the latest request to change the list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum VoterChange {
    #[default]
    Done,
    /// The leader has yet to check these addresses.
    Requested(BTreeSet<String>),
    Refused {
        addresses: BTreeSet<String>,
        why: String,
    },
    /// The requested addresses are the list, and the leader is moving the votes there.
    Moving,
}

impl VoterList {
    /// Returns the record that replaces this one, with the same addresses.
    #[cfg(feature = "driver")]
    pub(crate) fn next(&self, change: VoterChange) -> Self {
        Self { addresses: self.addresses.clone(), version: self.version.wrapping_add(1), change }
    }

    pub(crate) fn to_proto(&self) -> VoterListRecord {
        let lines = |addresses: &BTreeSet<String>| {
            Vec::from_iter(addresses.iter().map(String::as_str)).join("\n")
        };
        let mut proto = VoterListRecord {
            version: self.version,
            addresses: lines(&self.addresses),
            ..VoterListRecord::default()
        };
        match &self.change {
            VoterChange::Done => {}
            VoterChange::Requested(addresses) => proto.requested = lines(addresses),
            VoterChange::Refused { addresses, why } => {
                proto.requested = lines(addresses);
                proto.refusal = why.chars().take(REFUSAL_CHARS_MAX).collect();
            }
            VoterChange::Moving => proto.moving = true,
        }
        proto
    }

    /// Returns `None` if a field exceeds its limit.
    pub(crate) fn from_proto(proto: VoterListRecord) -> Option<Self> {
        let requested = decode_addresses(&proto.requested)?;
        let change = match proto.refusal {
            why if why.chars().count() > REFUSAL_CHARS_MAX => return None,
            _ if requested.is_empty() && proto.moving => VoterChange::Moving,
            _ if requested.is_empty() => VoterChange::Done,
            why if why.is_empty() => VoterChange::Requested(requested),
            why => VoterChange::Refused { addresses: requested, why },
        };
        let addresses = decode_addresses(&proto.addresses)?;
        Some(Self { addresses, version: proto.version, change })
    }
}

fn decode_addresses(lines: &str) -> Option<BTreeSet<String>> {
    let addresses = lines.split_terminator('\n');
    let fit = addresses.clone().count() <= FOUNDERS_MAX
        && addresses.clone().all(|address| (1..=ADDRESS_BYTES_MAX).contains(&address.len()));
    fit.then(|| addresses.map(str::to_owned).collect_set())
}

/// The number of voters that may be listed. More voters slow down every write, and add little
/// safety.
pub(crate) const FOUNDERS_MAX: usize = 7;
/// The limit on an address, which has room for the longest DNS name and a port.
pub(crate) const ADDRESS_BYTES_MAX: usize = 260;
/// The limit on a refusal, which has room for all addresses.
const REFUSAL_CHARS_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stage_survives_its_encoding() {
        let addresses = || ["a:1", "b:1"].map(str::to_owned).into();
        for change in [
            VoterChange::Done,
            VoterChange::Requested(addresses()),
            VoterChange::Refused { addresses: addresses(), why: "b:1 is down".to_owned() },
            VoterChange::Moving,
        ] {
            let list = VoterList { addresses: addresses(), version: 3, change };
            assert_eq!(VoterList::from_proto(list.to_proto()), Some(list));
        }
    }

    #[test]
    fn a_record_beyond_its_limits_is_refused() {
        let with = |addresses: String, refusal: String| {
            let requested = "a:1".to_owned();
            let record = VoterListRecord { addresses, requested, refusal, ..Default::default() };
            VoterList::from_proto(record).is_some()
        };
        let many = |count| (0..count).map(|port| format!("a:{port}\n")).collect();
        assert!(with(many(FOUNDERS_MAX), "x".repeat(REFUSAL_CHARS_MAX)));
        assert!(!with(many(FOUNDERS_MAX + 1), String::new()));
        assert!(!with(many(1), "x".repeat(REFUSAL_CHARS_MAX + 1)));
        assert!(with("x".repeat(ADDRESS_BYTES_MAX), String::new()));
        assert!(!with("x".repeat(ADDRESS_BYTES_MAX + 1), String::new()));
    }
}

//! The message that instances exchange in a probe, in both directions, and its encoding
//! (docs/design/instances.md, "Probes").
//!
//! Release 0.9 reads the same message, so some fields have older names on the wire: a *place*
//! is a [`PeerEntry`], and an *opening* is a boot counter.

use std::{collections::BTreeSet, time::Duration};

use bytes::BytesMut;
use prost::Message as _;

use super::directory::{LOCATIONS_MAX, Location};
use crate::{
    base::{
        collections::CollectOrdered,
        id::{Lineage, NodeId},
        item::put_delimited,
        proto,
    },
    core::node::Status,
    transport::tcp::PROBE_BYTES_MAX,
};

/// The part of an instance's lifecycle that its peers see. The numbers are those on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum InstanceStage {
    /// The instance has no data, and may bootstrap a cluster.
    #[default]
    Empty = 1,
    /// The instance is bootstrapping a cluster with the other founders.
    Bootstrapping = 2,
    /// The instance will only join an existing cluster.
    Joining = 3,
    /// The instance has the data of a member.
    Member = 4,
}

/// An instance's description of itself and of its cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Introduction {
    /// Identifies the process, so that an instance recognizes a probe of itself.
    pub(super) nonce: u64,
    pub(super) stage: InstanceStage,
    /// The sender's member id, or `None` while it runs no node.
    pub(super) id: Option<NodeId>,
    /// The sender's addresses. `address` is empty until the sender knows whether it is a founder,
    /// and is only a port, such as `:7001`, until the sender knows its IP address.
    pub(super) location: Location,
    /// The list of voters of the sender's cluster or, without one, its configured founders.
    pub(super) founders: BTreeSet<String>,
    /// In a response, the source IP address of the request, from which the caller learns its own.
    pub(super) seen: String,
    /// The lineage of the cluster that the sender belongs to or asks to join.
    pub(super) lineage: Option<Lineage>,
    /// The clusters from which the sender's cluster was restored or rescued.
    pub(super) predecessors: BTreeSet<Lineage>,
    /// The clusters that the sender's cluster has replaced in a rescue. The members of those
    /// clusters give up their stores, and join the sender's.
    pub(super) succeeded: BTreeSet<Lineage>,
    /// Whether the sender has a leader, and serves clients.
    pub(super) is_serving: bool,
    /// Whether the sender has lost the tail of its log, and so does not vote.
    pub(super) cannot_vote: bool,
    /// The voter that has permission to stop. Voters stop one at a time, to keep the quorum.
    pub(super) stopping: Option<NodeId>,
    /// The end of the sender's log, by which survivors are ranked in a rescue.
    pub(super) log_end: LogPosition,
    /// The instances whose addresses the sender passes on.
    pub(super) peers: Vec<PeerEntry>,
    /// A number with which an instance with a damaged store asks for proof of a quorum; see
    /// [`repair`](super::repair).
    pub(super) challenge: Option<u64>,
    /// In a response, the challenge of the request once a quorum has been confirmed.
    pub(super) confirmed: Option<u64>,
    /// In a response, the address at which another process runs with the member id of the caller,
    /// which is therefore a copy.
    pub(super) original: Option<String>,
    /// In a request to a founder address that no running member holds, that address. It invites the
    /// receiver to join as the founder at that address. The string is empty in other requests. The
    /// field is `None` in responses.
    pub(super) vacancy: Option<String>,
    /// Whether the sender has been asked to found the cluster.
    pub(super) asks_to_found: bool,
    /// The time at which the sender became a member, in ms since the Unix epoch. It tells which of
    /// two clusters is older. Release 0.10 does not send it.
    pub(super) member_since_ms: Option<u64>,
    /// `None` if the sender has no anchor.
    pub(super) anchored: Option<Anchored>,
}

/// The part of an introduction that concerns the sender's anchor.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Anchored {
    /// Identifies the sender's machine, so that the votes can be spread over machines.
    pub(super) machine: Option<u64>,
    /// The leader that the sender follows.
    pub(super) leader: Option<NodeId>,
    /// The lineage and the end of the log of the data that the sender could bring to a rescue.
    pub(super) data: Option<(Lineage, LogPosition)>,
    /// Whether the sender has entered its nonce among the applicants in its anchor.
    pub(super) has_applied: bool,
    /// In a response, whether the caller is among the applicants in the sender's anchor, which
    /// proves that both use the same one.
    pub(super) lists_caller: bool,
    /// Whether the sender's latest calls to its anchor have succeeded.
    pub(super) reaches_anchor: bool,
    /// The time that the sender's calls to the anchor take. It is set while the sender asks the
    /// cluster to pause its renewals, because at a slow anchor the sender's write to apply would
    /// lose against each of them.
    pub(super) asks_with_call_time: Option<Duration>,
    /// The longest outage of the anchor that the sender is configured to outlast
    /// (`Builder::outlast_anchor_outage`).
    pub(super) outage: Option<Duration>,
    /// The cluster that the sender is starting as its founder.
    pub(super) founding: Option<Lineage>,
}

/// The position of a log entry, ordered as Raft compares logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct LogPosition {
    pub(super) term: u64,
    pub(super) index: u64,
}

impl LogPosition {
    pub(super) fn end_of(status: &Status) -> Self {
        Self { term: status.last_term, index: status.last_index }
    }
}

/// An entry of the sender's directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PeerEntry {
    pub(super) id: NodeId,
    pub(super) location: Location,
    /// Whether the sender's node lists the peer as a member.
    pub(super) is_member: bool,
    /// Whether that member has no vote.
    pub(super) is_learner: bool,
    /// Whether the peer is responsive and has caught up. Only a leader sets this.
    pub(super) is_synced: bool,
    /// Whether the sender has no connection to the peer. Only a leader sets this.
    pub(super) is_unreachable: bool,
}

impl Introduction {
    /// Returns whether the sender knows `id` as a member of its cluster.
    pub(super) fn lists(&self, id: Option<NodeId>) -> bool {
        self.peers.iter().any(|peer| peer.is_member && Some(peer.id) == id)
    }

    /// Returns whether this is a request from a cluster that misses a member at `address`.
    pub(super) fn misses_member_at(&self, address: &String) -> bool {
        // A response may come from a cluster that has never tried to reach this instance.
        let Some(vacancy) = &self.vacancy else { return false };
        if !vacancy.is_empty() {
            return vacancy == address;
        }
        // No vacancy is named for the address of a learner, or while a sender of 0.10 is still
        // connected to a removed id at that address, such as the one under which a founder
        // bootstraps.
        self.peers
            .iter()
            .any(|peer| peer.is_member && peer.is_unreachable && peer.location.name() == address)
    }

    /// Returns whether the sender's cluster was restored or rescued from `lineage`.
    pub(super) fn descends_from(&self, lineage: Lineage) -> bool {
        self.predecessors.contains(&lineage) || self.succeeded.contains(&lineage)
    }

    /// Returns `false` if the sender is known to have another lineage.
    pub(super) fn may_share(&self, lineage: Option<Lineage>) -> bool {
        match (self.lineage, lineage) {
            (Some(theirs), Some(ours)) => theirs == ours,
            _ => true,
        }
    }

    /// With an anchor, returns the leader that the sender follows, unless that cannot commit.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.anchored.as_ref()?.leader
    }

    /// Returns whether the sender has entered itself among the applicants in its anchor.
    pub(super) fn has_applied(&self) -> bool {
        self.anchored.as_ref().is_some_and(|anchored| anchored.has_applied)
    }

    /// Encodes the introduction. Peers and lineages are left out if they would not fit in a probe.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut places = BytesMut::new();
        for peer in &self.peers {
            // The peers may fill half of a probe. The other half is left for the remaining fields.
            if places.len() < PROBE_BYTES_MAX / 2 {
                put_delimited(&mut places, &peer.to_proto());
            }
        }

        let succeeded = self.succeeded.iter().take(LINEAGES_MAX).map(Lineage::to_string);
        let predecessors = self.predecessors.iter().take(LINEAGES_MAX);
        let proto = proto::IntroductionRecord {
            version: VERSION,
            nonce: self.nonce,
            stage: self.stage as u32,
            id: self.id.map_or(0, NodeId::as_u64),
            address: self.location.address.clone(),
            alternates: self.location.alternates.join("\n"),
            founder: self.location.founder.clone().unwrap_or_default(),
            opening: self.location.boot,
            leaves: self.location.leaves,
            founders: Vec::from_iter(self.founders.iter().cloned()).join("\n"),
            seen: self.seen.clone(),
            places: places.freeze(),
            last_term: self.log_end.term,
            last_index: self.log_end.index,
            succeeded: succeeded.collect::<Vec<_>>().join("\n"),
            lineage: Lineage::encode_list(self.lineage.as_slice()).into(),
            predecessors: predecessors.flat_map(Lineage::as_bytes).copied().collect(),
            serving: self.is_serving,
            cannot_vote: self.cannot_vote,
            stopping: self.stopping.map_or(0, NodeId::as_u64),
            challenge: self.challenge.unwrap_or(0),
            confirmed: self.confirmed.unwrap_or(0),
            original: self.original.clone().unwrap_or_default(),
            vacancy: self.vacancy.clone(),
            asks_to_found: self.asks_to_found,
            member_since_ms: self.member_since_ms.unwrap_or(0),
            anchored: self.anchored.as_ref().map(Anchored::to_proto),
        };
        proto.encode_to_vec()
    }

    /// Returns `None` if the bytes are not an introduction.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let proto = proto::IntroductionRecord::decode(bytes).ok()?;
        let stage = match proto.stage {
            1 => InstanceStage::Empty,
            2 => InstanceStage::Bootstrapping,
            3 => InstanceStage::Joining,
            4 => InstanceStage::Member,
            _ => return None,
        };

        let mut rest = proto.places;
        let mut peers = Vec::new();
        while !rest.is_empty() && peers.len() < LOCATIONS_MAX {
            let peer = proto::PlaceRecord::decode_length_delimited(&mut rest).ok()?;
            peers.push(PeerEntry::from_proto(peer)?);
        }

        Some(Self {
            nonce: proto.nonce,
            stage,
            id: NodeId::new(proto.id),
            location: Location {
                address: proto.address,
                alternates: proto.alternates.lines().map(str::to_owned).collect(),
                founder: Some(proto.founder).filter(|founder| !founder.is_empty()),
                boot: proto.opening,
                leaves: proto.leaves,
            },
            founders: proto.founders.lines().map(str::to_owned).collect_set(),
            seen: proto.seen,
            lineage: decode_lineage(&proto.lineage),
            predecessors: proto
                .predecessors
                .chunks(LINEAGE_BYTES)
                .filter_map(decode_lineage)
                .collect_set(),
            succeeded: proto.succeeded.lines().filter_map(Lineage::from_hex).collect_set(),
            is_serving: proto.serving,
            cannot_vote: proto.cannot_vote,
            stopping: NodeId::new(proto.stopping),
            log_end: LogPosition { term: proto.last_term, index: proto.last_index },
            peers,
            challenge: Some(proto.challenge).filter(|challenge| *challenge != 0),
            confirmed: Some(proto.confirmed).filter(|challenge| *challenge != 0),
            original: Some(proto.original).filter(|address| !address.is_empty()),
            vacancy: proto.vacancy,
            asks_to_found: proto.asks_to_found,
            member_since_ms: Some(proto.member_since_ms).filter(|time| *time != 0),
            anchored: proto.anchored.map(Anchored::from_proto),
        })
    }
}

impl Anchored {
    fn to_proto(&self) -> proto::AnchoredRecord {
        let (lineage, log_end) = self.data.unzip();
        let log_end = log_end.unwrap_or_default();
        proto::AnchoredRecord {
            machine: self.machine,
            leader: self.leader.map_or(0, NodeId::as_u64),
            data_lineage: Lineage::encode_list(lineage.as_slice()).into(),
            data_term: log_end.term,
            data_index: log_end.index,
            has_applied: self.has_applied,
            lists_caller: self.lists_caller,
            reaches_anchor: self.reaches_anchor,
            asks_with_call_ms: self
                .asks_with_call_time
                .map(|time| time.as_millis().try_into().unwrap_or(u32::MAX)),
            founding_lineage: Lineage::encode_list(self.founding.as_slice()).into(),
            outage_seconds: self
                .outage
                .map_or(0, |outage| outage.as_secs().try_into().unwrap_or(u32::MAX)),
        }
    }

    fn from_proto(proto: proto::AnchoredRecord) -> Self {
        let lineage = decode_lineage(&proto.data_lineage);
        let log_end = LogPosition { term: proto.data_term, index: proto.data_index };
        Self {
            machine: proto.machine,
            leader: NodeId::new(proto.leader),
            data: lineage.map(|lineage| (lineage, log_end)),
            has_applied: proto.has_applied,
            lists_caller: proto.lists_caller,
            reaches_anchor: proto.reaches_anchor,
            asks_with_call_time: proto.asks_with_call_ms.map(|ms| Duration::from_millis(ms.into())),
            founding: decode_lineage(&proto.founding_lineage),
            outage: match proto.outage_seconds {
                0 => None,
                seconds => Some(Duration::from_secs(seconds.into())),
            },
        }
    }
}

impl PeerEntry {
    fn to_proto(&self) -> proto::PlaceRecord {
        proto::PlaceRecord {
            id: self.id.as_u64(),
            address: self.location.address.clone(),
            alternates: self.location.alternates.join("\n"),
            founder: self.location.founder.clone().unwrap_or_default(),
            opening: self.location.boot,
            leaves: self.location.leaves,
            member: self.is_member,
            learner: self.is_learner,
            synced: self.is_synced,
            unreachable: self.is_unreachable,
        }
    }

    fn from_proto(proto: proto::PlaceRecord) -> Option<Self> {
        let location = Location {
            address: proto.address,
            alternates: proto.alternates.lines().map(str::to_owned).collect(),
            founder: Some(proto.founder).filter(|founder| !founder.is_empty()),
            boot: proto.opening,
            leaves: proto.leaves,
        };
        let id = NodeId::new(proto.id)?;
        Some(Self {
            id,
            location,
            is_member: proto.member,
            is_learner: proto.learner,
            is_synced: proto.synced,
            is_unreachable: proto.unreachable,
        })
    }
}

/// Returns `None` if the bytes do not have the length of a lineage, as in an absent field.
fn decode_lineage(bytes: &[u8]) -> Option<Lineage> {
    bytes.try_into().ok().map(Lineage::from_bytes)
}

/// The version of the format. Decoding ignores it, because later releases only add fields.
const VERSION: u32 = 1;
const LINEAGE_BYTES: usize = 16;
/// The number of lineages in each list. It keeps an introduction within the size limit of a probe.
const LINEAGES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_does_not_panic_on_damage() {
        let location = |address| Location {
            alternates: vec!["10.0.0.1:1".into(), "10.0.0.2:1".into()],
            founder: Some("a:1".into()),
            boot: 3,
            leaves: true,
            ..Location::at(address)
        };
        let id = NodeId::new(7).expect("not 0");
        let lineage = |byte| Lineage::from_bytes([byte; 16]);
        let peer = PeerEntry {
            id,
            location: location("c:1"),
            is_member: true,
            is_learner: true,
            is_synced: true,
            is_unreachable: true,
        };
        let introduction = Introduction {
            nonce: 9,
            stage: InstanceStage::Joining,
            id: Some(id),
            location: location(":7001"),
            founders: ["a:1", "b:1"].map(str::to_owned).into(),
            seen: "10.0.0.7".into(),
            lineage: Some(lineage(1)),
            predecessors: [lineage(2), lineage(3)].into(),
            succeeded: [lineage(3)].into(),
            is_serving: true,
            cannot_vote: true,
            stopping: NodeId::new(3),
            log_end: LogPosition { term: 3, index: 9 },
            peers: vec![peer; 3],
            challenge: Some(5),
            confirmed: Some(6),
            original: Some("d:1".into()),
            vacancy: Some(String::new()),
            asks_to_found: true,
            member_since_ms: Some(8),
            anchored: Some(Anchored {
                machine: Some(0),
                leader: Some(id),
                data: Some((lineage(4), LogPosition { term: 1, index: 2 })),
                has_applied: true,
                lists_caller: true,
                reaches_anchor: true,
                asks_with_call_time: Some(Duration::from_millis(1_500)),
                outage: Some(Duration::from_secs(300)),
                founding: Some(lineage(5)),
            }),
        };
        let bytes = introduction.encode();
        assert_eq!(Introduction::decode(&bytes), Some(introduction));
        let empty = Introduction::default();
        assert_eq!(Introduction::decode(&empty.encode()), Some(empty));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            // The flipped bits are arbitrary. Decoding may succeed or fail, but must not panic.
            damaged[at] ^= 0x15;
            let _ = Introduction::decode(&damaged);
            let _ = Introduction::decode(&bytes[..at]);
        }
    }
}

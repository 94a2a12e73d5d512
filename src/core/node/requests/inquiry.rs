//! Answers the admin requests of remote clients, and converts a member's [`Status`] and [`Image`]
//! to and from the chunks of those responses.
//!
//! The protobuf messages are defined in `proto/quorate.proto`. In them, a member id of 0 stands for
//! `None`, as do empty bytes and a release of 0.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use prost::Message as _;

use crate::{
    base::{
        collections::CollectOrdered,
        config::{Limits, Parameters},
        id::{Boot, Incarnation, Lineage, NodeId, StoreId, Zxid},
        op::VoterList,
        proto,
        release::Release,
        time::as_micros,
    },
    core::{
        node::{
            DiskUse, Divergence, Election, Image, MemberEntry, Mismatch, Node, Peer, Role, Status,
            Upgrade, Waiting, reporting::readiness::Lag,
        },
        request::{AdminRequest, Chunks, SubmitError},
    },
};

impl Node {
    /// Executes an admin request, and returns the chunks of its response.
    pub(crate) fn admin_request(&mut self, what: AdminRequest) -> Result<Chunks, SubmitError> {
        Ok(match what {
            AdminRequest::Status => {
                let status = self.encode_status(self.owner.explanation.as_deref());
                Chunks::new(std::iter::once(status))
            }
            AdminRequest::Image => {
                let image = self.image();
                // The first chunk describes the image, and the others are its content.
                Chunks::new(std::iter::once(image.head()).chain(image.into_chunks()))
            }
            AdminRequest::Loads => unreachable!("the server knows the clients, and answers itself"),
            AdminRequest::TransferLeader(to) => {
                self.transfer_leader(to)?;
                Chunks::new(std::iter::empty())
            }
        })
    }

    /// Encodes the status for a remote client. `explanation` comes from the `Member` that owns the
    /// node. While the member cannot serve, it replaces the node's own reason, whose remedy does
    /// not consider lost disks, automatic recovery or a tie-break.
    pub(crate) fn encode_status(&self, explanation: Option<&str>) -> Bytes {
        let mut status = self.status();
        // The owner updates its explanation only periodically, and an outdated one must not make a
        // ready member unready. `tie` is set while the other of two voters is lost.
        let cannot_serve = status.waiting.is_some()
            || status.leader.is_none()
            || status.is_commit_overdue
            || status.tie.is_some();
        if let (true, Some(explanation)) = (cannot_serve, explanation) {
            status.waiting = Some(Waiting::Told(explanation.to_owned()));
        }
        let mut proto = to_proto(status);
        proto.limits = Some(self.namespace.parameters().to_proto());
        proto.encode_to_vec().into()
    }
}

impl Status {
    /// Decodes the chunks of a response. Returns `None` if they are invalid.
    pub(crate) fn from_pieces(chunks: Vec<Bytes>) -> Option<Self> {
        from_proto(proto::StatusRecord::decode(&chunks.concat()[..]).ok()?)
    }
}

impl Image {
    /// Decodes the chunks of a response. Returns `None` if they are invalid.
    pub(crate) fn from_pieces(chunks: Vec<Bytes>) -> Option<Self> {
        let mut chunks = chunks.into_iter();
        let head = chunks.next()?;
        Self::received(&head, chunks.collect())
    }
}

fn to_proto(status: Status) -> proto::StatusRecord {
    let members = status.members.iter().map(|(id, member)| proto::StandingRecord {
        id: id.as_u64(),
        voter: member.voter,
        store: member.store.map_or(Bytes::new(), |store| Bytes::copy_from_slice(store.as_bytes())),
    });
    let peers = status.peers.into_iter().map(|(id, peer)| proto::PeerRecord {
        id: id.as_u64(),
        address: peer.address.into(),
        connected: peer.connected,
    });
    let rejected = status.rejected_messages.into_iter();
    let rejected = rejected.map(|(why, count)| proto::RejectedRecord { why: why.into(), count });
    proto::StatusRecord {
        id: status.id.as_u64(),
        store: Bytes::copy_from_slice(status.incarnation.store.as_bytes()),
        boot: status.incarnation.boot.counter,
        nonce: status.incarnation.boot.nonce,
        // These numbers are part of the protocol.
        role: match status.role {
            Role::Follower => 1,
            Role::PreCandidate => 2,
            Role::Candidate => 3,
            Role::Leader => 4,
            Role::Learner => 5,
        },
        term: status.term,
        leader: status.leader.map_or(0, NodeId::as_u64),
        commit: status.commit,
        applied: status.applied,
        last_index: status.last_index,
        last_term: status.last_term,
        zxid: status.zxid.as_u64(),
        lineage: Bytes::copy_from_slice(status.lineage.as_bytes()),
        predecessors: Lineage::encode_list(&status.predecessors).into(),
        configured: encode_ids(&status.configured),
        applicants: encode_ids(&status.applicants),
        warnings: status.warnings.clone(),
        members: members.collect(),
        cluster_name: status.cluster_name.as_deref().unwrap_or_default().to_owned(),
        voter_list: Some(status.voter_list.to_proto()),
        belongs: status.belongs,
        waiting: status.waiting.map_or(Bytes::new(), |waiting| waiting.to_string().into()),
        strangers: encode_ids(&status.strangers),
        divergence: status.divergence.map(divergence_to_proto),
        refused_frames: status.refused_frames,
        rejected_messages: rejected.collect(),
        pending: status.pending as u64,
        watches: status.watches as u64,
        sessions: status.sessions as u64,
        znodes: status.znodes as u64,
        ephemerals: status.ephemerals,
        tree_bytes: status.tree_bytes,
        digest: status.digest,
        synced: encode_ids(&status.synced),
        log_bytes: status.disk.log_bytes,
        snapshot_bytes: status.disk.snapshot_bytes,
        disk_full: status.disk.is_full,
        log_room_bytes: status.disk.log_room_bytes,
        free_bytes: status.disk.free_bytes,
        full_disks: encode_ids(&status.full_disks),
        // `encode_status` adds the replicated limits.
        limits: None,
        recover_after_seconds: status.recover_after.map_or(0, |wait| wait.as_secs()),
        release: status.release.to_u32(),
        upgrade: status.upgrade.as_ref().map_or(0, |upgrade| upgrade.to.to_u32()),
        held_back_by: status
            .upgrade
            .map_or(Vec::new(), |upgrade| encode_ids(&upgrade.held_back_by)),
        peers: peers.collect(),
        lag_entries: status.lag.map(|lag| lag.entries),
        stalled_bytes: status.lag.and_then(|lag| lag.stalled_bytes),
        id_modulus: status.id_modulus.map_or(0, std::num::NonZeroU64::get),
        elections: status.elections.into_iter().map(election_to_proto).collect(),
        lag_limit_ms: status.lag.map_or(0, |lag| as_micros(lag.limit) / 1_000),
    }
}

/// Decodes a status. Returns `None` if a field is invalid. Fields that the protobuf message does
/// not carry are left empty.
fn from_proto(proto: proto::StatusRecord) -> Option<Status> {
    let mut members = BTreeMap::new();
    for member in proto.members {
        let store = decode_store(&member.store);
        members.insert(NodeId::new(member.id)?, MemberEntry::new(member.voter, store));
    }
    let mut peers = BTreeMap::new();
    for peer in proto.peers {
        peers.insert(NodeId::new(peer.id)?, Peer::new(decode_text(&peer.address), peer.connected));
    }
    let boot = Boot { counter: proto.boot, nonce: proto.nonce };
    let rejected =
        proto.rejected_messages.iter().map(|rejected| (decode_text(&rejected.why), rejected.count));
    // The protobuf message has only the replicated limits, so the member's local ones appear as
    // their defaults.
    let limits = proto
        .limits
        .map(Parameters::from_proto)
        .map(|parameters| parameters.limits(&Limits::default()));
    // The condition travels as text, so a client can show one that its release does not know.
    let waiting = if proto.waiting.is_empty() {
        None
    } else {
        Some(Waiting::Told(decode_text(&proto.waiting)))
    };

    Some(Status {
        id: NodeId::new(proto.id)?,
        incarnation: Incarnation { store: decode_store(&proto.store)?, boot },
        role: match proto.role {
            1 => Role::Follower,
            2 => Role::PreCandidate,
            3 => Role::Candidate,
            4 => Role::Leader,
            5 => Role::Learner,
            _ => return None,
        },
        term: proto.term,
        leader: NodeId::new(proto.leader),
        commit: proto.commit,
        applied: proto.applied,
        last_index: proto.last_index,
        last_term: proto.last_term,
        zxid: Zxid::new(proto.zxid),
        lineage: Lineage::from_bytes(proto.lineage[..].try_into().ok()?),
        predecessors: Lineage::decode_list(&proto.predecessors)?,
        configured: decode_ids(&proto.configured),
        applicants: decode_ids(&proto.applicants),
        warnings: proto.warnings.clone(),
        mistakes: Vec::new(),
        own_warnings: Vec::new(),
        elections: proto.elections.into_iter().filter_map(election_from_proto).collect(),
        promotable: BTreeSet::new(),
        added_as_observers: BTreeSet::new(),
        awaits_promotion: false,
        member_since_ms: 0,
        is_commit_overdue: false,
        commit_term: 0,
        tie: None,
        confirmed_offer: None,
        has_remote_clients: false,
        partner_can_claim: false,
        removed_applicants: BTreeSet::new(),
        stopping: None,
        is_late_founder: false,
        recovery: None,
        permit: None,
        recover_after: match proto.recover_after_seconds {
            0 => None,
            seconds => Some(Duration::from_secs(seconds)),
        },
        members,
        cluster_name: Some(proto.cluster_name).filter(|name| !name.is_empty()).map(Into::into),
        voter_list: VoterList::from_proto(proto.voter_list.unwrap_or_default())?,
        peers,
        belongs: proto.belongs,
        waiting,
        strangers: decode_ids(&proto.strangers),
        // A stopped member does not serve remote clients.
        ended: None,
        divergence: proto.divergence.and_then(divergence_from_proto),
        refused_frames: proto.refused_frames,
        rejected_messages: rejected.collect_map(),
        pending: usize::try_from(proto.pending).ok()?,
        watches: usize::try_from(proto.watches).ok()?,
        sessions: usize::try_from(proto.sessions).ok()?,
        znodes: usize::try_from(proto.znodes).ok()?,
        ephemerals: proto.ephemerals,
        tree_bytes: proto.tree_bytes,
        digest: proto.digest,
        synced: decode_ids(&proto.synced),
        disk: DiskUse {
            log_bytes: proto.log_bytes,
            snapshot_bytes: proto.snapshot_bytes,
            is_full: proto.disk_full,
            log_room_bytes: proto.log_room_bytes,
            free_bytes: proto.free_bytes,
        },
        full_disks: decode_ids(&proto.full_disks),
        limits: limits.unwrap_or_default(),
        release: Release::from_u32(proto.release)?,
        upgrade: Release::from_u32(proto.upgrade)
            .map(|to| Upgrade { to, held_back_by: decode_ids(&proto.held_back_by) }),
        lag: proto.lag_entries.map(|entries| Lag {
            entries,
            limit: Duration::from_millis(proto.lag_limit_ms),
            stalled_bytes: proto.stalled_bytes,
        }),
        id_modulus: std::num::NonZeroU64::new(proto.id_modulus),
    })
}

fn election_to_proto(election: Election) -> proto::ElectionRecord {
    proto::ElectionRecord {
        term: election.term,
        previous: election.previous.as_u64(),
        successor: election.successor.map_or(0, |(leader, _)| leader.as_u64()),
        outage_us: election.successor.map_or(0, |(_, outage)| as_micros(outage)),
        at_ms: election.at_ms,
        cause: election.cause,
        why: election.why,
    }
}

fn election_from_proto(proto: proto::ElectionRecord) -> Option<Election> {
    let outage = Duration::from_micros(proto.outage_us);
    Some(Election {
        term: proto.term,
        previous: NodeId::new(proto.previous)?,
        successor: NodeId::new(proto.successor).map(|leader| (leader, outage)),
        at_ms: proto.at_ms,
        cause: proto.cause,
        why: proto.why,
    })
}

fn divergence_to_proto(divergence: Divergence) -> proto::DivergenceRecord {
    match divergence {
        Divergence::Unresolved { index, digests } => {
            let digests = digests
                .iter()
                .map(|(node, &digest)| proto::NodeDigest { node: node.as_u64(), digest });
            proto::DivergenceRecord {
                kind: UNRESOLVED,
                index,
                digests: digests.collect(),
                ..proto::DivergenceRecord::default()
            }
        }
        Divergence::Quarantined(mismatch) => mismatch_to_proto(QUARANTINED, mismatch),
        Divergence::Replaced { mismatch, index } => {
            proto::DivergenceRecord { replaced_at: index, ..mismatch_to_proto(REPLACED, mismatch) }
        }
    }
}

fn mismatch_to_proto(kind: u32, mismatch: Mismatch) -> proto::DivergenceRecord {
    proto::DivergenceRecord {
        kind,
        index: mismatch.index,
        last_good: mismatch.last_good.map(Zxid::as_u64),
        first_bad: mismatch.first_bad.map(Zxid::as_u64),
        ..proto::DivergenceRecord::default()
    }
}

fn divergence_from_proto(proto: proto::DivergenceRecord) -> Option<Divergence> {
    let mismatch = Mismatch {
        index: proto.index,
        last_good: proto.last_good.map(Zxid::new),
        first_bad: proto.first_bad.map(Zxid::new),
    };
    Some(match proto.kind {
        UNRESOLVED => {
            let digests = proto
                .digests
                .iter()
                .filter_map(|vote| Some((NodeId::new(vote.node)?, vote.digest)));
            Divergence::Unresolved { index: proto.index, digests: digests.collect_map() }
        }
        QUARANTINED => Divergence::Quarantined(mismatch),
        REPLACED => Divergence::Replaced { mismatch, index: proto.replaced_at },
        _ => return None,
    })
}

fn decode_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn decode_store(bytes: &[u8]) -> Option<StoreId> {
    bytes.try_into().ok().map(StoreId::from_bytes)
}

fn encode_ids(ids: &BTreeSet<NodeId>) -> Vec<u64> {
    ids.iter().map(|id| id.as_u64()).collect()
}

/// Decodes member ids, and skips invalid ones.
fn decode_ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().filter_map(NodeId::new).collect_set()
}

// The values of `DivergenceRecord::kind`, one for each variant of `Divergence`.
const UNRESOLVED: u32 = 1;
const QUARANTINED: u32 = 2;
const REPLACED: u32 = 3;

//! The encoding of a member's status and image for remote clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use prost::Message as _;

use crate::{
    config::{Limits, Parameters},
    id::{Boot, Incarnation, Lineage, NodeId, StoreId, Zxid},
    node::{
        DiskUse, Divergence, Election, Image, MemberEntry, Mismatch, Node, Peer, Role, Status,
        Upgrade, Waiting, reporting::readiness::Lag,
    },
    proto,
    release::Release,
    request::{AdminRequest, Chunks, SubmitError},
    time::as_micros,
};

impl Node {
    pub(crate) fn admin_request(&mut self, what: AdminRequest) -> Result<Chunks, SubmitError> {
        Ok(match what {
            AdminRequest::Status => {
                let mut record = to_record(self.status());
                record.limits = Some(self.namespace.parameters().to_record());
                Chunks::new(std::iter::once(record.encode_to_vec().into()))
            }
            AdminRequest::Image => {
                let image = self.image();
                Chunks::new(std::iter::once(image.head()).chain(image.into_chunks()))
            }
            AdminRequest::Loads => unreachable!("the server knows the clients, and answers itself"),
            AdminRequest::TransferLeader(to) => {
                self.transfer_leader(to)?;
                Chunks::new(std::iter::empty())
            }
        })
    }
}

impl Status {
    /// Decodes the chunks of a response. Returns `None` if they are invalid.
    pub(crate) fn from_pieces(pieces: Vec<Bytes>) -> Option<Self> {
        from_record(proto::StatusRecord::decode(&pieces.concat()[..]).ok()?)
    }
}

impl Image {
    /// Decodes the chunks of a response. Returns `None` if they are invalid.
    pub(crate) fn from_pieces(mut pieces: Vec<Bytes>) -> Option<Self> {
        let chunks = pieces.split_off(1.min(pieces.len()));
        Self::received(pieces.first()?, chunks)
    }
}

fn to_record(it: Status) -> proto::StatusRecord {
    let members = it.members.iter().map(|(id, member)| proto::StandingRecord {
        id: id.as_u64(),
        voter: member.voter,
        store: member.store.map_or(Bytes::new(), |it| Bytes::copy_from_slice(it.as_bytes())),
    });
    let peers = it.peers.into_iter().map(|(id, it)| proto::PeerRecord {
        id: id.as_u64(),
        address: it.address.into(),
        connected: it.connected,
    });
    let rejected = it.rejected_messages.into_iter();
    let rejected = rejected.map(|(why, count)| proto::RejectedRecord { why: why.into(), count });
    proto::StatusRecord {
        id: it.id.as_u64(),
        store: Bytes::copy_from_slice(it.incarnation.store.as_bytes()),
        boot: it.incarnation.boot.counter,
        nonce: it.incarnation.boot.nonce,
        role: match it.role {
            Role::Follower => 1,
            Role::PreCandidate => 2,
            Role::Candidate => 3,
            Role::Leader => 4,
            Role::Learner => 5,
        },
        term: it.term,
        leader: it.leader.map_or(0, NodeId::as_u64),
        commit: it.commit,
        applied: it.applied,
        last_index: it.last_index,
        last_term: it.last_term,
        zxid: it.zxid.as_u64(),
        lineage: Bytes::copy_from_slice(it.lineage.as_bytes()),
        predecessors: Lineage::encode_list(&it.predecessors).into(),
        configured: numbers(&it.configured),
        applicants: numbers(&it.applicants),
        warnings: it.warnings.clone(),
        members: members.collect(),
        belongs: it.belongs,
        waiting: it.waiting.map_or(Bytes::new(), |it| it.to_string().into()),
        strangers: numbers(&it.strangers),
        divergence: it.divergence.map(divergence_to_record),
        refused_frames: it.refused_frames,
        rejected_messages: rejected.collect(),
        pending: it.pending as u64,
        watches: it.watches as u64,
        sessions: it.sessions as u64,
        znodes: it.znodes as u64,
        ephemerals: it.ephemerals,
        tree_bytes: it.tree_bytes,
        digest: it.digest,
        synced: numbers(&it.synced),
        log_bytes: it.disk.log_bytes,
        snapshot_bytes: it.disk.snapshot_bytes,
        disk_full: it.disk.is_full,
        log_room_bytes: it.disk.log_room_bytes,
        free_bytes: it.disk.free_bytes,
        full_disks: numbers(&it.full_disks),
        limits: None,
        release: it.release.to_u32(),
        upgrade: it.upgrade.as_ref().map_or(0, |it| it.to.to_u32()),
        held_back_by: it.upgrade.map_or(Vec::new(), |it| numbers(&it.held_back_by)),
        peers: peers.collect(),
        lag_entries: it.lag.map(|lag| lag.entries),
        stalled_bytes: it.lag.and_then(|lag| lag.stalled_bytes),
        id_modulus: it.id_modulus.map_or(0, std::num::NonZeroU64::get),
        elections: it.elections.into_iter().map(election_to_record).collect(),
        lag_limit_ms: it.lag.map_or(0, |lag| as_micros(lag.limit) / 1_000),
    }
}

fn from_record(it: proto::StatusRecord) -> Option<Status> {
    let members = it.members.into_iter().map(|it| {
        let store = store(&it.store);
        Some((NodeId::new(it.id)?, MemberEntry::new(it.voter, store)))
    });
    let words = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let peers = it.peers.into_iter();
    let peers =
        peers.map(|it| Some((NodeId::new(it.id)?, Peer::new(words(&it.address), it.connected))));
    let boot = Boot { counter: it.boot, nonce: it.nonce };
    let rejected = it.rejected_messages.iter().map(|it| (words(&it.why), it.count));
    let limits = it.limits.map(Parameters::from_record).map(|it| it.limits(&Limits::default()));
    Some(Status {
        id: NodeId::new(it.id)?,
        incarnation: Incarnation { store: store(&it.store)?, boot },
        role: match it.role {
            1 => Role::Follower,
            2 => Role::PreCandidate,
            3 => Role::Candidate,
            4 => Role::Leader,
            5 => Role::Learner,
            _ => return None,
        },
        term: it.term,
        leader: NodeId::new(it.leader),
        commit: it.commit,
        applied: it.applied,
        last_index: it.last_index,
        last_term: it.last_term,
        zxid: Zxid::new(it.zxid),
        lineage: Lineage::from_bytes(it.lineage[..].try_into().ok()?),
        predecessors: Lineage::decode_list(&it.predecessors)?,
        configured: nodes(&it.configured),
        applicants: nodes(&it.applicants),
        warnings: it.warnings.clone(),
        mistakes: Vec::new(),
        certificate_warnings: Vec::new(),
        elections: it.elections.into_iter().filter_map(election_from_record).collect(),
        promotable: BTreeSet::new(),
        awaits_promotion: false,
        removed_applicants: BTreeSet::new(),
        is_late_founder: false,
        members: members.collect::<Option<BTreeMap<_, _>>>()?,
        peers: peers.collect::<Option<BTreeMap<_, _>>>()?,
        belongs: it.belongs,
        waiting: (!it.waiting.is_empty()).then(|| Waiting::Told(words(&it.waiting))),
        strangers: nodes(&it.strangers),
        // A stopped member does not serve remote clients.
        ended: None,
        divergence: it.divergence.and_then(divergence_from_record),
        refused_frames: it.refused_frames,
        rejected_messages: rejected.collect(),
        pending: usize::try_from(it.pending).ok()?,
        watches: usize::try_from(it.watches).ok()?,
        sessions: usize::try_from(it.sessions).ok()?,
        znodes: usize::try_from(it.znodes).ok()?,
        ephemerals: it.ephemerals,
        tree_bytes: it.tree_bytes,
        digest: it.digest,
        synced: nodes(&it.synced),
        disk: DiskUse {
            log_bytes: it.log_bytes,
            snapshot_bytes: it.snapshot_bytes,
            is_full: it.disk_full,
            log_room_bytes: it.log_room_bytes,
            free_bytes: it.free_bytes,
        },
        full_disks: nodes(&it.full_disks),
        limits: limits.unwrap_or_default(),
        release: Release::from_u32(it.release)?,
        upgrade: Release::from_u32(it.upgrade)
            .map(|to| Upgrade { to, held_back_by: nodes(&it.held_back_by) }),
        lag: it.lag_entries.map(|entries| Lag {
            entries,
            limit: Duration::from_millis(it.lag_limit_ms),
            stalled_bytes: it.stalled_bytes,
        }),
        id_modulus: std::num::NonZeroU64::new(it.id_modulus),
    })
}

fn election_to_record(election: Election) -> proto::ElectionRecord {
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

fn election_from_record(record: proto::ElectionRecord) -> Option<Election> {
    let outage = Duration::from_micros(record.outage_us);
    Some(Election {
        term: record.term,
        previous: NodeId::new(record.previous)?,
        successor: NodeId::new(record.successor).map(|leader| (leader, outage)),
        at_ms: record.at_ms,
        cause: record.cause,
        why: record.why,
    })
}

fn divergence_to_record(it: Divergence) -> proto::DivergenceRecord {
    let of = |kind, it: Mismatch| proto::DivergenceRecord {
        kind,
        index: it.index,
        last_good: it.last_good.map(Zxid::as_u64),
        first_bad: it.first_bad.map(Zxid::as_u64),
        ..proto::DivergenceRecord::default()
    };
    match it {
        Divergence::Unresolved { index, digests } => {
            let digests = digests.iter();
            let digests = digests.map(|(node, digest)| (node.as_u64(), *digest));
            let digests = digests.map(|(node, digest)| proto::NodeDigest { node, digest });
            let (kind, digests) = (1, digests.collect());
            proto::DivergenceRecord { kind, index, digests, ..proto::DivergenceRecord::default() }
        }
        Divergence::Quarantined(mismatch) => of(2, mismatch),
        Divergence::Replaced { mismatch, index } => {
            proto::DivergenceRecord { replaced_at: index, ..of(3, mismatch) }
        }
    }
}

fn divergence_from_record(it: proto::DivergenceRecord) -> Option<Divergence> {
    let mismatch = Mismatch {
        index: it.index,
        last_good: it.last_good.map(Zxid::new),
        first_bad: it.first_bad.map(Zxid::new),
    };
    Some(match it.kind {
        1 => {
            let digests =
                it.digests.iter().filter_map(|it| Some((NodeId::new(it.node)?, it.digest)));
            Divergence::Unresolved { index: it.index, digests: digests.collect() }
        }
        2 => Divergence::Quarantined(mismatch),
        3 => Divergence::Replaced { mismatch, index: it.replaced_at },
        _ => return None,
    })
}

fn store(bytes: &[u8]) -> Option<StoreId> {
    bytes.try_into().ok().map(StoreId::from_bytes)
}

fn numbers(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|it| it.as_u64()).collect()
}

fn nodes(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().filter_map(NodeId::new).collect()
}

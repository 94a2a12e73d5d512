//! Conversions between the state's types and snapshot items.
//!
//! Each value has exactly one encoding. The fields and their numeric codes are described in
//! proto/quorate.proto. Neither an id nor a fingerprint can be 0, so 0 stands for `None`.

mod page;
mod reply;

use std::time::Duration;

use bytes::Bytes;
use prost::{
    Message as _,
    encoding::{WireType, encode_varint, encoded_len_varint},
};

use crate::{
    base::{
        id::{LeaseId, SessionId, Zxid},
        op::{Acl, EventKind, Lifetime, Principal, Reply, Stat},
        path::Path,
        proto,
    },
    core::{
        command::access::{acl_from_bytes, acl_to_bytes, identities_to_bytes, quota_to_proto},
        namespace::{
            Frozen,
            digest::Digest,
            digest::Fingerprint,
            history::{Change, Parent},
            lease::Lease,
            quota::Metered,
            session::Session,
            znode::Znode,
        },
    },
};

pub use self::page::ScanPage;
#[cfg(feature = "driver")]
pub(crate) use self::reply::{limit_name, limit_named};
pub(crate) use self::reply::{reply_from_proto, reply_to_proto};
pub(super) use self::{page::put_child, reply::reply_to_bytes};

/// Returns the last item of a snapshot. It has the checksum of the first item, the head,
/// because the digest does not cover the members that the head lists.
pub(super) fn end_to_proto(state: &Frozen, head_crc: u32) -> proto::SnapshotEnd {
    let Digest { version, value } = state.digest();
    proto::SnapshotEnd {
        sessions: state.sessions.len() as u64,
        znodes: state.tree.len() as u64,
        changes: state.history.len() as u64,
        digest_version: version,
        digest: value,
        leases: state.sessions.leases() as u64,
        head_crc,
    }
}

pub(super) fn session_to_proto(id: SessionId, session: &Session) -> proto::SessionRecord {
    proto::SessionRecord {
        session: id.as_u64(),
        secret_hash: Bytes::copy_from_slice(&session.secret.0),
        ttl_us: session.ttl_us,
        deadline_us: session.deadline_us,
        epoch: session.epoch,
        last_seq: session.last_seq,
        acked: session.acked,
        keep_alive: session.keep_alive,
        opened_zxid: session.opened.as_u64(),
        opener_node: session.opener.map_or(0, |opener| opener.node.as_u64()),
        opener_nonce: session.opener.map_or(0, |opener| opener.boot_nonce),
        identities: identities_to_bytes(session.identities()),
    }
}

pub(super) fn lease_to_proto(id: LeaseId, lease: &Lease) -> proto::LeaseRecord {
    proto::LeaseRecord {
        session: lease.session.as_u64(),
        lease: id.as_u64(),
        ttl_us: lease.ttl_us,
        deadline_us: lease.deadline_us,
        epoch: lease.epoch,
        keep_alive: lease.keep_alive,
        granted_zxid: lease.granted.as_u64(),
    }
}

/// Encodes the cached reply to the sequence number `seq` of a session.
pub(super) fn cached_to_proto(
    id: SessionId,
    seq: u64,
    reply: &Reply,
    fingerprint: Option<Fingerprint>,
) -> proto::CachedReply {
    proto::CachedReply {
        session: id.as_u64(),
        seq,
        reply: Some(reply_to_proto(reply)),
        fingerprint: fingerprint.map_or(0, |fingerprint| fingerprint.0.get()),
    }
}

/// Appends the item of a znode, with the quota that is set on it as `metered`. Its path and data
/// are written from the znode, because a record would need an allocation for each.
pub(super) fn put_znode(znode: &Znode, metered: Option<&Metered>, out: &mut Vec<u8>) {
    let rest = proto::ZnodeRecord {
        path: Bytes::new(),
        data: Bytes::new(),
        stat: Some(stat_to_proto(&znode.stat())),
        next_sequence: znode.listing().next_sequence,
        since_us: znode.since_us(),
        acl: znode.acl().map(acl_to_bytes).unwrap_or_default(),
        quota: metered.map(|metered| quota_to_proto(&metered.quota)),
        usage_nodes: metered.map_or(0, |metered| metered.usage.nodes),
        usage_bytes: metered.map_or(0, |metered| metered.usage.bytes),
    };
    // These are the first two fields. Empty data is omitted like any default value.
    let fields = [(1, znode.path_bytes()), (2, znode.data())];
    let fields = fields.iter().filter(|(_, bytes)| !bytes.is_empty());
    let length = fields.clone().map(|(_, bytes)| field_bytes(bytes.len())).sum::<usize>()
        + rest.encoded_len();
    encode_varint(field_bytes(length) as u64, out);
    // The field of a znode in a `SnapshotRecord`.
    put_field_head(4, length, out);
    for &(field, bytes) in fields {
        put_field_head(field, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
    rest.encode_raw(out);
}

/// Returns the encoded size of a field with `length` bytes of content, and a key of one byte.
fn field_bytes(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// Appends the key and the length of such a field.
fn put_field_head(field: u8, length: usize, out: &mut Vec<u8>) {
    // A protobuf key has the field's number above the three bits of its wire type.
    out.push(field << 3 | WireType::LengthDelimited as u8);
    encode_varint(length as u64, out);
}

pub(super) fn change_to_proto(change: &Change) -> proto::ChangeRecord {
    let Parent { listing, since_us } = change.parent;
    proto::ChangeRecord {
        zxid: change.zxid.as_u64(),
        kind: match change.kind {
            Some(EventKind::Created) => 0,
            Some(EventKind::DataChanged) => 1,
            Some(EventKind::Deleted) => 2,
            Some(EventKind::AclChanged) => 3,
            // The change of a quota, which is no event.
            None => 4,
        },
        path: text(change.path.as_str()),
        before: before_to_proto(change),
        parent_pzxid: listing.pzxid.as_u64(),
        parent_cversion: listing.cversion,
        parent_next_sequence: listing.next_sequence,
        parent_since_us: since_us,
    }
}

/// Encodes the state that a change has replaced, or returns `None` if there was none. The state
/// after the change is not stored, because the decoder finds it in the tree.
fn before_to_proto(change: &Change) -> Option<proto::ZnodeRecord> {
    let metered = change.metered.as_deref();
    let mut proto = proto::ZnodeRecord {
        quota: metered.map(|metered| quota_to_proto(&metered.quota)),
        usage_nodes: metered.map_or(0, |metered| metered.usage.nodes),
        usage_bytes: metered.map_or(0, |metered| metered.usage.bytes),
        ..proto::ZnodeRecord::default()
    };
    // A creation has replaced nothing, and the change of a quota at most another quota.
    let Some(before) = &change.before else {
        return metered.map(|_| proto);
    };
    // The change of an ACL leaves the data in the tree, so it is not repeated.
    if change.kind != Some(EventKind::AclChanged) {
        proto.data = before.shared_data();
    }
    proto.stat = Some(stat_to_proto(&before.stat(change.listing, change.children)));
    proto.next_sequence = change.listing.next_sequence;
    proto.since_us = before.since_us();
    proto.acl = before.acl().map(acl_to_bytes).unwrap_or_default();
    Some(proto)
}

/// Decodes a stored ACL. Empty bytes stand for the open ACL, and decode to `Some(None)`.
///
/// Returns `None` if the bytes are malformed, spell out an open ACL, or contain `Principal::Auth`.
/// That principal is replaced by the caller's identities before an ACL is stored.
pub(super) fn stored_acl_from_bytes(bytes: &Bytes) -> Option<Option<Acl>> {
    if bytes.is_empty() {
        return Some(None);
    }
    let acl = acl_from_bytes(bytes.clone()).ok()?;
    let is_unresolved = acl.grants().iter().any(|grant| grant.principal == Principal::Auth);
    if is_unresolved || acl.is_open() {
        return None;
    }
    Some(Some(acl))
}

pub(crate) fn stat_to_proto(stat: &Stat) -> proto::StatRecord {
    proto::StatRecord {
        czxid: stat.czxid.as_u64(),
        mzxid: stat.mzxid.as_u64(),
        pzxid: stat.pzxid.as_u64(),
        ctime_ms: stat.ctime_ms,
        mtime_ms: stat.mtime_ms,
        version: stat.version,
        cversion: stat.cversion,
        aversion: stat.aversion,
        owner: stat.owner.map_or(0, LeaseId::as_u64),
        data_length: stat.data_length,
        children: stat.children,
        lifetime: match stat.lifetime {
            Lifetime::Unlimited => 0,
            Lifetime::Container => 1,
            Lifetime::Ttl(_) => 2,
        },
        ttl_ms: match stat.lifetime {
            Lifetime::Ttl(ttl) => u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            Lifetime::Unlimited | Lifetime::Container => 0,
        },
        // Only ZooKeeper clients distinguish null data from empty data.
        null: stat.null,
        transient: stat.is_transient,
    }
}

/// Decodes a stat. Returns `None` if its owner or its lifetime is invalid.
pub(crate) fn stat_from_proto(proto: &proto::StatRecord) -> Option<Stat> {
    Some(Stat {
        czxid: Zxid::new(proto.czxid),
        mzxid: Zxid::new(proto.mzxid),
        pzxid: Zxid::new(proto.pzxid),
        ctime_ms: proto.ctime_ms,
        mtime_ms: proto.mtime_ms,
        version: proto.version,
        cversion: proto.cversion,
        aversion: proto.aversion,
        owner: match proto.owner {
            0 => None,
            owner => Some(LeaseId::new(owner)?),
        },
        // Only a TTL znode has a TTL. Only a container can be transient.
        lifetime: match (proto.lifetime, proto.ttl_ms, proto.transient) {
            (0, 0, false) => Lifetime::Unlimited,
            (1, 0, _) => Lifetime::Container,
            (2, ttl_ms @ 1..=TTL_MS_MAX, false) => Lifetime::Ttl(Duration::from_millis(ttl_ms)),
            _ => return None,
        },
        data_length: proto.data_length,
        null: proto.null,
        children: proto.children,
        is_transient: proto.transient,
    })
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn path(bytes: &[u8]) -> Option<Path> {
    Path::from_bytes(bytes).ok()
}

/// [`CreateMode::TTL_MAX`](crate::tree::CreateMode::TTL_MAX) in milliseconds.
const TTL_MS_MAX: u64 = (1 << 40) - 1;

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::{
        base::{
            config::{Config, Limits},
            id::{ClusterId, NodeId},
            item::put_delimited,
        },
        core::namespace::{Namespace, snapshot::Encoder},
    };

    /// Pins the bootstrap snapshot of three founders, including its digest. Release 0.1.0 wrote
    /// these bytes, and founders must agree on their checksum.
    #[test]
    fn a_cluster_begins_with_the_same_bytes_in_every_release() {
        let mut members = BytesMut::new();
        for node in 1..=3 {
            let proto = proto::MemberRecord { node, voter: true, store: Bytes::new() };
            put_delimited(&mut members, &proto);
        }
        let config = founding();
        let state = Namespace::new(config.parameters()).freeze();
        // No member has been removed, and the whole snapshot fits in one chunk.
        let mut encoder = Encoder::new(state, config.cluster(), members.freeze(), Bytes::new());
        let bytes = encoder.next_chunk(1 << 20).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, BOOTSTRAP);
        assert_eq!(crc32c::crc32c(&bytes), 0x74e5_bbf8);
    }

    /// Returns the configuration of the first of three founders. No two replicated settings have
    /// the same value, so that swapping two fields changes the bytes.
    fn founding() -> Config {
        let ids = [1, 2, 3].map(|id| NodeId::new(id).unwrap());
        let limits = Limits {
            payload_bytes_max: 1_000_000,
            session_ttl_min: Duration::from_secs(3),
            session_ttl_max: Duration::from_secs(7_200),
            sessions_max: 900_000,
            session_leases_max: 100,
            leases_max: 800_000,
            ephemerals_max: 9_000,
            nodes_max: 8_000_000,
            quotas_only_warn: false,
            window_count_max: 4_000,
            window_bytes_max: 5_000_000,
            history_count_max: 90_000,
            history_bytes_max: 15_000_000,
            txn_ops_max: 101,
            subtree_nodes_max: 8_001,
            container_grace: Duration::from_secs(50),
            ..Limits::default()
        };
        Config::founding(ClusterId::named("bytes"), ids[0], ids)
            .tick_interval(Duration::from_millis(20))
            .election_ticks(15)
            .renewal_interval(Duration::from_millis(400))
            .limits(limits)
            .build()
            .unwrap()
    }

    const BOOTSTRAP: &str = "\
        760a7408011210277089d91c0bdf4f2e6862ba7e4a07601a4b08a09c0110e0a7121880b51820c08db701288090\
        9de91a30c0843d38a01f40c096b1024890bf0550c0c3930758a0f736606568c13e7080e1eb177864800180ea30\
        8801a846900180a4e80338014a0f0408011001040802100104080310010722050a012f1a001432121001200129\
        aeb98568a4cc00543d441b7d58";
}

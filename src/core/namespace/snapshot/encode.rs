//! Incremental snapshot encoding, concurrent with further commands.

use std::fmt;

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use crate::{
    base::{
        cost::{self, Unit},
        id::{ClusterId, LeaseId, Lineage, SessionId},
        item::put_delimited,
        proto::{self, snapshot_record::Kind},
    },
    core::namespace::{
        Frozen,
        protos::{
            cached_to_proto, change_to_proto, end_to_proto, lease_to_proto, put_znode,
            session_to_proto,
        },
        snapshot::version_under,
        walk::Walk,
    },
};

/// An encoder that writes a frozen state chunk by chunk.
///
/// Each call encodes at most one item beyond its chunk. The chunks are slices of one byte stream,
/// which does not depend on the chunk sizes.
pub(crate) struct Encoder {
    state: Frozen,
    next: Next,
    /// The encoded bytes that no chunk has returned yet.
    pending: BytesMut,
    /// The item being encoded. Varints are written byte by byte, which is several times slower
    /// with a `BytesMut`.
    item: Vec<u8>,
    /// The number of changes of the history that have been encoded.
    changes_written: usize,
    /// The checksum of the first item, the *head*. The last item carries it to protect the
    /// membership in the head, which no digest covers.
    head_crc: u32,
}

impl Encoder {
    /// Creates an encoder. `members` and `removed` are the encoded members and the ids of removed
    /// members, which the head stores without interpreting them.
    pub(crate) fn new(state: Frozen, cluster: ClusterId, members: Bytes, removed: Bytes) -> Self {
        let (pending, head_crc) = encode_head(&state, cluster, members, removed);
        Self {
            state,
            next: Next::Session(None),
            pending,
            item: Vec::new(),
            changes_written: 0,
            head_crc,
        }
    }

    /// Returns the next `bytes_max` bytes, fewer for the last chunk, and then `None`.
    pub(crate) fn next_chunk(&mut self, bytes_max: usize) -> Option<Bytes> {
        let bytes_max = bytes_max.max(1);
        // Reserve once for the chunk and a typical item that extends past its end.
        let room = bytes_max.min(ROOM_BYTES_MAX) + ITEM_BYTES;
        self.pending.reserve(room.saturating_sub(self.pending.len()));
        while self.pending.len() < bytes_max && self.put_next() {
            // The simulator lets time pass for this work.
            cost::count(Unit::Visit, 1);
            cost::count(Unit::Byte, self.item.len());
            self.pending.extend_from_slice(&self.item);
            self.item.clear();
        }
        if self.pending.is_empty() {
            return None;
        }
        let chunk = self.pending.split_to(bytes_max.min(self.pending.len()));
        Some(chunk.freeze())
    }

    /// Returns the state that was being encoded.
    #[cfg(test)]
    pub(crate) fn into_state(self) -> Frozen {
        self.state
    }

    /// Encodes the next item or advances to the next section. Returns `false` at the end.
    fn put_next(&mut self) -> bool {
        let out = &mut self.item;
        let state = &self.state;
        self.next = match &mut self.next {
            Next::Session(after) => match state.sessions.after(*after) {
                Some((id, session)) => {
                    put(out, Kind::Session(session_to_proto(id, session)));
                    Next::Lease(id, None)
                }
                None => Next::Root,
            },
            Next::Lease(id, after) => {
                let session = state.sessions.get(*id);
                let next = session.and_then(|session| session.lease_after(*after));
                if let Some((next, lease)) =
                    next.and_then(|lease| Some((lease, state.sessions.lease(lease)?)))
                {
                    put(out, Kind::Lease(lease_to_proto(next, lease)));
                    Next::Lease(*id, Some(next))
                } else {
                    // The cached replies are those after the last one that the client acknowledged.
                    Next::Reply(*id, session.map_or(0, |session| session.acked) + 1)
                }
            }
            Next::Reply(id, seq) => {
                let session = state.sessions.get(*id);
                match session.and_then(|session| session.cached(*seq)) {
                    Some((reply, fingerprint)) => {
                        put(out, Kind::Reply(cached_to_proto(*id, *seq, reply, fingerprint)));
                        Next::Reply(*id, *seq + 1)
                    }
                    None => Next::Session(Some(*id)),
                }
            }
            Next::Root => match state.tree.get(ROOT) {
                Some(root) => {
                    // `metered` is the znode's quota and its usage, if it has a quota.
                    put_znode(root, state.tree.metered(ROOT), out);
                    Next::Znode(Walk::below(root))
                }
                None => Next::Change,
            },
            Next::Znode(walk) => match walk.next(&state.tree) {
                Some(znode) => {
                    let metered = state.tree.metered(znode.path());
                    put_znode(znode, metered, out);
                    // The walk has advanced in place, so `next` stays as it is.
                    return true;
                }
                None => Next::Change,
            },
            Next::Change => match state.history.nth_newest(self.changes_written) {
                Some(change) => {
                    put(out, Kind::Change(change_to_proto(change)));
                    self.changes_written += 1;
                    Next::Change
                }
                None => {
                    put(out, Kind::End(end_to_proto(state, self.head_crc)));
                    Next::Nothing
                }
            },
            Next::Nothing => return false,
        };
        true
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoder({:?}, next {:?})", self.state, self.next)
    }
}

/// The position of the next item.
#[derive(Debug)]
enum Next {
    /// The first session after this one.
    Session(Option<SessionId>),
    /// The first lease of this session after this one.
    Lease(SessionId, Option<LeaseId>),
    /// This reply of this session.
    Reply(SessionId, u64),
    Root,
    /// The next descendant of the root.
    Znode(Walk),
    /// The next change, newest first.
    Change,
    /// The end item has been encoded.
    Nothing,
}

/// Returns the first item of a snapshot, and its checksum.
pub(super) fn encode_head(
    state: &Frozen,
    cluster: ClusterId,
    members: Bytes,
    removed: Bytes,
) -> (BytesMut, u32) {
    let head = proto::SnapshotHead {
        // The format must be one that all members can read under the cluster's rules.
        version: version_under(state.rules()),
        cluster: Bytes::copy_from_slice(cluster.as_bytes()),
        parameters: Some(state.parameters.to_proto()),
        clock_us: state.clock_us,
        wall_ms: state.wall_ms,
        zxid: state.zxid.as_u64(),
        next_session: state.sessions.next_id(),
        history_floor: state.history.floor().as_u64(),
        members,
        removed,
        lineage: match state.lineage {
            Lineage::NONE => Bytes::new(),
            lineage => Bytes::copy_from_slice(lineage.as_bytes()),
        },
        // Release 0.1 does not know this field, so that release is written as 0 and thus omitted.
        release: state.release.to_field(),
        // The most permissive value that each limit has had, unless those are the current ones.
        widest: (state.widest != state.parameters).then(|| state.widest.to_proto()),
        predecessors: Lineage::encode_list(&state.ancestry.predecessors).into(),
        awaited_voters: state.ancestry.awaited_voters,
        anchored: state.ancestry.is_anchored,
        inherited: state.ancestry.inherited,
        recovery_seconds: state
            .ancestry
            .recovery
            .map_or(0, |cluster_wait| cluster_wait.wait.encode()),
        recovery_zxid: state.ancestry.recovery.map_or(0, |cluster_wait| cluster_wait.zxid.as_u64()),
        voter_list: state.voter_list.as_ref().map(|list| list.to_proto()),
        allows_short_sessions: state.allows_short_sessions,
    };
    let head = proto::SnapshotRecord { kind: Some(Kind::Head(head)) };
    let head_crc = crc32c::crc32c(&head.encode_to_vec());
    let mut encoded = BytesMut::new();
    put_delimited(&mut encoded, &head);
    (encoded, head_crc)
}

pub(super) fn put(out: &mut Vec<u8>, kind: Kind) {
    put_delimited(out, &proto::SnapshotRecord { kind: Some(kind) });
}

const ROOT: &str = "/";
/// The maximum initial reservation. The buffer grows for larger chunks.
const ROOM_BYTES_MAX: usize = 1 << 20;
/// A size that most items stay below.
const ITEM_BYTES: usize = 4 << 10;

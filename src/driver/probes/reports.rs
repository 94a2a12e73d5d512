//! The messages with which a host that wants to stop asks the other voters whether they are up
//! (docs/design/frames.md, "Reports").
//!
//! ```text
//! request    0 4 magic "QRV1"   4 4 CRC32C of the rest   8 16 cluster id   24 8 boot nonce
//!           32 8 time of the request in microseconds            all numbers little-endian
//! response  the same, then   40 8 the sender's id   48 .. from the leader, the synced voters' ids
//! ```
//!
//! The leader repeats the id of a synced voter that has permission to stop at the end. Releases
//! before 0.5 read the ids as a set.

use std::{collections::BTreeSet, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};

use super::stopping::voters;
use crate::{
    config::FRAME_LIMIT_MIN,
    id::{ClusterId, NodeId},
    node::{Message, Node, Role, Status},
    time::as_micros,
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::driver) struct ReportMessage {
    cluster: ClusterId,
    /// The requester's boot nonce and time, which the response repeats.
    pub(super) nonce: u64,
    pub(super) asked_at: Duration,
    /// The responder's id and, if it leads, the voters that have caught up.
    pub(super) response: Option<(NodeId, Option<BTreeSet<NodeId>>)>,
    /// The one of those voters that has permission to stop.
    pub(super) stopping: Option<NodeId>,
}

impl ReportMessage {
    /// Returns a request to each other voter.
    pub(super) fn requests(node: &Node, status: &Status, now: Duration) -> Vec<Message> {
        let nonce = status.incarnation.boot.nonce;
        let request = Self {
            cluster: node.cluster_id(),
            nonce,
            asked_at: now,
            response: None,
            stopping: None,
        };
        let others = voters(status).map(|id| node.address_of(id));
        let others = others.filter(|address| *address != node.address_of(status.id));
        others.map(|address| Message::new(address, request.encode())).collect()
    }

    pub(in crate::driver) fn is_response(&self) -> bool {
        self.response.is_some()
    }

    /// Returns the response, if this is a request from the node's cluster.
    pub(in crate::driver) fn respond(&self, node: &Node) -> Option<Bytes> {
        if self.response.is_some() || self.cluster != node.cluster_id() {
            return None;
        }
        let status = node.status();
        let others = voters(&status).filter(|id| status.synced.contains(id));
        let synced = [status.id].into_iter().chain(others).take(SYNCED_MAX);
        let synced: Option<BTreeSet<_>> = (status.role == Role::Leader).then(|| synced.collect());
        let stopping =
            status.stopping.filter(|id| synced.as_ref().is_some_and(|ids| ids.contains(id)));
        Some(Self { response: Some((status.id, synced)), stopping, ..self.clone() }.encode())
    }

    /// Returns `None` if `message` is anything else, such as a frame for the node.
    pub(in crate::driver) fn decode(message: &[u8]) -> Option<Self> {
        let mut rest = message.strip_prefix(MAGIC).filter(|_| message.len() <= FRAME_LIMIT_MIN)?;
        if rest.try_get_u32_le().ok()? != crc32c::crc32c(rest) {
            return None;
        }
        let cluster = ClusterId::from_bytes(rest.try_get_u128_le().ok()?.to_le_bytes());
        let nonce = rest.try_get_u64_le().ok()?;
        let asked_at = Duration::from_micros(rest.try_get_u64_le().ok()?);
        let id = |mut bytes: &[u8]| NodeId::new(bytes.try_get_u64_le().ok()?);
        let ids: Vec<NodeId> = rest.chunks(8).map(id).collect::<Option<_>>()?;
        let response = ids.split_first().map(|(sender, synced)| {
            (*sender, (!synced.is_empty()).then(|| synced.iter().copied().collect()))
        });
        let last = ids.get(1..).and_then(<[_]>::split_last);
        let stopping = last.filter(|(last, before)| before.contains(last)).map(|(last, _)| *last);
        Some(Self { cluster, nonce, asked_at, response, stopping })
    }

    fn encode(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        out.put_u32_le(0);
        out.put_slice(self.cluster.as_bytes());
        out.put_u64_le(self.nonce);
        out.put_u64_le(as_micros(self.asked_at));
        if let Some((sender, synced)) = &self.response {
            out.put_u64_le(sender.as_u64());
            synced
                .iter()
                .flatten()
                .chain(&self.stopping)
                .for_each(|id| out.put_u64_le(id.as_u64()));
        }
        let checksum = crc32c::crc32c(&out[8..]);
        out[4..8].copy_from_slice(&checksum.to_le_bytes());
        out.into()
    }
}

const MAGIC: &[u8; 4] = b"QRV1";
/// The number of ids that fit the smallest size limit. Omitted voters do not count as up.
const SYNCED_MAX: usize = (FRAME_LIMIT_MIN - 48) / 8 - 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_encoding_and_damaged_ones_are_ignored() {
        let id = NodeId::new(7).unwrap();
        let most = (1..=SYNCED_MAX as u64).filter_map(NodeId::new).collect();
        let all = Some((id, Some(most)));
        for (response, stopping) in
            [(None, None), (Some((id, None)), None), (all.clone(), None), (all, Some(id))]
        {
            let asked_at = Duration::from_micros(5);
            let message = ReportMessage {
                cluster: ClusterId::named("a"),
                nonce: 9,
                asked_at,
                response,
                stopping,
            };
            let encoded = message.encode();
            assert_eq!(ReportMessage::decode(&encoded), Some(message));
            assert!((0..encoded.len()).all(|end| ReportMessage::decode(&encoded[..end]).is_none()));
        }
    }
}

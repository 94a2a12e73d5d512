//! The messages with which a host that wants to stop asks the other voters whether they are up, and
//! their encoding (docs/design/frames.md, "Reports").

use std::{collections::BTreeSet, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::base::{
    config::FRAME_LIMIT_MIN,
    id::{ClusterId, NodeId},
    time::as_micros,
};

/// A request for a voter's report, or the response to one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReportMessage {
    pub(crate) cluster: ClusterId,
    /// The random nonce of the requester's boot. The response repeats it, which shows that
    /// `asked_at` is on the clock of the same boot.
    pub(crate) nonce: u64,
    /// The time of the request on the requester's clock, which the response repeats.
    pub(crate) asked_at: Duration,
    /// The responder's id and, if it leads, the voters that have caught up. `None` in a request.
    pub(crate) response: Option<(NodeId, Option<BTreeSet<NodeId>>)>,
    /// The voter that has permission to stop, if it is among those that have caught up.
    pub(crate) stopping: Option<NodeId>,
}

impl ReportMessage {
    /// The maximum number of synced voters in a response, which must fit the smallest size limit of
    /// a transport. Omitted voters do not count as up.
    ///
    /// The ids take 8 bytes each, start at offset 48, and must leave room for the repeated one.
    pub(crate) const SYNCED_MAX: usize = (FRAME_LIMIT_MIN - 48) / 8 - 1;

    pub(crate) fn is_response(&self) -> bool {
        self.response.is_some()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        // The checksum is filled in below.
        out.put_u32_le(0);
        out.put_slice(self.cluster.as_bytes());
        out.put_u64_le(self.nonce);
        out.put_u64_le(as_micros(self.asked_at));
        if let Some((sender, synced)) = &self.response {
            out.put_u64_le(sender.as_u64());
            if let Some(synced) = synced {
                for id in synced {
                    out.put_u64_le(id.as_u64());
                }
            }
            if let Some(stopping) = self.stopping {
                out.put_u64_le(stopping.as_u64());
            }
        }

        // The checksum follows the magic number, and covers the bytes after itself.
        let checksum = crc32c::crc32c(&out[8..]);
        out[4..8].copy_from_slice(&checksum.to_le_bytes());
        out.into()
    }

    /// Returns `None` if `message` is damaged or of another kind, such as a frame for the node.
    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        // No report is longer, which bounds the work for any other message.
        if message.len() > FRAME_LIMIT_MIN {
            return None;
        }
        let mut rest = message.strip_prefix(MAGIC)?;
        let checksum = rest.try_get_u32_le().ok()?;
        if checksum != crc32c::crc32c(rest) {
            return None;
        }

        let cluster = ClusterId::from_bytes(rest.try_get_u128_le().ok()?.to_le_bytes());
        let nonce = rest.try_get_u64_le().ok()?;
        let asked_at = Duration::from_micros(rest.try_get_u64_le().ok()?);
        let ids: Vec<NodeId> = rest.chunks(8).map(decode_id).collect::<Option<_>>()?;

        let response = match ids.as_slice() {
            [] => None,
            [sender] => Some((*sender, None)),
            [sender, synced @ ..] => Some((*sender, Some(synced.iter().copied().collect()))),
        };
        // A last id that repeats one of the synced voters names the voter that may stop.
        let stopping = match ids.as_slice() {
            [_sender, synced @ .., last] if synced.contains(last) => Some(*last),
            _ => None,
        };
        Some(Self { cluster, nonce, asked_at, response, stopping })
    }
}

fn decode_id(mut bytes: &[u8]) -> Option<NodeId> {
    NodeId::new(bytes.try_get_u64_le().ok()?)
}

const MAGIC: &[u8; 4] = b"QRV1";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_encoding_and_damaged_ones_are_ignored() {
        let id = NodeId::new(7).unwrap();
        let most = (1..=ReportMessage::SYNCED_MAX as u64).filter_map(NodeId::new).collect();
        let all = Some((id, Some(most)));
        // A request, a follower's response, and a leader's largest response, without and with a
        // voter that may stop.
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

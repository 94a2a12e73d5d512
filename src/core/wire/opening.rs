//! The handshake between members, which detects wiped and rolled-back stores
//! (docs/design/identity.md, "Greetings").
//!
//! A [`Pin`] is on the member's own disk, and is separate from the store id that the leader records
//! in the replicated log.

use bytes::{Buf, Bytes};
use prost::Message as _;

use super::FrameError;
use crate::base::{
    id::{Boot, Incarnation, NodeId, StoreId},
    item::put_delimited,
    proto,
    release::Release,
};

/// A handshake message, with the sender's initial state and its knowledge of the other stores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Hello {
    /// The checksum of the bootstrap snapshot, on which all founders must agree.
    pub(crate) bootstrap: u32,
    /// Whether the sender is a founder.
    pub(crate) founder: bool,
    /// Whether the sender's bootstrap is complete.
    pub(crate) founded: bool,
    /// The stores that the sender has durably recorded.
    pub(crate) pins: Vec<Pin>,
    /// Whether the sender requests a `Hello` in response.
    pub(crate) reply: bool,
    /// The state with which the sender's store has booted.
    pub(crate) opening: Opening,
    /// The receiver's store id, according to the sender's log.
    pub(crate) receiver: Option<StoreId>,
    /// The release that the sender runs.
    pub(crate) release: Release,
    /// Whether the sender's disk is full.
    pub(crate) disk_full: bool,
    /// The time at which the sender became a member, in milliseconds since the Unix epoch. It is 0
    /// unless the sender's log has a store for the receiver, in [`receiver`](Self::receiver), and
    /// that member has been silent for several election timeouts. The process at its address may
    /// then have lost its disk and founded a second cluster, and learns from this time which
    /// cluster is older.
    pub(crate) member_since_ms: u64,
    /// During a bootstrap, whether the sender has seen that the receiver has pinned the same stores
    /// as those in `pins`.
    pub(crate) agrees: bool,
    /// The random nonce of the receiver's boot, from the frame to which this message responds. It
    /// proves that the message is not a delayed one from before that boot.
    pub(crate) answers: Option<u64>,
}

/// The state of a store at the start of a boot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Opening {
    /// The boots before this one.
    pub(crate) before: Openings,
    pub(crate) term: u64,
    /// The vote in `term`, or 0 if there is none.
    pub(crate) vote: u64,
    pub(crate) last_index: u64,
    /// Whether opening the store has cut a damaged end off the log, which may have been
    /// acknowledged. The member must not vote until it has caught up.
    pub(crate) recovering: bool,
}

/// The recent boots of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Openings {
    /// The earlier boots, oldest first.
    pub(crate) earlier: Vec<Boot>,
    /// The lowest boot counter for which `earlier` is complete: from this counter on, it includes
    /// every boot that sent a message.
    pub(crate) since: u64,
}

/// The state that a member's messages to a peer have shown to be durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct DurablePromise {
    pub(crate) term: u64,
    /// The member's vote in `term`, or 0 if unknown.
    pub(crate) vote: u64,
    /// The index of the last entry that the member acknowledged in `term`, or 0.
    pub(crate) index: u64,
}

/// The store that a member is known to use, and the latest boot seen from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pin {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

/// The reason why a member rejects messages from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub(crate) enum Refusal {
    /// The peer's id is known with another store, so its disk was lost or swapped.
    Wiped,
    /// The peer's store is an older copy of the one that is known.
    RolledBack,
    /// The peer has been removed from the cluster.
    Removed,
    /// The peer is not in the sender's membership.
    NotAMember,
    /// The peer was bootstrapped with other members or parameters.
    OtherBootstrap,
}

impl Hello {
    pub(super) fn to_proto(&self) -> proto::Hello {
        // An encoded pin takes less than 64 bytes.
        let mut pins = Vec::with_capacity(self.pins.len() * 64);
        for pin in &self.pins {
            put_delimited(&mut pins, &pin.to_proto());
        }
        proto::Hello {
            bootstrap: self.bootstrap,
            founder: self.founder,
            founded: self.founded,
            pins: pins.into(),
            reply: self.reply,
            opening: Some(self.opening.to_proto()),
            receiver: match self.receiver {
                Some(store) => Bytes::copy_from_slice(store.as_bytes()),
                None => Bytes::new(),
            },
            release: self.release.to_field(),
            disk_full: self.disk_full,
            member_since_ms: self.member_since_ms,
            agrees: self.agrees,
            answers: self.answers,
        }
    }

    pub(super) fn from_proto(proto: proto::Hello) -> Result<Self, FrameError> {
        let receiver = match &proto.receiver[..] {
            [] => None,
            bytes => {
                let store =
                    bytes.try_into().map_err(|_| FrameError::Field { field: "receiver" })?;
                Some(StoreId::from_bytes(store))
            }
        };
        Ok(Self {
            bootstrap: proto.bootstrap,
            founder: proto.founder,
            founded: proto.founded,
            pins: Pin::decode_all(proto.pins)?,
            reply: proto.reply,
            opening: Opening::from_proto(proto.opening.unwrap_or_default())?,
            receiver,
            release: Release::from_field(proto.release),
            disk_full: proto.disk_full,
            member_since_ms: proto.member_since_ms,
            agrees: proto.agrees,
            answers: proto.answers,
        })
    }
}

impl Opening {
    pub(super) fn to_proto(&self) -> proto::Opening {
        proto::Opening {
            earlier: self.before.to_bytes(),
            since: self.before.since,
            term: self.term,
            vote: self.vote,
            last_index: self.last_index,
            recovering: self.recovering,
        }
    }

    pub(super) fn from_proto(proto: proto::Opening) -> Result<Self, FrameError> {
        let proto::Opening { earlier, since, term, vote, last_index, recovering } = proto;
        let before = Openings::from_bytes(&earlier, since);
        let before = before.ok_or(FrameError::Field { field: "earlier boots" })?;
        Ok(Self { before, term, vote, last_index, recovering })
    }
}

impl Openings {
    /// Encodes the earlier boots, each in 16 bytes: its counter and its nonce.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.earlier.len() * 16);
        for boot in &self.earlier {
            bytes.extend_from_slice(&boot.counter.to_le_bytes());
            bytes.extend_from_slice(&boot.nonce.to_le_bytes());
        }
        bytes.into()
    }

    /// Decodes the list. Returns `None` if it is malformed or too long.
    pub(crate) fn from_bytes(mut bytes: &[u8], since: u64) -> Option<Self> {
        if !bytes.len().is_multiple_of(16) || bytes.len() > EARLIER_MAX * 16 {
            return None;
        }
        let mut earlier = Vec::with_capacity(bytes.len() / 16);
        while bytes.has_remaining() {
            earlier.push(Boot { counter: bytes.get_u64_le(), nonce: bytes.get_u64_le() });
        }
        Some(Self { earlier, since })
    }

    /// Records an earlier boot, evicting the oldest if the list is full.
    pub(crate) fn push(&mut self, boot: Boot) {
        self.earlier.push(boot);
        if self.earlier.len() > EARLIER_MAX {
            let evicted = self.earlier.remove(0);
            // `since` must not go back. It may already exceed the evicted counter: it is raised
            // when opening the store cuts a damaged tail off the log, because the entry for a boot
            // may be lost with that tail.
            self.since = self.since.max(evicted.counter.saturating_add(1));
        }
    }

    /// Returns `true` if `own`, the boot that follows this list, is `known` or descends from it. A
    /// boot that is too old to be in the list is assumed to be an ancestor.
    pub(crate) fn descends(&self, own: Boot, known: Boot) -> bool {
        own == known
            || self.earlier.contains(&known)
            || (known.counter < self.since && known.counter < own.counter)
    }
}

impl DurablePromise {
    /// Returns `true` if a store that boots with `opening` has lost this state.
    ///
    /// Votes and acknowledgements are never retracted within a term, and terms only increase, so
    /// they need to be compared only if the terms are equal.
    pub(crate) fn is_lost(&self, opening: &Opening) -> bool {
        let Self { term, vote, index } = *self;
        let voted_otherwise = vote != 0 && vote != opening.vote;
        opening.term < term
            || (opening.term == term && (voted_otherwise || opening.last_index < index))
    }
}

impl Pin {
    pub(crate) fn to_proto(self) -> proto::PinRecord {
        proto::PinRecord {
            node: self.node.as_u64(),
            store: Bytes::copy_from_slice(self.incarnation.store.as_bytes()),
            boot: self.incarnation.boot.counter,
            nonce: self.incarnation.boot.nonce,
        }
    }

    pub(crate) fn from_proto(proto: proto::PinRecord) -> Result<Self, FrameError> {
        let invalid = FrameError::Field { field: "pin" };
        let store = <[u8; 16]>::try_from(&proto.store[..]).map_err(|_| invalid)?;
        let boot = Boot { counter: proto.boot, nonce: proto.nonce };
        Ok(Self {
            node: NodeId::new(proto.node).ok_or(invalid)?,
            incarnation: Incarnation { store: StoreId::from_bytes(store), boot },
        })
    }

    /// Decodes length-delimited pins.
    ///
    /// The count is not limited to the cluster size, because the list may include members whose
    /// removal the sender has not seen. Each pin takes at least `PIN_BYTES_MIN` bytes, so the input
    /// size bounds the count.
    pub(crate) fn decode_all(mut bytes: Bytes) -> Result<Vec<Self>, FrameError> {
        let mut pins = Vec::with_capacity(bytes.len() / PIN_BYTES_MIN);
        while bytes.has_remaining() {
            let proto = proto::PinRecord::decode_length_delimited(&mut bytes)
                .map_err(|_| FrameError::Field { field: "pins" })?;
            pins.push(Self::from_proto(proto)?);
        }
        Ok(pins)
    }
}

impl Refusal {
    pub(super) fn code(self) -> u32 {
        match self {
            Self::Wiped => 1,
            Self::RolledBack => 2,
            Self::Removed => 3,
            Self::NotAMember => 4,
            Self::OtherBootstrap => 5,
        }
    }

    pub(super) fn from_code(code: u32) -> Result<Self, FrameError> {
        Ok(match code {
            1 => Self::Wiped,
            2 => Self::RolledBack,
            3 => Self::Removed,
            4 => Self::NotAMember,
            5 => Self::OtherBootstrap,
            _ => return Err(FrameError::Field { field: "reason" }),
        })
    }
}

/// The number of earlier boots that a store remembers. A pinned boot that is older than all of them
/// counts as an ancestor, so a rolled-back store passes `Openings::descends` if it boots more often
/// than this before a peer rejects it.
const EARLIER_MAX: usize = 16;
/// The minimum encoded size of a pin: a length prefix (1 byte), the store id with its tag and
/// length (2 + 16), and the node id with its tag (2).
const PIN_BYTES_MIN: usize = 1 + 2 + 16 + 2;

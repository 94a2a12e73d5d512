//! Log entries, their commands, and their codec (docs/design/tree.md, "Entries and commands").
//!
//! Decoding validates every field, so the state machine only receives commands that it can apply. A
//! decoder must return [`CommandError::UnknownKind`] for any value that a later release may have
//! defined, which stops the member. An invalid field makes every member ignore the command.
//!
//! An `origin` names the member, the boot and the request that the reply belongs to.
//! `SessionTxn` and `CloseSession` need none, because the session, its `epoch` and the sequence
//! number `seq` identify them.

pub(crate) mod access;
mod txn;

use std::num::NonZeroU64;

use bytes::{Buf, Bytes, BytesMut};
use prost::{
    Message as _,
    encoding::{WireType, decode_varint, encode_key, encode_varint},
};
use thiserror::Error;

use crate::base::{
    config::{Parameters, RecoveryWait},
    id::{LeaseId, NodeId, Origin, SecretHash, SessionId, StoreId, Zxid},
    item::put_delimited,
    op::{Identities, Txn, VoterList},
    path::Path,
    proto::{self, command_record::Kind},
    release::Release,
};

use self::access::{identities_from_bytes, identities_to_bytes};
#[cfg(feature = "driver")]
pub(crate) use self::txn::{list_from_proto, list_to_proto, step_from_proto, step_to_proto};
pub(crate) use self::txn::{mode_code, txn_from_proto, txn_to_proto};

/// The content of a normal log entry. An entry without data is a new leader's no-op instead.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Entry {
    /// The amount by which the replicated clock advances before the commands are applied.
    pub(crate) advance_us: u64,
    /// The leader's wall clock.
    pub(crate) wall_ms: u64,
    /// Length-delimited commands.
    pub(crate) commands: CommandBatch,
}

/// Length-delimited commands, read one at a time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommandBatch(pub(crate) Bytes);

/// One command of the replicated state machine.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Command {
    /// A session's transaction, applied exactly once and in sequence.
    SessionTxn {
        session: SessionId,
        epoch: u64,
        seq: u64,
        /// Every reply up to this sequence number has reached the client.
        acked: u64,
        txn: Txn,
    },
    /// A transaction outside any session.
    PlainTxn { origin: Origin, identities: Identities, txn: Txn },
    /// Opens a session. A retry has the same secret, and gets the same session.
    OpenSession { origin: Origin, secret: SecretHash, ttl_us: u64, identities: Identities },
    /// Moves a session to the member `origin`, if `epoch` is greater than its current one.
    AttachSession {
        origin: Origin,
        session: SessionId,
        secret: SecretHash,
        epoch: u64,
        /// These replace the session's previous identities.
        identities: Identities,
    },
    /// Ends a session after its earlier commands, and deletes its ephemeral znodes.
    CloseSession { session: SessionId, epoch: u64, seq: u64 },
    /// Keep-alives coalesced by the leader. Each item stands for all keep-alives of its session or
    /// lease up to its number.
    KeepAlives(Vec<KeepAlive>),
    /// Expires a session or a lease if its deadline has passed.
    Expire { lease: LeaseId },
    /// Deletes a container or TTL znode if it still has this `czxid` and is due.
    ReapNode { path: Path, czxid: Zxid },
    /// Deletes those of `paths` that are transient containers, and have been empty since the
    /// transaction `since` or longer, although their grace period has not ended. The transient
    /// parents that this leaves empty go too.
    ReapUnused { paths: Vec<Path>, since: Zxid },
    /// Records the id of a member's store, if that is not known yet. From then on, the peers reject
    /// any other store under that member's id.
    PinStore { node: NodeId, store: StoreId },
    /// Replaces the cluster's limits. The intervals in `limits` (of ticks, elections and renewals)
    /// are ignored, because they are fixed at bootstrap.
    SetLimits { origin: Origin, limits: Parameters },
    /// Replaces the list of voters, if `list` has the next version.
    SetVoterList { origin: Origin, list: Box<VoterList> },
    /// Makes the state machine behave as in `release`, which every member must support. `origin` is
    /// `None` if the leader initiated it.
    RaiseRelease { origin: Option<Origin>, release: Release },
    /// Sets the number of voters that a restored cluster needs before it serves clients. 0 puts it
    /// into service.
    AwaitVoters { count: u32 },
    /// Lets a keep-alive lower its session's TTL below the cluster's minimum
    /// (docs/design/sessions.md, "Short sessions").
    AllowShortSessions,
    /// Changes or removes the cluster wait of automatic recovery (docs/design/anchor.md, "Rules of
    /// a recovery"). It is the only command of its entry, because it bypasses the buffer in which
    /// the leader batches commands. That buffer is not proposed while the gate is closed.
    SetRecovery(Option<RecoveryWait>),
    /// Makes the members compare their state digests at an earlier entry
    /// (docs/design/divergence.md, "Comparing").
    CompareStates {
        index: u64,
        /// The version of the digest algorithm.
        version: u32,
        /// The digest of the leader's state.
        digest: u64,
    },
}

/// The newest keep-alive of a session or a lease (docs/design/sessions.md, "Keep-alives").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeepAlive {
    pub(crate) session: SessionId,
    /// `None` for the session's own lease.
    pub(crate) lease: Option<LeaseId>,
    pub(crate) epoch: u64,
    /// Counts the keep-alives of the attachment, so that a delayed one is recognized as stale.
    pub(crate) number: u64,
    /// Every reply up to this sequence number has reached the client.
    pub(crate) acked: u64,
    /// A TTL below the cluster's minimum that the session asks for.
    pub(crate) short_ttl_us: Option<NonZeroU64>,
}

/// The reason that a log entry or a command cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The entry was written by a later release.
    #[error("log entry version {version} needs a later release; this one reads {}", ENTRY_VERSION)]
    Version {
        /// The format version of the entry.
        version: u32,
    },
    /// The command was written by a later release.
    #[error("unknown kind of command; applying it needs a later release")]
    UnknownKind,
    /// The bytes cannot be decoded.
    #[error("invalid {0} encoding")]
    Malformed(&'static str),
    /// A field has an invalid value.
    #[error("invalid value in command field `{0}`")]
    Field(&'static str),
}

impl Entry {
    /// Encodes an entry that does not advance the replicated clock, and so ages no lease.
    pub(crate) fn encode_without_advance(wall_ms: u64, commands: &[Bytes]) -> Bytes {
        Self::encode(0, wall_ms, commands)
    }

    /// Encodes an entry from length-delimited commands, copying them once.
    pub(crate) fn encode(advance_us: u64, wall_ms: u64, commands: &[Bytes]) -> Bytes {
        let head = proto::EntryRecord {
            version: ENTRY_VERSION,
            advance_us,
            wall_ms,
            // The commands are appended below.
            commands: Bytes::new(),
            needs_release: Release::OWN.to_u32(),
        };
        let length: usize = commands.iter().map(Bytes::len).sum();
        // 16 bytes are enough for the key and the length of the commands.
        let mut out = BytesMut::with_capacity(head.encoded_len() + length + 16);
        head.encode_raw(&mut out);
        // The generated codec would need the commands in one buffer, and copy them again.
        if length > 0 {
            encode_key(ENTRY_COMMANDS_TAG, WireType::LengthDelimited, &mut out);
            encode_varint(length as u64, &mut out);
            for part in commands {
                out.extend_from_slice(part);
            }
        }
        out.freeze()
    }

    /// Returns the release that has written an entry, if it is later than that of this build. A
    /// member that cannot apply the entry reports it as the release to install.
    pub(crate) fn needs(bytes: Bytes) -> Option<Release> {
        let proto = proto::EntryRecord::decode(bytes).ok()?;
        Release::from_u32(proto.needs_release).filter(|needs| *needs > Release::OWN)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let proto =
            proto::EntryRecord::decode(bytes).map_err(|_| CommandError::Malformed("log entry"))?;
        if proto.version != ENTRY_VERSION {
            return Err(CommandError::Version { version: proto.version });
        }
        Ok(Self {
            advance_us: proto.advance_us,
            wall_ms: proto.wall_ms,
            commands: CommandBatch(proto.commands),
        })
    }
}

impl CommandBatch {
    /// Removes and decodes the next command.
    pub(crate) fn next_command(&mut self) -> Option<Result<Command, CommandError>> {
        if !self.0.has_remaining() {
            return None;
        }
        let length =
            decode_varint(&mut self.0).ok().and_then(|length| usize::try_from(length).ok());
        let Some(length) = length.filter(|&length| length <= self.0.len()) else {
            // Without a valid length, the following commands cannot be located.
            self.0.clear();
            return Some(Err(CommandError::Malformed("command")));
        };
        let proto = proto::CommandRecord::decode(self.0.split_to(length));
        Some(proto.map_err(|_| CommandError::Malformed("command")).and_then(Command::from_proto))
    }
}

impl Command {
    /// Encodes this command with its length prefix, as it is stored in a [`CommandBatch`].
    pub(crate) fn encode(&self) -> Bytes {
        self.encode_in(&mut BytesMut::new())
    }

    /// Like `encode`, but uses the spare capacity of the empty `block` if that is sufficient.
    pub(crate) fn encode_in(&self, block: &mut BytesMut) -> Bytes {
        let proto = self.to_proto();
        make_room(block, proto.encoded_len() + LENGTH_BYTES_MAX);
        put_delimited(block, &proto);
        block.split().freeze()
    }

    fn to_proto(&self) -> proto::CommandRecord {
        let kind = match self {
            Self::SessionTxn { session, epoch, seq, acked, txn } => {
                Kind::SessionTxn(proto::SessionTxn {
                    session: session.as_u64(),
                    epoch: *epoch,
                    seq: *seq,
                    acked: *acked,
                    txn: Some(txn_to_proto(txn)),
                })
            }
            Self::PlainTxn { origin, identities, txn } => Kind::PlainTxn(proto::PlainTxn {
                origin: Some(origin_to_proto(origin)),
                txn: Some(txn_to_proto(txn)),
                identities: identities_to_bytes(identities),
            }),
            Self::OpenSession { origin, secret, ttl_us, identities } => {
                Kind::OpenSession(proto::OpenSession {
                    origin: Some(origin_to_proto(origin)),
                    secret_hash: Bytes::copy_from_slice(&secret.0),
                    ttl_us: *ttl_us,
                    identities: identities_to_bytes(identities),
                })
            }
            Self::AttachSession { origin, session, secret, epoch, identities } => {
                Kind::AttachSession(proto::AttachSession {
                    origin: Some(origin_to_proto(origin)),
                    session: session.as_u64(),
                    secret_hash: Bytes::copy_from_slice(&secret.0),
                    epoch: *epoch,
                    identities: identities_to_bytes(identities),
                })
            }
            Self::CloseSession { session, epoch, seq } => Kind::CloseSession(proto::CloseSession {
                session: session.as_u64(),
                epoch: *epoch,
                seq: *seq,
            }),
            Self::KeepAlives(items) => {
                // The capacity is a guess at the size of a typical keep-alive.
                let mut bytes = BytesMut::with_capacity(items.len() * 24);
                for item in items {
                    put_delimited(&mut bytes, &item.to_proto());
                }
                Kind::KeepAlives(proto::KeepAlives { items: bytes.freeze() })
            }
            Self::Expire { lease } => Kind::Expire(proto::Expire { lease: lease.as_u64() }),
            Self::ReapNode { path, czxid } => Kind::ReapNode(proto::ReapNode {
                path: Bytes::copy_from_slice(path.as_str().as_bytes()),
                czxid: czxid.as_u64(),
            }),
            Self::ReapUnused { paths, since } => {
                let mut bytes = BytesMut::new();
                for path in paths {
                    encode_varint(path.as_str().len() as u64, &mut bytes);
                    bytes.extend_from_slice(path.as_str().as_bytes());
                }
                Kind::ReapUnused(proto::ReapUnused { paths: bytes.freeze(), since: since.as_u64() })
            }
            Self::PinStore { node, store } => Kind::PinStore(proto::PinStore {
                node: node.as_u64(),
                store: Bytes::copy_from_slice(store.as_bytes()),
            }),
            Self::CompareStates { index, version, digest } => {
                Kind::CompareStates(proto::CompareStates {
                    index: *index,
                    version: *version,
                    digest: *digest,
                })
            }
            Self::AwaitVoters { count } => Kind::AwaitVoters(proto::AwaitVoters { count: *count }),
            Self::AllowShortSessions => Kind::AllowShortSessions(true),
            Self::SetRecovery(wait) => Kind::SetRecovery(wait.map_or(0, RecoveryWait::encode)),
            Self::SetLimits { origin, limits } => Kind::SetLimits(proto::SetLimits {
                origin: Some(origin_to_proto(origin)),
                limits: Some(limits.to_proto()),
            }),
            Self::SetVoterList { origin, list } => Kind::SetVoterList(proto::SetVoterList {
                origin: Some(origin_to_proto(origin)),
                list: Some(list.to_proto()),
            }),
            Self::RaiseRelease { origin, release } => Kind::RaiseRelease(proto::RaiseRelease {
                origin: origin.as_ref().map(origin_to_proto),
                release: release.to_u32(),
            }),
        };
        proto::CommandRecord { kind: Some(kind) }
    }

    fn from_proto(proto: proto::CommandRecord) -> Result<Self, CommandError> {
        Ok(match proto.kind.ok_or(CommandError::UnknownKind)? {
            Kind::SessionTxn(proto) => Self::SessionTxn {
                session: session(proto.session)?,
                epoch: proto.epoch,
                seq: proto.seq,
                acked: proto.acked,
                txn: txn_from_proto(proto.txn)?,
            },
            Kind::PlainTxn(proto) => Self::PlainTxn {
                origin: origin(proto.origin)?,
                identities: identities_from_bytes(proto.identities)?,
                txn: txn_from_proto(proto.txn)?,
            },
            Kind::OpenSession(proto) => Self::OpenSession {
                origin: origin(proto.origin)?,
                secret: secret(&proto.secret_hash)?,
                ttl_us: proto.ttl_us,
                identities: identities_from_bytes(proto.identities)?,
            },
            Kind::AttachSession(proto) => Self::AttachSession {
                origin: origin(proto.origin)?,
                session: session(proto.session)?,
                secret: secret(&proto.secret_hash)?,
                epoch: proto.epoch,
                identities: identities_from_bytes(proto.identities)?,
            },
            Kind::CloseSession(proto) => Self::CloseSession {
                session: session(proto.session)?,
                epoch: proto.epoch,
                seq: proto.seq,
            },
            Kind::KeepAlives(batch) => Self::KeepAlives(keep_alives(batch.items)?),
            Kind::Expire(expire) => Self::Expire { lease: lease(expire.lease)? },
            Kind::ReapNode(proto) => {
                Self::ReapNode { path: path(&proto.path)?, czxid: Zxid::new(proto.czxid) }
            }
            Kind::ReapUnused(proto) => Self::ReapUnused {
                paths: unused_paths(&proto.paths)?,
                since: Zxid::new(proto.since),
            },
            Kind::PinStore(proto) => Self::PinStore {
                node: NodeId::new(proto.node).ok_or(CommandError::Field("node"))?,
                store: StoreId::from_bytes(
                    proto.store[..].try_into().map_err(|_| CommandError::Field("store"))?,
                ),
            },
            Kind::CompareStates(proto) => {
                let proto::CompareStates { index, version, digest } = proto;
                Self::CompareStates { index, version, digest }
            }
            Kind::AwaitVoters(proto) => Self::AwaitVoters { count: proto.count },
            Kind::AllowShortSessions(_) => Self::AllowShortSessions,
            // 0 is no valid wait, and encodes its removal.
            Kind::SetRecovery(0) => Self::SetRecovery(None),
            Kind::SetRecovery(seconds) => {
                let wait = RecoveryWait::decode(seconds).ok_or(CommandError::Field("recovery"))?;
                Self::SetRecovery(Some(wait))
            }
            Kind::SetLimits(proto) => Self::SetLimits {
                origin: origin(proto.origin)?,
                limits: proto
                    .limits
                    .map(Parameters::from_proto)
                    .filter(Parameters::are_possible)
                    .ok_or(CommandError::Field("limits"))?,
            },
            Kind::SetVoterList(proto) => {
                let list = proto.list.and_then(VoterList::from_proto);
                let list = Box::new(list.ok_or(CommandError::Field("list"))?);
                Self::SetVoterList { origin: origin(proto.origin)?, list }
            }
            // Under a later release's rules, even known commands may have a different meaning.
            Kind::RaiseRelease(proto) if proto.release > Release::OWN.to_u32() => {
                return Err(CommandError::UnknownKind);
            }
            Kind::RaiseRelease(proto) => Self::RaiseRelease {
                origin: proto.origin.map(|sender| origin(Some(sender))).transpose()?,
                release: Release::from_u32(proto.release).ok_or(CommandError::Field("release"))?,
            },
        })
    }
}

impl KeepAlive {
    fn to_proto(self) -> proto::KeepAlive {
        proto::KeepAlive {
            session: self.session.as_u64(),
            epoch: self.epoch,
            number: self.number,
            acked: self.acked,
            lease: self.lease.map_or(0, LeaseId::as_u64),
            short_ttl_us: self.short_ttl_us.map_or(0, NonZeroU64::get),
        }
    }
}

fn origin_to_proto(origin: &Origin) -> proto::Origin {
    proto::Origin {
        node: origin.node.as_u64(),
        boot_nonce: origin.boot_nonce,
        counter: origin.counter,
    }
}

fn origin(proto: Option<proto::Origin>) -> Result<Origin, CommandError> {
    let proto = proto.ok_or(CommandError::Field("origin"))?;
    Ok(Origin {
        node: NodeId::new(proto.node).ok_or(CommandError::Field("origin"))?,
        boot_nonce: proto.boot_nonce,
        counter: proto.counter,
    })
}

fn keep_alives(mut bytes: Bytes) -> Result<Vec<KeepAlive>, CommandError> {
    let mut items = Vec::new();
    while bytes.has_remaining() {
        // A keep-alive takes as little as 3 bytes encoded but 48 in memory, so limit their number.
        if items.len() == KEEP_ALIVES_MAX {
            return Err(CommandError::Field("number of keep-alives"));
        }
        let proto = proto::KeepAlive::decode_length_delimited(&mut bytes)
            .map_err(|_| CommandError::Malformed("keep-alive"))?;
        items.push(KeepAlive {
            session: session(proto.session)?,
            lease: match proto.lease {
                0 => None,
                id => Some(lease(id)?),
            },
            epoch: proto.epoch,
            number: proto.number,
            acked: proto.acked,
            short_ttl_us: NonZeroU64::new(proto.short_ttl_us),
        });
    }
    Ok(items)
}

fn unused_paths(mut bytes: &[u8]) -> Result<Vec<Path>, CommandError> {
    let mut paths = Vec::new();
    while !bytes.is_empty() {
        if paths.len() == UNUSED_PATHS_MAX {
            return Err(CommandError::Field("number of paths"));
        }
        let length = decode_varint(&mut bytes).ok().and_then(|length| usize::try_from(length).ok());
        let parts = length.and_then(|length| bytes.split_at_checked(length));
        let (first, rest) = parts.ok_or(CommandError::Malformed("path"))?;
        paths.push(path(first)?);
        bytes = rest;
    }
    Ok(paths)
}

fn path(bytes: &[u8]) -> Result<Path, CommandError> {
    Path::from_bytes(bytes).map_err(|_| CommandError::Field("path"))
}

/// Replaces `block` with one of exactly `bytes` if its capacity is too small. Growing it instead
/// could allocate more, which the command would keep alive.
fn make_room(block: &mut BytesMut, bytes: usize) {
    if block.capacity() < bytes {
        *block = BytesMut::with_capacity(bytes);
    }
}

fn session(id: u64) -> Result<SessionId, CommandError> {
    SessionId::new(id).ok_or(CommandError::Field("session"))
}

fn lease(id: u64) -> Result<LeaseId, CommandError> {
    LeaseId::new(id).ok_or(CommandError::Field("lease"))
}

fn secret(hash: &[u8]) -> Result<SecretHash, CommandError> {
    Ok(SecretHash(hash.try_into().map_err(|_| CommandError::Field("secret"))?))
}

/// The maximum number of keep-alives in a command: at most 55 KiB, which fits any frame or entry.
pub(crate) const KEEP_ALIVES_MAX: usize = 1_000;
/// The maximum number of paths in a `ReapUnused`. Its removals are one transaction, which a watch
/// must take as a whole.
pub(crate) const UNUSED_PATHS_MAX: usize = 32;
/// The maximum size of a varint.
const LENGTH_BYTES_MAX: usize = 10;
/// The number of `EntryRecord.commands` in proto/quorate.proto.
const ENTRY_COMMANDS_TAG: u32 = 4;
/// The version of log entries and commands.
pub(crate) const ENTRY_VERSION: u32 = 1;

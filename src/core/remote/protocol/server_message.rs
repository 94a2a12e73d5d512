//! Messages from a member to a client, and their conversion to and from a `ServerMessageRecord`.
//!
//! A function that decodes a protobuf message returns `None` if it is invalid. The client then
//! closes the connection.
//!
//! The protobuf messages are generated from `proto/quorate.proto`, and some have other names than
//! the messages: a `Piece` is a chunk, `Changed` is a reply without an outcome, and `led` is
//! `has_leader`. A message without content is encoded as a `bool` whose value is ignored.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use super::{
    FrameItems, ProtocolError,
    client_message::{
        kind_code, kind_from_code, lineage_from_bytes, path_from_bytes, snapshot_from_proto,
        snapshot_to_proto, text_to_bytes,
    },
    codes,
    failure::{failed_from_proto, failed_to_proto, refused_from_proto, refused_to_proto},
};
use crate::{
    base::{
        id::{ClusterId, LeaseId, Lineage, SessionId, Zxid},
        item::put_delimited,
        op::{Content, Event, EventList, LeaseStat, Outcome, Owned, Reply, Usage},
        path::Path,
        proto::{self, found_record, server_message_record},
        time::as_micros,
    },
    core::{
        command::access::{quota_from_proto, quota_to_proto},
        namespace::{ScanPage, reply_from_proto, reply_to_proto, stat_from_proto, stat_to_proto},
        request::{
            Access, Attachment, ClaimStatus, Detach, ReadOutcome, RequestError, SubmitError,
            WatchEnd,
        },
    },
};

/// A response or notification from a member.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ServerMessage {
    /// The number of the request, watch or keep-alive, or [`UNSOLICITED`](Self::UNSOLICITED).
    pub(crate) number: u64,
    pub(crate) what: ServerPayload,
}

/// The content of a response or notification.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ServerPayload {
    /// The response to a transaction, a session close, a membership change or a read.
    Reply {
        zxid: Zxid,
        /// The outcome is `None` for a request that is not a transaction, such as a membership
        /// change.
        result: Result<Option<Outcome>, RequestError>,
    },
    /// A read result that has no equivalent among the outcomes of a transaction.
    Found { zxid: Zxid, outcome: ReadOutcome },
    /// The session is attached to this member. The client computes the expiry itself.
    Attached(Attachment),
    /// The request was rejected, and has no effect now or later.
    Refused(SubmitError),
    /// A keep-alive was committed, or a later one of the same session or lease.
    Renewed,
    /// Like `Renewed`, for a session whose TTL has been lowered to this value since it was
    /// attached.
    RenewedFor(Duration),
    /// The response to the request to track a claim.
    ClaimChecked(ClaimStatus),
    /// A claim that was present has been removed. No later `Renewed` overtakes this message.
    ClaimRemoved,
    /// An additional lease of an attached session has ended.
    LeaseEnded { session: SessionId, lease: LeaseId },
    /// The attachment of a session with this epoch has ended.
    Detached { session: SessionId, epoch: u64, cause: Detach },
    /// The events of one transaction for a watch, or the last part of them.
    Events { zxid: Zxid, events: EventList },
    /// A part of a transaction's events. The next message of the watch has more of them.
    FirstEvents { zxid: Zxid, events: EventList },
    /// The only event of a transaction, with the changed lines in place of its data. The module
    /// `remote::edits` has their format.
    EditedEvent {
        /// The zxid of the watch's previous event or content, to whose data the edits apply.
        base: Zxid,
        event: Box<Event>,
    },
    /// The watch has delivered all events up to this zxid.
    Progress(Zxid),
    /// A report of what ACLs hide from the watch. The first one follows `Armed`.
    Access(Access),
    /// A chunk of an administrative response.
    Chunk { data: Bytes, last: bool },
    /// The watch delivers nothing more on this connection.
    WatchEnded(WatchEnd),
    /// The member has registered the watch, in the state with this zxid and lineage.
    Armed { zxid: Zxid, lineage: Lineage },
    /// A chunk of a watch's initial content, which precedes its first event.
    Content { zxid: Zxid, nodes: Vec<ZnodeEntry>, last: bool },
    /// The first message on a connection. It is repeated when the state changes.
    State(MemberState),
}

/// A znode with its path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ZnodeEntry {
    pub(crate) path: Path,
    pub(crate) content: Content,
}

/// The state that a member reports to its clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct MemberState {
    /// The last transaction that the member has applied.
    pub(crate) zxid: Zxid,
    /// The history to which `zxid` belongs, or [`Lineage::NONE`] if the member has no data yet.
    pub(crate) lineage: Lineage,
    /// Whether the member is in contact with a leader.
    pub(crate) has_leader: bool,
    /// The member's version of this protocol.
    pub(crate) version: u32,
    /// The addresses of the other members.
    pub(crate) addresses: Vec<String>,
    /// The number of leading `addresses` that belong to voters.
    pub(crate) voters: usize,
    /// The id of the cluster. Only a member that is too old to be used may omit it.
    pub(crate) cluster: Option<ClusterId>,
    /// The lineages that `lineage` continues, newest first.
    pub(crate) predecessors: Vec<Lineage>,
    /// If the cluster was founded with automatic recovery, the number of leading `predecessors`
    /// whose tree it has inherited. The others may be known only from an anchor's record.
    pub(crate) inherited: Option<u32>,
    /// The reason why the member refuses clients. If there is one, `has_leader` is `false`.
    pub(crate) refusal: Option<String>,
}

impl ServerMessage {
    /// The number of a message that answers no request.
    pub(crate) const UNSOLICITED: u64 = 0;

    /// Appends this message to a frame.
    pub(crate) fn put(&self, out: &mut impl BufMut) {
        let kind = Some(self.what.to_proto());
        put_delimited(out, &proto::ServerMessageRecord { number: self.number, kind });
    }

    /// Decodes the messages in a frame.
    pub(crate) fn all(frame: Bytes) -> FrameItems<Self> {
        FrameItems { rest: frame, read: Self::decode_next }
    }

    /// Decodes the first message of `bytes`, and advances past it.
    fn decode_next(bytes: &mut Bytes) -> Result<Self, ProtocolError> {
        let proto = proto::ServerMessageRecord::decode_length_delimited(bytes);
        let proto = proto.map_err(|_| ProtocolError("answer"))?;
        let what = proto.kind.and_then(ServerPayload::from_proto).ok_or(ProtocolError("answer"))?;
        Ok(Self { number: proto.number, what })
    }
}

impl ServerPayload {
    fn to_proto(&self) -> server_message_record::Kind {
        use server_message_record::Kind as Proto;
        match self {
            Self::Reply { zxid, result } => reply(*zxid, result),
            Self::Found { zxid, outcome } => Proto::Found(proto::FoundRecord {
                zxid: zxid.as_u64(),
                kind: Some(found_to_proto(outcome)),
            }),
            Self::Attached(attachment) => Proto::Attached(proto::AttachedRecord {
                session: attachment.session.as_u64(),
                epoch: attachment.epoch,
                ttl_us: as_micros(attachment.ttl),
                last_seq: attachment.last_seq,
            }),
            Self::Refused(error) => Proto::Refused(refused_to_proto(error)),
            Self::Renewed => Proto::Renewed(true),
            Self::RenewedFor(ttl) => Proto::RenewedForUs(as_micros(*ttl)),
            Self::ClaimChecked(status) => Proto::ClaimChecked(match status {
                ClaimStatus::Present => codes::CLAIM_PRESENT,
                ClaimStatus::Removed => codes::CLAIM_REMOVED,
                ClaimStatus::Detached => codes::CLAIM_DETACHED,
            }),
            Self::ClaimRemoved => Proto::ClaimRemoved(true),
            Self::LeaseEnded { session, lease } => Proto::LeaseEnded(proto::LeaseEnded {
                session: session.as_u64(),
                lease: lease.as_u64(),
            }),
            Self::Detached { session, epoch, cause } => Proto::Detached(proto::DetachedRecord {
                session: session.as_u64(),
                epoch: *epoch,
                cause: match cause {
                    Detach::Closed => codes::SESSION_CLOSED,
                    Detach::Expired => codes::SESSION_EXPIRED,
                    Detach::Moved => codes::SESSION_MOVED,
                    // `RolledBack` has no code, because a member never reports it: a client
                    // concludes it when the cluster has lost changes that it has seen.
                    Detach::NodeEnded | Detach::RolledBack => codes::SESSION_NODE_ENDED,
                },
            }),
            Self::Events { zxid, events } | Self::FirstEvents { zxid, events } => {
                Proto::Events(proto::EventsRecord {
                    more: matches!(self, Self::FirstEvents { .. }),
                    zxid: zxid.as_u64(),
                    events: delimited(events.iter().map(event_to_proto)),
                    base_zxid: None,
                })
            }
            Self::EditedEvent { base, event } => Proto::Events(proto::EventsRecord {
                more: false,
                zxid: event.zxid.as_u64(),
                events: delimited([event_to_proto(event)].into_iter()),
                base_zxid: Some(base.as_u64()),
            }),
            Self::Progress(zxid) => Proto::Progress(zxid.as_u64()),
            Self::Access(access) => Proto::Access(match access {
                Access::Granted => codes::ACCESS_GRANTED,
                Access::Denied => codes::ACCESS_DENIED,
                Access::Outdated => codes::ACCESS_OUTDATED,
                Access::Shrunk => codes::ACCESS_SHRUNK,
            }),
            Self::Chunk { data, last } => {
                Proto::Piece(proto::PieceRecord { data: data.clone(), last: *last })
            }
            Self::WatchEnded(end) => Proto::WatchEnded(match end {
                WatchEnd::Compacted { resume_at } => proto::WatchEndRecord {
                    cause: codes::WATCH_COMPACTED,
                    resume_at: resume_at.as_u64(),
                },
                WatchEnd::Fired => {
                    proto::WatchEndRecord { cause: codes::WATCH_FIRED, resume_at: 0 }
                }
                WatchEnd::Detached => {
                    proto::WatchEndRecord { cause: codes::WATCH_DETACHED, resume_at: 0 }
                }
                // As for a session, a member never reports `RolledBack`.
                WatchEnd::NodeEnded | WatchEnd::RolledBack => {
                    proto::WatchEndRecord { cause: codes::WATCH_NODE_ENDED, resume_at: 0 }
                }
            }),
            Self::Armed { zxid, lineage } => Proto::Armed(proto::ArmedRecord {
                zxid: zxid.as_u64(),
                lineage: Bytes::copy_from_slice(lineage.as_bytes()),
            }),
            Self::Content { zxid, nodes, last } => Proto::Content(proto::ContentRecord {
                zxid: zxid.as_u64(),
                nodes: delimited(nodes.iter().map(|entry| proto::ZnodeEntryRecord {
                    path: text_to_bytes(entry.path.as_str()),
                    node: Some(content_to_proto(&entry.content)),
                })),
                last: *last,
            }),
            Self::State(state) => Proto::State(state_to_proto(state)),
        }
    }

    fn from_proto(proto: server_message_record::Kind) -> Option<Self> {
        use server_message_record::Kind as Proto;
        Some(match proto {
            Proto::Reply(proto) => {
                let Reply { zxid, result } = reply_from_proto(proto)?;
                Self::Reply { zxid, result: result.map(Some).map_err(RequestError::Op) }
            }
            Proto::Changed(zxid) => Self::Reply { zxid: Zxid::new(zxid), result: Ok(None) },
            Proto::Failed(failed) => Self::Reply {
                zxid: Zxid::new(failed.zxid),
                result: Err(failed_from_proto(&failed)?),
            },
            Proto::Found(found) => {
                Self::Found { zxid: Zxid::new(found.zxid), outcome: found_from_proto(found.kind?)? }
            }
            Proto::Attached(attached) => Self::Attached(Attachment {
                session: SessionId::new(attached.session)?,
                epoch: attached.epoch,
                ttl: Duration::from_micros(attached.ttl_us),
                // The link fills in the deadline and the lineage from its own state.
                until: Duration::ZERO,
                last_seq: attached.last_seq,
                lineage: Lineage::NONE,
            }),
            Proto::Refused(refused) => Self::Refused(refused_from_proto(&refused)?),
            Proto::Renewed(_) => Self::Renewed,
            Proto::RenewedForUs(ttl_us) => Self::RenewedFor(Duration::from_micros(ttl_us)),
            Proto::ClaimChecked(status) => Self::ClaimChecked(match status {
                codes::CLAIM_PRESENT => ClaimStatus::Present,
                codes::CLAIM_REMOVED => ClaimStatus::Removed,
                codes::CLAIM_DETACHED => ClaimStatus::Detached,
                _ => return None,
            }),
            Proto::ClaimRemoved(_) => Self::ClaimRemoved,
            // Copy the bytes, because they outlive the frame.
            Proto::Piece(piece) => {
                Self::Chunk { data: Bytes::copy_from_slice(&piece.data), last: piece.last }
            }
            Proto::LeaseEnded(ended) => Self::LeaseEnded {
                session: SessionId::new(ended.session)?,
                lease: LeaseId::new(ended.lease)?,
            },
            Proto::Detached(detached) => Self::Detached {
                session: SessionId::new(detached.session)?,
                epoch: detached.epoch,
                cause: match detached.cause {
                    codes::SESSION_CLOSED => Detach::Closed,
                    codes::SESSION_EXPIRED => Detach::Expired,
                    codes::SESSION_MOVED => Detach::Moved,
                    codes::SESSION_NODE_ENDED => Detach::NodeEnded,
                    _ => return None,
                },
            },
            Proto::State(state) => Self::State(state_from_proto(&state)?),
            other => return Self::from_watch_proto(other),
        })
    }

    /// Decodes the protobuf messages that belong to a watch.
    fn from_watch_proto(proto: server_message_record::Kind) -> Option<Self> {
        use server_message_record::Kind as Proto;
        Some(match proto {
            Proto::Events(batch) => {
                let zxid = Zxid::new(batch.zxid);
                let events = decode_delimited(batch.events, |event| event_from_proto(event, zxid))?;
                if let Some(base) = batch.base_zxid {
                    let [event] = <[Event; 1]>::try_from(events).ok()?;
                    Self::EditedEvent { base: Zxid::new(base), event: Box::new(event) }
                } else if batch.more {
                    Self::FirstEvents { zxid, events: events.into() }
                } else {
                    Self::Events { zxid, events: events.into() }
                }
            }
            Proto::Progress(zxid) => Self::Progress(Zxid::new(zxid)),
            Proto::Access(access) => Self::Access(match access {
                codes::ACCESS_GRANTED => Access::Granted,
                codes::ACCESS_DENIED => Access::Denied,
                codes::ACCESS_OUTDATED => Access::Outdated,
                codes::ACCESS_SHRUNK => Access::Shrunk,
                _ => return None,
            }),
            Proto::WatchEnded(ended) => Self::WatchEnded(match ended.cause {
                codes::WATCH_COMPACTED => {
                    WatchEnd::Compacted { resume_at: Zxid::new(ended.resume_at) }
                }
                codes::WATCH_FIRED => WatchEnd::Fired,
                codes::WATCH_DETACHED => WatchEnd::Detached,
                codes::WATCH_NODE_ENDED => WatchEnd::NodeEnded,
                _ => return None,
            }),
            Proto::Armed(armed) => Self::Armed {
                zxid: Zxid::new(armed.zxid),
                lineage: lineage_from_bytes(&armed.lineage)?,
            },
            Proto::Content(content) => Self::Content {
                zxid: Zxid::new(content.zxid),
                nodes: decode_delimited(content.nodes, |entry: proto::ZnodeEntryRecord| {
                    Some(ZnodeEntry {
                        path: path_from_bytes(&entry.path)?,
                        content: content_from_proto(entry.node?)?,
                    })
                })?,
                last: content.last,
            },
            _ => return None,
        })
    }
}

fn state_to_proto(state: &MemberState) -> proto::MemberState {
    proto::MemberState {
        zxid: state.zxid.as_u64(),
        lineage: Bytes::copy_from_slice(state.lineage.as_bytes()),
        led: state.has_leader,
        version: state.version,
        addresses: text_to_bytes(&state.addresses.join("\n")),
        voters: u32::try_from(state.voters).unwrap_or(u32::MAX),
        cluster: match state.cluster {
            Some(cluster) => Bytes::copy_from_slice(cluster.as_bytes()),
            None => Bytes::new(),
        },
        predecessors: Lineage::encode_list(&state.predecessors).into(),
        inherited: state.inherited,
        refusal: text_to_bytes(state.refusal.as_deref().unwrap_or_default()),
    }
}

fn state_from_proto(proto: &proto::MemberState) -> Option<MemberState> {
    let addresses = std::str::from_utf8(&proto.addresses).ok()?;
    let refusal = if proto.refusal.is_empty() {
        None
    } else {
        Some(String::from_utf8_lossy(&proto.refusal).into_owned())
    };
    Some(MemberState {
        zxid: Zxid::new(proto.zxid),
        lineage: lineage_from_bytes(&proto.lineage)?,
        has_leader: proto.led,
        version: proto.version,
        // Blank lines at the end are no addresses. Others stay, because `voters` counts them.
        addresses: addresses.trim_end().lines().map(|line| line.trim_end().to_owned()).collect(),
        voters: usize::try_from(proto.voters).ok()?,
        // The field is empty if the member does not report its cluster.
        cluster: proto.cluster[..].try_into().ok().map(ClusterId::from_bytes),
        predecessors: Lineage::decode_list(&proto.predecessors)?,
        inherited: proto.inherited,
        refusal,
    })
}

/// Encodes a reply. A result of the state machine has the same protobuf message as in a snapshot.
fn reply(
    zxid: Zxid,
    result: &Result<Option<Outcome>, RequestError>,
) -> server_message_record::Kind {
    use server_message_record::Kind as Proto;
    match result {
        Ok(None) => Proto::Changed(zxid.as_u64()),
        Ok(Some(outcome)) => {
            Proto::Reply(reply_to_proto(&Reply { zxid, result: Ok(outcome.clone()) }))
        }
        Err(RequestError::Op(error)) => {
            Proto::Reply(reply_to_proto(&Reply { zxid, result: Err(error.clone()) }))
        }
        Err(error) => {
            let zxid = zxid.as_u64();
            Proto::Failed(proto::FailureRecord { zxid, ..failed_to_proto(error) })
        }
    }
}

/// Encodes a read result. The kinds that are also outcomes of a transaction do not get here,
/// because the member sends them as replies.
fn found_to_proto(outcome: &ReadOutcome) -> found_record::Kind {
    use found_record::Kind as Proto;
    match outcome {
        ReadOutcome::Quota(found) => Proto::Quota(match found {
            Some((quota, usage)) => proto::QuotaFound {
                quota: Some(quota_to_proto(quota)),
                nodes: usage.nodes,
                bytes: usage.bytes,
            },
            None => proto::QuotaFound::default(),
        }),
        ReadOutcome::Lease(stat) => Proto::Lease(proto::LeaseFound {
            lease: stat.lease.as_u64(),
            session: stat.session.as_u64(),
            ttl_us: as_micros(stat.ttl),
            remaining_us: as_micros(stat.remaining),
            nodes: stat.nodes,
        }),
        ReadOutcome::Owned(page) => {
            let paths: Vec<&str> = page.paths.iter().map(Path::as_str).collect();
            Proto::Owned(proto::OwnedFound {
                // No path contains a NUL.
                paths: text_to_bytes(&paths.join("\0")),
                resume: page.resume.as_ref().map(|path| text_to_bytes(path.as_str())),
            })
        }
        ReadOutcome::Descendants { nodes, more } => {
            Proto::Descendants(proto::DescendantsFound { nodes: *nodes, more: *more })
        }
        ReadOutcome::Scanned { page, snapshot } => Proto::Scan(proto::ScanFound {
            page: Some(page.to_proto()),
            snapshot: Some(snapshot_to_proto(*snapshot)),
        }),
        // This leaves `Barrier`, the result of a read that returns only its zxid.
        _ => Proto::Barrier(true),
    }
}

fn found_from_proto(proto: found_record::Kind) -> Option<ReadOutcome> {
    use found_record::Kind as Proto;
    Some(match proto {
        Proto::Quota(found) => ReadOutcome::Quota(found.quota.map(|quota| {
            (quota_from_proto(&quota), Usage { nodes: found.nodes, bytes: found.bytes })
        })),
        Proto::Lease(found) => ReadOutcome::Lease(LeaseStat {
            lease: LeaseId::new(found.lease)?,
            session: SessionId::new(found.session)?,
            ttl: Duration::from_micros(found.ttl_us),
            remaining: Duration::from_micros(found.remaining_us),
            nodes: found.nodes,
        }),
        Proto::Owned(page) => {
            // An empty list would otherwise be split into one empty path.
            let paths = page.paths.split(|byte| *byte == 0).filter(|path| !path.is_empty());
            ReadOutcome::Owned(Owned {
                paths: paths.map(path_from_bytes).collect::<Option<_>>()?,
                resume: match page.resume {
                    Some(resume) => Some(path_from_bytes(&resume)?),
                    None => None,
                },
            })
        }
        Proto::Descendants(count) => {
            ReadOutcome::Descendants { nodes: count.nodes, more: count.more }
        }
        Proto::Scan(scan) => ReadOutcome::Scanned {
            page: ScanPage::from_proto(scan.page?)?,
            snapshot: snapshot_from_proto(&scan.snapshot?)?,
        },
        Proto::Barrier(_) => ReadOutcome::Barrier,
    })
}

fn event_to_proto(event: &Event) -> proto::EventRecord {
    proto::EventRecord {
        kind: kind_code(event.kind),
        path: text_to_bytes(event.path.as_str()),
        czxid: event.czxid.as_u64(),
        before: event.before.as_deref().map(content_to_proto),
        after: event.after.as_deref().map(content_to_proto),
    }
}

fn event_from_proto(proto: proto::EventRecord, zxid: Zxid) -> Option<Event> {
    Some(Event {
        zxid,
        kind: kind_from_code(proto.kind)?,
        path: path_from_bytes(&proto.path)?,
        czxid: Zxid::new(proto.czxid),
        before: match proto.before {
            Some(before) => Some(Box::new(content_from_proto(before)?)),
            None => None,
        },
        after: match proto.after {
            Some(after) => Some(Box::new(content_from_proto(after)?)),
            None => None,
        },
        // The ACLs are not sent. Only the member needs them, to decide which watches may see the
        // event.
        acl: None,
        acl_above: None,
    })
}

fn content_to_proto(content: &Content) -> proto::NodeOutcome {
    proto::NodeOutcome { data: content.data.clone(), stat: Some(stat_to_proto(&content.stat)) }
}

fn content_from_proto(proto: proto::NodeOutcome) -> Option<Content> {
    // Copy the data, because a slice would keep the whole frame allocated.
    let data = Bytes::copy_from_slice(&proto.data);
    Some(Content { data, stat: stat_from_proto(&proto.stat?)? })
}

/// Encodes a list of items, each with its length.
fn delimited<T: prost::Message>(protos: impl Iterator<Item = T>) -> Bytes {
    let mut bytes = BytesMut::new();
    for proto in protos {
        put_delimited(&mut bytes, &proto);
    }
    bytes.freeze()
}

/// Decodes the output of [`delimited`], and converts each item with `read`.
fn decode_delimited<R: prost::Message + Default, T>(
    mut bytes: Bytes,
    read: impl Fn(R) -> Option<T>,
) -> Option<Vec<T>> {
    let mut found = Vec::new();
    while bytes.has_remaining() {
        found.push(read(R::decode_length_delimited(&mut bytes).ok()?)?);
    }
    Some(found)
}

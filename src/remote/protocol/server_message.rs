//! Messages from a member to a client, and their conversion to and from a `ServerMessageRecord`.
//!
//! A function that decodes a record returns `None` if the record is invalid. The client then closes
//! the connection.
//!
//! The records are generated from `proto/quorate.proto`, and some have other names than the
//! messages: a `Piece` is a chunk, `Changed` is a reply without an outcome, and `led` is
//! `has_leader`. A message without content is encoded as a `bool` whose value is ignored.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use super::{
    FrameItems, ProtocolError,
    client_message::{
        kind_code, kind_from_code, lineage_from_bytes, path_from_bytes, snapshot_from_record,
        snapshot_to_record, text_to_bytes,
    },
    codes,
    failure::{failed_from_record, failed_to_record, refused_from_record, refused_to_record},
};
use crate::{
    command::access::{quota_from_record, quota_to_record},
    id::{ClusterId, LeaseId, Lineage, SessionId, Zxid},
    namespace::{ScanPage, reply_from_record, reply_to_record, stat_from_record, stat_to_record},
    op::{Content, Event, EventList, LeaseStat, Outcome, Owned, Reply, Usage},
    path::Path,
    proto::{self, found_record, server_message_record},
    record::put_delimited,
    request::{
        Access, Attachment, ClaimStatus, Detach, ReadOutcome, RequestError, SubmitError, WatchEnd,
    },
    time::as_micros,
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
    /// The number of leading `addresses` that belong to voters. It is 0 before release 0.4.
    pub(crate) voters: usize,
    /// The id of the cluster. Members before release 0.3 do not report it.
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
        let kind = Some(self.what.to_record());
        put_delimited(out, &proto::ServerMessageRecord { number: self.number, kind });
    }

    /// Decodes the messages in a frame.
    pub(crate) fn all(frame: Bytes) -> FrameItems<Self> {
        FrameItems { rest: frame, read: Self::decode_next }
    }

    /// Decodes the first message of `bytes`, and advances past it.
    fn decode_next(bytes: &mut Bytes) -> Result<Self, ProtocolError> {
        let record = proto::ServerMessageRecord::decode_length_delimited(bytes);
        let record = record.map_err(|_| ProtocolError("answer"))?;
        let what =
            record.kind.and_then(ServerPayload::from_record).ok_or(ProtocolError("answer"))?;
        Ok(Self { number: record.number, what })
    }
}

impl ServerPayload {
    fn to_record(&self) -> server_message_record::Kind {
        use server_message_record::Kind as Record;
        match self {
            Self::Reply { zxid, result } => reply(*zxid, result),
            Self::Found { zxid, outcome } => Record::Found(proto::FoundRecord {
                zxid: zxid.as_u64(),
                kind: Some(found_to_record(outcome)),
            }),
            Self::Attached(attachment) => Record::Attached(proto::AttachedRecord {
                session: attachment.session.as_u64(),
                epoch: attachment.epoch,
                ttl_us: as_micros(attachment.ttl),
                last_seq: attachment.last_seq,
            }),
            Self::Refused(error) => Record::Refused(refused_to_record(error)),
            Self::Renewed => Record::Renewed(true),
            Self::RenewedFor(ttl) => Record::RenewedForUs(as_micros(*ttl)),
            Self::ClaimChecked(status) => Record::ClaimChecked(match status {
                ClaimStatus::Present => codes::CLAIM_PRESENT,
                ClaimStatus::Removed => codes::CLAIM_REMOVED,
                ClaimStatus::Detached => codes::CLAIM_DETACHED,
            }),
            Self::ClaimRemoved => Record::ClaimRemoved(true),
            Self::LeaseEnded { session, lease } => Record::LeaseEnded(proto::LeaseEnded {
                session: session.as_u64(),
                lease: lease.as_u64(),
            }),
            Self::Detached { session, epoch, cause } => Record::Detached(proto::DetachedRecord {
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
                Record::Events(proto::EventsRecord {
                    more: matches!(self, Self::FirstEvents { .. }),
                    zxid: zxid.as_u64(),
                    events: delimited(events.iter().map(event_to_record)),
                    base_zxid: None,
                })
            }
            Self::EditedEvent { base, event } => Record::Events(proto::EventsRecord {
                more: false,
                zxid: event.zxid.as_u64(),
                events: delimited([event_to_record(event)].into_iter()),
                base_zxid: Some(base.as_u64()),
            }),
            Self::Progress(zxid) => Record::Progress(zxid.as_u64()),
            Self::Access(access) => Record::Access(match access {
                Access::Granted => codes::ACCESS_GRANTED,
                Access::Denied => codes::ACCESS_DENIED,
                Access::Outdated => codes::ACCESS_OUTDATED,
                Access::Shrunk => codes::ACCESS_SHRUNK,
            }),
            Self::Chunk { data, last } => {
                Record::Piece(proto::PieceRecord { data: data.clone(), last: *last })
            }
            Self::WatchEnded(end) => Record::WatchEnded(match end {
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
            Self::Armed { zxid, lineage } => Record::Armed(proto::ArmedRecord {
                zxid: zxid.as_u64(),
                lineage: Bytes::copy_from_slice(lineage.as_bytes()),
            }),
            Self::Content { zxid, nodes, last } => Record::Content(proto::ContentRecord {
                zxid: zxid.as_u64(),
                nodes: delimited(nodes.iter().map(|entry| proto::ZnodeEntryRecord {
                    path: text_to_bytes(entry.path.as_str()),
                    node: Some(content_to_record(&entry.content)),
                })),
                last: *last,
            }),
            Self::State(state) => Record::State(state_to_record(state)),
        }
    }

    fn from_record(record: server_message_record::Kind) -> Option<Self> {
        use server_message_record::Kind as Record;
        Some(match record {
            Record::Reply(record) => {
                let Reply { zxid, result } = reply_from_record(record)?;
                Self::Reply { zxid, result: result.map(Some).map_err(RequestError::Op) }
            }
            Record::Changed(zxid) => Self::Reply { zxid: Zxid::new(zxid), result: Ok(None) },
            Record::Failed(failed) => Self::Reply {
                zxid: Zxid::new(failed.zxid),
                result: Err(failed_from_record(&failed)?),
            },
            Record::Found(found) => Self::Found {
                zxid: Zxid::new(found.zxid),
                outcome: found_from_record(found.kind?)?,
            },
            Record::Attached(attached) => Self::Attached(Attachment {
                session: SessionId::new(attached.session)?,
                epoch: attached.epoch,
                ttl: Duration::from_micros(attached.ttl_us),
                // The link fills in the deadline and the lineage from its own state.
                until: Duration::ZERO,
                last_seq: attached.last_seq,
                lineage: Lineage::NONE,
            }),
            Record::Refused(refused) => Self::Refused(refused_from_record(&refused)?),
            Record::Renewed(_) => Self::Renewed,
            Record::RenewedForUs(ttl_us) => Self::RenewedFor(Duration::from_micros(ttl_us)),
            Record::ClaimChecked(status) => Self::ClaimChecked(match status {
                codes::CLAIM_PRESENT => ClaimStatus::Present,
                codes::CLAIM_REMOVED => ClaimStatus::Removed,
                codes::CLAIM_DETACHED => ClaimStatus::Detached,
                _ => return None,
            }),
            Record::ClaimRemoved(_) => Self::ClaimRemoved,
            // Copy the bytes, because they outlive the frame.
            Record::Piece(piece) => {
                Self::Chunk { data: Bytes::copy_from_slice(&piece.data), last: piece.last }
            }
            Record::LeaseEnded(ended) => Self::LeaseEnded {
                session: SessionId::new(ended.session)?,
                lease: LeaseId::new(ended.lease)?,
            },
            Record::Detached(detached) => Self::Detached {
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
            Record::State(state) => Self::State(state_from_record(&state)?),
            other => return Self::from_watch_record(other),
        })
    }

    /// Decodes the records that belong to a watch.
    fn from_watch_record(record: server_message_record::Kind) -> Option<Self> {
        use server_message_record::Kind as Record;
        Some(match record {
            Record::Events(batch) => {
                let zxid = Zxid::new(batch.zxid);
                let events =
                    decode_delimited(batch.events, |event| event_from_record(event, zxid))?;
                if let Some(base) = batch.base_zxid {
                    let [event] = <[Event; 1]>::try_from(events).ok()?;
                    Self::EditedEvent { base: Zxid::new(base), event: Box::new(event) }
                } else if batch.more {
                    Self::FirstEvents { zxid, events: events.into() }
                } else {
                    Self::Events { zxid, events: events.into() }
                }
            }
            Record::Progress(zxid) => Self::Progress(Zxid::new(zxid)),
            Record::Access(access) => Self::Access(match access {
                codes::ACCESS_GRANTED => Access::Granted,
                codes::ACCESS_DENIED => Access::Denied,
                codes::ACCESS_OUTDATED => Access::Outdated,
                codes::ACCESS_SHRUNK => Access::Shrunk,
                _ => return None,
            }),
            Record::WatchEnded(ended) => Self::WatchEnded(match ended.cause {
                codes::WATCH_COMPACTED => {
                    WatchEnd::Compacted { resume_at: Zxid::new(ended.resume_at) }
                }
                codes::WATCH_FIRED => WatchEnd::Fired,
                codes::WATCH_DETACHED => WatchEnd::Detached,
                codes::WATCH_NODE_ENDED => WatchEnd::NodeEnded,
                _ => return None,
            }),
            Record::Armed(armed) => Self::Armed {
                zxid: Zxid::new(armed.zxid),
                lineage: lineage_from_bytes(&armed.lineage)?,
            },
            Record::Content(content) => Self::Content {
                zxid: Zxid::new(content.zxid),
                nodes: decode_delimited(content.nodes, |entry: proto::ZnodeEntryRecord| {
                    Some(ZnodeEntry {
                        path: path_from_bytes(&entry.path)?,
                        content: content_from_record(entry.node?)?,
                    })
                })?,
                last: content.last,
            },
            _ => return None,
        })
    }
}

fn state_to_record(state: &MemberState) -> proto::MemberState {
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

fn state_from_record(record: &proto::MemberState) -> Option<MemberState> {
    let addresses = std::str::from_utf8(&record.addresses).ok()?;
    let refusal = if record.refusal.is_empty() {
        None
    } else {
        Some(String::from_utf8_lossy(&record.refusal).into_owned())
    };
    Some(MemberState {
        zxid: Zxid::new(record.zxid),
        lineage: lineage_from_bytes(&record.lineage)?,
        has_leader: record.led,
        version: record.version,
        addresses: addresses.lines().map(str::to_owned).collect(),
        voters: usize::try_from(record.voters).ok()?,
        // The field is empty if the member does not report its cluster.
        cluster: record.cluster[..].try_into().ok().map(ClusterId::from_bytes),
        predecessors: Lineage::decode_list(&record.predecessors)?,
        inherited: record.inherited,
        refusal,
    })
}

/// Encodes a reply. A result of the state machine has the same record as in a snapshot.
fn reply(
    zxid: Zxid,
    result: &Result<Option<Outcome>, RequestError>,
) -> server_message_record::Kind {
    use server_message_record::Kind as Record;
    match result {
        Ok(None) => Record::Changed(zxid.as_u64()),
        Ok(Some(outcome)) => {
            Record::Reply(reply_to_record(&Reply { zxid, result: Ok(outcome.clone()) }))
        }
        Err(RequestError::Op(error)) => {
            Record::Reply(reply_to_record(&Reply { zxid, result: Err(error.clone()) }))
        }
        Err(error) => {
            let zxid = zxid.as_u64();
            Record::Failed(proto::FailureRecord { zxid, ..failed_to_record(error) })
        }
    }
}

/// Encodes a read result. The kinds that are also outcomes of a transaction do not get here,
/// because the member sends them as replies.
fn found_to_record(outcome: &ReadOutcome) -> found_record::Kind {
    use found_record::Kind as Record;
    match outcome {
        ReadOutcome::Quota(found) => Record::Quota(match found {
            Some((quota, usage)) => proto::QuotaFound {
                quota: Some(quota_to_record(quota)),
                nodes: usage.nodes,
                bytes: usage.bytes,
            },
            None => proto::QuotaFound::default(),
        }),
        ReadOutcome::Lease(stat) => Record::Lease(proto::LeaseFound {
            lease: stat.lease.as_u64(),
            session: stat.session.as_u64(),
            ttl_us: as_micros(stat.ttl),
            remaining_us: as_micros(stat.remaining),
            nodes: stat.nodes,
        }),
        ReadOutcome::Owned(page) => {
            let paths: Vec<&str> = page.paths.iter().map(Path::as_str).collect();
            Record::Owned(proto::OwnedFound {
                // No path contains a NUL.
                paths: text_to_bytes(&paths.join("\0")),
                resume: page.resume.as_ref().map(|path| text_to_bytes(path.as_str())),
            })
        }
        ReadOutcome::Descendants { nodes, more } => {
            Record::Descendants(proto::DescendantsFound { nodes: *nodes, more: *more })
        }
        ReadOutcome::Scanned { page, snapshot } => Record::Scan(proto::ScanFound {
            page: Some(page.to_record()),
            snapshot: Some(snapshot_to_record(*snapshot)),
        }),
        // This leaves `Barrier`, the result of a read that returns only its zxid.
        _ => Record::Barrier(true),
    }
}

fn found_from_record(record: found_record::Kind) -> Option<ReadOutcome> {
    use found_record::Kind as Record;
    Some(match record {
        Record::Quota(found) => ReadOutcome::Quota(found.quota.map(|quota| {
            (quota_from_record(&quota), Usage { nodes: found.nodes, bytes: found.bytes })
        })),
        Record::Lease(found) => ReadOutcome::Lease(LeaseStat {
            lease: LeaseId::new(found.lease)?,
            session: SessionId::new(found.session)?,
            ttl: Duration::from_micros(found.ttl_us),
            remaining: Duration::from_micros(found.remaining_us),
            nodes: found.nodes,
        }),
        Record::Owned(page) => {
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
        Record::Descendants(count) => {
            ReadOutcome::Descendants { nodes: count.nodes, more: count.more }
        }
        Record::Scan(scan) => ReadOutcome::Scanned {
            page: ScanPage::from_record(scan.page?)?,
            snapshot: snapshot_from_record(&scan.snapshot?)?,
        },
        Record::Barrier(_) => ReadOutcome::Barrier,
    })
}

fn event_to_record(event: &Event) -> proto::EventRecord {
    proto::EventRecord {
        kind: kind_code(event.kind),
        path: text_to_bytes(event.path.as_str()),
        czxid: event.czxid.as_u64(),
        before: event.before.as_deref().map(content_to_record),
        after: event.after.as_deref().map(content_to_record),
    }
}

fn event_from_record(record: proto::EventRecord, zxid: Zxid) -> Option<Event> {
    Some(Event {
        zxid,
        kind: kind_from_code(record.kind)?,
        path: path_from_bytes(&record.path)?,
        czxid: Zxid::new(record.czxid),
        before: match record.before {
            Some(before) => Some(Box::new(content_from_record(before)?)),
            None => None,
        },
        after: match record.after {
            Some(after) => Some(Box::new(content_from_record(after)?)),
            None => None,
        },
        // The ACLs are not sent. Only the member needs them, to decide which watches may see the
        // event.
        acl: None,
        acl_above: None,
    })
}

fn content_to_record(content: &Content) -> proto::NodeOutcome {
    proto::NodeOutcome { data: content.data.clone(), stat: Some(stat_to_record(&content.stat)) }
}

fn content_from_record(record: proto::NodeOutcome) -> Option<Content> {
    // Copy the data, because a slice would keep the whole frame allocated.
    let data = Bytes::copy_from_slice(&record.data);
    Some(Content { data, stat: stat_from_record(&record.stat?)? })
}

/// Encodes a list of records, each with its length.
fn delimited<T: prost::Message>(records: impl Iterator<Item = T>) -> Bytes {
    let mut bytes = BytesMut::new();
    for record in records {
        put_delimited(&mut bytes, &record);
    }
    bytes.freeze()
}

/// Decodes the output of [`delimited`], and converts each record with `read`.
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

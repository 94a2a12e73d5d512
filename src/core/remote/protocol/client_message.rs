//! Messages from a client to a member, and their conversion to and from a `ClientMessageRecord`.
//!
//! A function that decodes a protobuf message returns `None` if it is invalid. The member then
//! closes the connection.
//!
//! The protobuf messages are generated from `proto/quorate.proto`, where a name that ends in `Ask`
//! is that of a request. An `Inquiry` is an admin request. A message without content is encoded as
//! a `bool` whose value is ignored. The plain numbers for consistencies, filters and details are
//! those of that file, and never change.

use std::{num::NonZeroU32, time::Duration};

use bytes::{BufMut, Bytes};
use prost::Message as _;

use super::{FrameItems, ProtocolError, codes};
use crate::{
    base::{
        id::{LeaseId, Lineage, NodeId, Secret, SessionId, Zxid},
        item::put_delimited,
        op::{Detail, EventKind, Filter, Identities, List, Op, Step, Txn, VoterList},
        path::Path,
        proto::{self, client_message_record, op_record, read_ask},
        release::Release,
        time::as_micros,
    },
    core::{
        command::{
            list_from_proto, list_to_proto, step_from_proto, step_to_proto, txn_from_proto,
            txn_to_proto,
        },
        remote::Password,
        request::{
            AdminRequest, Caller, Claim, ClientLoad, Consistency, Read, ReadOp, Request, Seq, Watch,
        },
    },
};

/// A request from a client, with a number that the client chose.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ClientMessage {
    /// The number that the response carries. It also identifies a watch or a keep-alive, unless the
    /// message is [unnumbered](Self::unnumbered).
    pub(crate) number: u64,
    pub(crate) what: ClientPayload,
}

/// The content of a request. It has no caller, because the connection determines the identities.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ClientPayload {
    /// A write, a keep-alive, or a request about a session or the membership.
    Request(Request),
    Read(Read),
    Watch {
        watch: Watch,
        /// Whether to send the existing znodes before the first event.
        content: bool,
        /// Whether the member may send only the lines that have changed since the previous event,
        /// in place of the whole data.
        takes_edits: bool,
        /// Whether the member is to report what ACLs hide from the watch. Every follower asks for
        /// that.
        takes_reports: bool,
    },
    /// Asks the member to check that the znode of a claim still exists, and to report its removal
    /// until [`Unwatch`](Self::Unwatch).
    Claim(Claim),
    /// Allows the member to send data until its frames on this connection have this many bytes in
    /// all. Has no response.
    ReceiveWindowEnd(u64),
    /// The receive window of a client whose release precedes the floor. Has no effect, so the
    /// member refuses the client's first request.
    OutdatedWindow,
    /// Makes the later keep-alives of a session ask for a TTL below the cluster's minimum. Has no
    /// response.
    Shorten {
        session: SessionId,
        epoch: u64,
        ttl: Duration,
    },
    /// Releases the snapshot with this zxid, which the member keeps for the later pages of a scan.
    /// Has no response.
    EndScan(Zxid),
    /// Allows the watch to deliver this many more events.
    Credit(u32),
    /// Requests a progress notification from the watch.
    Progress,
    /// Cancels the watch, or stops tracking the claim.
    Unwatch,
    /// Authenticates with ZooKeeper's `digest` scheme. Has no response.
    Login {
        user: String,
        password: Password,
    },
    /// Names the client in the reports of the load. Has no response.
    Name(String),
    /// Requests the next chunk of a watch's initial content or of an administrative response.
    More,
    /// An administrative request.
    Admin(AdminRequest),
}

impl ClientMessage {
    /// Creates a message that concerns the whole connection, and has no response.
    pub(crate) fn unnumbered(what: ClientPayload) -> Self {
        Self { number: 0, what }
    }

    /// Appends this message to a frame.
    pub(crate) fn put(&self, out: &mut impl BufMut) {
        let kind = Some(self.what.to_proto());
        // The receive window precedes the first request of a connection, so the member decides
        // from this whether to serve the client.
        let is_window = matches!(self.what, ClientPayload::ReceiveWindowEnd(_));
        let release = if is_window { Release::OWN.to_u32() } else { 0 };
        put_delimited(out, &proto::ClientMessageRecord { number: self.number, release, kind });
    }

    /// Decodes the messages in a frame.
    pub(crate) fn all(frame: Bytes) -> FrameItems<Self> {
        FrameItems { rest: frame, read: Self::decode_next }
    }

    /// Decodes the first message of `bytes`, and advances past it.
    fn decode_next(bytes: &mut Bytes) -> Result<Self, ProtocolError> {
        let proto = proto::ClientMessageRecord::decode_length_delimited(bytes);
        let proto = proto.map_err(|_| ProtocolError("request"))?;
        let what = match proto.kind.and_then(ClientPayload::from_proto) {
            Some(ClientPayload::ReceiveWindowEnd(_))
                if Release::from_field(proto.release) < Release::FLOOR =>
            {
                ClientPayload::OutdatedWindow
            }
            what => what.ok_or(ProtocolError("request"))?,
        };
        Ok(Self { number: proto.number, what })
    }
}

impl ClientPayload {
    fn to_proto(&self) -> client_message_record::Kind {
        use client_message_record::Kind as Proto;
        match self {
            Self::Request(request) => request_to_proto(request),
            Self::Read(read) => Proto::Read(read_to_proto(read)),
            Self::Watch { watch, content, takes_edits, takes_reports } => {
                Proto::Watch(proto::WatchAsk {
                    content: *content,
                    // Without this, a member of release 0.10 would refuse the client.
                    in_parts: true,
                    takes_edits: *takes_edits,
                    takes_reports: *takes_reports,
                    ..watch_to_proto(watch)
                })
            }
            Self::Claim(claim) => Proto::Claim(proto::ClaimAsk {
                session: claim.session.as_u64(),
                path: text_to_bytes(claim.path.as_str()),
                as_of: claim.as_of.as_u64(),
            }),
            Self::ReceiveWindowEnd(bytes) => Proto::WindowEnd(*bytes),
            Self::OutdatedWindow => Proto::WindowEnd(0),
            // This reuses the protobuf message of a keep-alive, which has the same fields.
            Self::Shorten { session, epoch, ttl } => Proto::Shorten(proto::KeepAlive {
                session: session.as_u64(),
                epoch: *epoch,
                short_ttl_us: as_micros(*ttl),
                ..proto::KeepAlive::default()
            }),
            Self::EndScan(zxid) => Proto::EndScan(zxid.as_u64()),
            Self::Credit(events) => Proto::Credit((*events).into()),
            Self::Progress => Proto::Progress(true),
            Self::Unwatch => Proto::Unwatch(true),
            Self::Login { user, password } => Proto::Login(proto::LoginAsk {
                user: text_to_bytes(user),
                password: text_to_bytes(password.expose()),
            }),
            Self::Name(name) => Proto::Name(name.clone()),
            Self::More => Proto::More(true),
            Self::Admin(AdminRequest::Status) => Proto::Inquiry(codes::ADMIN_STATUS),
            Self::Admin(AdminRequest::Image) => Proto::Inquiry(codes::ADMIN_IMAGE),
            Self::Admin(AdminRequest::Loads) => Proto::Inquiry(codes::ADMIN_LOADS),
            Self::Admin(AdminRequest::TransferLeader(to)) => {
                member_record(*to, codes::TRANSFER_LEADER)
            }
        }
    }

    fn from_proto(proto: client_message_record::Kind) -> Option<Self> {
        use client_message_record::Kind as Proto;
        Some(match proto {
            Proto::Read(proto) => Self::Read(read_from_proto(proto)?),
            Proto::Watch(proto) => {
                let proto::WatchAsk { content, takes_edits, takes_reports, .. } = proto;
                Self::Watch { watch: watch_from_proto(proto)?, content, takes_edits, takes_reports }
            }
            Proto::Claim(proto) => Self::Claim(Claim {
                session: SessionId::new(proto.session)?,
                path: path_from_bytes(&proto.path)?,
                as_of: Zxid::new(proto.as_of),
            }),
            Proto::WindowEnd(bytes) => Self::ReceiveWindowEnd(bytes),
            Proto::Shorten(proto) => Self::Shorten {
                session: SessionId::new(proto.session)?,
                epoch: proto.epoch,
                ttl: Duration::from_micros(proto.short_ttl_us),
            },
            Proto::EndScan(zxid) => Self::EndScan(Zxid::new(zxid)),
            Proto::Credit(events) => Self::Credit(u32::try_from(events).ok()?),
            Proto::Progress(_) => Self::Progress,
            Proto::Unwatch(_) => Self::Unwatch,
            Proto::Login(login) => Self::Login {
                user: String::from_utf8(login.user.to_vec()).ok()?,
                password: Password::new(String::from_utf8(login.password.to_vec()).ok()?),
            },
            Proto::Name(name) if name.len() > ClientLoad::NAME_BYTES_MAX => return None,
            Proto::Name(name) => Self::Name(name),
            Proto::More(_) => Self::More,
            Proto::Inquiry(codes::ADMIN_STATUS) => Self::Admin(AdminRequest::Status),
            Proto::Inquiry(codes::ADMIN_IMAGE) => Self::Admin(AdminRequest::Image),
            Proto::Inquiry(codes::ADMIN_LOADS) => Self::Admin(AdminRequest::Loads),
            Proto::Member(proto::MemberAsk { node, change: codes::TRANSFER_LEADER }) => {
                Self::Admin(AdminRequest::TransferLeader(NodeId::new(node)?))
            }
            request => Self::Request(request_from_proto(request)?),
        })
    }
}

fn request_to_proto(request: &Request) -> client_message_record::Kind {
    use client_message_record::Kind as Proto;
    match request {
        Request::SessionTxn { seq, txn } => Proto::SessionTxn(proto::SessionTxn {
            session: seq.session.as_u64(),
            epoch: seq.epoch,
            seq: seq.seq,
            acked: seq.acked,
            txn: Some(request_txn_to_proto(txn)),
        }),
        Request::Txn { txn, .. } => Proto::Txn(request_txn_to_proto(txn)),
        Request::CloseSession { seq } => Proto::Close(proto::CloseSession {
            session: seq.session.as_u64(),
            epoch: seq.epoch,
            seq: seq.seq,
        }),
        Request::OpenSession { secret, ttl, .. } => Proto::Open(proto::OpenAsk {
            secret: secret_to_bytes(*secret),
            ttl_us: as_micros(*ttl),
        }),
        Request::Attach { session, secret, epoch, .. } => Proto::Attach(proto::AttachAsk {
            session: session.as_u64(),
            secret: secret_to_bytes(*secret),
            epoch: *epoch,
        }),
        Request::KeepAlive { session, epoch, acked } => Proto::KeepAlive(proto::KeepAlive {
            session: session.as_u64(),
            epoch: *epoch,
            acked: *acked,
            ..proto::KeepAlive::default()
        }),
        Request::KeepLeaseAlive { session, epoch, lease } => Proto::KeepAlive(proto::KeepAlive {
            session: session.as_u64(),
            epoch: *epoch,
            lease: lease.as_u64(),
            ..proto::KeepAlive::default()
        }),
        Request::AddLearner(id) => member_record(*id, codes::ADD_LEARNER),
        Request::Promote(id) => member_record(*id, codes::PROMOTE),
        Request::Remove(id) => member_record(*id, codes::REMOVE),
        Request::ForceRemove(id) => member_record(*id, codes::FORCE_REMOVE),
        Request::FinishUpgrade => Proto::FinishUpgrade(true),
        Request::SetVoterList(list) => Proto::SetVoterList(list.to_proto()),
        // These are never sent, because `Link` refuses them. The default protobuf message has the
        // change code 0, which a member would reject as malformed.
        Request::SetLimits(_) | Request::Demote(_) => Proto::Member(Default::default()),
    }
}

fn request_txn_to_proto(txn: &Txn) -> proto::TxnRecord {
    let is_of_application = txn.is_of_application();
    proto::TxnRecord { is_of_application, has_sets_of_recipe: false, ..txn_to_proto(txn) }
}

fn request_txn_from_proto(proto: proto::TxnRecord) -> Option<Txn> {
    let is_of_application = proto.is_of_application;
    // Only a member can tell whether the rules in force allow these flags.
    let txn =
        txn_from_proto(Some(proto::TxnRecord { ephemeral_steps: Vec::new(), ..proto })).ok()?;
    Some(if is_of_application { txn } else { txn.for_recipe() })
}

fn request_from_proto(proto: client_message_record::Kind) -> Option<Request> {
    use client_message_record::Kind as Proto;
    // The member replaces these with the identities of the connection.
    let identities = Identities::none();
    Some(match proto {
        Proto::SessionTxn(request) => Request::SessionTxn {
            seq: seq(request.session, request.epoch, request.seq, request.acked)?,
            txn: request_txn_from_proto(request.txn?)?,
        },
        Proto::Txn(txn) => Request::Txn { identities, txn: request_txn_from_proto(txn)? },
        Proto::Close(close) => {
            // A close acknowledges no replies, because it discards all of them.
            Request::CloseSession { seq: seq(close.session, close.epoch, close.seq, 0)? }
        }
        Proto::Open(open) => Request::OpenSession {
            secret: secret_from_bytes(&open.secret)?,
            ttl: Duration::from_micros(open.ttl_us),
            identities,
        },
        Proto::Attach(attach) => Request::Attach {
            session: SessionId::new(attach.session)?,
            secret: secret_from_bytes(&attach.secret)?,
            epoch: attach.epoch,
            identities,
        },
        Proto::KeepAlive(keep_alive) => {
            let session = SessionId::new(keep_alive.session)?;
            let epoch = keep_alive.epoch;
            let acked = keep_alive.acked;
            // No lease has the id 0, so that stands for the session itself.
            match keep_alive.lease {
                0 => Request::KeepAlive { session, epoch, acked },
                lease => Request::KeepLeaseAlive { session, epoch, lease: LeaseId::new(lease)? },
            }
        }
        Proto::Member(member) => {
            let id = NodeId::new(member.node)?;
            match member.change {
                codes::ADD_LEARNER => Request::AddLearner(id),
                codes::PROMOTE => Request::Promote(id),
                codes::REMOVE => Request::Remove(id),
                codes::FORCE_REMOVE => Request::ForceRemove(id),
                _ => return None,
            }
        }
        Proto::FinishUpgrade(_) => Request::FinishUpgrade,
        Proto::SetVoterList(list) => Request::SetVoterList(VoterList::from_proto(list)?.into()),
        _ => return None,
    })
}

fn read_to_proto(read: &Read) -> proto::ReadAsk {
    use read_ask::Op as Proto;
    let (consistency, zxid) = match read.consistency {
        Consistency::Local => (0, 0),
        Consistency::AtLeast(zxid) => (1, zxid.as_u64()),
        Consistency::Linearizable => (2, 0),
    };
    let op = match read.op.clone() {
        ReadOp::Get(path) => tree_read(Op::Get { path }),
        ReadOp::Exists(path) => tree_read(Op::Exists { path }),
        ReadOp::List(list) => tree_read(Op::List(list)),
        ReadOp::GetAcl(path) => tree_read(Op::GetAcl { path }),
        ReadOp::Quota(path) => Proto::Quota(text_to_bytes(path.as_str())),
        ReadOp::Lease(lease) => Proto::Lease(lease.as_u64()),
        ReadOp::Owned { lease, after } => Proto::Owned(proto::OwnedAsk {
            lease: lease.as_u64(),
            after: after.map(|path| text_to_bytes(path.as_str())),
        }),
        ReadOp::Descendants { path, max } => {
            Proto::Descendants(proto::DescendantsAsk { path: text_to_bytes(path.as_str()), max })
        }
        ReadOp::Scan { list, snapshot } => Proto::Scan(proto::ScanAsk {
            list: Some(list_to_proto(&list)),
            snapshot: snapshot.map(snapshot_to_proto),
            with_acl: list.with_acl,
            selects_itself: list.selects_itself,
            fill_blocks: list.fill_blocks.into(),
        }),
        // `View` is listed only to make the match complete. A view cannot leave the member's
        // process, so `Link` refuses that read.
        ReadOp::View | ReadOp::Barrier => Proto::Barrier(true),
    };
    // A waiter for a lock names its own znode, so that the member can leave out the parts of the
    // lock's queue that this waiter does not need.
    let contender = read.op.list().and_then(|list| list.range.contender()).map(text_to_bytes);
    proto::ReadAsk {
        session: session_number(&read.caller),
        consistency,
        zxid,
        contender,
        op: Some(op),
    }
}

/// Encodes a read that is also an operation of a transaction.
fn tree_read(op: Op) -> read_ask::Op {
    read_ask::Op::Tree(proto::OpRecord { kind: Some(step_to_proto(&Step::from(op))) })
}

fn read_from_proto(proto: proto::ReadAsk) -> Option<Read> {
    use op_record::Kind as Tree;
    use read_ask::Op as Proto;
    let op = match proto.op? {
        Proto::Tree(proto::OpRecord {
            kind: Some(kind @ (Tree::Get(_) | Tree::Exists(_) | Tree::List(_) | Tree::GetAcl(_))),
        }) => match step_from_proto(kind).ok()?.op {
            Op::Get { path } => ReadOp::Get(path),
            Op::Exists { path } => ReadOp::Exists(path),
            Op::List(list) => ReadOp::List(match &proto.contender {
                Some(name) if name.len() > Path::BYTES_MAX => return None,
                Some(name) => list.for_contender(std::str::from_utf8(name).ok()?),
                None => list,
            }),
            Op::GetAcl { path } => ReadOp::GetAcl(path),
            _ => return None,
        },
        Proto::Tree(_) => return None,
        Proto::Quota(path) => ReadOp::Quota(path_from_bytes(&path)?),
        Proto::Lease(lease) => ReadOp::Lease(LeaseId::new(lease)?),
        Proto::Owned(owned) => ReadOp::Owned {
            lease: LeaseId::new(owned.lease)?,
            after: match owned.after {
                Some(after) => Some(path_from_bytes(&after)?),
                None => None,
            },
        },
        Proto::Descendants(descendants) => {
            ReadOp::Descendants { path: path_from_bytes(&descendants.path)?, max: descendants.max }
        }
        Proto::Scan(scan) => ReadOp::Scan {
            list: Box::new(List {
                with_acl: scan.with_acl,
                selects_itself: scan.selects_itself,
                fill_blocks: scan.fill_blocks.try_into().ok()?,
                ..list_from_proto(scan.list?).ok()?
            }),
            snapshot: match scan.snapshot {
                Some(snapshot) => Some(snapshot_from_proto(&snapshot)?),
                None => None,
            },
        },
        Proto::Barrier(_) => ReadOp::Barrier,
    };
    let consistency = match proto.consistency {
        0 => Consistency::Local,
        1 => Consistency::AtLeast(Zxid::new(proto.zxid)),
        2 => Consistency::Linearizable,
        _ => return None,
    };
    Some(Read { caller: caller(proto.session)?, op, consistency })
}

fn watch_to_proto(watch: &Watch) -> proto::WatchAsk {
    let (filter, path) = match &watch.filter {
        Filter::Node(path) => (0, path),
        Filter::Children(path) => (1, path),
        Filter::Subtree(path) => (2, path),
    };
    proto::WatchAsk {
        session: session_number(&watch.caller),
        filter,
        path: text_to_bytes(path.as_str()),
        // Each kind is one bit, beginning with the lowest for code 1.
        kinds: watch.kinds.iter().fold(0, |kinds, kind| kinds | 1 << (kind_code(*kind) - 1)),
        detail: match watch.detail {
            Detail::Path => 0,
            Detail::After => 1,
            Detail::BeforeAndAfter => 2,
        },
        once: watch.once,
        progress_ticks: watch.progress_ticks.map_or(0, NonZeroU32::get),
        from: watch.from.map(Zxid::as_u64),
        lineage: match watch.lineage {
            Some(lineage) => Bytes::copy_from_slice(lineage.as_bytes()),
            None => Bytes::new(),
        },
        credit: watch.credit,
        ..proto::WatchAsk::default()
    }
}

fn watch_from_proto(proto: proto::WatchAsk) -> Option<Watch> {
    let path = path_from_bytes(&proto.path)?;
    let filter = match proto.filter {
        0 => Filter::Node(path),
        1 => Filter::Children(path),
        2 => Filter::Subtree(path),
        _ => return None,
    };
    // The bits of `proto.kinds` stand for the four codes of `kind_code`.
    let kinds = (1..=4).filter(|code| proto.kinds & 1 << (code - 1) != 0);
    Some(Watch {
        caller: caller(proto.session)?,
        kinds: kinds.filter_map(kind_from_code).collect(),
        detail: match proto.detail {
            0 => Detail::Path,
            1 => Detail::After,
            2 => Detail::BeforeAndAfter,
            _ => return None,
        },
        once: proto.once,
        progress_ticks: NonZeroU32::new(proto.progress_ticks),
        from: proto.from.map(Zxid::new),
        lineage: if proto.lineage.is_empty() {
            None
        } else {
            Some(lineage_from_bytes(&proto.lineage)?)
        },
        ..Watch::of(filter, proto.credit)
    })
}

/// Encodes a membership change or a leadership transfer. `change` is the wire code of its kind.
fn member_record(id: NodeId, change: u32) -> client_message_record::Kind {
    client_message_record::Kind::Member(proto::MemberAsk { node: id.as_u64(), change })
}

fn seq(session: u64, epoch: u64, seq: u64, acked: u64) -> Option<Seq> {
    Some(Seq { session: SessionId::new(session)?, epoch, seq, acked })
}

/// Encodes a caller as its session, or as 0 if it has none.
fn session_number(caller: &Caller) -> u64 {
    caller.session().map_or(0, SessionId::as_u64)
}

/// Reverses [`session_number`]. The member adds the connection's identities to a plain caller.
fn caller(session: u64) -> Option<Caller> {
    match session {
        0 => Some(Caller::world()),
        session => SessionId::new(session).map(Caller::Session),
    }
}

fn secret_to_bytes(secret: Secret) -> Bytes {
    Bytes::copy_from_slice(&secret.to_bytes())
}

fn secret_from_bytes(bytes: &[u8]) -> Option<Secret> {
    bytes.try_into().ok().map(Secret::from_bytes)
}

pub(super) fn lineage_from_bytes(bytes: &[u8]) -> Option<Lineage> {
    bytes.try_into().ok().map(Lineage::from_bytes)
}

/// Encodes the identity of the snapshot that a scan reads.
pub(super) fn snapshot_to_proto((lineage, zxid): (Lineage, Zxid)) -> proto::ScanSnapshot {
    proto::ScanSnapshot { lineage: Bytes::copy_from_slice(lineage.as_bytes()), zxid: zxid.as_u64() }
}

pub(super) fn snapshot_from_proto(proto: &proto::ScanSnapshot) -> Option<(Lineage, Zxid)> {
    Some((lineage_from_bytes(&proto.lineage)?, Zxid::new(proto.zxid)))
}

/// Returns the number that stands for `kind` in events and in the filters of watches.
pub(super) fn kind_code(kind: EventKind) -> u32 {
    match kind {
        EventKind::Created => 1,
        EventKind::DataChanged => 2,
        EventKind::Deleted => 3,
        EventKind::AclChanged => 4,
    }
}

pub(super) fn kind_from_code(code: u32) -> Option<EventKind> {
    Some(match code {
        1 => EventKind::Created,
        2 => EventKind::DataChanged,
        3 => EventKind::Deleted,
        4 => EventKind::AclChanged,
        _ => return None,
    })
}

pub(super) fn text_to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn path_from_bytes(bytes: &[u8]) -> Option<Path> {
    Path::from_bytes(bytes).ok()
}

//! Tests that every protocol message round-trips, and that invalid input is rejected.
//!
//! An *ask* is a message from a client, and a *tell* one from a member. The file `version_6.txt`
//! has one line for each, with that word and its encoding in hexadecimal. The values
//! in the samples are arbitrary, but that file pins them and their order.

use std::{collections::BTreeSet, num::NonZeroU32, time::Duration};

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use super::*;
use crate::{
    NodeId, Path, Zxid,
    base::{
        id::{LeaseId, Lineage, Secret, SessionId},
        op::{
            Acl, Check, Child, ChildRange, Content, CreateMode, Detail, Event, EventKind, Filter,
            Guard, Identities, LeaseStat, LimitName, List, Op, OpError, Outcome, Owned, Page,
            Quota, Rights, Stat, Txn, Usage,
        },
        proto,
        release::Release,
    },
    core::request::{
        Access, AdminRequest, Attachment, Caller, Claim, ClaimStatus, Consistency, Detach,
        MembershipError, Read, ReadOp, ReadOutcome, Request, RequestError, Seq, SubmitError,
        Unknown, Watch, WatchEnd,
    },
};

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

fn session() -> SessionId {
    SessionId::new(7).expect("not 0")
}

fn lease() -> LeaseId {
    LeaseId::new(9).expect("not 0")
}

fn node() -> NodeId {
    NodeId::new(3).expect("not 0")
}

fn requests() -> Vec<Request> {
    // Large epochs, here and below, check that the encoding keeps all 64 bits.
    let seq = Seq { session: session(), epoch: 5 << 32 | 1, seq: 8, acked: 6 };
    let acl = Some(Acl::creator());
    let create = |mode| Op::Create { path: path("/a").into(), data: "x".into(), mode, acl: None };
    let txn = Txn::all([
        Op::Create { path: path("/a").into(), data: "".into(), mode: CreateMode::Ephemeral, acl },
        Op::List(List::of(path("/b")).with_data()),
    ]);
    let txn = txn.guard(Guard { path: path("/c"), check: Check::Version(3) });
    let identities = Identities::none();
    vec![
        Request::SessionTxn { seq, txn: txn.clone() },
        Request::SessionTxn { seq, txn: create(CreateMode::Leased(lease())).into() },
        Request::Txn { identities: identities.clone(), txn },
        Request::CloseSession { seq: Seq { acked: 0, ..seq } },
        Request::OpenSession {
            secret: Secret::from_bytes([3; 16]),
            ttl: Duration::from_micros(1_234_567),
            identities: identities.clone(),
        },
        Request::Attach {
            session: session(),
            secret: Secret::from_bytes([4; 16]),
            epoch: u64::MAX,
            identities,
        },
        Request::KeepAlive { session: session(), epoch: 4, acked: 2 },
        Request::KeepLeaseAlive { session: session(), epoch: 4, lease: lease() },
        Request::AddLearner(node()),
        Request::Promote(node()),
        Request::Remove(node()),
        Request::ForceRemove(node()),
        Request::FinishUpgrade,
    ]
}

fn reads() -> Vec<Read> {
    let ops = [
        ReadOp::Get(path("/a")),
        ReadOp::Exists(path("/a")),
        ReadOp::List(List::of(path("/a")).after("b").prefix("c").limit(3).with_stat()),
        ReadOp::GetAcl(path("/")),
        ReadOp::Quota(path("/a")),
        ReadOp::Lease(lease()),
        ReadOp::Owned { lease: lease(), after: Some(path("/a")) },
        ReadOp::Owned { lease: lease(), after: None },
        ReadOp::Descendants { path: path("/a"), max: 9 },
        ReadOp::Barrier,
    ];
    // Each operation is sampled three times, with the consistencies in `all`. Each consistency is
    // paired with the entry of `callers` that has the same index.
    let all = [Consistency::Local, Consistency::AtLeast(Zxid::new(7)), Consistency::Linearizable];
    let callers = [Caller::world(), Caller::Session(session()), Caller::world()];
    let read = |op: &ReadOp| {
        let each = all.into_iter().zip(callers.clone());
        each.map(|(consistency, caller)| Read { caller, op: op.clone(), consistency })
            .collect::<Vec<_>>()
    };
    ops.iter().flat_map(read).collect()
}

/// Returns a sample of each client message.
pub(crate) fn asks() -> Vec<ClientPayload> {
    let watch = |filter| Watch {
        caller: Caller::Session(session()),
        kinds: vec![EventKind::Created, EventKind::AclChanged],
        detail: Detail::BeforeAndAfter,
        once: true,
        progress_ticks: NonZeroU32::new(5),
        from: Some(Zxid::ZERO),
        lineage: Some(Lineage::from_bytes([1; 16])),
        ..Watch::of(filter, 12)
    };
    let mut asks: Vec<ClientPayload> = requests().into_iter().map(ClientPayload::Request).collect();
    asks.extend(reads().into_iter().map(ClientPayload::Read));
    asks.extend([
        ClientPayload::Watch {
            watch: watch(Filter::Node(path("/a"))),
            content: true,
            takes_edits: false,
            takes_reports: true,
        },
        ClientPayload::Watch {
            watch: watch(Filter::Children(path("/"))),
            content: false,
            takes_edits: false,
            takes_reports: false,
        },
        ClientPayload::Watch {
            watch: Watch::of(Filter::Subtree(path("/a")), u32::MAX),
            content: true,
            takes_edits: false,
            takes_reports: true,
        },
        ClientPayload::Credit(u32::MAX),
        ClientPayload::Progress,
        ClientPayload::Unwatch,
        ClientPayload::More,
        ClientPayload::Admin(AdminRequest::Status),
        ClientPayload::Admin(AdminRequest::Image),
        ClientPayload::Login {
            user: "ann".into(),
            password: crate::core::remote::Password::new("pw".into()),
        },
    ]);
    asks.extend(range_asks());
    asks.extend(session_asks());
    asks
}

/// Returns the requests for ranges of children, and for znodes that may be absent.
fn range_asks() -> [ClientPayload; 2] {
    let list = List::of(path("/a")).start("b").end("c").recursive().with_count();
    let txn = Txn::all([
        Op::GetIfPresent { path: path("/a") },
        Op::PutLeased { path: path("/a"), data: "x".into(), lease: Some(lease()) },
        Op::DeleteRange(ChildRange::of(path("/a")).prefix("b").start("c").end("d").limit(3)),
    ]);
    let check = Check::AbsentOr(Box::new(Check::Version(3)));
    let txn = txn.guard(Guard { path: path("/c"), check });
    let op = ReadOp::Scan { list: Box::new(list), snapshot: Some(snapshot()) };
    [
        ClientPayload::Request(Request::Txn { identities: Identities::none(), txn }),
        ClientPayload::Read(Read { caller: Caller::world(), op, consistency: Consistency::Local }),
    ]
}

/// Returns the messages for TTLs, claims, followers and the state of the connection.
fn session_asks() -> [ClientPayload; 7] {
    let put = Op::PutWithTtl { path: path("/a"), data: "x".into(), ttl: Duration::from_secs(1) };
    let txn = Txn::new(put).guard(Guard { path: path("/c"), check: Check::Unwritten });
    let watch = Watch::of(Filter::Node(path("/a")), 1);
    [
        ClientPayload::Request(Request::Txn { identities: Identities::none(), txn }),
        ClientPayload::EndScan(Zxid::new(7)),
        ClientPayload::ReceiveWindowEnd(9),
        ClientPayload::Shorten { session: session(), epoch: 1, ttl: Duration::from_millis(1) },
        ClientPayload::Claim(Claim { session: session(), path: path("/a"), as_of: Zxid::new(6) }),
        ClientPayload::Name("web".to_owned()),
        ClientPayload::Watch { watch, content: true, takes_edits: true, takes_reports: true },
    ]
}

fn snapshot() -> (Lineage, Zxid) {
    (Lineage::from_bytes([2; 16]), Zxid::new(5))
}

fn refusals() -> Vec<SubmitError> {
    let (session, nodes) = (session(), BTreeSet::from([node()]));
    vec![
        SubmitError::NotAttached { session, epoch: 3 },
        SubmitError::NoLease { session, lease: lease() },
        SubmitError::OutOfSequence { expected: 1, actual: 2 },
        SubmitError::Limit { limit: LimitName::TxnBytes, value: 9, max: 8 },
        SubmitError::Overloaded { what: "watches_max", max: 8 },
        SubmitError::RateLimited {
            session,
            what: "operations a second",
            max: 8,
            retry_after: Duration::from_millis(20),
        },
        SubmitError::DiskFull,
        SubmitError::DiskHangs { waited: Duration::from_secs(2) },
        SubmitError::Quarantined,
        SubmitError::NoLeader,
        SubmitError::Membership(MembershipError::NotCaughtUp { node: node(), behind: 4 }),
        SubmitError::Behind { from: Zxid::new(4), applied: Zxid::new(3) },
        SubmitError::Compacted { from: Zxid::new(4), resume_at: Zxid::new(8) },
        SubmitError::NeedsRelease { needed: Release { major: 1, minor: 2 }, held_back_by: nodes },
        SubmitError::Ended("it was stopped".into()),
        SubmitError::Refused { why: "it cannot be".into() },
    ]
}

/// Returns the outcomes of the reads that are answered with `Found` instead of `Reply`.
fn found() -> Vec<ReadOutcome> {
    let quota = Quota { nodes_hard: Some(4), ..Quota::default() };
    let lease_stat = LeaseStat {
        lease: lease(),
        session: session(),
        ttl: Duration::from_secs(9),
        remaining: Duration::from_millis(9),
        nodes: 3,
    };
    vec![
        ReadOutcome::Quota(None),
        ReadOutcome::Quota(Some((quota, Usage { nodes: 1, bytes: 2 }))),
        ReadOutcome::Lease(lease_stat),
        ReadOutcome::Owned(Owned { paths: vec![path("/a"), path("/b")], resume: Some(path("/b")) }),
        ReadOutcome::Owned(Owned { paths: vec![], resume: None }),
        ReadOutcome::Descendants { nodes: 4, more: true },
        ReadOutcome::Barrier,
    ]
}

fn results() -> Vec<Result<Option<Outcome>, RequestError>> {
    let stat = Stat { version: 3, owner: Some(lease()), ..Stat::default() };
    let child = Child { name: "b".into(), stat: Some(stat), data: None, acl: None };
    let page = Page { children: vec![child], resume: Some("b".into()), stat, count: None };
    let no_auth = OpError::NoAuth { path: path("/a"), right: Rights::READ };
    vec![
        Ok(None),
        Ok(Some(Outcome::Created { path: path("/a"), stat })),
        Ok(Some(Outcome::Closed)),
        Ok(Some(Outcome::Node { data: "x".into(), stat })),
        Ok(Some(Outcome::Listed(page))),
        Ok(Some(Outcome::Txn { held: true, results: vec![Outcome::Deleted] })),
        Err(RequestError::Op(no_auth)),
        Err(RequestError::Unknown(Unknown::SnapshotInstalled)),
        Err(RequestError::Unknown(Unknown::ConnectionLost)),
        Err(RequestError::Membership(MembershipError::TooMany(64))),
        Err(RequestError::NoMajorityLeft { silent: BTreeSet::from([node()]) }),
        Err(RequestError::NoLeader),
        Err(RequestError::TimedOut),
    ]
}

/// Returns a sample of each member message.
fn tells() -> Vec<ServerPayload> {
    let stat = Stat { version: 3, owner: Some(lease()), ..Stat::default() };
    let content = Content { data: "x".into(), stat };
    let event = |kind, before: bool| Event {
        zxid: Zxid::new(5),
        kind,
        path: path("/a"),
        czxid: Zxid::new(2),
        before: before.then(|| Box::new(content.clone())),
        after: (!before).then(|| Box::new(content.clone())),
        acl: None,
        acl_above: None,
    };
    let zxid = Zxid::new(5);
    let mut tells: Vec<ServerPayload> =
        results().into_iter().map(|result| ServerPayload::Reply { zxid, result }).collect();
    tells.extend(found().into_iter().map(|outcome| ServerPayload::Found { zxid, outcome }));
    let lineage = Lineage::from_bytes([2; 16]);
    tells.extend(refusals().into_iter().map(ServerPayload::Refused));
    tells.extend(
        [Detach::Closed, Detach::Expired, Detach::Moved, Detach::NodeEnded]
            .map(|cause| ServerPayload::Detached { session: session(), epoch: 3, cause }),
    );
    let ends = [WatchEnd::Fired, WatchEnd::Detached, WatchEnd::NodeEnded];
    tells.extend(ends.map(ServerPayload::WatchEnded));
    tells.extend([
        ServerPayload::Attached(Attachment {
            session: session(),
            epoch: 1 << 40,
            ttl: Duration::from_secs(4),
            until: Duration::ZERO,
            last_seq: 3,
            lineage: Lineage::NONE,
        }),
        ServerPayload::Renewed,
        ServerPayload::LeaseEnded { session: session(), lease: lease() },
        ServerPayload::Events { zxid, events: vec![event(EventKind::Created, false)].into() },
        ServerPayload::Events {
            zxid,
            events: vec![event(EventKind::Deleted, true), event(EventKind::DataChanged, false)]
                .into(),
        },
        ServerPayload::Progress(zxid),
        ServerPayload::Chunk { data: "piece".into(), last: true },
        ServerPayload::WatchEnded(WatchEnd::Compacted { resume_at: zxid }),
        ServerPayload::Armed { zxid, lineage },
        ServerPayload::Content {
            zxid,
            nodes: vec![ZnodeEntry { path: path("/a"), content }],
            last: true,
        },
        ServerPayload::State(MemberState {
            zxid,
            lineage,
            has_leader: true,
            version: 1,
            addresses: vec!["a:1".into(), "[::1]:2".into()],
            ..MemberState::default()
        }),
    ]);
    tells.extend(further_tells());
    tells
}

/// Returns the responses to [`range_asks`] and [`session_asks`].
fn further_tells() -> Vec<ServerPayload> {
    let zxid = Zxid::new(6);
    let page = Page { children: Vec::new(), resume: None, stat: Stat::default(), count: Some(2) };
    let page = crate::core::namespace::ScanPage::encode(&page);
    let deleted = Outcome::DeletedRange { nodes: 3, more: true };
    let mut tells = vec![
        ServerPayload::Found { zxid, outcome: ReadOutcome::Scanned { page, snapshot: snapshot() } },
        ServerPayload::Reply { zxid, result: Ok(Some(deleted)) },
        ServerPayload::Reply { zxid, result: Err(OpError::ScanExpired { zxid }.into()) },
        ServerPayload::FirstEvents { zxid, events: Vec::new().into() },
        ServerPayload::RenewedFor(Duration::from_millis(1)),
    ];
    let statuses = [ClaimStatus::Present, ClaimStatus::Removed, ClaimStatus::Detached];
    tells.extend(statuses.map(ServerPayload::ClaimChecked));
    tells.push(ServerPayload::ClaimRemoved);
    tells.extend([Access::Granted, Access::Denied, Access::Outdated].map(ServerPayload::Access));
    tells
}

#[test]
fn every_message_round_trips() {
    let asks: Vec<ClientMessage> =
        asks().into_iter().zip(1..).map(|(what, number)| ClientMessage { number, what }).collect();
    let mut frame = BytesMut::new();
    for ask in &asks {
        ask.put(&mut frame);
    }
    assert_eq!(ClientMessage::all(frame.freeze()).collect::<Result<Vec<_>, _>>(), Ok(asks));
    let tells: Vec<ServerMessage> =
        tells().into_iter().zip(0..).map(|(what, number)| ServerMessage { number, what }).collect();
    let mut frame = BytesMut::new();
    for tell in &tells {
        tell.put(&mut frame);
    }
    let read: Result<Vec<_>, _> = ServerMessage::all(frame.freeze()).collect();
    let read = read.expect("a member has written it");
    assert_eq!(read.len(), tells.len());
    for (read, tell) in read.iter().zip(&tells) {
        assert_eq!(read, tell);
    }
}

#[test]
fn truncated_messages_are_refused() {
    for what in asks() {
        let mut frame = BytesMut::new();
        // The number is arbitrary. Every proper prefix of the frame must be refused.
        ClientMessage { number: 300, what }.put(&mut frame);
        let frame = frame.freeze();
        for length in 1..frame.len() {
            let read: Result<Vec<_>, _> = ClientMessage::all(frame.slice(..length)).collect();
            assert_eq!(read, Err(ProtocolError("request")));
        }
    }
    // These bytes are a length of 2, and then a message with the number 1 and no payload.
    assert!(ServerMessage::all(Bytes::from_static(b"\x02\x08\x01")).all(|it| it.is_err()));
}

/// Pins the encoding of each message, which later releases must still read and send. Add a line for
/// a new message, and never change an existing one.
#[test]
fn the_messages_of_version_6_are_read_and_written() {
    let recorded = |kind: &'static str| {
        let lines = include_str!("version_6.txt").lines();
        Vec::from_iter(lines.filter_map(|line| line.strip_prefix(kind)).map(from_hex))
    };
    assert_eq!((recorded("ask ").len(), recorded("tell ").len()), (asks().len(), tells().len()));

    for (bytes, mut what) in recorded("ask ").into_iter().zip(asks()) {
        // The file lacks the client's release, and has the transactions of recipes.
        let record = proto::ClientMessageRecord::decode_length_delimited(bytes.clone()).unwrap();
        let record = proto::ClientMessageRecord { release: Release::FLOOR.to_u32(), ..record };
        let ask = ClientMessage::all(record.encode_length_delimited_to_vec().into())
            .next()
            .unwrap()
            .unwrap();
        if let ClientPayload::Request(Request::Txn { txn, .. } | Request::SessionTxn { txn, .. }) =
            &mut what
        {
            *txn = txn.clone().for_recipe();
        }
        assert_eq!(ask.what, what);
        let record = proto::ClientMessageRecord { release: 0, ..record_of(&ask) };
        assert_eq!(record.encode_length_delimited_to_vec(), bytes, "{ask:?}");
    }
    for (bytes, what) in recorded("tell ").into_iter().zip(tells()) {
        let tell = ServerMessage::all(bytes.clone()).next().unwrap().unwrap();
        assert_eq!(tell.what, what);
        let mut frame = BytesMut::new();
        tell.put(&mut frame);
        assert_eq!(frame, bytes, "{tell:?}");
    }
}

#[test]
fn a_client_names_its_release_with_its_receive_window_and_nowhere_else() {
    for what in asks() {
        let is_window = matches!(what, ClientPayload::ReceiveWindowEnd(_));
        let release = record_of(&ClientMessage::unnumbered(what)).release;
        assert_eq!(release, if is_window { Release::OWN.to_u32() } else { 0 });
    }
}

#[test]
fn the_window_of_a_client_before_the_floor_is_recognized() {
    let window = ClientPayload::ReceiveWindowEnd(9);
    for (release, expected) in [
        (0, ClientPayload::OutdatedWindow),
        (Release::V0_9.to_u32(), ClientPayload::OutdatedWindow),
        (Release::FLOOR.to_u32(), window.clone()),
        (u32::MAX, window.clone()),
    ] {
        let sent = record_of(&ClientMessage::unnumbered(window.clone()));
        let bytes = proto::ClientMessageRecord { release, ..sent }.encode_length_delimited_to_vec();
        assert_eq!(ClientMessage::all(bytes.into()).next().unwrap().unwrap().what, expected);
    }
}

#[test]
fn the_name_of_a_client_has_at_most_128_bytes() {
    for (bytes, is_valid) in [(128, true), (129, false)] {
        let mut frame = BytesMut::new();
        ClientMessage { number: 0, what: ClientPayload::Name("x".repeat(bytes)) }.put(&mut frame);
        assert_eq!(ClientMessage::all(frame.freeze()).next().unwrap().is_ok(), is_valid);
    }
}

/// Returns the protobuf message that a client writes for `ask`.
fn record_of(ask: &ClientMessage) -> proto::ClientMessageRecord {
    let mut frame = BytesMut::new();
    ask.put(&mut frame);
    proto::ClientMessageRecord::decode_length_delimited(frame).expect("a client has written it")
}

fn from_hex(hex: &str) -> Bytes {
    let starts = (0..hex.len()).step_by(2);
    starts.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal")).collect()
}

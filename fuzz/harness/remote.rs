//! Fuzzes the protocol between remote clients and members.

use bytes::{Bytes, BytesMut};

use super::readers::{OPS_BYTES, Reader, Reading};
use crate::{
    base::{
        config::TXN_OPS_MAX,
        op::{Identities, Op, Txn},
        path::Path,
    },
    core::{
        remote::{ClientMessage, ClientPayload},
        request::Request,
    },
};

/// The decoder of the frames that a member gets from its clients, for the test that measures
/// allocations. It may allocate `times` bytes for each byte of input, and `beside` bytes in
/// addition, here for the decoded operations of one transaction. `dense` builds the input of a
/// given size with the most elements.
pub(super) const REMOTE: Reader = Reader {
    name: "remote",
    target: "remote",
    times: 4,
    beside: OPS_BYTES,
    seeds,
    read: |data| read(Bytes::copy_from_slice(data)),
    dense: |bytes| vec![read(dense(bytes))],
};

/// Decodes a client's frame as a member does.
fn read(frame: Bytes) -> Reading {
    Reading::new(frame.len(), move || ClientMessage::all(frame).for_each(drop))
}

/// Returns a sample of every message of the protocol.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    // Each line has a name, and a message in hexadecimal.
    let lines = include_str!("../../src/core/remote/protocol/version_6.txt").lines();
    let hex = lines.filter_map(|it| it.split_once(' ')).map(|it| it.1.as_bytes());
    let digit = |it: u8| char::from(it).to_digit(16).unwrap_or(0) as u8;
    hex.map(|it| it.chunks(2).map(|it| digit(it[0]) << 4 | digit(it[1])).collect()).collect()
}

/// Returns a frame of about `bytes` bytes, with a transaction of as many operations as fit. The
/// encoded size of an operation is estimated at 8 bytes.
fn dense(bytes: usize) -> Bytes {
    let ops =
        std::iter::repeat_n(Op::Get { path: Path::root() }, (bytes / 8).min(TXN_OPS_MAX as usize));
    let request = Request::Txn { identities: Identities::none(), txn: Txn::all(ops) };
    let mut frame = BytesMut::new();
    ClientMessage { number: 1, what: ClientPayload::Request(request) }.put(&mut frame);
    frame.freeze()
}

/// Checks that both sides tolerate any input, and that decoded messages round-trip.
#[cfg(any(test, fuzzing))]
pub(super) fn remote(data: &[u8]) {
    use crate::core::{
        namespace::ScanPage,
        remote::{ServerMessage, ServerPayload},
        request::ReadOutcome,
    };
    let frame = Bytes::copy_from_slice(data);
    for ask in ClientMessage::all(frame.clone()).flatten() {
        let mut again = BytesMut::new();
        ask.put(&mut again);
        assert_eq!(ClientMessage::all(again.freeze()).next(), Some(Ok(ask)));
    }
    for tell in ServerMessage::all(frame.clone()).flatten() {
        let mut again = BytesMut::new();
        tell.put(&mut again);
        // The page of a scan stays encoded in its message, so it needs a round trip of its own.
        if let ServerPayload::Found { outcome: ReadOutcome::Scanned { page, .. }, .. } = &tell.what
        {
            let page = page.clone().decode();
            assert_eq!(page.as_ref().and_then(|page| ScanPage::encode(page).decode()), page);
        }
        assert_eq!(ServerMessage::all(again.freeze()).next(), Some(Ok(tell)));
    }
    // The same bytes arrive as a member's frame at a client, which must then keep running.
    let mut link = busy();
    let _ = link.receive(frame);
    // Twice the request timeout, so that all pending requests also time out.
    for at in 1..=20 {
        while link.next_event().is_some() {}
        link.begin_turn(std::time::Duration::from_secs(at));
        link.tick();
        link.send_throttled();
        while link.send(1 << 10).is_some() {}
        // The client fails over to another member.
        if link.reason_to_leave().is_some() {
            link.connected();
        }
    }
}

/// Returns a client with pending requests of every kind.
#[cfg(any(test, fuzzing))]
fn busy() -> crate::core::remote::Link {
    use std::time::Duration;

    use crate::{
        base::{
            id::{Lineage, Secret, SessionId, Zxid},
            op::Filter,
        },
        core::{
            remote::{
                Link, LinkOptions, MemberState, PROTOCOL_VERSION, ServerMessage, ServerPayload,
            },
            request::{
                Attachment, Caller, Consistency, Read, ReadOp, Seq, SessionEndpoint as _, Watch,
            },
        },
    };
    let options = LinkOptions { max_drift_ppm: 1_000, request_timeout: Duration::from_secs(10) };
    // The closure is the link's source of random bytes. Its value is arbitrary, as are the secret
    // and the ids below.
    let mut link = Link::new(options, Duration::ZERO, || Some([7; 16]));
    let (identities, epoch) = (Identities::none(), 1);
    let (secret, ttl) = (Secret::from_bytes([3; 16]), Duration::from_secs(4));
    let Some(session) = SessionId::new(7) else { return link };
    link.connected();
    let _ = link.submit(Request::OpenSession { secret, ttl, identities });
    let (zxid, lineage, until) = (Zxid::new(3), Lineage::from_bytes([1; 16]), Duration::ZERO);
    let state = MemberState {
        zxid,
        lineage,
        has_leader: true,
        version: PROTOCOL_VERSION,
        ..MemberState::default()
    };
    let attachment = Attachment { session, epoch, ttl, until, last_seq: 0, lineage };
    // A response repeats the number of its request. The state answers none, and the opening of the
    // session was request 1.
    let messages = [(0, ServerPayload::State(state)), (1, ServerPayload::Attached(attachment))];
    for (number, what) in messages {
        let mut frame = BytesMut::new();
        ServerMessage { number, what }.put(&mut frame);
        assert_eq!(link.receive(frame.freeze()), Ok(()));
        // The link ignores an attachment unless it has sent the request for it.
        while link.send(usize::MAX).is_some() {}
    }
    // Each round leaves a write, a read, a watch with a credit of 4 and a keep-alive unanswered.
    for seq in 1..=4 {
        let seq = Seq { session, epoch, seq, acked: 0 };
        let txn = Op::Get { path: Path::root() }.into();
        assert!(link.submit(Request::SessionTxn { seq, txn }).is_ok(), "the session is attached");
        let op = ReadOp::Exists(Path::root());
        let caller = Caller::Session(session);
        let _ = link.read(Read { caller, op, consistency: Consistency::Local });
        let _ = link.watch(Watch::of(Filter::Subtree(Path::root()), 4));
        let _ = link.submit(Request::KeepAlive { session, epoch, acked: 0 });
    }
    let _ = link.submit(Request::CloseSession { seq: Seq { session, epoch, seq: 5, acked: 0 } });
    while link.send(usize::MAX).is_some() {}
    link
}

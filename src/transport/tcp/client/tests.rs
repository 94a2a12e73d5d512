//! A remote client against a socket that plays a member.

#![expect(clippy::disallowed_types, reason = "the member is played on a real socket")]

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    time::Duration,
};

use testkit::wait::DEADLINE;

use crate::{
    Client, Consistency, Error, NodeId, Path,
    base::id::Lineage,
    core::{
        remote::{MemberState, ServerMessage, ServerPayload},
        request::SubmitError,
    },
    transport::tcp::{
        frames::prefix_of,
        hello::{HELLO_BYTES, Welcome},
    },
};

/// Accepts one connection as a member of release 0.8, and returns the bytes that the client sends
/// after its hello.
fn play_old_member(listener: &TcpListener) -> Vec<u8> {
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.read_exact(&mut [0; HELLO_BYTES]).unwrap();
    let welcome = Welcome { from: NodeId::new(1).unwrap(), verdict: Ok(()) };
    let lineage = Lineage::from_bytes([1; 16]);
    let state = MemberState { version: 5, has_leader: true, lineage, ..MemberState::default() };
    let mut frame = Vec::new();
    ServerMessage { number: 0, what: ServerPayload::State(state) }.put(&mut frame);
    stream.write_all(&[&welcome.encode()[..], &prefix_of(frame.len()), &frame].concat()).unwrap();

    let mut received = Vec::new();
    stream.read_to_end(&mut received).unwrap();
    received
}

#[test]
fn a_call_fails_with_the_remedy_if_the_only_member_is_too_old() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let connect = Client::connect([listener.local_addr().unwrap()]).user("ann", "password");
    let client = connect.start().unwrap();
    let mut read = client.get(&Path::root(), Consistency::Local);
    // The client's thread may take the call only after it has left the member once.
    let error = loop {
        assert_eq!(play_old_member(&listener), b"");
        if let Some(result) = read.wait_timeout(Duration::from_secs(1)) {
            break result.unwrap_err();
        }
    };
    assert_eq!(error, Error::Submit(SubmitError::MemberTooOld { version: 5 }));
    assert!(!error.is_transient() && !error.outcome_unknown());
}

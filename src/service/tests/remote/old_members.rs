//! A worker whose members all run a release before 0.9.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::{
    ClusterId, Consistency, Error, NodeId, Path, Service,
    base::{id::Lineage, op::Filter},
    core::{
        remote::{Channel, MemberState, Packet, ServerMessage, ServerPayload},
        request::SubmitError,
    },
    driver::ClientHost,
};

/// Returns the packets with which a member of release 0.8 answers the opening of a channel.
fn old_member_answers(packet: &Bytes, now: Duration) -> Vec<Bytes> {
    match Packet::decode(packet) {
        Some(Packet::Open { nonce, bytes_max }) => {
            vec![Packet::Accept { nonce, bytes_max, token: nonce }.encode()]
        }
        Some(Packet::Data { token, .. }) => {
            let state = MemberState {
                version: 5,
                has_leader: true,
                lineage: Lineage::from_bytes([1; 16]),
                cluster: Some(ClusterId::named("test")),
                ..MemberState::default()
            };
            let mut frame = Vec::new();
            ServerMessage { number: 0, what: ServerPayload::State(state) }.put(&mut frame);
            let mut frame = Some(frame.into());
            Channel::new(token, 1_200, Duration::ZERO).transmit(now, || frame.take())
        }
        _ => Vec::new(),
    }
}

#[test]
fn calls_fail_promptly_with_the_remedy_if_all_members_are_too_old() {
    let members = (1..=3).filter_map(NodeId::new);
    let mut host = ClientHost::new(ClusterId::named("test"), members, 1_200).expect("valid");
    let client = host.client();
    let service = Service::new(client.clone());
    let mut calls = [
        async { client.get(&Path::root(), Consistency::Local).await.err() }.boxed_local(),
        async { client.open_session(Service::TTL).await.err() }.boxed_local(),
        async { client.status().await.err() }.boxed_local(),
        async { client.watch(Filter::Node(Path::root()), None).await.err() }.boxed_local(),
        async { service.put("/a", "1").await.err() }.boxed_local(),
        async { service.follow("/a").await.err() }.boxed_local(),
        async { service.with_lock("/lock", |_| async {}).await.err() }.boxed_local(),
    ]
    .map(FutureExt::fuse);

    let mut errors = vec![None; calls.len()];
    let mut now = host.now();
    // These are 3 s, and the request timeout is 10 s.
    for _ in 0..300 {
        for (call, error) in calls.iter_mut().zip(&mut errors) {
            if let Some(result) = call.now_or_never() {
                *error = result;
            }
        }
        now.mono += Duration::from_millis(10);
        for message in host.turn(now).messages {
            for packet in old_member_answers(&message.bytes, now.mono) {
                host.inbox().deliver(message.to, packet);
            }
        }
    }
    let too_old = Error::Submit(SubmitError::MemberTooOld { version: 5 });
    assert_eq!(errors, vec![Some(too_old); calls.len()]);
}

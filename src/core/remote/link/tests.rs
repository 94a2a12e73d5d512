//! Tests of the link's choice of cluster and member, and of its state across a failover
//! (docs/design/remote.md).
//!
//! The tests here and in the submodules play both sides of a `Link`, in virtual time: they call it
//! as the handles would, read what it sends, and `tell` it the member's messages. Calling
//! `connected` again is a failover. The link leaves a member by giving a `reason_to_leave`.
//!
//! A member with lineage 0 has no history yet. The argument of `send` is the size limit of a frame,
//! which these tests never reach. Every transaction counts as a write, even one that has only an
//! `Op::Get`.

mod claims;
mod connection;
mod fixtures;
mod followers;
mod keep_alives;
mod parts;
mod refusals;
mod requests;
mod sessions;
mod watches;
mod windows;

use std::time::Duration;

use bytes::BytesMut;

use super::{ConnectionState, Link, LinkEvent, LinkOptions};
use crate::{
    Path, Zxid,
    base::{
        id::{Lineage, Secret, SessionId},
        invariant::assert_detected,
        op::{Filter, Identities, Op, Outcome},
    },
    core::{
        remote::{
            ClientMessage, ClientPayload, MemberState, PROTOCOL_VERSION, ServerMessage,
            ServerPayload,
        },
        request::{
            AdminRequest, Attachment, Caller, Consistency, Detach, Endpoint as _, Output, Read,
            ReadOp, Request, Seq, SessionEndpoint as _, SubmitError, Ticket, Watch, WatchEnd,
            WatchId,
        },
    },
};

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

/// A cluster that was restored from a backup has a new sequence of zxids.
#[test]
fn nothing_waits_for_a_history_that_is_gone() {
    let options = LinkOptions { max_drift_ppm: 0, request_timeout: Duration::from_secs(10) };
    let mut link = Link::new(options, Duration::ZERO, || None);
    // Connects to a member with this lineage and zxid, and returns the consistency with which a
    // local read is then sent to it.
    let mut asked_after = |lineage: u8, zxid: u64| {
        let lineage = Lineage::from_bytes([lineage; 16]);
        let state = MemberState {
            zxid: Zxid::new(zxid),
            lineage,
            has_leader: true,
            version: PROTOCOL_VERSION,
            predecessors: vec![Lineage::from_bytes([1; 16])],
            ..MemberState::default()
        };
        link.connected();
        let mut frame = BytesMut::new();
        ServerMessage { number: 0, what: ServerPayload::State(state) }.put(&mut frame);
        link.receive(frame.freeze()).expect("valid");
        // A member that is behind the client gets a probe. Its result of 60 shows that the cluster
        // has not been rolled back.
        answer_probe(&mut link, 60);
        let op = ReadOp::Exists(path("/a"));
        let caller = Caller::world();
        let read = Read { caller, op, consistency: Consistency::Local };
        let Ticket(number) = link.read(read).expect("there is room");
        let asks = ClientMessage::all(link.send(1 << 20).expect("it is asked")).flatten();
        let Some(ClientPayload::Read(read)) = asks.map(|it| it.what).last() else {
            panic!("no read")
        };
        let mut frame = BytesMut::new();
        let (zxid, result) = (Zxid::new(zxid), Ok(Some(Outcome::Exists(None))));
        ServerMessage { number, what: ServerPayload::Reply { zxid, result } }.put(&mut frame);
        link.receive(frame.freeze()).expect("valid");
        read.consistency
    };
    assert_eq!(asked_after(1, 50), Consistency::Local);
    // This member lags, so the read must wait for the zxid that the client has seen.
    assert_eq!(asked_after(1, 40), Consistency::AtLeast(Zxid::new(50)));
    // Lineage 2 was restored from lineage 1, so zxid 50 no longer counts.
    assert_eq!(asked_after(2, 7), Consistency::Local);
    // The previous read has seen zxid 7 in the new lineage.
    assert_eq!(asked_after(2, 7), Consistency::AtLeast(Zxid::new(7)));
}

/// Answers the pings and probes that the link has sent, at `zxid`. Returns its other messages.
fn answer_probe(link: &mut Link, zxid: u64) -> Vec<ClientMessage> {
    let sent = ClientMessage::all(link.send(1 << 20).unwrap_or_default()).flatten();
    let (probes, others): (Vec<_>, Vec<_>) = sent.partition(|message| {
        matches!(message.what, ClientPayload::Read(Read { op: ReadOp::Barrier, .. }))
    });
    for probe in probes {
        let outcome = crate::core::request::ReadOutcome::Barrier;
        tell(link, probe.number, ServerPayload::Found { zxid: Zxid::new(zxid), outcome });
    }
    others
}

/// Returns the state of a serving member. The lineages are given by their repeated byte.
fn member(name: &str, lineage: u8, predecessors: &[u8]) -> MemberState {
    MemberState {
        lineage: Lineage::from_bytes([lineage; 16]),
        has_leader: true,
        version: PROTOCOL_VERSION,
        addresses: vec![format!("{name}-{lineage}:1")],
        cluster: Some(crate::ClusterId::named(name)),
        predecessors: predecessors.iter().map(|&byte| Lineage::from_bytes([byte; 16])).collect(),
        ..MemberState::default()
    }
}

/// Connects to a member with a write pending. Fails with the reason if the link leaves it.
fn contact(link: &mut Link, state: MemberState) -> Result<(), String> {
    link.connected();
    let txn = Op::Get { path: path("/a") }.into();
    link.submit(Request::Txn { identities: Identities::none(), txn }).expect("there is room");
    let mut frame = BytesMut::new();
    ServerMessage { number: 0, what: ServerPayload::State(state) }.put(&mut frame);
    link.receive(frame.freeze()).expect("valid");
    assert_eq!(link.send(1 << 20).is_some(), link.reason_to_leave().is_none());
    link.reason_to_leave().map_or(Ok(()), |why| Err(why.to_owned()))
}

fn link() -> Link {
    let options = LinkOptions { max_drift_ppm: 0, request_timeout: Duration::from_secs(10) };
    Link::new(options, Duration::ZERO, || None)
}

#[test]
fn a_client_accepts_only_its_own_lineage_and_its_successors() {
    let mut link = link();
    assert!(contact(&mut link, member("orders", 0, &[])).is_err(), "it has no history yet");
    assert_eq!(contact(&mut link, member("orders", 1, &[])), Ok(()));
    for foreign in [member("billing", 2, &[]), member("orders", 2, &[9])] {
        let why = contact(&mut link, foreign).expect_err("another cluster");
        assert!(why.contains("another cluster"), "{why}");
    }
    assert!(contact(&mut link, member("billing", 0, &[])).is_err());
    assert_eq!(link.take_addresses().expect("reported").addresses, ["orders-1:1"]);

    assert_eq!(contact(&mut link, member("renamed", 4, &[3, 1])), Ok(()));
    assert!(contact(&mut link, member("orders", 1, &[])).is_err(), "a predecessor");
    assert!(contact(&mut link, member("renamed", 5, &[3, 1])).is_err(), "a sibling");
}

#[test]
fn a_successor_without_the_tree_is_followed_only_at_a_given_address() {
    for is_learned in [false, true] {
        // `inherited` is the number of predecessors, counted from the newest, from which the
        // cluster has its tree. It is `None` without automatic recovery. `has_proof` is whether the
        // cluster has the tree of the client's lineage 1. An address is *learned* if only members
        // have reported it, and not the application.
        for (inherited, has_proof) in [(None, true), (Some(2), true), (Some(1), false)] {
            let mut link = link();
            assert_eq!(contact(&mut link, member("orders", 1, &[])), Ok(()));
            link.set_address_learned(is_learned);
            let result =
                contact(&mut link, MemberState { inherited, ..member("orders", 3, &[2, 1]) });
            assert_eq!(result.is_ok(), has_proof || !is_learned, "{inherited:?}: {result:?}");
        }
    }
}

#[test]
fn a_client_does_not_follow_a_restored_copy_that_is_not_in_service() {
    let mut link = link();
    assert_eq!(contact(&mut link, member("orders", 1, &[])), Ok(()));
    let refusal = Some("it waits for voters".to_owned());
    let copy =
        MemberState { has_leader: false, refusal: refusal.clone(), ..member("orders", 2, &[1]) };
    assert_eq!(contact(&mut link, copy).err(), refusal);
    assert_eq!(link.take_addresses().expect("reported").addresses, ["orders-1:1"]);
    assert_eq!(contact(&mut link, member("orders", 1, &[])), Ok(()));
}

#[test]
fn the_name_of_the_cluster_is_checked_at_first_contact() {
    let mut link = link();
    link.expect_cluster(crate::ClusterId::named("orders"));
    assert!(contact(&mut link, member("billing", 2, &[])).is_err());
    assert_eq!(contact(&mut link, member("orders", 1, &[])), Ok(()));
    assert_eq!(contact(&mut link, member("renamed", 3, &[1])), Ok(()));
}

/// Delivers a message from the member, and checks the link's invariants.
fn tell(link: &mut Link, number: u64, what: ServerPayload) {
    let mut frame = BytesMut::new();
    ServerMessage { number, what }.put(&mut frame);
    link.receive(frame.freeze()).expect("valid");
    assert_eq!(link.check_invariants(), Ok(()));
}

#[test]
fn a_member_without_a_leader_provides_an_image_only_if_that_is_allowed() {
    let leaderless = |lineage| MemberState { has_leader: false, ..member("orders", lineage, &[]) };
    let mut link = link();
    let Ticket(number) = link.admin_request(AdminRequest::Image);
    link.connected();
    tell(&mut link, 0, ServerPayload::State(leaderless(1)));
    assert!(link.reason_to_leave().is_some());

    link.allow_stale_images();
    link.connected();
    tell(&mut link, 0, ServerPayload::State(leaderless(0)));
    assert!(link.reason_to_leave().is_some(), "an empty member has no state to back up");

    link.connected();
    let mut requested = 0;
    for second in 1..20 {
        tell(&mut link, 0, ServerPayload::State(leaderless(1)));
        let sent = ClientMessage::all(link.send(1 << 20).unwrap_or_default()).flatten();
        requested += sent.filter(|message| message.number == number).count() as u64;
        assert!(requested >= second, "the next chunk has been requested");
        link.begin_turn(Duration::from_secs(second));
        link.tick();
        assert_eq!(link.reason_to_leave(), None, "a long transfer continues");
        tell(&mut link, number, ServerPayload::Chunk { data: "chunk".into(), last: second == 19 });
    }
    assert!(
        matches!(link.next_event(), Some(LinkEvent::AdminResponse(_, Ok(all))) if all.len() == 19)
    );
}

#[test]
fn a_chunk_with_the_number_of_a_write_does_not_count_as_sending_it_again() {
    let mut link = fixtures::connected_link();
    let number = fixtures::write(&mut link, 1);
    tell(&mut link, number, ServerPayload::Chunk { data: Default::default(), last: false });
    let sent = fixtures::payloads(&mut link);
    assert!(matches!(sent[..], [ClientPayload::Request(_), ClientPayload::More]), "{sent:?}");
}

#[test]
fn a_member_that_is_too_old_is_sent_nothing_and_left_with_the_remedy() {
    for version in 1..PROTOCOL_VERSION {
        let mut link = link();
        link.expect_cluster(crate::ClusterId::named("orders"));
        // Even a member without a leader would be asked for this.
        link.admin_request(AdminRequest::Status);
        let mut state = MemberState { version, ..member("orders", 1, &[]) };
        if version == 1 {
            state.cluster = None;
        }
        let why = contact(&mut link, state).expect_err("it is too old");
        assert!(why.contains(&format!("has version {version}")), "{why}");
        assert!(why.contains("upgrade the members to 0.10 first"), "{why}");
        assert_eq!(contact(&mut link, member("orders", 1, &[])), Ok(()));
    }
}

#[test]
fn the_name_is_sent_once_to_each_member() {
    let mut link = link();
    for _ in 0..2 {
        link.connected();
        link.announce_name("web");
        tell(&mut link, 0, ServerPayload::State(member("a", 1, &[])));
        link.announce_name("web");
        link.announce_name("web");
        let sent = ClientMessage::all(link.send(usize::MAX).unwrap_or_default()).flatten();
        let names = sent.filter(|message| matches!(message.what, ClientPayload::Name(_)));
        assert_eq!(names.count(), 1);
    }
}

/// Connects to a serving member, and submits a read or a write without a session.
fn waiting(link: &mut Link, is_write: bool) -> Ticket {
    link.connected();
    tell(link, 0, ServerPayload::State(member("orders", 1, &[])));
    let ticket = if is_write {
        let txn = Op::Get { path: path("/a") }.into();
        link.submit(Request::Txn { identities: Identities::none(), txn })
    } else {
        let op = ReadOp::Exists(path("/a"));
        link.read(Read { caller: Caller::world(), op, consistency: Consistency::Linearizable })
    };
    link.send(1 << 20).expect("it is sent");
    ticket.expect("there is room")
}

/// Returns the milliseconds until the link leaves a member that answers no request. The member
/// answers pings if it `is_alive`.
fn time_to_leave(link: &mut Link, is_alive: bool) -> u128 {
    let began = link.now;
    while link.reason_to_leave().is_none() {
        link.begin_turn(link.now + Duration::from_millis(100));
        link.tick();
        for message in ClientMessage::all(link.send(1 << 20).unwrap_or_default()).flatten() {
            let is_ping = matches!(
                message.what,
                ClientPayload::Read(Read { consistency: Consistency::Local, .. })
            );
            if is_ping && is_alive {
                let outcome = crate::core::request::ReadOutcome::Barrier;
                tell(link, message.number, ServerPayload::Found { zxid: Zxid::ZERO, outcome });
            }
        }
    }
    (link.now - began).as_millis()
}

#[test]
fn a_silent_member_is_left_early_and_the_next_ones_get_more_time() {
    let mut link = link();
    // Each time is the 200 ms of silence and the ping's timeout. That starts at 500 ms, and doubles
    // with each member, up to 3 s.
    for expected in [700, 1_200, 2_200, 3_200] {
        waiting(&mut link, false);
        assert_eq!(time_to_leave(&mut link, false), expected);
    }
}

#[test]
fn a_member_is_not_left_early_if_that_gains_nothing() {
    // The link stays with a member that answers pings, with one that has a write without a session,
    // which could not be resent, and with the only member that it knows.
    for (is_alive, is_write, has_choice) in
        [(true, false, true), (false, true, true), (false, false, false)]
    {
        let mut link = link();
        link.set_has_choice(has_choice);
        waiting(&mut link, is_write);
        assert_eq!(time_to_leave(&mut link, is_alive), 6_000, "the quorum probe times out");
    }
}

#[test]
fn a_member_that_does_not_report_its_state_is_left_after_a_second() {
    let mut link = link();
    link.connected();
    assert_eq!(time_to_leave(&mut link, false), 1_000);
}

/// Returns the state of a member that is stopping, and so refuses clients.
fn stopping() -> MemberState {
    let refusal = Some("it is stopping".to_owned());
    MemberState { has_leader: false, refusal, ..member("orders", 1, &[]) }
}

/// Connects to the next member, and returns the requests that it receives.
fn fail_over(link: &mut Link) -> Vec<ClientMessage> {
    link.connected();
    tell(link, 0, ServerPayload::State(member("orders", 1, &[])));
    ClientMessage::all(link.send(1 << 20).unwrap_or_default()).flatten().collect()
}

#[test]
fn a_watch_that_a_stopping_member_has_armed_misses_no_events() {
    let mut link = link();
    waiting(&mut link, true);
    let from = Some(Zxid::new(5));
    let watch = Watch { from, ..Watch::of(Filter::Node(path("/a")), 10) };
    let WatchId(number) = link.watch(watch).expect("there is room");
    // The pending write keeps the link with this member, which then *arms* (registers) the watch.
    tell(&mut link, 0, ServerPayload::State(stopping()));
    let (zxid, lineage) = (Zxid::new(9), Lineage::from_bytes([1; 16]));
    tell(&mut link, number, ServerPayload::Armed { zxid, lineage });
    tell(&mut link, number, ServerPayload::Events { zxid, events: Vec::new().into() });
    assert_eq!(link.next_event(), None, "the application does not have the watch yet");
    let resumed_from = fail_over(&mut link).into_iter().find_map(|message| match message.what {
        ClientPayload::Watch { watch, .. } => watch.from,
        _ => None,
    });
    assert_eq!(resumed_from, from);
}

#[test]
fn a_one_shot_watch_that_has_fired_is_not_resumed() {
    let mut link = link();
    fail_over(&mut link);
    let once = Watch { once: true, ..Watch::of(Filter::Node(path("/a")), 10) };
    let watch = link.watch(once).expect("there is room");
    let (zxid, lineage) = (Zxid::new(9), Lineage::from_bytes([1; 16]));
    tell(&mut link, watch.0, ServerPayload::Armed { zxid, lineage });
    tell(&mut link, watch.0, ServerPayload::Events { zxid, events: Vec::new().into() });
    link.connected();
    tell(&mut link, 0, ServerPayload::State(MemberState { zxid, ..member("orders", 1, &[]) }));
    let sent = ClientMessage::all(link.send(1 << 20).unwrap_or_default()).flatten();
    let sent: Vec<ClientPayload> = sent.map(|message| message.what).collect();
    // `ReceiveWindowEnd` is the flow control that every connection starts with.
    assert!(matches!(sent[..], [ClientPayload::ReceiveWindowEnd(_)]), "{sent:?}");
    let ended = LinkEvent::Output(Output::WatchEnded { watch, cause: WatchEnd::Fired });
    assert_eq!(std::iter::from_fn(|| link.next_event()).last(), Some(ended));
}

#[test]
fn slow_commits_get_more_time_until_one_is_fast_again() {
    let (ttl, session) = (Duration::from_secs(10), SessionId::new(7).expect("not 0"));
    let mut link = link();
    let secret = Secret::from_bytes([1; 16]);
    let attach = Request::Attach { session, secret, epoch: 1, identities: Identities::none() };
    let Ticket(number) = link.submit(attach).expect("there is room");
    // An attach times out after 2 s. The next one then also has a slack of 1.5 times those 2 s.
    for expected in [2_000, 5_000] {
        fail_over(&mut link);
        assert_eq!(time_to_leave(&mut link, true), expected);
    }
    fail_over(&mut link);
    link.begin_turn(link.now + Duration::from_millis(2_400));
    link.tick();
    assert_eq!(link.reason_to_leave(), None);
    let (until, lineage) = (Duration::ZERO, Lineage::NONE);
    let attachment = Attachment { session, epoch: 1, ttl, until, last_seq: 0, lineage };
    tell(&mut link, number, ServerPayload::Attached(attachment));
    // This is 1.5 times the 2.4 s that the attach has taken.
    assert_eq!(link.liveness.slack(), Duration::from_millis(3_600));

    // Here and below, the keep-alive is of epoch 1, and acknowledges no reply.
    let Ticket(number) = link.keep_alive(session, 1, 0).expect("it is attached");
    tell(&mut link, number, ServerPayload::Renewed);
    assert_eq!(link.liveness.slack(), Duration::ZERO);
}

#[test]
fn a_stopping_member_is_left_once_it_has_answered_the_writes_without_a_session() {
    for is_answered in [true, false] {
        let mut link = link();
        let Ticket(number) = waiting(&mut link, true);
        tell(&mut link, 0, ServerPayload::State(stopping()));
        assert_eq!(link.reason_to_leave(), None);
        if is_answered {
            let result = Ok(Some(Outcome::Exists(None)));
            tell(&mut link, number, ServerPayload::Reply { zxid: Zxid::ZERO, result });
            assert!(link.next_event().is_some());
        }
        // A stopping member gets at most 2 s to answer.
        assert_eq!(time_to_leave(&mut link, false), if is_answered { 0 } else { 2_000 });
        assert_eq!(link.reason_to_leave(), Some("it is stopping"));
    }
}

/// Connects, and opens a session whose response takes `delay`.
fn open_session(link: &mut Link, ttl: Duration, delay: Duration) -> SessionId {
    let (session, secret) = (SessionId::new(7).expect("not 0"), Secret::from_bytes([1; 16]));
    fail_over(link);
    let open = Request::OpenSession { secret, ttl, identities: Identities::none() };
    let Ticket(number) = link.submit(open).expect("there is room");
    link.send(1 << 20);
    link.begin_turn(link.now + delay);
    let (until, lineage) = (Duration::ZERO, Lineage::NONE);
    let attachment = Attachment { session, epoch: 1, ttl, until, last_seq: 0, lineage };
    tell(link, number, ServerPayload::Attached(attachment));
    session
}

#[test]
fn a_client_without_a_session_gives_no_extra_time_for_slow_commits() {
    let mut link = link();
    let session = open_session(&mut link, Duration::from_secs(60), Duration::from_millis(1_900));
    link.leave_session(session);
    waiting(&mut link, true);
    // The probe is sent after 3 s and has 3 s, without slack for the slow opening.
    assert_eq!(time_to_leave(&mut link, true), 6_000);
}

#[test]
fn a_close_that_takes_the_number_of_a_refused_write_is_awaited_under_it() {
    let mut link = link();
    let session = open_session(&mut link, Duration::from_secs(60), Duration::ZERO);
    let seq = |seq| Seq { session, epoch: 1, seq, acked: 0 };
    let txn = Op::Get { path: path("/a") }.into();
    let write = link.submit(Request::SessionTxn { seq: seq(1), txn }).expect("there is room");
    link.submit(Request::CloseSession { seq: seq(2) }).expect("there is room");
    tell(&mut link, write.0, ServerPayload::Refused(SubmitError::Refused { why: String::new() }));
    link.submit(Request::CloseSession { seq: Seq { session, epoch: 1, seq: 1, acked: 0 } })
        .unwrap();
    assert_eq!(link.check_invariants(), Ok(()), "the handles use the freed number again");
    // No reply may be acknowledged while the close, with sequence number 1, is awaited.
    assert_eq!(link.acked_max(session), 0);
}

#[test]
fn an_attach_does_not_pass_the_close_of_its_session() {
    let mut link = link();
    let session = open_session(&mut link, Duration::from_secs(60), Duration::ZERO);
    let seq = |seq| Seq { session, epoch: 1, seq, acked: 0 };
    let txn = Op::Get { path: path("/a") }.into();
    let write = link.submit(Request::SessionTxn { seq: seq(1), txn }).unwrap();
    link.submit(Request::CloseSession { seq: seq(2) }).unwrap();
    let secret = Secret::from_bytes([1; 16]);
    let attach = Request::Attach { session, secret, epoch: 2, identities: Identities::none() };
    let attach = link.submit(attach).unwrap();
    assert_eq!(sent(&mut link), [write]);
    tell(&mut link, 0, ServerPayload::Detached { session, epoch: 1, cause: Detach::Closed });
    assert_eq!(sent(&mut link), [attach]);
}

/// The TTL counts from the time at which the keep-alive was sent (rule 4 of docs/design/remote.md).
#[test]
fn a_delayed_response_does_not_extend_a_lease() {
    let (ttl, sent) = (Duration::from_secs(10), Duration::from_secs(1));
    let mut link = link();
    let session = open_session(&mut link, ttl, Duration::ZERO);

    link.begin_turn(sent);
    let Ticket(number) = link.keep_alive(session, 1, 0).expect("it is attached");
    link.begin_turn(3 * sent);
    tell(&mut link, number, ServerPayload::Renewed);
    let deadline = std::iter::from_fn(|| link.next_event()).find_map(|event| match event {
        LinkEvent::Output(Output::Renewed { until, .. }) => Some(until),
        _ => None,
    });
    assert!(deadline.is_some_and(|until| ttl < until && until <= sent + ttl), "{deadline:?}");
}

#[test]
fn a_timeout_does_not_acknowledge_an_earlier_write_that_still_waits() {
    let mut link = link();
    let session = open_session(&mut link, Duration::from_secs(60), Duration::ZERO);
    let [first, _] = [1, 2].map(|seq| {
        let seq = Seq { session, epoch: 1, seq, acked: 0 };
        let txn = Op::Get { path: path("/a") }.into();
        link.submit(Request::SessionTxn { seq, txn }).expect("there is room")
    });
    link.disable_timeout(session, first);
    link.send(1 << 20).expect("they are sent");

    link.begin_turn(Duration::from_secs(10));
    link.time_out_requests();
    // Only write 2 has timed out, and the handles acknowledge it as they do any result. That would
    // also discard the reply that write 1 still needs, so the link lowers `acked` to 0.
    link.submit(Request::KeepAlive { session, epoch: 1, acked: 2 }).expect("it is attached");
    let sent = ClientMessage::all(link.send(1 << 20).expect("it is sent")).flatten().last();
    let expected = Request::KeepAlive { session, epoch: 1, acked: 0 };
    assert_eq!(sent.map(|it| it.what), Some(ClientPayload::Request(expected)));
}

/// Lets a session write at zxid 50, and moves it to a member that has applied `zxid`. That member
/// attaches it with `last_seq`, before it answers a linearizable read at zxid 60. Returns the
/// link's events. A member that is behind zxid 50 is *checked* by that read, because its cluster
/// may have been rolled back.
fn move_after_a_write(zxid: u64, last_seq: u64) -> Vec<LinkEvent> {
    let ttl = Duration::from_secs(60);
    let mut link = link();
    let session = open_session(&mut link, ttl, Duration::ZERO);
    let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
    let txn = Op::Get { path: path("/a") }.into();
    let write = link.submit(Request::SessionTxn { seq, txn }).expect("there is room");
    let result = Ok(Some(Outcome::Exists(None)));
    tell(&mut link, write.0, ServerPayload::Reply { zxid: Zxid::new(50), result });
    while link.next_event().is_some() {}

    link.connected();
    let state = MemberState { zxid: Zxid::new(zxid), ..member("orders", 1, &[]) };
    tell(&mut link, 0, ServerPayload::State(state));
    let attach = link.last_number;
    let attachment =
        Attachment { session, epoch: 2, ttl, until: ttl, last_seq, lineage: Lineage::NONE };
    tell(&mut link, attach, ServerPayload::Attached(attachment));
    assert_eq!(link.link_events.is_empty(), zxid < 50, "the response waits for the check");
    answer_probe(&mut link, 60);
    std::iter::from_fn(|| link.next_event()).collect()
}

#[test]
fn a_member_that_lags_is_not_taken_for_a_rollback() {
    let events = move_after_a_write(40, 1);
    assert!(matches!(events[..], [LinkEvent::Output(Output::Renewed { .. })]), "{events:?}");
}

#[test]
fn a_session_that_has_lost_a_write_proves_a_rollback_at_any_zxid() {
    for zxid in [40, 55] {
        let events = move_after_a_write(zxid, 0);
        let [LinkEvent::Output(Output::Detached { cause, .. })] = events[..] else {
            panic!("{events:?}")
        };
        assert_eq!(cause, Detach::RolledBack);
    }
}

#[test]
fn few_pages_are_in_flight_and_writes_and_later_pages_pass_the_others() {
    let scan = |link: &mut Link, snapshot| {
        let op = ReadOp::Scan { list: Box::new(crate::base::op::List::of(path("/a"))), snapshot };
        link.read(Read { caller: Caller::world(), op, consistency: Consistency::Local })
    };
    let mut link = link();
    waiting(&mut link, false);
    let first = [(); 20].map(|()| scan(&mut link, None).expect("there is room"));
    let snapshot = (Lineage::NONE, Zxid::ZERO);
    let later = scan(&mut link, Some(snapshot)).expect("there is room");
    let txn = Op::Get { path: path("/a") }.into();
    let write = link.submit(Request::Txn { identities: Identities::none(), txn });
    // The window starts with four pages.
    assert_eq!(sent(&mut link), [&first[..4], &[write.expect("there is room")]].concat());

    // An empty page frees its place, and widens the window. Later pages are sent before first ones,
    // so that scans finish.
    let stat = crate::base::op::Stat::default();
    let page = crate::base::op::Page { children: Vec::new(), resume: None, stat, count: None };
    let page = crate::core::namespace::ScanPage::encode(&page);
    let outcome = crate::core::request::ReadOutcome::Scanned { page, snapshot };
    let found = ServerPayload::Found { zxid: Zxid::ZERO, outcome };
    tell(&mut link, first[0].0, found.clone());
    assert_eq!(sent(&mut link), [later, first[4], first[5]]);
    // The last page of a longer scan frees its place, but does not widen the window.
    tell(&mut link, later.0, found);
    assert_eq!(sent(&mut link), [first[6]]);

    // The first pages that have waited for most of the request timeout make way for a new one.
    link.begin_turn(Duration::from_secs(9));
    let fresh = scan(&mut link, None).expect("there is room");
    let result = Err(crate::base::op::OpError::ScanExpired { zxid: Zxid::ZERO }.into());
    tell(&mut link, first[6].0, ServerPayload::Reply { zxid: Zxid::ZERO, result });
    assert_eq!(sent(&mut link), [fresh]);

    link.connected();
    tell(&mut link, 0, ServerPayload::State(member("orders", 1, &[])));
    // After a failover, the window starts with four pages again, the oldest unanswered ones.
    assert!(sent(&mut link).ends_with(&first[1..5]));
}

#[test]
fn long_scans_do_not_keep_another_from_beginning() {
    let scan = |link: &mut Link, snapshot| {
        let op = ReadOp::Scan { list: Box::new(crate::base::op::List::of(path("/a"))), snapshot };
        let read = Read { caller: Caller::world(), op, consistency: Consistency::Local };
        link.read(read).expect("there is room")
    };
    let snapshot = Some((Lineage::NONE, Zxid::ZERO));
    let mut link = link();
    waiting(&mut link, false);
    let later = [(); 4].map(|()| scan(&mut link, snapshot));
    let first = scan(&mut link, None);
    assert_eq!(sent(&mut link), later);
    // A first page passes the later ones once it has waited for an eighth of the request timeout.
    link.begin_turn(Duration::from_secs(2));
    scan(&mut link, snapshot);
    let result = Err(crate::base::op::OpError::ScanExpired { zxid: Zxid::ZERO }.into());
    tell(&mut link, later[0].0, ServerPayload::Reply { zxid: Zxid::ZERO, result });
    assert_eq!(sent(&mut link), [first]);
}

#[test]
fn a_page_that_has_timed_out_keeps_its_place_in_the_window_until_it_arrives() {
    let scan = |link: &mut Link| {
        let op =
            ReadOp::Scan { list: Box::new(crate::base::op::List::of(path("/a"))), snapshot: None };
        let read = Read { caller: Caller::world(), op, consistency: Consistency::Local };
        link.read(read).expect("there is room")
    };
    let mut link = link();
    waiting(&mut link, false);
    let abandoned = [(); 4].map(|()| scan(&mut link));
    assert_eq!(sent(&mut link), abandoned);
    link.begin_turn(Duration::from_secs(60));
    link.time_out_requests();
    let next = scan(&mut link);
    assert_eq!(sent(&mut link), []);

    let zxid = Zxid::ZERO;
    let result = Err(crate::base::op::OpError::ScanExpired { zxid }.into());
    tell(&mut link, abandoned[0].0, ServerPayload::Reply { zxid, result });
    assert_eq!(sent(&mut link), [next]);
}

#[test]
fn the_later_pages_of_a_session_wait_for_the_window_and_its_write_passes_them() {
    let mut link = link();
    let session = open_session(&mut link, Duration::from_secs(60), Duration::ZERO);
    while link.send(1 << 20).is_some() {}
    let mut scan = |snapshot| {
        let op = ReadOp::Scan { list: Box::new(crate::base::op::List::of(path("/a"))), snapshot };
        let read = Read { caller: Caller::Session(session), op, consistency: Consistency::Local };
        link.read(read).expect("there is room")
    };
    let later = [(); 20].map(|()| scan(Some((Lineage::NONE, Zxid::ZERO))));
    let first = scan(None);
    let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
    let txn = Op::Get { path: path("/a") }.into();
    let write = link.submit(Request::SessionTxn { seq, txn }).expect("there is room");
    // The window holds four pages. The first page of a session's scan bypasses it.
    assert_eq!(sent(&mut link), [&later[..4], &[first, write]].concat());

    let zxid = Zxid::ZERO;
    let result = Err(crate::base::op::OpError::ScanExpired { zxid }.into());
    tell(&mut link, later[0].0, ServerPayload::Reply { zxid, result });
    assert_eq!(sent(&mut link), [later[4]]);
}

/// Takes the next frame, and returns the numbers of its messages.
fn sent(link: &mut Link) -> Vec<Ticket> {
    let messages = link.send(1 << 20).into_iter().flat_map(ClientMessage::all);
    messages.map(|message| Ticket(message.expect("valid").number)).collect()
}

#[test]
fn broken_invariants_are_detected() {
    let valid = || {
        let mut link = link();
        let session = open_session(&mut link, Duration::from_secs(60), Duration::ZERO);
        let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
        let txn = Op::Get { path: path("/a") }.into();
        link.submit(Request::SessionTxn { seq, txn }).expect("there is room");
        link.begin_turn(Duration::from_secs(1));
        link.keep_alive(session, 1, 0).expect("it is attached");
        link
    };
    // Each pair has a part of the expected message, and a corruption of the valid link.
    assert_detected::<Link>(
        valid,
        Link::check_invariants,
        &[
            ("but 0 wait", |link| link.pending.clear()),
            ("2 responses", |link| link.link_events.push_back(LinkEvent::Withheld(Ticket(1)))),
            ("not awaited", |link| link.awaited_writes.clear()),
            ("2 writes are awaited", |link| {
                link.awaited_writes.extend(SessionId::new(8).zip(Some(1)))
            }),
            ("has outlived", |link| link.sessions.clear()),
            ("the size of the pending requests", |link| link.pending_bytes += 1),
            ("not confirmed, due or in flight", |link| link.connection = ConnectionState::Down),
        ],
    );
}

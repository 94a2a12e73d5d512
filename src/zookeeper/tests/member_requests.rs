//! The requests that a connection passes to its member, and when it does so.
//!
//! The test plays the member through `Scripted`.

use std::time::Duration;

use super::{
    scripted::{Scripted, bytes_of},
    world::{get, set},
};
use crate::{
    base::{
        id::Zxid,
        op::{Identities, Stat},
    },
    client::{Error, GatewayAnswer, GatewayRequest},
    core::{
        node::ReadOutcome,
        request::{Consistency, Detach, SubmitError},
    },
    zookeeper::{reconfig::Reconfigured, *},
};

const LIST: Request<'_> = Request::GetChildren(WatchedRequest { path: "/", watch: false });
const SYNC: Request<'_> = Request::Sync(PathRecord { path: "/" });

fn read(outcome: ReadOutcome) -> GatewayAnswer {
    GatewayAnswer::Read { zxid: Zxid::ZERO, result: Ok(outcome) }
}

fn auth(proof: &[u8]) -> Request<'_> {
    Request::Auth(AuthPacket { kind: 0, scheme: "digest", auth: Some(proof) })
}

#[test]
fn only_a_read_behind_a_pending_sync_is_linearizable() {
    let mut client = Scripted::new();
    for request in [get("/", false), SYNC, get("/", false), LIST] {
        client.send(&request);
    }
    // The second of the four requests is the sync itself.
    let is_linearizable = |ask| matches!(ask, GatewayRequest::Read(_, Consistency::Linearizable));
    let linearizable: Vec<bool> = client.asks().into_iter().map(is_linearizable).collect();
    assert_eq!(linearizable, [false, true, true, true]);
}

/// Each view may lead to a large response, so `VIEWS_MAX` limits those that are pending.
#[test]
fn at_most_sixteen_views_are_requested_at_a_time() {
    let mut client = Scripted::new();
    client.receive(&bytes_of(&LIST).repeat(17));
    assert_eq!(client.asks().len(), 16);
}

#[test]
fn activity_after_a_pause_renews_the_session_at_once() {
    let mut client = Scripted::opening(0, ConnectionOptions::default());
    client.now = Duration::from_secs(1);
    client.attach();
    assert_eq!(client.asks(), [], "the session is new");
    // The client has been silent for longer than the interval between keep-alives, at most 400 ms.
    client.now = Duration::from_secs(2);
    client.send(&Request::Ping);
    client.responses();
    // The connection is not idle until its keep-alive has been taken.
    assert!(!client.connection.is_idle());
    assert_eq!(client.asks(), [GatewayRequest::KeepAlive]);
    assert!(client.connection.is_idle());
}

#[test]
fn a_new_attachment_confirms_the_keep_alives_before_it() {
    let mut client = Scripted::new();
    client.now = Duration::from_secs(1);
    client.send(&Request::Ping);
    // Authentication attaches the session anew, at 1 s, so its lease now lasts until 7 s.
    client.send(&auth(b"ann:pw"));
    client.attach();
    client.connection.tick(Duration::from_millis(6_500));
    assert!(!client.connection.is_over());
}

#[test]
fn a_connection_that_ends_during_its_handshake_leaves_the_member() {
    let mut client = Scripted::opening(0, ConnectionOptions::default());
    client.connection.abort();
    assert_eq!(client.asks(), [GatewayRequest::Leave]);
}

#[test]
fn a_connection_whose_client_has_hung_up_ends_once_its_last_request_is_submitted() {
    let mut client = Scripted::new();
    client.send(&SYNC);
    client.send(&set("/", -1));
    client.asks();
    client.connection.hang_up();
    assert!(!client.connection.wants_input() && !client.connection.is_over());
    client.answer(read(ReadOutcome::Barrier));
    assert!(matches!(client.asks()[..], [GatewayRequest::Txn(_), GatewayRequest::Leave]));
    assert!(client.connection.is_over());
}

/// A response would make the client believe that its ephemeral znodes have been deleted.
#[test]
fn a_close_that_has_failed_is_not_answered() {
    let mut client = Scripted::new();
    client.send(&Request::CloseSession);
    let result = Err(Error::Submit(SubmitError::DiskFull));
    client.answer(GatewayAnswer::Reply { zxid: Zxid::ZERO, result });
    assert!(client.connection.is_over() && client.responses().is_empty());
}

#[test]
fn a_reconfig_is_refused_without_a_listener_and_not_answered_after_its_session() {
    // This removes server 2, at any version of the configuration.
    let request = ReconfigRequest { joining: "", leaving: "2", members: "", config_id: -1 };
    let request = Request::Reconfig(request);
    let mut client = Scripted::new();
    client.send(&request);
    let responses = client.responses();
    let (header, _) = Response::decode(Some(OpCode::Reconfig), &responses[0]).unwrap();
    assert_eq!(header.err, ErrorCode::Unimplemented.number());

    // A listener enables these requests, carries them out, and reports the result to
    // `reconfigured`.
    client.connection = client.connection.with_reconfig();
    client.send(&request);
    client.answer(GatewayAnswer::Over(Detach::Closed));
    let result = Reconfigured::Refused(ErrorCode::BadArguments);
    client.connection.reconfigured(result, &mut client.watches, client.now);
    assert!(client.connection.is_over() && client.responses().is_empty());
}

#[test]
fn skipped_acls_take_the_place_of_one_identity() {
    // `expected` is the number of logins that succeed before one ends the connection. The client's
    // address is an identity too, and `skips_acls` adds that of the superuser.
    for (skips_acls, expected) in [(false, Identities::MAX - 1), (true, Identities::MAX - 2)] {
        let options = ConnectionOptions { skips_acls, ..ConnectionOptions::default() };
        let mut client = Scripted::serving(0, options);
        let mut proven = 0;
        loop {
            client.send(&auth(format!("user{proven}:pw").as_bytes()));
            if client.connection.session().is_none() {
                break;
            }
            client.attach();
            proven += 1;
        }
        assert_eq!(proven, expected);
    }
}

#[test]
fn a_large_response_counts_as_held_until_it_is_sent_and_its_latency_is_recorded() {
    let mut client = Scripted::new();
    client.send(&get("/", false));
    client.now = Duration::from_millis(250);
    let data = vec![7; 20_000].into();
    client.answer(read(ReadOutcome::Node { data, stat: Stat::default() }));
    assert_eq!(client.connection.take_traffic().reads.max_ms, 250);
    assert!(client.connection.held_bytes() > 20_000);
    assert_eq!(client.responses().len(), 1);
    assert!(client.connection.held_bytes() < 1_000);
}

/// With `with_listings_in_turn`, a listing waits until the listener starts it. The listener does so
/// for as long as a connection awaits one, and would loop for ever if the listing could not start.
#[test]
fn a_connection_awaits_a_listing_only_if_it_can_start_one() {
    let in_turn = || {
        let mut client = Scripted::new();
        client.connection = client.connection.with_listings_in_turn();
        client
    };
    let list = bytes_of(&LIST);

    let mut client = in_turn();
    client.receive(&list[..list.len() - 1]);
    assert!(!client.connection.awaits_listing(), "the packet is incomplete");

    let mut client = in_turn();
    client.send(&SYNC);
    client.send(&set("/", -1));
    assert!(!client.connection.awaits_listing(), "a write waits for the sync");

    let mut client = in_turn();
    client.connection.hold_requests();
    client.receive(&list.repeat(2));
    assert!(!client.connection.awaits_listing(), "all requests are held");
    client.connection.release_requests(&mut client.watches, client.now);
    assert!(client.connection.awaits_listing());

    client.connection.start_listing(&mut client.watches, client.now);
    assert_eq!((client.asks().len(), client.connection.listings_in_flight()), (1, 1));
    let result = Err(Error::Submit(SubmitError::DiskFull));
    client.answer(GatewayAnswer::Read { zxid: Zxid::ZERO, result });
    assert_eq!(client.connection.listings_in_flight(), 0);
    assert!(client.connection.awaits_listing(), "the second one needs a turn of its own");
}

/// A client presents the last zxid that it has seen to its next server, which must not be behind.
#[test]
fn the_zxid_of_responses_advances_with_each_read_and_never_goes_back() {
    let mut client = Scripted::new();
    for (read_at, expected) in [(700, 700), (900, 900), (800, 900)] {
        client.send(&get("/", false));
        let result = Ok(ReadOutcome::Node { data: "".into(), stat: Stat::default() });
        client.answer(GatewayAnswer::Read { zxid: Zxid::new(read_at), result });
        let responses = client.responses();
        let (header, _) = Response::decode(Some(OpCode::GetData), &responses[0]).unwrap();
        assert_eq!(header.zxid, expected);
    }
}

//! Calls that attach, or open again, a session that already has a handle.
//!
//! A second call, with the session's key or with the secret that opened it, must replace the first
//! handle, which then ends with `Detach::Moved`. That must also hold if responses are lost.

use super::*;
use crate::{base::id::Secret, client::Completion};

const SECRET: Secret = Secret::from_bytes([9; 16]);
const TTL: Duration = Duration::from_secs(30);

/// A call that asks for a second handle to a session.
type Repeat = fn(&Client, &Session) -> Completion<Session>;

/// Attaches the session with the epoch after that of `held`.
fn attach(client: &Client, held: &Session) -> Completion<Session> {
    let key = held.key();
    client.attach(SessionKey::new(key.session, key.secret, key.epoch + 1))
}

fn open_again(client: &Client, _: &Session) -> Completion<Session> {
    client.open_session_with(SECRET, TTL)
}

/// Returns a client and its session. A link draws a random number for the epoch with which it takes
/// a session over. This client's random numbers descend, so that a later takeover cannot supersede
/// an earlier one by the luck of a higher number.
fn holding_client() -> (RemoteClient, Session) {
    let mut out = RemoteClient::new();
    out.testbed.leader();
    let now = Arc::clone(&out.testbed.now);
    let context = HostContext::simulated(Inbox::new(), Clock::new(move || *now.lock().unwrap()));
    let options = LinkOptions { max_drift_ppm: 1_000, request_timeout: Duration::from_secs(1) };
    let mut byte = u8::MAX;
    out.host = LinkLoop::new(options, &context, move || {
        byte -= 1;
        Ok([byte; 16])
    });
    out.client = context.client();
    let session = out.wait(out.client.open_session_with(SECRET, TTL)).expect("a leader");
    (out, session)
}

/// Checks that `new` has replaced `old`, and that dropping `old` does not affect it.
fn assert_replaced(out: &mut RemoteClient, old: Session, new: &Session) {
    assert_eq!((old.id(), old.over()), (new.id(), Some(Detach::Moved)));
    drop(old);
    out.wait(new.create(&path("/new"), "", CreateMode::Ephemeral)).expect("the session lives");
    out.disconnect();
    out.wait(new.delete(&path("/new"), None)).expect("the session survives a failover");
}

#[test]
#[ignore = "slow"]
fn a_second_handle_is_returned_although_the_response_to_its_attach_is_lost() {
    // The link repeats an attach on the next connection, but reports a lost open to the caller.
    for (repeat, is_retried_by_link) in [(attach as Repeat, true), (open_again, false)] {
        let (mut out, old) = holding_client();
        out.loses = |message| match &message.what {
            ServerPayload::Attached(attachment) => attachment.epoch > 1,
            _ => false,
        };
        let call = repeat(&out.client, &old);
        out.run(Duration::from_millis(200));
        out.loses = |_| false;
        out.disconnect();
        let mut result = out.wait(call);
        if !is_retried_by_link {
            // These are the steps in the documentation of `open_session_with`.
            assert!(result.unwrap_err().outcome_unknown());
            let error = out.wait(repeat(&out.client, &old)).unwrap_err();
            let Some(&OpError::Moved { session, epoch }) = error.op() else { panic!("{error}") };
            result = out.wait(out.client.attach(SessionKey::new(session, SECRET, epoch + 1)));
        }
        let new = result.expect("no other client has attached the session");
        assert_replaced(&mut out, old, &new);
    }
}

#[test]
#[ignore = "slow"]
fn writes_of_a_replaced_handle_get_their_own_results_across_a_failover() {
    // The connection breaks before the requests have been sent, or before their responses.
    for steps in 0..2 {
        let (mut out, old) = holding_client();
        let before = old.create(&path("/before"), "", CreateMode::Persistent);
        let call = attach(&out.client, &old);
        let after = old.create(&path("/after"), "", CreateMode::Persistent);
        for _ in 0..steps {
            out.step();
        }
        out.disconnect();
        let new = out.wait(call).expect("no other client has attached the session");
        assert_replaced(&mut out, old, &new);
        for (write, name) in [(before, "/before"), (after, "/after")] {
            let result = out.wait(write);
            let found = out.wait(new.exists(&path(name), Consistency::Linearizable)).unwrap();
            match result {
                Ok(written) => assert_eq!(written.stat(), found.as_ref()),
                Err(error) => assert!(error.outcome_unknown() || found.is_none(), "{error}"),
            }
        }
    }
}

#[test]
fn a_session_is_taken_back_before_the_client_has_noticed_that_it_moved() {
    let (mut out, old) = holding_client();
    out.disconnect();
    out.wait(old.create(&path("/a"), "", CreateMode::Ephemeral)).expect("it is attached again");
    out.loses = |message| matches!(message.what, ServerPayload::Detached { .. });
    let other = out.wait(attach(&out.testbed.client(1), &old)).expect("it has the key");
    let new = out.wait(attach(&out.client, &other)).expect("its key is the newest");
    assert_replaced(&mut out, old, &new);
}

#[test]
fn an_attach_with_a_wrong_secret_leaves_the_handle_alone() {
    let (mut out, old) = holding_client();
    let key = SessionKey::new(old.id(), Secret::from_bytes([1; 16]), old.key().epoch + 1);
    let error = out.wait(out.client.attach(key)).expect_err("the secret is wrong");
    assert!(matches!(error.op(), Some(OpError::BadSecret { .. })), "{error}");
    out.disconnect();
    out.wait(old.create(&path("/a"), "", CreateMode::Ephemeral)).expect("the session lives");
}

/// Returns a client of the member with this id, or the remote client, which begins at member 1.
fn client_at(out: &RemoteClient, member: Option<u64>) -> Client {
    member.map_or(out.client.clone(), |member| out.testbed.client(member))
}

#[test]
fn a_repeated_open_gets_no_reply_to_a_write_of_the_earlier_handle() {
    let mut out = RemoteClient::new();
    out.testbed.leader();
    let mut case = 0;
    // `None` stands for the remote client. If `is_left`, the first handle leaves its session open
    // and detaches.
    for first in [Some(1), None] {
        for second in [Some(1), Some(2), None] {
            for is_left in [false, true] {
                case += 1;
                println!("from {first:?} to {second:?}, is_left: {is_left}");
                let secret = Secret::from_bytes([case; 16]);
                let old = out.wait(client_at(&out, first).open_session_with(secret, TTL)).unwrap();
                let call = client_at(&out, second).open_session_with(secret, TTL);
                let _write = old.create(&path(&format!("/old-{case}")), "", CreateMode::Persistent);
                if is_left {
                    let _key = old.clone().leave();
                }
                let new = out.wait(call).unwrap();
                out.run(Duration::from_millis(100));

                assert_eq!((old.id(), old.over()), (new.id(), Some(Detach::Moved)));
                let own = path(&format!("/new-{case}"));
                let written = out.wait(new.create(&own, "", CreateMode::Persistent)).unwrap();
                assert_eq!(written.path(), Some(&own));
            }
        }
    }
}

#[test]
fn a_remote_client_that_has_missed_a_repeated_open_does_not_take_its_session_back() {
    for second in [Some(1), Some(2), None] {
        let (mut out, old) = holding_client();
        out.loses = |message| matches!(message.what, ServerPayload::Detached { .. });
        let new = out.wait(open_again(&client_at(&out, second), &old)).unwrap();
        out.disconnect();
        out.run(Duration::from_millis(300));
        assert_replaced(&mut out, old, &new);
    }
}

#[test]
fn an_open_of_an_idle_session_can_be_repeated_any_number_of_times_on_its_member() {
    let mut testbed = Testbed::new();
    testbed.leader();
    let mut handles = Vec::new();
    for _ in 0..3 {
        let session = testbed.wait(testbed.client(1).open_session_with(SECRET, TTL)).unwrap();
        // On the same member, and with no write in flight, a repeated open keeps the first
        // attachment.
        assert_eq!(session.key().epoch, 1);
        testbed.wait(session.set(&Path::root(), "", None)).unwrap();
        handles.push(session);
    }
}

#[test]
fn a_key_attaches_its_session_only_once() {
    let mut out = RemoteClient::new();
    out.testbed.leader();
    for first in [Some(1), None] {
        for second in [Some(2), None] {
            let opened = out.wait(out.testbed.client(3).open_session(TTL)).unwrap();
            let holder = out.wait(attach(&client_at(&out, first), &opened)).unwrap();
            let error = out.wait(attach(&client_at(&out, second), &opened)).unwrap_err();
            assert!(matches!(error.op(), Some(OpError::Moved { .. })), "{error}");
            out.wait(holder.set(&Path::root(), "", None)).expect("the holder keeps the session");
        }
    }
}

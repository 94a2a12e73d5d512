//! A remote client that attaches, or opens again, a session that it already holds.

use super::*;
use crate::{client::Completion, id::Secret};

const SECRET: Secret = Secret::from_bytes([9; 16]);
const TTL: Duration = Duration::from_secs(30);

/// A call that asks for a second handle to a session.
type Repeat = fn(&Client, &Session) -> Completion<Session>;

fn attach(client: &Client, held: &Session) -> Completion<Session> {
    let key = held.key();
    client.attach(SessionKey::new(key.session, key.secret, key.epoch + 1))
}

fn open_again(client: &Client, _: &Session) -> Completion<Session> {
    client.open_session_with(SECRET, TTL)
}

/// Returns a client and its session. Its random numbers descend, so that a holder that it draws
/// later does not supersede an earlier one by luck.
fn holding_client() -> (RemoteClient, Session) {
    let mut out = RemoteClient::new();
    out.trio.leader();
    let now = Arc::clone(&out.trio.now);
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
fn a_second_handle_is_returned_although_the_response_to_its_attach_is_lost() {
    for repeat in [attach as Repeat, open_again] {
        let (mut out, old) = holding_client();
        out.loses = |message| match &message.what {
            ServerPayload::Attached(attachment) => attachment.epoch > 1,
            _ => false,
        };
        let call = repeat(&out.client, &old);
        out.run(Duration::from_millis(200));
        out.loses = |_| false;
        out.disconnect();
        let new = out.wait(call).expect("no other client has attached the session");
        assert_replaced(&mut out, old, &new);
    }
}

#[test]
fn writes_of_a_replaced_handle_get_their_own_results_across_a_failover() {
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
    let other = out.wait(attach(&out.trio.client(1), &old)).expect("it has the key");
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

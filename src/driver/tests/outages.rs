//! Requests time out during outages, and shutdown completes all pending requests.

use super::*;
use crate::core::request::Unknown;

/// A TTL with which no session expires during a test.
const LONG: Duration = Duration::from_secs(30);
/// The request timeout of these hosts: 200 ticks.
const CALL: Duration = Duration::from_secs(2);

/// Opens a session on member `n`, which takes the lock `/l`.
fn locked(testbed: &mut Testbed, n: u64) -> (Session, crate::client::Position) {
    let opening = testbed.client(n).open_session(LONG);
    let session = testbed.wait(opening).expect("the cluster is whole");
    let mut lock = session.lock(&path("/l"));
    let guard = testbed.until("the lock", |_| lock.try_take()).expect("nobody else wants it");
    (session, guard)
}

/// A graceful shutdown without a quorum must get a response, or it would never finish.
#[test]
fn a_release_without_a_quorum_is_answered_in_time_and_continues() {
    let mut testbed = Testbed::new();
    let at = testbed.leader() % 3 + 1;
    let (session, guard) = locked(&mut testbed, at);
    testbed.board.isolate(id(at));
    testbed.run(Duration::from_secs(1));
    let began = *testbed.now.lock().unwrap();
    let answer = testbed.wait(guard.release());
    assert_eq!(answer, Err(Error::Request(RequestError::Unknown(Unknown::TimedOut))));
    let took = *testbed.now.lock().unwrap() - began;
    assert!(took >= CALL && took < CALL + CALL / 10, "{took:?}");
    testbed.board.heal();
    let mut next = testbed.session(at % 3 + 1).lock(&path("/l"));
    let _guard = testbed.until("the next holder", |_| next.try_take()).expect("it was given back");
    // The first session is still alive, so the release has freed the lock, and not an expiry.
    assert_eq!(session.over(), None, "its end has nothing to do with it");
}

/// A service drops its handles and then its node. The other members must not have to wait for its
/// session to expire, or for an election timeout.
#[test]
fn a_graceful_shutdown_does_not_delay_other_members() {
    let mut testbed = Testbed::new();
    let first = testbed.leader();
    let (session, guard) = locked(&mut testbed, first);
    let mut next = testbed.session(first % 3 + 1).lock(&path("/l"));
    testbed.run(Duration::from_millis(100));
    drop((guard, session));
    // Advances the graceful stop, and returns whether the host needs further turns for it.
    let leaves = |testbed: &mut Testbed| {
        testbed.hosts[first as usize - 1].as_mut().unwrap().prepare_to_stop()
    };
    assert!(leaves(&mut testbed));
    let mut steps = 0;
    while leaves(&mut testbed) {
        testbed.step();
        steps += 1;
        // Ten steps are one election timeout.
        assert!(steps < 10, "it goes on for an election timeout");
    }
    testbed.hosts[first as usize - 1] = None;
    testbed.step();
    assert!(next.try_take().is_some_and(|it| it.is_ok()), "the next one has the lock");
    let leads = |host: &Host| host.node().is_leader();
    assert!(testbed.hosts.iter().flatten().any(leads), "another one has taken over");
}

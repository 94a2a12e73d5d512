//! Requests time out during outages, and shutdown completes all pending requests.

use super::*;
use crate::node::Unknown;

const LONG: Duration = Duration::from_secs(30);
/// The request timeout of these hosts: 200 ticks.
const CALL: Duration = Duration::from_secs(2);

fn locked(trio: &mut Trio, n: u64) -> (Session, crate::client::LockGuard) {
    let opening = trio.client(n).open_session(LONG);
    let session = trio.wait(opening).expect("the cluster is whole");
    let mut lock = session.lock(&path("/l"));
    let guard = trio.until("the lock", |_| lock.try_take()).expect("nobody else wants it");
    (session, guard)
}

/// A graceful shutdown without a quorum must get a response, or it would never finish.
#[test]
fn a_release_without_a_quorum_is_answered_in_time_and_continues() {
    let mut trio = Trio::new();
    let at = trio.leader() % 3 + 1;
    let (session, guard) = locked(&mut trio, at);
    trio.board.isolate(id(at));
    trio.run(Duration::from_secs(1));
    let began = *trio.now.lock().unwrap();
    let answer = trio.wait(guard.release());
    assert_eq!(answer, Err(Error::Request(RequestError::Unknown(Unknown::TimedOut))));
    let took = *trio.now.lock().unwrap() - began;
    assert!(took >= CALL && took < CALL + CALL / 10, "{took:?}");
    trio.board.heal();
    let mut next = trio.session(at % 3 + 1).lock(&path("/l"));
    let _guard = trio.until("the next holder", |_| next.try_take()).expect("it was given back");
    assert_eq!(session.over(), None, "its end has nothing to do with it");
}

/// A service drops its handles and then its node. The other members must not have to wait for its
/// session to expire, or for an election timeout.
#[test]
fn a_graceful_shutdown_does_not_delay_other_members() {
    let mut trio = Trio::new();
    let first = trio.leader();
    let (session, guard) = locked(&mut trio, first);
    let mut next = trio.session(first % 3 + 1).lock(&path("/l"));
    trio.run(Duration::from_millis(100));
    drop((guard, session));
    let leaves =
        |trio: &mut Trio| trio.hosts[first as usize - 1].as_mut().unwrap().prepare_to_stop();
    assert!(leaves(&mut trio));
    let mut steps = 0;
    while leaves(&mut trio) {
        trio.step();
        steps += 1;
        assert!(steps < 10, "it goes on for an election timeout");
    }
    trio.hosts[first as usize - 1] = None;
    trio.step();
    assert!(next.try_take().is_some_and(|it| it.is_ok()), "the next one has the lock");
    let leads = |host: &Host| host.node().is_leader();
    assert!(trio.hosts.iter().flatten().any(leads), "another one has taken over");
}

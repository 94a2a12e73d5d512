//! ACL checks for handles with identities, and the redaction of secrets.
//!
//! The user `ann` owns `/ann`, whose ACL admits only its creator. `owner` and `session` have her
//! identity, and `world` and `stranger` have none. "Hers" in an `expect` means that she has the
//! right, and "open" that everybody has it.

use testkit::log::LogCapture;

use super::*;
use crate::{
    base::{
        id::Secret,
        op::{Acl, DigestId, Grant, Identities, Identity, Principal, Quota, Rights},
    },
    client::{Changes, Completion, SessionKey, Watcher},
    core::{namespace::View, request::Consistency::Linearizable},
};

const HASH: &str = "hash-that-nobody-may-see";

fn ann() -> Identities {
    let id = DigestId::new("ann", HASH).expect("short");
    Identities::new([Identity::Digest(id)]).expect("one")
}

/// Makes the same call through either a client or a session.
macro_rules! ask {
    ($testbed:expr, $asker:expr, $call:ident ( $($arg:expr),* )) => {{
        let answer = $asker.$call($($arg),*);
        $testbed.wait(answer)
    }};
}

fn no_auth(at: &str, right: Rights) -> OpError {
    OpError::NoAuth { path: path(at), right }
}

/// Returns the error with which the state machine has rejected a request.
fn refusal<T: std::fmt::Debug>(answer: Result<T, Error>) -> OpError {
    answer.expect_err("it is not allowed").op().expect("refused by its rights").clone()
}

fn session_of(testbed: &mut Testbed, client: &Client) -> Session {
    let opened = client.open_session(Duration::from_secs(3));
    testbed.wait(opened).expect("the cluster is whole")
}

fn view(testbed: &mut Testbed, view: impl Fn() -> Completion<View>) -> View {
    testbed.wait(view()).expect("it runs")
}

#[test]
fn a_handle_has_the_permissions_of_its_identities() {
    let mut testbed = Testbed::new();
    let world = testbed.client(1);
    let owner = world.with_identities(ann());
    assert!(*owner.identities() == ann() && *world.identities() == Identities::none());
    let at = path("/ann");
    ask!(testbed, owner, create(&at, "mine", CreateMode::Persistent)).expect("open");
    let kept = ask!(testbed, owner, set_acl(&at, Acl::creator(), Some(0))).expect("open");
    assert_eq!(kept.stat().map(|stat| stat.aversion), Some(1));
    let session = session_of(&mut testbed, &owner);
    let stranger = session_of(&mut testbed, &world);
    let no = no_auth("/ann", Rights::READ);
    // The results must be the same with and without a session.
    macro_rules! alike {
        ($owner:expr, $other:expr, $n:expr) => {{
            ask!(testbed, $owner, get(&at, Linearizable)).expect("hers");
            assert!(ask!(testbed, $owner, exists(&at, Linearizable)).expect("hers").is_some());
            let (acl, _) = ask!(testbed, $owner, get_acl(&at, Linearizable)).expect("hers");
            let shown = &acl.grants()[0].principal;
            assert!(matches!(shown, Principal::Digest(id) if id.hash() == HASH));
            let quota = Some(Quota { nodes_hard: Some(2 + $n), ..Quota::default() });
            // A quota needs ADMIN on the parent, which here is the root.
            ask!(testbed, $owner, set_quota(&at, quota)).expect("the root is open");
            let below = at.join(&format!("n{}", $n)).expect("valid");
            ask!(testbed, $owner, create(&below, "", CreateMode::Persistent)).expect("hers");
            let found = ask!(testbed, $owner, quota(&at, Linearizable)).expect("hers");
            // The usage counts `/ann` and its one child.
            assert_eq!(found.map(|(quota, usage)| (Some(quota), usage.nodes)), Some((quota, 2)));
            let page =
                ask!(testbed, $owner, list(List::of(at.clone()), Linearizable)).expect("hers");
            assert_eq!(page.children.len(), 1);
            // The flag says whether the count was cut off at its limit.
            let count = ask!(testbed, $owner, descendants(&at, Linearizable)).expect("hers");
            assert_eq!(count, (1, false));
            ask!(testbed, $owner, set(&below, "", None)).expect("hers");
            for refused in [
                refusal(ask!(testbed, $other, get(&at, Linearizable))),
                refusal(ask!(testbed, $other, exists(&at, Linearizable))),
                refusal(ask!(testbed, $other, get_acl(&at, Linearizable))),
                refusal(ask!(testbed, $other, quota(&at, Linearizable))),
                refusal(ask!(testbed, $other, descendants(&at, Linearizable))),
                refusal(ask!(testbed, $other, list(List::of(at.clone()), Linearizable))),
                refusal(view(&mut testbed, || $other.view()).read(&at).map_err(op)),
            ] {
                assert_eq!(refused, no);
            }
            let denied = |right| no_auth("/ann", right);
            let refused = ask!(testbed, $other, set(&at, "", None));
            assert_eq!(refusal(refused), denied(Rights::WRITE));
            let refused = ask!(testbed, $other, set_acl(&at, Acl::open(), None));
            assert_eq!(refusal(refused), denied(Rights::ADMIN));
            let refused = ask!(testbed, $other, delete_tree(&below));
            assert_eq!(refusal(refused), denied(Rights::DELETE));
            // The host publishes views only while they are in use. The first of these is a
            // published one, and the one after the pause has to be requested from the node.
            assert!(view(&mut testbed, || $owner.view()).read(&at).is_ok());
            testbed.run(Duration::from_secs(1));
            assert!(view(&mut testbed, || $owner.view()).read(&at).is_ok());
            assert_eq!(view(&mut testbed, || $other.view()).read(&at).map(drop), Err(no.clone()));
            ask!(testbed, $owner, delete_tree(&below)).expect("hers");
        }};
    }
    // The last argument gives each run its own child and its own quota.
    alike!(owner, world, 0);
    alike!(session, stranger, 1);
    // The session's client acts outside the session, with the same identities.
    assert_eq!(*session.client().identities(), ann());
    let ephemeral = path("/ann/e");
    ask!(testbed, session, create(&ephemeral, "", CreateMode::Ephemeral)).expect("hers");
    // The list of a session's znodes omits those that the caller may not see.
    for (owned, count) in [
        (ask!(testbed, owner, owned(session.id().lease(), None, Linearizable)), 1),
        (ask!(testbed, stranger, owned(session.id().lease(), None, Linearizable)), 0),
    ] {
        assert_eq!(owned.expect("it lives").paths.len(), count);
    }
}

/// Converts the error of a view to that of a request.
fn op(error: OpError) -> Error {
    crate::core::request::RequestError::Op(error).into()
}

/// Runs the hosts for 100 ms, and returns the watcher's next changes, if there are any.
fn take(testbed: &mut Testbed, watcher: &mut Watcher) -> Option<Changes> {
    testbed.run(Duration::from_millis(100));
    watcher.next_timeout(Duration::ZERO).map(|changes| changes.expect("it goes on"))
}

#[test]
fn watches_locks_and_elections_have_the_permissions_of_their_caller() {
    let mut testbed = Testbed::new();
    let world = testbed.client(2);
    let owner = world.with_identities(ann());
    let at = path("/ann");
    let acl = Some(Acl::creator());
    let (path_of, mode) = (at.clone().into(), CreateMode::Persistent);
    let make = Op::Create { path: path_of, data: "".into(), mode, acl };
    ask!(testbed, owner, txn(make.into())).expect("open");
    let session = session_of(&mut testbed, &owner);
    let stranger = session_of(&mut testbed, &world);
    let everything = || Filter::Subtree(Path::root());
    let mut told = ask!(testbed, owner, watch(everything(), None)).expect("armed");
    let mut told_in_session = ask!(testbed, session, watch(everything(), None)).expect("armed");
    let mut hidden = ask!(testbed, world, watch(everything(), None)).expect("armed");
    let mut hidden_in_session = ask!(testbed, stranger, watch(everything(), None)).expect("armed");
    assert!(told.view().read(&at).is_ok() && hidden.view().read(&at).is_err());
    ask!(testbed, owner, set(&at, "1", None)).expect("hers");
    for watcher in [&mut told, &mut told_in_session] {
        assert!(take(&mut testbed, watcher).is_some());
    }
    for watcher in [&mut hidden, &mut hidden_in_session] {
        assert_eq!(take(&mut testbed, watcher), None);
    }
    // A watch of a session ends with it.
    let closed = session_of(&mut testbed, &world);
    let mut its = ask!(testbed, closed, watch(everything(), None)).expect("armed");
    let close = closed.close();
    testbed.wait(close).expect("closed");
    let ended = its.next_timeout(Duration::ZERO);
    assert!(matches!(ended, Some(Err(Error::WatchEnded(_)))), "{ended:?}");
    // The lock's znodes have the ACL of their parent.
    let lock = session.lock(&path("/ann/lock"));
    let refused = stranger.lock(&path("/ann/lock"));
    let (mut lock, mut refused) = (lock, refused);
    let guard = testbed.until("the lock", |_| lock.try_take()).expect("hers");
    let refused = testbed.until("an end", |_| refused.try_take()).map(drop);
    assert!(matches!(refusal(refused), OpError::NoAuth { .. }));
    let second = session_of(&mut testbed, &owner);
    let mut next = second.lock(&path("/ann/lock"));
    testbed.until("its place", |_| next.ahead());
    let released = guard.release();
    testbed.wait(released).expect("released");
    let next = testbed.until("the lock", |_| next.try_take());
    drop(next.expect("she was told that the first is gone"));
    let mut leader = session.campaign(&path("/ann/leader"), "1");
    drop(testbed.until("the leadership", |_| leader.try_take()).expect("hers"));
}

/// A session takes the identities of the client that attaches it.
#[test]
fn an_attached_session_has_the_identities_of_the_attaching_client() {
    let mut testbed = Testbed::new();
    let owner = testbed.client(1).with_identities(ann());
    let at = path("/ann");
    ask!(testbed, owner, create(&at, "", CreateMode::Persistent)).expect("open");
    ask!(testbed, owner, set_acl(&at, Acl::creator(), None)).expect("open");
    let session = session_of(&mut testbed, &owner);
    // `leave` gives up the handle without closing the session.
    let key = session.leave();
    // Each attachment needs a higher epoch than the last.
    let next = |key: SessionKey| SessionKey::new(key.session, key.secret, key.epoch + 1);
    let attached = testbed.client(2).attach(next(key));
    let session = testbed.wait(attached).expect("it lives");
    let refused = ask!(testbed, session, set(&at, "", None));
    assert_eq!(refusal(refused), no_auth("/ann", Rights::WRITE));
    let refused = ask!(testbed, session, get(&at, Linearizable));
    assert_eq!(refusal(refused), no_auth("/ann", Rights::READ));
    let attached = testbed.client(3).with_identities(ann()).attach(next(session.leave()));
    let session = testbed.wait(attached).expect("it lives");
    ask!(testbed, session, get(&at, Linearizable)).expect("hers again");
}

#[test]
fn a_rate_limited_request_gets_a_retry_delay_and_is_not_overtaken() {
    let mut testbed = Testbed::new();
    let now = Arc::clone(&testbed.now);
    // A sole voter with a rate limit replaces the three hosts.
    let board = MemoryNetwork::new();
    let restored = Restored::new(StoreId::from_bytes([9; 16]), Boot { counter: 1, nonce: 9 });
    let config = Config::founding(ClusterId::named("alone"), id(1), [id(1)])
        .found_at_once(true)
        .tick_interval(Duration::from_millis(10))
        // Ten operations a second, in bursts of two, so the third waits for up to 100 ms.
        .session_rate(10, 2);
    let inbox = Inbox::new();
    let line = board.connect(id(1), inbox.clone());
    let alone = Host::builder(config.build().expect("in range"));
    let clock = Arc::clone(&now);
    let mut drawn = 0u8;
    let alone = alone
        .simulated(Clock::new(move || *clock.lock().unwrap()), move || {
            drawn += 1;
            [drawn; 16]
        })
        .transport(line, inbox)
        .open(Log::Memory.with(restored))
        .expect("it opens");
    testbed.hosts = vec![Some(alone)];
    let session = testbed.session(1);
    let make = |n: u32| session.create(&path(&format!("/n{n}")), "", CreateMode::Persistent);
    let made: Vec<_> = (1..=4).map(make).collect();
    let mut answers = made.into_iter().map(|it| testbed.wait(it)).collect::<Vec<_>>().into_iter();
    assert!(answers.next().is_some_and(|it| it.is_ok()));
    assert!(answers.next().is_some_and(|it| it.is_ok()));
    let Some(Err(early)) = answers.next() else { panic!("the third in a moment") };
    assert!(matches!(early, Error::Submit(SubmitError::RateLimited { .. })), "{early:?}");
    // The fourth write is not sent, because it would overtake the refused third.
    assert_eq!(answers.next().map(|it| it.map(drop)), Some(Err(Error::Withheld)));
    let wait = early.retry_after().expect("it is known");
    assert!(early.is_retryable() && wait <= Duration::from_millis(100), "{wait:?}");
    testbed.run(wait);
    let made = testbed.wait(make(3)).expect("as was said");
    assert!(made.path() == Some(&path("/n3")));
    assert_eq!(Error::Withheld.retry_after(), None);
}

#[test]
fn secrets_are_in_no_reply_no_log_and_no_debug_text() {
    let logged = LogCapture::default();
    let logger = || logged.logger();
    let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
    let hosts = (1..=3).map(|n| Some(host_with(n, &board, &now, |it| it.logger(logger()))));
    let mut testbed = Testbed { hosts: hosts.collect(), board, now };
    testbed.leader();
    let mut shown = String::new();
    let mut show = |it: &dyn std::fmt::Debug| shown.push_str(&format!("{it:?} {it:#?}\n"));
    let (world, at) = (testbed.client(1), path("/ann"));
    let owner = world.with_identities(ann());
    let hash = DigestId::new("ann", HASH).expect("short");
    let all = Grant { principal: Principal::Digest(hash), rights: Rights::ALL };
    let read = Grant { principal: Principal::World, rights: Rights::READ };
    let acl = Acl::new([all, read]).expect("two");
    let secret = Secret::from_bytes(*b"0123456789abcdef");
    let opened = owner.open_session_with(secret, Duration::from_secs(3));
    let session = testbed.wait(opened).expect("the cluster is whole");
    show(&(&owner, &session, session.key(), ann(), &acl));
    let mut watcher =
        ask!(testbed, session, watch(Filter::Subtree(Path::root()), None)).expect("on");
    let made = Op::Create {
        path: at.clone().into(),
        data: "1".into(),
        mode: CreateMode::Persistent,
        acl: Some(acl.clone()),
    };
    show(&ask!(testbed, session, txn(Txn::all([made.clone()]))).expect("open"));
    show(&ask!(testbed, session, set_acl(&at, acl, None)).expect("hers"));
    // Only the owner can read the password hash, and `Debug` output never shows it.
    let (hers, _) = ask!(testbed, owner, get_acl(&at, Linearizable)).expect("hers");
    assert!(matches!(&hers.grants()[0].principal, Principal::Digest(id) if id.hash() == HASH));
    // Like ZooKeeper, the member shows `x` in place of the hash to a client without ADMIN.
    let (masked, _) = ask!(testbed, world, get_acl(&at, Linearizable)).expect("it may be read");
    assert!(matches!(&masked.grants()[0].principal, Principal::Digest(id) if id.hash() == "x"));
    let in_txn = ask!(testbed, world, txn(Op::GetAcl { path: at.clone() }.into())).expect("read");
    let crate::base::op::Outcome::Acl { acl: read_acl, .. } = &in_txn.outcome else {
        panic!("an ACL")
    };
    assert_eq!(read_acl, &masked, "a transaction masks the hash too");
    show(&(hers, masked, in_txn, &made));
    // These two writes fail, so that errors are shown too.
    show(&ask!(testbed, world, set(&at, "", None)));
    show(&ask!(testbed, session, txn(made.into())));
    show(&take(&mut testbed, &mut watcher));
    // The secret is wrong, so this shows the error of a refused attachment.
    let forged = SessionKey::new(session.id(), Secret::from_bytes([7; 16]), 9);
    show(&ask!(testbed, owner, attach(forged)).map(drop));
    show(&view(&mut testbed, || owner.view()));
    show(&testbed.hosts[0].as_ref().map(|host| (host, host.node())));
    // The crash of member 1 gives the others something to log.
    let restarted = testbed.hosts.remove(0);
    drop(restarted);
    testbed.hosts.insert(0, None);
    testbed.run(Duration::from_secs(2));
    let logged = logged.text();
    assert!(!logged.is_empty(), "something was logged");
    for (what, text) in [("shown", shown), ("logged", logged)] {
        // The last two are the start of the secret as a list of bytes, and in hexadecimal.
        for secret in [HASH, "0123456789abcdef", "48, 49, 50", "30313233"] {
            assert!(!text.contains(secret), "{secret} is {what}");
        }
    }
}

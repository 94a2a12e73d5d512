//! Tests of the handles and their dispatcher, on a link whose member the test plays.
//!
//! A response repeats the number of its request, and 0 is that of a message that answers none. The
//! member must check a claim before its lock is granted (docs/design/claims.md). Time starts at 0,
//! and passes only with `set_time`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use bytes::BytesMut;
use parking_lot::Mutex;

use super::{Dispatcher, Entropy};
use crate::{
    base::{
        id::{LeaseId, Lineage, SessionId, Zxid},
        op::{
            Child, CreateMode, Identities, LeaseStat, Op, OpError, Outcome, Page, Rights, Stat, Txn,
        },
        path::Path,
    },
    client::{
        Acquire, Client, Error, Lease, LeaseState, NodeGone, Position, Session, Shared, Written,
        mailbox::{Calls, Mailbox},
        state::{
            followed::{FollowedCell, Freshness, Scope},
            writes::{Outlet, QueuedWrite, WriteQueue},
        },
    },
    core::{
        recipes::State,
        remote::{
            ClientMessage, ClientPayload, Link, LinkEvent, LinkOptions, MemberState,
            PROTOCOL_VERSION, ServerMessage, ServerPayload,
        },
        request::{
            Attachment, Claim, ClaimStatus, Detach, ReadOutcome, Request, SessionEndpoint as _,
            SubmitError, WatchId,
        },
    },
    driver::dispatch::{
        ids::ConnectionId,
        routes::{Routed, WatchOwner},
    },
    sys::task::Clock,
};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(9);
const SESSION: SessionId = SessionId::new(7).unwrap();
const LEASE: LeaseId = LeaseId::new(9).unwrap();
const LINEAGE: Lineage = Lineage::from_bytes([1; 16]);
const PRESENT: ServerPayload = ServerPayload::ClaimChecked(ClaimStatus::Present);

/// The host of a remote client, whose steps a test can run one by one.
struct Host {
    dispatcher: Dispatcher,
    link: Link,
    client: Client,
    now: Arc<Mutex<Duration>>,
}

impl Host {
    /// Returns a host that is connected, and a session of it.
    fn with_session() -> (Self, Session) {
        let mut host = Self::new(Shared::remote);
        let mut opened = host.client.open_session(TTL);
        host.answer(attached(1));
        (host, opened.try_take().unwrap().unwrap())
    }

    /// Returns a host that is connected. `share` decides whether its handles count as remote.
    fn new(share: fn(Arc<Mailbox>, Clock) -> Shared) -> Self {
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let reading = Arc::clone(&now);
        let clock = Clock::new(move || *reading.lock());
        // The mailbox holds 64 calls, which no test reaches.
        let shared = Arc::new(share(Arc::new(Mailbox::new(64)), clock));
        let mut host = Self {
            dispatcher: Dispatcher::new(Arc::clone(&shared), Entropy::new(|| Ok([1; 16]))),
            // The closure is the source of random bytes, and `None` says that it has none.
            link: Link::new(LinkOptions::DEFAULT, Duration::ZERO, || None),
            client: Client::new(shared, Identities::none()),
            now,
        };
        host.link.connected();
        let state = MemberState {
            lineage: LINEAGE,
            has_leader: true,
            version: PROTOCOL_VERSION,
            ..MemberState::default()
        };
        host.receive(0, ServerPayload::State(state));
        host
    }

    /// Passes a message to the link, without delivering its outputs.
    fn receive(&mut self, number: u64, what: ServerPayload) {
        let mut frame = BytesMut::new();
        ServerMessage { number, what }.put(&mut frame);
        self.link.receive(frame.freeze()).unwrap();
    }

    /// Passes the outputs of the link to the dispatcher.
    fn deliver_outputs(&mut self) {
        while let Some(event) = self.link.next_event() {
            match event {
                LinkEvent::Output(output) => self.dispatcher.deliver(output, &mut self.link),
                LinkEvent::Refused(ticket, error) => {
                    self.dispatcher.refused(ticket, error, &mut self.link);
                }
                event => panic!("unexpected {event:?}"),
            }
        }
    }

    /// Passes the calls of the handles to the dispatcher.
    fn take_calls(&mut self) {
        let mut calls = Calls::new();
        self.dispatcher.shared.mailbox.take(&mut calls);
        for (since, call) in calls {
            self.dispatcher.call(call, since, &mut self.link);
        }
    }

    fn turn(&mut self) {
        self.deliver_outputs();
        self.dispatcher.deliver_claim_updates(&mut self.link);
        self.take_calls();
        self.dispatcher.pump(&mut self.link);
        self.dispatcher.wake();
    }

    /// Runs a turn, and returns the messages for the member that have a number.
    fn sent(&mut self) -> Vec<ClientMessage> {
        self.turn();
        let frame = self.link.send(usize::MAX).unwrap_or_default();
        ClientMessage::all(frame).flatten().filter(|message| message.number != 0).collect()
    }

    /// Delivers a message from the member, and runs a turn.
    fn tell(&mut self, number: u64, what: ServerPayload) {
        self.receive(number, what);
        self.turn();
    }

    /// Answers the last message that the next turn sends.
    fn answer(&mut self, what: ServerPayload) {
        let number = self.sent().pop().expect("a request was sent").number;
        self.tell(number, what);
    }

    fn set_time(&mut self, now: Duration) {
        *self.now.lock() = now;
        self.link.begin_turn(now);
        self.dispatcher.begin_turn(now);
        self.dispatcher.shared.timers.fire();
    }

    /// Submits a keep-alive, and returns its number.
    fn keep_alive(&mut self) -> u64 {
        self.link.submit(Request::KeepAlive { session: SESSION, epoch: 1, acked: 0 }).unwrap().0
    }

    /// Returns the lease `LEASE` of `session`, which ends long before the session does.
    fn lease(&mut self, session: &Session) -> Lease {
        let mut granted = session.grant_lease(TTL / 3);
        self.answer(reply(Ok(Outcome::Granted { lease: LEASE, ttl: TTL / 3 })));
        granted.try_take().unwrap().unwrap()
    }

    /// Makes a contender the first in its queue. Returns the number of its unchecked claim too.
    fn contend(&mut self, session: &Session) -> (Acquire, u64) {
        let acquire = session.lock(&path("/lock"));
        let create = self.sent().pop().unwrap();
        let ClientPayload::Request(Request::SessionTxn { txn, .. }) = create.what else {
            panic!("no write was sent")
        };
        let Some(Op::Create { path: prefix, .. }) = txn.ops().next() else {
            panic!("no znode is created")
        };
        // The member appends the sequence number to the name of the contender's znode.
        let own = path(&format!("{prefix}0000000000"));
        let name = own.name().to_owned();
        self.tell(create.number, reply(Ok(Outcome::Created { path: own, stat: Stat::default() })));

        // The contender then asks for the check of its claim, and lists the queue.
        let [claim, list] = self.sent().try_into().unwrap();
        let children = vec![Child { name, stat: None, data: None, acl: None }];
        let page = Page { children, resume: None, stat: Stat::default(), count: None };
        self.tell(list.number, reply(Ok(Outcome::Listed(page))));
        (acquire, claim.number)
    }

    /// Returns a lock that is held, and the number of its claim.
    fn lock(&mut self, session: &Session) -> (Position, u64) {
        let (mut acquire, claim) = self.contend(session);
        self.tell(claim, PRESENT);
        (acquire.try_take().unwrap().unwrap(), claim)
    }
}

fn path(text: &str) -> Path {
    text.parse().unwrap()
}

/// Returns the response to a write.
fn reply(result: Result<Outcome, OpError>) -> ServerPayload {
    ServerPayload::Reply { zxid: Zxid::ZERO, result: result.map(Some).map_err(Into::into) }
}

/// Returns the response that attaches `SESSION` with `epoch`.
fn attached(epoch: u64) -> ServerPayload {
    // The deadline is not sent. The link computes it on its own clock.
    let until = Duration::ZERO;
    ServerPayload::Attached(Attachment {
        session: SESSION,
        epoch,
        ttl: TTL,
        until,
        last_seq: 0,
        lineage: LINEAGE,
    })
}

fn detached(cause: Detach) -> ServerPayload {
    ServerPayload::Detached { session: SESSION, epoch: 1, cause }
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

#[test]
fn the_observer_of_a_lease_is_woken_at_once_by_whatever_ends_or_suspends_it() {
    type Change = fn(&mut Host, &Lease);
    // Each case has an event, and the state that the lease must have directly after it.
    let cases: [(Change, LeaseState); 6] = [
        // The handles do not wait for the host.
        (|_, lease| drop(lease.clone().revoke()), LeaseState::Lost),
        (|_, lease| drop(lease.session().clone().close()), LeaseState::Lost),
        (
            |host, _| host.tell(0, ServerPayload::LeaseEnded { session: SESSION, lease: LEASE }),
            LeaseState::Lost,
        ),
        (|host, _| host.tell(0, detached(Detach::Expired)), LeaseState::Lost),
        (|host, _| host.dispatcher.shared.end("the host has stopped"), LeaseState::Lost),
        (|host, lease| host.set_time(lease.until()), LeaseState::Suspended),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let (mut host, session) = Host::with_session();
        let lease = host.lease(&session);
        let flag = Arc::new(WakeFlag::default());
        let waker = Waker::from(Arc::clone(&flag));
        let mut context = Context::from_waker(&waker);
        let mut states = lease.states();
        let first = states.poll_next(&mut context);
        assert!(matches!(first, Poll::Ready(Some(LeaseState::Held { .. }))));
        assert!(states.poll_next(&mut context).is_pending());

        change(&mut host, &lease);
        assert_eq!(lease.state(), expected, "case {index}");
        assert!(flag.0.load(Ordering::Acquire), "case {index}");
        assert_eq!(states.poll_next(&mut context), Poll::Ready(Some(expected)), "case {index}");
    }
}

#[test]
fn a_lease_from_an_earlier_attachment_is_held_only_after_a_renewal() {
    let (mut host, session) = Host::with_session();
    // This handle is for a lease that already exists, so it knows of no renewal yet.
    let mut kept = session.lease(LEASE);
    let stat = LeaseStat { lease: LEASE, session: SESSION, ttl: TTL, remaining: TTL, nodes: 0 };
    host.answer(ServerPayload::Found { zxid: Zxid::ZERO, outcome: ReadOutcome::Lease(stat) });
    let lease = kept.try_take().unwrap().unwrap();
    assert_eq!(lease.state(), LeaseState::Suspended);
    host.dispatcher.tick(&mut host.link);
    host.answer(ServerPayload::Renewed);
    assert!(matches!(lease.state(), LeaseState::Held { .. }));
}

#[test]
fn a_lock_is_granted_only_once_its_claim_is_checked_and_its_session_is_held() {
    let (mut host, session) = Host::with_session();
    let (mut acquire, claim) = host.contend(&session);
    assert!(acquire.try_take().is_none(), "the claim is unchecked");
    host.set_time(TTL);
    host.tell(claim, PRESENT);
    assert!(acquire.try_take().is_none(), "the session is suspended");
    // The grant is deferred, and is tried again at a tick.
    assert!(host.dispatcher.waits_for_a_tick());

    let keep_alive = host.keep_alive();
    host.tell(keep_alive, ServerPayload::Renewed);
    host.dispatcher.tick(&mut host.link);
    host.turn();
    let guard = acquire.try_take().unwrap().unwrap();
    // The claim is checked again after each failover, and a repeated result must not disturb the
    // guard.
    host.tell(claim, PRESENT);
    assert!(matches!(guard.state(), State::Held { .. }));
}

#[test]
fn a_removed_claim_is_lost_by_the_time_that_the_next_renewal_is_delivered() {
    let (mut host, session) = Host::with_session();
    let (guard, claim) = host.lock(&session);
    let keep_alive = host.keep_alive();
    host.receive(claim, ServerPayload::ClaimRemoved);
    host.receive(keep_alive, ServerPayload::Renewed);
    // Another thread may look at the guard before the rest of the turn.
    host.deliver_outputs();
    assert_eq!(guard.state(), State::Lost);
}

#[test]
fn the_claim_of_a_connection_is_routed_until_it_is_removed() {
    let (mut host, _session) = Host::with_session();
    let claim = Claim { session: SESSION, path: path("/a"), as_of: Zxid::ZERO };
    let (watch, _) = host.link.track_claim(claim).unwrap();
    // The claim belongs to a client in another process, which knows it by the number 5.
    let client = ConnectionId::remote(1, 1);
    host.dispatcher.routes.watch(watch, WatchOwner::Connection(client, 5));
    for (status, is_tracked) in [(ClaimStatus::Present, true), (ClaimStatus::Removed, false)] {
        host.tell(watch.0, ServerPayload::ClaimChecked(status));
        let routed = host.dispatcher.routes.next_routed();
        assert!(matches!(routed, Some((_, Routed::Claim(5, actual))) if actual == status));
        assert_eq!(host.dispatcher.routes.watch_owner(watch).is_some(), is_tracked);
    }
}

#[test]
fn a_release_and_a_close_keep_a_stopping_host_waiting_until_they_are_answered() {
    let (mut host, session) = Host::with_session();
    let (guard, _) = host.lock(&session);
    assert!(!host.dispatcher.is_releasing());
    drop(guard);
    host.take_calls();
    assert!(host.dispatcher.is_releasing());
    assert!(host.dispatcher.pump(&mut host.link), "the deletion is work for the endpoint");
    host.answer(reply(Ok(Outcome::Deleted)));
    assert!(!host.dispatcher.is_releasing());

    drop(session.close());
    host.turn();
    assert!(host.dispatcher.is_releasing());
    host.answer(reply(Ok(Outcome::Closed)));
    assert!(!host.dispatcher.is_releasing());
}

#[test]
fn a_release_that_gets_no_response_times_out() {
    let (mut host, session) = Host::with_session();
    let (guard, _) = host.lock(&session);
    let mut released = guard.release();
    host.turn();
    // This times out everything that has begun before the first second.
    host.dispatcher.give_up(SECOND);
    assert_eq!(released.try_take(), Some(Err(Error::timed_out())));
}

#[test]
fn a_release_that_is_denied_or_refused_fails_and_is_tried_again_later() {
    let denied = reply(Err(OpError::NoAuth { path: path("/lock"), right: Rights::DELETE }));
    let refused = ServerPayload::Refused(SubmitError::Refused { why: "no".to_owned() });
    for response in [denied, refused] {
        let (mut host, session) = Host::with_session();
        let (guard, _) = host.lock(&session);
        let mut released = guard.release();
        host.answer(response.clone());

        let is_write = |message: &ClientMessage| {
            matches!(message.what, ClientPayload::Request(Request::SessionTxn { .. }))
        };
        // The ticks of 100 ms cover a minute.
        let is_repeated = (1..=600).any(|ticks| {
            host.set_time(ticks * SECOND / 10);
            host.dispatcher.tick(&mut host.link);
            host.sent().iter().any(is_write)
        });
        assert!(is_repeated, "the znode blocks all later contenders: {response:?}");
        assert!(matches!(released.try_take(), Some(Err(_))), "{response:?}");
    }
}

#[test]
fn the_calls_of_a_handle_fail_once_another_handle_has_its_session() {
    let (mut host, old) = Host::with_session();
    // This write is invalid, because only a sequential znode may have such a path. As long as its
    // refusal is unread, later writes of the session are withheld. The move must take precedence.
    let path_of_directory = Path::sequential_prefix("/a/").unwrap();
    let mode = CreateMode::Persistent;
    let invalid = Op::Create { path: path_of_directory, data: "".into(), mode, acl: None };
    let _unread = old.txn(invalid.into());
    let mut attach = host.client.attach(old.key());
    let number = host.sent().pop().unwrap().number;

    let mut write = old.create(&path("/a"), "", mode);
    let mut acquire = old.lock(&path("/lock"));
    host.receive(0, detached(Detach::Moved));
    // This is the first epoch of the next holder of the session.
    host.receive(number, attached(1 << 20));
    assert_eq!(host.sent(), []);
    let _new = attach.try_take().unwrap().unwrap();
    let over = Error::SessionOver { session: SESSION, cause: Detach::Moved };
    assert_eq!(write.try_take().unwrap().err(), Some(over.clone()));
    assert_eq!(acquire.try_take().unwrap().err(), Some(over));
}

#[test]
fn only_a_write_that_succeeds_measures_the_latency() {
    let (mut host, session) = Host::with_session();
    let exists = OpError::NodeExists { path: path("/a") };
    // The first write takes a second, and the second fails at once.
    for result in [Ok(Outcome::Checked), Err(exists)] {
        let _write = session.create(&path("/a"), "", CreateMode::Persistent);
        let number = host.sent().pop().unwrap().number;
        host.set_time(SECOND);
        host.tell(number, reply(result));
        // The allowance is twice the measured time.
        assert_eq!(host.dispatcher.shared.write_latency.allowance(1), 2 * SECOND);
    }
}

/// A queue that sends one write each time that it is advanced, and records whether it succeeded.
struct RecordingQueue {
    session: Session,
    successes: Mutex<Vec<bool>>,
}

impl WriteQueue for RecordingQueue {
    fn accept(&self) {}

    fn advance(self: Arc<Self>, outlet: Outlet<'_>) -> usize {
        let Outlet::Open(submit) = outlet else { panic!("the host takes writes") };
        let queue = Arc::downgrade(&self);
        let txn = Txn::new(Op::Exists { path: path("/a") });
        submit(self.session.cell(), txn, QueuedWrite { queue, position: 0 }).unwrap();
        // This is the number of writes that have failed.
        0
    }

    fn respond(&self, _: u64, result: Result<Written, Error>, _: &mut Vec<Waker>) {
        self.successes.lock().push(result.is_ok());
    }

    fn end(&self, _: &NodeGone) {}
}

#[test]
fn a_queue_learns_the_outcome_of_its_write_however_late() {
    let (mut host, session) = Host::with_session();
    let queue = Arc::new(RecordingQueue { session, successes: Mutex::default() });
    // The result is the number of writes that were submitted.
    assert_eq!(host.dispatcher.send_writes(vec![queue.clone()], &mut host.link), 1);
    let number = host.sent().pop().unwrap().number;
    host.set_time(60 * SECOND);
    host.link.tick();
    host.tell(number, reply(Ok(Outcome::Exists(None))));
    assert_eq!(*queue.successes.lock(), [true]);
}

#[test]
fn a_follower_of_a_replaced_node_is_loaded_again_by_the_time_that_a_write_has_succeeded() {
    // These handles count as those of a member, whose node can be replaced. A follower with the id
    // 1 first waits for a *barrier*, a linearizable read, and is then loaded through a watch.
    let mut host = Host::new(Shared::new);
    let shared = Arc::clone(&host.dispatcher.shared);
    let who = Identities::none();
    let cell = FollowedCell::new(1, path("/a"), Scope::Value, Freshness::CaughtUp, who);
    shared.followed.lock().insert(1, Arc::new(cell));
    assert!(host.dispatcher.pump(&mut host.link), "the barrier is work for the endpoint");
    host.answer(ServerPayload::Found { zxid: Zxid::ZERO, outcome: ReadOutcome::Barrier });
    let watch = host.sent()[0].number;
    host.dispatcher.content(WatchId(watch), Zxid::ZERO, Vec::new());

    // The next dispatcher finds no leader for its barrier. The success of a write shows that there
    // is one again, so the follower must not wait for a tick.
    host.dispatcher.end(&NodeGone::Closed("the node is replaced".to_owned()));
    host.dispatcher = Dispatcher::new(shared, Entropy::new(|| Ok([1; 16])));
    host.answer(ServerPayload::Refused(SubmitError::NoLeader));
    assert!(host.dispatcher.waits_for_a_tick(), "the barrier is tried again");
    let _write = host.client.create(&path("/a"), "", CreateMode::Persistent);
    host.answer(reply(Ok(Outcome::Checked)));
    let is_load = |message: &ClientMessage| matches!(message.what, ClientPayload::Watch { .. });
    assert!(host.sent().iter().any(is_load));
}

#[test]
fn the_wait_of_a_call_shortens_only_its_own_timeout() {
    let second = Duration::from_secs(1);
    let mut host = Host::new(Shared::remote);
    host.dispatcher.begin_turn(10 * second);
    host.dispatcher.give_up(9 * second);
    let exists = || host.client.exists(&crate::Path::root(), crate::Consistency::Local);
    let [waited, fresh] = [exists(), exists()];
    let mut calls = Calls::new();
    host.dispatcher.shared.mailbox.take(&mut calls);
    for ((_, call), since) in calls.into_iter().zip([Some(second), None]) {
        host.dispatcher.call(call, since, &mut host.link);
    }
    host.dispatcher.give_up(9 * second);
    assert!(waited.is_done() && !fresh.is_done());
}

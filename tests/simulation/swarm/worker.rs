//! The workload of each member: reads and writes of registers, a queue, locks, and a watch.
//!
//! A `Worker` is the core workload of one process, whichever kind of client that has. (It is
//! unrelated to `ClientKind::Worker`.) It holds a session, drives the smaller workloads of the
//! neighboring modules, and records what it is told in the shared `Journal`.
//!
//! A *register* is one of the znodes `/register-N`, which all workers read and write, and whose
//! history must be linearizable. The worker's watch covers the whole tree, and resumes after a
//! restart.
//!
//! This file itself checks that local reads never go back (`local reads`), that an event precedes
//! the response to its write (`events first`), and that a view is no older than a delivered event
//! (`views`).

mod session;

use std::{
    cell::RefCell,
    num::NonZeroU32,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        id::{NodeId, Zxid},
        op::{CreateMode, Filter, OpError, Outcome, Stat},
        path::Path,
    },
    client::{Answer, Completion, Error, Session, Watcher, Written},
    core::{
        namespace::View,
        node::ReadOp,
        request::{Consistency, Watch},
    },
    sim::{
        Application, Instance,
        check::{Operation, Seen},
    },
};

use self::session::SessionState;
use super::{
    abandoned_sessions::AbandonedSessions,
    acl::AclReader,
    contender::{Contender, Resource},
    expiry::{ExpiryWorkload, LEASED},
    journal::{Journal, QUEUE, watch_of},
    moving_client::MovingClient,
    node_calls::NodeCalls,
    queue::Queue,
    scans::ScanWorkload,
    subtrees::{QUOTA_ROOT, Subtrees},
    transactions::TxnWorkload,
    zookeeper::APPENDED,
};

#[derive(Debug)]
pub(super) struct Worker {
    node: NodeId,
    /// The name of the worker's watch.
    name: String,
    journal: Rc<RefCell<Journal>>,
    /// The pending creations of the parent znodes.
    setup: Vec<Completion<Written>>,
    /// Whether the parent znodes exist.
    ready: bool,
    /// The time of the next request, on the member's clock.
    next_at: Duration,
    session: SessionState,
    /// The last request of a session before it was closed, and that session.
    last_request: Option<(Completion<Written>, Session)>,
    /// The number of sessions that the worker has opened or attached, which makes the names of
    /// their queues unique.
    sessions: u64,
    /// Pending writes, each with its id in the history, and its register.
    writes: Vec<(usize, u64, Completion<Written>)>,
    /// Pending linearizable reads, each with its id in the history.
    reads: Vec<(usize, Completion<(Bytes, Stat)>)>,
    /// Pending local reads.
    local: Vec<Completion<Answer>>,
    /// The highest zxid that a local read has reflected.
    local_zxid: Zxid,
    /// The numbered writes of the current session.
    queue: Option<Queue>,
    contenders: Vec<(Resource, Rc<RefCell<Contender>>)>,
    watch: Watching,
    txn_workload: TxnWorkload,
    acl_reader: AclReader,
    /// The reads of a client that moves between members, and must never see an older state.
    moving_client: MovingClient,
    /// Sessions that are opened and then never renewed.
    abandoned: AbandonedSessions,
    /// Leases and expiring znodes.
    expiry: ExpiryWorkload,
    subtrees: Subtrees,
    node_calls: Option<NodeCalls>,
    scans: ScanWorkload,
    /// Views requested after an event, each with the minimum zxid that it must reflect.
    views: Vec<(Zxid, Completion<View>)>,
    /// A watch of the session. It is `Err` while the registration is pending.
    own_watch: Option<Result<Box<Watcher>, Completion<Watcher>>>,
}

/// The state of the worker's watch on the whole tree.
#[derive(Debug)]
enum Watching {
    Not,
    /// The pending registration, and the zxid after which the watch resumes, if it does.
    Arming(Box<Completion<Watcher>>, Option<Zxid>),
    /// An active watch, and the member's zxid at its registration. Up to that zxid, the watch
    /// replays the history.
    On(Box<Watcher>, Zxid),
}

impl Worker {
    pub(super) fn new(node: NodeId, journal: Rc<RefCell<Journal>>, has_node_calls: bool) -> Self {
        Self {
            node,
            name: watch_of(node),
            journal,
            setup: Vec::new(),
            ready: false,
            next_at: Duration::ZERO,
            session: SessionState::None,
            last_request: None,
            sessions: 0,
            writes: Vec::new(),
            reads: Vec::new(),
            local: Vec::new(),
            local_zxid: Zxid::ZERO,
            queue: None,
            contenders: Vec::new(),
            watch: Watching::Not,
            txn_workload: TxnWorkload::default(),
            acl_reader: AclReader::new(node.as_u64()),
            moving_client: MovingClient::default(),
            abandoned: AbandonedSessions::default(),
            expiry: ExpiryWorkload::default(),
            subtrees: Subtrees::default(),
            node_calls: has_node_calls.then(NodeCalls::default),
            scans: ScanWorkload::default(),
            views: Vec::new(),
            own_watch: None,
        }
    }

    /// Creates the parent znodes, unless another worker already has.
    fn set_up(&mut self, at: &mut Instance<'_>) {
        if self.setup.is_empty() {
            let paths = [QUEUE, APPENDED, LEASED, QUOTA_ROOT]
                .into_iter()
                .chain(RESOURCES.iter().map(|resource| resource.written));
            let create = |text: &str| {
                let path: Path = text.parse().expect("valid");
                at.client.create(&path, "0", CreateMode::Persistent)
            };
            self.setup = paths.map(create).collect();
        }
        let mut failed = false;
        self.setup.retain_mut(|create| match create.try_take() {
            None => true,
            Some(answer) => {
                let there = |error: Error| matches!(error.op(), Some(OpError::NodeExists { .. }));
                failed |= !answer.map_or_else(there, |_| true);
                false
            }
        });
        // After a failure, the next call makes all creations again.
        if failed {
            self.setup.clear();
        } else if self.setup.is_empty() {
            self.ready = true;
            for resource in RESOURCES {
                let name = format!("{}.{}", at.node, at.life);
                let contender = Rc::new(RefCell::new(Contender::new(name, resource)));
                self.journal.borrow_mut().add_contender(resource.path, &contender);
                self.contenders.push((resource, contender));
            }
        }
    }

    /// Registers the watch whenever there is none, and passes its deliveries to the checker.
    fn watch(&mut self, at: &mut Instance<'_>) {
        let mut journal = self.journal.borrow_mut();
        let mut context = Context::from_waker(Waker::noop());
        self.watch = match std::mem::replace(&mut self.watch, Watching::Not) {
            Watching::Not => {
                let from = journal.resume.get(&self.node).copied();
                let filter = Filter::Subtree(Path::root());
                let watch = if journal.marks {
                    let progress_ticks = NonZeroU32::new(MARK_TICKS);
                    Watch { progress_ticks, ..Watch::of(filter, CREDIT) }
                } else {
                    Watch::of(filter, AMPLE)
                };
                let arming = at.client.watch_with(Watch { from, ..watch });
                Watching::Arming(Box::new(arming), from)
            }
            Watching::Arming(mut arming, from) => match arming.try_take() {
                None => Watching::Arming(arming, from),
                Some(Ok(watcher)) => {
                    let now = watcher.view().zxid();
                    journal.watches.armed(&self.name, from.unwrap_or(now));
                    Watching::On(Box::new(watcher), now)
                }
                Some(Err(_)) => {
                    // The zxid to resume from is no longer retained, or not reached yet.
                    journal.resume.remove(&self.node);
                    Watching::Not
                }
            },
            Watching::On(mut watcher, current) => loop {
                match watcher.poll_next(&mut context) {
                    Poll::Pending => break Watching::On(watcher, current),
                    Poll::Ready(Some(Ok(changes))) => {
                        journal.resume.insert(self.node, changes.zxid);
                        if let Err(why) = journal.watches.told(&self.name, &changes) {
                            journal.broken("watches", why);
                        }
                        if self.views.len() < IN_FLIGHT_MAX && at.rng.chance(50_000) {
                            self.views.push((changes.zxid, at.client.view()));
                        }
                        // This request reaches the member after any credit that was just returned.
                        if journal.marks && at.rng.chance(200_000) {
                            watcher.ask_progress();
                        }
                    }
                    // The watch has ended, as when its position has left the history. The next one
                    // starts from the present.
                    Poll::Ready(_) => {
                        journal.resume.remove(&self.node);
                        break Watching::Not;
                    }
                }
            },
        };
    }

    /// Checks that the watch delivered a write before this member's response to it.
    fn shown(&self, journal: &mut Journal, written: &Written) {
        let zxid = match &written.outcome {
            Outcome::Set { stat } => stat.mzxid,
            Outcome::Created { stat, .. } => stat.czxid,
            _ => return,
        };
        journal.watches.acknowledged(zxid);
        // The client that moves between members must see this write in its later reads.
        journal.client_position.last_write = journal.client_position.last_write.max(zxid);
        let caught_up = match &self.watch {
            // A watch with little credit may run out of it, and then delivers after the response.
            _ if journal.marks => false,
            // A watch that still replays the history may lag behind the responses.
            Watching::On(_, current) => {
                journal.resume.get(&self.node).is_some_and(|resume| resume > current)
            }
            _ => false,
        };
        if caught_up {
            if let Err(why) = journal.watches.shown(&self.name, zxid) {
                journal.broken("events first", why);
            }
        }
    }

    /// Collects the responses that have arrived, and records or checks each.
    fn take_answers(&mut self) {
        let journal = Rc::clone(&self.journal);
        let journal = &mut *journal.borrow_mut();
        let mut written = Vec::new();
        self.writes.retain_mut(|(entry, register, write)| {
            let Some(answer) = write.try_take() else {
                return true;
            };
            journal.answered += 1;
            match seen(answer.as_ref().map(|written| match &written.outcome {
                Outcome::Set { stat } => Seen::Set(stat.version),
                _ => Seen::Done,
            })) {
                Some(seen) => journal.linear.end(*entry, seen),
                None => journal.linear.refused(*entry),
            }
            journal.fresh = *register;
            written.extend(answer);
            false
        });
        self.reads.retain_mut(|(entry, read)| {
            let Some(answer) = read.try_take() else {
                return true;
            };
            journal.answered += 1;
            let number = |data: &[u8]| String::from_utf8_lossy(data).parse().unwrap_or(u64::MAX);
            let found = |(data, stat): &(Bytes, Stat)| Seen::Found(number(data), stat.version);
            match seen(answer.as_ref().map(found)) {
                // A read without a result constrains nothing, so the history leaves it out.
                Some(Seen::Unknown) | None => journal.linear.refused(*entry),
                Some(seen) => journal.linear.end(*entry, seen),
            }
            false
        });
        self.local.retain_mut(|read| {
            let Some(answer) = read.try_take() else {
                return true;
            };
            journal.answered += 1;
            if let Ok(answer) = answer {
                if answer.zxid < self.local_zxid {
                    let then = self.local_zxid;
                    let now = answer.zxid;
                    let why = format!("reads at {} go back: {then}, {now}", self.node);
                    journal.broken("local reads", why);
                }
                self.local_zxid = self.local_zxid.max(answer.zxid);
            }
            false
        });
        self.views.retain_mut(|(told, view)| {
            let Some(answer) = view.try_take() else {
                return true;
            };
            if let Some(view) = answer.ok().filter(|view| view.zxid() < *told) {
                let why = format!("{told} was delivered, but the view is at {}", view.zxid());
                journal.broken("views", why);
            }
            false
        });
        if let Some(queue) = &mut self.queue {
            written.extend(queue.poll(journal));
        }
        written.extend(self.txn_workload.poll(journal));
        if let Err(why) = self.acl_reader.poll(journal) {
            journal.broken("rights", why);
        }
        for written in written {
            self.shown(journal, &written);
        }
    }

    /// Makes a random request. The ranges of `what` are the shares of the workloads, in percent.
    fn submit(&mut self, at: &mut Instance<'_>) {
        let mut journal = self.journal.borrow_mut();
        if journal.over {
            return;
        }
        let register = at.rng.below(REGISTERS);
        let path: Path = format!("/register-{register}").parse().expect("valid");
        let what = at.rng.below(100);
        let session = match &self.session {
            SessionState::Open(session, _) => Some(session),
            _ => None,
        };
        match what {
            0 => self.scans.submit(&journal, at),
            1..30 if self.reads.len() < IN_FLIGHT_MAX => {
                // Half of the reads go to `fresh`, the register whose write was answered last,
                // because a stale read is most likely to miss that write.
                let register = if at.rng.chance(500_000) { journal.fresh } else { register };
                let path: Path = format!("/register-{register}").parse().expect("valid");
                let entry = journal.linear.begin(register, Operation::Read);
                self.reads.push((entry, at.client.get(&path, Consistency::Linearizable)));
            }
            30..34 => self.moving_client.read(&journal, at),
            34..40 if self.local.len() < IN_FLIGHT_MAX => {
                self.local.push(at.client.read(ReadOp::Exists(path), Consistency::Local));
            }
            40..57 => {
                if let Some((queue, session)) = self.queue.as_mut().zip(session) {
                    match what {
                        40 => queue.push_large(session, &mut journal.queued),
                        // The 0 is the item's padding, in bytes.
                        _ => queue.push(session, 0, &mut journal.queued),
                    }
                }
            }
            57..59 => self.abandoned.submit(at),
            59 => self.subtrees.submit(session, at),
            60..68 => {
                let session = session.filter(|_| at.rng.chance(500_000));
                self.txn_workload.submit(at.client, session, &mut journal, at.rng);
            }
            68..71 => self.expiry.submit(session, &mut journal, at),
            71..78 => self.acl_reader.submit(at.client, session, &mut journal, at.rng),
            78..100 if self.writes.len() < IN_FLIGHT_MAX => {
                journal.next_value += 1;
                let value = journal.next_value;
                // A version below 4 is often right, because deletions keep the versions low.
                let expected = at.rng.chance(400_000).then(|| at.rng.below(4));
                let operation = match at.rng.below(100) {
                    0..15 => Operation::Create { value },
                    15..20 => Operation::Delete { expected },
                    _ => Operation::Set { value, expected },
                };
                let entry = journal.linear.begin(register, operation);
                // With or without a session.
                let session = session.filter(|_| at.rng.chance(500_000));
                let data = value.to_string();
                let mode = CreateMode::Persistent;
                let write = match (operation, session) {
                    (Operation::Create { .. }, Some(session)) => session.create(&path, data, mode),
                    (Operation::Create { .. }, None) => at.client.create(&path, data, mode),
                    (Operation::Delete { .. }, Some(session)) => session.delete(&path, expected),
                    (Operation::Delete { .. }, None) => at.client.delete(&path, expected),
                    (_, Some(session)) => session.set(&path, data, expected),
                    (_, None) => at.client.set(&path, data, expected),
                };
                self.writes.push((entry, register, write));
            }
            _ => {}
        }
    }
}

impl Application for Worker {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.work(at);
        let mut journal = self.journal.borrow_mut();
        if journal.over {
            // This tells the end of the run which request the worker still waits for.
            journal.open.insert(self.node, self.awaited());
        }
    }
}

impl Worker {
    /// Describes the pending request, if any.
    fn awaited(&self) -> Option<&'static str> {
        let mut contenders = self.contenders.iter();
        let queue = || self.queue.as_ref().is_some_and(Queue::is_waiting);
        match () {
            () if !self.ready => Some("the parent znodes"),
            () if !self.writes.is_empty() => Some("a write"),
            () if !self.reads.is_empty() => Some("a read"),
            () if !self.local.is_empty() => Some("a local read"),
            () if matches!(self.session, SessionState::Opening(..)) => Some("a session"),
            () if matches!(self.session, SessionState::Attaching(_)) => Some("an attachment"),
            () if queue() => Some("a write to the queue"),
            () if self.txn_workload.is_waiting() => Some("a transaction"),
            () if self.acl_reader.is_waiting() => Some("a request under an ACL"),
            () if self.moving_client.is_waiting() => Some("a read with a minimum zxid"),
            () if self.expiry.is_waiting() => Some("a lease or an expiring znode"),
            () if self.subtrees.is_waiting() => Some("a subtree"),
            () if self.scans.is_waiting() => Some("a scan"),
            () if self.abandoned.is_waiting() => Some("a session to abandon"),
            () if matches!(self.own_watch, Some(Err(_))) => Some("a watch of its session"),
            () if !matches!(self.watch, Watching::On(..)) => Some("a watch"),
            () => contenders
                .find_map(|(_, contender)| contender.borrow().awaited())
                .or_else(|| self.node_calls.as_ref()?.awaited()),
        }
    }

    /// Takes one step of every workload. Events are read before responses, which `shown` relies on.
    fn work(&mut self, at: &mut Instance<'_>) {
        self.watch(at);
        self.watch_in_session();
        {
            let mut journal = self.journal.borrow_mut();
            self.moving_client.poll(&mut journal, at);
            self.abandoned.poll(&mut journal, at);
            self.expiry.poll(&mut journal, at);
            self.subtrees.poll(&mut journal, at.client);
        }
        self.take_answers();
        self.keep_session(at);
        if !self.ready {
            return self.set_up(at);
        }
        let session = match &self.session {
            SessionState::Open(session, _) => Some(session),
            _ => None,
        };
        let scanned = self.scans.poll(session, &mut self.journal.borrow_mut(), at);
        if let Err(why) = scanned {
            self.journal.borrow_mut().broken("scans", why);
        }
        if let Some(calls) = &mut self.node_calls {
            calls.poll(&mut self.journal.borrow_mut(), at);
        }
        let over = self.journal.borrow().over;
        for (resource, contender) in &self.contenders {
            let mut contender = contender.borrow_mut();
            // At the end of the run, a contender gets no session, and so makes no new attempt.
            let done = contender.poll(session.filter(|_| !over), at);
            // `contested` has the holders compared after this step. They cannot change in a step in
            // which no contender may hold its lock.
            if contender.may_hold() {
                self.journal.borrow_mut().contested = true;
            }
            for (zxid, token) in done {
                self.journal.borrow_mut().wrote(resource.path, zxid, token);
            }
        }
        if at.now >= self.next_at {
            self.submit(at);
            let pace = self.journal.borrow().pace;
            self.next_at = at.now + at.rng.exponential(pace);
        }
    }
}

/// Converts a response into a result of the model, or `None` if the request had no effect and
/// observed nothing.
pub(super) fn seen(answer: Result<Seen, &Error>) -> Option<Seen> {
    match answer {
        Ok(seen) => Some(seen),
        Err(error) if error.outcome_unknown() => Some(Seen::Unknown),
        Err(error) => match error.op() {
            Some(OpError::NoNode { .. }) => Some(Seen::NoNode),
            Some(OpError::NodeExists { .. }) => Some(Seen::NodeExists),
            Some(OpError::BadVersion { .. }) => Some(Seen::BadVersion),
            _ => None,
        },
    }
}

/// The lock and the election for which all workers contend. Their holders make fenced writes to
/// `written`.
pub(super) const RESOURCES: [Resource; 2] = [
    Resource { path: "/lock", written: "/by-holder", election: false },
    Resource { path: "/election", written: "/by-leader", election: true },
];
/// The number of registers. It is small, so that the workers conflict.
pub(super) const REGISTERS: u64 = 5;
/// The limit on a worker's pending requests of each kind.
const IN_FLIGHT_MAX: usize = 6;
/// The credit of a watch that requests progress notifications.
pub(super) const CREDIT: u32 = 8;
/// A credit that no burst of events uses up, so that no response may overtake the watch.
const AMPLE: u32 = 1 << 16;
/// The interval of progress notifications, in ticks.
const MARK_TICKS: u32 = 4;

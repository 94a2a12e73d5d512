//! The workload of each member: reads and writes of registers, a queue, locks, and a watch.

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
    client::{Answer, Completion, Error, Session, Watcher, Written},
    id::{NodeId, Zxid},
    namespace::View,
    node::{Consistency, ReadOp, Watch},
    op::{CreateMode, Filter, OpError, Outcome, Stat},
    path::Path,
    sim::{
        Application, Instance,
        check::{Operation, Seen},
    },
};

use self::session::Tenure;
use super::{
    abandoned_sessions::Lapses,
    acl::Visitor,
    contender::{Contest, Prize},
    expiry::{Fading, LEASED},
    moving_client::Stay,
    queue::Queue,
    records::{Books, QUEUE, watch_of},
    subtrees::{PEN, Subtrees},
    transactions::Exchange,
};

#[derive(Debug)]
pub(super) struct Worker {
    node: NodeId,
    /// The name of the worker's watch.
    name: String,
    books: Rc<RefCell<Books>>,
    setup: Vec<Completion<Written>>,
    ready: bool,
    next_at: Duration,
    session: Tenure,
    /// The last request of a session before it was closed.
    farewell: Option<(Completion<Written>, Session)>,
    sessions: u64,
    /// Pending writes, each with its register.
    writes: Vec<(usize, u64, Completion<Written>)>,
    reads: Vec<(usize, Completion<(Bytes, Stat)>)>,
    local: Vec<Completion<Answer>>,
    local_zxid: Zxid,
    queue: Option<Queue>,
    contests: Vec<(Prize, Rc<RefCell<Contest>>)>,
    watch: Watching,
    exchange: Exchange,
    visitor: Visitor,
    stay: Stay,
    lapses: Lapses,
    fading: Fading,
    subtrees: Subtrees,
    /// Views requested after an event, each with the minimum zxid that it must reflect.
    views: Vec<(Zxid, Completion<View>)>,
    /// A watch of the session.
    own_watch: Option<Result<Box<Watcher>, Completion<Watcher>>>,
}

#[derive(Debug)]
enum Watching {
    Not,
    Arming(Box<Completion<Watcher>>, Option<Zxid>),
    /// An active watch, and the transaction up to which it must catch up.
    On(Box<Watcher>, Zxid),
}

impl Worker {
    pub(super) fn new(node: NodeId, books: Rc<RefCell<Books>>) -> Self {
        Self {
            node,
            name: watch_of(node),
            books,
            setup: Vec::new(),
            ready: false,
            next_at: Duration::ZERO,
            session: Tenure::None,
            farewell: None,
            sessions: 0,
            writes: Vec::new(),
            reads: Vec::new(),
            local: Vec::new(),
            local_zxid: Zxid::ZERO,
            queue: None,
            contests: Vec::new(),
            watch: Watching::Not,
            exchange: Exchange::default(),
            visitor: Visitor::new(node.as_u64()),
            stay: Stay::default(),
            lapses: Lapses::default(),
            fading: Fading::default(),
            subtrees: Subtrees::default(),
            views: Vec::new(),
            own_watch: None,
        }
    }

    /// Creates the parent znodes, unless another worker already has.
    fn set_up(&mut self, at: &mut Instance<'_>) {
        if self.setup.is_empty() {
            let paths =
                [QUEUE, LEASED, PEN].into_iter().chain(PRIZES.iter().map(|prize| prize.written));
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
        if failed {
            self.setup.clear();
        } else if self.setup.is_empty() {
            self.ready = true;
            for prize in PRIZES {
                let name = format!("{}.{}", at.node, at.life);
                let contest = Rc::new(RefCell::new(Contest::new(name, prize)));
                self.books.borrow_mut().contends(prize.path, &contest);
                self.contests.push((prize, contest));
            }
        }
    }

    fn watch(&mut self, at: &mut Instance<'_>) {
        let mut books = self.books.borrow_mut();
        let mut context = Context::from_waker(Waker::noop());
        self.watch = match std::mem::replace(&mut self.watch, Watching::Not) {
            Watching::Not => {
                let from = books.resume.get(&self.node).copied();
                let filter = Filter::Subtree(Path::root());
                let arming = match books.marks {
                    true => {
                        let progress_ticks = NonZeroU32::new(MARK_TICKS);
                        let watch = Watch { from, progress_ticks, ..Watch::of(filter, CREDIT) };
                        at.client.watch_with(watch)
                    }
                    false => at.client.watch(filter, from),
                };
                Watching::Arming(Box::new(arming), from)
            }
            Watching::Arming(mut arming, from) => match arming.try_take() {
                None => Watching::Arming(arming, from),
                Some(Ok(watcher)) => {
                    let now = watcher.view().zxid();
                    books.watches.armed(&self.name, from.unwrap_or(now));
                    Watching::On(Box::new(watcher), now)
                }
                Some(Err(_)) => {
                    // The zxid to resume from is no longer retained, or not reached yet.
                    books.resume.remove(&self.node);
                    Watching::Not
                }
            },
            Watching::On(mut watcher, current) => loop {
                match watcher.poll_next(&mut context) {
                    Poll::Pending => break Watching::On(watcher, current),
                    Poll::Ready(Some(Ok(changes))) => {
                        books.resume.insert(self.node, changes.zxid);
                        if let Err(why) = books.watches.told(&self.name, &changes) {
                            books.broken("watches", why);
                        }
                        if self.views.len() < OUT_MAX && at.rng.chance(50_000) {
                            self.views.push((changes.zxid, at.client.view()));
                        }
                        // This is ordered after any credit that was just returned.
                        if books.marks && at.rng.chance(200_000) {
                            watcher.ask_progress();
                        }
                    }
                    Poll::Ready(_) => {
                        books.resume.remove(&self.node);
                        break Watching::Not;
                    }
                }
            },
        };
    }

    /// Checks that the watch delivered a write before this member's response to it.
    fn shown(&self, books: &mut Books, written: &Written) {
        let zxid = match &written.outcome {
            Outcome::Set { stat } => stat.mzxid,
            Outcome::Created { stat, .. } => stat.czxid,
            _ => return,
        };
        books.watches.acknowledged(zxid);
        books.journey.heard = books.journey.heard.max(zxid);
        let caught_up = match &self.watch {
            // A watch without credit delivers later.
            _ if books.marks => false,
            Watching::On(_, current) => books.resume.get(&self.node).is_some_and(|it| it > current),
            _ => false,
        };
        if caught_up {
            if let Err(why) = books.watches.shown(&self.name, zxid) {
                books.broken("events first", why);
            }
        }
    }

    fn take_answers(&mut self) {
        let books = Rc::clone(&self.books);
        let books = &mut *books.borrow_mut();
        let mut written = Vec::new();
        self.writes.retain_mut(|(entry, register, write)| {
            let Some(answer) = write.try_take() else {
                return true;
            };
            books.answered += 1;
            match seen(answer.as_ref().map(|written| match &written.outcome {
                Outcome::Set { stat } => Seen::Set(stat.version),
                _ => Seen::Done,
            })) {
                Some(seen) => books.linear.end(*entry, seen),
                None => books.linear.refused(*entry),
            }
            books.fresh = *register;
            written.extend(answer);
            false
        });
        self.reads.retain_mut(|(entry, read)| {
            let Some(answer) = read.try_take() else {
                return true;
            };
            books.answered += 1;
            let number = |data: &[u8]| String::from_utf8_lossy(data).parse().unwrap_or(u64::MAX);
            let found = |(data, stat): &(Bytes, Stat)| Seen::Found(number(data), stat.version);
            match seen(answer.as_ref().map(found)) {
                Some(Seen::Unknown) | None => books.linear.refused(*entry),
                Some(seen) => books.linear.end(*entry, seen),
            }
            false
        });
        self.local.retain_mut(|read| {
            let Some(answer) = read.try_take() else {
                return true;
            };
            books.answered += 1;
            if let Ok(answer) = answer {
                if answer.zxid < self.local_zxid {
                    let (then, now) = (self.local_zxid, answer.zxid);
                    let why = format!("reads at {} go back: {then}, {now}", self.node);
                    books.broken("local reads", why);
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
                books.broken("views", why);
            }
            false
        });
        if let Some(queue) = &mut self.queue {
            written.extend(queue.poll(books));
        }
        written.extend(self.exchange.poll(books));
        if let Err(why) = self.visitor.poll(books) {
            books.broken("rights", why);
        }
        for written in written {
            self.shown(books, &written);
        }
    }

    /// Makes a random request.
    fn ask(&mut self, at: &mut Instance<'_>) {
        let mut books = self.books.borrow_mut();
        if books.over {
            return;
        }
        let register = at.rng.below(REGISTERS);
        let path: Path = format!("/register-{register}").parse().expect("valid");
        let what = at.rng.below(100);
        let session = match &self.session {
            Tenure::Open(session, _) => Some(session),
            _ => None,
        };
        match what {
            0..30 if self.reads.len() < OUT_MAX => {
                // A stale read is most likely to miss the latest write of any worker.
                let register = if at.rng.chance(500_000) { books.fresh } else { register };
                let path: Path = format!("/register-{register}").parse().expect("valid");
                let entry = books.linear.begin(register, Operation::Read);
                self.reads.push((entry, at.client.get(&path, Consistency::Linearizable)));
            }
            30..34 => self.stay.read(&books, at),
            34..40 if self.local.len() < OUT_MAX => {
                self.local.push(at.client.read(ReadOp::Exists(path), Consistency::Local));
            }
            40..57 => {
                if let (Some(queue), Some(session)) = (&mut self.queue, session) {
                    match what {
                        40 => queue.push_large(session, &mut books.queued),
                        _ => queue.push(session, 0, &mut books.queued),
                    }
                }
            }
            57..59 => self.lapses.ask(at),
            59 => self.subtrees.ask(session, at),
            60..68 => {
                let session = session.filter(|_| at.rng.chance(500_000));
                self.exchange.ask(at.client, session, &mut books, at.rng);
            }
            68..71 => self.fading.ask(session, &mut books, at),
            71..78 => self.visitor.ask(at.client, session, &mut books, at.rng),
            78..100 if self.writes.len() < OUT_MAX => {
                books.next_value += 1;
                let value = books.next_value;
                let expected = at.rng.chance(400_000).then(|| at.rng.below(4));
                let operation = match at.rng.below(100) {
                    0..15 => Operation::Create { value },
                    15..20 => Operation::Delete { expected },
                    _ => Operation::Set { value, expected },
                };
                let entry = books.linear.begin(register, operation);
                // With or without a session.
                let session = session.filter(|_| at.rng.chance(500_000));
                let (data, mode) = (value.to_string(), CreateMode::Persistent);
                let write = match (operation, session) {
                    (Operation::Create { .. }, Some(it)) => it.create(&path, data, mode),
                    (Operation::Create { .. }, None) => at.client.create(&path, data, mode),
                    (Operation::Delete { .. }, Some(it)) => it.delete(&path, expected),
                    (Operation::Delete { .. }, None) => at.client.delete(&path, expected),
                    (_, Some(it)) => it.set(&path, data, expected),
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
        let mut books = self.books.borrow_mut();
        if books.over {
            books.open.insert(self.node, self.awaited());
        }
    }
}

impl Worker {
    /// Describes the pending request, if any.
    fn awaited(&self) -> Option<&'static str> {
        let mut contests = self.contests.iter();
        let queue = || self.queue.as_ref().is_some_and(Queue::is_waiting);
        match () {
            () if !self.ready => Some("the parent znodes"),
            () if !self.writes.is_empty() => Some("a write"),
            () if !self.reads.is_empty() => Some("a read"),
            () if !self.local.is_empty() => Some("a local read"),
            () if matches!(self.session, Tenure::Opening(..)) => Some("a session"),
            () if matches!(self.session, Tenure::Attaching(_)) => Some("an attachment"),
            () if queue() => Some("a place in the queue"),
            () if self.exchange.is_waiting() => Some("a transaction"),
            () if self.visitor.is_waiting() => Some("a request under an ACL"),
            () if self.stay.is_waiting() => Some("a read with a minimum zxid"),
            () if self.fading.is_waiting() => Some("a lease or an expiring znode"),
            () if self.subtrees.is_waiting() => Some("a subtree"),
            () if self.lapses.is_waiting() => Some("a session to abandon"),
            () if matches!(self.own_watch, Some(Err(_))) => Some("a watch of its session"),
            () if !matches!(self.watch, Watching::On(..)) => Some("a watch"),
            () => contests.find_map(|(_, it)| it.borrow().awaited()),
        }
    }

    fn work(&mut self, at: &mut Instance<'_>) {
        self.watch(at);
        self.watch_in_session();
        {
            let mut books = self.books.borrow_mut();
            self.stay.poll(&mut books, at);
            self.lapses.poll(&mut books, at);
            self.fading.poll(&mut books, at);
            self.subtrees.poll(&mut books, at.client);
        }
        self.take_answers();
        self.keep_session(at);
        if !self.ready {
            return self.set_up(at);
        }
        let session = match &self.session {
            Tenure::Open(session, _) => Some(session),
            _ => None,
        };
        let over = self.books.borrow().over;
        for (prize, contest) in &self.contests {
            let mut contest = contest.borrow_mut();
            let done = contest.poll(session.filter(|_| !over), at);
            if contest.may_hold() {
                self.books.borrow_mut().contested = true;
            }
            for (zxid, token) in done {
                self.books.borrow_mut().wrote(prize.path, zxid, token);
            }
        }
        if at.now >= self.next_at {
            self.ask(at);
            let pace = self.books.borrow().pace;
            self.next_at = at.now + at.rng.exponential(pace);
        }
    }
}

/// Converts a response into a result of the model, or `None` if the request had no effect and
/// observed nothing.
fn seen(answer: Result<Seen, &Error>) -> Option<Seen> {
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

const PRIZES: [Prize; 2] = [
    Prize { path: "/lock", written: "/by-holder", election: false },
    Prize { path: "/election", written: "/by-leader", election: true },
];
pub(super) const REGISTERS: u64 = 5;
const OUT_MAX: usize = 6;
/// The credit of a watch that requests progress notifications.
const CREDIT: u32 = 8;
const MARK_TICKS: u32 = 4;
pub(super) const TTL: Duration = Duration::from_secs(2);

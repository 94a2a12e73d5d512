//! A ZooKeeper client in each process (docs/design/testing.md, "ZooKeeper clients").
//!
//! It speaks ZooKeeper's wire protocol to the members' ports. This file itself checks that the
//! zxids of the responses never go back, also across connections. In requests, a version of -1
//! matches any.
//!
//! Some checks of the other clients do not apply:
//!
//! - Watches may have gaps. A ZooKeeper watch fires once, and the protocol allows the client to
//!   miss changes until it sets the next watch. The tests of `src/zookeeper` cover the watches that
//!   a client sets again on a new connection.
//! - The deadlines of leases are not checked. A server answers a ping before the cluster has
//!   renewed the session, so the answer promises the client no deadline. The cluster expires these
//!   sessions with the same code as all others, which the other clients check.
//! - Transactions, ACLs, quotas, TTLs and moves of sessions are not checked. The port translates
//!   these features into the commands that the other clients use and check. `tests/interop`
//!   compares the translation with ZooKeeper.
//! - Progress is not checked. The client's own library, and not this crate, decides when to change
//!   servers. The simulated client does so at random.

mod appends;
pub(super) mod crowd;
mod link;
mod lock;
mod registers;

use std::{cell::RefCell, rc::Rc, time::Duration};

pub(super) use self::appends::{APPENDED, Appends};
use self::{
    link::{Arrival, Link, Session},
    lock::Lock,
    registers::Registers,
};
use super::journal::Journal;
use crate::{
    base::id::NodeId,
    sim::{Application, Instance, clients::Sockets},
    zookeeper::{
        AclEntry, CreateRequest, ErrorCode, Id, OpCode, PathRecord, ReplyHeader, Request, Response,
        SetDataRequest, VersionRequest, WatchedRequest,
    },
};

pub(super) struct ZooKeeperClient {
    node: NodeId,
    journal: Rc<RefCell<Journal>>,
    sockets: Sockets,
    /// Selects the server of the next connection.
    choice: u64,
    link: Option<Link>,
    session: Option<Session>,
    /// The number of appends in all its sessions so far.
    appends: u64,
    /// The highest zxid in any response.
    zxid: i64,
    /// The earliest time of the next connection.
    dials_at: Duration,
    /// The time of the next random request.
    acts_at: Duration,
    registers: Registers,
    lock: Lock,
}

/// The purpose of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// Its response needs no attention.
    Other,
    /// The append with this number.
    Append(u64),
    /// A write of a register, with its id in the history.
    Write(usize),
    /// A read, with its id in the history and its register.
    Read(usize, u64),
    Lock,
    /// The last request of `send_each_kind`. After its response, the session is closed.
    Last,
    Close,
}

impl ZooKeeperClient {
    pub(super) fn new(node: NodeId, journal: Rc<RefCell<Journal>>, sockets: Sockets) -> Self {
        Self {
            node,
            journal,
            sockets,
            choice: node.as_u64(),
            link: None,
            session: None,
            appends: 0,
            zxid: 0,
            dials_at: Duration::ZERO,
            acts_at: Duration::ZERO,
            registers: Registers::default(),
            lock: Lock::default(),
        }
    }

    /// Handles the packets that have arrived.
    fn receive(&mut self, journal: &mut Journal, at: &Instance<'_>) -> Result<(), String> {
        while let Some(packet) = self.link.as_mut().and_then(|link| link.receive(at.now)) {
            let link = self.link.as_mut().expect("it has received");
            match link.decode(&packet)? {
                Arrival::Session(Some(session)) => self.session = Some(session),
                Arrival::Session(None) => self.end_session(journal),
                Arrival::Event(path) => {
                    self.registers.notice(path);
                    self.lock.notice(path);
                }
                Arrival::Response(purpose, header, response) => {
                    self.handle(purpose, &header, &response, journal)?;
                }
            }
        }
        Ok(())
    }

    /// Checks the zxid of a response, and passes the response on according to its purpose.
    fn handle(
        &mut self,
        purpose: Purpose,
        header: &ReplyHeader,
        response: &Response<'_>,
        journal: &mut Journal,
    ) -> Result<(), String> {
        let code = ErrorCode::from_number(header.err).ok_or("an unknown error code")?;
        // Pings, errors and the other responses that need no attention are left out of this check.
        if purpose != Purpose::Other && code == ErrorCode::Ok && header.zxid < self.zxid {
            return Err(format!("{purpose:?} is at zxid {}, after {}", header.zxid, self.zxid));
        }
        self.zxid = self.zxid.max(header.zxid);
        journal.zookeeper_answers += u64::from(purpose != Purpose::Other);
        match purpose {
            Purpose::Other => {}
            Purpose::Append(number) => journal.appends.answered(&self.name(), number, code),
            Purpose::Write(entry) => registers::written(entry, code, response, journal),
            Purpose::Read(entry, register) => {
                self.registers.read(entry, register, code, response, journal)?;
            }
            Purpose::Lock => self.lock.answered(code, response, journal)?,
            Purpose::Last => {
                let link = self.link.as_mut().expect("it has received");
                link.close_session();
            }
            Purpose::Close => self.end_session(journal),
        }
        Ok(())
    }

    /// Returns the name under which its appends are recorded. Their order holds within a session.
    fn name(&self) -> String {
        format!("session-{}", self.session.as_ref().map_or(0, |session| session.id))
    }

    fn end_session(&mut self, journal: &mut Journal) {
        self.disconnect(journal);
        self.session = None;
        self.lock = Lock::default();
    }

    /// Closes the connection. The outcomes of its pending requests stay unknown.
    fn disconnect(&mut self, journal: &mut Journal) {
        for purpose in self.link.take().into_iter().flat_map(Link::close) {
            match purpose {
                // A read without a result constrains nothing. A write stays open in the history.
                Purpose::Read(entry, _) => journal.linear.refused(entry),
                Purpose::Lock => self.lock.interrupted(),
                _ => {}
            }
        }
        // The watches have ended with the connection.
        self.registers = Registers::default();
        self.lock.notice(lock::PATH);
    }

    /// Connects to the next server, and resumes the session if there is one.
    fn dial(&mut self, journal: &mut Journal, at: &mut Instance<'_>) {
        self.choice = self.choice.wrapping_add(1);
        self.dials_at = at.now + DIAL_INTERVAL;
        let socket = self.sockets.dial(self.node, self.choice);
        let timeout = (2 * journal.ttl()).max(TIMEOUT_MIN);
        // The handshake gets the time of two writes or linearizable reads (`bounds.call`), and the
        // round trips that set up the connection.
        let gives_up_at = at.now + 2 * journal.bounds.call() + journal.bounds.sum(300, 3, 0);
        self.link = Some(Link::new(socket, self.session.as_ref(), self.zxid, timeout, gives_up_at));
        // Like ZooKeeper's own client, it does not wait for the response to the handshake.
        if self.session.is_some() && !journal.over {
            self.append(journal, at);
        }
    }

    /// Sends a few appends without waiting.
    fn append(&mut self, journal: &mut Journal, at: &mut Instance<'_>) {
        let name = self.name();
        let Some(link) = &mut self.link else { return };
        for _ in 0..=at.rng.below(BURST_MAX) {
            self.appends += 1;
            if !link.is_open() {
                // The handshake is not answered yet. The flag excuses this append if the server
                // resumes the session only after the client has abandoned the connection.
                journal.appends.sent_early(&name, self.appends, link.was_resumed_late());
            }
            let path = format!("{APPENDED}/n-");
            let data = format!("{name} {}", self.appends);
            let request = create(&path, data.as_bytes(), PERSISTENT_SEQUENTIAL);
            link.send(&request, Purpose::Append(self.appends), at.now);
        }
    }

    /// Makes a random request on an open connection.
    fn act(&mut self, journal: &mut Journal, at: &mut Instance<'_>) {
        self.acts_at = at.now + at.rng.exponential(PACE_FACTOR * journal.pace);
        let Some(link) = self.link.as_mut().filter(|link| link.pending() < PENDING_MAX) else {
            return;
        };
        match at.rng.below(10) {
            0..3 => registers::read(link, journal, at),
            3..6 => registers::write(link, journal, at),
            6..8 => self.append(journal, at),
            // The remaining cases leave the connection, but not while a write of a register is
            // pending. Unknown outcomes would make the register's history hard to decide.
            _ if link.has_register_write() => {}
            _ => {
                self.append(journal, at);
                // The client leaves before, or just after, these requests are answered. It then
                // connects to a random server.
                let delay = at.rng.between(Duration::ZERO, journal.bounds.sum(2, 2, 2));
                self.link.iter_mut().for_each(|link| link.leave_at(at.now + delay));
                self.choice = at.rng.next();
            }
        }
    }

    /// Takes one step. At the end of the run, it makes only the last requests, and closes the
    /// session.
    fn work(&mut self, journal: &mut Journal, at: &mut Instance<'_>) -> Result<(), String> {
        self.receive(journal, at)?;
        if self.link.as_ref().is_some_and(|link| link.is_over(at.now)) {
            self.disconnect(journal);
        }
        // At the end of the run, the client connects only to close its session.
        let needs_link = self.session.is_some() || !journal.over;
        if self.link.is_none() && needs_link && at.now >= self.dials_at {
            self.dial(journal, at);
        }
        let Some(link) = self.link.as_mut().filter(|link| link.is_open()) else { return Ok(()) };
        link.ping_if_due(at.now);
        if journal.over {
            if link.pending() == 0 {
                send_each_kind(link, at.now);
            }
            return Ok(());
        }
        self.lock.advance(link, at);
        if at.now >= self.acts_at {
            self.act(journal, at);
        }
        Ok(())
    }
}

impl Application for ZooKeeperClient {
    fn poll(&mut self, at: &mut Instance<'_>) {
        let journal = Rc::clone(&self.journal);
        let journal = &mut *journal.borrow_mut();
        if let Err(why) = self.work(journal, at) {
            journal.broken("zookeeper", format!("for the client on {}, {why}", self.node));
        }
        // The set has the machines whose clients have not closed their sessions for good.
        if journal.over && self.session.is_none() && self.link.is_none() {
            journal.zookeeper_clients.remove(&self.node);
        } else {
            journal.zookeeper_clients.insert(self.node);
        }
    }
}

/// Sends one request of each kind, none of which changes anything. The client closes its session
/// only after one connection has answered them all, so a kind that never gets a response fails the
/// run.
fn send_each_kind(link: &mut Link, now: Duration) {
    let path = "/absent/child";
    let watched = || WatchedRequest { path, watch: false };
    let delete = Request::Delete(VersionRequest { path, version: -1 });
    let requests = [
        create(path, b"", PERSISTENT),
        Request::SetData(SetDataRequest { path, data: None, version: -1 }),
        Request::Multi(vec![delete.clone()]),
        delete,
        Request::Exists(watched()),
        Request::GetData(watched()),
        Request::GetChildren(watched()),
        Request::GetAcl(PathRecord { path }),
    ];
    requests.iter().for_each(|request| link.send(request, Purpose::Other, now));
    link.send(&Request::Sync(PathRecord { path }), Purpose::Last, now);
}

/// Returns a creation with ZooKeeper's open ACL. 31 has the bits of all five permissions.
fn create<'a>(path: &'a str, data: &'a [u8], flags: i32) -> Request<'a> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    Request::Create(OpCode::Create, CreateRequest { path, data: Some(data), acl, flags })
}

/// This and the next two are the flags of a creation in ZooKeeper's protocol.
const PERSISTENT: i32 = 0;
const PERSISTENT_SEQUENTIAL: i32 = 2;
const EPHEMERAL_SEQUENTIAL: i32 = 3;
/// The shortest session timeout that a port grants by default.
const TIMEOUT_MIN: Duration = Duration::from_secs(4);
/// The least time between two connections.
const DIAL_INTERVAL: Duration = Duration::from_millis(50);
/// The client makes its random requests this much less often than a worker.
const PACE_FACTOR: u32 = 6;
/// The number of pending requests from which the client makes no random one.
const PENDING_MAX: usize = 8;
/// The highest number of appends that are sent together.
const BURST_MAX: u64 = 2;

//! Three members are killed (SIGKILL) at random times. No acknowledged write may be lost or applied
//! twice, and the lock must never have two holders.
//!
//! Each member keeps creating sequential znodes below `/w`, with the request's id as their data,
//! and contends for `/lock`. In the end, the tree is compared with the responses, and the fencing
//! tokens must have grown from holder to holder.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::mpsc::{Receiver, Sender, channel},
    time::{Duration, Instant},
};

use testkit::{example::executable, length, ports, random::XorShift, wait::DEADLINE};

use crate::member::{Output, Process, Requests, Start, answer, seed};

#[test]
fn nothing_acknowledged_is_lost_or_doubled_while_processes_are_killed() {
    let started = Instant::now();
    let mut world = World::start(seed());
    let mut leaders = 0;
    let kills = kill_count();
    for round in 0..kills {
        let writes = WRITES + world.draw(200);
        world.load(writes);
        // Every other round waits for three more holders. That is slow, because the lock moves on
        // only when the sessions of killed contenders have expired.
        let holders = world.tokens.len() + if round % 2 == 0 { 3 } else { 0 };
        world.drive_until_held_by(holders);
        let leader = world.leader();
        // Most kills hit the leader.
        let victim = match world.draw(5) {
            0 => world.draw(3),
            _ => leader,
        };
        leaders += usize::from(victim == leader);
        // Kill at a random point of the load.
        let more = world.draw(100);
        world.load(more);
        world.kill(victim);
        let away = world.draw(400) as u64;
        world.drive_for(Duration::from_millis(away));
        world.spawn(victim);
        println!("kill {round}: node {} after {:.1?}", victim + 1, started.elapsed());
    }
    world.finish();
    let (acked, unknown) = world.check();
    let locks = world.tokens.len();
    println!("{kills} kills, {leaders} of leaders; {acked} writes acknowledged, {unknown} unknown");
    println!("{locks} holders; {:.1?}", started.elapsed());
    // These loose bounds only check that the run has exercised failovers and the lock.
    assert!(leaders > kills / 4, "many kills hit the leader: {leaders} of {kills}");
    assert!(locks > kills, "the lock moved on: {locks} holders");
}

struct World {
    random: XorShift,
    executable: PathBuf,
    data: tempfile::TempDir,
    peers: String,
    addresses: Vec<String>,
    members: Vec<Option<Member>>,
    /// The output of all processes. Each gets a clone of `sender`.
    lines: Receiver<Output>,
    sender: Sender<Output>,
    /// The next unused number, for request ids and process starts.
    next: u64,
    /// The requests in flight by their ids, each with its member.
    asked: BTreeMap<u64, (usize, Request)>,
    /// The outcome of each write, by the number in its data.
    writes: BTreeMap<u64, Outcome>,
    /// The number of acknowledged writes.
    acked: usize,
    /// Fencing tokens in the order in which their holders were seen.
    tokens: Vec<u64>,
    /// The responses to requests of the kind `Other`, by request id.
    answers: BTreeMap<u64, Result<String, String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    Write,
    Lock,
    Other,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Outcome {
    /// The write has created the znode with this path.
    Acknowledged(String),
    Refused,
    Unknown,
}

struct Member {
    process: Process,
    /// The time until which no requests are sent, after one was refused.
    retry_at: Instant,
    /// Whether it has asked for the lock, and has not released it since.
    locks: bool,
    /// Whether that request was granted.
    holds: bool,
}

impl World {
    fn start(seed: u64) -> Self {
        let addresses = ports::addresses::<3>().to_vec();
        let peers: Vec<_> = (1..).zip(&addresses).map(|(id, at)| format!("{id}={at}")).collect();
        let (sender, lines) = channel();
        let mut world = Self {
            random: XorShift(seed),
            executable: executable("member"),
            data: tempfile::tempdir().expect("a directory"),
            peers: peers.join(","),
            addresses,
            members: vec![None, None, None],
            lines,
            sender,
            next: 1,
            asked: BTreeMap::new(),
            writes: BTreeMap::new(),
            acked: 0,
            tokens: Vec::new(),
            answers: BTreeMap::new(),
        };
        (0..3).for_each(|it| world.spawn(it));
        world.retry(0, "create /w root");
        world
    }

    fn spawn(&mut self, member: usize) {
        // `life` tells this process's output from that of the member's earlier processes.
        let life = self.next;
        self.next += 1;
        let process = Process::start(Start {
            executable: &self.executable,
            member,
            life,
            listen: &self.addresses[member],
            peers: &self.peers,
            data: self.data.path(),
            // The members get no options for authenticating each other.
            trust: &[],
            said: self.sender.clone(),
        });
        let (retry_at, locks, holds) = (Instant::now(), false, false);
        self.members[member] = Some(Member { process, retry_at, locks, holds });
    }

    /// Kills a member. Responses that it has sent still count; its other requests have unknown
    /// outcomes.
    fn kill(&mut self, member: usize) {
        let mut dead = self.members[member].take().expect("alive");
        dead.process.child.kill().expect("its own child");
        dead.process.child.wait().expect("its own child");
        loop {
            let said = self.lines.recv_timeout(DEADLINE).expect("its pipe closes");
            let Output { member: from, life, line } = said;
            // An empty line marks the end of a process's output.
            if from == member && line.is_empty() {
                assert_eq!(
                    life,
                    dead.process.life,
                    "no other process of node {} ended",
                    member + 1
                );
                break;
            }
            self.hear(from, &line);
        }
        self.asked.retain(|_, it| it.0 != member);
    }

    /// Sends the command `what`, in which `{}` stands for the request's id, and returns that id.
    fn ask(&mut self, member: usize, what: &str, ask: Request) -> u64 {
        let id = self.next;
        self.next += 1;
        let text = what.replace("{}", &id.to_string());
        if ask == Request::Write {
            self.writes.insert(id, Outcome::Unknown);
        }
        let alive = self.members[member].as_mut().expect("alive");
        alive.process.ask(id, &text).expect("node takes requests");
        self.asked.insert(id, (member, ask));
        id
    }

    /// Records a response.
    fn hear(&mut self, member: usize, line: &str) {
        assert!(!line.is_empty(), "node {} ended by itself", member + 1);
        let (id, result) = answer(line);
        let (_, ask) = self.asked.remove(&id).expect("it was asked");
        if let (Err(_), Some(alive)) = (&result, &mut self.members[member]) {
            alive.retry_at = Instant::now() + Duration::from_millis(20);
        }
        match (ask, result) {
            (Request::Write, Ok(text)) => {
                let path = text.split(' ').next().expect("a path").to_owned();
                self.writes.insert(id, Outcome::Acknowledged(path));
                self.acked += 1;
            }
            (Request::Write, Err(why)) if !why.starts_with("unknown") => {
                self.writes.insert(id, Outcome::Refused);
            }
            // The outcome stays unknown.
            (Request::Write, Err(_)) => {}
            (Request::Lock, Ok(text)) => {
                let token = text.strip_prefix("token=").and_then(|it| it.parse().ok());
                self.tokens.push(token.expect("a token"));
                if let Some(alive) = &mut self.members[member] {
                    alive.holds = true;
                }
            }
            (Request::Lock, Err(_)) => self.unlocked(member),
            (Request::Other, result) => {
                self.answers.insert(id, result);
            }
        }
    }

    fn unlocked(&mut self, member: usize) {
        if let Some(alive) = &mut self.members[member] {
            alive.locks = false;
        }
    }

    /// Keeps writes and a lock request in flight on each member, and handles the responses.
    fn step(&mut self) {
        let pause = self.draw(8);
        for member in 0..3 {
            let Some(process) = &mut self.members[member] else {
                continue;
            };
            if process.retry_at > Instant::now() {
                continue;
            }
            // A holder unlocks in one step of eight, so that some members are killed while they
            // hold the lock.
            if pause == 0 && std::mem::take(&mut process.holds) {
                process.locks = false;
                self.ask(member, "unlock /lock", Request::Other);
            } else if !std::mem::replace(&mut process.locks, true) {
                self.ask(member, "lock /lock", Request::Lock);
            }
            let count = |it: &&(usize, Request)| **it == (member, Request::Write);
            for _ in self.asked.values().filter(count).count()..WINDOW {
                self.ask(member, "create /w/n- {} sequential", Request::Write);
            }
        }
        self.listen();
    }

    /// Runs until `writes` more writes are acknowledged.
    fn load(&mut self, writes: usize) {
        let (target, since) = (self.acked + writes, Instant::now());
        while self.acked < target {
            self.step();
            assert!(since.elapsed() < DEADLINE, "no progress: {:?}", self.asked.len());
        }
    }

    /// Runs until the lock has had `holders` holders in total.
    fn drive_until_held_by(&mut self, holders: usize) {
        let since = Instant::now();
        while self.tokens.len() < holders {
            self.step();
            assert!(since.elapsed() < DEADLINE, "the lock does not move on");
        }
    }

    fn drive_for(&mut self, time: Duration) {
        let since = Instant::now();
        while since.elapsed() < time {
            self.step();
        }
    }

    /// Returns the member that reports being the leader.
    fn leader(&mut self) -> usize {
        let since = Instant::now();
        loop {
            for member in 0..3 {
                if self.retry(member, "status").starts_with("Leader") {
                    return member;
                }
            }
            self.step();
            assert!(since.elapsed() < DEADLINE, "nobody leads");
        }
    }

    /// Waits until every request has a response.
    fn finish(&mut self) {
        let since = Instant::now();
        while !self.asked.is_empty() {
            // Release the lock, so that the waiting contenders get their responses.
            for member in 0..3 {
                let process = self.members[member].as_mut();
                if process.is_some_and(|it| std::mem::take(&mut it.holds)) {
                    self.ask(member, "unlock /lock", Request::Other);
                }
            }
            self.listen();
            assert!(since.elapsed() < DEADLINE, "not answered: {:?}", self.asked);
        }
        self.answers.clear();
    }

    /// Compares the tree with the outcome of each write. Returns the numbers of acknowledged writes
    /// and of those with an unknown outcome.
    fn check(&mut self) -> (usize, usize) {
        self.compare_states();
        let trees: Vec<_> = (0..3).map(|it| self.tree(it)).collect();
        assert!(trees[0] == trees[1] && trees[1] == trees[2], "the members' states differ");
        let mut seen: BTreeMap<u64, &String> = BTreeMap::new();
        for (path, node) in &trees[0] {
            let write = node.split(' ').next().and_then(|it| it.parse().ok()).expect("a number");
            let before = seen.insert(write, path);
            assert_eq!(before, None, "write {write} was done twice, the second time as {path}");
        }
        for (write, fate) in &self.writes {
            let found = seen.remove(write);
            match fate {
                Outcome::Acknowledged(path) => assert_eq!(found, Some(path), "write {write}"),
                Outcome::Refused => assert_eq!(found, None, "write {write} was refused"),
                Outcome::Unknown => {}
            }
        }
        assert!(seen.is_empty(), "nobody asked for {seen:?}");
        let grows = self.tokens.windows(2).all(|it| it[0] < it[1]);
        assert!(grows, "fencing tokens grow: {:?}", self.tokens);
        let unknown = self.writes.values().filter(|it| **it == Outcome::Unknown).count();
        (self.acked, unknown)
    }

    /// Reads the znodes below `/w` linearizably from a member. Returns the response to `get` for
    /// each path, which starts with the data.
    fn tree(&mut self, member: usize) -> BTreeMap<String, String> {
        let names = self.retry(member, "ls /w");
        let mut nodes = BTreeMap::new();
        // The response starts with the number of names. At most 1,000 reads are in flight at once.
        for page in names.split(' ').skip(1).collect::<Vec<_>>().chunks(1_000) {
            let get = |name: &&str| (format!("/w/{name}"), format!("get /w/{name}"));
            let asked: Vec<_> = page.iter().map(get).collect();
            let ids = asked.into_iter().map(|it| (self.ask(member, &it.1, Request::Other), it.0));
            for (id, path) in ids.collect::<Vec<_>>() {
                let node = self.wait_for(id).expect("a listed node is there");
                nodes.insert(path, node);
            }
        }
        nodes
    }

    /// Returns a random number below `n`.
    fn draw(&mut self, n: usize) -> usize {
        self.random.index(n)
    }
}

impl Requests for World {
    fn request(&mut self, member: usize, what: &str) -> u64 {
        self.ask(member, what, Request::Other)
    }

    fn listen(&mut self) {
        if let Ok(Output { member, line, .. }) = self.lines.recv_timeout(Duration::from_millis(10))
        {
            self.hear(member, &line);
            while let Ok(Output { member, line, .. }) = self.lines.try_recv() {
                self.hear(member, &line);
            }
        }
    }

    fn take_response(&mut self, id: u64) -> Option<Result<String, String>> {
        self.answers.remove(&id)
    }
}

fn kill_count() -> usize {
    length::pick(6, 20)
}

/// The least number of acknowledged writes between two kills.
const WRITES: usize = 1_000;
/// The number of writes in flight on each member.
const WINDOW: usize = 32;

//! Members are paused (SIGSTOP), killed (SIGKILL) and partitioned while clients write, read and
//! lock. The histories must be linearizable, and a lock holder that was paused for longer than its
//! session's TTL must be fenced off.
//!
//! `QUORATE_ROUNDS=100 cargo test --workspace --all-features --test processes stopped` runs longer.
//! The word `stopped` is a filter on the names of tests, which those of this file match.
//!
//! A *register* is one of the znodes below `/r`, which all members read and write at random. The
//! holder of `/lock` also makes fenced writes to `/f`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::mpsc::{Receiver, Sender, channel},
    time::{Duration, Instant},
};

use quorate::{
    Zxid,
    internal::simulation::check::{Linear, Locks, Operation, Seen},
};
use rustix::process::{Pid, Signal, kill_process};
use testkit::{example::executable, ports, random::XorShift, wait::DEADLINE};

use crate::{
    member::{Output, Process, Requests, Start, answer, seed},
    proxy::{Link, Wire},
};

#[test]
#[ignore = "slow"]
fn histories_are_correct_while_processes_are_stopped_killed_and_partitioned() {
    histories_are_right(Vec::new());
}

#[cfg(feature = "tls")]
#[test]
#[ignore = "slow"]
fn histories_are_correct_while_tls_members_are_stopped_killed_and_partitioned() {
    let authority = testkit::certificates::Authority::new();
    // The arguments are the DNS names, the subject and the last valid year. A member of the cluster
    // `NAME` needs the DNS name `member.NAME`, and this cluster is called `member`.
    let files = authority.write(&["member.member"], "member", 2040);
    let mut trust = Vec::new();
    // Any file that the members share can serve as the secret.
    for (option, file) in [
        ("--certificate", &files[0]),
        ("--key", &files[1]),
        ("--authorities", &files[2]),
        ("--secret-file", &files[1]),
    ] {
        trust.extend([option.to_owned(), file.display().to_string()]);
    }
    histories_are_right(trust);
}

/// Injects one fault per round, and checks the histories. `trust` has options for the members.
fn histories_are_right(trust: Vec<String>) {
    let rounds = std::env::var("QUORATE_ROUNDS").ok().and_then(|it| it.parse().ok());
    let (started, rounds) = (Instant::now(), rounds.unwrap_or(FAULTS.len()));
    let mut world = World::start(seed(), trust);
    let mut order = FAULTS;
    for round in 0..rounds {
        // Shuffle the faults, so that each occurs once in every seven rounds.
        if round % FAULTS.len() == 0 {
            for at in (1..order.len()).rev() {
                let other = world.draw(at + 1);
                order.swap(at, other);
            }
        }
        // Each fault waits for some successful responses, which show that the cluster has recovered
        // from the previous one. Their number is arbitrary.
        world.progress(30);
        let fault = order[round % FAULTS.len()];
        let member = world.inject(fault);
        println!("{round}: {fault:?} of node {} after {:.1?}", member + 1, started.elapsed());
    }
    world.progress(100);
    world.run_until_covered(rounds.min(10));
    world.finish();
    world.compare_states();
    // A register is undecided if it has too many possible orders for the checker to try.
    let undecided = world.linear.check().expect("an order that explains every answer");
    world.locks.check().expect("no write of a holder after that of a later one");
    let (answered, held) = (world.linear.answered(), world.tokens.len());
    println!(
        "{rounds} faults; {answered} answers, {held} holders, {} fenced writes, {} refused, \
         {undecided} of {REGISTERS} registers undecided; {:.1?}",
        world.fenced,
        world.stale,
        started.elapsed()
    );
    assert_eq!(undecided, 0, "the histories are short enough to be decided");
}

/// A fault that affects one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// The lock holder is paused until another member holds the lock.
    StoppedHolder,
    StoppedLeader,
    Killed,
    /// The member is partitioned in both directions.
    CutOff,
    /// Its outgoing links are cut.
    Mute,
    /// Its incoming links are cut.
    Deaf,
    /// Its traffic in both directions is delayed, and then delivered at once.
    Held,
}

const FAULTS: [Fault; 7] = [
    Fault::StoppedHolder,
    Fault::StoppedLeader,
    Fault::Killed,
    Fault::CutOff,
    Fault::Mute,
    Fault::Deaf,
    Fault::Held,
];

struct World {
    random: XorShift,
    /// Declared before the data directory, so that the processes are killed before it is deleted.
    slots: Vec<Slot>,
    executable: PathBuf,
    data: tempfile::TempDir,
    /// The command-line options for authentication between members.
    trust: Vec<String>,
    addresses: Vec<String>,
    /// The link from each member to each other member.
    links: Vec<Vec<Option<Link>>>,
    /// The output of all processes. Each gets a clone of `sender`.
    lines: Receiver<Output>,
    sender: Sender<Output>,
    /// The next unused number, for request ids, written values and process starts.
    next: u64,
    /// The requests in flight by their ids, each with its member.
    asked: BTreeMap<u64, (usize, Request)>,
    /// The responses that a caller waits for, by request id.
    answers: BTreeMap<u64, Result<String, String>>,
    /// The history of the registers, and its checker.
    linear: Linear,
    /// The last observed version of each register.
    versions: [u64; REGISTERS],
    /// The fenced writes, and the check that none follows a write with a higher token.
    locks: Locks,
    /// The fencing tokens of all holders so far.
    tokens: BTreeSet<u64>,
    /// The number of fenced writes that were applied.
    fenced: u64,
    /// The number of fenced writes that were refused to a paused holder.
    stale: u64,
    /// The number of successful responses.
    answered: usize,
}

/// A member's process, and the state of its client.
struct Slot {
    process: Option<Process>,
    /// Whether the process is paused.
    stopped: bool,
    /// The time until which no requests are sent, after one was refused.
    retry_at: Instant,
    lock: Lock,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lock {
    Idle,
    Asked,
    /// The lock is held, with this fencing token.
    Held(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    /// An operation on a register: its identifier in the history, the register and the operation.
    Register(usize, usize, Operation),
    Lock,
    /// A write that takes effect only while the lock is held by this token.
    Fenced(u64),
    /// A fenced write by a holder that lost the lock while it was paused.
    Stale,
    /// A request whose response is only stored in `answers`.
    Other,
}

impl World {
    fn start(seed: u64, trust: Vec<String>) -> Self {
        let addresses = ports::addresses::<3>().to_vec();
        let link = |from, to: usize| (from != to).then(|| Link::to(&addresses[to]));
        let links = (0..3).map(|from| (0..3).map(|to| link(from, to)).collect()).collect();
        let (sender, lines) = channel();
        let slot =
            |_| Slot { process: None, stopped: false, retry_at: Instant::now(), lock: Lock::Idle };
        let mut world = Self {
            random: XorShift(seed),
            executable: executable("member"),
            data: tempfile::tempdir().expect("a directory"),
            trust,
            links,
            slots: (0..3).map(slot).collect(),
            addresses,
            lines,
            sender,
            next: 1,
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            linear: Linear::new(),
            versions: [0; REGISTERS],
            locks: Locks::new(),
            tokens: BTreeSet::new(),
            fenced: 0,
            stale: 0,
            answered: 0,
        };
        (0..3).for_each(|it| world.spawn(it));
        // The last word of each command is the znode's initial data.
        for path in ["create /r root", "create /f none"] {
            world.retry(0, path);
        }
        world
    }

    fn spawn(&mut self, member: usize) {
        let peer = |to: usize| match &self.links[member][to] {
            Some(link) => format!("{}={}", to + 1, link.address),
            None => format!("{}={}", to + 1, self.addresses[to]),
        };
        let peers: Vec<String> = (0..3).map(peer).collect();
        self.next += 1;
        let process = Process::start(Start {
            executable: &self.executable,
            member,
            life: self.next,
            listen: &self.addresses[member],
            peers: &peers.join(","),
            data: self.data.path(),
            trust: &self.trust,
            said: self.sender.clone(),
        });
        let slot = &mut self.slots[member];
        (slot.process, slot.lock, slot.retry_at) = (Some(process), Lock::Idle, Instant::now());
    }

    /// Injects a fault into a member, and heals it after a while. Returns that member.
    fn inject(&mut self, fault: Fault) -> usize {
        let member = match fault {
            Fault::StoppedHolder => self.holder(),
            Fault::StoppedLeader => self.leader(),
            // At least half of these faults hit the leader.
            Fault::Killed | Fault::CutOff if self.draw(2) == 0 => self.leader(),
            _ => self.draw(3),
        };
        // The fault lasts longer than an election, and sometimes longer than a session's TTL.
        let while_it_lasts = Duration::from_millis(800 + self.draw(2_000) as u64);
        match fault {
            Fault::StoppedHolder => self.stop_holder(member),
            Fault::StoppedLeader => {
                self.signal(member, Signal::STOP);
                self.drive_for(while_it_lasts);
                self.signal(member, Signal::CONT);
            }
            Fault::Killed => {
                self.kill(member);
                self.drive_for(while_it_lasts / 4);
                self.spawn(member);
            }
            Fault::CutOff | Fault::Mute | Fault::Deaf | Fault::Held => {
                let wire = if fault == Fault::Held { Wire::Held } else { Wire::Cut };
                let (from, to) = (fault != Fault::Deaf, fault != Fault::Mute);
                self.set_links(member, wire, (from, to));
                self.drive_for(while_it_lasts);
                self.set_links(member, Wire::Open, (true, true));
            }
        }
        member
    }

    /// Sets the state of a member's outgoing links if `from`, and of its incoming links if `to`.
    fn set_links(&mut self, member: usize, wire: Wire, (from, to): (bool, bool)) {
        for other in 0..3 {
            let sends = self.links[member][other].as_ref().filter(|_| from);
            let hears = self.links[other][member].as_ref().filter(|_| to);
            sends.into_iter().chain(hears).for_each(|link| link.set(wire));
        }
    }

    /// Pauses a holder until another member has the lock. When it resumes, it makes a fenced write
    /// with its old token.
    fn stop_holder(&mut self, member: usize) {
        let Lock::Held(token) = self.slots[member].lock else {
            panic!("it was found to hold the lock");
        };
        self.signal(member, Signal::STOP);
        let since = Instant::now();
        while self.tokens.last() == Some(&token) {
            self.step();
            assert!(since.elapsed() < DEADLINE, "nobody gets the lock of a stopped holder");
        }
        // The request waits in the pipe, so the member reads it as soon as it resumes.
        let id = self.ask(member, "fenced /f {} /lock", Request::Stale);
        self.signal(member, Signal::CONT);
        let refused = self.wait_for(id).expect_err("its lock is another's");
        println!("the stopped holder is told: {refused}");
        self.stale += 1;
        let now = self.retry(member, "get /f");
        let data = now.split(' ').next().expect("data");
        // A fenced write has its request's id as its data.
        assert_ne!(data, id.to_string(), "a stale holder has written: {now}");
    }

    fn signal(&mut self, member: usize, signal: Signal) {
        let slot = &mut self.slots[member];
        let process = slot.process.as_ref().expect("alive");
        kill_process(Pid::from_child(&process.child), signal).expect("its own child");
        slot.stopped = signal == Signal::STOP;
    }

    /// Kills a member. Responses that it has sent still count; its other requests have unknown
    /// outcomes.
    fn kill(&mut self, member: usize) {
        let mut dead = self.slots[member].process.take().expect("alive");
        dead.child.kill().expect("its own child");
        dead.child.wait().expect("its own child");
        loop {
            let said = self.lines.recv_timeout(DEADLINE).expect("its pipe closes");
            // An empty line marks the end of a process's output.
            if said.member == member && said.line.is_empty() {
                assert_eq!(said.life, dead.life, "no other process of it ended");
                break;
            }
            self.hear(&said);
        }
        self.asked.retain(|_, it| it.0 != member);
    }

    /// Sends the command `what`, in which `{}` stands for the request's id, and returns that id.
    fn ask(&mut self, member: usize, what: &str, ask: Request) -> u64 {
        let id = self.next;
        self.next += 1;
        let process = self.slots[member].process.as_mut().expect("alive");
        let asked = process.ask(id, &what.replace("{}", &id.to_string()));
        asked.expect("a process takes requests");
        self.asked.insert(id, (member, ask));
        id
    }

    /// Records a response.
    fn hear(&mut self, said: &Output) {
        let member = said.member;
        assert!(!said.line.is_empty(), "node {} ended by itself", member + 1);
        let (id, result) = answer(&said.line);
        let (_, ask) = self.asked.remove(&id).expect("it was asked");
        if result.is_err() {
            self.slots[member].retry_at = Instant::now() + Duration::from_millis(30);
        }
        self.answered += usize::from(result.is_ok());
        match (ask, result) {
            (Request::Register(entry, register, operation), result) => {
                self.hear_of_register(entry, register, operation, &result);
            }
            (Request::Lock, Ok(text)) => {
                let token = number(&text, "token=");
                assert!(self.tokens.insert(token), "two holders by one token, {token}");
                self.slots[member].lock = Lock::Held(token);
            }
            (Request::Lock, Err(_)) => self.slots[member].lock = Lock::Idle,
            (Request::Fenced(token), Ok(text)) => {
                self.locks.wrote(Zxid::new(number(&text, "zxid=")), Zxid::new(token));
                self.fenced += 1;
            }
            (Request::Fenced(_), Err(_)) => {}
            (Request::Stale | Request::Other, result) => {
                self.answers.insert(id, result);
            }
        }
    }

    /// Ends the history's `entry` with what its response shows, or marks it as refused.
    fn hear_of_register(
        &mut self,
        entry: usize,
        register: usize,
        operation: Operation,
        result: &Result<String, String>,
    ) {
        let seen = match (operation, result) {
            (Operation::Read, Ok(text)) => {
                let data = text.split(' ').next().and_then(|it| it.parse().ok());
                Some(Seen::Found(data.expect("a number"), number(text, "version=")))
            }
            (Operation::Set { .. }, Ok(text)) => Some(Seen::Set(number(text, "version="))),
            (_, Ok(_)) => Some(Seen::Done),
            // The write may or may not have been applied.
            (_, Err(why)) if why.starts_with("unknown") => Some(Seen::Unknown),
            (_, Err(why)) if why.contains("no node") => Some(Seen::NoNode),
            (_, Err(why)) if why.contains("is at version") => Some(Seen::BadVersion),
            (_, Err(why)) if why.contains("exists") => Some(Seen::NodeExists),
            // Any other error is a refusal, which had no effect and shows nothing.
            (_, Err(_)) => None,
        };
        if let Some(Seen::Found(_, version) | Seen::Set(version)) = seen {
            self.versions[register] = version;
        }
        match seen {
            Some(seen) => self.linear.end(entry, seen),
            None => self.linear.refused(entry),
        }
    }

    /// Keeps requests in flight on each running member, and handles the responses.
    fn step(&mut self) {
        for member in 0..3 {
            let slot = &self.slots[member];
            if slot.process.is_none() || slot.stopped || slot.retry_at > Instant::now() {
                continue;
            }
            let (lock, moves) = (slot.lock, self.draw(8) == 0);
            match lock {
                Lock::Idle => {
                    self.slots[member].lock = Lock::Asked;
                    self.ask(member, "lock /lock", Request::Lock);
                }
                // A holder acts in one step of eight, so that some members are paused while they
                // hold the lock. It then either writes or unlocks.
                Lock::Held(token) if moves => {
                    if self.draw(2) == 0 {
                        self.ask(member, "fenced /f {} /lock", Request::Fenced(token));
                    } else {
                        self.slots[member].lock = Lock::Idle;
                        self.ask(member, "unlock /lock", Request::Other);
                    }
                }
                Lock::Held(_) | Lock::Asked => {}
            }
            let busy =
                |it: &&(usize, Request)| it.0 == member && matches!(it.1, Request::Register(..));
            if self.asked.values().filter(busy).count() < WINDOW {
                self.use_register(member);
            }
        }
        self.listen();
    }

    /// Starts a random operation on a random register. Half of the sets and deletes are
    /// conditional.
    fn use_register(&mut self, member: usize) {
        let (register, value) = (self.draw(REGISTERS), self.next);
        let expected = (self.draw(2) == 0).then_some(self.versions[register]);
        let version = expected.map_or(String::new(), |it| it.to_string());
        let (operation, what) = match self.draw(20) {
            0..9 => (Operation::Read, format!("get /r/{register}")),
            9..15 => {
                (Operation::Set { value, expected }, format!("set /r/{register} {value} {version}"))
            }
            15..18 => (Operation::Create { value }, format!("create /r/{register} {value}")),
            _ => (Operation::Delete { expected }, format!("delete /r/{register} {version}")),
        };
        let entry = self.linear.begin(register as u64, operation);
        self.ask(member, &what, Request::Register(entry, register, operation));
    }

    /// Runs until `answers` more successful responses have arrived.
    fn progress(&mut self, answers: usize) {
        let (target, since) = (self.answered + answers, Instant::now());
        while self.answered < target {
            self.pace();
            assert!(since.elapsed() < DEADLINE, "no progress: {:?}", self.asked);
        }
    }

    /// Runs until the history has more than 100 responses and more than one holder for each of
    /// `faults` faults, and at least one fenced write.
    fn run_until_covered(&mut self, faults: usize) {
        while self.linear.answered() <= 100 * faults {
            self.progress(10);
        }
        let since = Instant::now();
        while self.tokens.len() <= faults || self.fenced == 0 {
            self.pace();
            assert!(since.elapsed() < DEADLINE, "the lock does not move on, or fences no write");
        }
    }

    fn drive_for(&mut self, time: Duration) {
        let since = Instant::now();
        while since.elapsed() < time {
            self.pace();
        }
    }

    /// Limits the request rate, so that the history stays small enough to check.
    fn pace(&mut self) {
        self.step();
        std::thread::sleep(Duration::from_millis(2));
    }

    /// Returns the member that holds the lock.
    fn holder(&mut self) -> usize {
        let since = Instant::now();
        loop {
            let last = self.tokens.last().copied();
            let holds = |slot: &Slot| last.is_some_and(|it| slot.lock == Lock::Held(it));
            if let Some(member) = self.slots.iter().position(holds) {
                return member;
            }
            self.step();
            assert!(since.elapsed() < DEADLINE, "nobody gets the lock");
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
            assert!(since.elapsed() < DEADLINE, "nobody leads");
        }
    }

    /// Waits until every request has a response.
    fn finish(&mut self) {
        let since = Instant::now();
        while !self.asked.is_empty() {
            // Release the lock, so that the waiting contenders get their responses.
            for member in 0..3 {
                if let Lock::Held(_) = self.slots[member].lock {
                    self.slots[member].lock = Lock::Idle;
                    self.ask(member, "unlock /lock", Request::Other);
                }
            }
            self.listen();
            assert!(since.elapsed() < DEADLINE, "not answered: {:?}", self.asked);
        }
        self.answers.clear();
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
        if let Ok(said) = self.lines.recv_timeout(Duration::from_millis(5)) {
            self.hear(&said);
            while let Ok(said) = self.lines.try_recv() {
                self.hear(&said);
            }
        }
    }

    fn take_response(&mut self, id: u64) -> Option<Result<String, String>> {
        self.answers.remove(&id)
    }
}

/// Parses the number that follows `name` in a response.
fn number(text: &str, name: &str) -> u64 {
    let word = text.split(' ').find_map(|word| word.strip_prefix(name));
    word.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("no {name} in {text:?}"))
}

const REGISTERS: usize = 6;
/// The number of register requests in flight on each member.
const WINDOW: usize = 2;

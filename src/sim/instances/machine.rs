//! One machine with an instance on it: its disk, its clock, and the process.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    config::Config,
    driver::{Host, Inbox, Seat, Vacancy},
    id::{ClusterId, NodeId},
    member::{Errand, Instance, MemberError, Setup, Steward, Store, Todo},
    node::{Ended, Message},
    sim::{Rng, clock::LocalClock, disk::Disk, network::Line, rng::mix},
};

/// A machine, which may be started again and again.
pub(super) struct Machine {
    number: usize,
    /// Where others reach it, as `host:port`.
    pub(super) address: String,
    pub(super) founders: BTreeSet<String>,
    pub(super) seeds: BTreeSet<String>,
    seed: u64,
    lives: u64,
    disk: Disk,
    clock: LocalClock,
    pub(super) process: Option<Process>,
    /// When it starts again, while it is down.
    pub(super) starts_at: Duration,
    /// The process does nothing before.
    pub(super) paused_until: Duration,
}

/// The instance as it runs.
pub(super) struct Process {
    pub(super) instance: Instance,
    pub(super) seat: Seat,
    inbox: Inbox,
    vacancy: Vacancy,
    pub(super) host: Option<Host>,
    ended: Option<Ended>,
    /// The present host's, with its id.
    line: Arc<Mutex<Option<(NodeId, Line)>>>,
    /// Where it sends frames for each member.
    pub(super) dials: BTreeMap<NodeId, String>,
    /// Up to which entry its log was compared with those of others.
    pub(super) compared: u64,
    turn_at: Duration,
    look_at: Duration,
    /// Why it has ended for good.
    pub(super) over: Option<String>,
}

/// What leaves a machine.
#[derive(Debug)]
pub(super) enum Sent {
    Frame(NodeId, Message),
    Question(String, Vec<u8>),
}

impl Machine {
    pub(super) fn new(number: usize, founders: &BTreeSet<String>, seed: u64) -> Self {
        Self {
            number,
            address: format!("machine-{number}:7001"),
            founders: founders.clone(),
            seeds: BTreeSet::new(),
            seed,
            lives: 0,
            disk: Disk::new(),
            clock: LocalClock::start(Duration::ZERO),
            process: None,
            starts_at: Duration::ZERO,
            paused_until: Duration::ZERO,
        }
    }

    pub(super) fn ip(&self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, self.number as u8 + 1))
    }

    /// Another disk is put in, with nothing on it unless it is given. The process is down.
    pub(super) fn change_disk(&mut self, disk: Option<Disk>) -> Disk {
        mem::replace(&mut self.disk, disk.unwrap_or_else(Disk::new))
    }

    /// The process dies, and starts again then.
    pub(super) fn stop(&mut self, starts_at: Duration) {
        self.process = None;
        self.disk.crash(None);
        self.starts_at = starts_at;
    }

    pub(super) fn start(&mut self, now: Duration) -> Result<(), MemberError> {
        self.lives += 1;
        self.clock.restart(now);
        let mut rng = Rng::stream(self.seed, mix(self.number as u64 + 1) ^ self.lives);
        let inbox = Inbox::new();
        let seat = Seat::simulated(inbox.clone(), self.clock.handle());
        let setup = Setup {
            cluster: CLUSTER.to_owned(),
            founders: self.founders.clone(),
            seeds: self.seeds.clone(),
            found_at_once: false,
            advertise: Some(self.address.clone()).filter(|it| !self.founders.contains(it)),
            port: 7001,
            nonce: rng.next(),
        };
        let (cluster, mut drawn) = (ClusterId::named(CLUSTER), Rng::new(rng.next()));
        let store = Store {
            fs: Arc::new(self.disk.clone()),
            dir: PathBuf::from("/data"),
            cluster,
            draw: Box::new(move || Ok(drawn.bytes())),
        };
        let line = Arc::new(Mutex::new(None));
        let (disk, host_seat, wire) = (self.disk.clone(), seat.clone(), Arc::clone(&line));
        let mut secrets = Rng::new(rng.next());
        let make_host = move |config: Config, log, restored| {
            let line = Line::new(disk.clone());
            *wire.lock() = Some((config.id(), line.clone()));
            let mut own = Rng::new(secrets.next());
            let host = Host::on_seat(config, log, restored, line, &host_seat)?;
            Ok(host.drawing(move || own.bytes()))
        };
        let node_seed = rng.next();
        let configure = move |config: crate::ConfigBuilder| config.seed(node_seed);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let steward = Steward::new(setup, Duration::ZERO);
        let mut instance =
            Instance::new(steward, seat.client(), store, configure, make_host, logger);
        let host = instance.begin(Duration::ZERO)?;
        let stranger = NodeId::new(1).expect("not 0");
        let nobody = Config::joining(cluster, stranger).build()?;
        let vacancy =
            Vacancy::new(nobody, Arc::clone(&instance.waiting)).expect("it holds nothing");
        self.process = Some(Process {
            instance,
            seat,
            inbox,
            vacancy,
            host,
            ended: None,
            line,
            dials: BTreeMap::new(),
            compared: 0,
            turn_at: now,
            look_at: now,
            over: None,
        });
        Ok(())
    }

    /// When it next does something.
    pub(super) fn next_at(&self) -> Duration {
        match &self.process {
            None => self.starts_at,
            Some(process) => process.turn_at.min(process.look_at).max(self.paused_until),
        }
    }

    /// Does what is due.
    pub(super) fn turn(&mut self, now: Duration) -> Vec<Sent> {
        let shown = self.clock.show(now);
        let Some(process) = self.process.as_mut().filter(|_| self.paused_until <= now) else {
            return Vec::new();
        };
        let mut sent = Vec::new();
        if process.turn_at <= now {
            let next = process.turn_host(shown);
            process.turn_at = next.map_or(now + HOP, |at| self.clock.when(at));
        }
        if process.look_at <= now {
            process.look_at = now + LOOK;
            process.look(shown.mono, &mut sent);
        }
        let line = process.line.lock().clone();
        if let Some((id, line)) = line {
            sent.extend(line.take().into_iter().map(|(_, message)| Sent::Frame(id, message)));
        }
        sent
    }

    pub(super) fn steward(&self) -> Option<Arc<Mutex<Steward>>> {
        self.process.as_ref().map(|it| Arc::clone(&it.instance.steward))
    }

    /// Its own time, for what it hears.
    pub(super) fn mono(&self, now: Duration) -> Duration {
        self.clock.at(now)
    }
}

impl Process {
    /// The id that its transport listens for.
    pub(super) fn id(&self) -> Option<NodeId> {
        self.line.lock().as_ref().map(|it| it.0)
    }

    pub(super) fn deliver(&mut self, now: Duration, from: NodeId, message: Message) {
        self.inbox.deliver(from, message.bytes);
        self.turn_at = self.turn_at.min(now);
    }

    pub(super) fn look_soon(&mut self, now: Duration) {
        self.look_at = self.look_at.min(now);
    }

    /// Gives when the next turn is due, or `None` for at once.
    fn turn_host(&mut self, now: crate::Now) -> Option<Duration> {
        let Some(host) = &mut self.host else {
            return Some(self.vacancy.turn(&self.seat.shared, now));
        };
        self.seat.client().mailbox().heed();
        let turn = host.turn(now);
        for task in turn.housework {
            if let Some(done) = task.run() {
                host.background_task_done(done);
            }
        }
        if turn.ended.is_some() {
            (self.ended, self.host) = (turn.ended, None);
            return None;
        }
        let has_mail = !host.node().is_blocked() && !self.seat.client().mailbox().is_quiet();
        (!turn.more && !has_mail).then(|| host.sleep_until(turn.next_tick))
    }

    fn look(&mut self, now: Duration, sent: &mut Vec<Sent>) {
        if self.over.is_some() {
            return;
        }
        let Todo { errands, host } = match self.instance.turn(now, self.ended.take()) {
            Ok(todo) => todo,
            Err(why) => {
                self.over = Some(why.to_string());
                return;
            }
        };
        if host.is_some() {
            (self.host, self.compared) = (host, 0);
            self.dials.clear();
        }
        for errand in errands {
            match errand {
                Errand::Ask(address, question) => sent.push(Sent::Question(address, question)),
                Errand::Dial(id, address) => drop(self.dials.insert(id, address)),
                Errand::HangUp(id) => drop(self.dials.remove(&id)),
                Errand::Found(..) | Errand::Join(_) | Errand::Change(_) => {}
            }
        }
    }
}

const CLUSTER: &str = "instances";
/// How often an instance looks what is to be done.
const LOOK: Duration = Duration::from_millis(100);
/// How long a thread needs to notice something.
const HOP: Duration = Duration::from_micros(30);

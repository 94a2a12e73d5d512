//! A fleet of remote clients that must keep its sessions while learners leave and members restart.

use std::{
    net::{SocketAddr, TcpListener},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use quorate::{
    Client, Consistency, CreateMode, Member,
    client::{LeaseState, Session},
};

use crate::{cluster::Founders, ports, wait};

/// Three voters, and remote clients with one session each.
#[derive(Debug)]
pub struct Fleet {
    founders: Founders,
    members: Vec<Member>,
    /// Each session with its ephemeral znode.
    sessions: Vec<(Session, quorate::Path)>,
    /// The addresses of the departed learners, which accept connections and never respond.
    silent: Vec<TcpListener>,
}

/// The effect of a restart on the sessions.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The number of sessions that have ended or have lost their znode, since the start.
    pub lost: usize,
    /// The time from the start of the last member until every surviving client was served.
    pub served_after: Duration,
}

/// The TTL of the sessions.
pub const TTL: Duration = Duration::from_secs(5);
/// All members share one process, and each pair of them has connections.
const LEARNERS_AT_ONCE: usize = 10;
const CLIENTS_AT_ONCE: usize = 100;

impl Fleet {
    /// Starts the voters, and lets `learners` come and go in groups. The `clients` connect while
    /// the first group is there.
    pub fn start(data: &Path, clients: usize, learners: usize) -> Self {
        let founders = Founders::new("restarts", 3, data);
        let members = founders.start(|builder| builder);
        members.iter().for_each(wait_until_ready);
        let mut fleet = Self { founders, members, sessions: Vec::new(), silent: Vec::new() };
        let addresses: Vec<_> = (0..learners).map(|_| ports::socket_address()).collect();
        for group in addresses.chunks(LEARNERS_AT_ONCE) {
            let join = |address: &SocketAddr| {
                let builder = fleet.founders.learner(&format!("learner-{}", address.port()));
                builder.listen(address).start().expect("the learner starts")
            };
            let learners: Vec<Member> = group.iter().map(join).collect();
            learners.iter().for_each(wait_until_ready);
            fleet.connect_up_to(clients);
            for learner in learners {
                learner.leave(wait::DEADLINE).expect("the learner leaves");
            }
            let listen = |address| TcpListener::bind(address).expect("the learner has closed it");
            fleet.silent.extend(group.iter().map(listen));
        }
        fleet.connect_up_to(clients);
        fleet
    }

    /// Connects clients until there are `count`. Each is given one address, and learns the others.
    fn connect_up_to(&mut self, count: usize) {
        let addresses = self.founders.addresses();
        let numbers: Vec<usize> = (self.sessions.len()..count).collect();
        for numbers in numbers.chunks(CLIENTS_AT_ONCE) {
            let open = |number: &usize| {
                let client = Client::connect([&addresses[number % addresses.len()]]).start();
                client.expect("descriptors are left").open_session(TTL)
            };
            let opening: Vec<_> = numbers.iter().map(open).collect();
            let mut creating = Vec::new();
            for (number, opening) in numbers.iter().zip(opening) {
                let session = opening.wait().expect("the session is opened");
                let path = format!("/session-{number}").parse().expect("a valid path");
                creating.push(session.create(&path, "", CreateMode::Ephemeral));
                self.sessions.push((session, path));
            }
            creating.into_iter().for_each(|created| drop(created.wait().expect("it is created")));
        }
    }

    /// Restarts the members one by one, each as soon as the previous one is ready.
    pub fn restart_in_turn(&mut self) -> Outcome {
        let mut started = Instant::now();
        for index in 0..self.members.len() {
            self.members.remove(index).stop().expect("the member stops");
            started = Instant::now();
            self.members.insert(index, self.start_member(index));
            wait_until_ready(&self.members[index]);
        }
        self.outcome(started)
    }

    /// Stops all members at once, and starts them again after `outage`.
    pub fn restart_all(&mut self, outage: Duration) -> Outcome {
        let count = self.members.len();
        thread::scope(|scope| {
            for member in self.members.drain(..) {
                scope.spawn(move || member.stop().expect("the member stops"));
            }
        });
        thread::sleep(outage);
        self.members = (0..count).map(|index| self.start_member(index)).collect();
        self.outcome(Instant::now())
    }

    fn start_member(&self, index: usize) -> Member {
        self.founders.founder(index).start().expect("the member starts")
    }

    /// Waits until the cluster has renewed or ended each session. Either is final, because an
    /// attach request renews a session unless it has expired.
    fn outcome(&self, started: Instant) -> Outcome {
        let is_renewed = |session: &Session, before: Duration| match session.state() {
            LeaseState::Held { .. } => session.until() > before,
            state => state == LeaseState::Lost,
        };
        let read = |(session, path): &(Session, _)| session.exists(path, Consistency::Linearizable);
        let deadlines: Vec<_> = self.sessions.iter().map(|(session, _)| session.until()).collect();
        let reads: Vec<_> = self.sessions.iter().map(read).collect();
        // A read that times out is repeated below.
        reads.into_iter().for_each(|read| drop(read.wait()));
        let served_after = started.elapsed();
        for ((session, _), before) in self.sessions.iter().zip(deadlines) {
            wait::until("a renewal or an expiry", || is_renewed(session, before));
        }
        let reads: Vec<_> = self.sessions.iter().map(read).collect();
        let alive = reads.into_iter().filter_map(|read| read.wait().ok().flatten()).count();
        Outcome { lost: self.sessions.len() - alive, served_after }
    }
}

fn wait_until_ready(member: &Member) {
    wait::until("a ready member", || member.health().ready.is_ok());
}

//! A fleet of remote clients that must keep its sessions while learners leave and members restart.

use std::{
    net::TcpListener,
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
    _silent: Vec<TcpListener>,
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

impl Fleet {
    /// Starts the voters and `learners`, connects `clients`, and lets the learners leave.
    pub fn start(data: &Path, clients: usize, learners: usize) -> Self {
        let founders = Founders::new("restarts", 3, data);
        let members = founders.start(|builder| builder);
        members.iter().for_each(wait_until_ready);
        let addresses: Vec<_> = (0..learners).map(|_| ports::socket_address()).collect();
        let join = |(number, address)| {
            let builder = founders.learner(&format!("learner-{number}")).listen(address);
            let learner = builder.start().expect("the learner starts");
            wait_until_ready(&learner);
            learner
        };
        let learners: Vec<Member> = addresses.iter().enumerate().map(join).collect();
        // Each client is given one address, and learns the others while the learners are there.
        let connect = |number: usize| {
            let address = &founders.addresses()[number % members.len()];
            let client = Client::connect([address]).start().expect("descriptors are left");
            let session = wait::until_ok("a session", || client.open_session(TTL).wait());
            let path = format!("/session-{number}").parse().expect("a valid path");
            let created = session.create(&path, "", CreateMode::Ephemeral);
            (session, path, created)
        };
        let opened: Vec<_> = (0..clients).map(connect).collect();
        let sessions = opened.into_iter().map(|(session, path, created)| {
            created.wait().expect("the znode is created");
            (session, path)
        });
        let sessions = sessions.collect();
        for learner in learners {
            learner.leave(wait::DEADLINE).expect("the learner leaves");
        }
        let listen = |address| TcpListener::bind(address).expect("the learner has closed it");
        Self { founders, members, sessions, _silent: addresses.iter().map(listen).collect() }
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

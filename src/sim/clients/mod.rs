//! The clients that reach a member over the network.
//!
//! An application is *outside* if it uses such a client instead of the member in its own process.
//! It still runs on a simulated machine, and dies with that machine's process.

mod pipe;
mod remote;
mod worker;
#[cfg(quorate_dev)]
#[path = "../../../tests/simulation/machines/zookeeper_port.rs"]
mod zookeeper;

use std::time::Duration;

pub(super) use self::worker::worker_address;
#[cfg(quorate_dev)]
pub(super) use self::zookeeper::{Port, Socket, Sockets, Streams};
use self::{remote::RemoteClient, worker::Worker};
use crate::{
    base::id::NodeId,
    client::Client,
    sim::{
        Cluster, Rng, Violation,
        machine::{Machine, Setup},
    },
};

/// The kind of client that the applications use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientKind {
    /// A handle of the member on the same machine.
    Local,
    /// A client of [`Client::connect`].
    Remote,
    /// A [`ClientHost`](crate::driver::ClientHost).
    Worker,
}

/// The client of an application that does not use its local member.
#[derive(Debug)]
pub(super) enum Outside {
    Remote(Box<RemoteClient>),
    Worker(Box<Worker>),
}

impl Outside {
    pub(super) fn client(&self) -> &Client {
        match self {
            Self::Remote(remote) => remote.client(),
            Self::Worker(worker) => worker.client(),
        }
    }

    /// Returns the time of the client's next action.
    pub(super) fn next_at(&self) -> Duration {
        match self {
            Self::Remote(remote) => remote.next_at(),
            Self::Worker(worker) => worker.next_at(),
        }
    }

    /// Wakes the client, because the application may have made a request.
    pub(super) fn wake(&mut self, now: Duration) {
        match self {
            Self::Remote(remote) => remote.wake(now),
            Self::Worker(worker) => worker.wake(now),
        }
    }

    /// Returns the machine of the connection that is in use.
    pub(super) fn server(&self) -> Option<NodeId> {
        match self {
            Self::Remote(remote) => remote.server(),
            Self::Worker(worker) => worker.server(),
        }
    }

    /// Returns the number of connections that have broken spontaneously, or are about to.
    pub(super) fn breaks(&self) -> u64 {
        match self {
            Self::Remote(remote) => remote.breaks(),
            Self::Worker(_) => 0,
        }
    }

    /// Returns whether a frame of the client needs more segments than may be in flight.
    pub(super) fn is_uploading(&self) -> bool {
        match self {
            Self::Remote(_) => false,
            Self::Worker(worker) => worker.is_uploading(),
        }
    }

    /// Returns whether a keep-alive has waited so long that the client may leave its member.
    pub(super) fn has_overdue_keep_alive(&self) -> bool {
        let link = match self {
            Self::Remote(remote) => remote.link(),
            Self::Worker(worker) => worker.link(),
        };
        link.has_overdue_keep_alive(Duration::ZERO)
    }

    /// Returns whether the client knows only the address of a load balancer.
    pub(super) fn is_balanced(&self) -> bool {
        matches!(self, Self::Remote(remote) if remote.is_balanced())
    }

    /// Returns whether the client was given the address of the machine at `position` in
    /// `Cluster::machines`. The client dials such an address as readily as that of a voter, even if
    /// the machine has gone.
    pub(super) fn was_given(&self, position: usize) -> bool {
        matches!(self, Self::Remote(remote) if remote.was_given(position))
    }
}

impl Cluster {
    /// Adds a machine that runs only the application, with a client of the others.
    pub(super) fn add_client_machine(&mut self) -> NodeId {
        let id = self.join();
        self.machines.last_mut().expect("it has just been added").setup = Setup::Client;
        id
    }

    /// Ends the process of a client machine for good, so that the members see its connections
    /// close.
    #[cfg(quorate_dev)]
    pub(super) fn end_client_machine(&mut self, at: usize) {
        let outside = self.machines[at].process_mut().and_then(|process| process.outside.take());
        if let Some(Outside::Remote(remote)) = outside {
            remote.hang_up(self, at);
        }
        self.machines[at].state = crate::sim::machine::State::Dead("it has ended".to_owned());
    }

    /// Returns the client for the process that is starting on machine `at`, unless it is local.
    pub(super) fn open_client(&self, at: usize, rng: &mut Rng) -> Option<Outside> {
        let machine = &self.machines[at];
        // A machine without a member cannot have a local client, and uses the kind in
        // `client_machines` instead.
        let has_no_member = self.clients == ClientKind::Local && !machine.runs_member();
        match if has_no_member { self.client_machines } else { self.clients } {
            ClientKind::Local => None,
            ClientKind::Remote => {
                let rng = Rng::new(rng.next());
                // `lives` counts the starts of the process. Each start uses its own range of
                // connection numbers, because members may still know the earlier ones.
                let remote =
                    RemoteClient::new(machine.clock.handle(), rng, self.now, machine.lives);
                Some(Outside::Remote(Box::new(remote)))
            }
            ClientKind::Worker => {
                let worker = Worker::new(machine, self.servers(), Rng::new(rng.next()), self.now);
                Some(Outside::Worker(Box::new(worker)))
            }
        }
    }

    /// Exchanges the messages of the client on machine `at`, if it has one.
    pub(super) fn run_outside(&mut self, at: usize) -> Result<(), Violation> {
        let now = self.now;
        let machine = &mut self.machines[at];
        let is_paused = machine.paused_until > now;
        let process = machine.process_mut().filter(|_| !is_paused);
        // The client is taken out of its process, because it needs the whole cluster to run.
        let Some(mut outside) = process.and_then(|process| process.outside.take()) else {
            return Ok(());
        };
        // The result is whether the application's handles may have been notified.
        let result = match &mut outside {
            Outside::Remote(remote) => remote.run(self, at),
            Outside::Worker(worker) => worker.run(self, at),
        };
        let process = self.machines[at].process_mut().expect("a client stops no process");
        process.outside = Some(outside);
        if result == Ok(true) {
            process.poll_by(now);
        }
        let id = self.machines[at].id;
        let describe = |why| self.violation("invariants", format!("the client on {id}: {why}"));
        result.map(drop).map_err(describe)
    }

    /// Returns the machines that a new client is told about. These are the members that stay, which
    /// excludes the temporary learners that the simulator adds and removes.
    fn servers(&self) -> Vec<NodeId> {
        let mut servers = self.present();
        servers.retain(|&id| {
            let stays = !(self.is_temporary(id) || self.is_leaving(id));
            stays && self.machine(id).is_some_and(Machine::runs_member)
        });
        servers
    }
}

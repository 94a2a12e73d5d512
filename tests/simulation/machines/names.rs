//! The way in which instances find each other on the network: DNS with caches and delays, dials by
//! name, and probes.
//!
//! Each seed draws the properties of the network in `Names::new`. `from` and `to` are positions of
//! machines. An instance's transport *dials* some members, and keeps a connection to each of them.
//! Other members are *parked*: it knows their addresses, but keeps no connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use crate::{
    base::id::NodeId,
    core::node::Message,
    sim::{
        Cluster, Rng,
        machine::Machine,
        packet::{Payload, Route},
        process::{Connection, PORT},
    },
    transport::tcp::{Answer, ProbeError, ProbeOutcome},
};

/// The names and addresses of a run. Machines are given by their positions.
#[derive(Debug)]
pub(super) struct Names {
    rng: Rng,
    /// The round trips before a connection carries data: two, plus one if it uses TLS, and one if
    /// it proves a shared secret.
    pub(super) handshake_round_trips: u32,
    /// Whether the instances are configured to advertise their IP addresses to their peers.
    pub(super) are_advertised: bool,
    /// A machine that can accept connections, but not open any.
    pub(super) cannot_dial: Option<usize>,
    /// The time for which each machine caches a DNS answer.
    pub(super) dns_ttl: Duration,
    /// The duration of a lookup.
    dns_delay: Duration,
    /// A machine whose name resolves to this address instead of its own.
    pub(super) stale: Option<(usize, Ipv4Addr)>,
    /// The address and its expiry, by the resolving machine and the resolved one.
    dns_cache: BTreeMap<(usize, usize), (Ipv4Addr, Duration)>,
    /// The last time at which a cache has replaced an outdated address.
    pub(super) corrected_at: Duration,
    /// The names that are not those of one machine.
    pub(super) shared: BTreeMap<String, DnsRecord>,
    /// Overrides of names for single machines. The key is the resolving machine and the name. The
    /// value is the machine that the name leads to, or `None` if the lookup fails.
    pub(super) views: BTreeMap<(usize, String), Option<usize>>,
    /// Whether incoming connections appear to come from a sidecar proxy.
    has_sidecars: bool,
    /// The address that `unused_ip` has returned last.
    next_ip: u32,
    /// The number of probes so far, by their sender and their receiver.
    #[cfg(test)]
    pub(super) probes: BTreeMap<(usize, usize), usize>,
}

/// The target of a name that is not that of one machine.
#[derive(Clone, Debug)]
pub(super) enum DnsRecord {
    /// The addresses of these machines, after this delay. The resolving machine's own comes first,
    /// as RFC 6724 has it.
    Machines(Vec<usize>, Duration),
    /// One address, at which each connection goes to any of these machines that runs.
    Balancer(Vec<usize>),
}

/// A probe in flight.
#[derive(Clone, Debug)]
pub(super) enum ProbeStep {
    Request(Probe, Vec<u8>),
    Response(Probe, Result<Vec<u8>, &'static str>),
}

/// A probe of one socket address of a name.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    name: String,
    /// All socket addresses that the name has resolved to.
    sockets: Vec<SocketAddr>,
    /// The one that this probe goes to.
    socket: SocketAddr,
    /// The start count of the process that has sent it.
    life: u64,
}

impl Names {
    pub(super) fn new(mut rng: Rng) -> Self {
        Self {
            handshake_round_trips: 2 + rng.below(3) as u32,
            are_advertised: rng.below(4) == 0,
            cannot_dial: None,
            dns_ttl: Duration::from_secs([0, 5, 30][rng.below(3) as usize]),
            dns_delay: Duration::from_millis([0, 0, 100][rng.below(3) as usize]),
            stale: None,
            dns_cache: BTreeMap::new(),
            corrected_at: Duration::ZERO,
            shared: BTreeMap::new(),
            views: BTreeMap::new(),
            has_sidecars: rng.below(4) == 0,
            next_ip: Ipv4Addr::new(10, 0, 0, 0).to_bits(),
            #[cfg(test)]
            probes: BTreeMap::new(),
            rng,
        }
    }

    pub(super) fn unused_ip(&mut self) -> Ipv4Addr {
        self.next_ip += 1;
        Ipv4Addr::from_bits(self.next_ip)
    }

    /// Ends the faults of names and dials.
    pub(super) fn heal(&mut self) {
        self.cannot_dial = None;
        self.stale = None;
    }
}

impl Cluster {
    /// Redials the broken connections of an instance, and tells it which ones work.
    pub(super) fn update_links(&mut self, from: usize) {
        let Some(instance) = self.machines[from].instance() else { return };
        let mut peers: BTreeSet<NodeId> = instance.dials.keys().copied().collect();
        peers.retain(|id| {
            self.dial(from, *id).is_some_and(|connection| {
                connection.established_at <= self.now && self.can_connect(from, connection.machine)
            })
        });
        if let Some(process) = self.machines[from].process_mut() {
            process.set_connected(peers);
        }
    }

    /// Returns the machine that the frame of an instance goes to, and the way there.
    pub(super) fn route(&mut self, from: usize, message: &Message) -> Option<(usize, Route)> {
        if self.machines[from].instance()?.dials.contains_key(&message.to) {
            let connection = self.dial(from, message.to)?;
            return Some((connection.machine, Route::Dialed(connection.established_at)));
        }
        // The controller has decided to keep no connection to a parked member.
        if self.machines[from].instance()?.parked.contains_key(&message.to) {
            return None;
        }
        // The TCP transport answers a member that it does not dial on that member's own connection.
        // Such frames may have at most 4 KiB, and travel with the response to the next liveness
        // check of the connection, which is simulated at each full second.
        let own = self.machines[from].accepted_id()?;
        let is_receiver = |machine: &Machine| machine.accepted_id() == Some(message.to);
        let to = self.machines.iter().position(is_receiver)?;
        let connection = self.dial(to, own).filter(|connection| connection.machine == from)?;
        let next_probe = Duration::from_secs(self.now.max(connection.established_at).as_secs() + 1);
        (message.bytes.len() <= 4 << 10).then_some((to, Route::Returned(next_probe)))
    }

    /// Sends the request to each socket address of a name that has none in flight.
    pub(super) fn send_probe(&mut self, from: usize, name: &str, request: &[u8]) {
        let delay = match self.names.shared.get(name) {
            Some(DnsRecord::Machines(_, delay)) => *delay,
            _ if name.parse::<SocketAddr>().is_ok() => Duration::ZERO,
            _ => self.names.dns_delay,
        };
        let sent = self.now + delay;
        let targets = self.resolve(from, name);
        let sockets: Vec<SocketAddr> = targets.iter().map(|(socket, _)| *socket).collect();
        for (socket, to) in targets {
            let life = self.machines[from].lives;
            let Some(instance) = self.machines[from].instance_mut() else { return };
            if !instance.probes.insert((name.to_owned(), socket)) {
                continue;
            }
            let probe = Probe { name: name.to_owned(), sockets: sockets.clone(), socket, life };
            let Some(to) = to.filter(|to| self.can_connect(from, *to)) else {
                let timeout = ProbeStep::Response(probe, Err("connection timed out"));
                self.post_probe(sent + TIMEOUT, from, from, timeout);
                continue;
            };
            #[cfg(test)]
            {
                *self.names.probes.entry((from, to)).or_default() += 1;
            }
            // A refusal needs no handshake.
            let is_up = self.machines[to].process().is_some();
            let handshake = self.handshake_time(from, to) * u32::from(is_up);
            self.post_probe(sent + handshake, from, to, ProbeStep::Request(probe, request.into()));
        }
    }

    /// Handles a probe that has arrived on the link (from, to).
    pub(super) fn deliver_probe(&mut self, link: (NodeId, NodeId), step: Box<ProbeStep>) {
        let now = self.now;
        let [from, to] = [link.0, link.1].map(|id| self.position(id).expect("it has a link"));
        let source =
            if self.names.has_sidecars { SIDECAR } else { self.machines[from].settings().ip };
        let machine = &mut self.machines[to];
        // A paused process handles the probe when it resumes, unless the sender gives up before.
        if machine.process().is_some() && machine.paused_until > now {
            let resumes_at = machine.paused_until;
            return match *step {
                ProbeStep::Request(probe, _) if resumes_at > now + TIMEOUT => {
                    let timeout = ProbeStep::Response(probe, Err("the handshake timed out"));
                    self.post_probe(now + TIMEOUT, from, from, timeout);
                }
                // The socket buffers the message until the process resumes.
                _ => self.network.post(resumes_at, link, Payload::Probe(step)),
            };
        }
        let mono = machine.clock.at(now);
        let controller = machine.controller();
        match *step {
            ProbeStep::Request(probe, request) => {
                let response = controller
                    .map(|controller| controller.lock().respond(source.into(), &request, mono));
                let response = ProbeStep::Response(probe, response.ok_or("connection refused"));
                self.post_probe(now, to, from, response);
            }
            ProbeStep::Response(Probe { name, sockets, socket, life }, response) => {
                let local_ip = Some(machine.settings().ip.into());
                // A response to an earlier process of this machine is dropped.
                let controller = controller.filter(|_| machine.lives == life);
                let Some((controller, instance)) = controller.zip(machine.instance_mut()) else {
                    return;
                };
                let result = response.map(|bytes| Answer { bytes, local_ip });
                // Each simulated failure means that no process of the cluster is known to run
                // there.
                let result = result.map_err(ProbeError::silent);
                let outcome = ProbeOutcome { sockets, socket: Some(socket), result };
                controller.lock().probe_finished(&name, outcome, mono);
                instance.probes.remove(&(name, socket));
                // The short delay lets the controller handle several results in one turn, as its
                // real thread does.
                instance.wake_controller(now + Duration::from_millis(10));
            }
        }
    }

    /// Makes a request or a response arrive one trip after `sent`. A timeout is posted from a
    /// machine to itself.
    fn post_probe(&mut self, sent: Duration, from: usize, to: usize, step: ProbeStep) {
        let link = self.link_between(from, to);
        let jitter = self.names.rng.between(Duration::from_micros(100), Duration::from_millis(2));
        let at = sent + self.network.latency(link) + jitter;
        self.network.post(at, link, Payload::Probe(Box::new(step)));
    }

    /// Returns the socket addresses of `address` for `from`, each with the machine it leads to.
    fn resolve(&mut self, from: usize, address: &str) -> Vec<(SocketAddr, Option<usize>)> {
        let socket = |ip: Ipv4Addr| SocketAddr::from((ip, PORT));
        if let Some(&target) = self.names.views.get(&(from, address.to_owned())) {
            let ip = target.map_or(Ipv4Addr::UNSPECIFIED, |at| self.machines[at].settings().ip);
            return vec![(socket(ip), target)];
        }
        match self.names.shared.get(address).cloned() {
            Some(DnsRecord::Machines(mut machines, _)) => {
                // The resolving machine's own address comes first.
                machines.sort_by_key(|at| *at != from);
                let target = |at: usize| (socket(self.machines[at].settings().ip), Some(at));
                machines.into_iter().map(target).collect()
            }
            Some(DnsRecord::Balancer(mut machines)) => {
                machines.retain(|at| self.machines[*at].process().is_some());
                vec![(socket(BALANCER), self.names.rng.pick(&machines))]
            }
            None => {
                let ip = self.resolve_one(from, address).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
                let has_ip =
                    |machine: &Machine| machine.is_instance() && machine.settings().ip == ip;
                let owner = self.machines.iter().position(has_ip);
                vec![(SocketAddr::new(ip, PORT), if ip.is_loopback() { Some(from) } else { owner })]
            }
        }
    }

    /// Returns the IP address of a machine's name, or that in a socket address.
    fn resolve_one(&mut self, from: usize, address: &str) -> Option<IpAddr> {
        let has_name =
            |machine: &Machine| machine.is_instance() && machine.settings().name == address;
        let Some(named) = self.machines.iter().position(has_name) else {
            return Some(address.parse::<SocketAddr>().ok()?.ip());
        };
        let stale = self.names.stale.filter(|(machine, _)| *machine == named);
        let ip = stale.map_or(self.machines[named].settings().ip, |(_, ip)| ip);
        // The cache keeps its answer until that expires, even if the machine has moved.
        let fresh = (ip, self.now + self.names.dns_ttl);
        let cached = self.names.dns_cache.entry((from, named)).or_insert(fresh);
        if cached.1 <= self.now {
            if cached.0 != ip {
                self.names.corrected_at = self.now;
            }
            *cached = fresh;
        }
        Some(IpAddr::V4(cached.0))
    }

    /// Returns the connection to member `id`, dialing if necessary.
    fn dial(&mut self, from: usize, id: NodeId) -> Option<Connection> {
        let instance = self.machines[from].instance()?;
        let is_alive = |connection: &&Connection| {
            let machine = &self.machines[connection.machine];
            machine.lives == connection.life && machine.accepted_id() == Some(id)
        };
        if let Some(connection) = instance.connections.get(&id).filter(is_alive) {
            // A machine that cannot dial also loses the use of the connections that it has opened.
            return (self.names.cannot_dial != Some(from)).then_some(*connection);
        }
        let address = instance.dials.get(&id)?.clone();
        let mut targets = self.resolve(from, &address).into_iter().filter_map(|(_, to)| to);
        let to = targets.find(|&to| {
            if !self.can_connect(from, to) {
                return false;
            }
            let is_member = self.machines[to].accepted_id() == Some(id);
            let source = self.machines[from].settings().ip;
            if !is_member {
                // The handshake fails, and tells the instance at that address that it was mistaken
                // for another member.
                if let Some(instance) = self.machines[to].instance_mut() {
                    instance.links.misdirected_from = Some(source.into());
                }
            }
            is_member
        })?;
        let connection = Connection {
            machine: to,
            life: self.machines[to].lives,
            established_at: self.now + self.handshake_time(from, to),
        };
        self.machines[from].instance_mut()?.connections.insert(id, connection);
        Some(connection)
    }

    /// Returns whether `from` can open a connection to `to`, which needs both directions.
    fn can_connect(&self, from: usize, to: usize) -> bool {
        let is_open = self.network.passes(self.link_between(from, to))
            && self.network.passes(self.link_between(to, from));
        from == to || (is_open && self.names.cannot_dial != Some(from))
    }

    fn handshake_time(&self, from: usize, to: usize) -> Duration {
        self.network.latency(self.link_between(from, to)) * 2 * self.names.handshake_round_trips
    }

    pub(super) fn link_between(&self, from: usize, to: usize) -> (NodeId, NodeId) {
        (self.machines[from].id, self.machines[to].id)
    }
}

/// The default timeout for a connection, and for its handshake.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The address of every `DnsRecord::Balancer`.
const BALANCER: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 1);
/// The source address of connections that a sidecar proxy forwards, as with Istio.
const SIDECAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 6);

//! The network between the machines: distance and bandwidth, DNS with caches and delays,
//! connections, and partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use super::{
    Conditions, World,
    machine::PORT,
    process::{Connection, Outgoing},
};
use crate::{
    id::NodeId,
    node::Message,
    sim::Rng,
    tcp::{Answer, ProbeError, ProbeOutcome},
};

pub(super) struct Network {
    rng: Rng,
    conditions: Conditions,
    /// The round trips before a connection carries data: two, and one each for TLS and a secret.
    handshake_round_trips: u32,
    /// The packets in flight, by arrival time and serial number.
    packets: BTreeMap<(Duration, u64), Packet>,
    serial: u64,
    /// The arrival time of the last packet from one machine to another, which keeps them in order.
    last_arrival: BTreeMap<(usize, usize), Duration>,
    /// The time at which each link has transmitted the frames that were sent so far.
    idle_at: BTreeMap<(usize, usize), Duration>,
    /// The directions in which all packets are dropped.
    pub(super) partitions: BTreeSet<(usize, usize)>,
    /// The machines that are cut off from all others.
    isolated: BTreeSet<usize>,
    /// A machine that can accept connections, but not open any.
    pub(super) cannot_dial: Option<usize>,
    /// A machine that receives heartbeats, but no large frames.
    pub(super) lagging: Option<usize>,
    /// The time for which each machine caches a DNS answer.
    pub(super) dns_ttl: Duration,
    dns_delay: Duration,
    /// A machine whose name resolves to this address instead of its own.
    pub(super) stale_name: Option<(usize, Ipv4Addr)>,
    /// The address and its expiry, by the resolving machine and the resolved one.
    dns_cache: BTreeMap<(usize, usize), (Ipv4Addr, Duration)>,
    /// The names that are not those of one machine.
    pub(super) names: BTreeMap<String, Record>,
    /// Whether incoming connections appear to come from a sidecar proxy.
    has_sidecars: bool,
    next_ip: u32,
}

/// The target of a name that is not that of one machine.
#[derive(Clone, Debug)]
pub(super) enum Record {
    /// The addresses of these machines, after this delay. The resolving machine's own comes first,
    /// as RFC 6724 has it.
    Machines(Vec<usize>, Duration),
    /// One address, at which each connection goes to any of these machines that runs.
    Balancer(Vec<usize>),
}

/// A probe of one socket address of a name.
#[derive(Clone)]
struct Probe {
    name: String,
    sockets: Vec<SocketAddr>,
    socket: SocketAddr,
    /// The start number of the process that has sent it.
    start: u64,
}

struct Packet {
    from: usize,
    to: usize,
    payload: Payload,
}

enum Payload {
    Frame(NodeId, Message),
    Request(Probe, Vec<u8>),
    Response(Probe, Result<Vec<u8>, &'static str>),
}

impl Network {
    pub(super) fn new(mut rng: Rng, conditions: Conditions) -> Self {
        Self {
            conditions,
            handshake_round_trips: 2 + rng.below(3) as u32,
            idle_at: BTreeMap::new(),
            packets: BTreeMap::new(),
            serial: 0,
            last_arrival: BTreeMap::new(),
            partitions: BTreeSet::new(),
            isolated: BTreeSet::new(),
            cannot_dial: None,
            lagging: None,
            dns_ttl: Duration::from_secs([0, 5, 30][rng.below(3) as usize]),
            dns_delay: Duration::from_millis([0, 0, 100][rng.below(3) as usize]),
            stale_name: None,
            dns_cache: BTreeMap::new(),
            names: BTreeMap::new(),
            has_sidecars: rng.below(4) == 0,
            next_ip: Ipv4Addr::new(10, 0, 0, 0).to_bits(),
            rng,
        }
    }

    pub(super) fn unused_ip(&mut self) -> Ipv4Addr {
        self.next_ip += 1;
        Ipv4Addr::from_bits(self.next_ip)
    }

    pub(super) fn next_arrival(&self) -> Option<Duration> {
        self.packets.first_key_value().map(|it| it.0.0)
    }

    pub(super) fn isolate(&mut self, machine: usize) {
        self.isolated.insert(machine);
    }

    pub(super) fn heal(&mut self) {
        self.partitions.clear();
        self.isolated.clear();
        self.cannot_dial = None;
        self.lagging = None;
        self.stale_name = None;
    }

    /// Returns whether a fault affects any link of `machine`.
    pub(super) fn impairs(&self, machine: usize) -> bool {
        let stale = self.stale_name.map(|(named, _)| named);
        [self.cannot_dial, self.lagging, stale].contains(&Some(machine))
            || self.isolated.contains(&machine)
            || self.partitions.iter().any(|&(from, to)| from == machine || to == machine)
    }

    fn drops(&self, from: usize, to: usize) -> bool {
        self.partitions.contains(&(from, to))
            || self.isolated.contains(&from)
            || self.isolated.contains(&to)
    }

    fn can_connect(&self, from: usize, to: usize) -> bool {
        let is_partitioned = self.drops(from, to) || self.drops(to, from);
        from == to || !(is_partitioned || self.cannot_dial == Some(from))
    }

    fn post(&mut self, packet: Packet, at: Duration) {
        self.serial += 1;
        self.packets.insert((at, self.serial), packet);
    }

    fn latency(&mut self, from: usize, to: usize) -> Duration {
        let jitter = self.rng.between(Duration::from_micros(100), Duration::from_millis(2));
        self.conditions.round_trip(from, to) / 2 + jitter
    }

    fn handshake_time(&self, from: usize, to: usize) -> Duration {
        self.conditions.round_trip(from, to) * self.handshake_round_trips
    }

    /// Returns the arrival time of a frame that can leave at `earliest`.
    fn transmit(&mut self, from: usize, to: usize, bytes: usize, earliest: Duration) -> Duration {
        let bits = bytes as u64 * 8;
        let nanos =
            self.conditions.bandwidth.map_or(0, |bandwidth| bits * 1_000_000_000 / bandwidth);
        let idle_at = self.idle_at.entry((from, to)).or_default();
        *idle_at = earliest.max(*idle_at) + Duration::from_nanos(nanos);
        let arrival = *idle_at + self.latency(from, to);
        let last = self.last_arrival.entry((from, to)).or_default();
        *last = arrival.max(*last);
        *last
    }
}

impl World {
    pub(super) fn send(&mut self, from: usize, outgoing: Outgoing) {
        match outgoing {
            Outgoing::Probe(address, request) => self.send_probe(from, address, request),
            Outgoing::Frame(own, message) => {
                let Some((to, earliest)) = self.route(from, own, &message) else { return };
                let at = self.network.transmit(from, to, message.bytes.len(), earliest);
                self.network.post(Packet { from, to, payload: Payload::Frame(own, message) }, at);
            }
        }
    }

    pub(super) fn deliver_due_packets(&mut self) {
        while let Some(entry) =
            self.network.packets.first_entry().filter(|it| it.key().0 <= self.now)
        {
            let ((_, serial), packet) = entry.remove_entry();
            let machine = &self.machines[packet.to];
            if machine.process.is_some() && machine.paused_until > self.now {
                // The socket buffers it.
                self.network.packets.insert((machine.paused_until, serial), packet);
            } else {
                self.deliver(packet);
            }
        }
    }

    /// Redials broken connections, and tells the instance which ones work.
    pub(super) fn update_links(&mut self, from: usize) {
        let Some(process) = &self.machines[from].process else { return };
        let mut peers: BTreeSet<NodeId> = process.dials.keys().copied().collect();
        peers.retain(|id| {
            self.connect(from, *id).is_some_and(|connection| {
                connection.established_at <= self.now
                    && self.network.can_connect(from, connection.machine)
            })
        });
        if let Some(process) = &mut self.machines[from].process {
            process.set_connected(peers);
        }
    }

    /// Returns the socket addresses of `address` for `from`, each with the machine it leads to.
    fn resolve(&mut self, from: usize, address: &str) -> Vec<(SocketAddr, Option<usize>)> {
        let socket = |ip: Ipv4Addr| SocketAddr::from((ip, PORT));
        match self.network.names.get(address).cloned() {
            Some(Record::Machines(mut machines, _)) => {
                machines.sort_by_key(|at| *at != from);
                machines.into_iter().map(|at| (socket(self.machines[at].ip), Some(at))).collect()
            }
            Some(Record::Balancer(mut machines)) => {
                machines.retain(|at| self.machines[*at].process.is_some());
                vec![(socket(BALANCER), self.network.rng.pick(&machines))]
            }
            None => {
                let ip = self.resolve_one(from, address).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
                let owner = self.machines.iter().position(|machine| machine.ip == ip);
                vec![(SocketAddr::new(ip, PORT), if ip.is_loopback() { Some(from) } else { owner })]
            }
        }
    }

    /// Returns the IP address of a machine's name, or that in a socket address.
    fn resolve_one(&mut self, from: usize, address: &str) -> Option<IpAddr> {
        let ip = match self.machines.iter().position(|it| it.name == address) {
            Some(named) => {
                let stale = self.network.stale_name.filter(|it| it.0 == named);
                let ip = stale.map_or(self.machines[named].ip, |it| it.1);
                let fresh = (ip, self.now + self.network.dns_ttl);
                let cached = self.network.dns_cache.entry((from, named)).or_insert(fresh);
                if cached.1 <= self.now {
                    *cached = fresh;
                }
                IpAddr::V4(cached.0)
            }
            None => address.parse::<SocketAddr>().ok()?.ip(),
        };
        Some(ip)
    }

    /// Returns the connection to member `id`, dialing if necessary.
    fn connect(&mut self, from: usize, id: NodeId) -> Option<Connection> {
        let process = self.machines[from].process.as_ref()?;
        let is_alive = |it: &&Connection| {
            let machine = &self.machines[it.machine];
            machine.starts == it.start && machine.id() == Some(id)
        };
        if let Some(connection) = process.connections.get(&id).filter(is_alive) {
            return (self.network.cannot_dial != Some(from)).then_some(*connection);
        }
        let address = process.dials.get(&id)?.clone();
        let machines = self.resolve(from, &address).into_iter().filter_map(|(_, to)| to);
        let to = machines.filter(|to| self.network.can_connect(from, *to)).find(|to| {
            let machine = &mut self.machines[*to];
            let is_member = machine.id() == Some(id);
            if let Some(process) = &mut machine.process {
                process.links.was_mistaken_for_member |= !is_member;
            }
            is_member
        })?;
        let connection = Connection {
            machine: to,
            start: self.machines[to].starts,
            established_at: self.now + self.network.handshake_time(from, to),
        };
        self.machines[from].process.as_mut()?.connections.insert(id, connection);
        Some(connection)
    }

    /// Returns the machine that a frame goes to, and the time at which it can leave.
    fn route(&mut self, from: usize, own: NodeId, message: &Message) -> Option<(usize, Duration)> {
        if self.machines[from].process.as_ref()?.dials.contains_key(&message.to) {
            let connection = self.connect(from, message.to)?;
            return Some((connection.machine, connection.established_at.max(self.now)));
        }
        // A member that is not dialed gets small frames back on its own connection, with the answer
        // to its next liveness probe.
        let to = self.machines.iter().position(|machine| machine.id() == Some(message.to))?;
        let connection = self.connect(to, own).filter(|connection| connection.machine == from)?;
        let next_probe = Duration::from_secs(self.now.max(connection.established_at).as_secs() + 1);
        (message.bytes.len() <= 4 << 10).then_some((to, next_probe))
    }

    /// Sends the request to each socket address of a name that has none in flight.
    fn send_probe(&mut self, from: usize, name: String, request: Vec<u8>) {
        let delay = match self.network.names.get(&name) {
            Some(Record::Machines(_, delay)) => *delay,
            _ if name.parse::<SocketAddr>().is_ok() => Duration::ZERO,
            _ => self.network.dns_delay,
        };
        let sent = self.now + delay;
        let targets = self.resolve(from, &name);
        let sockets: Vec<SocketAddr> = targets.iter().map(|(socket, _)| *socket).collect();
        for (socket, to) in targets {
            let machine = &mut self.machines[from];
            let Some(process) = &mut machine.process else { return };
            if !process.probes.insert((name.clone(), socket)) {
                continue;
            }
            let start = machine.starts;
            let probe = Probe { name: name.clone(), sockets: sockets.clone(), socket, start };
            let Some(to) = to.filter(|to| self.network.can_connect(from, *to)) else {
                let payload = Payload::Response(probe, Err("connection timed out"));
                self.network.post(Packet { from, to: from, payload }, sent + CONNECT_TIMEOUT);
                continue;
            };
            // A refusal needs no handshake.
            let is_up = self.machines[to].process.is_some();
            let handshake = self.network.handshake_time(from, to) * u32::from(is_up);
            let at = sent + handshake + self.network.latency(from, to);
            let payload = Payload::Request(probe, request.clone());
            self.network.post(Packet { from, to, payload }, at);
        }
    }

    fn deliver(&mut self, Packet { from, to, payload }: Packet) {
        let now = self.now;
        let source = if self.network.has_sidecars { SIDECAR } else { self.machines[from].ip };
        let machine = &mut self.machines[to];
        let mono = machine.mono(now);
        match payload {
            Payload::Frame(own, message) => {
                let is_dropped = self.network.drops(from, to)
                    || (self.network.lagging == Some(to)
                        && message.bytes.len() > SMALL_FRAME_BYTES)
                    || machine.id() != Some(message.to);
                if let Some(process) = machine.process.as_mut().filter(|_| !is_dropped) {
                    process.deliver(now, own, message);
                }
            }
            Payload::Request(probe, request) => {
                let response = machine.controller().ok_or("connection refused");
                let response = response.map(|it| it.lock().respond(source.into(), &request, mono));
                let at = now + self.network.latency(to, from);
                let payload = Payload::Response(probe, response);
                self.network.post(Packet { from: to, to: from, payload }, at);
            }
            Payload::Response(Probe { name, sockets, socket, start }, response) => {
                let local_ip = Some(machine.ip.into());
                let is_current = machine.starts == start;
                let Some(process) = machine.process.as_mut().filter(|_| is_current) else { return };
                let result = response.map(|bytes| Answer { bytes, local_ip });
                let result = result.map_err(ProbeError::silent);
                let outcome = ProbeOutcome { sockets, socket: Some(socket), result };
                process.instance.controller.lock().probe_finished(&name, outcome, mono);
                process.probes.remove(&(name, socket));
                // A real thread handles several results in one turn as well.
                process.wake_controller(now + Duration::from_millis(10));
            }
        }
    }
}

/// The largest frame that reaches a lagging machine.
pub(super) const SMALL_FRAME_BYTES: usize = 512;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const BALANCER: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 1);
const SIDECAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 6);

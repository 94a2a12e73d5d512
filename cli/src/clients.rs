//! The `clients` command, which shows who causes the load.
//!
//! Each member keeps running totals for its connections. The command samples them twice, and prints
//! the differences as rates (docs/design/operating.md, "Load").

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{
    NodeId,
    internal::{ClientKind, ClientLoad, Load},
};
use serde_json::json;

use crate::{
    cluster::{Cluster, time},
    failure::Failure,
    fleet::{Fleet, Loads},
    format,
    member_names::MemberNames,
    print,
    survey::Instances,
};

#[derive(Args)]
pub(crate) struct Clients {
    /// Time over which the rates are measured
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "2s")]
    interval: Duration,
    /// Number of clients to list, busiest first
    #[arg(long, value_name = "N", default_value_t = 20)]
    top: usize,
}

/// The load of one client between two samples.
pub(crate) struct Rate {
    pub(crate) member: NodeId,
    pub(crate) client: ClientLoad,
    /// The growth of the client's totals per second.
    pub(crate) load: Load,
}

impl Clients {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        if self.interval < INTERVAL_MIN {
            return Err(Failure::usage(format!("--interval must be at least {INTERVAL_MIN:?}")));
        }
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        // This command is a client too, and appears in its own list under this name.
        fleet.set_name("clients");
        let status = fleet.client.status().wait()?;
        let names = fleet.names(&status);
        let mut before = fleet.loads()?;
        let start = Instant::now();
        // No member has answered. The map is empty if the server has not joined a cluster.
        if before.values().all(Result::is_err) {
            let failure = before.pop_first().and_then(|(_, loads)| loads.err());
            return Err(failure.unwrap_or(Failure::failed("this server has not joined a cluster")));
        }
        thread::sleep(self.interval);
        let elapsed = start.elapsed();
        let after = fleet.loads()?;
        for (member, loads) in &after {
            if let Some(failure) =
                loads.as_ref().err().or(before.get(member).and_then(|loads| loads.as_ref().err()))
            {
                let member = names.label(*member);
                print::note(format_args!(
                    "warning: the clients of member {member} are missing: {failure}"
                ));
            }
        }
        // A local read works even if the cluster is too busy for a linearizable one, which is when
        // this command is needed most. If it fails, the output shows session ids in place of the
        // names of instances.
        let instances =
            Instances::read(&fleet.client, quorate::Consistency::Local).unwrap_or_default();
        let mut rates = rates(&before, &after, elapsed);
        rates.truncate(self.top);
        if cluster.json {
            return rates
                .iter()
                .try_for_each(|rate| print::say(&print::json(&rate.json(&instances, &names))));
        }
        let rows: Vec<_> = rates.iter().map(|rate| rate.cells(&instances, &names)).collect();
        print::table(&Rate::HEADS, &rows)
    }
}

/// Returns the rates of the active clients of the members that have answered twice, busiest first.
pub(crate) fn rates(before: &Loads, after: &Loads, elapsed: Duration) -> Vec<Rate> {
    let mut rates = Vec::new();
    for (&member, after) in after {
        let (Some(Ok(before)), Ok(after)) = (before.get(&member), after) else { continue };
        let key = |client: &ClientLoad| (client.kind, client.connection);
        let mut earlier: BTreeMap<_, Load> =
            before.clients.iter().map(|client| (key(client), client.load)).collect();
        // A member reports all its closed connections as one client of the kind `Closed`.
        let (closed, open): (Vec<_>, Vec<_>) =
            after.clients.iter().partition(|client| client.kind == ClientKind::Closed);
        let mut add = |client: &ClientLoad, load| {
            rates.push(Rate { member, client: client.clone(), load: per_second(load, elapsed) });
        };
        for client in open {
            add(client, minus(client.load, earlier.remove(&key(client)).unwrap_or_default()));
        }
        // The loop above has removed the open connections from `earlier`. What remains is the
        // previous total of the closed connections, and the connections that have closed since. The
        // new total includes both, so both are subtracted.
        for client in closed {
            let load = earlier.values().fold(client.load, |load, earlier| minus(load, *earlier));
            add(client, load);
        }
    }
    rates.retain(|rate| rate.load != Load::default());
    // A message, which is a request or an event, costs about as much as a kilobyte.
    let weight = |load: Load| {
        load.messages().saturating_add(load.read_bytes.saturating_add(load.written_bytes) >> 10)
    };
    rates.sort_by_key(|rate| Reverse(weight(rate.load)));
    rates
}

fn minus(later: Load, earlier: Load) -> Load {
    Load {
        reads: later.reads.saturating_sub(earlier.reads),
        writes: later.writes.saturating_sub(earlier.writes),
        written_bytes: later.written_bytes.saturating_sub(earlier.written_bytes),
        read_bytes: later.read_bytes.saturating_sub(earlier.read_bytes),
        events: later.events.saturating_sub(earlier.events),
    }
}

fn per_second(load: Load, elapsed: Duration) -> Load {
    let rate = |total: u64| (total as f64 / elapsed.as_secs_f64()).round() as u64;
    Load {
        reads: rate(load.reads),
        writes: rate(load.writes),
        written_bytes: rate(load.written_bytes),
        read_bytes: rate(load.read_bytes),
        events: rate(load.events),
    }
}

pub(crate) fn kind_name(kind: ClientKind) -> &'static str {
    match kind {
        ClientKind::Local => "member",
        ClientKind::Remote => "remote",
        ClientKind::Gateway => "zookeeper",
        ClientKind::Closed => "closed",
    }
}

impl Rate {
    pub(crate) const HEADS: [&str; 9] =
        ["CLIENT", "KIND", "ADDRESS", "READS/S", "WRITES/S", "EVENTS/S", "IN/S", "OUT/S", "MEMBER"];

    /// Returns the row under [`HEADS`](Self::HEADS). The client gets the most specific name that is
    /// known, preferably that in the report of one of its sessions.
    pub(crate) fn cells(&self, instances: &Instances, names: &MemberNames) -> Vec<String> {
        let ClientLoad { kind, address, sessions, .. } = &self.client;
        let named = sessions.iter().find(|session| instances.report(**session).is_some());
        let name = if let Some(session) = named {
            instances.label(Some(*session))
        } else if let Some(name) = &self.client.name {
            format::text(name, 48)
        } else if let Some(session) = sessions.first() {
            format!("session {session}")
        } else if *kind == ClientKind::Closed {
            "connections that have closed".to_owned()
        } else {
            "no session".to_owned()
        };
        vec![
            name,
            kind_name(*kind).to_owned(),
            format::text(address, 64),
            self.load.reads.to_string(),
            self.load.writes.to_string(),
            self.events().map_or("-".to_owned(), |events| events.to_string()),
            format::bytes(self.load.written_bytes),
            format::bytes(self.load.read_bytes),
            names.brief(self.member),
        ]
    }

    /// Returns the rate of watch events, which is unknown for a ZooKeeper client (`Gateway`). The
    /// ZooKeeper port gets each change once, and matches the watches of its clients itself.
    fn events(&self) -> Option<u64> {
        (self.client.kind != ClientKind::Gateway).then_some(self.load.events)
    }

    fn json(&self, instances: &Instances, names: &MemberNames) -> serde_json::Value {
        let ClientLoad { kind, address, sessions, .. } = &self.client;
        let report = sessions.iter().find_map(|session| instances.report(*session));
        json!({
            "member": self.member.to_string(),
            "member_address": names.address(self.member),
            "kind": kind_name(*kind),
            "address": address,
            "sessions": sessions.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "name": report.map(|report| &report.name).or(self.client.name.as_ref()),
            "host": report.map(|report| &report.host),
            "pid": report.map(|report| report.pid),
            "reads_per_second": self.load.reads,
            "writes_per_second": self.load.writes,
            "events_per_second": self.events(),
            "written_bytes_per_second": self.load.written_bytes,
            "read_bytes_per_second": self.load.read_bytes,
        })
    }
}

/// Over a shorter interval, the varying delays of the two samples would distort the rates.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use quorate::internal::ClientLoads;

    use super::*;

    /// Returns the totals of one member. Each client is given as its kind, the number of its
    /// connection and its total of reads.
    fn sample(clients: &[(ClientKind, u64, u64)]) -> Loads {
        let client = |&(kind, number, reads): &(ClientKind, u64, u64)| ClientLoad {
            kind,
            // The first number stands for the transport, which is the same for all clients here.
            connection: (1, number),
            address: String::new(),
            name: None,
            sessions: Vec::new(),
            load: Load { reads, ..Load::default() },
        };
        let member = NodeId::new(1).unwrap();
        [(member, Ok(ClientLoads { member, clients: clients.iter().map(client).collect() }))].into()
    }

    #[test]
    fn a_connection_that_closes_counts_only_with_its_requests_in_the_interval() {
        use ClientKind::{Closed, Remote};
        let before = sample(&[(Remote, 1, 5_000), (Remote, 2, 9_000), (Closed, 0, 100)]);
        let after = sample(&[(Remote, 1, 5_020), (Remote, 3, 60), (Closed, 0, 9_140)]);
        let rates = rates(&before, &after, Duration::from_secs(2));
        let found = rates.iter().map(|rate| (rate.client.connection.1, rate.load.reads));
        // Within the 2 s, the new connection 3 has made 60 reads, and connection 1 has made 20.
        // Connection 2 has made 9,140 - 9,000 - 100 = 40 before it closed.
        assert_eq!(found.collect::<Vec<_>>(), [(3, 30), (0, 20), (1, 10)]);
    }
}

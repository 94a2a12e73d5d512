//! Jobs and writes under a bulk load (docs/design/flow-control.md, "Windows" and "The slowest
//! member").
//!
//! A job keeps its term only while its keep-alives get through, so these tests check that data does
//! not queue ahead of them.

use std::{collections::VecDeque, num::NonZeroU64};

use bytes::Bytes;
use testkit::length;

use super::*;
use crate::sim::clients::ClientKind;

const MEGABIT: u64 = 1_000_000;
/// The positions of the machines in a [`Fleet`], whose last one is the Raft leader. The first is a
/// follower, which some tests give slow links.
const SLOW: usize = 0;
const FOLLOWER: usize = 1;
const LEADER: usize = 2;
/// The cluster's default minimum TTL, with which a session for a fast takeover is opened.
const OPENING_TTL: Duration = Duration::from_secs(2);

/// A job on each machine.
struct Jobs {
    /// The terms that each job has had. A second one means that the job was interrupted.
    terms: [Log<Term>; 3],
    /// The calls that run the jobs. Dropping one would cancel its job.
    _calls: [Task<Result<(), Error>>; 3],
}

impl Jobs {
    /// Starts the jobs, and waits until they depend on keep-alives within `ttl`.
    ///
    /// A session for a fast takeover is opened with `OPENING_TTL` and then shortened, but its first
    /// deadline stays. Until that has passed, a job would survive late keep-alives.
    fn start(fleet: &mut Fleet, ttl: Duration) -> Self {
        let terms = [Log::new(), Log::new(), Log::new()];
        let calls = [0, 1, 2].map(|index| {
            let service = if ttl < Service::TTL {
                Service::with_fast_takeover(fleet.client(index), ttl)
            } else {
                fleet.service(index)
            };
            fleet.lead(&service, &format!("/jobs/{index}"), &terms[index])
        });
        fleet.until(|| terms.iter().all(|terms| terms.len() == 1 && terms.last().ttl() == ttl));
        fleet.run_for(OPENING_TTL);
        Self { terms, _calls: calls }
    }

    /// Returns whether the job on this machine is still in its first term.
    fn has_survived(&self, index: usize) -> bool {
        self.terms[index].len() == 1 && self.terms[index].last().is_held()
    }
}

/// Returns members with a job each, and links of 100 Mbit/s. Those of [`SLOW`] have 10 Mbit/s.
fn with_slow_follower() -> (Fleet, Jobs) {
    let mut fleet = Fleet::of(Cluster::builder().bandwidth(100 * MEGABIT));
    let jobs = Jobs::start(&mut fleet, Service::TTL);
    let narrow = NonZeroU64::new(10 * MEGABIT).unwrap();
    fleet.cluster.network.links.narrow = Some((fleet.nodes[SLOW], narrow));
    (fleet, jobs)
}

/// Writes 20 Mbit/s for `time` without awaiting the writes, and returns the longest time of one.
/// That is twice the bandwidth of [`SLOW`].
fn write_steadily(fleet: &mut Fleet, writer: &Service, time: Duration) -> Duration {
    // 100 kB every 40 ms.
    let value = Bytes::from(vec![1; 100_000]);
    let end = fleet.cluster.now() + time;
    let mut writes = VecDeque::new();
    let mut longest = Duration::ZERO;
    while fleet.cluster.now() < end || !writes.is_empty() {
        if fleet.cluster.now() < end {
            writes.push_back((writer.put("/data", value.clone()), fleet.cluster.now()));
        }
        fleet.run_for(40 * MS);
        while let Some(result) = writes.front_mut().and_then(|(write, _)| write.try_take()) {
            result.unwrap();
            let (_, began) = writes.pop_front().unwrap();
            longest = longest.max(fleet.cluster.now() - began);
        }
    }
    longest
}

/// The size of a bulk load.
struct Load {
    /// The number of writes.
    count: usize,
    /// The number of writes that are in flight at a time.
    in_flight: usize,
}

/// Writes values of 200 kB, and waits until all are applied.
fn load(fleet: &mut Fleet, writer: Service, Load { count, in_flight }: Load) {
    let value = Bytes::from(vec![1; 200_000]);
    fleet.wait(async move {
        let mut writes = VecDeque::new();
        for number in 0..count {
            writes.push_back(writer.put(format!("/files/{}", number % 10), value.clone()));
            if writes.len() == in_flight {
                writes.pop_front().unwrap().await.unwrap();
            }
        }
        for write in writes {
            write.await.unwrap();
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_slow_follower_delays_the_writes_of_a_quorum_only_briefly_and_then_loses_its_job() {
    // Each case is the machine of the writer, or `None` for a remote client.
    let writers = [Some(FOLLOWER), Some(LEADER), None];
    for machine in writers.into_iter().take(length::pick(1, 3)) {
        let (mut fleet, jobs) = with_slow_follower();
        let client = match machine {
            Some(index) => fleet.client(index),
            None => remote_client(&mut fleet),
        };
        let time = length::pick(16, 60) * SECOND;
        let longest = write_steadily(&mut fleet, &Service::new(client), time);
        // A follower may hold up the writes for a fifth of the request timeout of 10 s.
        assert!(longest < 2 * SECOND, "{longest:?} on {machine:?}");
        assert!(jobs.has_survived(LEADER) && jobs.has_survived(FOLLOWER));
        assert!(!jobs.has_survived(SLOW));
    }
}

/// Adds a machine whose remote client is connected to another member than [`SLOW`].
fn remote_client(fleet: &mut Fleet) -> Client {
    fleet.cluster.client_machines = ClientKind::Remote;
    // Otherwise the simulator breaks the connections of remote clients at random.
    fleet.cluster.break_ppm = 0;
    let machine = fleet.cluster.add_client_machine();
    fleet.cluster.cut(machine, fleet.nodes[SLOW]);
    // The client needs time to connect.
    fleet.run_for(5 * SECOND);
    fleet.clients.borrow()[&machine].clone()
}

#[test]
#[ignore = "slow"]
fn a_slow_follower_that_has_caught_up_is_carried_through_a_load_that_awaits_each_write() {
    let (mut fleet, jobs) = with_slow_follower();
    let writer = fleet.service(LEADER);
    // The leader leaves the follower behind, and waits for it again once it has caught up.
    write_steadily(&mut fleet, &writer, 4 * SECOND);
    // The follower catches up, and then holds up nothing for the 5 s that the leader requires.
    fleet.run_for(10 * SECOND);
    // These 16 MB take 13 s on the slow link, which is longer than the TTL.
    load(&mut fleet, writer, Load { count: 80, in_flight: 1 });
    fleet.run_for(Service::TTL);
    assert!(jobs.has_survived(SLOW));
}

#[test]
#[ignore = "slow"]
fn a_bulk_load_interrupts_no_job_with_a_fast_takeover() {
    // Each case has the TTL of the jobs, the kind of all clients, and the machine of the writer.
    let cases = [
        (500 * MS, ClientKind::Local, LEADER),
        (500 * MS, ClientKind::Remote, FOLLOWER),
        (500 * MS, ClientKind::Local, FOLLOWER),
        (SECOND, ClientKind::Worker, FOLLOWER),
    ];
    for (ttl, clients, index) in cases.into_iter().take(length::pick(2, 4)) {
        let builder = Cluster::builder().clients(clients).bandwidth(100 * MEGABIT);
        let builder = builder.commit_latency(5 * MS);
        let mut fleet = Fleet::of(builder.config(move |config| config.fast_takeover(ttl)));
        // Otherwise the simulator breaks the connections of remote clients at random.
        fleet.cluster.break_ppm = 0;
        let jobs = Jobs::start(&mut fleet, ttl);
        let writer = Service::with_ttl(fleet.client(index), Service::TTL);
        load(&mut fleet, writer, Load { count: length::pick(80, 1_000), in_flight: 64 });
        // A keep-alive that the load has delayed ends a term within one TTL.
        fleet.run_for(ttl);
        let survived = [0, 1, 2].map(|index| jobs.has_survived(index));
        assert_eq!(survived, [true; 3], "{ttl:?}, {clients:?}, written on {index}");
    }
}

#[test]
#[ignore = "slow"]
fn a_bulk_load_on_the_leader_interrupts_no_fast_job_of_a_client_of_a_follower() {
    let ttl = 500 * MS;
    for clients in [ClientKind::Worker, ClientKind::Remote] {
        let builder = Cluster::builder().bandwidth(100 * MEGABIT);
        let mut fleet = Fleet::of(builder.config(move |config| config.fast_takeover(ttl)));
        fleet.cluster.client_machines = clients;
        // Otherwise the simulator breaks the connections of remote clients at random.
        fleet.cluster.break_ppm = 0;
        let machine = fleet.cluster.add_client_machine();
        // The client must connect to a follower, whose link from the leader carries the load.
        fleet.cluster.cut(machine, fleet.nodes[LEADER]);
        fleet.run_for(5 * SECOND);
        let service = Service::with_fast_takeover(fleet.clients.borrow()[&machine].clone(), ttl);
        let terms = Log::new();
        let _call = fleet.lead(&service, "/job", &terms);
        fleet.until(|| terms.len() == 1 && terms.last().ttl() == ttl);
        fleet.run_for(OPENING_TTL);
        let writer = Service::with_ttl(fleet.client(LEADER), Service::TTL);
        load(&mut fleet, writer, Load { count: length::pick(80, 1_000), in_flight: 48 });
        fleet.run_for(ttl);
        assert!(terms.len() == 1 && terms.last().is_held(), "{clients:?}");
    }
}

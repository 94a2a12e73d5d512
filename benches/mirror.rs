//! Measures the cost of one change in a small and in a large mirrored subtree.
//!
//! `cargo bench --bench mirror -- [--quick]` fails if the larger subtree costs twice as much. One
//! member and one remote client run on this thread in virtual time, so the CPU time is that of the
//! write and of the mirror together, without sockets.

use std::{env, error::Error, process::ExitCode, time::Duration};

use fixtures::world::{Server, World};
use futures_util::future::try_join_all;
use quorate::{
    ClusterId, Config, Host, NodeId, Service, driver::ClientHost, service::Mirror,
    store::MemoryStore,
};
use rustix::time::{ClockId, clock_gettime};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

struct Deployment {
    world: World,
    service: Service,
    mirror: Mirror,
    znodes: usize,
    writes: usize,
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome {
    let is_quick = env::args().any(|argument| argument == "--quick");
    let many = if is_quick { 10_000 } else { 100_000 };
    println!("CPU time from a write to its batch, in us");
    println!("client  {FEW:>8} znodes  {many:>8} znodes  ratio");
    let mut worst: f64 = 0.0;
    for (name, is_remote) in [("member", false), ("remote", true)] {
        let mut deployments = [Deployment::new(is_remote, FEW)?, Deployment::new(is_remote, many)?];
        // They take turns, so that a change in the load of the machine affects both.
        let mut least = [Duration::MAX; 2];
        for _ in 0..ROUNDS {
            for (least, deployment) in least.iter_mut().zip(&mut deployments) {
                *least = deployment.time_per_change()?.min(*least);
            }
        }
        let [few_us, many_us] = least.map(|time| time.as_secs_f64() * 1e6);
        println!("{name}  {few_us:>15.1}  {many_us:>15.1}  {:>5.2}", many_us / few_us);
        worst = worst.max(many_us / few_us);
    }
    if worst > RATIO_MAX {
        return Err(format!("the ratio {worst:.2} is above {RATIO_MAX}").into());
    }
    Ok(())
}

impl Deployment {
    fn new(is_remote: bool, znodes: usize) -> Outcome<Self> {
        let cluster = ClusterId::named("mirror");
        let id = NodeId::new(1).ok_or("invalid id")?;
        let mut world = World::default();
        world.step_time = Duration::from_millis(1);
        let builder =
            Host::builder(Config::founding(cluster, id, [id]).found_at_once(true).build()?);
        let host = builder.simulated(world.clock(), world.entropy()).open(MemoryStore::new())?;
        world.servers.insert(id, Server::new(host));
        world.await_ready();

        let mut service = Service::new(world.client(id));
        for start in (0..znodes).step_by(IN_FLIGHT) {
            let numbers = start..znodes.min(start + IN_FLIGHT);
            world.finish(try_join_all(numbers.map(|number| service.put(route(number), "old"))))?;
        }
        if is_remote {
            let host = ClientHost::new(cluster, [id], usize::MAX)?;
            let host = host.simulated(world.clock(), world.entropy());
            service = Service::new(host.client());
            world.workers.insert("worker".to_owned(), host);
        }
        let mut mirror = world.finish(service.mirror("/routes"))?;
        world.finish(mirror.changed())?;
        Ok(Self { world, service, mirror, znodes, writes: 0 })
    }

    fn time_per_change(&mut self) -> Outcome<Duration> {
        let before = thread_time();
        for _ in 0..CHANGES {
            // A large prime spreads the writes over the subtree, so that they miss the cache.
            self.writes += 1;
            self.world.finish(self.service.put(route(self.writes * 7_919 % self.znodes), "new"))?;
            let batch = self.world.finish(self.mirror.changed())?;
            if batch.len() != 1 {
                return Err(format!("one write has caused {} changes", batch.len()).into());
            }
        }
        Ok((thread_time() - before) / CHANGES)
    }
}

fn route(number: usize) -> String {
    format!("/routes/{number}")
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

const FEW: usize = 1_000;
const ROUNDS: usize = 5;
const CHANGES: u32 = 2_000;
const IN_FLIGHT: usize = 500;
const RATIO_MAX: f64 = 2.0;

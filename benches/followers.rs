//! Measures the cost of followers while nothing changes, with few and with many znodes or handles.
//!
//! `cargo bench --bench followers -- [--quick]` fails if the larger case costs more than the limits
//! below allow. One member and its remote clients run on this thread in virtual time, so the CPU
//! time is that of both sides, without sockets.

use std::{any::Any, env, error::Error, process::ExitCode, time::Duration};

use fixtures::world::{Server, World};
use futures_util::future::try_join_all;
use quorate::{
    ClusterId, Config, Host, NodeId, Service, client::Completion, driver::ClientHost,
    store::MemoryStore,
};
use rustix::time::{ClockId, clock_gettime};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The number that grows in a scenario.
#[derive(Clone, Copy, Debug)]
enum Growth {
    /// The znodes of the one tree that each service follows.
    Znodes,
    /// The followers of each service, each of a path of its own.
    Followers,
    Registrations,
}

/// A member and its clients, with the handles that they keep.
struct Deployment {
    world: World,
    handles: Vec<Box<dyn Any>>,
}

/// The cost of a minute at rest.
#[derive(Clone, Copy, Debug)]
struct Cost {
    cpu: Duration,
    /// The bytes to and from remote clients.
    bytes: u64,
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome {
    let is_quick = env::args().any(|argument| argument == "--quick");
    let many = if is_quick { 300 } else { 8_000 };
    println!("a minute at rest, with {FEW} and with {many} znodes or handles");
    println!(
        "scenario              clients  few cpu us  many cpu us  ratio  few bytes  many bytes"
    );
    let mut missed = Vec::new();
    for (name, growth, clients) in SCENARIOS {
        let mut deployments =
            [Deployment::new(growth, clients, FEW)?, Deployment::new(growth, clients, many)?];
        let [few, many] = least_costs(&mut deployments);
        let ratio = many.cpu.div_duration_f64(few.cpu);
        println!(
            "{name:<21} {clients:>7} {:>11} {:>12} {ratio:>6.2} {:>10} {:>11}",
            few.cpu.as_micros(),
            many.cpu.as_micros(),
            few.bytes,
            many.bytes
        );
        if ratio > CPU_RATIO_MAX || many.bytes as f64 > few.bytes as f64 * BYTES_RATIO_MAX {
            missed.push(name);
        }
    }
    if !missed.is_empty() {
        return Err(format!("the cost at rest grows in {}", missed.join(", ")).into());
    }
    Ok(())
}

/// Returns the cheapest minute of each deployment. They take turns, so that a change in the load of
/// the machine affects both.
fn least_costs(deployments: &mut [Deployment; 2]) -> [Cost; 2] {
    let mut least = deployments.each_mut().map(Deployment::rest);
    for _ in 1..ROUNDS {
        for (least, deployment) in least.iter_mut().zip(&mut *deployments) {
            let cost = deployment.rest();
            least.cpu = least.cpu.min(cost.cpu);
            least.bytes = least.bytes.min(cost.bytes);
        }
    }
    least
}

impl Deployment {
    /// Starts a service on each of `clients` remote clients, or with 0 one on the member.
    fn new(growth: Growth, clients: usize, count: usize) -> Outcome<Self> {
        let cluster = ClusterId::named("followers");
        let id = NodeId::new(1).ok_or("invalid id")?;
        let mut world = World::default();
        world.step_time = Duration::from_millis(50);
        let builder =
            Host::builder(Config::founding(cluster, id, [id]).found_at_once(true).build()?);
        let host = builder.simulated(world.clock(), world.entropy()).open(MemoryStore::new())?;
        world.servers.insert(id, Server::new(host));
        world.await_ready();

        let writer = Service::new(world.client(id));
        let mut services = Vec::new();
        for number in 0..clients {
            let host = ClientHost::new(cluster, [id], usize::MAX)?;
            let host = host.simulated(world.clock(), world.entropy());
            services.push(Service::new(host.client()));
            world.workers.insert(number.to_string(), host);
        }
        if services.is_empty() {
            services.push(writer.clone());
        }

        let mut deployment = Self { world, handles: Vec::new() };
        let route = |number| format!("/routes/{number}");
        deployment.call(count, |number| writer.put(route(number), "x"))?;
        for service in services {
            match growth {
                Growth::Znodes => deployment.call(1, |_| service.follow_tree("/routes"))?,
                Growth::Followers => {
                    deployment.call(count, |number| service.follow(route(number)))?
                }
                Growth::Registrations => {
                    deployment.call(count, |_| service.register("/here", ""))?
                }
            }
            deployment.handles.push(Box::new(service));
        }
        // Unused sessions are closed and snapshots are written meanwhile, which are changes.
        deployment.rest();
        Ok(deployment)
    }

    /// Makes `count` calls, and keeps their results.
    fn call<T: 'static>(&mut self, count: usize, call: impl Fn(usize) -> Completion<T>) -> Outcome {
        for start in (0..count).step_by(IN_FLIGHT) {
            let calls = (start..count.min(start + IN_FLIGHT)).map(&call);
            self.handles.push(Box::new(self.world.finish(try_join_all(calls))?));
        }
        Ok(())
    }

    fn rest(&mut self) -> Cost {
        let bytes_before = self.world.worker_bytes();
        let cpu_before = thread_time();
        self.world.run_for(Duration::from_secs(60));
        Cost { cpu: thread_time() - cpu_before, bytes: self.world.worker_bytes() - bytes_before }
    }
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

/// The name of each scenario, the number that grows, and the number of remote clients.
const SCENARIOS: [(&str, Growth, usize); 6] = [
    ("local_tree", Growth::Znodes, 0),
    ("remote_trees", Growth::Znodes, 40),
    ("local_followers", Growth::Followers, 0),
    ("remote_followers", Growth::Followers, 1),
    ("local_registrations", Growth::Registrations, 0),
    ("remote_registrations", Growth::Registrations, 1),
];
const FEW: usize = 10;
const ROUNDS: usize = 5;
const IN_FLIGHT: usize = 500;
/// The aim is 1, and the rest is a margin for noise.
const CPU_RATIO_MAX: f64 = 1.5;
/// The numbers in a client's probes and keep-alives have longer encodings after more requests.
const BYTES_RATIO_MAX: f64 = 1.25;

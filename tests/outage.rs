//! The cost of an outage does not grow with its length, whichever calls are started and cancelled
//! during it (docs/design/service.md, "Cancelled calls").
//!
//! This is a separate binary with one test, because the allocator counts for the whole process.
//!
//! A *round* starts each call of `Service` twice: on new paths, and on paths that all rounds share.

use std::{
    collections::VecDeque,
    future::pending,
    pin::Pin,
    time::{Duration, UNIX_EPOCH},
};

use fixtures::world::{World, numbers};
use peak_alloc::PeakAlloc;
use quorate::{
    NodeId, Path, Service,
    service::Schedule,
    tree::{ChildRange, List, Op},
};
use testkit::{executor::Task, length, log::LogCapture};

#[global_allocator]
static ALLOCATED: PeakAlloc = PeakAlloc;

#[derive(Clone, Copy, Debug)]
enum Outage {
    MemberWithoutQuorum,
    RemoteClientWithoutQuorum,
    /// The member takes no calls at all, so they wait in its mailbox.
    HungDisks,
}

#[derive(Debug)]
struct Cost {
    /// The growth of the heap at the end of the outage, when all calls have been cancelled.
    retained_bytes: usize,
    /// The transactions that the cluster has applied afterwards.
    writes: u64,
}

#[test]
fn an_outage_of_300_s_costs_as_much_as_one_of_30_s() {
    for outage in
        [Outage::MemberWithoutQuorum, Outage::RemoteClientWithoutQuorum, Outage::HungDisks]
    {
        let [short, long] = [30, 300].map(|seconds| measure(outage, seconds));
        println!("{outage:?}: {short:?} after 30 s, and {long:?} after 300 s");
        // The longer outage lasts 270 s more, so it has at least `270 * rounds_per_second()` more
        // calls of each kind. If one kind left a task or a write behind, it would exceed `margin`
        // or the margin of 100 writes. The margin for the heap grows with the rate, because a hash
        // table of pending calls may double once as its entries turn over.
        let margin = rounds_per_second() * (100 << 10);
        assert!(long.retained_bytes <= short.retained_bytes + margin, "{outage:?}");
        assert!(long.writes <= short.writes + 100, "{outage:?}");
    }
}

fn measure(outage: Outage, seconds: u64) -> Cost {
    let log = LogCapture::default();
    let mut world = World::default();
    world.log = Some(log.clone());
    world.step_time = Duration::from_millis(25);
    for number in numbers() {
        world.start(number);
    }
    world.await_ready();
    // The survivor is the Raft leader.
    let [survivor, others @ ..] = world.roles();
    let client = match outage {
        Outage::RemoteClientWithoutQuorum => world.start_worker("worker"),
        Outage::MemberWithoutQuorum | Outage::HungDisks => world.client(survivor),
    };
    let service = Service::new(client.clone());
    world.finish(service.with_lock("/first", |_| async {})).expect("the cluster works");
    // The first service has a session when the outage begins. The second has to wait for one.
    let services = [service, Service::new(client)];

    outage.begin(&mut world, others);
    let heap_before = ALLOCATED.current_usage();
    fill_windows(&mut world, &services[0]);
    call_and_cancel(&mut world, &services, seconds, &log);
    let retained_bytes = ALLOCATED.current_usage() - heap_before;

    let zxid_before = world.status(survivor).zxid.as_u64();
    outage.end(&mut world, others);
    for service in &services {
        world.finish(service.with_lock("/shared/lock", |_| async {})).expect("the lock is free");
    }
    // Any write that a cancelled call has left behind is applied in this time, and counted.
    world.run_for(Duration::from_secs(15));
    Cost { retained_bytes, writes: world.status(survivor).zxid.as_u64() - zxid_before }
}

impl Outage {
    fn begin(self, world: &mut World, others: [NodeId; 2]) {
        if matches!(self, Self::HungDisks) {
            world.servers.values_mut().for_each(|server| server.is_disk_hung = true);
        } else {
            world.servers.retain(|number, _| !others.contains(number));
        }
    }

    fn end(self, world: &mut World, others: [NodeId; 2]) {
        if matches!(self, Self::HungDisks) {
            world.servers.values_mut().for_each(|server| server.is_disk_hung = false);
        } else {
            others.into_iter().for_each(|number| world.start(number));
        }
    }
}

/// Fills the windows of 1,024 writes and 1,024 lock requests that may be in flight, and that cannot
/// be taken back. A busy service does that within a second. At the low rate of this test it would
/// take minutes, and look like a cost that grows with the outage.
fn fill_windows(world: &mut World, service: &Service) {
    let mut calls = Vec::new();
    for number in 0..1_100 {
        drop(service.put("/value", ""));
        calls.push(world.executor.spawn(service.lock(format!("/early/{number}")).acquire()));
    }
    world.run_for(SECOND);
}

/// Starts each call at a steady rate, on new paths and on shared ones, and checks the log.
fn call_and_cancel(world: &mut World, services: &[Service], seconds: u64, log: &LogCapture) {
    // Each entry has the calls that were started in one second. Dropping a task cancels its call.
    let mut handlers = VecDeque::<Vec<Task<()>>>::new();
    for second in 1..=seconds {
        let mut started = Vec::new();
        for round in 0..rounds_per_second() {
            let mut all = calls(&services[0], &format!("/new/{second}-{round}"));
            all.extend(calls(&services[second as usize % 2], "/shared"));
            started.extend(all.into_iter().map(|call| world.executor.spawn(call)));
        }
        handlers.push_back(started);
        // The calls of every other second are cancelled after 2 s. The rest stay for 12 s, which is
        // long enough to cause a warning.
        if second % 2 == 0 && handlers.len() > 2 {
            handlers.iter_mut().nth_back(2).expect("there are three").clear();
        }
        if handlers.len() > 12 {
            handlers.pop_front();
        }
        world.run_for(SECOND);

        // However many calls wait, the log must have at most 60 warnings a minute.
        if second % 60 == 0 || second == seconds {
            let warnings = log.take_warnings();
            assert!(warnings.len() <= 60, "{} warnings: {:#?}", warnings.len(), &warnings[..60]);
            assert!(warnings.iter().any(|line| line.starts_with("a job cannot run")));
        }
    }
    drop(handlers);
    world.run_for(SECOND);
}

fn rounds_per_second() -> usize {
    length::pick(1, 5)
}

type Call = Pin<Box<dyn Future<Output = ()>>>;

/// Starts each call of `Service` that waits, with paths below `root`. The calls for JSON values and
/// the blocking ones are built from these.
fn calls(service: &Service, root: &str) -> Vec<Call> {
    fn call(future: impl IntoFuture + 'static) -> Call {
        Box::pin(async { drop(future.await) })
    }
    let at = |name: &str| format!("{root}/{name}");
    let path = |name: &str| at(name).parse::<Path>().expect("a valid path");
    let control = service.schedule_control(at("schedule"));
    vec![
        call(service.ready()),
        call(service.sleep(3_600 * SECOND)),
        call(service.lock(at("lock")).acquire()),
        call(service.lock(at("lock")).timeout(SECOND).acquire()),
        call(service.try_lock(at("lock")).acquire()),
        call(service.with_lock(at("closure"), |_| pending::<()>())),
        call(service.read_lock(at("rw")).acquire()),
        call(service.write_lock(at("rw")).acquire()),
        call(service.semaphore(at("semaphore"), 4).acquire()),
        call(service.permits(at("semaphore"), 4, 2).timeout(SECOND).acquire()),
        call(service.set_semaphore_limit(at("semaphore"), 4)),
        call(service.lead(at("leader"), |_| pending::<()>())),
        call(service.lead_with(at("leader"), "me", |_| pending::<()>())),
        call(service.join_election(at("candidate"), "me")),
        call(service.follow_leader(at("leader"))),
        call(service.partitions(at("group"), 2, |_, _| pending::<()>())),
        call(service.grow_partitions(at("group"), 3)),
        call(service.follow_partitions(at("group"))),
        call(service.schedule(at("schedule"), Schedule::every(SECOND), |_, _| pending::<()>())),
        call(control.status()),
        call(control.pause()),
        call(control.resume()),
        call(control.run(UNIX_EPOCH)),
        call(service.barrier(at("barrier"), 10_000)),
        call(service.counter(at("counter")).add(1)),
        call(service.counter(at("counter")).get()),
        call(service.ids(at("ids"), 10).next()),
        call(service.register(at("workers"), "me")),
        call(service.living(at("workers"))),
        call(service.grant_lease(10 * SECOND)),
        call(service.get(at("value"))),
        call(service.list(at("value"))),
        call(service.scan(List::of(path("value")))),
        call(service.follow(at("value"))),
        call(service.follow_tree(at("value"))),
        call(service.update(at("value"), |_| "new")),
        call(service.try_update(at("value"), |_| Ok::<_, ()>("new"))),
        // These writes stay queued until their timeout, even without a caller.
        call(service.put(at("value"), "new")),
        call(service.put_with_ttl(at("ttl"), "new", 3_600 * SECOND)),
        call(service.create(at("created"), "new")),
        call(service.txn(Op::Put { path: path("txn"), data: "new".into() }.into())),
        call(service.delete(at("value"))),
        call(service.delete_tree(at("created"))),
        call(service.delete_in_steps(ChildRange::of(path("txn")))),
    ]
}

const SECOND: Duration = Duration::from_secs(1);

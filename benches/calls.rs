//! Compares the everyday calls of `Service` with the same requests through `Client` and `Session`.
//!
//! `cargo bench --bench calls -- [CALL..]` fails if a call of `Service` is much slower than its
//! counterpart. That of a read is on `Client`. That of a write is on `Session`, because a `Client`
//! neither orders its writes nor keeps their results for a retry. Each cluster has three members in
//! this process, and all calls are made on the leader.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time on real threads")]

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate::{
    Client, ClusterId, Config, Consistency, Host, Member, NodeId, Path, Service, Session,
    driver::Inbox,
    service::Counter,
    status::Role,
    tree::{Check, Guard, List, Op, Txn},
};
use tokio::task::JoinSet;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug)]
enum Call {
    Get,
    /// `Counter::get`, which reads as `get_json` does.
    Counter,
    List,
    Scan,
    Put,
    PutWithTtl,
    /// The creation of a znode, and its deletion.
    CreateAndDelete,
    Txn,
    Update,
}

#[derive(Clone, Copy)]
enum Layer {
    Service,
    Session,
    Client,
}

/// The handles and the paths of one task.
struct Caller {
    service: Service,
    session: Session,
    counter: Counter,
    counter_path: Path,
    /// The parent of ten znodes.
    directory: Path,
    value: Path,
    expiring: Path,
    absent: Path,
}

/// Makes the requests of a call through a `Client` or a `Session`, which have no common trait.
macro_rules! through_handle {
    ($handle:expr, $caller:expr, $call:expr) => {{
        let handle = $handle;
        let Caller { counter_path, directory, value, expiring, absent, .. } = $caller;
        let consistency = Consistency::Linearizable;
        match $call {
            Call::Get => drop(handle.get(value, consistency).await?),
            Call::Counter => assert_eq!(handle.get(counter_path, consistency).await?.0, "7"),
            Call::List => {
                let mut scan = handle.scan(List::of(directory.clone()), consistency).await?;
                let names = scan.blocking().map(|child| child.map(|child| child.name));
                assert_eq!(names.collect::<Result<Vec<_>, _>>()?.len(), CHILDREN);
            }
            Call::Scan => {
                let scan = handle.scan(List::of(directory.clone()).with_data(), consistency);
                assert_eq!(scan.await?.blocking().count(), CHILDREN);
            }
            Call::Put => drop(handle.txn(put(value).into()).await?),
            Call::PutWithTtl => {
                let put = Op::PutWithTtl { path: expiring.clone(), data: VALUE.into(), ttl: TTL };
                handle.txn(put.into()).await?;
            }
            Call::CreateAndDelete => {
                let guard = Guard { path: absent.clone(), check: Check::Exists(false) };
                handle.txn(Txn::new(put(absent)).guard(guard)).await?;
                handle.delete(absent, None).await?;
            }
            Call::Txn => drop(handle.txn(Txn::all([put(value), put(value)])).await?),
            Call::Update => {
                let (_, stat) = handle.get(value, consistency).await?;
                handle.set(value, VALUE, Some(stat.version)).await?;
            }
        }
    }};
}

fn main() -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("threads are left");
    let Err(error) = runtime.block_on(run()) else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Outcome {
    let dir = tempfile::tempdir()?;
    let members = start_members(dir.path())?;
    let of_members = members.iter().map(|member| member.client().clone()).collect();
    let names: Vec<String> = env::args().skip(1).filter(|name| !name.starts_with("--")).collect();
    let is_selected = |call: &Call| names.is_empty() || names.contains(&format!("{call:?}"));

    println!("on     call            in flight   Service   Session    Client  ratio");
    let mut slow = Vec::new();
    for (place, clients) in [("Member", of_members), ("Host", start_hosts(dir.path())?)] {
        let callers = callers(Service::new(leader(clients).await)).await?;
        for call in CALLS.into_iter().filter(is_selected) {
            for in_flight in [1, IN_FLIGHT_MAX] {
                let [service, session, client, ratio] =
                    compare(call, &callers[..in_flight]).await?;
                let name = format!("{call:?}");
                let rates = format!("{service:>9.0} {session:>9.0} {client:>9.0} {ratio:>6.2}");
                println!("{place:<7}{name:<16}{in_flight:>9} {rates}");
                if ratio < call.ratio_min() {
                    slow.push(format!("{name} on a {place} with {in_flight} in flight"));
                }
            }
        }
    }
    if !slow.is_empty() {
        return Err(format!("the ratio is too low for {}", slow.join(", ")).into());
    }
    Ok(())
}

/// Returns the medians of the rates of the three layers, and of the ratio to the counterpart.
async fn compare(call: Call, callers: &[Arc<Caller>]) -> Outcome<[f64; 4]> {
    let mut rounds = Vec::new();
    // The layers take turns, so that a change in the load of the machine affects both.
    for _ in 0..ROUNDS {
        let service = rate(call, Layer::Service, callers).await?;
        let session = rate(call, Layer::Session, callers).await?;
        let client = rate(call, Layer::Client, callers).await?;
        let is_read = matches!(call, Call::Get | Call::Counter | Call::List | Call::Scan);
        let counterpart = if is_read { client } else { session };
        rounds.push([service, session, client, service / counterpart]);
    }
    Ok([0, 1, 2, 3].map(|column| {
        rounds.sort_by(|one, other| one[column].total_cmp(&other[column]));
        rounds[ROUNDS / 2][column]
    }))
}

/// Lets each caller make one call after another for a round. Returns the calls per second.
async fn rate(call: Call, layer: Layer, callers: &[Arc<Caller>]) -> Outcome<f64> {
    let start = Instant::now();
    let mut tasks = JoinSet::<Outcome<u32>>::new();
    for caller in callers.iter().cloned() {
        tasks.spawn(async move {
            let mut count = 0;
            while start.elapsed() < ROUND {
                match layer {
                    Layer::Service => caller.through_service(call).await?,
                    Layer::Session => through_handle!(&caller.session, &*caller, call),
                    Layer::Client => through_handle!(caller.service.client(), &*caller, call),
                }
                count += 1;
            }
            Ok(count)
        });
    }
    let count: u32 = tasks.join_all().await.into_iter().sum::<Outcome<_>>()?;
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}

impl Call {
    fn ratio_min(self) -> f64 {
        match self {
            // The member's thread, which limits the rate, also copies the names out of the page.
            Self::List => 0.55,
            // It also takes turns with the other updates of its znode, here and on other members.
            Self::Update => 0.4,
            _ => 0.8,
        }
    }
}

impl Caller {
    async fn through_service(&self, call: Call) -> Outcome {
        let Self { service, counter, directory, value, expiring, absent, .. } = self;
        match call {
            Call::Get => assert!(service.get(value).await?.is_some()),
            Call::Counter => assert_eq!(counter.get().await?, 7),
            Call::List => assert_eq!(service.list(directory).await?.len(), CHILDREN),
            Call::Scan => {
                let mut scan = service.scan(List::of(directory.clone()).with_data()).await?;
                assert_eq!(scan.blocking().count(), CHILDREN);
            }
            Call::Put => service.put(value, VALUE).await?,
            Call::PutWithTtl => service.put_with_ttl(expiring, VALUE, TTL).await?,
            Call::CreateAndDelete => {
                assert!(service.create(absent, VALUE).await?);
                service.delete(absent).await?;
            }
            Call::Txn => drop(service.txn(Txn::all([put(value), put(value)])).await?),
            Call::Update => drop(service.update(value, |_| VALUE).await?),
        }
        Ok(())
    }
}

fn put(path: &Path) -> Op {
    Op::Put { path: path.clone(), data: VALUE.into() }
}

/// Creates the callers and their znodes.
async fn callers(service: Service) -> Outcome<Vec<Arc<Caller>>> {
    for child in 0..CHILDREN {
        service.put(format!("/directory/{child}"), VALUE).await?;
    }
    service.put("/counter", "7").await?;
    let session = service.client().open_session(Service::TTL).await?;
    let mut callers = Vec::new();
    for number in 0..IN_FLIGHT_MAX {
        let caller = Caller {
            service: service.clone(),
            session: session.clone(),
            counter: service.counter("/counter"),
            counter_path: "/counter".parse()?,
            directory: "/directory".parse()?,
            value: format!("/keys/value-{number}").parse()?,
            expiring: format!("/keys/expiring-{number}").parse()?,
            absent: format!("/keys/absent-{number}").parse()?,
        };
        service.put(&caller.value, VALUE).await?;
        callers.push(Arc::new(caller));
    }
    Ok(callers)
}

async fn leader(clients: Vec<Client>) -> Client {
    loop {
        for client in &clients {
            if client.status().await.is_ok_and(|status| status.role == Role::Leader) {
                return client.clone();
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn start_members(dir: &std::path::Path) -> Outcome<Vec<Member>> {
    let founders: [String; 3] = testkit::ports::addresses();
    let mut members = Vec::new();
    for (index, address) in founders.iter().enumerate() {
        let builder = Member::builder("calls").data(dir.join(format!("member-{index}")));
        members
            .push(builder.listen(address).founders(founders.clone()).found_at_once(true).start()?);
    }
    Ok(members)
}

/// Starts three hosts, each on a task of its own and with threads for its disk.
fn start_hosts(dir: &std::path::Path) -> Outcome<Vec<Client>> {
    let ids = (1..=3).filter_map(NodeId::new);
    let mut hosts = Vec::new();
    for id in ids.clone() {
        let config = Config::founding(ClusterId::named("calls"), id, ids.clone())
            .found_at_once(true)
            .build()?;
        hosts
            .push(Host::builder(config).open(dir.join(format!("host-{id}")))?.with_disk_threads()?);
    }
    let clients = hosts.iter().map(Host::client).collect();
    let inboxes: BTreeMap<NodeId, Inbox> =
        hosts.iter().map(|host| (host.id(), host.inbox())).collect();
    for mut host in hosts {
        let inboxes = inboxes.clone();
        tokio::spawn(async move {
            loop {
                let turn = host.turn(host.now());
                for message in turn.messages {
                    inboxes[&message.to].deliver(host.id(), message.bytes);
                }
                let _ = tokio::time::timeout(turn.timeout, host.woken()).await;
            }
        });
    }
    Ok(clients)
}

const CALLS: [Call; 9] = [
    Call::Get,
    Call::Counter,
    Call::List,
    Call::Scan,
    Call::Put,
    Call::PutWithTtl,
    Call::CreateAndDelete,
    Call::Txn,
    Call::Update,
];
const VALUE: &[u8] = &[7; 256];
const TTL: Duration = Duration::from_secs(3600);
const CHILDREN: usize = 10;
const IN_FLIGHT_MAX: usize = 512;
const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_millis(100);

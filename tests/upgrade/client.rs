//! A remote client that `.ci/upgrade.sh` builds twice, from the previous release and from this
//! tree, and runs against members of both.
//!
//! | command | effect |
//! |---|---|
//! | `ADDRESS rules` | prints the release whose rules are in force |
//! | `ADDRESS check ROOT` | checks sessions, locks, watches and `Service` below a new path |
//! | `ADDRESS hold ROOT` | keeps a lock, a watch and a follower until standard input is closed |

use std::{error::Error, io, process::ExitCode, time::Duration};

use quorate::{
    Consistency, Path,
    client::{Client, Watcher},
    service::{Followed, Service},
    tree::{CreateMode, EventKind, Filter, Op, OpError, Txn},
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let [address, command @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let client = Client::connect([address]).start()?;
    let service = Service::with_ttl(client.clone(), SESSION_TTL);
    match command {
        ["rules"] => println!("{}", client.status().wait()?.release),
        ["check", root] => {
            check_values(&service, root)?;
            check_followers(&service, root)?;
            check_service_lock(&service, root)?;
            check_sessions_and_watches(&client, root)?;
            check_locks(&client, root)?;
        }
        ["hold", root] => hold(&service, root)?,
        _ => return Err(USAGE.into()),
    }
    Ok(service.close().wait()?)
}

fn check_values(service: &Service, root: &str) -> Result<()> {
    let path = format!("{root}/values/with/parents");
    assert_eq!(service.get(&path).wait()?, None);
    for value in ["created", "replaced"] {
        service.put(&path, value).wait()?;
        assert_eq!(service.get(&path).wait()?, Some(value.into()));
    }
    // The second call finds no znode, which is not an error.
    for _ in 0..2 {
        service.delete(&path).wait()?;
        assert_eq!(service.get(&path).wait()?, None);
    }
    Ok(())
}

fn check_followers(service: &Service, root: &str) -> Result<()> {
    let path = format!("{root}/config/color");
    service.put(&path, "blue").wait()?;
    let mut value = service.follow(&path).wait()?;
    let mut tree = service.follow_tree(format!("{root}/config")).wait()?;
    wait_until(&mut value, |value| *value == Some("blue".into()))?;
    service.put(&path, "red").wait()?;
    wait_until(&mut value, |value| *value == Some("red".into()))?;
    wait_until(&mut tree, |tree| tree.get(path.as_str()).is_some_and(|data| data == "red"))?;
    service.delete(&path).wait()?;
    wait_until(&mut value, Option::is_none)?;

    let parent = format!("{root}/workers");
    let mut living = service.living(&parent).wait()?;
    let registration = service.register(&parent, "worker").wait()?;
    wait_until(&mut living, |living| *living == ["worker"])?;
    drop(registration);
    wait_until(&mut living, Vec::is_empty)
}

fn check_service_lock(service: &Service, root: &str) -> Result<()> {
    let lock = format!("{root}/job/lock");
    let path = format!("{root}/results/job");
    for value in ["first", "second"] {
        service.with_lock_blocking(&lock, |term| term.put(&path, value).wait())??;
        assert_eq!(service.get(&path).wait()?, Some(value.into()));
    }
    Ok(())
}

fn check_sessions_and_watches(client: &Client, root: &str) -> Result<()> {
    let path: Path = format!("{root}/ephemeral").parse()?;
    let mut watcher = client.watch(Filter::Node(path.clone()), None).wait()?;
    let session = client.open_session(SESSION_TTL).wait()?;
    session.create(&path, "a", CreateMode::Ephemeral).wait()?;
    session.set(&path, "b", Some(0)).wait()?;
    session.close().wait()?;
    expect_events(&mut watcher, &[EventKind::Created, EventKind::DataChanged, EventKind::Deleted])?;
    assert_eq!(client.exists(&path, Consistency::Linearizable).wait()?, None);
    Ok(())
}

fn check_locks(client: &Client, root: &str) -> Result<()> {
    let path = format!("{root}/lock");
    let [first, second] = [(); 2].map(|()| Service::with_ttl(client.clone(), SESSION_TTL));
    let held = first.lock(&path).acquire().wait()?;
    let overtook = second.try_lock(&path).acquire().wait();
    assert!(overtook.is_err(), "two sessions hold {path}");

    let token = held.term().token();
    let fence = held.term().fence();
    let lock = second.lock(&path);
    #[expect(clippy::disallowed_methods, reason = "a blocking call works in both releases")]
    let waiting = std::thread::spawn(move || lock.acquire().wait());
    held.release().wait()?;
    let next = waiting.join().expect("it does not panic")?;
    assert!(next.term().token() > token);
    let set = Txn::new(Op::Set { path: root.parse()?, data: "fenced".into(), version: None });
    // `fence` is a guard on the znode of the first holder, which its release has deleted.
    let stale = first.txn(set.clone().guard(fence)).wait().expect_err("the fence is stale");
    assert!(matches!(stale.op(), Some(OpError::GuardFailed { .. })), "{stale}");
    next.term().txn(set).wait()?;
    next.release().wait()?;
    first.close().wait()?;
    Ok(second.close().wait()?)
}

/// Checks that a session, its lock, a watch and a follower survive while members are replaced.
fn hold(service: &Service, root: &str) -> Result<()> {
    let path: Path = format!("{root}/value").parse()?;
    service.put(&path, "before").wait()?;
    let holder = Service::with_ttl(service.client().clone(), SESSION_TTL);
    let lock = holder.lock(format!("{root}/lock")).acquire().wait()?;
    let mut watcher = service.client().watch(Filter::Node(path.clone()), None).wait()?;
    let mut value = service.follow(&path).wait()?;
    // The script replaces the members after this line, and then closes standard input.
    println!("holding");

    io::copy(&mut io::stdin(), &mut io::sink())?;
    lock.term().txn(Txn::new(Op::Set { path, data: "after".into(), version: None })).wait()?;
    expect_events(&mut watcher, &[EventKind::DataChanged])?;
    wait_until(&mut value, |value| *value == Some("after".into()))?;
    lock.release().wait()?;
    Ok(holder.close().wait()?)
}

fn wait_until<T>(followed: &mut Followed<T>, is_expected: impl Fn(&T) -> bool) -> Result<()> {
    let mut value = followed.get();
    while !is_expected(&value) {
        value = followed.next_timeout(TIMEOUT).ok_or("a follower missed a change")??;
    }
    Ok(())
}

fn expect_events(watcher: &mut Watcher, expected: &[EventKind]) -> Result<()> {
    let mut kinds = Vec::new();
    while kinds.len() < expected.len() {
        let changes = watcher.next_timeout(TIMEOUT).ok_or("a watch missed an event")??;
        kinds.extend(changes.events.iter().map(|event| event.kind));
    }
    assert_eq!(kinds, expected);
    Ok(())
}

const SESSION_TTL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(30);
const USAGE: &str = "usage: upgrade_client ADDRESS (rules | check ROOT | hold ROOT)";

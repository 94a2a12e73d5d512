//! The offenders and the bystander that are quorate's own remote clients.

use std::{
    net::{Shutdown, TcpStream},
    thread,
    time::Duration,
};

use quorate::{
    Bytes, Client, Path, Service,
    client::{Completion, Session},
    tcp::Streams,
    tree::{Children, CreateMode, Detail, Filter, List, Op, Txn, Watch},
};

use super::Outcome;
use crate::{narrow, servers::Servers};

/// Follows `/file` over a link of 20 Mbit/s, and writes under a lock, with `repeat`.
pub(super) fn bystander(
    servers: &Servers,
    repeat: impl FnOnce(&mut dyn FnMut() -> Outcome) -> Outcome,
) -> Outcome {
    let streams = Streams::new(|address, socket| {
        thread::spawn(move || {
            let Ok(far) = TcpStream::connect(address) else { return };
            narrow::join(&far, &socket, 20, || drop(socket.shutdown(Shutdown::Both)));
        });
    });
    let service = Service::new(Client::connect(servers.members()).streams(streams).start()?);
    let _followed = service.follow("/file").wait()?;
    service.with_lock_blocking("/lock", |term| {
        repeat(&mut || Ok(term.put("/progress", "1").wait().map(drop)?))
    })?
}

/// Changes `/file` at 25 Mbit/s for 15 s.
pub(super) fn fast_changes(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let (_, session) = connect(servers)?;
    begin();
    for _ in 0..470 {
        drop(session.txn(put("/file", 100_000)?.into()));
        thread::sleep(Duration::from_millis(32));
    }
    Ok(())
}

/// A session with 100,000 ephemeral znodes ends under 200 watches.
pub(super) fn end_under_watches(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let (_, session) = connect(servers)?;
    session.txn(put(DIRECTORY, 0)?.into()).wait()?;
    fill(&session, 100_000, |path| {
        let mode = CreateMode::Ephemeral;
        Op::Create { path: path.into(), data: Bytes::new(), mode, acl: None }
    })?;
    let watch = Watch::of(Filter::Subtree(DIRECTORY.parse()?), 1_024);
    deliver(servers, &watch, 200, begin, || Ok(session.close().wait()?))
}

/// 100 MB are deleted under six watches that ask for the old values.
pub(super) fn large_deletion(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let (_, session) = connect(servers)?;
    for number in 0..1_000 {
        session.txn(put(&format!("{DIRECTORY}/{number}"), 100_000)?.into()).wait()?;
    }
    let path: Path = DIRECTORY.parse()?;
    let mut watch = Watch::of(Filter::Subtree(path.clone()), 1_024);
    watch.detail = Detail::BeforeAndAfter;
    let delete = || Ok(session.txn(Op::DeleteTree { path }.into()).wait().map(drop)?);
    deliver(servers, &watch, 6, begin, delete)
}

/// One transaction of 2,000 filtered lists, and 600 deletions that are undone.
pub(super) fn heavy_transactions(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let (client, session) = connect(servers)?;
    fill(&session, 9_999, |path| Op::Put { path, data: Bytes::new() })?;
    let path: Path = DIRECTORY.parse()?;
    let list = Op::List(List::of(path.clone()).only(Children::Ephemeral));
    let absent = Op::Delete { path: "/absent".parse()?, version: None };
    let deletion = Txn::all([Op::DeleteTree { path }, absent]);
    begin();
    let _ = session.txn(Txn::all(vec![list; 2_000])).wait();
    all_at_once(600, || client.txn(deletion.clone()));
    Ok(())
}

/// Opens 50,000 sessions, as fast as the client takes the calls.
pub(super) fn burst_of_sessions(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let (client, _) = connect(servers)?;
    begin();
    let open = |_| all_at_once(5_000, || client.open_session(TTL));
    let _sessions: Vec<Vec<Session>> = (0..10).map(open).collect();
    Ok(())
}

/// 1,000 transactions that read 200 kB each.
pub(super) fn large_replies(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let (_, session) = connect(servers)?;
    session.txn(put("/file", 200_000)?.into()).wait()?;
    let get = Txn::new(Op::Get { path: "/file".parse()? });
    begin();
    all_at_once(1_000, || session.txn(get.clone()));
    Ok(())
}

/// Makes a `change` under the watches of `count` clients, and waits for its events.
fn deliver(
    servers: &Servers,
    watch: &Watch,
    count: usize,
    begin: &dyn Fn(),
    change: impl FnOnce() -> Outcome,
) -> Outcome {
    let mut watchers = Vec::new();
    for _ in 0..count {
        let client = Client::connect(&servers.members()[..1]).start()?;
        watchers.push((client.watch_with(watch.clone()).wait()?, client));
    }
    begin();
    change()?;
    watchers.into_iter().try_for_each(|(mut watcher, _client)| {
        Ok(watcher.blocking().next().ok_or("the watch has ended")?.map(drop)?)
    })
}

/// Returns the results of the calls that succeed.
fn all_at_once<T>(count: usize, call: impl Fn() -> Completion<T>) -> Vec<T> {
    let calls: Vec<Completion<T>> = (0..count).map(|_| call()).collect();
    calls.into_iter().filter_map(|call| call.wait().ok()).collect()
}

fn connect(servers: &Servers) -> Outcome<(Client, Session)> {
    let client = Client::connect(&servers.members()[..1]).start()?;
    let session = client.open_session(TTL).wait()?;
    Ok((client, session))
}

fn fill(session: &Session, count: usize, create: impl Fn(Path) -> Op) -> Outcome {
    let paths = (0..count).map(|number| format!("{DIRECTORY}/{number}").parse());
    for batch in paths.collect::<Result<Vec<Path>, _>>()?.chunks(1_000) {
        session.txn(Txn::all(batch.iter().cloned().map(&create))).wait()?;
    }
    Ok(())
}

fn put(path: &str, bytes: usize) -> Outcome<Op> {
    Ok(Op::Put { path: path.parse()?, data: vec![0; bytes].into() })
}

const DIRECTORY: &str = "/d";
const TTL: Duration = Duration::from_secs(10);

//! Mirrors `/config` using only a watch, across a leader failure. To verify that it missed no
//! change, it compares the previous state in each event with its own copy.
//!
//! `cargo run --release --example config_watch`

use std::{collections::BTreeMap, error::Error, process::ExitCode};
use std::{sync::mpsc, thread, time::Duration};

use quorate::{
    ClusterId, Config, Consistency, NodeId, Path, Zxid,
    client::{Session, Watcher},
    driver::{Driver, Host, Inbox, MemoryNetwork},
    tree::{Child, CreateMode, Detail, Filter, List, Page, Stat, Watch},
};

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome<()> {
    let data = tempfile::tempdir()?;
    let mut nodes = start_cluster(data.path())?;
    let config: Path = "/config".parse()?;
    nodes[0].client().create(&config, "", CreateMode::Persistent).wait()?;
    let leader = nodes[0].client().status().wait()?.leader.ok_or("the cluster has no leader")?;
    let leading = nodes.remove(leader.as_u64() as usize - 1);
    let (here, there) = (leading.client().clone(), nodes[0].client());
    let session = nodes[1].client().open_session(Duration::from_secs(10)).wait()?;
    println!("Member {leader} is the leader. A writer on another member keeps changing /config.");

    let (tell, told) = mpsc::channel();
    thread::scope(|scope| {
        let writer = scope.spawn(|| keep_writing(&session, tell));
        let after = |writes| told.iter().take(writes).last().ok_or("the writer failed");
        after(100)?;

        // The copy starts from the tree as it was when the watch was registered.
        let list = List::of(config.clone()).with_data().with_stat();
        let watch = Watch::of(Filter::Subtree(config), 1024);
        let watch = Watch { detail: Detail::BeforeAndAfter, ..watch };
        let mut watcher = here.watch_with(watch.clone()).wait()?;
        let (tree, armed) = (by_path(watcher.view().list(&list)?), watcher.view().zxid());
        println!("An application on the leader copies {} znodes at zxid {armed}.", tree.len());
        let mut copy = Mirror { tree, seen: armed, changes: Vec::new() };
        copy.follow(&mut watcher, after(300)?)?;

        let stopped = there.now();
        leading.stop();
        let end =
            copy.follow(&mut watcher, Zxid::new(u64::MAX)).expect_err("its member has stopped");
        let before = copy.changes.len();
        println!("After {before} changes, member {leader} is stopped. The watch ends: {end}.");

        // Writes continue while the application is disconnected.
        let meanwhile = after(100)?;
        let resumed = Watch { from: Some(copy.seen), ..watch };
        let mut watcher = there.watch_with(resumed).wait()?.without_view();
        println!("It resumes on another member after {:.1?}.", there.now().saturating_sub(stopped));
        copy.follow(&mut watcher, meanwhile)?;
        let through = copy.changes.len() - before;
        println!("It receives the {through} changes that were made in the meantime.");
        after(300)?;
        drop(told); // the writer stops
        let (unknown, mut acked) = writer.join().map_err(|_| "the writer failed")?;
        copy.follow(&mut watcher, acked[acked.len() - 1])?;
        acked.retain(|zxid| *zxid > armed);
        assert!(acked.iter().all(|it| copy.changes.contains(it)), "no write is missing");
        assert!(copy.changes.len() <= acked.len() + unknown, "every change is from a write");
        assert_eq!(copy.tree, by_path(there.list(list, Consistency::Linearizable).wait()?));
        println!("It receives {} more.", copy.changes.len() - before - through);
        println!("{} writes were acknowledged; {unknown} have an unknown outcome.", acked.len());
        println!("Its copy matches a linearizable read: nothing was missed.");
        Ok(())
    })
}

/// A copy of the znodes under `/config`, and the zxids of the changes applied to it.
struct Mirror {
    tree: BTreeMap<String, (bytes::Bytes, Stat)>,
    seen: Zxid,
    changes: Vec<Zxid>,
}

impl Mirror {
    /// Applies the changes up to `until`, and checks the previous state in each against the copy.
    fn follow(&mut self, watcher: &mut Watcher, until: Zxid) -> Outcome<()> {
        while self.seen < until {
            let changes =
                watcher.next_timeout(Duration::from_secs(10)).ok_or("no change within 10 s")??;
            assert!(changes.zxid > self.seen, "no change is delivered twice");
            self.seen = changes.zxid;
            for event in changes.events {
                let path = event.path.to_string();
                let had = match event.after {
                    Some(after) => self.tree.insert(path, (after.data, after.stat)),
                    None => self.tree.remove(&path),
                };
                let before = event.before.map(|it| (it.data, it.stat));
                assert_eq!(had, before, "no change of {} is skipped", event.path);
                self.changes.push(self.seen);
            }
        }
        Ok(())
    }
}

fn by_path(page: Page) -> BTreeMap<String, (bytes::Bytes, Stat)> {
    let node = |it: Child| Some((format!("/config/{}", it.name), (it.data?, it.stat?)));
    page.children.into_iter().filter_map(node).collect()
}

/// Creates, sets and deletes five znodes until the receiver is dropped. Returns the number of
/// writes with an unknown outcome, and the zxids of the acknowledged ones.
fn keep_writing(session: &Session, tell: mpsc::Sender<Zxid>) -> (usize, Vec<Zxid>) {
    let (mut acked, mut n) = (Vec::new(), 0);
    loop {
        let (key, turn) = (n % 5, n / 5);
        let path = format!("/config/{key}").parse().expect("the path is valid");
        let answer = match turn % (key + 3) {
            0 => session.create(&path, n.to_string(), CreateMode::Persistent),
            turn if turn == key + 2 => session.delete(&path, None),
            _ => session.set(&path, n.to_string(), None),
        };
        n += 1;
        let zxid = match answer.wait() {
            Ok(written) => written.zxid,
            Err(error) if error.outcome_unknown() => continue,
            Err(error) => panic!("a write was refused: {error}"),
        };
        acked.push(zxid);
        if tell.send(zxid).is_err() {
            return (n - acked.len(), acked);
        }
    }
}

/// Starts three members on an in-memory network. See `examples/driver_cluster.rs` for TCP.
fn start_cluster(data: &std::path::Path) -> Outcome<Vec<Driver>> {
    let (cluster, network) = (ClusterId::named("config"), MemoryNetwork::new());
    let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("ids start at 1"));
    let start = |id: NodeId| {
        let config = Config::founding(cluster, id, ids).build()?;
        let (folder, inbox) = (data.join(id.to_string()), Inbox::new());
        let transport = network.connect(id, inbox.clone());
        let host = Host::builder(config).transport(transport, inbox).open(folder)?;
        Ok(Driver::spawn(host)?)
    };
    let members = ids.into_iter().map(start).collect::<Outcome<Vec<_>>>()?;
    // The directories are new. A real service makes this request once, when its operator asks.
    members[0].found().wait()?;
    Ok(members)
}

//! The metadata of a message broker, on `Member`s in real time.
//!
//! Brokers register, and an elected manager assigns each topic to one of them by compare-and-set.
//! Each broker mirrors its assignments, and the settings of each topic that it serves. An
//! assignment is the znode `/assigned/BROKER/TOPIC`, and the broker `none` has the new topics.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use fixtures::cluster::Founders;
use quorate::{
    Bytes, Error, Member, Path, Service, Term,
    service::FailurePolicy,
    tree::{Check, Guard, List, Op, Txn},
};
use testkit::wait;
use tokio::{runtime::Runtime, task::JoinSet};

use super::fixture::SECOND;

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

const TOPICS: usize = 30;

/// The settings of the topics that a broker serves.
type Served = Arc<Mutex<BTreeMap<String, Bytes>>>;

/// Returns the broker and the topic of an assignment.
fn assignment(path: &Path) -> Option<(&str, &str)> {
    path.as_str().strip_prefix("/assigned/")?.split_once('/')
}

/// Moves the topics of absent brokers to the living broker that has the fewest.
async fn manage(service: Service, term: Term) -> Outcome {
    let brokers = service.living("/brokers").await?;
    let mut assigned = service.mirror("/assigned").await?;
    loop {
        tokio::select! {
            batch = assigned.changed() => drop(batch?),
            names = brokers.changed() => drop(names?),
        }
        let mut loads = BTreeMap::from_iter(brokers.latest().into_iter().map(|name| (name, 0)));
        let mut homeless = Vec::new();
        for (path, znode) in assigned.znodes() {
            let Some((broker, topic)) = assignment(path) else { continue };
            match loads.get_mut(broker.as_bytes()) {
                Some(load) => *load += 1,
                None => homeless.push((path, znode.stat.czxid, topic)),
            }
        }
        for (from, czxid, topic) in homeless {
            let Some((to, load)) = loads.iter_mut().min_by_key(|(_, load)| **load) else { break };
            *load += 1;
            let to = Path::new(&format!("/assigned/{}/{topic}", String::from_utf8_lossy(to)))?;
            let delete = Op::Delete { path: from.clone(), version: None };
            let is_unchanged = Guard { path: from.clone(), check: Check::Czxid(czxid) };
            let txn = Txn::all([delete, Op::Put { path: to, data: "".into() }]);
            term.txn(txn.guard(is_unchanged).or_else([])).await?;
        }
    }
}

async fn serve_topics(service: Service, name: String, served: Served) -> Result<(), Error> {
    let mut mine = service.mirror(format!("/assigned/{name}")).await?;
    let mut tasks = JoinSet::new();
    let mut handles = BTreeMap::<String, tokio::task::AbortHandle>::new();
    loop {
        for change in mine.changed().await? {
            let Some((_, topic)) = assignment(&change.path) else { continue };
            let topic = topic.to_owned();
            if let Some(handle) = handles.remove(&topic) {
                handle.abort();
                served.lock().unwrap().remove(&topic);
            }
            if change.after.is_some() {
                let task = serve_topic(service.clone(), topic.clone(), Arc::clone(&served));
                handles.insert(topic, tasks.spawn(task));
            }
        }
    }
}

async fn serve_topic(service: Service, topic: String, served: Served) -> Result<(), Error> {
    let mut settings = service.mirror(format!("/topics/{topic}")).await?;
    loop {
        for znode in settings.changed().await?.into_iter().filter_map(|change| change.after) {
            served.lock().unwrap().insert(topic.clone(), znode.data);
        }
    }
}

/// A running broker. Dropping it is a crash.
struct Broker {
    _runtime: Runtime,
    member: Member,
    served: Served,
}

impl Broker {
    fn start(founders: &Founders, index: usize) -> Self {
        let member = founders.founder(index).session_ttl(4 * SECOND).start().unwrap();
        let service = member.with_failure_policy(FailurePolicy::restart(|_| ()));
        let served = Served::default();
        // With one thread, an aborted task cannot write after its topic was removed.
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().unwrap();
        runtime.spawn(serve_topics(service.clone(), index.to_string(), Arc::clone(&served)));
        runtime.spawn(async move {
            let _registration = service.register("/brokers", index.to_string()).await?;
            let job = |term| manage(service.clone(), term);
            service.lead("/manager", job).await
        });
        Self { _runtime: runtime, member, served }
    }
}

/// Gives each topic the setting `value`, and waits until exactly its assigned broker serves that.
fn write_and_settle(brokers: &BTreeMap<usize, Broker>, value: &'static str) {
    let service = brokers.values().next().unwrap().member.service();
    for topic in 0..TOPICS {
        wait::until_ok("a write", || service.put(format!("/topics/{topic}"), value).wait());
    }
    let root = Path::new("/assigned").unwrap();
    wait::until_ok("one broker for each topic", || -> Outcome {
        let mut expected = BTreeMap::<String, BTreeMap<String, Bytes>>::new();
        for child in service.scan(List::of(root.clone()).recursive()).wait()?.blocking() {
            if let Some((broker, topic)) = assignment(&child?.path(&root)?) {
                expected.entry(broker.into()).or_default().insert(topic.into(), value.into());
            }
        }
        assert_eq!(expected.values().map(BTreeMap::len).sum::<usize>(), TOPICS);
        let served =
            brokers.iter().map(|(n, it)| (n.to_string(), it.served.lock().unwrap().clone()));
        let served = BTreeMap::from_iter(served.filter(|(_, topics)| !topics.is_empty()));
        if served == expected { Ok(()) } else { Err(format!("{served:?}, {expected:?}").into()) }
    });
}

#[test]
fn each_topic_has_one_broker_with_its_settings_through_crashes_and_a_lost_disk() {
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("broker", 3, data.path());
    let start_all = || BTreeMap::from_iter((0..3).map(|n| (n, Broker::start(&founders, n))));
    let mut brokers = start_all();
    let create =
        |n| Op::Put { path: format!("/assigned/none/{n}").parse().unwrap(), data: "".into() };
    let is_first = Guard { path: Path::new("/assigned").unwrap(), check: Check::Exists(false) };
    let txn = Txn::all((0..TOPICS).map(create)).guard(is_first).or_else([]);
    wait::until_ok("the topics", || brokers[&0].member.txn(txn.clone()).wait());
    write_and_settle(&brokers, "first");

    brokers.remove(&0);
    write_and_settle(&brokers, "after a crash");
    std::fs::remove_dir_all(founders.directory(0)).unwrap();
    brokers.insert(0, Broker::start(&founders, 0));
    wait::until_ok("the replacement", || brokers[&0].member.health().ready);
    write_and_settle(&brokers, "after a lost disk");

    drop(brokers);
    write_and_settle(&start_all(), "after a crash of all");
}

//! kazoo and Curator contend with handles of this crate for locks, elections and semaphores.
//!
//! `tests/interop/run.sh` provides the clients and runs these tests. A plain `cargo test` does not.
//!
//! The other library runs in a child process, whose arguments are the connect string and a command;
//! see `tests/interop/contend.py`.
#![allow(clippy::disallowed_methods)] // real clocks

#[expect(dead_code, reason = "`clients.rs` uses the rest")]
mod cluster;
mod contenders;
mod shared_holders;

use std::{env, process::Command, sync::Arc};

use quorate::service::Layout;
use tokio::task::JoinSet;

use crate::{
    cluster::{Cluster, MEMBERS, PERSISTENT, client, path, run},
    contenders::{Protected, ROUNDS, lock_as_handle, service},
};

/// One handle uses Curator's layout, which kazoo's lock respects because `contend.py` gives it
/// `extra_lock_patterns`.
#[test]
fn kazoo_and_handles_serve_in_turn() {
    serve_in_turn("kazoo", [Layout::Kazoo, Layout::Curator, Layout::Kazoo], &kazoo());
}

#[test]
fn curator_and_handles_serve_in_turn() {
    serve_in_turn("curator", [Layout::Curator; MEMBERS], &curator());
}

/// Returns the command for kazoo. `QUORATE_KAZOO` must name a Python interpreter that has it.
fn kazoo() -> Vec<String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../interop/contend.py");
    vec![required_variable("QUORATE_KAZOO"), script.into()]
}

/// Returns the command for Curator. `QUORATE_CURATOR` must be a class path that has it and
/// `tests/interop/curator`.
fn curator() -> Vec<String> {
    vec!["java".into(), "-cp".into(), required_variable("QUORATE_CURATOR"), "Contend".into()]
}

/// Lets `program` and one handle for each of `layouts` contend for a lock, and then for an
/// election. `name` is the data that the program proposes as the leader.
fn serve_in_turn(name: &str, layouts: [Layout; MEMBERS], program: &[String]) {
    let cluster = Cluster::start();
    let spawn = |arguments: &[&str]| {
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).arg(cluster.all()).args(arguments);
        command.spawn().expect("it starts")
    };
    run(async {
        let (zk, protected) = (client(&cluster.all()).await, Arc::new(Protected::default()));
        for (node, data) in [("/locks", "0"), ("/count", "0"), ("/app", "")] {
            zk.create(node, data.as_bytes(), &PERSISTENT).await.expect("created");
        }
        let rounds = ROUNDS.to_string();
        // Each process and each handle increments `/count` under the lock, `ROUNDS` times.
        let mut others = [(); 2].map(|()| spawn(&["lock", "/locks/one", "/count", &rounds]));
        let mut contenders = JoinSet::new();
        for (at, layout) in layouts.into_iter().enumerate() {
            contenders.spawn(lock_as_handle(service(&cluster, at, layout), Arc::clone(&protected)));
        }
        while let Some(ended) = contenders.join_next().await {
            ended.expect("nothing went wrong");
        }
        assert!(others.iter_mut().all(|it| it.wait().expect("it ends").success()));
        zk.sync("/").await.expect("synced");
        let (count, _) = zk.get_data("/count").await.expect("read");
        let expected = ((MEMBERS + others.len()) * ROUNDS).to_string();
        assert_eq!(String::from_utf8_lossy(&count), expected, "no step was lost or done twice");

        let election = path("/app/leader");
        let [first, last] = [0, 1].map(|at| service(&cluster, at, layouts[0]));
        let leads = first.join_election(&election, "first").await.expect("it leads");
        // The program queues between `first` and `last`, and leads until `/enough` exists.
        let mut other = spawn(&["elect", "/app/leader", "/enough"]);
        // The server of this client may not have applied the creation of the election yet.
        zk.sync("/").await.expect("synced");
        while zk.list_children("/app/leader").await.expect("listed").len() < 2 {
            tokio::task::yield_now().await;
        }
        let candidate = last.join_election(&election, "last").await.expect("it has queued");
        let leader = last.follow_leader(&election).await.expect("it is loaded");
        leads.resign().await.expect("resigned");
        while leader.changed().await.expect("it lives").is_none_or(|value| value != name) {}
        assert!(!candidate.is_leader(), "{name} came first");
        zk.create("/enough", b"", &PERSISTENT).await.expect("created");
        drop(candidate.elected().await.expect("it leads"));
        assert!(other.wait().expect("it ends").success());
    });
}

fn required_variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("{name} must be set: run tests/interop/run.sh"))
}

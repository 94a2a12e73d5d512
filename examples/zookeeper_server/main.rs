//! A server for ZooKeeper clients, either standalone or as a member of a cluster.
//!
//! `cargo run --release --features zookeeper --example zookeeper_server -- --id 1 \
//!     --client 127.0.0.1:2181 --data quorate-1`
//!
//! With `--peer HOST:PORT --peers 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT`, it is a member of a
//! cluster. With only `--peer`, it starts as the sole member, and others can join it. If its data
//! directory is empty, it first listens for 5 s in case its cluster already exists;
//! `--found-at-once yes` skips this wait.
//!
//! `--clients` has the same form as `--peers` and lists the client addresses of all members, which
//! Curator then connects to.
//!
//! With `--join` instead of `--peers`, it joins the listed members once a client has asked one of
//! them to add it (`reconfig`) at its `--peer` address.
//!
//! On SIGTERM or SIGINT, it completes the requests in flight and exits. Sessions stay open.

mod server;

use std::{env, process::ExitCode};

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if arguments.iter().any(|it| it == "--help") {
        println!("{}", server::usage());
        return ExitCode::SUCCESS;
    }
    let Err(error) = server::run(&arguments) else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

//! The control plane of a block store, and a day in the life of its operator.
//!
//! Controllers are processes with a `Member` and a disk. One of them is active: it places volumes
//! on storage nodes, and moves them when a node dies. Storage nodes are processes with a remote
//! client. A volume, its entry in the index of its node and that node's usage change together.
//!
//! `control_plane QUORATE` takes the path of the command line. It grows, shrinks and repairs the
//! cluster, kills and freezes its processes, and restores a backup. It writes all the time, checks
//! the records after each step, and exits with 0 if all is well.

#![cfg_attr(unix, expect(clippy::disallowed_methods, reason = "it runs in real time"))]

#[cfg(unix)]
mod application;
#[cfg(unix)]
mod operator;
#[cfg(unix)]
mod site;

use std::process::ExitCode;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

#[cfg(unix)]
#[tokio::main(flavor = "current_thread")]
async fn run() -> Result {
    match std::env::args().nth(1).ok_or("the argument must be the path of `quorate`")?.as_str() {
        "controller" => application::run_controller().await,
        "node" => application::run_node().await,
        quorate => operator::run(std::fs::canonicalize(quorate)?).await,
    }
}

#[cfg(not(unix))]
fn run() -> Result {
    Err("this test needs the signals of Unix".into())
}

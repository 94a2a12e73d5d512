//! Members in one process, with real sockets and disks.

use std::{
    error::Error,
    path::Path,
    time::{Duration, Instant},
};

use quorate::{Member, node::Role};

use crate::cluster::Founders;

/// Starts `count` members that bootstrap a new cluster.
pub fn members(dir: &Path, count: usize) -> Result<Vec<Member>, Box<dyn Error>> {
    let founders = Founders::new("bench", count, dir);
    let start = |index| founders.founder(index).start();
    Ok((0..count).map(start).collect::<Result<_, _>>()?)
}

/// Waits for a leader, and returns its index.
pub fn leader(members: &[Member]) -> Result<usize, Box<dyn Error>> {
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(30) {
        for (at, member) in members.iter().enumerate() {
            if member.client().status().wait()?.role == Role::Leader {
                return Ok(at);
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err("no leader within 30 s".into())
}

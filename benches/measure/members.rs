//! Members of one process, with sockets and disks.

use std::{
    error::Error,
    net::TcpListener,
    path::Path,
    time::{Duration, Instant},
};

use quorate::{Member, node::Role};

/// Members that have founded a cluster of their own.
pub(crate) fn members(dir: &Path, count: usize) -> Result<Vec<Member>, Box<dyn Error>> {
    let held =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    let places = held.iter().map(|it| Ok(it.local_addr()?.to_string()));
    let places = places.collect::<std::io::Result<Vec<String>>>()?;
    drop(held);
    let start = |at: usize| {
        let builder = Member::builder("bench").data(dir.join(at.to_string()));
        builder.listen(&places[at]).founders(&places).found_at_once(count == 1).start()
    };
    Ok((0..count).map(start).collect::<Result<_, _>>()?)
}

pub(crate) fn leader(members: &[Member]) -> Result<usize, Box<dyn Error>> {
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

//! Drives three bare `Node`s in virtual time, without threads, futures or sockets.
//!
//! They run an election. Its winner fails, and another takes over. `examples/mio_udp.rs` has the
//! same loop on a real clock and network.
//!
//! `cargo run -p quorate --example embed --no-default-features --features wal`

use std::{collections::BTreeMap, error::Error, path::Path, process::ExitCode, time::Duration};

use quorate::{
    Bytes, ClusterId, Config, NodeId, Now,
    disk::Disk,
    node::{CallId, Event, Node},
};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// The messages in flight, with their senders and receivers.
type Network = Vec<(NodeId, NodeId, Bytes)>;

struct Server {
    node: Node,
    disk: Disk,
    election: CallId,
}

impl Server {
    fn open(data: &Path, id: NodeId, founders: [NodeId; 3]) -> Result<Self> {
        let config = Config::founding(ClusterId::named("example"), id, founders).build()?;
        let (mut node, disk) = Disk::open(config, data.join(id.to_string()))?;
        // With real disks, make this call only when an operator asks for a new cluster.
        node.found();
        let election = node.join_election("/leader", id.to_string())?;
        Ok(Self { node, disk, election })
    }

    fn tick_and_drain(&mut self, id: NodeId, now: Now, network: &mut Network) -> Result {
        self.node.tick(now)?;
        while let Some(ready) = self.node.ready() {
            network.extend(ready.messages.into_iter().map(|it| (id, it.to, it.bytes)));
            self.disk.persist(&mut self.node, ready.write);
            for event in ready.events {
                match event {
                    Event::Acquired { fence, .. } => {
                        println!("{:?}: {id} leads with the token {}", now.mono, fence.token());
                        self.node.put_fenced(&fence, "/route", id.to_string())?;
                    }
                    Event::Failed { error, .. } => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Result {
    let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("it is not 0"));
    let (data, route) = (tempfile::tempdir()?, "/route".parse()?);
    let mut servers = BTreeMap::new();
    for id in ids {
        servers.insert(id, Server::open(data.path(), id, ids)?);
    }

    let mut network = Network::new();
    for wall_ms in (0..60_000).step_by(10) {
        let now = Now { mono: Duration::from_millis(wall_ms), wall_ms };
        for (from, to, bytes) in network.drain(..) {
            if let Some(server) = servers.get_mut(&to) {
                // A healthy cluster also has messages that a node rejects.
                let _ = server.node.step(from, bytes);
            }
        }
        for (&id, server) in &mut servers {
            server.tick_and_drain(id, now, &mut network)?;
        }

        // A leader fails as soon as it has published its route.
        let has_published = |id: &NodeId, Server { node, election, .. }: &Server| {
            node.held(*election, now).is_some()
                && node.view().read(&route).is_ok_and(|(value, _)| value == id.to_string())
        };
        servers.retain(|id, server| !has_published(id, server));
        if servers.len() == 1 {
            println!("the second leader has replaced the route of the first");
            return Ok(());
        }
    }
    Err("no second leader was elected within a minute".into())
}

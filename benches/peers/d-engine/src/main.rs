//! d-engine under the common load, with RocksDB. No setting makes it sync a write before the
//! acknowledgement. The settings:
//!
//! - `default`: its defaults, and `get_linearizable`
//! - `batch-200`, `batch-500`: the batches that its guide advises for three embedded nodes, and for
//!   500 clients; no snapshots, as in its own benchmark; a request timeout of 2 s instead of 50 ms
//! - `lease`: like `batch-200`, but with `get_lease`, which sends nothing while its lease is valid

use std::{path::PathBuf, sync::Arc, time::Instant};

use d_engine::{ClientApi, EmbeddedClient, EmbeddedEngine};
use tokio::sync::mpsc::UnboundedSender;

struct Engine {
    engine: EmbeddedEngine,
    client: Arc<EmbeddedClient>,
    reads_lease: bool,
    keys: Vec<String>,
}

impl load::Member for Engine {
    async fn start(id: u16, dir: PathBuf, setting: String) -> Self {
        std::fs::create_dir_all(&dir).unwrap();
        let peer = |id| format!(r#"{{id = {id}, address = "127.0.0.1:700{id}", {VOTER}}}"#);
        let mut lines = vec![
            format!("cluster.node_id = {id}"),
            format!(r#"cluster.listen_address = "127.0.0.1:700{id}""#),
            format!("cluster.initial_cluster = [{}]", [1, 2, 3].map(peer).join(", ")),
            format!("cluster.db_root_dir = {:?}", dir.join("db")),
            format!("cluster.log_dir = {:?}", dir.join("logs")),
            format!("raft.snapshot.snapshots_dir = {:?}", dir.join("snapshots")),
        ];
        if setting != "default" {
            let batch = setting.strip_prefix("batch-").unwrap_or("200");
            lines.push(format!("raft.batching.max_batch_size = {batch}"));
            lines.push("raft.snapshot.enable = false".into());
            lines.push("raft.general_raft_timeout_duration_in_ms = 2000".into());
        }
        let config = dir.join("config.toml");
        std::fs::write(&config, lines.join("\n")).unwrap();
        let engine = EmbeddedEngine::start_with(config.to_str().unwrap()).await.unwrap();
        Self {
            client: engine.client(),
            engine,
            reads_lease: setting == "lease",
            keys: load::keys(),
        }
    }

    async fn leads(&self) -> bool {
        self.engine.is_leader()
    }

    async fn put(&self, key: usize, value: Vec<u8>) -> Result<(), String> {
        self.client.put(&self.keys[key], value).await.map_err(|error| format!("{error:?}"))
    }

    async fn get(&self, key: usize) -> Result<Vec<u8>, String> {
        let value = if self.reads_lease {
            self.client.get_lease(&self.keys[key]).await
        } else {
            self.client.get_linearizable(&self.keys[key]).await
        };
        Ok(value.map_err(|error| format!("{error:?}"))?.ok_or("missing")?.to_vec())
    }

    async fn watch(&self, arrivals: UnboundedSender<Instant>) {
        let mut watcher = self.client.watch(&self.keys[0]).unwrap();
        tokio::spawn(async move {
            while let Some(event) = watcher.receiver_mut().recv().await {
                if event.event_type == d_engine::WatchEventType::Put
                    && arrivals.send(Instant::now()).is_err()
                {
                    break;
                }
            }
        });
    }
}

fn main() {
    load::main::<Engine>()
}

/// The numbers of the role `Follower` and of the status `Active`.
const VOTER: &str = "role = 1, status = 3";

//! hiqlite under the common load, with jemalloc as its README advises. The settings:
//!
//! - `table`: a SQLite table with consistent queries. The log is synced every 200 ms, which is the
//!   default.
//! - `table-tuned`: the same with rare snapshots and larger files, as in its own benchmark
//! - `table-synced`: like `table-tuned`, with `LogSync::Immediate`
//! - `cache`: a cache with a log on disk, whose reads are local and may be stale
//!
//! hiqlite has no watches, so the events are those of its `notify`. That uses the cache's Raft
//! group, so only with `cache` is its leader sure to be the member that is called.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use hiqlite::{CacheVariants, Client, LogSync, Node, NodeConfig, Param};
use tokio::sync::mpsc::UnboundedSender;

#[derive(Debug)]
struct Keys;

impl CacheVariants for Keys {
    fn hiqlite_cache_index(&self) -> usize {
        0
    }

    fn hiqlite_cache_variants() -> &'static [(usize, &'static str)] {
        &[(0, "Keys")]
    }
}

struct Hiqlite {
    id: u64,
    client: Client,
    table: bool,
    keys: Vec<String>,
}

impl load::Member for Hiqlite {
    async fn start(id: u16, dir: PathBuf, setting: String) -> Self {
        std::fs::create_dir_all(&dir).unwrap();
        let node = |id| Node {
            id,
            addr_raft: format!("127.0.0.1:700{id}"),
            addr_api: format!("127.0.0.1:710{id}"),
        };
        let mut config = NodeConfig {
            node_id: id.into(),
            nodes: [1, 2, 3].map(node).into(),
            listen_addr_api: "127.0.0.1".into(),
            listen_addr_raft: "127.0.0.1".into(),
            data_dir: dir.to_str().unwrap().to_owned().into(),
            secret_raft: "only-for-this-benchmark".into(),
            secret_api: "only-for-this-benchmark".into(),
            ..NodeConfig::default()
        };
        if setting.starts_with("table-") {
            config.raft_config = NodeConfig::default_raft_config(1_000_000);
            config.wal_size = 8 << 20;
        }
        if setting.ends_with("synced") {
            config.wal_sync = LogSync::Immediate;
        }
        let client = hiqlite::start_node_with_cache::<Keys>(config).await.unwrap();
        // The first node starts alone, and the others join it.
        while client.metrics_db().await.unwrap().membership_config.voter_ids().count() < 3
            || client.metrics_cache().await.unwrap().membership_config.voter_ids().count() < 3
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let keys = load::keys();
        Self { id: id.into(), client, table: setting.starts_with("table"), keys }
    }

    async fn leads(&self) -> bool {
        let metrics = if self.table {
            self.client.metrics_db().await
        } else {
            self.client.metrics_cache().await
        };
        metrics.is_ok_and(|metrics| metrics.current_leader == Some(self.id))
    }

    async fn prepare(&self) {
        let create = "CREATE TABLE IF NOT EXISTS kv (k TEXT PRIMARY KEY, v BLOB) WITHOUT ROWID";
        while self.table && self.client.execute(create, Vec::new()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn put(&self, key: usize, value: Vec<u8>) -> Result<(), String> {
        let key = self.keys[key].clone();
        let result = if self.table {
            let upsert =
                "INSERT INTO kv VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v";
            self.client.execute(upsert, vec![Param::from(key), Param::from(value)]).await.map(drop)
        } else {
            self.client.put_bytes(Keys, key, value, None).await
        };
        result.map_err(|error| error.to_string())
    }

    async fn get(&self, key: usize) -> Result<Vec<u8>, String> {
        let key = self.keys[key].clone();
        let value = if self.table {
            let rows = self
                .client
                .query_consistent_map::<Value, _>(
                    "SELECT v FROM kv WHERE k = $1",
                    vec![Param::from(key)],
                )
                .await;
            rows.map(|mut rows| rows.pop().map(|value| value.0))
        } else {
            self.client.get_bytes(Keys, key).await
        };
        Ok(value.map_err(|error| error.to_string())?.ok_or("missing")?)
    }

    async fn watch(&self, arrivals: UnboundedSender<Instant>) {
        let client = self.client.clone();
        tokio::spawn(async move {
            while client.listen_bytes().await.is_ok() && arrivals.send(Instant::now()).is_ok() {}
        });
    }

    async fn announce(&self, value: Vec<u8>) -> Result<(), String> {
        self.client.notify(&value).await.map_err(|error| error.to_string())
    }
}

struct Value(Vec<u8>);

impl From<&mut hiqlite::Row<'_>> for Value {
    fn from(row: &mut hiqlite::Row<'_>) -> Self {
        Self(row.get("v"))
    }
}

fn main() {
    load::main::<Hiqlite>()
}

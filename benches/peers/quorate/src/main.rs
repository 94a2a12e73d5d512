//! quorate under the common load. Every write is synced on a quorum. The settings:
//!
//! - `member`: `Member::put` and `Member::get`
//! - `client`: the low-level `Client`, without a session

use std::{path::PathBuf, time::Instant};

use quorate::{
    Consistency, Member, Path,
    status::Role,
    tree::{Filter, Op, Txn},
};
use tokio::sync::mpsc::UnboundedSender;

struct Quorate {
    member: Member,
    uses_client: bool,
    names: Vec<String>,
    paths: Vec<Path>,
}

fn main() {
    load::main::<Quorate>()
}

impl load::Member for Quorate {
    async fn start(id: u16, dir: PathBuf, setting: String) -> Self {
        let address = |id| format!("127.0.0.1:700{id}");
        let builder = Member::builder("bench").data(dir).listen(address(id));
        let member = builder.founders([1, 2, 3].map(address)).found_at_once(true).start().unwrap();
        let names = load::keys();
        let paths = names.iter().map(|name| name.parse().unwrap()).collect();
        Self { member, uses_client: setting == "client", names, paths }
    }

    async fn leads(&self) -> bool {
        self.member.client().status().await.is_ok_and(|status| status.role == Role::Leader)
    }

    async fn put(&self, key: usize, value: Vec<u8>) -> Result<(), String> {
        let result = if self.uses_client {
            let put = Op::Put { path: self.paths[key].clone(), data: value.into() };
            self.member.client().txn(Txn::new(put)).await.map(drop)
        } else {
            self.member.put(&self.names[key], value).await
        };
        result.map_err(|error| error.to_string())
    }

    async fn get(&self, key: usize) -> Result<Vec<u8>, String> {
        let result = if self.uses_client {
            let znode = self.member.client().get(&self.paths[key], Consistency::Linearizable).await;
            znode.map(|(data, _)| Some(data))
        } else {
            self.member.get(&self.names[key]).await
        };
        Ok(result.map_err(|error| error.to_string())?.ok_or("missing")?.to_vec())
    }

    async fn watch(&self, arrivals: UnboundedSender<Instant>) {
        let watch = self.member.client().watch(Filter::Subtree(self.paths[0].clone()), None);
        let mut watcher = watch.await.unwrap().without_view();
        tokio::spawn(async move {
            while let Some(Ok(changes)) = watcher.next().await {
                if !changes.events.is_empty() && arrivals.send(Instant::now()).is_err() {
                    break;
                }
            }
        });
    }
}

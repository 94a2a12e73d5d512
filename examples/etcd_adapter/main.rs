//! Runs two kinds of etcd's users on the adapter in `store.rs`, through a remote client: a catalog
//! with ranges and transactions, and a registry whose keys end with their processes.
//!
//! `cargo run --example etcd_adapter`

mod store;

use std::{process::ExitCode, time::Duration};

use futures_util::TryStreamExt;
use quorate::{Client, Error, Path, Service, member::TestCluster, tree::Relation};

use self::store::{Compare, Keys, Request, Response, Store};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.connect().start()?;
    catalog(&client).await?;
    registry(&client).await?;
    Ok(())
}

async fn catalog(client: &Client) -> Result<(), Error> {
    let store = Store::open(Service::new(client.clone()), Path::new("/catalog")?).await?;
    let table = |number: u32| format!("table/{number:04}").into_bytes();
    let put = |number| Request::Put(table(number), "v1".into(), None);
    store.txn(&[], &Vec::from_iter((0..2_000).map(put)), &[]).await?;

    let (range, _) = store.range(&Keys::Between(table(999), table(1_500)), 2).await?;
    println!("read {} of {} tables", range.entries.len(), range.count);
    assert_eq!((range.entries.len(), range.count), (2, 501));

    // Only the first attempt finds the key absent or different.
    let schema = b"schema\xff".to_vec();
    let outdated = [Compare::AbsentOrValue(schema.clone(), Relation::NotEqual, "v2".into())];
    let migrate = [
        Request::Put(schema.clone(), "v2".into(), None),
        Request::DeleteRange(Keys::From(table(1_000))),
    ];
    let read = [Request::Get(schema.clone()), Request::Range(Keys::From(table(0)), 1)];
    let (_, responses) = store.txn(&outdated, &migrate, &read).await?;
    assert_eq!(responses, [Response::Put, Response::Deleted(1_000)]);
    let (has_migrated, _) = store.txn(&outdated, &migrate, &read).await?;
    assert!(!has_migrated);

    let unchanged = [Compare::Value(schema.clone(), Relation::Equal, "v2".into())];
    store.txn(&unchanged, &[Request::Delete(schema)], &[]).await?;
    store.txn(&[], &[Request::PutWithTtl(b"notice".to_vec(), "migrated".into(), TTL)], &[]).await?;
    println!("deleted {} tables", store.delete_range(&Keys::Prefix("table/".into())).await?);
    Ok(())
}

async fn registry(client: &Client) -> Result<(), Error> {
    // A bucket is listed and watched as a whole, so it has its own root.
    let root = Path::new("/registry/backend")?;
    let reader = Store::open(Service::new(client.clone()), root.clone()).await?;
    let (_, revision) = reader.range(&Keys::Prefix(Vec::new()), u32::MAX).await?;
    let mut changes = reader.watch(revision).await?;

    // A process registers a key, and its successor takes that over.
    let key = b"generate/17".to_vec();
    let absent = [Compare::Version(key.clone(), Relation::Equal, 0)];
    let first = Service::new(client.clone());
    let first_lease = first.grant_lease(TTL).await?;
    let register = Request::Put(key.clone(), "10.0.0.1".into(), Some(first_lease.id()));
    Store::open(first.clone(), root.clone()).await?.txn(&absent, &[register], &[]).await?;
    let second = Service::new(client.clone());
    let second_lease = second.grant_lease(TTL).await?;
    let (registered, _) = reader.range(&Keys::Prefix(key.clone()), 1).await?;
    let unchanged = [Compare::Modified(key.clone(), registered.entries[0].modified)];
    let take_over = Request::Put(key.clone(), "10.0.0.2".into(), Some(second_lease.id()));
    Store::open(second.clone(), root).await?.txn(&unchanged, &[take_over], &[]).await?;
    first.close().await?;
    let (_, responses) = reader.txn(&[], &[Request::Get(key)], &[]).await?;
    assert!(matches!(responses[..], [Response::Get(Some(_))]), "it has the second lease");
    second.close().await?;

    for _ in ["registered", "taken over", "ended"] {
        let (revision, events) = changes.try_next().await?.expect("the watch is open");
        for event in events {
            println!("revision {revision}: {:?}", event.after.map(|entry| entry.value));
        }
    }
    Ok(())
}

const TTL: Duration = Duration::from_secs(10);

//! Calls that need the rules of 0.3, on a cluster that has not elected its first leader.

use std::{sync::Arc, time::Duration};

use super::{id, path, remote::RemoteClient};
use crate::{
    client::Error,
    config::Config,
    driver::{Host, MemoryNetwork, tests::Trio},
    id::ClusterId,
    op::Op,
    release::Release,
    request::SubmitError,
    store::MemoryStore,
    task::Clock,
};

/// Returns the results of a put on a sole founder of `release`, and of one through a remote client.
/// The founder listens for other members first, and accepts clients meanwhile.
fn early_puts(release: Release) -> [Result<(), Error>; 2] {
    let mut trio = Trio { hosts: Vec::new(), board: MemoryNetwork::new(), now: Arc::default() };
    let config = Config::founding(ClusterId::named("new"), id(1), [id(1)]).build().unwrap();
    let now = Arc::clone(&trio.now);
    let host = Host::manual(Config { release, ..config }, MemoryStore::new()).unwrap();
    let host = host.simulated(Clock::new(move || *now.lock().unwrap()), || [7; 16]);
    trio.hosts = vec![Some(host), None, None];
    let mut world = RemoteClient::of(trio);
    let put = Op::Put { path: path("/a"), data: "1".into() };
    let puts =
        [world.trio.client(1), world.client.clone()].map(|client| client.txn(put.clone().into()));
    world.run(Duration::from_secs(1));
    assert!(puts.iter().all(|put| !put.is_done()), "there is no leader yet");
    puts.map(|put| world.wait(put).map(drop))
}

#[test]
fn an_early_put_waits_for_the_first_leader() {
    assert_eq!(early_puts(Release::OWN), [Ok(()), Ok(())]);
}

#[test]
fn an_early_put_is_refused_once_the_rules_turn_out_to_be_older() {
    let needs = SubmitError::NeedsRelease { needed: Release::V0_3, held_back_by: [id(1)].into() };
    assert_eq!(early_puts(Release::V0_2), [Err(needs.clone().into()), Err(needs.into())]);
}

//! Counted work takes virtual time.

use std::time::Duration;

use bytes::Bytes;
use testkit::length;

use crate::{
    client::Completion,
    op::{Filter, Op, Txn},
    path::Path,
    sim::Cluster,
};

fn wait<T>(cluster: &mut Cluster, mut call: Completion<T>) -> T {
    cluster.run_script_for(Duration::from_micros(1)).unwrap();
    cluster.run_until(Duration::from_secs(30), |_| call.try_take()).unwrap().unwrap()
}

/// Deletes a subtree under many watches of the leader. Returns the number of elections.
fn elections_after_a_watched_deletion(has_costs: bool) -> u64 {
    // The short length has a tenth of the work, and a tenth of the election timeout.
    let scale = length::pick(10, 1);
    let tick = Duration::from_millis(50 / scale);
    let builder = Cluster::builder().costs(has_costs);
    let mut cluster = builder.config(move |config| config.tick_interval(tick)).build().unwrap();
    let leader = cluster.run_until(Duration::from_secs(30), |cluster| cluster.leader()).unwrap();
    let client = cluster.client(leader).unwrap();
    let parent = Path::new("/tasks").unwrap();
    let numbers: Vec<u32> = (0..9_999).collect();
    for batch in numbers.chunks(1_000) {
        let put = |number: &u32| Op::Put {
            path: parent.join(&number.to_string()).unwrap(),
            data: Bytes::from_static(b"1"),
        };
        wait(&mut cluster, client.txn(Txn::all(batch.iter().map(put))));
    }
    let watch = |_| wait(&mut cluster, client.watch(Filter::Subtree(parent.clone()), None));
    let _unread: Vec<_> = (0..500 / scale).map(watch).collect();

    let term = |cluster: &Cluster| cluster.status(cluster.leader().unwrap()).unwrap().term;
    let before = term(&cluster);
    let _deletion = client.txn(Txn::all([Op::DeleteTree { path: parent.clone() }]));
    cluster.run_script_for(Duration::from_secs(5)).unwrap();
    assert!(cluster.view(leader).unwrap().stat(&parent).unwrap().is_none());
    term(&cluster) - before
}

#[test]
fn one_deletion_under_many_watches_causes_an_election_if_work_takes_time() {
    assert_eq!(elections_after_a_watched_deletion(false), 0);
    assert!(elections_after_a_watched_deletion(true) > 0);
}

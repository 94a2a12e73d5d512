//! The reports of failures and of long waits in a group of partitions.

use super::*;
use crate::service::operating::{FailedJob, LastFailure};

#[test]
fn a_failure_that_ends_a_call_is_published_for_its_partition() {
    let mut scene = Scene::single();
    let instance = Instance::start(&mut scene, 1);
    let service = instance.service.clone();
    instance.fail(&mut scene);
    scene.fleet.run_for(PROMPT);
    // This is the znode in which the group keeps the last failure of partition 0.
    let path = FailedJob::Partition(0).znode(&"/group".parse().unwrap()).unwrap();
    let data = scene.fleet.wait(service.get(&path)).unwrap().unwrap();
    assert!(LastFailure::parse(&data).unwrap().message.contains("no database"));
}

#[test]
#[ignore = "slow"]
fn a_member_does_not_warn_while_it_waits_for_the_previous_owner() {
    // Fewer ticks and polls make the long wait faster to simulate.
    let builder = Cluster::builder().nodes(1).config(|config| config.tick_interval(250 * MS));
    let mut scene = Scene::of(builder);
    let [old, new] = [(); 2].map(|()| scene.fleet.service(0));
    // The jobs of the old owner ignore their notice, and so keep their partitions for the whole
    // test.
    let options = Partitioning::new(2).notice(600 * SECOND);
    let _old = scene.fleet.spawn(old.partitions("/group", options, |_, _| pending::<()>()));
    scene.fleet.run_for(PROMPT);
    let waiter = Instance::join(&mut scene, &new, "/group", 2);
    scene.fleet.cluster.poll_interval = SECOND / 2;
    // A call that cannot run would have warned after 10 s, so this wait is generous.
    scene.fleet.run_for(65 * SECOND);
    assert_eq!(waiter.share(), 0);
    assert!(!scene.log.text().contains("a job cannot run"), "{}", scene.log.text());
}

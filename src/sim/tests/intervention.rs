//! Tests of the damage that needs an operator, and of the simulated operator
//! (docs/design/testing.md, "Interventions").

use std::time::Duration;

use super::manual_faults::path;
use crate::{
    client::Client,
    core::node::Waiting,
    service::Service,
    sim::{Cluster, DeedKind, FaultKind, Faults, Program},
};

const SECOND: Duration = Duration::from_secs(1);

/// Keeps the members writing, because a `FailedWrite` fault takes effect only at a write. That
/// write stops halfway, and each value spans several sectors of 512 bytes, so the fault can tear
/// it.
async fn write_continually(client: Client) {
    let service = Service::new(client);
    while service.sleep(SECOND / 10).await.is_ok() {
        let _ = service.put("/value", vec![7; 1_200]).await;
    }
}

#[test]
#[ignore = "slow"]
fn voters_that_truncated_torn_writes_wait_for_an_operator_and_healing_provides_one() {
    let faults = Faults::none().every(FaultKind::FailedWrite, SECOND / 2);
    let builder =
        Cluster::builder().faults(faults).application(|_| Program::new(write_continually));
    let mut cluster = builder.build().expect("a valid configuration");
    let is_stuck = |cluster: &mut Cluster| {
        let waiting = cluster.nodes().into_iter().filter_map(|node| cluster.status(node)?.waiting);
        (waiting.filter(|waiting| *waiting == Waiting::CutTail).count() >= 2).then_some(())
    };
    cluster.run_until(600 * SECOND, is_stuck).expect("two voters truncate their logs");
    assert!(cluster.needs_operator());
    assert_eq!(cluster.by_hand(), []);

    let version = |cluster: &Cluster| {
        let stat = cluster.view(cluster.most_applied()?)?.stat(&path("/value"));
        Some(stat.ok()??.version)
    };
    let before = version(&cluster);
    cluster.heal();
    let has_written = |cluster: &mut Cluster| (version(cluster) > before).then_some(());
    cluster.run_until(5 * SECOND, has_written).expect("the cluster recovers");
    assert!(!cluster.needs_operator());
    assert!(cluster.by_hand().len() >= 2);
    assert!(cluster.by_hand().iter().all(|deed| deed.kind == DeedKind::AcceptCutTail));
}

#[test]
fn only_the_permanent_loss_of_a_quorum_needs_an_operator() {
    let mut cluster = Cluster::builder().build().expect("a valid configuration");
    cluster.run_for(3 * SECOND).expect("nothing breaks");
    let nodes = cluster.nodes();
    // Two of three members are down, but one of them will return.
    cluster.kill(nodes[0]);
    cluster.crash(nodes[1], None, 60 * SECOND);
    cluster.run_for(3 * SECOND).expect("nothing breaks");
    assert!(!cluster.needs_operator());
    cluster.kill(nodes[1]);
    cluster.heal();
    cluster.run_for(3 * SECOND).expect("nothing breaks");
    assert!(cluster.needs_operator());
    // No restart can bring back a dead quorum, so the simulated operator has tried none.
    assert!(cluster.by_hand().iter().all(|deed| deed.kind != DeedKind::AcceptCutTail));
}

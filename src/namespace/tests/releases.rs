//! Tests that a rule applies from the release that has introduced it. Members of an earlier release
//! apply the same log, and must reach the same state.

use super::{tree::created, *};
use crate::op::{Children, List, Quota};

fn under(release: Release, parameters: Parameters) -> Fixture {
    let mut fixture = Fixture::with(parameters);
    fixture.ns.apply(Command::RaiseRelease { origin: None, release });
    fixture
}

#[test]
fn skipped_znodes_are_charged_to_a_transaction_of_several_operations_from_0_5_on() {
    let list = Op::List(List::of(Path::root()).only(Children::Ephemeral));
    for (release, ops, is_refused) in
        [(Release::V0_4, 2, false), (Release::V0_5, 1, false), (Release::V0_5, 2, true)]
    {
        let mut fixture = under(release, Parameters { subtree_nodes_max: 1, ..parameters() });
        fixture.plain(Txn::all((0..32).map(|name| put(&format!("/{name}"), "")))).result.unwrap();
        let result = fixture.plain(Txn::all(vec![list.clone(); ops])).result;
        assert_eq!(result.is_err(), is_refused, "{ops} under {release}: {result:?}");
    }
}

#[test]
fn only_the_reserved_znodes_of_a_superuser_are_exempt_from_quotas_from_0_3_on() {
    for (release, at, mode, is_exempt) in [
        (Release::V0_2, "/quorate", CreateMode::Persistent, false),
        (Release::V0_3, "/quorate", CreateMode::Persistent, true),
        (Release::V0_3, "/quorate", CreateMode::PersistentSequential, false),
        (Release::V0_3, "/other", CreateMode::Persistent, false),
    ] {
        let mut fixture = under(release, parameters());
        let quota = Some(Quota { nodes_hard: Some(1), ..Quota::default() });
        fixture.plain(Op::SetQuota { path: Path::root(), quota }).result.unwrap();
        let result = fixture.plain_as(Identities::superuser(), create(at, "", mode)).result;
        assert_eq!(result.is_ok(), is_exempt, "{at} as {mode:?} under {release}: {result:?}");
    }
}

#[test]
fn the_znode_of_zookeeper_takes_no_sequence_number_from_0_5_on() {
    for (release, mode, next) in [
        (Release::V0_4, CreateMode::Persistent, "/n0000000001"),
        (Release::V0_5, CreateMode::Persistent, "/n0000000000"),
        (Release::V0_5, CreateMode::PersistentSequential, "/n0000000001"),
    ] {
        let mut fixture = under(release, parameters());
        fixture.plain(create("/zookeeper", "", mode)).result.unwrap();
        let reply = fixture.plain(create("/n", "", CreateMode::PersistentSequential));
        assert_eq!(created(&reply), next, "{mode:?} under {release}");
    }
}

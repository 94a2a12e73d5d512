//! Tests that the holder of a claim learns of its end, and of the cause (docs/design/claims.md).

use std::iter;

use super::*;
use crate::core::request::{Claim, ClaimStatus};

/// Opens a session that owns a znode at each of `paths`, and returns its claims.
fn claims<const N: usize>(cluster: &mut Cluster, at: NodeId, paths: [&str; N]) -> [Claim; N] {
    let session = cluster.open_session(at, 1, Duration::from_secs(60)).session;
    for (seq, path) in (1..).zip(paths) {
        cluster.submit_seq(at, session, seq, create_as(path, CreateMode::Ephemeral)).unwrap();
    }
    cluster.settle();
    // The znodes are known to exist at this zxid.
    let as_of = cluster.node(at).zxid();
    paths.map(|path| Claim { session, path: path.parse().unwrap(), as_of })
}

fn track(cluster: &mut Cluster, at: NodeId, claim: &Claim) -> WatchId {
    let (id, status) = cluster.node(at).check_and_track_claim(claim.clone());
    assert_eq!(status, ClaimStatus::Present);
    id
}

/// Takes the updates of the claims that a member tracks.
fn updates(cluster: &mut Cluster, at: NodeId) -> Vec<(WatchId, ClaimStatus)> {
    iter::from_fn(|| cluster.node(at).claims.next_update()).collect()
}

#[test]
fn a_claim_ends_once_with_its_znode_its_attachment_or_its_node() {
    type End = fn(&mut Cluster, &Claim);
    let delete: End = |cluster, claim| {
        let delete = Op::Delete { path: claim.path.clone(), version: None };
        cluster.submit(id(1), plain(delete.into()));
    };
    let close: End = |cluster, claim| {
        let seq = Seq { session: claim.session, epoch: 1, seq: 2, acked: 0 };
        cluster.submit(id(1), Request::CloseSession { seq });
    };
    let reattach: End = |cluster, claim| {
        // The secret is that of `claims`.
        cluster.submit(id(1), attach(claim.session, Secret::from_bytes([1; 16]), 2));
    };
    let stop: End = |cluster, _| cluster.node(id(1)).disk_failed("input/output error");
    // Tracking the same claim a second time ends the first registration. That is reported as a
    // removal, so that no holder works on under a claim that is not tracked.
    let name_again: End = |cluster, claim| {
        track(cluster, id(1), claim);
    };
    let cases = [
        (delete, ClaimStatus::Removed),
        (close, ClaimStatus::Detached),
        (reattach, ClaimStatus::Detached),
        (stop, ClaimStatus::Detached),
        (name_again, ClaimStatus::Removed),
    ];
    for (case, (end, status)) in cases.into_iter().enumerate() {
        let mut cluster = Cluster::elected(1);
        let [claim] = claims(&mut cluster, id(1), ["/lock"]);
        let tracked = track(&mut cluster, id(1), &claim);
        end(&mut cluster, &claim);
        cluster.settle();
        assert_eq!(updates(&mut cluster, id(1)), [(tracked, status)], "case {case}");
        assert!(!cluster.node(id(1)).tracks_claim(tracked), "case {case}");
    }
}

#[test]
fn only_the_member_of_its_session_tracks_a_claim() {
    let mut cluster = Cluster::elected(3);
    let [claim] = claims(&mut cluster, id(1), ["/lock"]);
    let (_, status) = cluster.node(id(2)).check_and_track_claim(claim);
    assert_eq!(status, ClaimStatus::Detached);
}

#[test]
fn an_installed_snapshot_ends_the_claims_that_it_lacks() {
    let mut cluster = snapshots::cluster();
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let [kept, evicted] = claims(&mut cluster, at, ["/kept", "/evicted"]);
    let kept_id = track(&mut cluster, at, &kept);
    let evicted_id = track(&mut cluster, at, &evicted);

    cluster.lose = Box::new(move |frame| frame.to == at);
    cluster.write(leader, Op::Delete { path: evicted.path, version: None }.into()).unwrap();
    // The follower then misses more than the log keeps, and learns of the deletion from a snapshot.
    cluster.submit(leader, snapshots::overflow_log());
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    cluster.run(10);
    // Index 1 is that of the bootstrap snapshot.
    assert!(cluster.node(at).log.snapshot_index > 1, "it has installed a snapshot");
    assert_eq!(updates(&mut cluster, at), [(evicted_id, ClaimStatus::Removed)]);
    assert!(cluster.node(at).tracks_claim(kept_id));
}

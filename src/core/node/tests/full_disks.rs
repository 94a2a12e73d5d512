//! Tests that members report full disks to each other.

use super::*;

/// Sets whether a member's disk is full, and runs until the others know. A member reports that once
/// per election timeout, so 25 ticks leave time for two reports.
fn fill(cluster: &mut Cluster, member: u64, is_full: bool) {
    cluster.node(id(member)).set_disk(DiskUse { is_full, ..DiskUse::default() });
    cluster.run(25);
}

/// A member sends a client elsewhere only if `others_have_room`. Without the reports, a client
/// could be redirected from one full disk to the next forever.
#[cfg(feature = "driver")]
#[test]
fn peers_are_assumed_to_have_space_until_they_report_a_full_disk() {
    let mut cluster = Cluster::elected(3);
    fill(&mut cluster, 1, true);
    fill(&mut cluster, 2, true);
    assert!(cluster.nodes[&id(1)].others_have_room(), "member 3 does");
    fill(&mut cluster, 3, true);
    for node in cluster.nodes.values() {
        assert!(!node.others_have_room(), "{:?}", node.status().full_disks);
    }
    fill(&mut cluster, 2, false);
    assert!(cluster.nodes[&id(1)].others_have_room());
    assert!(!cluster.nodes[&id(2)].others_have_room());
}

/// A full log cannot accept many small commands at once, but such commands are needed to free
/// space.
#[test]
fn a_burst_enters_a_full_log_gradually() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let paths: Vec<_> = (0..300).map(|n| format!("/{n}{}", "-".repeat(100))).collect();
    for path in &paths {
        cluster.write(leader, create(path)).expect("there is room");
    }
    let commit = cluster.nodes[&leader].status().commit;
    for node in cluster.nodes.values_mut() {
        // This leaves 8 KiB beyond the reserve of 16 KiB for votes, while the deletions take more
        // than 30 KB.
        let log_room_bytes = Some(24 << 10);
        node.set_disk(DiskUse { is_full: true, log_room_bytes, ..DiskUse::default() });
    }
    let delete =
        |path: &String| Op::Delete { path: path.parse().expect("a valid path"), version: None };
    let deletes: Vec<_> =
        paths.iter().map(|path| cluster.submit(leader, plain(delete(path).into()))).collect();
    cluster.run(20);
    for delete in deletes {
        assert!(cluster.reply(leader, delete).is_ok());
    }
    // The deletions must be spread over several entries. The exact number does not matter.
    assert!(cluster.nodes[&leader].status().commit > commit + 5, "more than one entry");
}

#[test]
fn a_full_disk_refuses_put_and_accepts_delete_if_present() {
    let mut cluster = Cluster::elected(3);
    cluster.write(id(1), create("/a")).expect("there is room");
    fill(&mut cluster, 1, true);
    let path: crate::Path = "/a".parse().expect("a valid path");
    let put = Op::Put { path: path.clone(), data: Bytes::new() };
    assert_eq!(cluster.node(id(1)).submit(plain(put.into())), Err(SubmitError::DiskFull));
    assert_eq!(cluster.write(id(1), Op::DeleteIfPresent { path }.into()), Ok(Outcome::Deleted));
}

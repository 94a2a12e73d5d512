//! A member keeps running when it is out of disk space or file descriptors.
//!
//! `on_disks` returns a `Testbed` and its disks in memory. `make(client, path, bytes)` creates a
//! znode of that size, and `ended` returns why a node has stopped, if it has. A segment of the log
//! has 64 KiB. `arm` sets the faults of a disk, each of which begins at the operation with its
//! number.

use testkit::log::LogCapture;

use super::{
    failures::{DIR, ended, make, on_disks, open},
    *,
};
use crate::{
    core::node::Waiting,
    storage::wal::{Fault, Fs, MemoryFs},
};

/// Shrinks the disk to its present files and 4 KiB, which is too little for another segment. The
/// log can still write into the segments that it has already allocated.
fn fill(disk: &MemoryFs) {
    let dir = std::path::Path::new(DIR);
    let names = disk.list(dir).expect("it is there");
    let files = names.iter().map(|name| disk.open(&dir.join(name)).and_then(|it| it.len()));
    disk.set_capacity(files.map(|length| length.expect("known")).sum::<u64>() + 4096);
}

fn is_full(testbed: &Testbed, n: u64) -> bool {
    testbed.hosts[n as usize - 1].as_ref().expect("it runs").node().status().disk.is_full
}

fn no_room(error: &Error) -> bool {
    *error == Error::Submit(SubmitError::DiskFull) && error.is_retryable()
}

#[test]
#[ignore = "slow"]
fn a_leader_with_a_full_disk_hands_over_refuses_writes_and_serves_reads() {
    let (mut testbed, disks) = on_disks();
    let full = testbed.leader();
    let (client, other) = (testbed.client(full), testbed.client(full % 3 + 1));
    testbed.wait(make(&client, "/old", 1)).expect("there is room");
    fill(&disks[full as usize - 1]);
    testbed.until("it notices", |it| is_full(it, full).then_some(()));
    let refusal = testbed.wait(make(&client, "/refused", 1)).expect_err("no room");
    assert!(no_room(&refusal), "{refusal:?}");
    testbed.until("another leads", |it| (it.leader() != full).then_some(()));
    // Write far more than its log can hold.
    for n in 0..200 {
        let write = testbed.wait(make(&other, &format!("/n{n}"), 4000));
        write.expect("the others have room");
    }
    let read = client.exists(&path("/old"), Consistency::Local);
    assert!(testbed.wait(read).expect("it answers").is_some());
    let told = testbed.wait(other.status()).expect("it runs").full_disks;
    assert_eq!(told.into_iter().collect::<Vec<_>>(), [id(full)]);
    assert_eq!(ended(&testbed, full), None);
    disks[full as usize - 1].set_capacity(1 << 30);
    testbed.until("it takes writes", |it| it.wait(make(&client, "/new", 1)).ok());
    testbed.until("it has caught up", |testbed| {
        let read = client.exists(&path("/n199"), Consistency::Local);
        testbed.wait(read).ok().flatten()
    });
    testbed.run(Duration::from_secs(5));
    assert!(testbed.wait(other.status()).expect("it runs").full_disks.is_empty());
}

#[test]
#[ignore = "slow"]
fn members_whose_disks_fill_up_together_survive_and_recover() {
    let (mut testbed, disks) = on_disks();
    let clients = [1, 2, 3].map(|n| testbed.client(n));
    testbed.wait(make(&clients[0], "/old", 1)).expect("there is room");
    disks.iter().for_each(fill);
    testbed.until("all notice", |it| [1, 2, 3].iter().all(|&n| is_full(it, n)).then_some(()));
    testbed.run(Duration::from_secs(30));
    for client in &clients {
        let refusal = testbed.wait(make(client, "/refused", 1)).expect_err("no room");
        assert!(no_room(&refusal), "{refusal:?}");
        let read = client.exists(&path("/old"), Consistency::Linearizable);
        assert!(testbed.wait(read).expect("it answers").is_some());
    }
    testbed.wait(clients[1].delete(&path("/old"), None)).expect("it makes room");
    assert_eq!([1, 2, 3].map(|n| ended(&testbed, n)), [None, None, None]);
    disks.iter().for_each(|disk| disk.set_capacity(1 << 30));
    testbed.until("they go on", |it| it.wait(make(&clients[2], "/new", 1)).ok());
}

/// The write waits if the disk fails without reporting that it is full, or file descriptors run
/// out.
#[test]
#[ignore = "slow"]
fn a_write_waits_for_an_exhausted_resource_and_the_member_survives() {
    for fault in [Fault::NoSpace(1), Fault::NoDescriptors(1)] {
        let (mut testbed, disks) = on_disks();
        let leader = testbed.leader();
        let client = testbed.client(leader);
        let disk = &disks[leader as usize - 1];
        disk.arm(&[fault]);
        // These writes fill more than two segments, so the log must also open a file.
        let writes: Vec<_> = (0..40).map(|n| make(&client, &format!("/n{n}"), 4000)).collect();
        testbed.run(Duration::from_secs(4));
        assert_eq!(ended(&testbed, leader), None, "{fault:?}");
        disk.arm(&[]);
        testbed.until("it goes on", |it| it.wait(make(&client, "/new", 1)).ok());
        assert_eq!(ended(&testbed, leader), None, "{fault:?}");
        // A write may have timed out during the fault, but none may have been refused.
        for write in writes {
            if let Err(error) = testbed.wait(write) {
                assert!(error.outcome_unknown(), "{fault:?}: {error:?}");
            }
        }
    }
}

#[test]
fn a_sole_voter_whose_disk_is_filled_at_once_reports_a_full_disk_and_not_a_slow_one() {
    let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
    let (disk, lines) = (MemoryFs::new(), LogCapture::default());
    let config = Config::founding(ClusterId::named("testbed"), id(1), [id(1)])
        .found_at_once(true)
        .tick_interval(Duration::from_millis(10))
        .renewal_interval(Duration::from_millis(100))
        .logger(lines.logger());
    // This is the first opening of the log of member 1, with `config` in place of the usual one.
    let host = host_on(open(&disk, 1, 1), 1, &board, &now, |_| config);
    let mut solo = Testbed { hosts: vec![Some(host)], board, now };
    let client = solo.client(1);
    solo.until("it leads", |it| it.wait(make(&client, "/old", 1)).ok());

    fill(&disk);
    // Accepted before the member notices, and larger than the spare segment.
    let in_flight = make(&client, "/large", 200 << 10);
    let waiting = solo.until("it pauses", |it| it.wait(client.status()).ok()?.waiting);
    assert_eq!(waiting, Waiting::DiskFull);
    assert!(is_full(&solo, 1));
    let refusal = solo.wait(make(&client, "/refused", 1)).expect_err("no room");
    assert!(no_room(&refusal), "{refusal:?}");
    assert!(solo.wait(in_flight).expect_err("it is not durable").outcome_unknown());
    let log = lines.text();
    // The warning about a slow disk says that a write has taken an election timeout.
    assert!(log.contains("the disk is full") && !log.contains("election timeout"), "{log}");

    disk.set_capacity(1 << 30);
    solo.until("it resumes", |it| it.wait(make(&client, "/new", 1)).ok());
}

//! Tests of the order, the timeout and the cancellation of a service's reads.

use super::{pipeline::Queue, *};
use crate::{
    client::{call::Call, mailbox::Calls},
    core::request::{ReadOp, RequestError},
};

/// Takes the reads that have reached the mailbox. Returns each path, and when its wait began.
fn sent_reads(service: &Service) -> Vec<(String, Option<Duration>)> {
    let mut calls = Calls::new();
    service.client().shared().mailbox.take(&mut calls);
    let reads = calls.into_iter().filter_map(|(since, call)| {
        let Call::Read { read, .. } = call else { return None };
        let path = match read.op {
            ReadOp::Get(path) => path,
            ReadOp::Scan { list, .. } => list.path,
            other => panic!("{other:?}"),
        };
        Some((path.to_string(), since))
    });
    reads.collect()
}

fn sent_paths(service: &Service) -> Vec<String> {
    sent_reads(service).into_iter().map(|(path, _)| path).collect()
}

#[test]
fn a_read_waits_for_the_earlier_writes_only_and_needs_no_task() {
    let queue = Queue::new();
    let service = &queue.service;
    let tasks = service.client().shared().tasks.len();
    let _idle = (service.get("/get"), service.list("/list"), service.scan(List::of(path("/scan"))));
    assert_eq!(sent_paths(service), ["/get", "/list", "/scan"]);

    let _first = (queue.put(), service.get("/first"), service.list("/second"));
    let _second = (queue.put(), service.get("/third"), service.create("/new", ""));
    let writes = queue.send();
    assert!(sent_paths(service).is_empty());
    queue.succeed(writes[0]);
    assert_eq!(sent_paths(service), ["/first", "/second"]);
    queue.succeed(writes[1]);
    assert_eq!(sent_paths(service), ["/third"]);
    assert_eq!(service.client().shared().tasks.len(), tasks);
}

#[test]
fn a_read_that_is_dropped_while_it_waits_is_never_sent() {
    let queue = Queue::new();
    let service = &queue.service;
    let _put = queue.put();
    drop((service.get("/get"), service.list("/list"), service.scan(List::of(path("/scan")))));
    let _kept = service.get("/kept");
    queue.succeed(queue.send()[0]);
    assert_eq!(sent_paths(service), ["/kept"]);
}

#[test]
fn the_reads_that_wait_are_bounded() {
    let queue = Queue::new();
    let max = 1 << 17;
    let _put = queue.put();
    for _ in 1..max {
        drop(queue.service.get("/a"));
    }
    let [last, mut refused] = [(); 2].map(|()| queue.service.get("/a"));
    queue.send();
    assert!(!last.is_done());
    assert_eq!(refused.try_take(), Some(Err(Error::Full { max })));
}

#[test]
fn dropping_a_list_does_not_call_its_waker() {
    let queue = Queue::new();
    let wakeups = Arc::<WakeCounter>::default();
    let mut list = queue.service.list("/");
    let waker = Waker::from(Arc::clone(&wakeups));
    assert!(Pin::new(&mut list).poll(&mut Context::from_waker(&waker)).is_pending());
    drop(list);
    assert_eq!(wakeups.0.load(Ordering::SeqCst), 0);
}

#[test]
fn a_read_times_out_behind_a_write_that_has_no_timeout() {
    let mut testbed = sole_member();
    // The lease outlasts the read, so that the write of the term keeps waiting.
    let service = Service::with_ttl(testbed.client(1), 4 * LONG);
    let lock = testbed.finish(service.lock("/lock").acquire()).unwrap();
    let queue = Queue::of(testbed, service, lock);
    let client = queue.service.client();

    let put = queue.lock.term().put("/value", "");
    let mut get = queue.service.get("/value");
    queue.send();
    let deadline = queue.service.now() + client.call_timeout();
    queue.pass(client.call_timeout() - Duration::from_millis(1));
    queue.send();
    assert!(!get.is_done());
    client.shared().timers.fire();
    queue.send();
    assert_eq!(client.shared().timers.next_deadline(Duration::MAX), deadline);

    queue.pass(Duration::from_millis(1));
    queue.send();
    assert_eq!(get.try_take(), Some(Err(RequestError::TimedOut.into())));
    assert!(!put.is_done());
}

#[test]
fn the_wait_for_a_write_counts_against_the_timeout_of_a_read() {
    let queue = Queue::new();
    let called_at = queue.service.now();
    let _calls = (queue.put(), queue.service.get("/value"));
    let write = queue.send()[0];
    queue.pass(Duration::from_secs(6));
    queue.succeed(write);
    assert_eq!(sent_reads(&queue.service), [("/value".to_owned(), Some(called_at))]);
}

#[test]
fn a_stop_fails_the_reads_that_wait() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    let (create, get, list) = (service.create("/a", ""), service.get("/a"), service.list("/"));
    testbed.hosts.clear();
    for result in [create.wait().map(drop), get.wait().map(drop), list.wait().map(drop)] {
        assert!(matches!(result, Err(Error::Closed { submitted: false, .. })), "{result:?}");
    }
}

#[cfg(feature = "sim")]
#[test]
fn the_wait_for_a_blocked_host_counts_against_the_timeout_of_a_call() {
    let (mut testbed, _disks) = crate::driver::tests::failures::on_disks();
    let leader = testbed.leader();
    let service = service(&testbed, leader);
    let client = testbed.client(leader);
    let host = leader as usize - 1;
    // From here on, the leader's writes to its disk complete only when the test runs `disk`.
    let mut disk = testbed.hosts[host].as_mut().unwrap().simulated_writer().unwrap();
    let _hung = client.set(&Path::root(), "", None);
    testbed.until("a blocked node", |testbed| {
        testbed.hosts[host].as_ref()?.node().is_blocked().then_some(())
    });
    // Nobody else takes a turn, so the member has no quorum when its disk recovers.
    testbed.hosts = vec![testbed.hosts[host].take()];

    let called_at = client.now();
    let get = service.get("/value");
    let exists = client.exists(&Path::root(), Consistency::Linearizable);
    let set = client.set(&Path::root(), "", None);
    let timeout = *client.shared().request_timeout.lock();
    testbed.run(timeout / 2);
    assert!(!(get.is_done() || exists.is_done() || set.is_done()));
    let mut first_end = None;
    testbed.until("all have timed out", |_| {
        disk.work();
        disk.publish_results();
        let ended = [get.is_done(), exists.is_done(), set.is_done()];
        if ended.contains(&true) {
            first_end.get_or_insert(client.now());
        }
        (ended == [true; 3]).then_some(())
    });
    let one_step = Duration::from_millis(10);
    assert!(first_end.unwrap() - called_at >= timeout);
    assert!(client.now() - called_at <= client.call_timeout() + 2 * one_step, "{:?}", client.now());
}

#[test]
fn a_call_has_its_whole_timeout_after_a_pause_of_the_host() {
    let mut testbed = Testbed::new();
    let leader = testbed.leader();
    let service = service(&testbed, leader);
    testbed.wait(service.put("/value", "kept")).unwrap();
    *testbed.now.lock().unwrap() += 2 * LONG;
    assert_eq!(testbed.wait(service.get("/value")), Ok(Some("kept".into())));
}

/// A host takes only so many calls in one turn.
#[test]
fn a_pause_does_not_count_against_a_call_that_the_next_turn_leaves_queued() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    *testbed.now.lock().unwrap() += 2 * LONG;
    let client = service.client();
    let _flood: Vec<_> =
        (0..8_192).map(|_| client.exists(&Path::root(), Consistency::Local)).collect();
    testbed.wait(client.set(&Path::root(), "", None)).unwrap();
}

#[cfg(quorate_dev)]
#[test]
fn the_sleep_of_a_remote_client_does_not_count_against_its_next_call() {
    let mut remote = super::remote::RemoteClient::of(Testbed::new());
    let service = Service::new(remote.client.clone());
    remote.wait(service.put("/value", "kept")).unwrap();
    let called_at = remote.client.now() + Duration::from_secs(1);
    *remote.testbed.now.lock().unwrap() = called_at;
    // No member takes a turn, so the read is never answered.
    let _paused = std::mem::replace(&mut remote.testbed.hosts, vec![None, None, None]);
    remote.wait(service.get("/value")).unwrap_err();
    let timeout = *remote.client.shared().request_timeout.lock();
    assert!(remote.client.now() - called_at >= timeout);
}

//! Tests of the leases, queued writes and watches of a client that loses its connection.
//!
//! The client then resumes on another member. After a *rollback*, that member has an older state
//! than the client has seen, as after a restore from a backup. The second argument of `Watch::of`
//! is the number of events that the watch may deliver before its reader takes any.

use std::time::Duration;

use super::{RemoteClient, path};
use crate::{
    Path,
    base::op::{CreateMode, Filter, List},
    client::{Error, LeaseState, Watcher},
    core::{
        remote::ServerPayload,
        request::{Consistency, Detach, Watch, WatchEnd},
    },
    driver::tests::Testbed,
    service::Service,
};

impl RemoteClient {
    /// Breaks the connection, and lets no new one be made.
    pub(in crate::service::tests) fn go_offline(&mut self) {
        self.members.clear();
        self.disconnect();
    }

    pub(in crate::service::tests) fn go_online(&mut self) {
        self.members = vec![1, 2, 3];
    }
}

/// Takes the changes that a watcher has received, and returns the number of their events.
fn take_events(watcher: &mut Watcher) -> usize {
    let changes = std::iter::from_fn(|| watcher.next_timeout(Duration::ZERO));
    changes.map(|changes| changes.expect("it goes on").events.len()).sum()
}

#[test]
#[ignore = "slow"]
fn a_short_lease_of_a_long_session_outlives_a_silent_member() {
    // The silence begins at different points between two keep-alives.
    for phase_ms in [0, 600, 1_200, 1_600] {
        let mut out = RemoteClient::new();
        let session = out.session(60);
        let lease = out.wait(session.grant_lease(Duration::from_secs(5))).expect("there is room");
        out.run(Duration::from_millis(phase_ms));
        let silent_connection = out.lines;
        let end = out.now() + Duration::from_secs(7);
        while out.now() < end {
            // Only this connection is silent, until the client leaves it.
            out.is_black_hole =
                out.lines == silent_connection && out.host.link.reason_to_leave().is_none();
            out.step();
            assert!(matches!(lease.state(), LeaseState::Held { .. }), "phase {phase_ms}");
        }
        assert_eq!(out.lines, silent_connection + 1);
    }
}

#[test]
#[ignore = "slow"]
fn a_lease_is_renewed_as_soon_as_its_session_is_attached_again() {
    let mut out = RemoteClient::new();
    let session = out.session(60);
    let lease = out.wait(session.grant_lease(Duration::from_secs(6))).expect("there is room");
    let first_deadline = lease.until();
    out.go_offline();
    // A keep-alive is due every third of the TTL, so two become due in the outage. The next one, at
    // 6 s, would be too late.
    out.run(Duration::from_millis(4_500));
    out.go_online();
    out.run(Duration::from_millis(500));
    assert!(lease.until() > first_deadline);
}

/// The first writes time out during the outage, and the others are still awaited after it.
#[test]
#[ignore = "slow"]
fn requests_that_were_queued_in_an_outage_pass_the_limits_of_their_session_in_order() {
    // The first cluster allows a session 200 operations per second, in bursts of 10. The second has
    // the default limits, and gets more calls.
    let rate_limited = Testbed::configured(|config| config.session_rate(200, 10));
    for (testbed, per_second) in [(rate_limited, 20), (Testbed::new(), 250)] {
        let mut out = RemoteClient::of(testbed);
        let session = out.session(60);
        out.wait(session.create(&path("/n"), "", CreateMode::Persistent)).expect("a leader");
        out.go_offline();
        let mut calls = Vec::new();
        for _ in 0..12 {
            for _ in 0..per_second {
                // Each write succeeds only if exactly the earlier ones were applied before it.
                let version = calls.len().try_into().expect("small");
                let write = session.set(&path("/n"), "", Some(version));
                let read = session.exists(&path("/n"), Consistency::Local);
                calls.push((write, read));
            }
            out.run(Duration::from_secs(1));
        }
        out.go_online();
        let count = calls.len();
        // Only the calls of the last second are checked. The outage of 12 s has outlasted the
        // request timeout of the first ones.
        for (number, (write, read)) in calls.into_iter().enumerate().skip(count - per_second) {
            out.wait(write).expect("all earlier writes were applied");
            let stat = out.wait(read).expect("it is served").expect("it exists");
            assert!(stat.version as usize > number, "the read has overtaken its write");
        }
        assert_eq!(session.over(), None);
    }
}

#[test]
#[ignore = "slow"]
fn a_watch_goes_on_after_any_number_of_progress_notifications() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    let from = out.wait(client.create(&path("/a"), "", CreateMode::Persistent)).expect("a leader");
    let watch = Watch { from: Some(from.zxid), ..Watch::of(Filter::Node(path("/a")), 10_000) };
    let mut watcher = out.wait(client.watch_with(watch)).expect("there is room");
    // Each notification costs one credit. These are more than the 1,024 that a member gets at first
    // for a watch that starts in the past.
    for _ in 0..1_100 {
        watcher.ask_progress();
        out.until("progress", |_| watcher.next_timeout(Duration::ZERO)).expect("it goes on");
    }
    out.wait(client.set(&path("/a"), "1", None)).expect("a leader");
    assert_eq!(take_events(&mut watcher), 1);
}

#[test]
#[ignore = "slow"]
fn no_response_overtakes_a_watch_that_has_room_in_its_buffer() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    out.wait(client.create(&path("/a"), "", CreateMode::Persistent)).expect("a leader");
    let watch = Watch::of(Filter::Node(path("/a")), 10_000);
    let mut watcher = out.wait(client.watch_with(watch)).expect("there is room");
    // The second round runs on the next member, after the watch has resumed there.
    for _ in 0..2 {
        let mut writes: Vec<_> = (0..3_000).map(|_| client.set(&path("/a"), "", None)).collect();
        out.wait(writes.pop().expect("there are some")).expect("a leader");
        assert_eq!(take_events(&mut watcher), 3_000);
        out.disconnect();
        out.run(Duration::from_secs(1));
    }
}

#[test]
#[ignore = "slow"]
fn no_read_overtakes_the_watch_of_a_session_after_a_move() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    let session = out.session(60);
    let mut watcher = out.wait(session.watch(Filter::Node(path("/a")), None)).expect("it lives");
    out.go_offline();
    let write = out.testbed.client(1).create(&path("/a"), "", CreateMode::Persistent);
    out.wait(write).expect("a leader");
    let read = client.exists(&path("/a"), Consistency::Local);
    out.run(Duration::from_millis(100));
    out.told.clear();
    out.go_online();
    assert!(out.wait(read).expect("it is served").is_some());
    assert_eq!(take_events(&mut watcher), 1);
    let told = |is_wanted: fn(&ServerPayload) -> bool| {
        out.told.iter().position(|message| is_wanted(&message.what)).expect("it was sent")
    };
    let events = told(|what| matches!(what, ServerPayload::Events { .. }));
    assert!(events < told(|what| matches!(what, ServerPayload::Reply { .. })));
}

#[test]
#[ignore = "slow"]
fn a_rollback_ends_sessions_and_watches_and_reloads_followers() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    let service = Service::new(client.clone());
    let session = out.session(60);
    let lock = out.lock(&session);
    for name in ["/a", "/b", "/c", "/d"] {
        out.wait(client.create(&path(name), "1", CreateMode::Persistent)).expect("a leader");
    }
    let mut following = service.follow("/a");
    let followed = out.until("the value", |_| following.try_take()).expect("it is loaded");
    let watches = [
        client.watch(Filter::Node(path("/a")), None),
        session.watch(Filter::Node(path("/a")), None),
    ];
    let watchers = watches.map(|watch| out.wait(watch).expect("there is room"));
    out.run(Duration::from_millis(200));

    // Each testbed has the same beginning, so a new one is a copy from before all of the above.
    // `board` is the network between its hosts.
    out.disconnect();
    let copy = Testbed::new();
    out.testbed.hosts = copy.hosts;
    out.testbed.board = copy.board;

    let root = out.wait(client.list(List::of(Path::root()), Consistency::Local));
    assert_eq!(root.expect("the client goes on").children, []);
    assert_eq!(followed.get(), None);
    assert_eq!(session.over(), Some(Detach::RolledBack));
    assert!(!super::held(lock.state()));
    let ended = Error::WatchEnded(WatchEnd::RolledBack);
    for mut watcher in watchers {
        assert_eq!(watcher.next_timeout(Duration::ZERO).and_then(Result::err), Some(ended.clone()));
    }
    // The client can still open a new session.
    out.session(60);
}

#[test]
#[ignore = "slow"]
fn a_registration_returns_after_a_rollback_that_gives_its_session_the_same_id() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    let service = Service::new(client.clone());
    let mut registering = service.register("/workers", "one");
    let _registration = out.until("it", |_| registering.try_take()).expect("a leader");
    let workers = || client.list(List::of(path("/workers")), Consistency::Linearizable);
    let before = out.wait(workers()).expect("it is registered").children;
    out.disconnect();
    // A new testbed is a copy from before the registration, and issues the same ids again.
    let copy = Testbed::new();
    out.testbed.hosts = copy.hosts;
    out.testbed.board = copy.board;
    out.run(Duration::from_secs(3));
    assert_eq!(out.wait(workers()).expect("it is registered again").children, before);
}

#[test]
#[ignore = "slow"]
fn a_session_with_a_hundred_leases_stays_with_its_member() {
    let mut out = RemoteClient::new();
    let session = out.session(10);
    let grants: Vec<_> = (0..100).map(|_| session.grant_lease(Duration::from_secs(6))).collect();
    let leases: Vec<_> = grants.into_iter().map(|grant| out.wait(grant).expect("room")).collect();
    let connections = out.lines;
    out.run(Duration::from_secs(8));
    assert_eq!(out.lines, connections);
    assert!(leases.iter().all(|lease| matches!(lease.state(), LeaseState::Held { .. })));
}

#[test]
#[ignore = "slow"]
fn a_watch_that_cannot_keep_up_does_not_hold_requests_back_after_a_move() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    out.wait(client.create(&path("/a"), "", CreateMode::Persistent)).expect("a leader");
    let watch = Watch::of(Filter::Node(path("/a")), 8);
    let mut watcher = out.wait(client.watch_with(watch)).expect("there is room");
    let writer = out.testbed.client(1);
    out.go_offline();
    let mut writes: Vec<_> = (0..500).map(|_| writer.set(&path("/a"), "", None)).collect();
    out.wait(writes.pop().expect("there are some")).expect("a leader");
    let read = client.exists(&path("/a"), Consistency::Local);
    out.go_online();
    let mut events = 0;
    out.until("the response", |_| {
        events += take_events(&mut watcher);
        read.is_done().then_some(())
    });
    // The watch may deliver its first 8 events, but the read must not wait for all 500. The bound
    // of 100 is merely generous.
    assert!((8..100).contains(&events), "{events} events came first");
}

#[test]
#[ignore = "slow"]
fn a_member_announces_the_addresses_of_the_current_members_when_they_change() {
    let mut out = RemoteClient::new();
    out.run(Duration::from_millis(100));
    let queue = std::sync::Arc::clone(&out.line.as_ref().expect("connected").remote_queue);
    let announced = |out: &mut RemoteClient| {
        out.told.clear();
        out.run(Duration::from_secs(3));
        let states = out.told.iter().filter_map(|message| match &message.what {
            ServerPayload::State(state) => Some((state.addresses.join(" "), state.voters)),
            _ => None,
        });
        states.collect::<Vec<_>>()
    };
    // Member 1 has no known address, and 4 is not in the cluster yet. Each announcement has the
    // addresses, and the number of those that belong to voters.
    *queue.addresses.lock() = [2, 3, 4].map(|n| (super::id(n), format!("host-{n}"))).into();
    assert_eq!(announced(&mut out), [("host-2 host-3".to_owned(), 2)]);
    assert_eq!(announced(&mut out), []);

    let admin = out.testbed.client(1);
    let _added = admin.add_learner(super::id(4));
    assert_eq!(announced(&mut out), [("host-2 host-3 host-4".to_owned(), 2)]);
    let _removed = admin.remove(super::id(4));
    assert_eq!(announced(&mut out), [("host-2 host-3".to_owned(), 2)]);
    assert_eq!(out.lines, 1, "the client stays");
}

#[test]
#[ignore = "slow"]
fn a_quiet_watch_survives_writes_elsewhere_and_the_orderly_stop_of_its_member() {
    let short_history = |config: crate::base::config::ConfigBuilder| {
        config.limits(crate::base::config::Limits {
            history_count_max: 10,
            ..crate::base::config::Limits::default()
        })
    };
    let mut out = RemoteClient::of(Testbed::configured(short_history));
    let mut watcher = out.wait(out.client.watch(Filter::Node(path("/quiet")), None)).unwrap();
    let member = out.line.as_ref().unwrap().member;
    // The writer uses another member, because the watcher's member will stop.
    let writer = Service::new(out.testbed.client(member % 3 + 1));
    // These are three times as many changes as the history keeps.
    for _ in 0..30 {
        out.wait(writer.put("/elsewhere", "")).unwrap();
    }
    let host = member as usize - 1;
    // `prepare_to_stop` returns `true` until the member has sent its clients away.
    out.until("it may stop", |out| {
        (!out.testbed.hosts[host].as_mut()?.prepare_to_stop()).then_some(())
    });
    out.testbed.hosts[host] = None;
    out.wait(writer.put("/quiet", "")).unwrap();
    let changes = out.until("an event", |_| watcher.next_timeout(Duration::ZERO));
    assert_eq!(changes.unwrap().events[0].path, path("/quiet"));
}

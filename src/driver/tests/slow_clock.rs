//! A host whose caller supplies a time that falls behind the machine's clock.
//!
//! The handles measure their leases on the machine's clock, which `Client::now` reads.

#![expect(clippy::disallowed_methods, reason = "the machine's clock must really advance")]

use std::thread;

use testkit::log::LogCapture;

use super::*;
use crate::{
    base::config::Limits,
    client::{Completion, LeaseState},
    storage::store::MemoryStore,
};

const TICK: Duration = Duration::from_millis(10);
const TTL: Duration = Duration::from_secs(1);

/// A sole voter, whose caller counts one tick for each turn, however long that takes. A sleep of
/// the test between two turns is thus like the suspend of a laptop.
struct Laptop {
    host: Host,
    /// The caller's clock.
    mono: Duration,
    log: LogCapture,
}

impl Laptop {
    fn new() -> Self {
        let log = LogCapture::default();
        let config = Config::founding(ClusterId::named("laptop"), id(1), [id(1)])
            .found_at_once(true)
            .tick_interval(TICK)
            .renewal_interval(10 * TICK)
            .limits(Limits { session_ttl_min: TTL, ..Limits::default() })
            .logger(log.logger());
        let host = Host::builder(config.build().expect("valid")).open(MemoryStore::new());
        // The caller's clock may have any origin.
        Self { host: host.expect("it opens"), mono: Duration::from_secs(1_000), log }
    }

    fn turn(&mut self) {
        thread::sleep(TICK);
        self.mono += TICK;
        let turn = self.host.turn(Now { mono: self.mono, wall_ms: 7 });
        assert!(turn.next_tick <= self.mono + TICK, "it must be on the caller's clock");
    }

    fn until<T>(&mut self, mut done: impl FnMut() -> Option<T>) -> T {
        let result = (0..3_000).find_map(|_| {
            self.turn();
            done()
        });
        result.expect("it happens within 30 s")
    }

    fn wait<T>(&mut self, mut completion: Completion<T>) -> T {
        self.until(|| completion.try_take()).expect("a sole voter has a quorum")
    }
}

#[test]
fn lost_time_counts_against_earlier_leases_and_not_against_later_ones() {
    let mut laptop = Laptop::new();
    let client = laptop.host.client();
    let session = laptop.wait(client.open_session(TTL));
    // This request is made before the suspend, and answered after it.
    let straddling = session.grant_lease(TTL);
    laptop.turn();
    let suspended_at = client.now();
    thread::sleep(TTL + TTL / 5);
    assert_eq!(session.state(), LeaseState::Suspended);
    let lease = laptop.wait(straddling);
    assert!(lease.until() <= suspended_at + TTL && lease.state() == LeaseState::Suspended);
    assert!(laptop.log.text().contains("has fallen behind"), "{}", laptop.log.text());

    // The cluster's clock stood still too, so later keep-alives renew both.
    laptop.until(|| matches!(lease.state(), LeaseState::Held { .. }).then_some(()));
    assert!(lease.until() <= client.now() + TTL);
    let later = laptop.wait(client.open_session(TTL));
    let mut locking = later.lock(&path("/lock"));
    let _guard = laptop.until(|| locking.try_take()).expect("it is free");
    assert_eq!(laptop.log.text().matches("has fallen behind").count(), 1);
}

/// A leader whose time ran fast would expire leases early.
#[test]
fn stale_readings_do_not_make_the_time_run_fast() {
    let mut laptop = Laptop::new();
    let client = laptop.host.client();
    let hour = Duration::from_secs(3_600);
    // `Host::now` reads the machine's clock, so each round passes a reading of about two hours, and
    // then an older one. The host's time must stay at about two hours. If the host counted each
    // jump after such a step back as new time, it would gain an hour in each round.
    for _ in 0..10 {
        let now = Now { mono: laptop.host.now().mono + 2 * hour, wall_ms: 7 };
        laptop.host.turn(now);
        laptop.host.turn(Now { mono: now.mono - hour, ..now });
    }
    assert!(client.now() < 3 * hour && laptop.host.next_due() <= client.now() + TICK);
}

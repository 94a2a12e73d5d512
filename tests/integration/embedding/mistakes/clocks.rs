//! Hosts whose time differs from the machine's clock.
//!
//! These run in real time: a host compares the time that its loop passes to `turn` with the
//! machine's clock. A fast clock expires leases early, which can give a lock two holders.

use std::{thread::sleep, time::Duration};

use quorate::{Host, Now, store::MemoryStore};
use testkit::{log::LogCapture, wait};

use super::{TICK, config};

fn open(log: &LogCapture) -> Host {
    let config = config(0, 1).found_at_once(true).logger(log.logger()).build().unwrap();
    Host::builder(config).open(MemoryStore::new()).unwrap()
}

/// Mistake: passes a time that runs fast
#[test]
fn a_fast_clock_is_reported() {
    let log = LogCapture::default();
    let mut host = open(&log);
    let probes = host.probes();
    // `lead` is the time by which the loop's clock is ahead. A constant offset is no mistake.
    let mut lead = Duration::from_secs(3_600);
    let mut turn = |host: &mut Host, gain| {
        lead += gain;
        let now = host.now();
        host.turn(Now { mono: now.mono + lead, ..now });
    };
    turn(&mut host, Duration::ZERO);
    // One jump is no mistake: the loop may have read the time for its first turn long before that
    // turn.
    turn(&mut host, Duration::from_secs(5));
    assert_eq!(host.node().status().mistakes, []);

    // Each turn gains a whole tick on the machine's clock.
    wait::until("the health names the clock", || {
        turn(&mut host, TICK);
        probes.health().warnings.iter().any(|warning| warning.contains("two holders"))
    });
    assert_eq!(format!("{:?}", host.node().status().mistakes), "[FastClock]");
    assert_eq!(log.text().matches("runs faster").count(), 1);
}

#[test]
fn a_slow_first_frame_is_no_fast_clock() {
    let log = LogCapture::default();
    let mut host = open(&log);
    // The loop reads the time once per frame, and turns several times with that reading.
    for frame_ms in [1_500, 16, 16] {
        let now = host.now();
        sleep(Duration::from_millis(frame_ms));
        for _ in 0..3 {
            host.turn(now);
        }
    }
    assert_eq!(host.node().status().mistakes, []);
}

/// Mistake: passes a time that never advances
/// Mistake: passes a time that runs slow
#[test]
fn a_host_follows_the_machine_if_its_time_falls_behind() {
    for step in [Duration::ZERO, Duration::from_micros(1)] {
        let log = LogCapture::default();
        let mut host = open(&log);
        let mut now = host.now();
        // The loop's time all but stands still, so only the machine's clock can make the host tick.
        wait::until("the host leads and warns", || {
            now.mono += step;
            host.turn(now);
            host.node().is_leader() && log.text().contains("has fallen behind")
        });
    }
}

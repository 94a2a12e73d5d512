//! Ticks and turns at the wrong times.
//!
//! A node counts its timeouts in ticks of 50 ms. It ignores ticks that come too early, but does not
//! make up for missing ones.

use std::time::Duration;

use quorate::{
    Now,
    node::{Output, Request},
    tree::Identities,
};

use super::{
    TICK,
    hosts::Hosts,
    nodes::{Nodes, put},
};

/// Mistake: ticks or turns on every pass
#[test]
fn ticks_on_every_pass_shorten_no_timeout() {
    let time_until_ready = |pass| {
        let mut nodes = Nodes::new(3);
        while !nodes.are_ready() {
            assert!(nodes.now < Duration::from_secs(20), "no leader with a pass of {pass:?}");
            nodes.pass(pass);
        }
        assert_eq!(nodes.node(0).status().mistakes, []);
        nodes.now
    };
    // The founders first listen for an existing cluster, for 3 s.
    for pass in [1, 16, 50].map(Duration::from_millis) {
        assert!(time_until_ready(pass) >= Duration::from_secs(3), "with a pass of {pass:?}");
    }
}

#[test]
fn a_timer_with_jitter_loses_no_tick() {
    // Counts the passes, of alternating lengths, until a write that reaches no peer times out.
    let ticks_until_timeout = |passes: [Duration; 2]| {
        let mut nodes = Nodes::ready(3);
        nodes.route = |_| None;
        let request = Request::Txn { identities: Identities::none(), txn: put("/a") };
        nodes.node(0).submit(request).unwrap();
        (0..1_000).find(|tick| {
            nodes.pass(passes[tick % 2]);
            nodes.members[0].outputs.iter().any(|output| matches!(output, Output::Reply { .. }))
        })
    };
    let steady = ticks_until_timeout([TICK, TICK]).unwrap();
    let jitter = TICK * 9 / 10;
    let short = TICK.saturating_sub(jitter);
    assert_eq!(ticks_until_timeout([TICK + jitter, short]), Some(steady));
    assert_eq!(ticks_until_timeout([short, TICK + jitter]), Some(steady));
}

#[test]
fn a_clock_that_is_set_back_does_not_stop_the_ticks() {
    let mut nodes = Nodes::new(1);
    nodes.now = Duration::from_secs(3_600);
    nodes.run(3);
    nodes.now = Duration::ZERO;
    nodes.run_until(Nodes::are_ready);
}

/// Mistake: passes a time that never advances
#[test]
fn a_time_that_never_advances_is_reported_and_its_ticks_count() {
    let mut nodes = Nodes::new(1);
    // A time that has never advanced is reported after one election timeout. The 200 ticks also
    // outlast the founder's listening period and its election.
    for _ in 0..200 {
        nodes.drain(0);
        nodes.node(0).tick(Now { mono: TICK, wall_ms: 0 }).unwrap();
    }
    assert!(nodes.node(0).is_leader());
    assert_eq!(format!("{:?}", nodes.node(0).status().mistakes), "[FrozenClock]");
    assert_eq!(nodes.log.text().matches("does not advance").count(), 1);
}

/// Mistake: passes a time that never advances
#[test]
fn a_time_that_stops_is_reported() {
    let mut nodes = Nodes::ready(1);
    // A clock counts as stopped after 1,000 ticks with the same time.
    for _ in 0..990 {
        nodes.pass(Duration::ZERO);
    }
    assert_eq!(nodes.node(0).status().mistakes, []);
    for _ in 0..2_000 {
        nodes.pass(Duration::ZERO);
    }
    assert_eq!(format!("{:?}", nodes.node(0).status().mistakes), "[FrozenClock]");
    assert_eq!(nodes.log.text().matches("does not advance").count(), 1);
}

#[test]
fn a_time_that_advances_again_is_no_longer_reported() {
    let mut nodes = Nodes::ready(1);
    // A busy loop reads the time once for a long frame.
    for _ in 0..2_000 {
        nodes.pass(Duration::ZERO);
    }
    nodes.pass(TICK);
    assert_eq!(nodes.node(0).status().mistakes, []);
}

#[test]
fn a_lease_expires_in_time_if_the_frames_do_not_divide_the_tick_interval() {
    let ttl = Duration::from_secs(10);
    let mut nodes = Nodes::ready(1);
    nodes.open_session(0, ttl);
    let opened_at = nodes.now;
    while nodes.node(0).status().sessions > 0 {
        assert!(nodes.now < opened_at + ttl * 11 / 10, "it expires late");
        // The loop of a game at 25 frames per second.
        nodes.pass(Duration::from_millis(40));
    }
    // It must not expire early either. The two ticks of tolerance are needed because `opened_at` is
    // read only after the response has arrived, when the TTL is already running.
    assert!(nodes.now + 2 * TICK >= opened_at + ttl);
}

/// Mistake: ticks or turns on every pass
#[test]
fn turns_on_every_pass_shorten_no_timeout() {
    let mut hosts = Hosts::new(1);
    // A founder first listens for an existing cluster, for at least 3 s.
    while hosts.clock.now() < Duration::from_millis(2_900) {
        hosts.pass(Duration::from_millis(1));
        assert!(!hosts.hosts[0].node().is_leader());
    }
    hosts.run_until(Hosts::are_ready);
}

/// Mistake: ticks or turns too rarely
#[test]
fn rare_ticks_make_leases_expire_late() {
    let ttl = Duration::from_secs(2);
    let mut nodes = Nodes::ready(1);
    nodes.open_session(0, ttl);
    let opened_at = nodes.now;
    while nodes.node(0).status().sessions > 0 {
        assert!(nodes.now < opened_at + 20 * ttl, "it never expires");
        // With a tenth of the ticks, the lease lasts about ten times as long.
        nodes.pass(10 * TICK);
    }
    assert!(nodes.now > opened_at + 9 * ttl);
}

/// Mistake: ticks or turns too rarely
#[test]
fn a_host_that_is_not_turned_is_not_alive() {
    let mut hosts = Hosts::new(1);
    hosts.run_until(Hosts::are_ready);
    // A liveness probe gives the host one second to respond, which needs a turn.
    hosts.sleep(Duration::from_secs(2));
    assert!(hosts.health(0).alive.is_err());
    hosts.pass(TICK);
    assert_eq!(hosts.health(0).alive, Ok(()));
}

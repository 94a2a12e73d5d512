//! Tests of dialing several addresses.

#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_types, reason = "a listener that does not accept")]

use std::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use testkit::wait::{DEADLINE, NEVER};

use super::*;
use crate::sys::net::{EventLoop, NextTurn, Service};

/// A service of the event loop that steps a dial on a clock that moves only by the stagger. It
/// reports the address that has connected, and the time.
struct Dial {
    connecting: Connecting,
    registration: Registration,
    now: Duration,
    results: mpsc::Sender<(Option<SocketAddr>, Duration)>,
}

impl Service for Dial {
    fn notice(&mut self, number: usize, event: &Event) {
        self.connecting.notice(SocketNumber::new(number), event);
    }

    fn turn(&mut self) -> NextTurn {
        // `NEVER` is the timeout of each attempt, so that none fails.
        match self.connecting.step(NEVER, &self.registration, self.now).unwrap() {
            Progress::Connected(_, address) => {
                self.results.send((address, self.now)).unwrap();
                NextTurn::Over
            }
            // The next attempt is due at `at`, so the clock jumps there.
            Progress::Waiting(at) if at <= self.now + STAGGER_BEFORE_FAILED => {
                self.now = at;
                NextTurn::Again
            }
            // All attempts have started, and `at` is their timeout. Wait for a socket instead.
            Progress::Waiting(_) => NextTurn::Within(Duration::MAX),
        }
    }
}

/// Dials two silent addresses and an open one, and returns the time at which the open one has
/// connected.
fn time_past_two_silent_addresses(has_open_one_failed: bool) -> Duration {
    // With a full backlog, the kernel does not answer.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    rustix::net::listen(&silent, 0).unwrap();
    let _backlog = TcpStream::connect(silent.local_addr().unwrap()).unwrap();
    let open = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [&silent, &silent, &open].map(|listener| listener.local_addr().unwrap());
    let mut failed = FailedAddresses::default();
    if has_open_one_failed {
        failed.insert(addresses[2]);
    }

    let (results, connected) = mpsc::channel();
    let (_, thread) = EventLoop::spawn("dial".into(), |registration| {
        // The 1 identifies the dial's sockets to the event loop, and is arbitrary.
        let connecting = Connecting::to_sockets(addresses.to_vec(), 1).avoiding(failed);
        Ok(Box::new(Dial { connecting, registration, now: Duration::ZERO, results }))
    })
    .unwrap();
    let (address, time) = connected.recv_timeout(DEADLINE).unwrap();
    assert_eq!(address, Some(addresses[2]));
    thread.join().unwrap();
    time
}

#[test]
fn each_silent_address_delays_a_dial_only_by_the_stagger() {
    assert_eq!(time_past_two_silent_addresses(false), 2 * STAGGER);
}

/// An address that seems silent may just be far away, so it gets more time before one that has
/// failed is tried.
#[test]
fn an_address_that_has_failed_does_not_overtake_a_distant_one() {
    assert_eq!(time_past_two_silent_addresses(true), STAGGER + STAGGER_BEFORE_FAILED);
}

#[test]
fn addresses_that_keep_failing_take_turns() {
    let addresses = Vec::from_iter((1..=20).map(|port| SocketAddr::from(([127, 0, 0, 1], port))));
    let mut failed = FailedAddresses::default();
    for expected in addresses.iter().chain(&addresses) {
        assert_eq!(failed.move_last(&addresses)[0], *expected);
        failed.insert(*expected);
    }
    // An address that is no longer recorded as failed comes before all others.
    failed.remove(addresses[7]);
    assert_eq!(failed.move_last(&addresses)[0], addresses[7]);
}

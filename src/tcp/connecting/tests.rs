//! Tests of dialing several addresses.

#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_types, reason = "a listener that does not accept")]

use std::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use testkit::wait::{DEADLINE, NEVER};

use super::*;
use crate::net::{EventLoop, NextTurn, Service};

/// Steps a dial on a clock that moves only by the stagger, and reports where it connects.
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
        match self.connecting.step(NEVER, &self.registration, self.now).unwrap() {
            Progress::Connected(_, address) => {
                self.results.send((address, self.now)).unwrap();
                NextTurn::Over
            }
            Progress::Waiting(at) if at <= self.now + STAGGER => {
                self.now = at;
                NextTurn::Again
            }
            Progress::Waiting(_) => NextTurn::Within(Duration::MAX),
        }
    }
}

#[test]
fn each_silent_address_delays_a_dial_only_by_the_stagger() {
    // With a full backlog, the kernel does not answer.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    rustix::net::listen(&silent, 0).unwrap();
    let _backlog = TcpStream::connect(silent.local_addr().unwrap()).unwrap();
    let open = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [&silent, &silent, &open].map(|listener| listener.local_addr().unwrap());

    let (results, connected) = mpsc::channel();
    let (_, thread) = EventLoop::spawn("dial".into(), |registration| {
        let connecting = Connecting::to_sockets(addresses.to_vec(), 1);
        Ok(Box::new(Dial { connecting, registration, now: Duration::ZERO, results }))
    })
    .unwrap();
    assert_eq!(connected.recv_timeout(DEADLINE), Ok((Some(addresses[2]), 2 * STAGGER)));
    thread.join().unwrap();
}

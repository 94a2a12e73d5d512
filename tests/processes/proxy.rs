//! TCP proxies between members, one per direction, which can cut or delay the traffic.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    thread,
    time::Duration,
};

/// The state of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wire {
    Open,
    /// Data is held back, and delivered later.
    Held,
    /// Connections are closed, and new ones are dropped as soon as they are accepted.
    Cut,
}

/// The link from one member to another.
pub(crate) struct Link {
    /// The address to which the sender connects.
    pub(crate) address: String,
    /// The current `Wire`, as its number.
    wire: Arc<AtomicU8>,
}

impl Link {
    /// Starts an open proxy on a free loopback port, which forwards to `target`.
    pub(crate) fn to(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let wire = Arc::new(AtomicU8::new(Wire::Open as u8));
        let (state, target) = (wire.clone(), target.to_owned());
        thread::spawn(move || {
            for dialed in listener.incoming().map_while(Result::ok) {
                if is(&state, Wire::Cut) {
                    continue;
                }
                // If the receiver is down, the sender's connection is closed too.
                if let Ok(target) = TcpStream::connect(&target) {
                    join(&dialed, &target, &state);
                }
            }
        });
        Self { address, wire }
    }

    pub(crate) fn set(&self, wire: Wire) {
        self.wire.store(wire as u8, Ordering::SeqCst);
    }
}

fn is(state: &AtomicU8, wire: Wire) -> bool {
    state.load(Ordering::SeqCst) == wire as u8
}

/// Forwards data in both directions. Responses on a connection use the same link as its requests.
fn join(one: &TcpStream, other: &TcpStream, state: &Arc<AtomicU8>) {
    for (from, to) in [(one, other), (other, one)] {
        let (Ok(from), Ok(to)) = (from.try_clone(), to.try_clone()) else {
            return;
        };
        let state = Arc::clone(state);
        thread::spawn(move || carry(from, to, &state));
    }
}

/// Copies bytes in one direction until a side closes or the link is cut.
fn carry(mut from: TcpStream, mut to: TcpStream, state: &AtomicU8) {
    let mut bytes = vec![0; 64 << 10];
    let _ = from.set_read_timeout(Some(POLL_INTERVAL));
    let _ = to.set_nodelay(true);
    while !is(state, Wire::Cut) {
        if is(state, Wire::Held) {
            thread::sleep(POLL_INTERVAL);
            continue;
        }
        let length = match from.read(&mut bytes) {
            Ok(0) => break,
            Ok(length) => length,
            Err(it) if [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&it.kind()) => {
                continue;
            }
            Err(_) => break,
        };
        // Also hold back data that was read just before the state changed.
        while is(state, Wire::Held) {
            thread::sleep(POLL_INTERVAL);
        }
        if is(state, Wire::Cut) || to.write_all(&bytes[..length]).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}

/// The longest time that an idle or held connection takes to notice a new state.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

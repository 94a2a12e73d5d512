//! The limit on HTTP connections. At the limit, the oldest connection is ended, so that idle
//! connections cannot lock out an orchestrator's health probe.

use std::{
    collections::VecDeque,
    net::{Shutdown, TcpStream},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::platform::{net::Connection, process::file_limit};

/// The open connections, oldest first.
#[derive(Default)]
pub(super) struct Slots {
    open: Mutex<VecDeque<Entry>>,
    /// Signalled when a connection ends.
    freed: Condvar,
}

struct Entry {
    connection: Arc<Connection>,
    accepted_at: Instant,
}

/// A connection that counts towards the limit until it is dropped.
pub(super) struct Slot {
    pub(super) connection: Arc<Connection>,
    slots: Arc<Slots>,
}

impl Slots {
    /// Waits until there is room for `stream`, and ends the oldest connection if that takes long.
    pub(super) fn admit(self: &Arc<Self>, stream: TcpStream) -> Slot {
        // ZooKeeper clients may use three quarters of the process's descriptors, and the store
        // needs some of the rest, so these connections get only a small share.
        let max =
            (file_limit() / DESCRIPTORS_PER_CONNECTION).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        let mut open = self.lock();
        // Whether an earlier turn of the loop has already waited `RESPONSE_TIME` for a free slot.
        let mut has_had_response_time = false;
        while open.len() >= max {
            let Some(oldest) = open.front() else { break };
            let mut pause = GRACE.saturating_sub(oldest.accepted_at.elapsed());
            if pause.is_zero() {
                // The oldest connection has had its grace. Its reads end, but a request that has
                // already arrived is still answered.
                oldest.connection.end_input();
                // No slot was freed in time, so the oldest connection's client does not read its
                // response. End the write too.
                if has_had_response_time {
                    let _ = oldest.connection.socket.shutdown(Shutdown::Both);
                }
                has_had_response_time = true;
                pause = RESPONSE_TIME;
            }
            let waited = self.freed.wait_timeout_while(open, pause, |open| open.len() >= max);
            open = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let connection = Arc::new(Connection::new(stream));
        open.push_back(Entry { connection: Arc::clone(&connection), accepted_at: Instant::now() });
        Slot { connection, slots: Arc::clone(self) }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.lock().retain(|entry| !Arc::ptr_eq(&entry.connection, &self.connection));
        self.slots.freed.notify_all();
    }
}

/// One connection is allowed for this many descriptors in the process's limit.
const DESCRIPTORS_PER_CONNECTION: usize = 64;
/// Enough for the probes and a scrape at the same time.
const CONNECTIONS_MIN: usize = 4;
/// Each connection has a thread.
const CONNECTIONS_MAX: usize = 64;
/// The time for which a new connection is not ended. Its request usually arrives at once.
const GRACE: Duration = Duration::from_millis(10);
/// The time that the oldest connection has to send its response.
const RESPONSE_TIME: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, thread};

    use testkit::wait::{self, NEVER};

    use super::*;

    #[test]
    fn idle_connections_give_way_before_their_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let slots = Arc::new(Slots::default());
        let connect = move |_| {
            let idle = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let slot = slots.admit(listener.accept().unwrap().0);
            thread::spawn(move || {
                // The deadline is out of the test's reach, so only `admit` can end this read.
                let _ = slot.connection.read(&mut [0], Instant::now() + NEVER);
                drop(slot);
            });
            assert!(slots.lock().len() <= CONNECTIONS_MAX);
            idle
        };
        // The clients send nothing and stay open, and there are more of them than slots.
        wait::until_returns("all are admitted", || {
            (0..CONNECTIONS_MAX + 4).map(connect).collect::<Vec<_>>()
        });
    }
}

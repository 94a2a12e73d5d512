//! Name resolution, and staggered connection attempts to the addresses of a name (RFC 8305).
//!
//! A dial to one `host:port` consists of one *attempt* for each socket address of that name. The
//! next attempt starts after [`STAGGER`], or as soon as one fails, while the earlier ones stay
//! open. With `Streams`, the application dials instead, and there is a single attempt without an
//! address.

use std::{
    collections::VecDeque,
    io, mem,
    net::{SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use mio::event::Event;

use super::{dialing::DialFault, options::TcpOptions};
use crate::{
    core::remote::STAGGER,
    sys::net::{BlockingTask, Registration, Stream},
};

/// A DNS lookup in progress.
pub(super) type Lookup = BlockingTask<io::Result<Vec<SocketAddr>>>;

/// The attempts of one dial. The first that connects wins.
#[derive(Debug)]
pub(super) struct Connecting {
    /// Identifies the dial to the event loop. The numbers of its sockets are derived from it.
    dial: usize,
    /// The lookup of the name, until it has completed.
    lookup: Option<Lookup>,
    /// The addresses that have no attempt yet, in the order in which they get one.
    untried: VecDeque<SocketAddr>,
    /// The addresses that this dial tries last.
    failed: FailedAddresses,
    /// The attempts in the order of their starts, including those that have failed.
    attempts: Vec<ConnectAttempt>,
    /// The time from which the next address is tried beside the open attempts.
    next_attempt_at: Duration,
    /// The error of the last attempt that has failed.
    fault: DialFault,
}

/// An attempt to connect to one socket address.
#[derive(Debug)]
struct ConnectAttempt {
    /// `None` for a stream of the application.
    address: Option<SocketAddr>,
    /// `None` once the attempt has failed.
    stream: Option<Stream>,
    /// The time at which the attempt times out.
    until: Duration,
}

/// The socket addresses at which earlier dials have failed, beginning with the oldest failure.
///
/// They are tried last. The kernel of a frozen process still accepts connections, and so does a
/// member that cannot serve. If either is at the first address of a name, it would otherwise win
/// every dial.
#[derive(Clone, Debug, Default)]
pub(super) struct FailedAddresses(VecDeque<SocketAddr>);

/// The state of a dial that has not failed.
pub(super) enum Progress {
    /// The next step is due at this time, or earlier if there is an event.
    Waiting(Duration),
    Connected(Stream, Option<SocketAddr>),
}

/// The parts of the number under which a socket is registered with the event loop. Each dial has
/// [`ADDRESSES_MAX`] consecutive numbers, one for each attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct SocketNumber {
    pub(super) dial: usize,
    attempt: usize,
}

impl Connecting {
    /// Starts a dial to `address`. A host name is resolved for each dial.
    pub(super) fn to(
        address: &str,
        dial: usize,
        options: &TcpOptions,
        registration: &Registration,
    ) -> Result<Self, DialFault> {
        let mut connecting = Self::to_sockets(Vec::new(), dial);
        if let Some(streams) = &options.streams {
            let mut stream = streams.dial(address)?;
            stream.register(registration, SocketNumber::first_of(dial))?;
            // This is one end of a local pair of sockets, and is connected at once. The handshake's
            // timeout covers the application's dial to the peer.
            let attempt =
                ConnectAttempt { address: None, stream: Some(stream), until: Duration::MAX };
            connecting.attempts.push(attempt);
        } else if let Ok(address) = address.parse() {
            connecting.untried.push_back(address);
        } else {
            connecting.lookup = Some(look_up(address, registration)?);
        }
        Ok(connecting)
    }

    /// Makes the dial try these addresses of its name last, and give the others more time.
    pub(super) fn avoiding(self, failed: FailedAddresses) -> Self {
        Self { failed, ..self }
    }

    /// Starts a dial to addresses that are already resolved.
    pub(super) fn to_sockets(addresses: Vec<SocketAddr>, dial: usize) -> Self {
        Self {
            dial,
            lookup: None,
            untried: addresses.into_iter().take(ADDRESSES_MAX).collect(),
            failed: FailedAddresses::default(),
            attempts: Vec::new(),
            next_attempt_at: Duration::ZERO,
            fault: DialFault::NoAddress,
        }
    }

    /// Handles a readiness event for one of the sockets.
    pub(super) fn notice(&mut self, number: SocketNumber, event: &Event) {
        let attempt = self.attempts.get_mut(number.attempt);
        if let Some(stream) = attempt.and_then(|attempt| attempt.stream.as_mut()) {
            stream.notice(event);
        }
    }

    /// Moves the sockets to another event loop.
    pub(super) fn move_to(&mut self, old: &Registration, new: &Registration) -> io::Result<()> {
        for (position, attempt) in self.attempts.iter_mut().enumerate() {
            if let Some(stream) = &mut attempt.stream {
                stream.deregister(old);
                stream.register(new, SocketNumber::first_of(self.dial) + position)?;
            }
        }
        Ok(())
    }

    /// Checks the open attempts, and starts the next one if it is due. `timeout` applies to each
    /// attempt. Fails with the last error once all have failed.
    pub(super) fn step(
        &mut self,
        timeout: Duration,
        registration: &Registration,
        now: Duration,
    ) -> Result<Progress, DialFault> {
        if let Some(lookup) = &mut self.lookup {
            // When the lookup completes, it makes the event loop give this dial's owner a turn, so
            // no timer is needed.
            let Some(found) = lookup.poll(registration.service_waker()) else {
                return Ok(Progress::Waiting(Duration::MAX));
            };
            let addresses = self.failed.move_last(&found.map_err(DialFault::Resolve)?);
            *self = Self::to_sockets(addresses, self.dial).avoiding(mem::take(&mut self.failed));
        }
        loop {
            if let Some(connected) = self.check_attempts(now) {
                return Ok(connected);
            }
            if now < self.next_attempt_at {
                break;
            }
            let Some(address) = self.untried.pop_front() else { break };
            self.start(address, now.saturating_add(timeout), registration, now);
        }
        // Without an open attempt or an untried address, the dial has failed.
        let timeouts = self.open_attempts().map(|attempt| attempt.until);
        let next = timeouts.chain(self.untried.front().map(|_| self.next_attempt_at)).min();
        next.map(Progress::Waiting)
            .ok_or_else(|| mem::replace(&mut self.fault, DialFault::NoAddress))
    }

    /// Returns whether an attempt is waiting for its peer.
    pub(super) fn is_open(&self) -> bool {
        self.open_attempts().next().is_some()
    }

    /// Returns the longest delay between the starts of the first and the last attempt, assuming
    /// that no address has failed before.
    pub(super) fn stagger(&self) -> Duration {
        let later = (self.attempts.len() + self.untried.len()).saturating_sub(1);
        STAGGER * u32::try_from(later).expect("a dial has few addresses")
    }

    /// Returns the addresses whose attempts have ended.
    pub(super) fn tried(&self) -> impl Iterator<Item = SocketAddr> {
        let ended = self.attempts.iter().filter(|attempt| attempt.stream.is_none());
        ended.filter_map(|attempt| attempt.address)
    }

    /// Returns the addresses that could still connect.
    pub(super) fn remaining(&self) -> Vec<SocketAddr> {
        self.open_attempts()
            .filter_map(|attempt| attempt.address)
            .chain(self.untried.clone())
            .collect()
    }

    fn open_attempts(&self) -> impl Iterator<Item = &ConnectAttempt> {
        self.attempts.iter().filter(|attempt| attempt.stream.is_some())
    }

    /// Ends the attempts that have failed, and returns the first that has connected.
    fn check_attempts(&mut self, now: Duration) -> Option<Progress> {
        for attempt in &mut self.attempts {
            let Some(stream) = attempt.stream.take() else { continue };
            self.fault = match stream.is_connected() {
                Some(Ok(())) => return Some(Progress::Connected(stream, attempt.address)),
                None if now < attempt.until => {
                    attempt.stream = Some(stream);
                    continue;
                }
                None => io::Error::from(io::ErrorKind::TimedOut).into(),
                Some(Err(error)) => error.into(),
            };
            // After a failure, the next address need not wait.
            self.next_attempt_at = now;
        }
        None
    }

    fn start(
        &mut self,
        address: SocketAddr,
        until: Duration,
        registration: &Registration,
        now: Duration,
    ) {
        debug_assert!(self.attempts.len() < ADDRESSES_MAX, "the next number is another dial's");
        let number = SocketNumber::first_of(self.dial) + self.attempts.len();
        let stream = match connect(address, number, registration) {
            Ok(stream) => Some(stream),
            Err(error) => {
                self.fault = error.into();
                None
            }
        };
        let is_next_failed = self.untried.front().is_some_and(|next| self.failed.0.contains(next));
        // Wait longer before trying an address that has failed before. The kernel of a frozen
        // process nearby would otherwise accept the connection before a healthy, distant member
        // does.
        let stagger = if is_next_failed { STAGGER_BEFORE_FAILED } else { STAGGER };
        self.next_attempt_at = if stream.is_some() { now.saturating_add(stagger) } else { now };
        self.attempts.push(ConnectAttempt { address: Some(address), stream, until });
    }
}

impl FailedAddresses {
    /// Records the latest failure.
    pub(super) fn insert(&mut self, address: SocketAddr) {
        self.remove(address);
        if self.0.len() == FAILED_ADDRESSES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(address);
    }

    pub(super) fn remove(&mut self, address: SocketAddr) {
        self.0.retain(|failed| *failed != address);
    }

    /// Returns `addresses` with the failed ones at the end, in the order of their failures. If all
    /// have failed, they therefore take turns.
    fn move_last(&self, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let others = addresses.iter().filter(|address| !self.0.contains(address));
        let failed = self.0.iter().filter(|address| addresses.contains(address));
        others.chain(failed).copied().collect()
    }
}

impl SocketNumber {
    pub(super) fn new(number: usize) -> Self {
        Self { dial: number / ADDRESSES_MAX, attempt: number % ADDRESSES_MAX }
    }

    /// Returns the number of the first socket of a dial.
    pub(super) fn first_of(dial: usize) -> usize {
        dial * ADDRESSES_MAX
    }
}

/// Starts connecting to `address`, and registers the socket under `number`.
fn connect(address: SocketAddr, number: usize, registration: &Registration) -> io::Result<Stream> {
    let mut stream = Stream::connect(address)?;
    stream.register(registration, number)?;
    Ok(stream)
}

/// Starts resolving `host:port` on another thread.
pub(super) fn look_up(address: &str, registration: &Registration) -> io::Result<Lookup> {
    let name = address.to_owned();
    BlockingTask::start(registration.service_waker(), move || {
        #[cfg(test)]
        if let Some(sockets) = super::test_names::resolve(&name) {
            return Ok(sockets);
        }
        name.to_socket_addrs().map(Iterator::collect)
    })
}

/// The maximum number of addresses that one dial tries.
const ADDRESSES_MAX: usize = 8;
/// The number of failed addresses that are remembered.
const FAILED_ADDRESSES_MAX: usize = 128;
/// The time for which an attempt runs alone if the next address has failed before: twice the
/// longest supported round trip of 300 ms (docs/deploying.md, "Several regions").
const STAGGER_BEFORE_FAILED: Duration = Duration::from_millis(600);

#[cfg(test)]
mod tests;

//! The policy by which a client chooses and dials members (docs/design/remote.md, "Choosing a
//! member").
//!
//! It owns no socket or clock. The owner of the sockets reports what becomes of each one, and
//! carries out the actions of [`Dialer::poll`].
//!
//! To *dial* is to connect to an address and complete the handshake, after which the socket is
//! *established*. The link then either *accepts* the member, which ends the search, or leaves it.
//!
//! Invariant: the link uses at most one socket. The others stay open until the link has accepted
//! its member, because the first member to respond may be unable to serve. Checked by
//! `check_invariants`.

mod candidates;
#[cfg(test)]
mod tests;

use std::{collections::VecDeque, fmt, time::Duration};

use slog::{Logger, debug, info, warn};

use self::candidates::{CandidateAddresses, DialFailure};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::ensure;
use crate::{
    base::{collections::SmallMap, mutant::Mutant},
    core::{remote::Link, request::SubmitError},
};

/// The search for a member that serves a link.
pub(crate) struct Dialer {
    candidates: CandidateAddresses,
    /// Returns a number from 0 to 1.
    random: Box<dyn FnMut() -> f64 + Send>,
    logger: Logger,
    sockets: SmallMap<SocketId, Socket>,
    /// The socket that the link uses.
    current: Option<SocketId>,
    /// Whether the link has accepted that socket's member, which ends the search.
    is_settled: bool,
    /// The actions that `poll` has yet to return.
    actions: VecDeque<DialAction>,
    /// The socket that was opened last, and when.
    newest: Option<(SocketId, Duration)>,
    /// The time of the first dial after the last successful one.
    dialing_since: Option<Duration>,
    /// The number of dials that have failed since then.
    failed_dials: usize,
    /// Whether a member has ever accepted this client.
    was_accepted: bool,
    /// Whether to dial only the given addresses.
    is_pinned: bool,
    /// The time that the last successful dial took.
    dial_time: Duration,
    /// Whether the last member declined the client before the search had ended, as in an election.
    was_declined_at_once: bool,
    /// The time at which the last connection ended, and the random share (0 to 1) of the link's
    /// longest reconnect delay that must pass from then on.
    pause: Option<(Duration, f64)>,
}

/// The number of a socket, which is not reused for a long time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SocketId(pub(crate) usize);

/// An instruction to the owner of the sockets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DialAction {
    /// Connect within `connect_timeout`, and then complete the handshake within
    /// [`HANDSHAKE_TIMEOUT`].
    Open {
        socket: SocketId,
        address: String,
        connect_timeout: Duration,
    },
    /// Exchange the link's frames over this established socket from now on.
    Use(SocketId),
    Close(SocketId),
}

/// A socket that is being established, is in use, or is kept as a spare.
#[derive(Debug)]
struct Socket {
    address: String,
    opened_at: Duration,
    /// The time that it took to establish, once it is established.
    dial_time: Option<Duration>,
}

impl Dialer {
    /// Creates a dialer that starts from the `given` addresses. `random` returns a number from 0
    /// to 1.
    pub(crate) fn new(
        given: Vec<String>,
        logger: Logger,
        random: impl FnMut() -> f64 + Send + 'static,
    ) -> Self {
        Self {
            candidates: CandidateAddresses::new(given),
            random: Box::new(random),
            logger,
            sockets: SmallMap::new(),
            current: None,
            is_settled: false,
            actions: VecDeque::new(),
            newest: None,
            dialing_since: None,
            failed_dials: 0,
            was_accepted: false,
            is_pinned: false,
            dial_time: Duration::ZERO,
            was_declined_at_once: false,
            pause: None,
        }
    }

    /// Sets whether to ignore the addresses that members report.
    #[cfg(feature = "tcp")]
    pub(crate) fn pinned(self, is_pinned: bool) -> Self {
        Self { is_pinned, ..self }
    }

    pub(crate) fn set_logger(&mut self, logger: Logger) {
        self.logger = logger;
    }

    /// Reports that a socket has completed its handshake.
    pub(crate) fn established(&mut self, id: SocketId, now: Duration) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        self.dial_time = now.saturating_sub(socket.opened_at);
        socket.dial_time = Some(self.dial_time);
        self.dialing_since = None;
        self.failed_dials = 0;
    }

    /// Reports that a socket has failed or timed out, and is closed.
    pub(crate) fn failed(
        &mut self,
        id: SocketId,
        why: &dyn fmt::Display,
        link: &mut Link,
        now: Duration,
    ) {
        self.fail_socket(id, DialFailure::Unreachable, why, link, now);
    }

    /// Reports that the handshake on a socket has failed for lack of common credentials.
    pub(crate) fn refused(
        &mut self,
        id: SocketId,
        why: &dyn fmt::Display,
        link: &mut Link,
        now: Duration,
    ) {
        self.fail_socket(id, DialFailure::Unauthenticated, why, link, now);
    }

    fn fail_socket(
        &mut self,
        id: SocketId,
        failure: DialFailure,
        why: &dyn fmt::Display,
        link: &mut Link,
        now: Duration,
    ) {
        // If the link has already decided to leave this member, its reason is the more exact one.
        self.sync_with_link(link, now);
        if self.current == Some(id) {
            self.end_connection(DialFailure::Declined, why.to_string(), link, now);
        } else if self.sockets.contains_key(&id) {
            self.record_failure(id, failure, why.to_string(), link, now);
            // The jobs of a client that has been working must outlast a mistake in a rotation of
            // the secret, so only a new client gives up.
            if !self.was_accepted && self.candidates.refuse_credentials() {
                let tried = self.candidates.describe_failures();
                link.refuse_waiting_calls(&SubmitError::NotAuthenticated { tried });
            }
            self.failed_dials += 1;
            // Warn after 1, 2, 4, ... rounds over all addresses, so that an outage logs little.
            let rounds = self.failed_dials / self.candidates.len();
            if self.failed_dials.is_multiple_of(self.candidates.len()) && rounds.is_power_of_two() {
                warn!(self.logger, "no member is reachable; start one or check addresses";
                    "tried" => self.candidates.describe_failures());
            }
        }
    }

    /// Returns the next action, and tells the link when its connection changes. Call this until it
    /// returns `None`, after any input to the link or the dialer, and at [`Self::next_at`].
    pub(crate) fn poll(&mut self, link: &mut Link, now: Duration) -> Option<DialAction> {
        self.sync_with_link(link, now);
        if let Some(action) = self.actions.pop_front() {
            return Some(action);
        }
        if let Some(id) = self.adopt(link) {
            return Some(DialAction::Use(id));
        }
        if now < self.next_at(link) {
            return None;
        }
        self.start_dial(now)
    }

    /// Starts a dial to the best address that is due, if there is one.
    fn start_dial(&mut self, now: Duration) -> Option<DialAction> {
        let (address, failures) = self.candidates.dial(now, (self.random)())?;
        let id = match self.newest {
            Some((SocketId(last), _)) => SocketId(last % SOCKET_ID_MAX + 1),
            None => SocketId(1),
        };
        let socket = Socket { address: address.clone(), opened_at: now, dial_time: None };
        self.sockets.insert(id, socket);
        self.newest = Some((id, now));
        self.dialing_since.get_or_insert(now);
        self.pause = None;
        let connect_timeout = if failures == 0 { FIRST_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        Some(DialAction::Open { socket: id, address, connect_timeout })
    }

    /// Returns the time of the next dial. A new request can bring it forward.
    pub(crate) fn next_at(&self, link: &Link) -> Duration {
        let is_serial = Mutant::DialsOneByOne.active() && !self.sockets.is_empty();
        // A spare is tried first if the current member turns out to be unusable.
        if self.is_settled || self.has_spare_socket() || is_serial {
            return Duration::MAX;
        }
        let paused_until = match self.pause {
            Some((since, share)) => since.saturating_add(link.reconnect_delay_max().mul_f64(share)),
            None => Duration::ZERO,
        };
        self.candidates.next_due().max(self.staggered_until()).max(paused_until)
    }

    /// Returns whether there is a *spare*: an established socket that the link does not use.
    fn has_spare_socket(&self) -> bool {
        let mut others = self.sockets.iter().filter(|(id, _)| Some(**id) != self.current);
        others.any(|(_, socket)| socket.dial_time.is_some())
    }

    /// Returns the time until which the newest dial holds back the next.
    fn staggered_until(&self) -> Duration {
        let Some((newest, opened_at)) = self.newest else { return Duration::ZERO };
        let earliest = opened_at.saturating_add(STAGGER_MIN);
        // Once the newest dial has failed, only the minimum applies.
        if !self.sockets.contains_key(&newest) {
            return earliest;
        }

        // During an election, all clients dial again and again, and more overlapping handshakes
        // would only slow the members down. After a member has declined at once, a dial therefore
        // runs alone for 1.5 times as long as the last one took.
        let stagger =
            if self.was_declined_at_once { self.dial_time / 2 * 3 } else { Duration::ZERO };
        let mut until = opened_at.saturating_add(stagger.max(STAGGER));
        // If no dial has succeeded for a while, most of the known addresses are likely to be out of
        // date, so the remaining ones are dialed in quick succession. Many silent addresses may
        // precede one that answers.
        if let Some(since) = self.dialing_since {
            let hurry_after = (2 * self.dial_time).clamp(HURRY_AFTER_MIN, HURRY_AFTER_MAX);
            until = until.min(since.saturating_add(hurry_after));
        }
        until.max(earliest)
    }

    /// Takes the addresses that the link has learned, and acts on its decision to leave or to
    /// accept its member.
    fn sync_with_link(&mut self, link: &mut Link, now: Duration) {
        if let Some(reported) = link.take_addresses() {
            if !self.is_pinned {
                self.candidates.learn(reported);
            }
        }
        // With only one address, the link waits longer before it leaves a silent member.
        link.set_has_choice(self.candidates.len() > 1);
        let Some(current) = self.current else { return };
        if let Some(why) = link.reason_to_leave().map(str::to_owned) {
            if let Some(version) = link.unsupported_version() {
                self.leave_old_member(current, version, link, now);
            } else if link.was_turned_away() {
                self.end_connection(DialFailure::Declined, why, link, now);
            } else {
                self.end_connection(DialFailure::Abandoned, why, link, now);
            }
            self.actions.push_back(DialAction::Close(current));
        } else if !self.is_settled && link.has_accepted_member() {
            self.settle(current, link);
        }
    }

    /// Ends the connection to a member whose `version` of the protocol is too old. If all members
    /// are, the waiting calls fail now, because they would only time out.
    fn leave_old_member(&mut self, id: SocketId, version: u32, link: &mut Link, now: Duration) {
        let error = SubmitError::MemberTooOld { version };
        let address = &self.sockets[&id].address;
        // The address is dialed again and again, so only the first of these failures is logged.
        if !self.candidates.is_too_old(address) {
            warn!(self.logger, "{error}"; "address" => address);
        }
        self.end_connection(DialFailure::TooOld, error.to_string(), link, now);
        if self.candidates.are_all_too_old() {
            link.refuse_waiting_calls(&error);
        }
    }

    /// Ends the search, and closes all sockets other than `current`.
    fn settle(&mut self, current: SocketId, link: &Link) {
        self.is_settled = true;
        self.was_accepted = true;
        self.dialing_since = None;
        // The failures are forgotten only if the member serves all requests (`is_up`). The link
        // also accepts a member without a leader, for admin requests, and that must not end the
        // backoff in the middle of an outage.
        if link.is_up() {
            self.candidates.reset();
        }
        self.sockets.retain(|&id, socket| {
            if id != current {
                self.candidates.release(&socket.address);
                self.actions.push_back(DialAction::Close(id));
            }
            id == current
        });
    }

    /// Gives the link an established socket, if it has none.
    fn adopt(&mut self, link: &mut Link) -> Option<SocketId> {
        if self.current.is_some() {
            return None;
        }
        let (&id, socket) = self.sockets.iter().find(|(_, socket)| socket.dial_time.is_some())?;
        info!(self.logger, "connected to a member"; "address" => &socket.address);
        self.current = Some(id);
        link.connected();
        // An address that only other members have named may since have passed to another
        // environment, so the link needs more proof there that a new cluster succeeds its own. The
        // link also adapts its timeouts to the time of the dial.
        link.set_address_learned(!self.candidates.is_given(&socket.address));
        link.set_dial_time(socket.dial_time?);
        Some(id)
    }

    /// Disconnects the link from its socket, and starts the random pause before the next dial.
    fn end_connection(
        &mut self,
        failure: DialFailure,
        why: String,
        link: &mut Link,
        now: Duration,
    ) {
        let Some(id) = self.current.take() else { return };
        self.was_declined_at_once = !self.is_settled && failure == DialFailure::Declined;
        self.is_settled = false;
        self.pause = Some((now, (self.random)()));
        link.disconnected();
        self.record_failure(id, failure, why, link, now);
    }

    /// Forgets a socket, and backs off from its address.
    fn record_failure(
        &mut self,
        id: SocketId,
        failure: DialFailure,
        why: String,
        link: &mut Link,
        now: Duration,
    ) {
        let Some(Socket { address, .. }) = self.sockets.remove(&id) else { return };
        debug!(self.logger, "no connection to a member"; "address" => &address, "why" => &why);
        self.candidates.fail(&address, failure, why, now, (self.random)());
        link.set_failed_addresses(self.candidates.describe_failures());
    }

    /// Returns the socket that the link uses.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn current(&self) -> Option<SocketId> {
        self.current
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self, link: &Link) -> Result<(), String> {
        let Some(id) = self.current else {
            ensure!(!link.is_connected(), "the link is connected without a socket");
            ensure!(!self.is_settled, "the search has ended without a socket");
            return Ok(());
        };
        ensure!(link.is_connected(), "the link is disconnected, but has {id:?}");
        let is_established = self.sockets.get(&id).is_some_and(|socket| socket.dial_time.is_some());
        ensure!(is_established, "the link uses {id:?}, which is not established");
        if self.is_settled {
            ensure!(!link.awaits_state(), "the search has ended before the member has responded");
            let count = self.sockets.len();
            ensure!(count == 1, "{count} sockets are open after the search has ended");
        }
        Ok(())
    }
}

/// The highest socket number. It is small enough for the event loop to derive from it the `mio`
/// tokens of a socket's connection attempts, one for each IP address of a name, even on a 32-bit
/// platform.
const SOCKET_ID_MAX: usize = 1 << 22;
/// The time that a handshake gets. It needs a limit of its own, because the kernel of a paused
/// process still accepts connections.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a connection to an address that has failed before.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of an address's first connection. It is short so that a lost SYN fails the dial
/// early: the kernel would repeat the SYN only after a second.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for which a dial, or an attempt at one address of a name, runs alone before the next
/// one starts.
pub(crate) const STAGGER: Duration = Duration::from_millis(250);
/// The time between dials after a failure, or when none has succeeded for a while.
const STAGGER_MIN: Duration = Duration::from_millis(25);
/// The limits of the time without a successful dial after which `STAGGER_MIN` applies. Within them,
/// that time is twice the duration of the last successful dial, because a slow dial shows that live
/// members need longer to answer too.
const HURRY_AFTER_MIN: Duration = Duration::from_millis(750);
const HURRY_AFTER_MAX: Duration = Duration::from_millis(1_500);

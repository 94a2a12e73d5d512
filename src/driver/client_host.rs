//! [`ClientHost`], the host of a worker.
//!
//! It combines a [`LinkLoop`], which serves the handles through one member at a time, with
//! [`ClientChannels`], which make reliable connections from the transport's messages.

use std::{fmt, sync::Arc, task::Waker, time::Duration};

use slog::Logger;

use super::loop_waker::LoopWaker;
use crate::{
    base::{
        config::{ConfigError, FRAME_LIMIT_MIN, default_logger, escaping_logger},
        id::{ClusterId, NodeId},
        time::Now,
    },
    client::{Client, Shared},
    core::{
        node::Message,
        remote::{ClientChannels, LinkOptions},
        wire::FRAME_BYTES_MAX,
    },
    driver::{
        HostContext, Inbox, LinkLoop, SystemClock, Turn, Woken,
        clock::{TurnClock, simulated_now},
        random::RandomSource,
    },
    sys::task::{Clock, HOST_SLEEP_MAX},
};

/// A remote client that the application drives with the same loop as a [`Host`](super::Host). It
/// has no thread, socket or storage.
///
/// Its handles have the guarantees of [`Client::connect`]. It uses one of the listed members at a
/// time, and fails over with its sessions, watches and requests. It retransmits and orders its
/// messages, so it needs no more of the transport than members do. The members pass its messages to
/// [`Inbox::deliver_from_worker`].
///
/// Dropping it has the effect of a crash. To release its locks at once,
/// [close](crate::Service::close) its services while the loop is still running.
///
/// A worker needs no id. Never pass its messages to `Inbox::deliver`, which would trust the worker
/// like a member.
///
/// ```
/// use quorate::{ClusterId, NodeId, Service, driver::ClientHost};
///
/// let members = (1..=3).filter_map(NodeId::new);
/// let host = ClientHost::new(ClusterId::named("orders"), members, 1_200)?;
/// let service = Service::new(host.client());
/// // Spawn the loop of `AnyHost`, and deliver the members' messages to `host.inbox()`.
/// # drop(service); Ok::<(), quorate::options::ConfigError>(())
/// ```
#[doc(alias("worker", "RemoteHost"))]
pub struct ClientHost {
    settings: Settings,
    /// The inbox, and the state that the handles share with this host.
    context: HostContext,
    /// The handles' clock, which follows the times passed to `turn`. `None` if it is simulated.
    turn_clock: Option<TurnClock>,
    link_loop: LinkLoop,
    /// The reliable channels that carry the link's frames over the application's transport.
    channels: ClientChannels,
    waker: LoopWaker,
}

/// The options, which are kept so that [`ClientHost::simulated`] can assemble the client again.
#[derive(Clone, Debug)]
struct Settings {
    cluster: ClusterId,
    members: Vec<NodeId>,
    /// The size of the largest message that the transport can carry.
    bytes_max: usize,
    link: LinkOptions,
    logger: Logger,
    random: RandomSource,
}

impl ClientHost {
    /// Creates a client of `cluster`, which the transport reaches through `members`. Requests wait
    /// for a connection.
    ///
    /// `frame_bytes_max` is the size of the largest message that the transport can carry. If it has
    /// no limit, pass `usize::MAX`: no message of a client exceeds 8 KiB.
    ///
    /// # Errors
    ///
    /// Fails if `members` is empty, or if `frame_bytes_max` is below 256.
    pub fn new(
        cluster: ClusterId,
        members: impl IntoIterator<Item = NodeId>,
        frame_bytes_max: usize,
    ) -> Result<Self, ConfigError> {
        let members: Vec<NodeId> = members.into_iter().collect();
        at_least("number of members", members.len(), 1)?;
        at_least("frame_bytes_max", frame_bytes_max, FRAME_LIMIT_MIN)?;
        let settings = Settings {
            cluster,
            members,
            bytes_max: frame_bytes_max,
            link: LinkOptions::DEFAULT,
            logger: default_logger(),
            random: RandomSource::default(),
        };
        let turn_clock = TurnClock::new(default_logger());
        let mut host = Self::assemble(settings, Inbox::new(), turn_clock.handle());
        host.turn_clock = Some(turn_clock);
        Ok(host)
    }

    /// Sets the logger of the client and its services. By default, records go to `tracing` or
    /// `log`.
    #[must_use]
    pub fn logger(mut self, logger: Logger) -> Self {
        let logger = escaping_logger(logger);
        self.context.shared.set_logger(logger.clone());
        self.channels.set_logger(logger.clone());
        if let Some(clock) = &mut self.turn_clock {
            clock.set_logger(logger.clone());
        }
        self.settings.logger = logger;
        self
    }

    /// Sets the time after which a request fails, like `Connect::request_timeout`. It is clamped to
    /// between 100 ms and an hour. Default: 10 s.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.settings.link = self.settings.link.with_request_timeout(timeout);
        self.link_loop.set_options(self.settings.link);
        self
    }

    /// Replaces the clock and all randomness, like
    /// [`HostBuilder::simulated`](super::HostBuilder::simulated). Call this before you take a
    /// handle or the inbox.
    #[must_use]
    pub fn simulated(
        self,
        clock: Clock,
        entropy: impl FnMut() -> [u8; 16] + Send + 'static,
    ) -> Self {
        let inbox = Inbox::new();
        // This forbids blocking waits, because a simulated host shares its thread with its handles.
        inbox.signal().simulate();
        let settings = Settings { random: RandomSource::new(entropy), ..self.settings.clone() };
        Self::assemble(settings, inbox, clock)
    }

    /// Creates the parts of a client whose handles read `clock`.
    fn assemble(settings: Settings, inbox: Inbox, clock: Clock) -> Self {
        let shared = Shared::remote(Arc::clone(&inbox.mailbox), clock);
        shared.set_logger(settings.logger.clone());
        let context = HostContext::of(inbox, shared, SystemClock::start());

        // The link draws the secrets of sessions from this source.
        let secrets = settings.random.clone();
        let mut link_loop = LinkLoop::new(settings.link, &context, move || secrets.bytes());
        link_loop.link.expect_cluster(settings.cluster);

        let random = settings.random.clone();
        let channels = ClientChannels::new(
            &settings.members,
            settings.bytes_max,
            // The limit for a whole frame of the link, which a channel splits into messages.
            FRAME_BYTES_MAX,
            settings.logger.clone(),
            // These numbers are only for delays and nonces, so a failure of the source is harmless.
            // The channels need uniform numbers, which the entropy of a simulation may not supply,
            // hence the factor.
            move || random.number().unwrap_or(0).wrapping_mul(SPREADING_FACTOR),
        );
        Self {
            settings,
            context,
            turn_clock: None,
            link_loop,
            channels,
            waker: LoopWaker::default(),
        }
    }

    /// Runs one iteration of the loop, like [`Host::turn`](super::Host::turn). It never blocks, and
    /// [`Turn::ended`] is always `None`.
    pub fn turn(&mut self, now: Now) -> Turn {
        // This lets a handle detect that it would block the very thread that must complete its
        // call.
        self.context.shared.signal.loop_thread().note_turn();
        self.waker.begin_turn(&self.context.shared.signal);
        // `lag` is the time by which the caller's clock has fallen behind the machine's, as after a
        // suspend. It is added, so that the lost time counts against leases.
        let lag = match &mut self.turn_clock {
            Some(clock) => clock.align(now.mono),
            None => Duration::ZERO,
        };
        let now = now.mono.saturating_add(lag);
        self.link_loop.begin_turn(now);

        let arrivals = self.context.inbox.take_all();
        for (member, message) in arrivals.frames {
            self.channels.receive(member, &message, &mut self.link_loop.link, now);
        }
        for member in arrivals.disconnected {
            self.channels.disconnected(member, &mut self.link_loop.link, now);
        }
        self.channels.dial(&mut self.link_loop.link, now);

        let turn = self.link_loop.turn(now);

        let link = &mut self.link_loop.link;
        let messages = self.channels.transmit(link, now);
        // A link that wants to leave its member needs another turn, in which `dial` closes the
        // channel.
        let more = turn.more || link.reason_to_leave().is_some();
        if more {
            // Timers of async runtimes round even a zero timeout up, so `woken` must be ready.
            self.context.shared.signal.request_turn();
        }
        let next = if more { now } else { turn.next.min(self.channels.deadline(link)) };
        let mut turn = Turn {
            messages: messages.into_iter().map(|(to, bytes)| Message::new(to, bytes)).collect(),
            timeout: next.saturating_sub(now).min(HOST_SLEEP_MAX),
            has_more: more,
            // The caller compares this time with its own clock, which is behind by `lag`.
            next_tick: next.saturating_sub(lag),
            // The link does not track whether it has woken a handle, so any turn may have.
            woke_handles: true,
            ended: None,
        };
        // `false` says that the host is not blocked on a disk. A client has none.
        self.waker.end_turn(&mut turn, &self.context.shared.signal, false);
        turn
    }

    /// Sets the waker of a loop that sleeps elsewhere, like
    /// [`Host::set_waker`](super::Host::set_waker).
    pub fn set_waker(&mut self, waker: Waker) {
        self.waker.set(waker, &self.context.shared.signal, false);
    }

    /// Waits until the client has work, like [`Host::woken`](super::Host::woken).
    pub fn woken(&self) -> Woken {
        // `false` says that the host is not blocked on a disk, so that any input wakes it. A client
        // has no disk.
        Woken::new(&self.context.shared.signal, false)
    }

    /// Blocks until the client has work, at most for `timeout`.
    pub fn wait(&self, timeout: Duration) {
        // As in `woken`, `false` says that the host is not blocked on a disk.
        self.context.shared.signal.wait_for_work(false, timeout);
    }

    /// Returns a handle. Its identities are those that the members' application gives this client.
    pub fn client(&self) -> Client {
        let shared = &self.context.shared;
        // If this thread blocks on the handle and no turn ever runs, an error is logged.
        shared.signal.loop_thread().note_client(&shared.logger());
        self.context.client()
    }

    /// Returns a handle through which other tasks and threads can [deliver](Inbox::deliver)
    /// messages. A delivery wakes the loop.
    pub fn inbox(&self) -> Inbox {
        self.context.inbox.clone()
    }

    /// Returns the member that the client uses, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn member(&self) -> Option<NodeId> {
        self.channels.member()
    }

    /// Returns whether further requests have to wait for the rest of a frame.
    #[cfg(feature = "sim")]
    pub(crate) fn is_uploading(&self) -> bool {
        self.channels.is_uploading()
    }

    #[cfg(feature = "sim")]
    pub(crate) fn link(&self) -> &crate::core::remote::Link {
        &self.link_loop.link
    }

    /// Reads the clocks, for [`turn`](Self::turn).
    pub fn now(&self) -> Now {
        match self.turn_clock {
            Some(_) => self.context.clock.now(),
            None => simulated_now(&self.context.shared.clock),
        }
    }

    /// Checks the invariants of the link, the dialer and the channel, between turns.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        self.link_loop.link.check_invariants()?;
        self.channels.check_invariants(&self.link_loop.link)
    }
}

impl Drop for ClientHost {
    fn drop(&mut self) {
        // No result needs a turn any more, so this thread may block on a handle again.
        self.context.shared.signal.loop_thread().clear();
        self.link_loop.end("the `ClientHost` was dropped");
    }
}

impl fmt::Debug for ClientHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientHost").field("settings", &self.settings).finish_non_exhaustive()
    }
}

fn at_least(setting: &'static str, value: usize, min: usize) -> Result<(), ConfigError> {
    if value >= min {
        return Ok(());
    }
    Err(ConfigError::OutOfRange { setting, value: value as u64, min: min as u64, max: u64::MAX })
}

/// The multiplier of Fibonacci hashing, which spreads even consecutive numbers over all of `u64`.
const SPREADING_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            // A client of member 1, on a transport whose messages have at most 1,200 bytes.
            ClientHost::new(ClusterId::named("test"), NodeId::new(1), 1_200).expect("it is valid")
        };
        // Each case has a part of the expected error, and a change that breaks an invariant. Here,
        // the link is told of a connection although no channel is open.
        assert_detected::<ClientHost>(
            valid,
            ClientHost::check_invariants,
            &[("connected without a socket", |client| client.link_loop.link.connected())],
        );
    }
}

//! The state that all handles of a member or remote client share with its host.
//!
//! It outlives the node, so handles keep working when a member replaces its node.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use slog::Logger;

use crate::{
    base::{
        collections::SlabMap,
        config::{Config, default_logger},
        id::{Lineage, Zxid},
    },
    client::{
        NodeGone,
        mailbox::Mailbox,
        state::{
            contact::Contact,
            followed::FollowedCell,
            latency::WriteLatency,
            retried::RetriedRefusal,
            services::{CLOSE_WAIT, Services},
            start::StartProgress,
            writes::WriteQueues,
        },
    },
    core::namespace::View,
    sys::task::{Clock, Executor, HostSignal, Notify, Timers, guarded_logger},
};

/// The state that the handles of a node share with its host.
pub(crate) struct Shared {
    /// The calls that wait for the host.
    pub(crate) mailbox: Arc<Mailbox>,
    /// Wakes the host.
    pub(crate) signal: Arc<HostSignal>,
    pub(crate) clock: Clock,
    /// The latest view of the tree, which handles read without waiting for a turn.
    pub(crate) published: Published,
    pub(crate) timers: Arc<Timers>,
    /// The open services, which are closed before the host stops.
    pub(crate) services: Services,
    /// The background work of the handles, which the host polls in its turns.
    pub(crate) tasks: Arc<Executor>,
    /// The write queues of the services, which bypass the mailbox.
    pub(crate) writes: WriteQueues,
    /// The followed paths (local copies that a watch keeps current) whose watches the host has yet
    /// to set, by their ids.
    pub(crate) followed: Mutex<SlabMap<u64, Arc<FollowedCell>>>,
    /// The newest state that the handles may have read on a node that has stopped. The next node
    /// serves no older state, so that reads never go back in time.
    pub(crate) read_position: Mutex<Option<(Lineage, Zxid)>>,
    /// The time after which a request fails. Set by the host.
    pub(crate) request_timeout: Mutex<Duration>,
    /// The progress of the member's start, which extends the timeouts of early calls.
    pub(crate) start: StartProgress,
    /// The session TTL that new services ask for, so that their jobs move soon after a crash.
    /// `None` unless the member is configured with `fast_takeover`.
    pub(crate) fast_takeover: Mutex<Option<Duration>>,
    /// The name under which an operator sees this instance. `None` until the application sets it.
    /// If the name is needed before that, the host name is filled in.
    pub(crate) name: Mutex<Option<String>>,
    pub(crate) name_changed: Notify,
    logger: Mutex<Logger>,
    /// The measured time of recent writes, by which fixed waits are extended.
    pub(crate) write_latency: WriteLatency,
    /// The latest refusal that the host retried without telling a caller, for warnings.
    pub(crate) retried: RetriedRefusal,
    pub(crate) contact: Contact,
    #[cfg(test)]
    pub(crate) test_hooks: super::state::test_hooks::TestHooks,
    /// The source of `Client::next_id`, which numbers services, contenders, followers and the like.
    pub(super) next_id: AtomicU64,
    /// The number of handles of a remote client, or `None` for a member.
    pub(super) handles: Option<AtomicUsize>,
    /// Makes the host drop the events of all watches, to show that safety does not rest on them.
    #[cfg(test)]
    pub(crate) withholds_events: Mutex<bool>,
}

impl Shared {
    pub(crate) fn new(mailbox: Arc<Mailbox>, clock: Clock) -> Self {
        let signal = mailbox.signal();
        Self {
            timers: Arc::new(Timers::new(clock.clone(), Arc::clone(signal))),
            tasks: Arc::new(Executor::new(Arc::clone(signal))),
            writes: WriteQueues::new(Arc::clone(signal)),
            signal: Arc::clone(signal),
            mailbox,
            clock,
            published: Published::default(),
            services: Services::default(),
            // The default of `Limits`, which applies until a host has set its own.
            request_timeout: Mutex::new(Duration::from_secs(10)),
            start: StartProgress::default(),
            fast_takeover: Mutex::default(),
            name: Mutex::default(),
            name_changed: Notify::default(),
            logger: Mutex::new(guarded_logger(default_logger())),
            write_latency: WriteLatency::default(),
            retried: RetriedRefusal::default(),
            contact: Contact::default(),
            #[cfg(test)]
            test_hooks: Default::default(),
            followed: Mutex::default(),
            read_position: Mutex::default(),
            next_id: AtomicU64::new(1),
            handles: None,
            #[cfg(test)]
            withholds_events: Mutex::new(false),
        }
    }

    /// Creates the state of a remote client, which stops when its last handle is dropped.
    pub(crate) fn remote(mailbox: Arc<Mailbox>, clock: Clock) -> Self {
        Self { handles: Some(AtomicUsize::new(0)), ..Self::new(mailbox, clock) }
    }

    /// Takes the settings that the handles need from the configuration of their member.
    pub(crate) fn configure(&self, config: &Config) {
        *self.fast_takeover.lock() = config.fast_takeover;
        self.set_logger(config.logger.clone());
    }

    pub(crate) fn logger(&self) -> Logger {
        self.logger.lock().clone()
    }

    pub(crate) fn set_logger(&self, logger: Logger) {
        let logger = guarded_logger(logger);
        // Dropping a logger may flush it, which must not happen under the lock.
        let _previous = mem::replace(&mut *self.logger.lock(), logger);
    }

    /// Returns whether the handles are those of a remote client.
    pub(crate) fn is_remote(&self) -> bool {
        self.handles.is_some()
    }

    /// Returns `false` if this is a remote client whose last handle was dropped. A member does not
    /// count its handles, and runs until it is stopped.
    #[cfg(any(feature = "sim", feature = "tcp"))]
    pub(crate) fn has_handles(&self) -> bool {
        self.handles.as_ref().is_none_or(|handles| handles.load(Ordering::Acquire) > 0)
    }

    /// Returns the time that a stopping host waits for a write or the closing of a session to
    /// commit: a fixed time, plus an allowance for one write at the measured latency.
    pub(super) fn close_wait(&self) -> Duration {
        CLOSE_WAIT + self.write_latency.allowance(1)
    }

    /// Fails all pending waits, because the member or remote client has stopped for good.
    pub(crate) fn end(self: &Arc<Self>, why: &str) {
        let gone = NodeGone::Closed(why.to_owned());
        self.mailbox.detach_host(&gone);
        let followed = mem::take(&mut *self.followed.lock());
        for cell in followed.into_values() {
            cell.end(gone.error_without_effect());
        }
        self.writes.stop(&gone);
        self.timers.stop();
        // The steps above have woken the tasks. One more poll lets them pass `why` on to their
        // callers, who would otherwise get a generic error.
        self.tasks.run();
        self.tasks.stop();
        // A handle may live for much longer, and must not keep the logger from being flushed.
        self.set_logger(default_logger());
    }
}

/// The latest view of the tree, which handles read without waiting for a turn. It is published only
/// while handles ask for it, because a write must first copy each part of the tree that it changes
/// and that a view shares.
#[derive(Default)]
pub(crate) struct Published {
    view: Mutex<Option<View>>,
    /// Whether a handle has asked for the view since the host last checked.
    was_requested: AtomicBool,
}

impl Published {
    /// Returns the published view, if there is one, and records that views are in use.
    pub(super) fn view(&self) -> Option<View> {
        // Loading first keeps readers on several cores from contending for the cache line.
        if !self.was_requested.load(Ordering::Relaxed) {
            self.was_requested.store(true, Ordering::Relaxed);
        }
        self.view.lock().clone()
    }

    /// Returns whether the view was read since the last call.
    pub(crate) fn take_was_requested(&self) -> bool {
        self.was_requested.swap(false, Ordering::Relaxed)
    }

    /// Returns whether a view is published and is older than `zxid`.
    pub(crate) fn is_older(&self, zxid: Zxid) -> bool {
        self.view.lock().as_ref().is_some_and(|view| view.zxid() < zxid)
    }

    /// Replaces the view, and returns the old one to be dropped outside the lock.
    pub(crate) fn publish(&self, view: Option<View>) -> Option<View> {
        std::mem::replace(&mut *self.view.lock(), view)
    }
}

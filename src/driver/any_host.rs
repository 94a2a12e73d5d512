//! [`AnyHost`], the calls that the application's loop makes on both a member and a worker.

use std::{task::Waker, time::Duration};

use super::{ClientHost, Host, Inbox, Turn, Woken};
use crate::base::time::Now;

/// A [`Host`] or a [`ClientHost`], so that servers and workers can share one loop.
///
/// ```
/// use quorate::{Bytes, NodeId, driver::AnyHost, status::Ended};
///
/// /// Other tasks deliver the incoming messages to the host's inbox.
/// async fn run(mut host: impl AnyHost, send: impl Fn(NodeId, Bytes)) -> Ended {
///     loop {
///         let turn = host.turn(host.now());
///         for message in turn.messages {
///             send(message.to, message.bytes);
///         }
///         if let Some(ended) = turn.ended {
///             return ended;
///         }
///         let _ = tokio::time::timeout(turn.timeout, host.woken()).await;
///     }
/// }
/// ```
///
/// This trait is sealed.
pub trait AnyHost: sealed::Sealed + Send + 'static {
    /// Reads the clocks. See [`Host::now`].
    fn now(&self) -> Now;

    /// Runs one iteration of the loop. See [`Host::turn`].
    fn turn(&mut self, now: Now) -> Turn;

    /// Waits until there is work. See [`Host::woken`].
    fn woken(&self) -> Woken;

    /// Blocks until there is work, at most for `timeout`. See [`Host::wait`].
    fn wait(&self, timeout: Duration);

    /// Sets the waker of a loop that sleeps elsewhere. See [`Host::set_waker`].
    fn set_waker(&mut self, waker: Waker);

    /// Returns the queue for incoming messages. See [`Host::inbox`].
    fn inbox(&self) -> Inbox;
}

// Only this crate can implement the trait, so a later release can add methods to it.
mod sealed {
    pub trait Sealed {}
}

// Each method forwards to the inherent method of the same name.
macro_rules! impl_any_host {
    ($host:ty) => {
        impl sealed::Sealed for $host {}

        impl AnyHost for $host {
            fn now(&self) -> Now {
                <$host>::now(self)
            }

            fn turn(&mut self, now: Now) -> Turn {
                <$host>::turn(self, now)
            }

            fn woken(&self) -> Woken {
                <$host>::woken(self)
            }

            fn wait(&self, timeout: Duration) {
                <$host>::wait(self, timeout);
            }

            fn set_waker(&mut self, waker: Waker) {
                <$host>::set_waker(self, waker);
            }

            fn inbox(&self) -> Inbox {
                <$host>::inbox(self)
            }
        }
    };
}

impl_any_host!(Host);
impl_any_host!(ClientHost);

//! The event loop for a member's sockets, and the connection type that all protocols use
//! (docs/design/run-loop.md, "Sockets"). Each protocol is a [`Service`] on an [`EventLoop`].
#![cfg_attr(
    not(all(feature = "tcp", feature = "zookeeper")),
    allow(dead_code, unused_imports, reason = "each protocol uses a part of it")
)]

mod blocking_task;
#[cfg(any(feature = "tcp", feature = "zookeeper"))]
mod descriptors;
mod event_loop;
mod listening;
mod log_limiter;
#[cfg(feature = "tcp")]
mod sealed;
mod stream;

#[cfg(feature = "tcp")]
pub(crate) use blocking_task::BlockingTask;
#[cfg(any(feature = "tcp", feature = "zookeeper"))]
pub(crate) use descriptors::{DescriptorBudget, is_kept_for_others};
pub(crate) use event_loop::{EventLoop, LoopHandle, NextTurn, Registration, Service, ServiceWaker};
pub(crate) use listening::ListeningSocket;
pub(crate) use log_limiter::LogRateLimiter;
#[cfg(feature = "tcp")]
pub(crate) use sealed::{Sealed, TAG_BYTES};
pub(crate) use stream::Stream;

//! The event loop for a member's sockets, and the connection type that all protocols use.
//!
//! The driver thread runs an [`EventLoop`] alongside its node, so that receiving a message,
//! processing it and sending the response need no thread switch. Each protocol is a [`Service`] on
//! such a loop. If the node has no driver, the service runs on a dedicated thread.
#![cfg_attr(
    not(all(feature = "tcp", feature = "zookeeper")),
    allow(dead_code, unused_imports, reason = "each protocol uses a part of it")
)]

mod complaints;
mod errand;
mod event_loop;
#[cfg(test)]
pub(crate) mod lines;
mod stream;

pub(crate) use complaints::Complaints;
#[cfg(feature = "tcp")]
pub(crate) use errand::Errand;
pub(crate) use event_loop::{After, Bell, EventLoop, LoopHandle, Place, Service};
pub(crate) use stream::Stream;

//! The run loop that connects a node to its log and transport, and the threads that run it.
//!
//! [`Host::turn`] runs one iteration of the loop. [`Driver`] calls it on one thread, and writes the
//! log on another. With [`Host::builder`], the application calls it from its own loop.
//! [`ClientHost`] is a remote client that runs on such a loop, and the trait [`AnyHost`] lets one
//! loop drive either kind of host. See the [manual](crate::manual::embedding).

mod any_host;
mod background;
mod client_host;
mod clock;
mod context;
mod disk;
pub(crate) mod dispatch;
mod handle_loop;
mod host;
mod inbox;
mod link_loop;
mod loop_waker;
mod memory_network;
#[cfg(feature = "metrics")]
mod meter;
#[cfg(not(feature = "metrics"))]
mod no_meter;
pub(crate) mod numbered;
#[cfg(feature = "tcp")]
mod placeholder;
pub(crate) mod probes;
mod random;
mod run_loop;
mod server;
#[cfg(test)]
pub(crate) mod tests;
mod thread;
mod transport;

pub use any_host::AnyHost;
pub(crate) use background::{BackgroundTask, BackgroundTaskDone};
pub use client_host::ClientHost;
pub use clock::SystemClock;
pub(crate) use context::HostContext;
#[cfg(feature = "sim")]
pub(crate) use disk::Writer;
pub use host::{Host, HostBuilder, HostError, Turn, Woken};
pub use inbox::Inbox;
pub(crate) use link_loop::LinkLoop;
pub use memory_network::{MemoryNetwork, MemoryTransport};
// `no_meter` has the same types without any effect, so that their users need no `cfg`.
#[cfg(feature = "metrics")]
use meter::{DiskTimer, Meter};
#[cfg(all(feature = "metrics", feature = "tcp"))]
use meter::{Gauges, PlaceholderMeter};
#[cfg(not(feature = "metrics"))]
use no_meter::{DiskTimer, Meter};
#[cfg(all(not(feature = "metrics"), feature = "tcp"))]
use no_meter::{Gauges, PlaceholderMeter};
#[cfg(feature = "tcp")]
pub(crate) use placeholder::PlaceholderEndpoint;
pub use probes::{Health, Probes, Unhealthy};
#[cfg(feature = "tcp")]
pub(crate) use run_loop::HostSequence;
pub use thread::Driver;
pub use transport::{Differs, MadeFor, Transport};
#[cfg(feature = "metrics")]
pub use transport::{Link, Traffic};
#[cfg(feature = "tcp")]
pub(crate) use transport::{NameProbes, Sockets};

pub(crate) use crate::storage::disk::log::Log;
pub use crate::storage::disk::log::Storage;

//! The state that outlives the individual hosts of a member.
//!
//! A `Member` replaces its host when it starts a new node, for example after a rescue. A remote
//! client has a context too.

use std::{fmt, sync::Arc};

#[cfg(feature = "sim")]
use crate::sys::task::Clock;
use crate::{
    base::op::Identities,
    client::{Client, Shared},
    driver::{Inbox, SystemClock, probes::Permission},
};

/// The state that the successive hosts of a member share, so that handles work across them.
#[derive(Clone)]
pub(crate) struct HostContext {
    /// The queue through which input reaches the host.
    pub(crate) inbox: Inbox,
    /// The state that the handles share with the host.
    pub(crate) shared: Arc<Shared>,
    /// The system's clock, from which the host's loop takes its time outside a simulation. It is
    /// never simulated. The clock that the handles read, which may be, is in `shared`.
    pub(crate) clock: SystemClock,
    /// This process's knowledge of whether the cluster has permitted it to stop. Only one voter at
    /// a time has that permission, which a pre-stop probe requests with `may_stop`.
    pub(crate) stop_permission: Arc<Permission>,
}

impl HostContext {
    /// Creates a context from its parts, without a permission to stop.
    pub(super) fn of(inbox: Inbox, shared: Shared, clock: SystemClock) -> Self {
        Self { inbox, shared: Arc::new(shared), clock, stop_permission: Arc::default() }
    }

    /// Creates the context of a member, on the system's clock.
    #[cfg(feature = "tcp")]
    pub(crate) fn new(inbox: Inbox) -> Self {
        let clock = SystemClock::start();
        let shared = Shared::new(Arc::clone(&inbox.mailbox), clock.handle());
        Self::of(inbox, shared, clock)
    }

    /// Creates the context of a remote client.
    #[cfg(feature = "tcp")]
    pub(crate) fn remote() -> Self {
        let inbox = Inbox::new();
        let clock = SystemClock::start();
        let shared = Shared::remote(Arc::clone(&inbox.mailbox), clock.handle());
        Self::of(inbox, shared, clock)
    }

    /// Creates the context of a member in a single-threaded simulation with the given clock.
    #[cfg(feature = "sim")]
    pub(crate) fn simulated(inbox: Inbox, clock: Clock) -> Self {
        // No other thread could complete a call, so a handle that blocks must panic instead of
        // hanging.
        inbox.signal().simulate();
        let shared = Shared::new(Arc::clone(&inbox.mailbox), clock);
        Self::of(inbox, shared, SystemClock::start())
    }

    /// Creates the context of a remote client in a simulation.
    #[cfg(feature = "sim")]
    pub(crate) fn simulated_remote(clock: Clock) -> Self {
        let inbox = Inbox::new();
        inbox.signal().simulate();
        let shared = Shared::remote(Arc::clone(&inbox.mailbox), clock);
        Self::of(inbox, shared, SystemClock::start())
    }

    /// Returns a handle without identities, which has the permissions that ACLs grant to everyone.
    pub(crate) fn client(&self) -> Client {
        Client::new(Arc::clone(&self.shared), Identities::none())
    }
}

impl fmt::Debug for HostContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostContext").finish_non_exhaustive()
    }
}

//! The initial limits of a new cluster.

use quorate::Limits;

use super::{
    Failure,
    options::{Options, TIMEOUT_MAX, TIMEOUT_MIN},
    values,
};

impl Options<'_> {
    pub(crate) fn limits(&self) -> Result<Limits, Failure> {
        let mut limits = Limits::default();
        limits.container_grace = self.ms("--container-interval-ms", 60_000)?;
        limits.subtree_nodes_max = SUBTREE_NODES_MAX;
        (limits.session_ttl_min, limits.session_ttl_max) = (TIMEOUT_MIN, TIMEOUT_MAX);
        limits.quotas_only_warn = !self.yes("--enforce-quota", true)?;
        limits.payload_bytes_max = self.packet_bytes()?;
        limits.window_bytes_max = limits.payload_bytes_max.saturating_mul(RESULTS_OF_PACKET);
        let pending = limits.payload_bytes_max.saturating_add(1 << 20);
        limits.pending_bytes_max = limits.pending_bytes_max.max(pending);
        Ok(limits)
    }

    pub(crate) fn packet_bytes(&self) -> Result<usize, Failure> {
        let name = "--jute-maxbuffer";
        let given = self.values.get(name).map(|it| values::size(name, it));
        Ok(given.unwrap_or(Ok(Limits::default().payload_bytes_max))?)
    }
}

/// The highest allowed value. ZooKeeper clients cannot delete a subtree, so this only limits the
/// size of a subtree on which a quota is set.
const SUBTREE_NODES_MAX: usize = 1 << 20;
/// The ratio of a session's reply window to the packet size. A deletion takes 19 bytes in a packet
/// and its result counts as 192, so all results of one packet fit in half of the window.
const RESULTS_OF_PACKET: usize = 32;

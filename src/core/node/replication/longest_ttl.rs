//! The longest TTL that a member knows of.
//!
//! A cluster that replaces this one, after a rescue or a recovery, waits that long, so that all
//! leases of this cluster have expired.

use std::time::Duration;

use crate::{
    base::op::Op,
    core::{
        command::{Command, Entry},
        node::Node,
    },
};

impl Node {
    /// Returns the longest TTL of any session or lease in the state or in the unapplied log.
    ///
    /// Unapplied entries count, because another member may have committed and acknowledged them.
    pub(crate) fn longest_ttl(&self) -> Duration {
        let mut requested = Duration::ZERO;
        for data in self.consensus.commands_after(self.log.applied) {
            // An entry or a command that cannot be decoded is skipped: its TTL is unknown, and this
            // member could not apply it either.
            let Ok(mut entry) = Entry::decode(data) else { continue };
            while let Some(command) = entry.commands.next_command() {
                if let Some(ttl) = command.ok().as_ref().and_then(requested_ttl) {
                    requested = requested.max(ttl);
                }
            }
        }

        // The state machine grants no more than the limit, whatever was requested.
        requested.min(self.namespace.ttl_max()).max(self.namespace.longest_ttl())
    }
}

/// Returns the longest TTL that a command requests for a new session or lease.
fn requested_ttl(command: &Command) -> Option<Duration> {
    match command {
        Command::OpenSession { ttl_us, .. } => Some(Duration::from_micros(*ttl_us)),
        Command::SessionTxn { txn, .. } => txn
            .ops()
            .filter_map(|op| match op {
                Op::Grant { ttl } => Some(*ttl),
                _ => None,
            })
            .max(),
        // Only a session can be granted a lease.
        _ => None,
    }
}

//! The longest lease that a member knows of, which a rescue must wait out.

use std::{iter, time::Duration};

use crate::{
    command::{Command, Entry},
    node::Node,
    op::Op,
};

impl Node {
    /// Returns the longest TTL of any session or lease in the state or in the unapplied log.
    ///
    /// Unapplied entries count, because another member may have committed and acknowledged them.
    pub(crate) fn longest_ttl(&self) -> Duration {
        let entries = self.consensus.commands_after(self.log.applied).into_iter();
        let commands = entries.filter_map(|data| Entry::decode(data).ok()).flat_map(|mut entry| {
            iter::from_fn(move || entry.commands.next_command()).filter_map(Result::ok)
        });
        let requested = commands.filter_map(|command| requested_ttl(&command)).max();
        // The state machine grants no more than the limit, whatever was requested.
        let limit = Duration::from_micros(self.namespace.parameters().ttl_us_max);
        requested.unwrap_or_default().min(limit).max(self.namespace.longest_ttl())
    }
}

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
        _ => None,
    }
}

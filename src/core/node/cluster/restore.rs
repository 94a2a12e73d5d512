//! The wait of a restored cluster for its voters (docs/design/identity.md, "Restored clusters").
//!
//! During the wait, members hold client commands back, and the leader ignores forwarded ones. A
//! member uses the logged number of voters only if its configuration has none. If neither has a
//! number, nothing is held back, and the first transaction or session begins the service. A rescued
//! cluster is in service at once, and a cluster that is in service stays so.

use crate::{
    base::mutant::Mutant,
    core::node::{Node, reporting::waiting::Waiting},
};

impl Node {
    /// Returns the wait for more voters, if this is a restored cluster that must not serve yet.
    pub(in crate::core::node) fn waits_after_restore(&self) -> Option<Waiting> {
        let required = self.required_voters()?;
        let voters = self.membership.voters().len();
        if voters >= required {
            return None;
        }
        Some(Waiting::RestoredVoters { voters, required })
    }

    /// On the leader, replicates the required number of voters, and later the end of the wait.
    pub(in crate::core::node) fn tick_restore(&mut self) {
        let Some(required) = self.required_voters() else { return };
        // A command with the count 0 ends the wait: it sets `awaited_voters` to `None`, not to 0.
        let count = if self.waits_after_restore().is_some() { required } else { 0 };
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let is_logged = count > 0 && self.namespace.ancestry().awaited_voters == Some(count);
        if is_logged {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.await_voters(count);
        }
    }

    /// Returns the number of voters that the cluster needs to enter service, if it is known and the
    /// cluster is not in service.
    ///
    /// The configuration overrides the log, so that an operator can correct the number.
    fn required_voters(&self) -> Option<usize> {
        let logged = self.namespace.ancestry().awaited_voters?;
        let required = match self.config.configured_voters {
            // This member's configuration does not give the number of voters.
            0 => usize::try_from(logged).unwrap_or(usize::MAX),
            // A server with a fixed number that loses its disk may restore the backup again, and so
            // count in two majorities. A cluster of such servers therefore waits for all its
            // voters.
            configured if self.is_numbered() => configured,
            configured => configured / 2 + 1,
        };
        // Neither the log nor the configuration has a number, so there is nothing to wait for.
        if required == 0 || Mutant::RestoredServesAlone.active() {
            return None;
        }
        Some(required)
    }
}

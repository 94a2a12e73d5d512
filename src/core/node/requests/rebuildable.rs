//! The refusal of writes that a cluster with an anchor could lose (docs/design/anchor.md, "What may
//! be stored").
//!
//! Whether a set stores anything depends on the znode that it finds, which the submitting member
//! may not have applied yet. Unless the member knows that the znode is persistent, it therefore
//! accepts the set, and lists it in the entry's `ephemeral_steps`. The state machine then fails a
//! set of any other znode with `OpError::NotRebuildable`.

use crate::{
    base::op::{Persistence, Txn},
    core::{node::Node, request::SubmitError},
};

impl Node {
    /// Refuses a transaction that stores something outside the rebuildable subtrees.
    ///
    /// This member's tree may not show yet which kind of znode a set will find. The transaction
    /// that is returned then has the state machine check that.
    pub(super) fn confine_to_rebuildable(&self, mut txn: Txn) -> Result<Txn, SubmitError> {
        let (Some(subtrees), true) = (&self.config.rebuildable, txn.is_of_application()) else {
            return Ok(txn);
        };
        let is_listed = |path: &str| subtrees.iter().any(|root| root.contains_str(path));
        let is_for_zookeeper = txn.is_for_zookeeper();
        for step in txn.steps_mut() {
            match step.op.persistence(is_for_zookeeper) {
                Persistence::None => {}
                Persistence::At(path) | Persistence::UnlessEphemeral(path) if is_listed(path) => {}
                Persistence::UnlessEphemeral(path)
                    if self.namespace.is_ephemeral(path) != Some(false) =>
                {
                    step.needs_ephemeral = true;
                }
                Persistence::At(path) | Persistence::UnlessEphemeral(path) => {
                    return Err(SubmitError::NotRebuildable { path: path.to_owned() });
                }
            }
        }
        Ok(txn)
    }
}

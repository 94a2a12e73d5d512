//! The refusal of writes that a cluster with an anchor could lose (docs/design/anchor.md, "What may
//! be stored").

use crate::{
    node::{Node, SubmitError},
    op::{Op, Persistence, Txn},
    path::Path,
    release::Release,
};

impl Node {
    /// Refuses a transaction that stores something outside the rebuildable subtrees.
    ///
    /// This member's tree may not show yet which kind of znode a set will find. The transaction
    /// that is returned then has the state machine check that.
    pub(super) fn confine_to_rebuildable(&self, txn: Txn) -> Result<Txn, SubmitError> {
        let (Some(subtrees), true) = (&self.config.rebuildable, txn.is_of_application()) else {
            return Ok(txn.setting_only_ephemerals(false));
        };
        let is_listed = |path: &str| subtrees.iter().any(|root: &Path| root.contains_str(path));
        let persistences = || txn.ops().map(Op::persistence);
        // The check of the state machine would refuse these sets too, so it cannot be used.
        let sets_in_subtree = persistences()
            .any(|stored| matches!(stored, Persistence::UnlessEphemeral(path) if is_listed(path)));

        let mut needs_check = false;
        for stored in persistences() {
            let path = match stored {
                Persistence::None => continue,
                Persistence::At(path) | Persistence::UnlessEphemeral(path) if is_listed(path) => {
                    continue;
                }
                Persistence::UnlessEphemeral(path)
                    if self.namespace.is_ephemeral(path).unwrap_or(!sets_in_subtree) =>
                {
                    needs_check = !sets_in_subtree;
                    continue;
                }
                Persistence::At(path) | Persistence::UnlessEphemeral(path) => path,
            };
            return Err(SubmitError::NotRebuildable { path: path.to_owned() });
        }
        // A member of 0.9 would ignore the check, and so apply what the others refuse.
        Ok(txn.setting_only_ephemerals(needs_check && self.namespace.release() >= Release::V0_10))
    }
}

//! The result of a write. It is in `state` because the write queues, which import no handle, pass
//! it on.

use crate::{
    id::Zxid,
    op::{Outcome, Stat},
    path::Path,
};

/// The result of a successful write.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Written {
    /// The cluster's zxid after the write. A read on any member with
    /// [`Consistency::AtLeast`](crate::request::Consistency::AtLeast) this zxid observes the write.
    pub zxid: Zxid,
    /// The outcome of the operation.
    pub outcome: Outcome,
}

impl Written {
    /// Returns the path of the created znode, or `None` if the write did not create one.
    pub fn path(&self) -> Option<&Path> {
        match &self.outcome {
            Outcome::Created { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Returns the stat of the znode that was created, or whose data or ACL was set.
    pub fn stat(&self) -> Option<&Stat> {
        match &self.outcome {
            Outcome::Created { stat, .. } | Outcome::Set { stat } | Outcome::AclSet { stat } => {
                Some(stat)
            }
            _ => None,
        }
    }
}

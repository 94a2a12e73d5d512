//! The result of a write.

use crate::{
    id::Zxid,
    op::{Outcome, Stat},
    path::Path,
};

/// What a write did.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Written {
    /// The cluster's zxid after it; a read elsewhere with
    /// [`Consistency::AtLeast`](crate::request::Consistency::AtLeast) sees it.
    pub zxid: Zxid,
    /// What it did.
    pub outcome: Outcome,
}

impl Written {
    /// The path of the node that was made.
    pub fn path(&self) -> Option<&Path> {
        match &self.outcome {
            Outcome::Created { path, .. } => Some(path),
            _ => None,
        }
    }

    /// The stat of the node that was made or set, or whose list was.
    pub fn stat(&self) -> Option<&Stat> {
        match &self.outcome {
            Outcome::Created { stat, .. } | Outcome::Set { stat } | Outcome::AclSet { stat } => {
                Some(stat)
            }
            _ => None,
        }
    }
}

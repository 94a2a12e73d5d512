//! The result of a write, and its conversions.

use crate::{
    base::{
        id::Zxid,
        op::{FencePosition, OpError, Outcome, Stat},
        path::Path,
    },
    core::{
        request::{Output, RequestError},
        session::Error,
    },
};

/// The result of a successful write.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[cfg_attr(not(feature = "driver"), allow(unreachable_pub, reason = "only handles return it"))]
pub struct Written {
    /// The cluster's zxid after the write. A read on any member with
    /// [`Consistency::AtLeast`](crate::core::request::Consistency::AtLeast) this zxid observes the
    /// write.
    pub zxid: Zxid,
    /// The outcome of the operation.
    pub outcome: Outcome,
}

#[cfg_attr(not(feature = "driver"), allow(unreachable_pub, reason = "only handles return it"))]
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

/// Decodes the output of a transaction.
pub(crate) fn written(output: Result<Output, Error>) -> Result<Written, Error> {
    let Output::Reply { zxid, result, .. } = output? else {
        return Err(Error::unexpected_write_response());
    };
    match result? {
        Some(outcome) => Ok(Written { zxid, outcome }),
        // A transaction always has an outcome. Only other commands lack one.
        None => Err(Error::unexpected_write_response()),
    }
}

/// Removes the fence from the result of a transaction.
pub(crate) fn without_fence(
    done: Result<Written, Error>,
    fence: FencePosition,
) -> Result<Written, Error> {
    let is_single = fence == FencePosition::BeforeSingleOp;
    match done {
        done if fence == FencePosition::Guard => done,
        // `held` tells which branch has run. Both branches start with the fence.
        Ok(Written { zxid, outcome: Outcome::Txn { held, results } }) => {
            let mut results = results.into_iter().skip(1);
            let outcome = if is_single {
                results.next().ok_or_else(Error::unexpected_write_response)?
            } else {
                Outcome::Txn { held, results: results.collect() }
            };
            Ok(Written { zxid, outcome })
        }
        Err(Error::Request(RequestError::Op(OpError::InTxn { index, cause }))) => {
            let error = match index.checked_sub(1) {
                Some(index) if !is_single => OpError::InTxn { index, cause },
                // A failed fence is reported like any failed guard.
                Some(_) | None => *cause,
            };
            Err(Error::Request(RequestError::Op(error)))
        }
        done => done,
    }
}

//! The creation of a znode together with its missing parents, in one write for each.
//!
//! The search for the first missing parent starts at the bottom, so it needs no permission on
//! ancestors that exist. Each step is a write of its own, which holds up no other write.

use std::sync::Arc;

use bytes::Bytes;

use super::{inner::Inner, inner::Latch, writes::WriteOrigin};
use crate::{
    base::{
        op::{CreateMode, Op, OpError, Txn},
        path::Path,
    },
    client::{Error, Written},
};

/// Creates a znode in `mode`, and its missing parents in `parent_mode`. Returns the result for the
/// znode itself, or an error that creating a parent cannot remedy.
pub(super) async fn create_with_parents<F: Future<Output = Result<Written, Error>>>(
    path: Path,
    data: Bytes,
    (mode, parent_mode): (CreateMode, CreateMode),
    submit: impl Fn(Txn) -> F,
) -> Result<Written, Error> {
    // The parents that remain to be created, deepest first.
    let mut missing: Vec<Path> = Vec::new();
    loop {
        let (next, data, mode) = match missing.last() {
            Some(parent) => (parent.clone(), Bytes::new(), parent_mode),
            None => (path.clone(), data.clone(), mode),
        };
        let parent = next.parent();
        let result = submit(Op::Create { path: next.into(), data, mode, acl: None }.into()).await;
        match (result.as_ref().map_err(Error::op_cause), parent) {
            // It does not matter whether another client has created a parent first.
            (Ok(_) | Err(Some(OpError::NodeExists { .. })), _) if !missing.is_empty() => {
                missing.pop();
            }
            (Err(Some(OpError::NoNode { .. })), Some(parent)) => missing.push(parent),
            _ => return result,
        }
    }
}

/// The turn of the call that creates a parent for all calls that have found it missing.
struct CreatorTurn(Latch<()>);

impl Inner {
    /// Creates `parent` and its missing ancestors as persistent znodes. Dropping this withdraws the
    /// write that is queued.
    ///
    /// With `may_wait`, this only waits if another call is doing that. The other call may fail or
    /// be cancelled, so a caller that still finds no parent must call this without `may_wait`.
    pub(super) async fn create_parent(
        self: &Arc<Self>,
        origin: WriteOrigin,
        parent: Path,
        may_wait: bool,
    ) -> Result<(), Error> {
        let mut turn = None;
        let created = self
            .new_parents
            .get_or_create(&parent, || turn.insert(CreatorTurn(Latch::new())).0.clone());
        if may_wait && turn.is_none() {
            created.wait().await;
            return Ok(());
        }

        let submit = |txn| {
            let (write, withdrawal) = self.submit_withdrawable(origin.clone(), txn);
            async move {
                let _withdrawal = withdrawal;
                write.await
            }
        };
        let modes = (CreateMode::Persistent, CreateMode::Persistent);
        match create_with_parents(parent, Bytes::new(), modes, submit).await {
            Err(error) if !matches!(error.op(), Some(OpError::NodeExists { .. })) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for CreatorTurn {
    fn drop(&mut self) {
        self.0.set(());
    }
}

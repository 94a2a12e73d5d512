//! Access to the *reserved* znodes under `/quorate`, in which members coordinate among themselves.
//! Applications cannot change them.

use bytes::Bytes;

use crate::{
    base::{
        op::{CreateMode, Identities, Op, OpError, Txn},
        path::Path,
    },
    client::{Client, Completion, Error, Written},
};

/// A superuser's client, which is exempt from ACLs. Only the transactions that go through this
/// wrapper are also exempt from the protection of reserved znodes.
#[derive(Debug)]
pub(crate) struct ReservedZnodes(Client);

impl ReservedZnodes {
    pub(crate) fn new(client: &Client) -> Self {
        Self(client.with_identities(Identities::superuser()))
    }

    /// Returns the superuser's client, for reads. Its writes cannot change reserved znodes.
    pub(crate) fn client(&self) -> &Client {
        &self.0
    }

    /// Submits a transaction that may change reserved znodes.
    pub(crate) fn txn(&self, txn: Txn) -> Completion<Written> {
        // `internal` exempts the transaction from the protection of reserved znodes.
        self.0.txn(txn.internal())
    }

    /// Creates a reserved znode. `path` must be a valid path.
    pub(crate) fn create(&self, path: &str, data: &str, mode: CreateMode) -> Completion<Written> {
        let path = Path::new(path).expect("reserved paths are valid").into();
        let data = Bytes::copy_from_slice(data.as_bytes());
        self.txn(Txn::new(Op::Create { path, data, mode, acl: None }))
    }

    /// Returns whether a create has failed because the znode exists.
    pub(crate) fn already_exists(error: &Error) -> bool {
        matches!(error.op_cause(), Some(OpError::NodeExists { .. }))
    }
}

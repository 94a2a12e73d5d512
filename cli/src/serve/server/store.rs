//! The data directory of a server on the real file system.

use std::{fs, path::Path, sync::Arc};

use quorate::{
    ClusterId, NodeId,
    wal::{OsFs, WalError, is_store_file},
};

use super::{
    Failure,
    ids::{OpenStore, StoreDir},
};

pub(crate) fn directory(path: &Path, cluster: ClusterId) -> StoreDir {
    StoreDir::new(Arc::new(OsFs), path, cluster)
}

/// Opens the store of the server `id`, and names the options that a mismatch comes from.
pub(crate) fn open(dir: &mut StoreDir, id: NodeId) -> Result<OpenStore, Failure> {
    dir.open(id).map_err(|error| match error {
        WalError::OtherCluster { .. } => format!(
            "{error}. The name comes from --cluster-name or quorate.clusterName. To rename an \
             ensemble, restore a backup with `quorate restore --cluster-name`"
        )
        .into(),
        error => error.into(),
    })
}

/// Returns `true` if `dir` contains files of a store.
pub(crate) fn exists(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(is_store_file))
}

//! The data directory of a server on the real file system.

use std::{fs, path::Path, sync::Arc};

use quorate::{
    ClusterId, NodeId,
    internal::{Fs as _, OsFs, is_store_file},
    wal::WalError,
};

use super::{
    Failure,
    numbered::{OpenStore, StoreDir},
};

/// Returns the handle through which a server opens and replaces its store at `path`.
pub(crate) fn directory(path: &Path, cluster: ClusterId) -> StoreDir {
    StoreDir::new(Arc::new(OsFs), path, cluster)
}

/// Opens the store of the server `id`. If it belongs to another cluster, the error names the
/// options that set the cluster's name.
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

/// Returns a function that says whether the directory that is now at `path` has left it.
pub(super) fn watch_for_move(path: &Path) -> Result<impl Fn() -> bool + use<>, Failure> {
    let pinned = OsFs.pin(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(move || pinned.as_ref().is_some_and(|pinned| pinned.check_pinned().is_err()))
}

/// Returns `true` if `dir` contains files of a store.
pub(crate) fn exists(dir: &Path) -> bool {
    // A directory that cannot be read counts as empty. Opening the store then reports the error.
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(is_store_file))
}

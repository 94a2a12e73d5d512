//! Imports into a new store, without a running server.
//!
//! The cluster counts as restored from a backup, so that the other servers join it, and its zxids
//! start above those of ZooKeeper. The store appears in the data directory only when it is
//! complete.

use std::{fs, io, mem, path::Path};

use quorate::{
    ClusterId, Config, NodeId,
    internal::{Fs as _, OsFs, is_store_file, zookeeper::StoreBuilder},
    options::Limits,
};

use super::{
    fetch::fetch,
    importer::{Failure, Options, ends::Source, tally::Tally},
    state::State,
};
use crate::{
    console, platform, progress,
    serve::server::{numbered::StoreDir, store},
};

/// Creates the store of member `id` in `data`, from the tree that `source` opens.
pub(super) fn import(
    options: &Options,
    source: impl FnOnce() -> Result<Source, Failure>,
    data: &Path,
    cluster: ClusterId,
    id: NodeId,
    limits: Limits,
) -> Result<(), Failure> {
    let mut dir = store::directory(data, cluster);
    if store::exists(data) {
        // Opening fails while a server runs. A server that was started before the import has left
        // an empty store, which is discarded.
        let store = store::open(&mut dir, id).map_err(|error| error.to_string())?;
        if store.restored.has_state() {
            let data = data.display();
            return Err(format!(
                "{data} already holds a cluster: move it away on all servers, or use --to"
            )
            .into());
        }
        dir.discard(store).map_err(|error| error.to_string())?;
    }
    let nothing_written = |error| Failure::from(format!("{error}; nothing was written"));
    let source = source().map_err(nothing_written)?;
    let in_data_dir = |error: io::Error| format!("{}: {error}", data.display());
    let existed = data.exists();
    fs::create_dir_all(data.parent().unwrap_or(data)).map_err(in_data_dir)?;
    platform::file::create_private_directory(data).map_err(in_data_dir)?;
    let staging = data.join(STAGING);
    // The closure releases the directory's lock, also after an error, before the cleanup below
    // deletes the lock file.
    let built = (|| {
        let _lock = dir.lock().map_err(in_data_dir)?;
        remove(&staging).map_err(in_data_dir)?;
        let built = build(options, source, &staging, cluster, id, limits).map_err(nothing_written);
        let moved = built
            .and_then(|()| Ok(install(&staging.join(RESTORED), &dir, data).map_err(in_data_dir)?));
        // The result stands, whether or not the remains can be removed.
        if let Err(error) = remove(&staging) {
            console::log(format_args!("warning: cannot remove {}: {error}", staging.display()));
        }
        moved
    })();
    // A failed import leaves no directory that it has created.
    if built.is_err() && !existed {
        let _ = fs::remove_file(data.join(StoreDir::LOCK));
        let _ = fs::remove_dir(data);
    }
    built
}

/// Builds the store in the subdirectory [`RESTORED`] of `staging`. The tree of a running server is
/// first read into memory.
fn build(
    options: &Options,
    source: Source,
    staging: &Path,
    cluster: ClusterId,
    id: NodeId,
    limits: Limits,
) -> Result<(), Failure> {
    options.check_source(&source)?;
    // This counts the znodes with each outcome, for the summary that `conclude` prints.
    let tally = Tally::default();
    let tree = match source {
        Source::Files(tree) => tree,
        Source::Server(_) => fetch(&source, options, &tally)?,
    };
    // This server is the only voter, until the others have joined.
    let config = Config::founding(cluster, id, [id]).limits(limits).build()?;
    let mut builder = StoreBuilder::new(config);
    State::new(&mut builder, &options.policy, &tally).add_tree(&tree, &options.below)?;
    if !tally.has_failures() {
        console::log("writing the store");
        let describe = || "writing the store".to_owned();
        progress::report(describe, || builder.finish(tree.zxid, &staging.join(RESTORED)))?;
        // The summary has a row for verified znodes, but a new store needs no verifying pass.
        tally.count_made_as_equal();
    }
    // The process is about to exit, which frees millions of znodes much faster.
    mem::forget(tree);
    Ok(tally.conclude(&options.policy)?)
}

/// Moves the files of a store into `data`. That directory may be a mount point, so it cannot be
/// replaced by a rename. If this is interrupted, `change_files` makes the next opening find no
/// store instead of a damaged one.
fn install(from: &Path, dir: &StoreDir, data: &Path) -> io::Result<()> {
    dir.change_files(|| {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if name.to_str().is_some_and(is_store_file) {
                OsFs.rename(&from.join(&name), &data.join(&name))?;
            }
        }
        Ok(())
    })
}

/// Removes a directory if it exists. On Windows, it waits while another program has a file open.
fn remove(dir: &Path) -> io::Result<()> {
    match platform::file::when_unused(|| fs::remove_dir_all(dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The subdirectory of the data directory in which the store is built.
const STAGING: &str = "quorate-import";
/// The subdirectory of [`STAGING`] that holds the finished store.
const RESTORED: &str = "restored";

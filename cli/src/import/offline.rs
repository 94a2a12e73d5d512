//! Imports into a new store, without a running server.
//!
//! The tree is encoded as a backup and restored, so that the other servers join the new cluster,
//! and its zxids start above those of ZooKeeper. The store appears in the data directory only when
//! it is complete.

use std::{fs, io, mem, path::Path};

use quorate::{
    ClusterId, Config, ConfigBuilder, Identities, Limits, NodeId, View,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    node::Consistency,
    wal::is_store_file,
};

use super::{
    fetch::fetch,
    importer::{Failure, Options, ends::Source, tally::Tally},
    state::State,
};
use crate::{
    console, progress,
    serve::server::{
        CLUSTER,
        store::{self, Store},
    },
};

/// Creates the store of member `id` in `data`, from the tree that `source` opens.
pub(super) fn import(
    options: &Options,
    source: impl FnOnce() -> Result<Source, Failure>,
    data: &Path,
    id: NodeId,
    limits: Limits,
) -> Result<(), Failure> {
    if store::exists(data) {
        // This fails while a server runs. One that has waited for the import leaves an empty store.
        let store = Store::open(data, id).map_err(|it| it.to_string())?;
        if store.restored.has_state() {
            let data = data.display();
            return Err(format!("{data} already holds a cluster: move it away, or use --to").into());
        }
        store.discard(data).map_err(|it| it.to_string())?;
    }
    let source = source()?;
    let named = |error: io::Error| format!("{}: {error}", data.display());
    let existed = data.exists();
    fs::create_dir_all(data).map_err(named)?;
    let staging = data.join(STAGING);
    let built = (|| {
        let _lock = store::lock(data).map_err(named)?;
        remove(&staging).map_err(named)?;
        let built = build(options, source, &staging, id, limits);
        let moved = built.and_then(|()| Ok(install(&staging.join(RESTORED), data).map_err(named)?));
        remove(&staging).map_err(named)?;
        moved
    })();
    if built.is_err() && !existed {
        let _ = fs::remove_file(data.join(store::LOCK));
        let _ = fs::remove_dir(data);
    }
    built
}

/// Builds the store in the subdirectory [`RESTORED`] of `staging`.
fn build(
    options: &Options,
    source: Source,
    staging: &Path,
    id: NodeId,
    limits: Limits,
) -> Result<(), Failure> {
    options.check_source(&source)?;
    let tally = Tally::default();
    let tree = match source {
        Source::Files(tree) => tree,
        Source::Server(_) => fetch(&source, options, &tally)?,
    };
    let cluster = ClusterId::named(CLUSTER);
    let config = Config::founding(cluster, id, [id]).limits(limits.clone()).build()?;
    let mut state = State::new(&options.policy, &tally);
    let backup = state.encode(&tree, &options.below, &config)?;
    if !tally.has_failures() {
        console::log("writing the store");
        let config = Config::restoring(cluster, id, [id], backup).limits(limits);
        let describe = || "writing the store".to_owned();
        let view = progress::report(describe, || restore(config, &staging.join(RESTORED)))?;
        state.compare(&view);
        // The process is about to exit, which frees millions of znodes much faster.
        mem::forget(view);
    }
    drop(state);
    mem::forget(tree);
    Ok(tally.conclude(&options.policy)?)
}

/// Runs a sole member until it has committed its initial state, and returns that state.
fn restore(config: ConfigBuilder, dir: &Path) -> Result<View, Failure> {
    let config = config.found_at_once(true).build()?;
    let inbox = Inbox::new();
    let network = MemoryNetwork::new().connect(config.id(), inbox.clone());
    let driver = Driver::spawn(Host::open(config, dir, network, inbox)?)?;
    let client = driver.client().with_identities(Identities::superuser());
    let read = || client.exists(&quorate::Path::root(), Consistency::Linearizable).wait();
    let mut result = read();
    // Writing a large snapshot can take longer than the timeout of a request.
    for _ in 0..READ_RETRIES {
        if result.as_ref().is_err_and(|error| error.is_transient()) && driver.is_running() {
            result = read();
        }
    }
    let view = result.and_then(|_| client.view().wait());
    match driver.stop() {
        Some(why) => Err(why.into()),
        None => Ok(view?),
    }
}

/// Moves the files of a store. The data directory may be a mount point, so it cannot be replaced.
fn install(from: &Path, data: &Path) -> io::Result<()> {
    store::change_files(data, || {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if name.to_str().is_some_and(is_store_file) {
                fs::rename(from.join(&name), data.join(&name))?;
            }
        }
        Ok(())
    })
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The subdirectory of the data directory in which the store is built.
const STAGING: &str = "quorate-import";
/// With a request timeout of 10 s, this allows ten minutes.
const READ_RETRIES: usize = 60;
const RESTORED: &str = "restored";

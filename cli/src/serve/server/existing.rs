//! Detection of data that a new cluster would hide.
//!
//! A server that finds no store may bootstrap a cluster. If it replaces a ZooKeeper whose data was
//! not imported, or if its store is merely in another directory, clients would see an empty tree.
//! An import of older files would likewise hide the last changes in this server's.

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use quorate::Zxid;

use super::{Options, store};
use crate::import;

/// The subdirectory of `dataDir` that holds the store.
pub(crate) const STORE_DIR: &str = "quorate";

/// Snapshots or transaction logs of Apache ZooKeeper.
#[derive(Clone)]
pub(crate) struct ZooKeeperData {
    /// The directory that was written last.
    dir: PathBuf,
    /// All directories with such files, including `dir`.
    dirs: BTreeSet<PathBuf>,
    modified: SystemTime,
    /// The arguments with which `quorate import` finds the data and the store.
    import_arguments: String,
}

impl ZooKeeperData {
    /// Returns the data that the server must not hide. Call it before opening the store, which
    /// would make the store look recent.
    pub(super) fn to_preserve(options: &Options) -> Result<Option<Self>, String> {
        let found = match Self::find(options) {
            // The option also lets a server start that may not read ZooKeeper's files.
            Err(_) if options.bootstrap_empty == Some(true) => None,
            found => found?,
        };
        if let Some(existing) = &found {
            existing.check_older_than(options.data()?)?;
        }
        Ok(found)
    }

    /// Looks in and around the data directory.
    pub(super) fn find(options: &Options) -> Result<Option<Self>, String> {
        let data = options.data()?;
        let id = options.id()?;
        let settings = &options.zoo_cfg;
        let dirs = [settings.data_dir.as_deref(), settings.data_log_dir.as_deref()];
        let mut found = Vec::new();
        for dir in dirs.into_iter().flatten().chain([data]).chain(enclosing(data)) {
            // ZooKeeper keeps its snapshots and logs in this subdirectory.
            let files = dir.join("version-2");
            let newest = newest(&files, is_zookeeper_data).map_err(|error| {
                format!("cannot check {} for data of ZooKeeper: {error}", files.display())
            })?;
            let import_arguments = match &settings.file {
                Some(file) => format!("--config {}", file.display()),
                None => {
                    format!("--from-data {} --data {} --id {id}", dir.display(), data.display())
                }
            };
            found.extend(newest.map(|modified| (modified, files, import_arguments)));
        }
        let dirs = found.iter().map(|(_, dir, _)| dir.clone()).collect();
        let latest = found.into_iter().max_by_key(|(modified, ..)| *modified);
        Ok(latest.map(|(modified, dir, import_arguments)| Self {
            dir,
            dirs,
            modified,
            import_arguments,
        }))
    }

    /// Reads the zxid of the last change in the files.
    pub(super) fn last_change(&self) -> Result<Zxid, String> {
        import::last_change(&self.dirs).map(Zxid::new).map_err(|error| {
            format!(
                "cannot compare ZooKeeper's files with an import: {error}. Let this user read \
                 them, or move them away to give them up"
            )
        })
    }

    /// Returns the remedies for an import that lacks the last changes in these files. `data` is the
    /// directory of the store.
    pub(super) fn steps_after_stale_import(&self, data: &Path) -> String {
        let dirs: Vec<_> = self.dirs.iter().map(|dir| dir.display().to_string()).collect();
        format!(
            "To serve the later changes, stop all servers, move {} away on each, which gives up \
             any writes since the import, and run `quorate import {}` on this one. To give up \
             ZooKeeper's later changes instead, move {} away",
            data.display(),
            self.import_arguments,
            dirs.join(" and ")
        )
    }

    /// Fails if ZooKeeper has run since the store in `data` was last written.
    fn check_older_than(&self, data: &Path) -> Result<(), String> {
        let written = newest(data, quorate::internal::is_store_file).ok().flatten();
        if written.is_none_or(|written| written >= self.modified) {
            return Ok(());
        }
        Err(format!(
            "ZooKeeper has written to {0} after quorate last wrote to {1}, so this server would \
             hide those changes. To serve them, move {1} away on all servers, and run `quorate \
             import {2}` on one. To give them up, move {0} away",
            self.dir.display(),
            data.display(),
            self.import_arguments
        ))
    }
}

/// Explains why the server does not start a cluster, and what the operator can do.
impl fmt::Display for ZooKeeperData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} holds data of ZooKeeper, so this server does not bootstrap an empty cluster: stop \
             the server with the most recent data, run `quorate import {}` there, and start it \
             again. To start with an empty tree, for example to import over the network, pass \
             --bootstrap-empty to all servers, and run `quorate init` on one",
            self.dir.display(),
            self.import_arguments
        )
    }
}

/// Fails if there is a store one level above or below the data directory, where a restore or a
/// change between `--data` and `dataDir` may have left it.
pub(crate) fn check_no_misplaced_store(data: &Path) -> Result<(), String> {
    let below = data.join(STORE_DIR);
    match enclosing(data).into_iter().chain([&*below]).find(|dir| store::exists(dir)) {
        None => Ok(()),
        Some(dir) => Err(format!(
            "{0} holds a store, but the data directory is {1}: move the files of the store there, \
             or pass --data {0}",
            dir.display(),
            data.display()
        )),
    }
}

/// Returns the parent of `data` if `data` is named `STORE_DIR`. The parent may then be the
/// `dataDir` of a ZooKeeper.
fn enclosing(data: &Path) -> Option<&Path> {
    if !data.ends_with(STORE_DIR) {
        return None;
    }
    let parent = data.parent()?;
    Some(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })
}

/// Returns whether the file `name` holds transactions. `snapshot.0` does not: ZooKeeper writes it
/// on its first start.
fn is_zookeeper_data(name: &str) -> bool {
    let mut parts = name.split('.');
    let kind = parts.next();
    let zxid = parts.next().and_then(|hex| u64::from_str_radix(hex, 16).ok());
    matches!((kind, zxid), (Some("log"), Some(_)) | (Some("snapshot"), Some(1..)))
}

/// Returns the latest modification time of the matching files in `dir`.
fn newest(dir: &Path, matches: fn(&str) -> bool) -> io::Result<Option<SystemTime>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    let mut newest = None;
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(matches) {
            newest = newest.max(Some(entry.metadata()?.modified()?));
        }
    }
    Ok(newest)
}

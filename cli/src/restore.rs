//! The `restore` command, which turns a backup into the store of a new cluster's first member.
//!
//! The member may be a `Member`, or a server of `quorate serve`. A server that is configured with a
//! `zoo.cfg` keeps its store in the subdirectory [`STORE_DIR`] of ZooKeeper's `dataDir`, beside the
//! file `myid` with its number and ZooKeeper's own files in `version-2`.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use clap::{Args, ValueHint};
use quorate::{
    Bytes, ClusterId, Config, Consistency, NodeId,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    internal::{BackupSummary, Fs as _, OsFs, decode_backup},
};

use crate::{
    cluster::member_id,
    failure::Failure,
    platform::file::{DIRECTORY_LOCK, give_files_to_owner, lock_directory, when_unused},
    print, progress,
    serve::{
        server::{CLUSTER, Named, cluster_name, existing::STORE_DIR},
        zoo_cfg::read_myid,
    },
};

#[derive(Args)]
pub(crate) struct Restore {
    /// File written by `quorate backup`, or `-` for standard input
    backup: PathBuf,
    /// Name of the cluster, as configured on its members. Choose a new one for another
    /// environment, or if data directories of the old cluster may return [default: the name in the
    /// backup]
    #[arg(long)]
    name: Option<String>,
    /// Name of the ensemble, as for `serve`, in place of --name; with a zoo.cfg, its
    /// quorate.clusterName
    #[arg(long, value_name = "NAME", conflicts_with = "name", value_parser = Named(cluster_name))]
    cluster_name: Option<String>,
    /// Data directory of the first member; must be empty or not exist. With a zoo.cfg, it is the
    /// subdirectory `quorate` of dataDir
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data: PathBuf,
    /// Id of the first member [default: the `myid` of dataDir, or 1]
    #[arg(long, value_parser = member_id)]
    id: Option<NodeId>,
}

impl Restore {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        self.check_directory()?;
        let id = self.member_id()?;
        let mut backup = Vec::new();
        let read = || decode_backup(crate::backup::open(&self.backup)?, |chunk| backup.push(chunk));
        let summary = progress::report(|| "reading the backup".to_owned(), read)
            .map_err(|error| self.failure(&error))?;
        let name = self.name(&summary)?;
        let bytes = backup.iter().map(Bytes::len).sum();
        // No other member can exist yet, so this one skips the time of listening for a cluster.
        let config = Config::restoring(ClusterId::named(&name), id, [id], backup);
        let config = summary.configure(config).found_at_once(true).build();
        let config = config.map_err(|error| self.failure(&error))?;
        // The member decodes the tree again, and one copy in memory is enough.
        drop(summary);
        let in_data_dir = |error| Failure::io(&self.data, error);
        let staging = Staging::create(&self.data).map_err(in_data_dir)?;
        // Another restore may have finished since the first check.
        self.check_directory()?;
        self.bootstrap(config, bytes, &staging.path)?;
        self.hand_over(&staging.path);
        staging.commit().map_err(in_data_dir)?;
        print::note(format_args!(
            "{} is the first member of the new cluster `{name}`, with id {id}",
            self.data.display()
        ));
        print::note(
            "start the other members with empty data directories, and do not restore the backup \
             there: the cluster accepts writes once a majority of its voters has joined",
        );
        Ok(())
    }

    /// Returns the name of the new cluster.
    fn name(&self, backup: &BackupSummary) -> Result<String, Failure> {
        let given = self.cluster_name.clone().or_else(|| self.name.clone());
        let recorded = backup.label.as_ref().and_then(|label| label.cluster_name.clone());
        // Every backup has a hash of the name, which can confirm the default of `quorate serve`.
        let confirmed = (backup.cluster == ClusterId::named(CLUSTER)).then(|| CLUSTER.to_owned());
        given.or(recorded).or(confirmed).ok_or_else(|| {
            Failure::usage(format!(
                "{} does not record the name of its cluster: pass the name that the members are \
                 configured with in --name, or in --cluster-name for `quorate serve`",
                self.backup.display()
            ))
        })
    }

    /// Gives the new `store` to the owner of the data directory, who probably runs the member.
    fn hand_over(&self, store: &Path) {
        let dir = self.data.display();
        match give_files_to_owner(store, &self.data) {
            Ok(true) => print::note(format_args!(
                "the store belongs to root: if the member runs as another user, give it {dir} with \
                 `chown -R`"
            )),
            Ok(false) => {}
            Err(error) => print::note(format_args!(
                "warning: cannot give the store to the owner of {dir}: {error}; do so with \
                 `chown -R` before you start the member"
            )),
        }
    }

    /// Fails unless the data directory is empty or missing.
    fn check_directory(&self) -> Result<(), Failure> {
        let dir = self.data.display();
        if ["myid", "version-2", STORE_DIR].iter().any(|name| self.data.join(name).exists()) {
            return Err(Failure::failed(format!(
                "{dir} is not empty: if it is the dataDir of a zoo.cfg, use --data {}",
                self.data.join(STORE_DIR).display()
            )));
        }
        match first_entry(&self.data).map_err(|error| Failure::io(&self.data, error))? {
            Some(entry) => Err(Failure::failed(format!(
                "{dir} is not empty (it contains {}): a backup must be restored into a new \
                 directory",
                entry.display()
            ))),
            None => Ok(()),
        }
    }

    /// Returns the id of the new member, and checks that `serve` would open its store.
    fn member_id(&self) -> Result<NodeId, Failure> {
        let given = self.id.unwrap_or(NodeId::new(1).expect("1 is a valid id"));
        let file = self.data.with_file_name("myid");
        // Without a `myid` beside it, the directory does not belong to a zoo.cfg.
        let Ok(Some(myid)) = read_myid(&file) else { return Ok(given) };
        if !self.data.ends_with(STORE_DIR) {
            print::note(format_args!(
                "warning: with a zoo.cfg, `quorate serve` uses {}, not {}",
                self.data.with_file_name(STORE_DIR).display(),
                self.data.display()
            ));
            return Ok(given);
        }
        // The help of `--name` suggests a new name, but a server opens only a store of the cluster
        // that its zoo.cfg names. So a name other than the default, `CLUSTER`, must come from
        // `--cluster-name`, whose help mentions the zoo.cfg.
        if let Some(name) = self.name.as_ref().filter(|name| *name != CLUSTER) {
            return Err(Failure::usage(format!(
                "--name {name}: the cluster of `quorate serve` is named `{CLUSTER}`; if the \
                 zoo.cfg of each server has `quorate.clusterName={name}`, use --cluster-name {name}"
            )));
        }
        if let Some(id) = self.id.filter(|&id| id != myid) {
            print::note(format_args!("warning: --id is {id}, but {} has {myid}", file.display()));
        }
        Ok(self.id.unwrap_or(myid))
    }

    fn failure(&self, error: &dyn std::fmt::Display) -> Failure {
        Failure::failed(format!("cannot restore {}: {error}", self.backup.display()))
    }

    /// Runs a single-member cluster in `dir` until the backup, which has `bytes`, is committed.
    fn bootstrap(&self, config: Config, bytes: usize, dir: &Path) -> Result<(), Failure> {
        let inbox = Inbox::new();
        // The member has no peers, so its transport leads nowhere.
        let network = MemoryNetwork::new().connect(config.id(), inbox.clone());
        let host = Host::builder(config)
            .transport(network, inbox)
            .open(dir)
            .map_err(|error| self.failure(&error))?;
        let driver = Driver::spawn(host).map_err(|error| self.failure(&error))?;
        let root = quorate::Path::root();
        let client = driver.client();
        // A linearizable read is answered only after the backup has been committed.
        let read = || client.exists(&root, Consistency::Linearizable).wait();
        let is_full = || client.status().wait().is_ok_and(|status| status.disk.is_full);
        let full = format!("the disk of {} is full: free space", self.data.display());
        let describe = || {
            let reason = if is_full() { format!("; waiting, as {full}") } else { String::new() };
            format!("restoring {bytes} bytes{reason}")
        };
        let result = progress::report(describe, || {
            let mut result = read();
            // Writing a large snapshot can take longer than the timeout of a request.
            for _ in 0..READ_RETRIES {
                if result.as_ref().is_err_and(|error| error.is_transient()) && driver.is_running() {
                    result = read();
                }
            }
            result
        });
        let lacks_space = result.is_err() && is_full();
        // `stop` returns a reason only if the member had already ended by itself.
        match driver.stop() {
            Some(why) => Err(self.failure(&why)),
            // A denial by the backup's ACL on the root also shows that the backup is committed.
            None if crate::status::is_answered(&result) => Ok(()),
            None if lacks_space => Err(self.failure(&full)),
            None => result.map(drop).map_err(|error| self.failure(&error)),
        }
    }
}

/// A subdirectory of the data directory, in which the store is built. Dropping it deletes all that
/// was not committed.
///
/// It is not a sibling, because the data directory may be the root of a volume.
struct Staging {
    path: PathBuf,
    target: PathBuf,
    /// Locks the data directory against other restores.
    _lock: File,
    /// The files that an unfinished commit has moved to the data directory.
    moved: Vec<PathBuf>,
}

impl Staging {
    fn create(target: &Path) -> io::Result<Self> {
        OsFs.create_dir(target)?;
        let lock = lock_directory(target).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                io::Error::other("another restore into this directory is in progress")
            }
            _ => error,
        })?;
        let path = target.join(STAGING);
        // This is left from a restore that was killed. A running one would hold the lock.
        // `when_unused` retries on Windows while another program has one of the files open.
        if path.exists() {
            when_unused(|| fs::remove_dir_all(&path))?;
        }
        Ok(Self { path, target: target.to_owned(), _lock: lock, moved: Vec::new() })
    }

    /// Moves the store into the data directory.
    fn commit(mut self) -> io::Result<()> {
        let entries = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name()));
        let mut names = entries.collect::<io::Result<Vec<_>>>()?;
        // The manifest is moved last. A member refuses a store without one, so it cannot open a
        // partly moved store.
        names.sort_by_key(|name| name == "MANIFEST");
        for name in names {
            let file = self.target.join(&name);
            OsFs.rename(&self.path.join(&name), &file)?;
            self.moved.push(file);
            OsFs.sync_dir(&self.target)?;
        }
        self.moved.clear();
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        for file in self.moved.iter().rev() {
            let _ = OsFs.remove(file);
        }
        let _ = when_unused(|| fs::remove_dir_all(&self.path));
    }
}

/// Returns an entry of `dir`, other than the `lost+found` of a new volume, the staging directory of
/// a restore, and the file with which `lock_directory` locks `dir` on Windows.
fn first_entry(dir: &Path) -> io::Result<Option<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name != "lost+found" && name != STAGING && DIRECTORY_LOCK.is_none_or(|lock| name != lock)
        {
            return Ok(Some(name.into()));
        }
    }
    Ok(None)
}

/// The name of the [`Staging`] directory.
const STAGING: &str = "restore.tmp";
/// With a request timeout of 10 s, this allows ten minutes.
const READ_RETRIES: usize = 60;

//! The `backup` and `restore` commands.

use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use clap::Args;
use quorate::{
    ClusterId, Config, NodeId, OpError, Path,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    node::Consistency,
};

use crate::{cluster::Cluster, ended::Failure};

#[derive(Args)]
pub(crate) struct Backup {
    /// File to create. It will contain all data, including password hashes
    file: PathBuf,
}

impl Backup {
    /// Writes the backup. The file appears under its name only when it is complete.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let named = |error| Failure::failed(format!("{}: {error}", self.file.display()));
        if self.file.exists() {
            let why = io::Error::new(io::ErrorKind::AlreadyExists, "the file already exists");
            return Err(named(why));
        }
        let client = cluster.client()?;
        eprintln!("requesting a snapshot of the cluster's state");
        let image = client.image().wait().map_err(|error| match error.op() {
            Some(OpError::NoAuth { .. }) => Failure::failed(
                "permission denied: a backup contains all data, so it requires a superuser; \
                 authenticate with --user and --password-file",
            ),
            _ => error.into(),
        })?;
        let part = self.file.with_extension("part");
        let mut options = OpenOptions::new();
        let mut out = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
        let out =
            out.as_mut().map_err(|error| named(io::Error::new(error.kind(), error.to_string())))?;
        let mut bytes = 0;
        for chunk in image.chunks() {
            out.write_all(&chunk).map_err(named)?;
            bytes += chunk.len();
        }
        out.sync_all().map_err(named)?;
        std::fs::rename(&part, &self.file).map_err(named)?;
        eprintln!("wrote {bytes} bytes, up to transaction {}", image.zxid());
        Ok(())
    }
}

#[derive(Args)]
pub(crate) struct Restore {
    /// File written by `quorate backup`
    backup: PathBuf,
    /// Name of the new cluster, as configured on its members. A new name keeps members of the old
    /// cluster out. With `serve`, it must be `zookeeper`
    #[arg(long, default_value = "zookeeper")]
    name: String,
    /// Data directory of the first member; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Id of the first member; a `Member` cluster starts with 1
    #[arg(long, default_value = "1")]
    id: u64,
}

impl Restore {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let id = NodeId::new(self.id).ok_or_else(|| Failure::usage("--id must be at least 1"))?;
        let unreadable = |error| Failure::failed(format!("{}: {error}", self.data.display()));
        if !is_empty(&self.data).map_err(unreadable)? {
            let dir = self.data.display();
            return Err(Failure::failed(format!(
                "{dir} is not empty: a backup must be restored into a new directory"
            )));
        }
        let named = |error| Failure::failed(format!("{}: {error}", self.backup.display()));
        let backup = [std::fs::read(&self.backup).map_err(named)?.into()];
        let cluster = ClusterId::named(&self.name);
        let config = Config::restoring(cluster, id, [id], backup).found_at_once(true).build();
        let (config, inbox) = (config.map_err(Failure::failed)?, Inbox::new());
        let network = MemoryNetwork::new().connect(id, inbox.clone());
        let host = Host::open(config, &self.data, network, inbox).map_err(Failure::failed)?;
        let driver = Driver::spawn(host).map_err(Failure::failed)?;
        let read = driver.client().get(&Path::root(), Consistency::Linearizable).wait();
        if let Some(why) = driver.stop() {
            return Err(Failure::failed(why));
        }
        read?;
        eprintln!("{} is the first member of the new cluster `{}`", self.data.display(), self.name);
        eprintln!(
            "start the other members with empty data directories, and do not restore the backup \
             there: the cluster accepts writes once a majority of its voters has joined"
        );
        Ok(())
    }
}

/// Returns `true` if `dir` does not exist, or contains at most the `lost+found` of a new volume.
fn is_empty(dir: &std::path::Path) -> io::Result<bool> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

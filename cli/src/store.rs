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

use crate::{cluster::Cluster, ended::Ended};

#[derive(Args)]
pub(crate) struct Backup {
    /// A new file. All data is in it, and hashes that stand for passwords
    file: PathBuf,
}

impl Backup {
    /// The file is there once all of it is.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Ended> {
        let named = |error| Ended::failed(format!("{}: {error}", self.file.display()));
        if self.file.exists() {
            let why = io::Error::new(io::ErrorKind::AlreadyExists, "it is there already");
            return Err(named(why));
        }
        let client = cluster.client()?;
        eprintln!("asking for the state of the cluster");
        let image = client.image().wait().map_err(|error| match error.op() {
            Some(OpError::NoAuth { .. }) => Ended::failed(
                "a backup has all data in it, so only a superuser of the members may take one: \
                 say who with --user and --password-file",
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
        eprintln!("{bytes} bytes, up to transaction {}", image.zxid());
        Ok(())
    }
}

#[derive(Args)]
pub(crate) struct Restore {
    /// What `backup` has written
    backup: PathBuf,
    /// The name of the new cluster, as its members have it; another one than before keeps old
    /// members out. That of `serve` is always `zookeeper`
    #[arg(long, default_value = "zookeeper")]
    name: String,
    /// An empty directory, or none yet: the data of the first member
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The number of that member; `Member` begins with 1
    #[arg(long, default_value = "1")]
    id: u64,
}

impl Restore {
    pub(crate) fn run(&self) -> Result<(), Ended> {
        let id = NodeId::new(self.id).ok_or_else(|| Ended::usage("--id is 1 or more"))?;
        let unreadable = |error| Ended::failed(format!("{}: {error}", self.data.display()));
        if !is_empty(&self.data).map_err(unreadable)? {
            let dir = self.data.display();
            return Err(Ended::failed(format!(
                "{dir} is not empty: a backup needs a new directory"
            )));
        }
        let named = |error| Ended::failed(format!("{}: {error}", self.backup.display()));
        let backup = [std::fs::read(&self.backup).map_err(named)?.into()];
        let cluster = ClusterId::named(&self.name);
        let config = Config::restoring(cluster, id, [id], backup).found_at_once(true).build();
        let (config, inbox) = (config.map_err(Ended::failed)?, Inbox::new());
        let network = MemoryNetwork::new().connect(id, inbox.clone());
        let host = Host::open(config, &self.data, network, inbox).map_err(Ended::failed)?;
        let driver = Driver::spawn(host).map_err(Ended::failed)?;
        let read = driver.client().get(&Path::root(), Consistency::Linearizable).wait();
        if let Some(why) = driver.stop() {
            return Err(Ended::failed(why));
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

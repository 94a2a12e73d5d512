//! The `backup` command, which saves an image of the cluster's whole state.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read, Write},
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{
    Bytes,
    client::Client,
    internal::{BackupLabel, Fs as _, OsFs},
    node::Image,
    status::{Divergence, Status},
};
use tempfile::NamedTempFile;

use crate::{
    cluster::Cluster, failure::Failure, format, platform::file::when_unused, print, progress,
    status,
};

#[derive(Args)]
pub(crate) struct Backup {
    /// File to create, or `-` for standard output. It will contain all data, including password
    /// hashes
    file: PathBuf,
    /// If the cluster has no quorum, save the most recent state of the members in --connect, which
    /// may lack acknowledged writes
    #[arg(long)]
    stale: bool,
}

impl Backup {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        // Find problems with the output before the transfer.
        let output = Output::open(&self.file)?;
        let (image, status) = self.fetch(cluster)?;
        let name = quorate::internal::cluster_name(&status).or(cluster.name());
        let label =
            BackupLabel { cluster_name: name.map(str::to_owned), taken_ms: format::now_ms() };
        let bytes =
            output.write(&Vec::from_iter([label.encode()].into_iter().chain(image.chunks())))?;
        print::note(format_args!("wrote {bytes} bytes, up to transaction {}", image.zxid()));
        Ok(())
    }

    /// Downloads a current image. With `--stale`, it falls back to the member with the most
    /// recent state, so that a cluster that is lost for good can still be restored.
    fn fetch(&self, cluster: &Cluster) -> Result<(Image, Status), Failure> {
        let client = cluster.client()?;
        print::note("requesting a snapshot of the cluster's state");
        // `status::current` succeeds only if a quorum confirms that the member is up to date.
        let failure = match status::current(&client, QUORUM_TIMEOUT) {
            Ok(status) => return Ok((download(&client, &status)?, status)),
            Err(failure) => failure,
        };
        if !self.stale {
            return Err(failure.reworded(|why| {
                format!(
                    "{why}. No backup was written; without a quorum, --stale saves a state that \
                     may lack acknowledged writes"
                )
            }));
        }
        let (address, status) = most_recent_member(cluster)?;
        print::note(format_args!(
            "warning: the cluster has no quorum; backing up member {} at {address}, which may lack \
             the latest writes",
            status.id
        ));
        let client = cluster.connector_of_member(address)?.allow_stale_images().start();
        Ok((download(&client.map_err(Failure::failed)?, &status)?, status))
    }
}

/// Opens a backup, or standard input if `path` is `-`. Here and below, `when_unused` repeats an
/// operation while another program has the file open, which blocks it only on Windows.
pub(crate) fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    if path != Path::new("-") {
        return Ok(Box::new(when_unused(|| File::open(path))?));
    }
    if io::stdin().is_terminal() {
        return Err(io::Error::other("standard input is a terminal: redirect it from a backup"));
    }
    Ok(Box::new(io::stdin().lock()))
}

fn download(client: &Client, status: &Status) -> Result<Image, Failure> {
    let Status { znodes, tree_bytes, .. } = status;
    let describe = || format!("receiving {znodes} znodes with {tree_bytes} bytes");
    progress::report(describe, || client.image().wait())
        // If the permission is missing, the message goes on with "requires a superuser".
        .map_err(|error| Failure::of_superuser("a backup contains all data, so it", error))
}

/// Returns the member in `--connect` that has the most recent state.
fn most_recent_member(cluster: &Cluster) -> Result<(&str, Status), Failure> {
    let mut requests = Vec::new();
    for address in cluster.addresses() {
        let client = cluster.connector_of_member(address)?.start().map_err(Failure::usage)?;
        requests.push((address, client.status()));
    }
    let start = Instant::now();
    let mut members = Vec::new();
    let mut problems = Vec::new();
    // If no member responds, wait for the requests to fail, because their errors give the cause.
    while !requests.is_empty() && (members.is_empty() || start.elapsed() < STATUS_TIMEOUT) {
        thread::sleep(POLL_INTERVAL);
        requests.retain_mut(|(address, request)| {
            match request.try_take() {
                None => return true,
                Some(Ok(status)) if has_state(&status) => members.push((*address, status)),
                Some(Ok(_)) => problems.push(format!("{address} has no valid copy of the data")),
                Some(Err(error)) => problems.push(error.to_string()),
            }
            false
        });
    }
    members.into_iter().max_by_key(|(_, status)| status.zxid).ok_or_else(|| {
        Failure::unreachable(format!("no member can provide a backup: {}", problems.join("; ")))
    })
}

/// Returns whether the member has a state that is safe to back up. `belongs` is false until the
/// member has the state of a cluster, and a quarantined member's state differs from that of the
/// majority.
fn has_state(status: &Status) -> bool {
    status.belongs && !matches!(status.divergence, Some(Divergence::Quarantined(_)))
}

enum Output<'a> {
    Stdout,
    /// A private file that gets the name `path` when it is complete, and is deleted otherwise.
    File {
        path: &'a Path,
        temporary: NamedTempFile,
    },
}

impl<'a> Output<'a> {
    fn open(path: &'a Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(Failure::usage("a backup is binary: redirect it, or name a file"));
            }
            return Ok(Self::Stdout);
        }
        // Unlike `exists`, this also finds a dangling symbolic link, which occupies the name too.
        if path.symlink_metadata().is_ok() {
            return Err(Failure::failed(format!(
                "{}: the file already exists; name a new one, or `-` for standard output",
                path.display()
            )));
        }
        let temporary = NamedTempFile::with_prefix_in(".quorate-backup-", directory_of(path));
        Ok(Self::File { path, temporary: temporary.map_err(|error| Failure::io(path, error))? })
    }

    /// Writes the chunks, and returns their size.
    fn write(self, chunks: &[Bytes]) -> Result<usize, Failure> {
        match self {
            // Unlike with other commands, a closed pipe is an error: the backup is incomplete.
            Self::Stdout => copy(chunks, &mut io::stdout().lock())
                .map_err(|error| Failure::failed(format!("cannot write to stdout: {error}"))),
            Self::File { path, temporary } => {
                save(chunks, temporary, path).map_err(|error| Failure::io(path, error))
            }
        }
    }
}

fn save(chunks: &[Bytes], mut temporary: NamedTempFile, path: &Path) -> io::Result<usize> {
    let bytes = copy(chunks, temporary.as_file_mut())?;
    progress::report(|| "syncing the backup".to_owned(), || temporary.as_file().sync_all())?;
    // `persist_noclobber` consumes the file and returns it on failure, for the next attempt.
    let mut unnamed = Some(temporary);
    when_unused(|| {
        let temporary = unnamed.take().expect("a failed attempt returns the file");
        temporary.persist_noclobber(path).map_err(|failed| {
            unnamed = Some(failed.file);
            failed.error
        })
    })?;
    // A directory without the permission to read cannot be opened for a sync. The backup is
    // complete, so that is no error.
    match OsFs.sync_dir(directory_of(path)) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(bytes),
    }
}

fn copy(chunks: &[Bytes], out: &mut impl Write) -> io::Result<usize> {
    let total: usize = chunks.iter().map(Bytes::len).sum();
    let written = AtomicUsize::new(0);
    let describe = || format!("wrote {} of {total} bytes", written.load(Ordering::Relaxed));
    progress::report(describe, || {
        for chunk in chunks {
            out.write_all(chunk)?;
            written.fetch_add(chunk.len(), Ordering::Relaxed);
        }
        out.flush().map(|()| total)
    })
}

/// Returns the directory of `file`. The parent of a bare name is empty, which cannot be opened.
fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The time to wait for a quorum before falling back to one member. It outlasts an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// The time to wait for the status of further members, once one of them can provide a backup.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

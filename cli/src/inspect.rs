//! The `inspect` command, which describes and verifies a backup, or the store of a stopped member.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use quorate::{
    ClusterId, NodeId,
    internal::{Fs as _, MemoryFs, is_store_file},
    node::Restored,
    wal::{Wal, WalError, WalStatus},
};
use serde_json::json;

use crate::{
    backup,
    cluster::{Cluster, directory},
    failure::Failure,
    format, platform, print, progress,
};

#[derive(Args)]
pub(crate) struct Inspect {
    /// A backup, `-` for one on standard input, or the data directory of a member; all of its data
    /// is read into memory
    #[arg(value_name = "FILE|DIR")]
    dir: PathBuf,
    /// Also list each log entry
    #[arg(long)]
    entries: bool,
}

impl Inspect {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        if self.dir == Path::new("-") || self.dir.metadata().is_ok_and(|found| !found.is_dir()) {
            return self.inspect_backup(cluster);
        }
        if self.dir.try_exists().is_ok_and(|exists| !exists) {
            let path = self.dir.display();
            return Err(Failure::failed(format!("{path}: no such directory or file")));
        }
        let dir = directory(&self.dir)?;
        // A running member would change the files while they are being read.
        let _lock = lock(dir)?;
        let (mut log, restored, owner) =
            progress::report(|| "reading the store".to_owned(), || open(dir))?;
        progress::report(|| "verifying the store".to_owned(), || verify(&mut log))
            .map_err(Failure::failed)?;
        print_facts(facts(owner, &restored, &log.status()), cluster)?;
        if !self.entries {
            return Ok(());
        }
        for entry in &restored.entries {
            let index = entry.index;
            let term = entry.term;
            let bytes = entry.data.len();
            print::say(&if cluster.json {
                print::json(&json!({ "index": index, "term": term, "bytes": bytes }))
            } else {
                format!("{index:>12} term {term:>4} {bytes:>9} bytes {:?}", entry.kind)
            })?;
        }
        Ok(())
    }

    fn inspect_backup(&self, cluster: &Cluster) -> Result<(), Failure> {
        let file = &self.dir;
        if self.entries {
            return Err(Failure::usage("--entries requires a store: a backup has no log"));
        }
        let summarize = || quorate::internal::decode_backup(backup::open(file)?, drop);
        let summary = progress::report(|| "verifying the backup".to_owned(), summarize)
            .map_err(|error| Failure::io(file, error))?;
        let label = summary.label.as_ref();
        let name = label.and_then(|label| label.cluster_name.as_deref());
        let facts = vec![
            ("cluster_name", name.map_or(NOT_RECORDED.to_owned(), print::line)),
            ("taken", label.map_or(NOT_RECORDED.to_owned(), |label| format::time(label.taken_ms))),
            ("lineage", summary.view.lineage().to_string()),
            ("transaction", summary.view.zxid().to_string()),
            ("release", summary.release.to_string()),
            ("znodes", summary.znodes.to_string()),
            ("ephemerals", summary.ephemerals.to_string()),
            ("tree_bytes", summary.tree_bytes.to_string()),
            ("state", INTACT.to_owned()),
        ];
        print_facts(facts, cluster)
    }
}

fn print_facts(facts: Vec<(&str, String)>, cluster: &Cluster) -> Result<(), Failure> {
    if cluster.json {
        let facts = facts.into_iter().map(|(name, value)| (name.to_owned(), value.into()));
        return print::say(&print::json(&serde_json::Value::Object(facts.collect())));
    }
    facts.into_iter().try_for_each(|(name, value)| print::say(&format!("{name:<16}{value}")))
}

/// Locks the store against its member, without requiring write access. Returns `None` if there is
/// no lock file.
fn lock(dir: &Path) -> Result<Option<File>, Failure> {
    let path = dir.join(LOCK);
    // On Windows, `when_unused` retries while another program, such as a virus scanner, blocks the
    // file.
    let file = match platform::file::when_unused(|| File::open(&path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(|error| Failure::io(&path, error))?,
    };
    match platform::file::lock_shared(&file) {
        Ok(()) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(Failure::failed(format!("{} is locked: is its member running?", dir.display())))
        }
        Err(error) => Err(Failure::io(&path, error)),
    }
}

/// Opens an in-memory copy of the store, because opening a store writes to it.
fn open(dir: &Path) -> Result<(Wal, Restored, (ClusterId, NodeId)), Failure> {
    // A store opens only with its own cluster and member id, which the user need not know. These
    // guesses are corrected from the errors, in at most three attempts.
    let mut cluster = ClusterId::named("");
    let mut node = NodeId::new(1).expect("1 is a valid id");
    let files = read(dir)?;
    // The copy has the path of the original, so that errors name the real files.
    let copy = &std::path::absolute(dir).map_err(|error| Failure::io(dir, error))?;
    loop {
        let fs = MemoryFs::new();
        fs.create_dir(copy).map_err(Failure::failed)?;
        for (name, bytes) in &files {
            fs.put(&copy.join(name), bytes);
        }
        match quorate::internal::open_wal(Arc::new(fs), copy, cluster, node, Default::default()) {
            // Retry with the ids that the store reports.
            Err(WalError::OtherCluster { found, .. }) if found != cluster => cluster = found,
            Err(WalError::OtherNode { found, .. }) if found != node => node = found,
            Err(error) => return Err(Failure::failed(error)),
            Ok((log, restored)) => return Ok((log, restored, (cluster, node))),
        }
    }
}

/// Returns the names and the contents of the store's files.
fn read(dir: &Path) -> Result<Vec<(String, Vec<u8>)>, Failure> {
    // The lock file also records how far the log was durable. Without that, a log whose end was
    // destroyed would look complete.
    let is_needed = |name: &&str| is_store_file(name) || *name == LOCK;
    let mut files = Vec::new();
    let mut is_store = false;
    for entry in std::fs::read_dir(dir).map_err(|error| Failure::io(dir, error))? {
        let path = entry.map_err(|error| Failure::io(dir, error))?.path();
        if let Some(name) = path.file_name().and_then(|name| name.to_str()).filter(is_needed) {
            is_store |= name == MANIFEST;
            let bytes = platform::file::when_unused(|| std::fs::read(&path))
                .map_err(|error| Failure::io(&path, error))?;
            files.push((name.to_owned(), bytes));
        }
    }
    if is_store {
        return Ok(files);
    }
    // With a zoo.cfg, the store is in this subdirectory of `dataDir`. Users often pass `dataDir`
    // itself.
    let below = dir.join("quorate");
    let dir = dir.display();
    Err(Failure::failed(if below.join(MANIFEST).exists() {
        format!("{dir}: no store found, but there is one in {}", below.display())
    } else {
        format!("{dir}: no store found ({MANIFEST} is missing)")
    }))
}

/// Scrubs the store, which verifies the checksums of its full segments and its snapshots. Opening
/// it has already read the log and the newest snapshot.
fn verify(log: &mut Wal) -> Result<(), WalError> {
    let status = log.status();
    let bytes = status.bytes + status.snapshot_bytes;
    // Scrubbing starts over after the last file, and never reports an end. The steps of one pass
    // are therefore overestimated, as a repetition is harmless. Each file can add a partial step:
    // each segment, which counts twice as a margin, and each of at most four snapshots.
    let spare_steps = 2 * status.segments as u64 + 4;
    for _ in 0..bytes / SCRUB_STEP_BYTES + spare_steps {
        let Some(chore) = log.scrub() else { break };
        log.chore_done(chore.run())?;
    }
    Ok(())
}

fn facts(
    (cluster, node): (ClusterId, NodeId),
    restored: &Restored,
    log: &WalStatus,
) -> Vec<(&'static str, String)> {
    let entries = match (restored.entries.first(), restored.entries.last()) {
        (Some(first), Some(last)) => format!("{} to {}", first.index, last.index),
        _ => "none".to_owned(),
    };
    let mut facts = vec![
        ("cluster", cluster.to_string()),
        ("member", node.to_string()),
        ("store", restored.store.to_string()),
        // The counter includes this command's own opening of the copy.
        ("openings", (restored.boot.counter - 1).to_string()),
        ("log", format!("{} bytes in {} segments", log.bytes, log.segments)),
        ("entries", entries),
    ];
    if let Some(state) = restored.hard_state {
        facts.push(("term", state.term.to_string()));
        facts.push(("committed", state.commit.to_string()));
    }
    if let Some(snapshot) = &restored.snapshot {
        let bytes: usize = snapshot.chunks.iter().map(|chunk| chunk.len()).sum();
        let index = snapshot.index;
        let term = snapshot.term;
        facts.push(("snapshot", format!("{bytes} bytes, up to entry {index} of term {term}")));
    }
    // Opening has cut off a damaged last batch, which may have been acknowledged.
    let verdict = if restored.tail_cut {
        "the last batch is damaged: the member catches up before it votes"
    } else {
        INTACT
    };
    facts.push(("state", verdict.to_owned()));
    facts
}

const INTACT: &str = "whole: every checksum holds";
const NOT_RECORDED: &str = "not recorded";
const LOCK: &str = "LOCK";
/// The file that every store has.
const MANIFEST: &str = "MANIFEST";
/// A lower bound on the bytes that one scrub step reads, unless the step ends a file. It must not
/// exceed `SCRUB_BYTES` in the library's `wal::chore`, or `verify` could stop too early.
const SCRUB_STEP_BYTES: u64 = 1 << 20;

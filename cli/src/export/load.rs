//! The `load` command, which creates the znodes of an export.
//!
//! It reads the file twice. The first pass finds every mistake and conflict, and writes nothing.

use std::{
    collections::HashSet,
    fs::File,
    hash::{BuildHasher as _, RandomState},
    io::{self, BufRead as _, BufReader, Read as _, Seek as _},
    iter,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
};

use clap::Args;
use quorate::{
    Bytes, Client, Consistency, Error, Path,
    options::Limits,
    tree::{Acl, CreateMode, Lifetime, Op, OpError, Stat, Txn},
};
use serde_json::json;

use super::{is_of_cluster, record::Record};
use crate::{cluster::Cluster, failure::Failure, format, pipeline::send_all, print, progress};

#[derive(Args)]
pub(crate) struct Load {
    /// File written by `quorate export`, or `-` for standard input
    file: PathBuf,
    /// Replace the value and the ACL of each existing znode that differs from its line
    #[arg(long)]
    overwrite: bool,
}

/// A znode to load.
struct Line {
    number: usize,
    record: Record,
    /// Whether the file lacks this ancestor of its line's znode, which may exist in any form.
    is_implied: bool,
}

/// One reading of the file.
struct Pass<'a> {
    command: &'a Load,
    client: &'a Client,
    limits: &'a Limits,
    writes: bool,
    /// The hashes of the paths so far, and of their ancestors. The cluster's limit on znodes bounds
    /// their number.
    seen: HashSet<u64>,
    /// The hashes of those paths that the tree lacked. It lacks their children too, so these need
    /// no read.
    absent: HashSet<u64>,
    hasher: RandomState,
    totals: Totals,
}

/// A znode in the tree.
type Existing = (Bytes, Stat, Acl);

#[derive(Default)]
struct Totals {
    created: usize,
    replaced: usize,
    unchanged: usize,
}

impl Load {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let mut file = self.open().map_err(|error| Failure::io(&self.file, error))?;
        let client = cluster.client()?;
        let limits = client.status().wait()?.limits;
        let mut pass = |writes: bool| {
            let mut pass = Pass {
                command: self,
                client: &client,
                limits: &limits,
                writes,
                seen: HashSet::new(),
                absent: HashSet::new(),
                hasher: RandomState::new(),
                totals: Totals::default(),
            };
            let lines = AtomicUsize::new(0);
            let verb = if writes { "loaded" } else { "checked" };
            let describe = || format!("{verb} {} lines", lines.load(Ordering::Relaxed));
            progress::report_on_terminal(describe, || pass.read(&mut file, &lines))?;
            Ok::<_, Failure>(pass.totals)
        };
        pass(false)
            .map_err(|failure| failure.reworded(|why| format!("{why}. Nothing was written")))?;
        let Totals { created, replaced, unchanged } = pass(true).map_err(|failure| {
            failure.reworded(|why| {
                format!("{why}. Earlier lines may have been loaded, and a repetition skips them")
            })
        })?;
        let result = json!({ "created": created, "replaced": replaced, "unchanged": unchanged });
        let created = format::count(created, "znode");
        let sentence =
            format!("created {created}, replaced {replaced}, left {unchanged} unchanged");
        print::result(cluster.json, &result, &sentence)
    }

    /// Opens the file. A pipe is copied, so that it can be read twice.
    fn open(&self) -> io::Result<File> {
        if self.file.metadata().is_ok_and(|found| found.is_file()) {
            return File::open(&self.file);
        }
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut crate::backup::open(&self.file)?, &mut copy)?;
        Ok(copy)
    }

    fn failure_at(&self, number: usize, why: impl std::fmt::Display) -> Failure {
        Failure::failed(print::line(&format!("{}, line {number}: {why}", self.file.display())))
    }
}

impl Pass<'_> {
    /// Reads the whole file, and counts its lines in `count`.
    fn read(&mut self, file: &mut File, count: &AtomicUsize) -> Result<(), Failure> {
        let in_file = |error| Failure::io(&self.command.file, error);
        file.rewind().map_err(in_file)?;
        let mut reader = BufReader::new(file);
        // JSON takes up to six bytes for one of a value.
        let line_max = 6 * self.limits.payload_bytes_max as u64 + LINE_EXTRA_BYTES;
        let mut batch: Vec<Line> = Vec::new();
        let mut batch_bytes = 0;
        let mut text = Vec::new();
        loop {
            text.clear();
            let length = reader.by_ref().take(line_max).read_until(b'\n', &mut text);
            if length.map_err(in_file)? == 0 {
                return self.load(&batch);
            }
            let number = count.fetch_add(1, Ordering::Relaxed) + 1;
            let lines = if text.len() as u64 == line_max {
                Err(format!("it exceeds the limit of {line_max} bytes"))
            } else {
                self.parse(number, &text)
            };
            for line in lines.map_err(|why| self.command.failure_at(number, why))? {
                // A line can take two operations, and its ACL counts like its data.
                let bytes = text.len() + line.record.path.as_str().len();
                let is_full = 2 * (batch.len() + 1) > self.limits.txn_ops_max.min(BATCH_OPS_MAX)
                    || batch_bytes + bytes > self.limits.payload_bytes_max / 2;
                if is_full {
                    self.load(&batch)?;
                    batch.clear();
                    batch_bytes = 0;
                }
                batch_bytes += bytes;
                batch.push(line);
            }
        }
    }

    /// Returns the znode of a line, after those of its ancestors that the file has not named.
    fn parse(&mut self, number: usize, text: &[u8]) -> Result<Vec<Line>, String> {
        if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
            return Err("the file is in UTF-16: save it as UTF-8".to_owned());
        }
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let record = Record::parse(text)?;
        let path = &record.path;
        let bytes_max = self.limits.payload_bytes_max;
        if record.data.len() > bytes_max {
            let bytes = record.data.len();
            return Err(format!("the value has {bytes} bytes; the cluster's limit is {bytes_max}"));
        }
        let depth = path.as_str().matches('/').count();
        if depth > Path::DEPTH_MAX {
            return Err(format!("the path has {depth} levels; the limit is {}", Path::DEPTH_MAX));
        }
        if is_of_cluster(path) {
            return Err(format!("{path} belongs to the cluster itself: remove the line"));
        }
        if !self.seen.insert(self.hasher.hash_one(path)) {
            return Err(format!("{path} is listed twice, or after one of its descendants"));
        }
        let mut lines: Vec<Line> = iter::successors(path.parent(), Path::parent)
            .take_while(|ancestor| self.seen.insert(self.hasher.hash_one(ancestor)))
            .map(|path| Record {
                path,
                data: Bytes::new(),
                acl: None,
                lifetime: Lifetime::Unlimited,
            })
            .map(|record| Line { number, record, is_implied: true })
            .collect();
        if self.seen.len() as u64 > self.limits.nodes_max as u64 {
            let max = self.limits.nodes_max;
            return Err(format!("the file has more znodes than the cluster's limit of {max}"));
        }
        lines.reverse();
        lines.push(Line { number, record, is_implied: false });
        Ok(lines)
    }

    /// Compares the lines with the tree and, in the second pass, writes them in one transaction.
    fn load(&mut self, batch: &[Line]) -> Result<(), Failure> {
        let mut ops = Vec::new();
        // The line of each operation.
        let mut numbers = Vec::new();
        for (line, existing) in batch.iter().zip(self.look_up(batch)) {
            let planned = self.plan(line, existing);
            ops.extend(planned.map_err(|why| self.command.failure_at(line.number, why))?);
            numbers.resize(ops.len(), line.number);
        }
        if !self.writes || ops.is_empty() {
            return Ok(());
        }
        let Err(error) = self.client.txn(quorate::internal::lasting(Txn::all(ops))).wait() else {
            return Ok(());
        };
        Err(match error.op() {
            Some(OpError::InTxn { index, cause }) => {
                let number = usize::try_from(*index).ok().and_then(|index| numbers.get(index));
                let remedy = match **cause {
                    OpError::NoAuth { .. } => {
                        "; the ACLs in the file apply too, so load it as a superuser"
                    }
                    _ => "",
                };
                self.command.failure_at(*number.unwrap_or(&numbers[0]), format!("{cause}{remedy}"))
            }
            _ => error.into(),
        })
    }

    /// Returns the znode that the tree has for each line.
    fn look_up(&mut self, batch: &[Line]) -> Vec<Result<Option<Existing>, Error>> {
        let path = |&index: &usize| &batch[index].record.path;
        let mut unknown = Vec::new();
        for index in 0..batch.len() {
            let parent = path(&index).parent().map(|parent| self.hasher.hash_one(&parent));
            if parent.is_some_and(|parent| self.absent.contains(&parent)) {
                self.absent.insert(self.hasher.hash_one(path(&index)));
            } else {
                unknown.push(index);
            }
        }

        let mut existing = Vec::from_iter(batch.iter().map(|_| Ok(None)));
        let mut found = Vec::new();
        let values =
            send_all(&unknown, |index| self.client.get(path(index), Consistency::Linearizable));
        for (index, value) in unknown.into_iter().zip(values) {
            match value {
                Ok(value) => found.push((index, value)),
                Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => {
                    self.absent.insert(self.hasher.hash_one(path(&index)));
                }
                Err(error) => existing[index] = Err(error),
            }
        }
        let acls = send_all(&found, |(index, _)| {
            self.client.get_acl(path(index), Consistency::Linearizable)
        });
        for ((index, (data, stat)), acl) in found.into_iter().zip(acls) {
            existing[index] = match acl {
                // It was deleted between the two reads.
                Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => Ok(None),
                acl => acl.map(|(acl, _)| Some((data, stat, acl))),
            };
        }
        existing
    }

    /// Returns the operations that give the znode the content of its line.
    fn plan(
        &mut self,
        line: &Line,
        existing: Result<Option<Existing>, Error>,
    ) -> Result<Vec<Op>, String> {
        let Record { path, data, acl, lifetime } = line.record.clone();
        let (old_data, stat, old_acl) = match existing {
            Ok(Some(existing)) => existing,
            Ok(None) => {
                let mode = match lifetime {
                    Lifetime::Container => CreateMode::Container,
                    Lifetime::Ttl(ttl) => CreateMode::Ttl(ttl),
                    _ => CreateMode::Persistent,
                };
                self.totals.created += 1;
                return Ok(vec![Op::Create { path: path.into(), data, mode, acl }]);
            }
            Err(error) if error.op().is_some() && line.is_implied => return Ok(Vec::new()),
            Err(error) => return Err(error.to_string()),
        };
        if stat.owner.is_some() {
            return Err(format!("{path} exists, and belongs to a session"));
        }
        if line.is_implied {
            return Ok(Vec::new());
        }
        let new_acl = acl.filter(|acl| *acl != old_acl);
        // A znode cannot become a container, and differs from one only in outlasting its children.
        let has_lifetime = stat.lifetime == lifetime || lifetime == Lifetime::Container;
        let has_value = old_data == data && has_lifetime;
        if has_value && new_acl.is_none() {
            self.totals.unchanged += 1;
            return Ok(Vec::new());
        }
        if !self.command.overwrite {
            let what = if has_value { "ACL" } else { "value or lifetime" };
            return Err(format!("{path} exists with another {what}: --overwrite replaces it"));
        }
        self.totals.replaced += 1;
        let set_acl = new_acl.map(|acl| Op::SetAcl { path: path.clone(), acl, version: None });
        let set_value = (!has_value).then(|| match lifetime {
            Lifetime::Ttl(ttl) => Op::PutWithTtl { path, data, ttl },
            Lifetime::Container => Op::Set { path, data, version: None },
            _ => Op::Put { path, data },
        });
        Ok(set_value.into_iter().chain(set_acl).collect())
    }
}

/// The room in a line for all but the value.
const LINE_EXTRA_BYTES: u64 = 1 << 20;
/// The operations of one batch, and so its reads in flight. A member limits those for all clients
/// together.
const BATCH_OPS_MAX: usize = 2_048;

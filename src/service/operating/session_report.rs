//! The format of the znode in which a service names its instance and describes its jobs
//! (docs/design/operating.md, "The report of a session"). `service/reporter` writes it, and the
//! command line reads it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    str,
    time::Duration,
};

use bytes::Bytes;

use super::session_records;
use crate::base::{
    id::{SessionId, Zxid},
    path::Path,
};

/// The data of `/quorate/sessions/<id>`: a header, and then one fact in each line. A reader ignores
/// the lines that it does not know.
///
/// It names no path, because a client that may not read a recipe's znodes may still be allowed to
/// read this report. A claim is identified by the czxid of its znode. Each age is measured at the
/// time of the write, which is the znode's mtime.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SessionRecord {
    /// The name of the instance.
    pub name: String,
    /// The name of its machine.
    pub host: String,
    /// The id of its process.
    pub pid: u32,
    /// Its version of this crate.
    pub version: String,
    /// The longest TTL that the session has had.
    pub ttl: Duration,
    /// The times since claims were granted, for the claims that were granted over a second after
    /// their znodes were created.
    pub held: BTreeMap<Zxid, Duration>,
    /// The [checksums](RecentFailure::checksum_of) of the recipes at which the service has waited.
    /// At these recipes, `held` lists every claim that has lasted for a second, even one that was
    /// granted at once. A claim there that `held` lacks has therefore just been granted, however
    /// old its znode is.
    pub contended: BTreeSet<u32>,
    /// The times since the jobs of leaders returned, by their claims. This tells an election whose
    /// job has finished from one that nobody runs.
    pub finished: BTreeMap<Zxid, Duration>,
    /// The ages of the scheduled runs in progress, by the claim of their leader.
    pub running: BTreeMap<Zxid, Duration>,
    /// The times for which async jobs have been blocking their threads, by their claims.
    pub stalled: BTreeMap<Zxid, Duration>,
    /// The latest failures of leaders' and partitions' jobs.
    pub failures: Vec<RecentFailure>,
    /// Whether `held` may lack claims, because there are too many to list, or because a waiting
    /// call is not being polled and so does not notice its grant.
    pub is_truncated: bool,
}

/// The latest failure of one job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecentFailure {
    /// The [checksum](Self::checksum_of) of the recipe's path.
    pub checksum: u32,
    /// The partition, if the job is that of one.
    pub partition: Option<u32>,
    /// The number of consecutive failures.
    pub count: u32,
    /// The time since the failure.
    pub age: Duration,
}

impl SessionRecord {
    /// Returns the znode of a session's report.
    pub fn path(session: SessionId) -> Path {
        session_records().join(&session.to_string()).expect("a number is a valid name")
    }

    /// Reads a report. Returns `None` if it lacks the header, the name or the TTL.
    pub fn parse(data: &[u8]) -> Option<Self> {
        let mut report = Self::default();
        for line in str::from_utf8(data).ok()?.strip_prefix(HEADER)?.lines() {
            // A malformed line is skipped, so that the rest of the report can still be shown.
            report.read_line(line);
        }
        if report.name.is_empty() || report.ttl.is_zero() {
            return None;
        }
        Some(report)
    }

    /// Adds the fact in `line`. Returns `None` if the line is malformed.
    fn read_line(&mut self, line: &str) -> Option<()> {
        let (key, value) = line.split_once(' ').unwrap_or((line, ""));
        match key {
            "name" => value.clone_into(&mut self.name),
            "host" => value.clone_into(&mut self.host),
            "version" => value.clone_into(&mut self.version),
            "pid" => self.pid = value.parse().ok()?,
            "ttl" => self.ttl = Duration::from_millis(value.parse().ok()?),
            "held" => insert_age(&mut self.held, value)?,
            "contended" => {
                self.contended.insert(value.parse().ok()?);
            }
            "finished" => insert_age(&mut self.finished, value)?,
            "running" => insert_age(&mut self.running, value)?,
            "stalled" => insert_age(&mut self.stalled, value)?,
            "failed" => self.failures.push(RecentFailure::parse(value)?),
            "truncated" => self.is_truncated = true,
            _ => {}
        }
        Some(())
    }

    pub(in crate::service) fn encode(&self) -> Bytes {
        let Self { name, host, pid, version, .. } = self;
        // In milliseconds, and rounded up, because `quorate evict` may rely on this value to
        // outwait the session's lease.
        let ttl = self.ttl.as_micros().div_ceil(1_000);
        let mut text =
            format!("{HEADER}name {name}\nhost {host}\npid {pid}\nversion {version}\nttl {ttl}\n");

        let ages = [
            ("held", &self.held),
            ("running", &self.running),
            ("stalled", &self.stalled),
            ("finished", &self.finished),
        ];
        // Writing to a `String` cannot fail, so the results below are ignored.
        for (key, ages) in ages {
            for (claim, age) in ages {
                let _ = writeln!(text, "{key} {} {}", claim.as_u64(), age.as_millis());
            }
        }
        for checksum in &self.contended {
            let _ = writeln!(text, "contended {checksum}");
        }
        for RecentFailure { checksum, partition, count, age } in &self.failures {
            let _ = write!(text, "failed {checksum} {count} {}", age.as_millis());
            if let Some(partition) = partition {
                let _ = write!(text, " {partition}");
            }
            text.push('\n');
        }
        if self.is_truncated {
            text.push_str("truncated\n");
        }
        text.into()
    }
}

/// Returns the number that stands for the path of a recipe in a report, whether the recipe has
/// failed or is contended.
pub(in crate::service) fn recipe_checksum(path: &Path) -> u32 {
    crc32c::crc32c(path.as_str().as_bytes())
}

impl RecentFailure {
    /// Returns the number that stands for `path`, here and in [`SessionRecord::contended`].
    pub fn checksum_of(path: &Path) -> u32 {
        recipe_checksum(path)
    }

    /// Reads the value of a `failed` line.
    fn parse(value: &str) -> Option<Self> {
        let mut words = value.split(' ');
        Some(Self {
            checksum: next_number(&mut words)?.try_into().ok()?,
            count: next_number(&mut words)?.try_into().ok()?,
            age: Duration::from_millis(next_number(&mut words)?),
            partition: next_number(&mut words).and_then(|partition| partition.try_into().ok()),
        })
    }
}

/// Reads a czxid and an age in milliseconds from `value`, and adds them to `ages`.
fn insert_age(ages: &mut BTreeMap<Zxid, Duration>, value: &str) -> Option<()> {
    let mut words = value.split(' ');
    let claim = Zxid::new(next_number(&mut words)?);
    let age = Duration::from_millis(next_number(&mut words)?);
    ages.insert(claim, age);
    Some(())
}

fn next_number<'a>(words: &mut impl Iterator<Item = &'a str>) -> Option<u64> {
    words.next()?.parse().ok()
}

/// The first line of a report.
const HEADER: &str = "quorate:session\n";

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "quorate:session\nname web 1\nhost h\npid 7\nversion 0.5.0\nttl 1500\n\
        held 4 1000\nrunning 5 2000\nstalled 6 5000\nfinished 3 10\ncontended 7\n\
        failed 9 2 300 3\nfailed 8 1 0\ntruncated\n";

    #[test]
    fn the_format_is_stable() {
        let report = SessionRecord::parse(TEXT.as_bytes()).unwrap();
        assert_eq!((report.name.as_str(), report.pid), ("web 1", 7));
        assert_eq!(report.stalled[&Zxid::new(6)], Duration::from_secs(5));
        assert_eq!(report.failures[0].partition, Some(3));
        assert_eq!(report.encode(), TEXT);
    }

    #[test]
    fn unknown_lines_are_ignored_but_a_record_needs_its_ttl() {
        let extended = format!("{TEXT}zone a\nheld x\n");
        assert_eq!(SessionRecord::parse(extended.as_bytes()).unwrap().encode(), TEXT);
        assert_eq!(SessionRecord::parse(TEXT.replace("ttl", "lease").as_bytes()), None);
    }
}

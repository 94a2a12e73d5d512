//! A workload of scans, which must each equal one version of a subtree.
//!
//! A transaction takes the subtree from one version to the next, and its operations depend only on
//! the number of the version. The model therefore knows every version, even if the writer got no
//! response.
//!
//! Under `SCANNED` are the marker `a`, which holds the version, the groups `g0` to `g2` with keys
//! such as `g1/k0`, and the leased znode `z`. Version 0 is the empty subtree. Each key holds the
//! version that has last put it.
//!
//! Between the first two pages of each scan, the scanning process writes the next version. The
//! check `scans` requires that the result equals one version, that this version was current at the
//! scan's zxid, and that it is no older than any version that was seen before the scan began.

use std::{
    collections::BTreeMap,
    pin::pin,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;

use super::journal::Journal;
use crate::{
    base::{
        id::{LeaseId, Zxid},
        op::{Check, Child, ChildRange, Guard, List, Op, OpError, Outcome, Relation, Txn},
        path::Path,
    },
    client::{Completion, Error, Scan, Session, Written},
    core::request::Consistency,
    sim::{Instance, Rng},
};

/// The versions that any process has seen, each with the zxid that created it.
#[derive(Debug, Default)]
pub(super) struct Versions(BTreeMap<u64, Zxid>);

impl Versions {
    fn latest(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(&version, _)| version)
    }
}

/// One member's state in this workload.
#[derive(Debug, Default)]
pub(super) struct ScanWorkload {
    scan: Option<Scanning>,
    write: Option<Completion<Written>>,
}

#[derive(Debug)]
struct Scanning {
    /// The latest version that was seen before the scan began.
    version_min: u64,
    first_page: Completion<Scan>,
    /// Set once the first page has arrived.
    scan: Option<Scan>,
    found: Vec<Child>,
}

impl ScanWorkload {
    /// Starts a scan, unless one is in progress.
    pub(super) fn submit(&mut self, journal: &Journal, at: &Instance<'_>) {
        self.scan.get_or_insert_with(|| {
            let list = List::of(path("")).end(LEASED).recursive().with_data().with_stat();
            Scanning {
                version_min: journal.versions.latest(),
                first_page: at.client.scan(list.limit(PAGE), Consistency::Linearizable),
                scan: None,
                found: Vec::new(),
            }
        });
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.scan.is_some() || self.write.is_some()
    }

    /// Takes the next step of a scan. Once the first page has arrived, this writes the next
    /// version, and reads on only after that. The later pages must still show the earlier version,
    /// which detects the mutant `scan-sees-writes`.
    pub(super) fn poll(
        &mut self,
        session: Option<&Session>,
        journal: &mut Journal,
        at: &Instance<'_>,
    ) -> Result<(), String> {
        if let Some(write) = &mut self.write {
            let Some(result) = write.try_take() else { return Ok(()) };
            self.write = None;
            record_write(result, &mut journal.versions)?;
        }
        let Some(scanning) = &mut self.scan else { return Ok(()) };
        let Some(scan) = &mut scanning.scan else {
            match scanning.first_page.try_take() {
                None => {}
                Some(Err(_)) => self.scan = None,
                Some(Ok(scan)) => {
                    scanning.scan = Some(scan);
                    let txn =
                        advance(journal.versions.latest(), session.map(|own| own.id().lease()));
                    self.write = Some(match session {
                        Some(session) => session.txn(txn),
                        None => at.client.txn(txn),
                    });
                }
            }
            return Ok(());
        };
        let zxid = scan.zxid();
        let result = loop {
            let next = pin!(scan.next()).poll(&mut Context::from_waker(Waker::noop()));
            match next {
                Poll::Pending => return Ok(()),
                Poll::Ready(Some(Ok(child))) => scanning.found.push(child),
                // A scan may fail under faults. Only a complete one is checked.
                Poll::Ready(Some(Err(_))) => break Ok(()),
                Poll::Ready(None) => break scanning.check(zxid, &mut journal.versions),
            }
        };
        self.scan = None;
        result
    }
}

impl Scanning {
    /// Checks that a complete scan has the version that the subtree had at `zxid`.
    fn check(&self, zxid: Zxid, versions: &mut Versions) -> Result<(), String> {
        let marker = self.found.first().filter(|child| child.name == MARKER);
        let version = marker.and_then(|marker| marker.data.as_deref()).map_or(0, number);
        let created = marker.and_then(|marker| marker.stat).map_or(Zxid::ZERO, |stat| stat.mzxid);
        let next = versions.0.range(version + 1..).next();
        // The version must not be stale, must exist at `zxid`, and must not be replaced by then.
        if version < self.version_min || created > zxid || next.is_some_and(|(_, &at)| at <= zxid) {
            return Err(format!("a scan at {zxid} has version {version} of {versions:?}"));
        }
        versions.0.insert(version, created);
        let entry = |child: &Child| (child.name.clone(), child.data.clone().unwrap_or_default());
        let found: Vec<_> = self.found.iter().map(entry).collect();
        let expected = model(version);
        if found != expected {
            return Err(format!("a scan at {zxid} has {found:?}, not {expected:?}"));
        }
        Ok(())
    }
}

/// The change that leads to a version: a range of groups is deleted, and then keys are put.
struct Step {
    /// The first name of the range, and the name after it.
    deleted: [String; 2],
    put: [String; 3],
}

impl Step {
    fn to(version: u64) -> Self {
        let mut rng = Rng::new(version);
        // Half of the ranges lie beyond the last group, and delete nothing.
        let start = rng.below(2 * GROUPS);
        Self {
            deleted: [start, start + 1 + rng.below(2)].map(|group| format!("g{group}")),
            put: [(); 3].map(|()| format!("g{}/k{}", rng.below(GROUPS), rng.below(2))),
        }
    }
}

/// Returns a transaction that takes the subtree from `version` to the next. If the subtree has
/// another version by then, the transaction reads the marker instead.
fn advance(version: u64, lease: Option<LeaseId>) -> Txn {
    let Step { deleted: [start, end], put } = Step::to(version + 1);
    let put_leased =
        |name: &str, lease| Op::PutLeased { path: path(name), data: data(version + 1), lease };
    let is_current = Check::Value { is: Relation::Equal, to: data(version) };
    let ops = [
        put_leased(MARKER, None),
        // Each put with `lease` makes the writer's session the owner. `LEASED` thus moves between
        // sessions. The key `put[0]` loses its owner again in the puts that are chained below.
        put_leased(LEASED, lease),
        Op::DeleteRange(ChildRange::of(path("")).start(start).end(end)),
        put_leased(&put[0], lease),
    ];
    Txn::all(ops.into_iter().chain(put.iter().map(|name| put_leased(name, None))))
        .guard(Guard { path: path(MARKER), check: Check::AbsentOr(Box::new(is_current)) })
        .or_else([Op::GetIfPresent { path: path(MARKER) }])
}

/// Returns the znodes of a version, in the order of a scan.
fn model(version: u64) -> Vec<(String, Bytes)> {
    let mut znodes = BTreeMap::new();
    for version in 1..=version {
        let Step { deleted: [start, end], put } = Step::to(version);
        znodes.retain(|name: &String, _| !(&start..&end).contains(&name));
        znodes.insert(MARKER.to_owned(), data(version));
        for name in put {
            // A put creates its group, if that is missing. The group's name is the first two
            // characters of the key.
            znodes.insert(name[..2].to_owned(), Bytes::new());
            znodes.insert(name, data(version));
        }
    }
    znodes.into_iter().collect()
}

/// Checks the result of `advance`, and records the version that it has created or read.
fn record_write(result: Result<Written, Error>, versions: &mut Versions) -> Result<(), String> {
    let written = match result {
        Ok(written) => written,
        // One of the operations has failed, although `advance` makes only valid ones.
        Err(error) if matches!(error.op(), Some(OpError::InTxn { .. })) => {
            return Err(format!("a valid transaction failed: {error}"));
        }
        // Any other error is the effect of a fault, and reveals no version.
        Err(_) => return Ok(()),
    };
    let Outcome::Txn { results, .. } = &written.outcome else { return Ok(()) };
    // The fourth and the fifth operation put the same key, with a lease and without. The version in
    // the stat of that znode must grow, although its owner changes. This detects the mutant
    // `move-resets-version`.
    if let [_, _, _, leased, released, ..] = &results[..] {
        let version = |outcome: &Outcome| match outcome {
            Outcome::Created { stat, .. } | Outcome::Set { stat } => Some(stat.version),
            _ => None,
        };
        if version(released) <= version(leased) {
            return Err(format!("a version has repeated: {leased:?}, and then {released:?}"));
        }
    }
    match &results[..] {
        // The guard has failed, and the second branch has read the marker.
        [Outcome::Node { data, stat }] => versions.0.insert(number(data), stat.mzxid),
        // Version 1 of the subtree has created the marker, whose own version starts at 0.
        [Outcome::Created { stat, .. } | Outcome::Set { stat }, ..] => {
            versions.0.insert(stat.version + 1, written.zxid)
        }
        _ => return Err(format!("unexpected results {results:?}")),
    };
    Ok(())
}

fn path(name: &str) -> Path {
    format!("{SCANNED}/{name}").trim_end_matches('/').parse().expect("valid")
}

fn data(version: u64) -> Bytes {
    version.to_string().into()
}

fn number(data: &[u8]) -> u64 {
    String::from_utf8_lossy(data).parse().expect("the marker holds a number")
}

/// The root of the subtree.
pub(super) const SCANNED: &str = "/scanned";
/// The first child, which holds the version.
const MARKER: &str = "a";
/// The last child. It is deleted when its session ends, which the model cannot predict, so the
/// range of each scan ends before it.
const LEASED: &str = "z";
/// The number of groups. It is so small that the bounds of all deleted ranges have one digit, and
/// thus sort like their numbers.
const GROUPS: u64 = 3;
/// The znodes per page. Most versions need more than one page.
const PAGE: u32 = 4;

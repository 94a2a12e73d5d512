//! Surveys, which find all jobs and their state in the tree (docs/design/operating.md,
//! "Discovery").
//!
//! A scan fills an `Index` with the znodes that may belong to jobs, and `assemble` confirms them.
//! The reports of the sessions then name the owner of each claim.

mod assemble;
mod drains;
mod failures;
mod index;
mod instances;
mod job;
mod problems;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem, thread,
    time::{Duration, Instant},
};

use quorate::{
    Client, Consistency, Error, Path, Zxid,
    internal::operating::{Contender, FailedJob, RecentFailure},
    tree::{Child, List},
};

use self::index::Index;
pub(crate) use self::{
    drains::{Acls, Marker},
    index::{Hidden, may_be_claim},
    instances::Instances,
    job::{Claim, Job, Kind, ScheduleState},
    problems::{Problem, ProblemKind},
};
use crate::{failure::Failure, fleet::Fleet, format};

/// One reading of the state of all jobs in a subtree, with their claims, the reports and the
/// markers of drains.
pub(crate) struct Survey {
    /// The time at which it was taken, in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    /// Sorted by path.
    pub(crate) jobs: Vec<Job>,
    pub(crate) instances: Instances,
    /// The drain markers at, below and above the root, sorted by name.
    pub(crate) markers: Vec<Marker>,
    /// The znodes whose subtrees an ACL hides.
    pub(crate) hidden: Hidden,
    /// The time since the last search of the whole subtree, if this survey has read only the jobs
    /// that were known.
    pub(crate) search_age: Option<Duration>,
}

/// Takes repeated surveys of one subtree.
pub(crate) struct Surveyor {
    root: Path,
    last_scan: Option<Scan>,
    /// The subtrees of the jobs that the last scan has found.
    known: Vec<Path>,
    /// The czxid of the last leader's claim in each election, and when it was seen. An election
    /// without candidates is an empty znode, so only this memory can show it as vacant.
    elections: BTreeMap<Path, (Zxid, Instant)>,
}

/// The cost and the result of the last scan of the whole subtree.
struct Scan {
    ended_at: Instant,
    duration: Duration,
    znodes: u64,
    /// The checksums of the paths of the jobs that had failed by then, and of those that it found.
    checksums: BTreeSet<u32>,
    hidden: Hidden,
}

impl Survey {
    /// Takes a survey on which a command can act. If a claim is so new that its session may not
    /// have written its report yet, it waits and takes another.
    pub(crate) fn settled(fleet: &mut Fleet<'_>, root: &Path) -> Result<Self, Failure> {
        let survey = Surveyor::new(root.clone()).survey(fleet)?;
        let is_new = |claim: &Claim| {
            survey.instances.report_of(claim).is_none()
                && claim.age(survey.now_ms).is_none_or(|age| age < REPORT_DELAY)
        };
        if !survey.jobs.iter().flat_map(Job::claims).any(is_new) {
            return Ok(survey);
        }
        thread::sleep(REPORT_DELAY);
        Surveyor::new(root.clone()).survey(fleet)
    }

    pub(crate) fn job(&self, path: &Path) -> Option<&Job> {
        let index = self.jobs.binary_search_by(|job| job.path.cmp(path)).ok()?;
        Some(&self.jobs[index])
    }

    /// Returns the job at `path`, or the reason why the survey has none.
    pub(crate) fn require_job(&self, path: &Path) -> Result<&Job, Failure> {
        let Some(job) = self.job(path) else {
            self.require_complete()?;
            return Err(Failure::no_job(path));
        };
        Ok(job)
    }

    /// Fails if ACLs hide a znode. A command calls this before it reports that nothing is there.
    pub(crate) fn require_complete(&self) -> Result<(), Failure> {
        self.hidden.example.as_ref().map_or(Ok(()), |path| Err(Failure::unreadable(path)))
    }
}

impl Surveyor {
    pub(crate) fn new(root: Path) -> Self {
        Self { root, last_scan: None, known: Vec::new(), elections: BTreeMap::new() }
    }

    pub(crate) fn survey(&mut self, fleet: &mut Fleet<'_>) -> Result<Survey, Failure> {
        let client = fleet.client.clone();
        let mut instances = Instances::read(&client, Consistency::Linearizable)?;
        // A report names a failed job only by the checksum of its path, which the scan resolves.
        let failed_checksums = instances.failed_checksums();
        let scans_all = self.is_scan_due(&failed_checksums);
        let mut index = Index::new(failed_checksums.clone());
        if scans_all {
            let start = Instant::now();
            // If the root is itself a job, two of its znodes may lie beside the root instead of
            // below it: the mutex of a semaphore in kazoo's layout, and a leader's last failure.
            let mut roots = vec![self.root.clone(), index::kazoo_mutex(&self.root)];
            roots.extend(FailedJob::Leader.znode(&self.root));
            index.scan(&client, &roots)?;
            if index.hidden.example.as_ref() == Some(&self.root) {
                // An ACL hides the root. The next survey must scan again, or it would report the
                // jobs that were known before as all there is.
                self.last_scan = None;
                return Err(Failure::unreadable(&self.root));
            }
            self.last_scan = Some(Scan {
                ended_at: Instant::now(),
                duration: start.elapsed(),
                znodes: index.znodes,
                checksums: failed_checksums,
                hidden: index.hidden.clone(),
            });
        } else {
            index.scan(&client, &self.known)?;
        }
        // The last full scan has seen all hidden znodes, unless a known job has become hidden
        // since. The higher of the two counts is therefore reported.
        let scanned = &self.last_scan.as_ref().expect("the first survey scans").hidden;
        let hidden =
            if index.hidden.count > scanned.count { &index.hidden } else { scanned }.clone();
        let found_markers = mem::take(&mut index.drain_markers);
        // These znodes have the last error of a job. Those that a client without access to the job
        // could have forged are dropped.
        let failure_znodes = failures::trusted(&client, mem::take(&mut index.failures))?;
        let of_leaders = failure_znodes.values().flatten().filter(|znode| znode.is_of_leader());
        // An election whose only candidate has failed has no claim, but must still be listed.
        index.failed.extend(of_leaders.clone().map(|znode| znode.recipe.clone()));
        let mut jobs = assemble::jobs(&client, index)?;
        self.add_vacant_elections(&client, &mut jobs, &instances)?;
        jobs.sort_by(|one, other| one.path.cmp(&other.path));
        if scans_all {
            // Until the next full scan, surveys read only these jobs, failures and markers.
            let subtrees = jobs.iter().flat_map(Job::subtrees);
            let subtrees = subtrees.chain(of_leaders.map(|znode| znode.path.clone()));
            self.known = index::outermost(subtrees.chain(found_markers.iter().cloned()));
            if let Some(scan) = &mut self.last_scan {
                scan.checksums.extend(jobs.iter().map(|job| RecentFailure::checksum_of(&job.path)));
            }
        }
        let now_ms = format::now_ms();
        let failures = failures::read(&client, &failure_znodes, &jobs, &instances, now_ms)?;
        for job in &mut jobs {
            for claim in &mut job.holders {
                // This adds from the holder's record how long it has held the claim, how long a
                // scheduled run has lasted, and how long the job has blocked its task.
                instances.describe(claim, &job.path, now_ms);
            }
            job.problems = problems::find(job, &instances, failures.get(&job.path), now_ms);
        }
        // An owner without a report is named by its connection, and by its claim's data.
        if jobs.iter().flat_map(Job::claims).any(|claim| instances.report_of(claim).is_none()) {
            // `loads` lists the connections. If this client may not read them, those owners are
            // shown by their sessions.
            if let Ok(loads) = fleet.loads() {
                instances.add_connections(&loads);
            }
            assemble::read_data(&client, &mut jobs, &instances);
        }
        let mut markers = drains::read(&client, &self.root, &found_markers)?;
        drains::apply(&client, &mut markers, &mut jobs, &instances)?;
        let last_scan = if scans_all { None } else { self.last_scan.as_ref() };
        let search_age = last_scan.map(|scan| scan.ended_at.elapsed() + scan.duration);
        Ok(Survey { now_ms, jobs, instances, markers, hidden, search_age })
    }

    /// Returns whether to scan the whole subtree for new jobs, instead of reading only the known
    /// ones. Scans get a small share of the time, unless they cost no more than those reads. They
    /// get a larger one if a job has `failed` that the last scan did not know.
    fn is_scan_due(&self, failed: &BTreeSet<u32>) -> bool {
        self.last_scan.as_ref().is_none_or(|scan| {
            let is_urgent = !failed.is_subset(&scan.checksums);
            let factor = if is_urgent { URGENT_SCAN_PAUSE_FACTOR } else { SCAN_PAUSE_FACTOR };
            scan.ended_at.elapsed() >= scan.duration * factor
                || scan.znodes <= SMALL_TREE_ZNODES + ZNODES_PER_REQUEST * self.known.len() as u64
        })
    }

    /// Adds the elections that an earlier survey has seen, and that now have no candidate.
    fn add_vacant_elections(
        &mut self,
        client: &Client,
        jobs: &mut Vec<Job>,
        instances: &Instances,
    ) -> Result<(), Error> {
        // A leader whose job has returned has left its election on purpose, so that is no vacancy.
        // `finished` has the czxids of the claims of such leaders.
        let finished: BTreeSet<&Zxid> =
            instances.reports().flat_map(|(_, report)| report.finished.keys()).collect();
        self.elections.retain(|_, (claim, _)| !finished.contains(&*claim));
        let now = Instant::now();
        let mut vacant = self.elections.clone();
        for job in jobs.iter() {
            vacant.remove(&job.path);
            if let (Kind::Election, Some(leader)) = (&job.kind, job.holders.first()) {
                self.elections.insert(job.path.clone(), (leader.czxid, now));
            }
        }
        self.elections.retain(|_, (_, seen)| seen.elapsed() < ELECTION_MEMORY);
        for path in vacant.into_keys() {
            // The scan also misses an election, or its claims, that an ACL hides.
            let children = index::children(client, List::of(path.clone()), Consistency::Local)?;
            let is_claim = |child: &Child| Contender::parse(&child.name).is_some();
            if children.is_some_and(|children| !children.iter().any(is_claim)) {
                jobs.push(Job::new(path, Kind::Election));
            }
        }
        Ok(())
    }
}

/// The interval of `jobs --watch` and of the page of `quorate ui`.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The time after which a claim's session has a report, if it writes one at all. A service writes
/// its report within half a second, and changes it at most once a second.
const REPORT_DELAY: Duration = Duration::from_millis(1_500);
/// The pause after a scan, in multiples of its duration. Scans thus take 2% of the time.
const SCAN_PAUSE_FACTOR: u32 = 50;
/// The same pause while an unknown job has failed.
const URGENT_SCAN_PAUSE_FACTOR: u32 = 4;
/// The size up to which a tree is cheap enough to scan for each survey.
const SMALL_TREE_ZNODES: u64 = 10_000;
/// The znodes that a scan reads in the time of one request.
const ZNODES_PER_REQUEST: u64 = 20;
/// An election that has had no candidate for this long was probably retired.
const ELECTION_MEMORY: Duration = Duration::from_secs(3_600);

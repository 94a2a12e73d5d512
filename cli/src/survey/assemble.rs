//! Turns the znodes of a scan into jobs, with the reads that confirm each kind.
//!
//! A [`Part`] is a child of a recipe's znode with a fixed name, such as `owners`. A recipe with
//! parts keeps its claims below them, and names its kind in the data of its own znode. Locks and
//! elections have no such data, and are recognized by the names of their claims. The recipes of
//! Curator and kazoo are recognized too.

use std::str;

use quorate::{
    Client, Consistency, Error, Path,
    internal::operating::{
        Contender, Part, QueueKind, RESUME, Recipe, Run, SchedulePaths, is_group_member,
        partition_count, schedule_entries, upcoming_times,
    },
    tree::Stat,
};

use super::{
    Claim, Instances, Job, Kind, ScheduleState,
    index::{Index, is_hidden, kazoo_mutex},
};
use crate::pipeline::send_all;

/// The data and the stat of a znode, or `None` if it is missing or an ACL hides it.
type Znode = Option<(Vec<u8>, Stat)>;

/// Returns the jobs in `index`. Each takes its claims out of the index, so that those which remain
/// at the end are plain queues.
pub(super) fn jobs(client: &Client, mut index: Index) -> Result<Vec<Job>, Error> {
    let candidates = Vec::from_iter(std::mem::take(&mut index.candidates));
    let mut recipes = Vec::new();
    for (path, znode) in candidates.iter().zip(read_all(client, &candidates)?) {
        let data = znode.map(|(data, _)| data).unwrap_or_default();
        // This only checks the length: no recipe fits below a path that is too long for the names
        // of its parts.
        if SchedulePaths::of(path).is_ok() {
            let parts = parts_to_read(path, &data)?;
            recipes.push((path, data, parts));
        }
    }
    let mut jobs = Vec::new();
    // The parts of many recipes are read together, or each would cost a round trip.
    for recipes in recipes.chunks(READS_MAX) {
        let paths = Vec::from_iter(recipes.iter().flat_map(|(_, _, parts)| parts).cloned());
        let mut znodes = read_all(client, &paths)?.into_iter();
        for (path, data, parts) in recipes {
            let parts = Vec::from_iter(znodes.by_ref().take(parts.len()));
            jobs.extend(described(path, data, &parts, &mut index)?);
        }
    }
    // A semaphore that Curator has created has no data that names its kind, so it is recognized by
    // the names of its permits.
    let has_semaphore_permits = |(parent, claims): &(&Path, &Vec<Claim>)| {
        Part::parse(parent.name()) == Some(Part::Leases)
            && claims.iter().any(|claim| claim.path.name().contains("-lease-"))
    };
    let semaphores: Vec<Path> = index
        .claims
        .iter()
        .filter(has_semaphore_permits)
        .filter_map(|(parent, _)| parent.parent())
        .collect();
    for path in semaphores {
        jobs.push(curator_semaphore(&path, None, &mut index)?);
    }
    jobs.extend(index.claims.into_iter().filter_map(|(path, claims)| lock(path, claims)));
    // A failed candidate leaves the queue while it waits to restart. If it was the last one, the
    // failure is the only trace of its election.
    for path in index.failed {
        if jobs.iter().all(|job| job.path != path) {
            jobs.push(Job::new(path, Kind::Election));
        }
    }
    Ok(jobs)
}

/// Returns the parts whose data belongs to the job that `data` describes.
fn parts_to_read(path: &Path, data: &[u8]) -> Result<Vec<Path>, Error> {
    Ok(match Recipe::parse(data) {
        Some(Recipe::Schedule) => {
            let SchedulePaths { last, notes, runs, paused, request, rerun, outcomes, .. } =
                SchedulePaths::of(path)?;
            vec![last, notes, runs, paused, request, rerun, outcomes]
        }
        Some(Recipe::Partitions) => vec![path.join(Part::Owners.name())?],
        Some(Recipe::Semaphore(_) | Recipe::Barrier(_)) | None => Vec::new(),
    })
}

/// Returns the job that `data` describes, if any. `parts` are the znodes of [`parts_to_read`].
fn described(
    path: &Path,
    data: &[u8],
    parts: &[Znode],
    index: &mut Index,
) -> Result<Option<Job>, Error> {
    let part = |part: Part| path.join(part.name());
    let job = |kind| Job::new(path.clone(), kind);
    Ok(Some(match Recipe::parse(data) {
        Some(Recipe::Schedule) => {
            let paths = SchedulePaths::of(path)?;
            let (holders, waiters) = split_queue(index.take(&paths.election));
            Job { holders, waiters, ..job(Kind::Schedule(schedule(parts))) }
        }
        Some(Recipe::Partitions) => {
            let owners = part(Part::Owners)?;
            // The data of `owners` is the number of partitions.
            let count = partition_count(data_of(&parts[0])).unwrap_or(0);
            let mut holders = index.take(&owners);
            for claim in &mut holders {
                // The claim on a partition is named by the partition's number.
                claim.partition = claim.path.name().parse().ok();
            }
            holders.retain(|claim| claim.partition.is_some());
            holders.sort_by_key(|claim| claim.partition);
            let mut members = index.take(&part(Part::Members)?);
            members.retain(|claim| is_group_member(claim.path.name()));
            Job { holders, members, ..job(Kind::Partitions { count }) }
        }
        Some(Recipe::Semaphore(limit)) => curator_semaphore(path, Some(limit), index)?,
        Some(Recipe::Barrier(size)) => {
            let mut waiters = index.take(&part(Part::Waiting)?);
            waiters.sort_by_key(|claim| claim.czxid);
            Job { waiters, ..job(Kind::Barrier { size }) }
        }
        None => {
            // kazoo stores the limit of a semaphore as a bare number.
            let limit = str::from_utf8(data).ok().and_then(|text| text.parse().ok());
            let Some(limit) = limit else { return Ok(None) };
            semaphore(path, Some(limit), index.take(path), index.take(&kazoo_mutex(path)))
        }
    }))
}

fn curator_semaphore(path: &Path, limit: Option<u32>, index: &mut Index) -> Result<Job, Error> {
    let permits = index.take(&path.join(Part::Leases.name())?);
    Ok(semaphore(path, limit, permits, index.take(&path.join(Part::Locks.name())?)))
}

/// Returns a semaphore. Its waiters queue in a separate mutex, and `places` are their claims there.
fn semaphore(path: &Path, limit: Option<u32>, mut holders: Vec<Claim>, places: Vec<Claim>) -> Job {
    holders.sort_by_key(|claim| claim.czxid);
    let waiters = sort_queue(places).into_iter().map(|(_, claim)| claim).collect();
    Job { holders, waiters, ..Job::new(path.clone(), Kind::Semaphore { limit }) }
}

/// Returns the lock or election whose queue is `claims`, or `None` if none of them is a contender.
fn lock(path: Path, claims: Vec<Claim>) -> Option<Job> {
    let kinds = claims.iter().filter_map(|claim| Contender::parse(claim.path.name()));
    // Any name can look like that of a plain lock, so the most specific kind, which is the
    // greatest, decides.
    let kind = match kinds.map(|contender| contender.kind).max()? {
        QueueKind::Lock => Kind::Lock,
        QueueKind::Election => Kind::Election,
        QueueKind::ReadWriteLock => Kind::ReadWriteLock,
    };
    let (holders, waiters) = split_queue(claims);
    Some(Job { holders, waiters, ..Job::new(path, kind) })
}

fn sort_queue(claims: Vec<Claim>) -> Vec<(Contender, Claim)> {
    let parse = |claim: Claim| Some((Contender::parse(claim.path.name())?, claim));
    let mut queue: Vec<_> = claims.into_iter().filter_map(parse).collect();
    // When Curator downgrades a write lock, it creates a reader with the writer's sequence number.
    // That reader must come second.
    queue.sort_by_key(|(contender, _)| (contender.number, contender.is_reader));
    queue
}

/// Returns the holders and the waiters of a queue.
fn split_queue(claims: Vec<Claim>) -> (Vec<Claim>, Vec<Claim>) {
    let queue = sort_queue(claims);
    let readers = queue.iter().take_while(|(contender, _)| contender.is_reader).count();
    let mut holders: Vec<Claim> = queue.into_iter().map(|(_, claim)| claim).collect();
    // The readers at the front hold together. Otherwise, the first claim holds alone.
    let waiters = holders.split_off(readers.max(1).min(holders.len()));
    // The znode of a holder was created when it began to wait, so its age is only an upper bound of
    // the time for which it has held. That time is exact only for a placeholder, which stands in
    // for an evicted claim, and has never waited.
    for claim in &mut holders {
        claim.is_exact = claim.is_placeholder();
    }
    (holders, waiters)
}

fn schedule(parts: &[Znode]) -> ScheduleState {
    let [last, notes, runs, paused, request, rerun, outcomes] = parts else {
        unreachable!("`parts_to_read` names these");
    };
    // A resume writes `RESUME` to the znode, which remains until the leader has skipped the times
    // of the pause.
    let pause = paused.as_ref().filter(|(data, _)| data != RESUME);
    let runs = Run::parse_all(data_of(runs));
    ScheduleState {
        // `last` has the last due time with an outcome, and `notes` lists the next ones.
        upcoming: upcoming_times(data_of(last), data_of(notes)),
        entries: schedule_entries(data_of(outcomes), &runs),
        runs,
        paused_ms: pause.map(|(_, stat)| stat.mtime_ms),
        // An operator requests a run for now in `request`, and for a given time in `rerun`.
        is_requested: request.is_some() || rerun.is_some(),
    }
}

fn data_of(znode: &Znode) -> &[u8] {
    znode.as_ref().map_or(&[], |(data, _)| data)
}

/// Reads the data of the claims whose holders have no session report with their name. Other
/// libraries often store a host name there.
pub(super) fn read_data(client: &Client, jobs: &mut [Job], instances: &Instances) {
    // The data of a schedule's claim is a message to the other candidates, and names no host.
    let holders = jobs.iter_mut().filter(|job| !matches!(job.kind, Kind::Schedule(_)));
    let holders = holders.flat_map(|job| &mut job.holders);
    let unnamed: Vec<&mut Claim> =
        holders.filter(|claim| instances.report_of(claim).is_none()).take(DATA_READS_MAX).collect();
    let paths: Vec<Path> = unnamed.iter().map(|claim| claim.path.clone()).collect();
    for (claim, znode) in unnamed.into_iter().zip(read_all(client, &paths).unwrap_or_default()) {
        // Another czxid means that the znode has been created again since the scan.
        let data = znode.filter(|(data, stat)| stat.czxid == claim.czxid && !data.is_empty());
        claim.data = data
            .map(|(data, _)| String::from_utf8_lossy(&data).chars().take(DATA_CHARS_MAX).collect());
    }
}

/// Reads znodes, several at a time. One that is missing or hidden is `None`.
pub(super) fn read_all(client: &Client, paths: &[Path]) -> Result<Vec<Znode>, Error> {
    let mut znodes = Vec::new();
    for paths in paths.chunks(READS_MAX) {
        for result in send_all(paths, |path| client.get(path, Consistency::Local)) {
            znodes.push(match result {
                Ok((data, stat)) => Some((data[..data.len().min(DATA_BYTES_MAX)].to_vec(), stat)),
                Err(error) if is_hidden(&error) => None,
                Err(error) => return Err(error),
            });
        }
    }
    Ok(znodes)
}

/// The number of reads in flight.
const READS_MAX: usize = 256;
/// The most claims whose data is read. Further holders without a report are shown by their sessions
/// alone.
const DATA_READS_MAX: usize = 1_024;
/// The number of characters of a claim's data that are kept to describe its holder.
const DATA_CHARS_MAX: usize = 200;
/// The number of bytes that are kept of each znode. No znode of a recipe is larger.
const DATA_BYTES_MAX: usize = 16 << 10;

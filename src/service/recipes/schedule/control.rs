//! The status of a schedule, and the commands to it (docs/design/schedules.md, "Control").
//!
//! Any client can give a command. This file writes the znodes, and the leader obeys them in
//! `leader/controls.rs`.

use std::{str, time::SystemTime};

use bytes::Bytes;
use futures_util::future::try_join4;

use super::{
    ScheduleEntry, TIME_MAX, is_outdated, millis_rounded_up, pauses::SchedulePauses,
    progress::listed_times, put, schedule_entries, system_time, upcoming_times,
};
use crate::{
    base::{
        op::{CreateMode, Op, OpError, Txn},
        path::Path,
        time::rfc_3339,
    },
    client::Error,
    core::request::RequestError,
    service::{
        Operation, Service,
        operating::{RESUME, Run, SCHEDULE_MARKER, SchedulePaths},
        parse_path,
        recipes::definition::conflict,
        writes::unchanged,
    },
};

/// A handle that shows and controls a [schedule](Service::schedule), from any instance or client.
/// [`Service::schedule_control`] returns one.
///
/// The commands are stored in the cluster, so they also work while no instance runs the schedule.
/// `quorate schedule` does the same from the command line.
///
/// # Errors
///
/// Each call fails with [`OpError::NoNode`] if the schedule has not been started in this tree, and
/// with [`Error::Conflict`] if its path has another use. Otherwise it fails as [`Service::get`] and
/// [`Service::txn`] do. It is safe to repeat a pause or a resumption after any error.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// use quorate::service::ScheduleOutcome;
/// let invoices = service.schedule_control("/invoices");
/// if let Some(entry) = invoices.status().await?.entries.last() {
///     if entry.outcome == ScheduleOutcome::GivenUp {
///         invoices.run(*entry.times.start()).await?;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ScheduleControl {
    service: Service,
    /// The path, or the error in it, which each call then returns.
    path: Result<Path, Error>,
}

/// The state of a schedule, from [`ScheduleControl::status`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// Whether the schedule is [paused](ScheduleControl::pause).
    pub is_paused: bool,
    /// The first due time that remains to be run. It is in the past while that time is overdue or
    /// paused, and during its at-least-once run. It is `None` if the times have ended, or if no
    /// leader has listed them yet.
    pub next: Option<SystemTime>,
    /// The recent outcomes, oldest first. The schedule keeps 16 entries. Consecutive successes
    /// share one, and so do the times of one outage or pause.
    pub entries: Vec<ScheduleEntry>,
}

impl ScheduleControl {
    pub(super) fn new(service: &Service, path: &str) -> Self {
        Self { service: service.clone(), path: parse_path(path) }
    }

    /// Returns the state of the schedule, and its recent outcomes.
    ///
    /// # Errors
    ///
    /// Fails as [each call](Self#errors) does.
    pub fn status(&self) -> Operation<'static, ScheduleStatus> {
        self.operate(|service, paths| async move {
            // A leader writes `last` and `notes` together. Read `last` first, so that the notes are
            // not older than it.
            let last = service.inner.read(paths.last).await?;
            let (notes, outcomes, runs, paused) = try_join4(
                service.inner.read(paths.notes),
                service.get(&paths.outcomes),
                service.get(&paths.runs),
                service.get(&paths.paused),
            )
            .await?;

            let upcoming = match last.zip(notes) {
                // The notes are newer, so the leader has advanced between the two reads.
                // `upcoming_times` would ignore notes that do not match `last`, as if the times had
                // ended.
                Some(((_, last_stat), (notes, notes_stat)))
                    if last_stat.mzxid < notes_stat.mzxid =>
                {
                    listed_times(&notes)
                }
                Some(((last, _), (notes, _))) => upcoming_times(&last, &notes),
                None => Vec::new(),
            };

            // No time after `TIME_MAX` is due, and a larger number could overflow a `SystemTime`.
            let next = upcoming.first().copied().filter(|due| *due <= TIME_MAX);
            let runs = Run::parse_all(&runs.unwrap_or_default());
            Ok(ScheduleStatus {
                is_paused: paused.is_some_and(|data| data != RESUME),
                next: next.map(system_time),
                entries: schedule_entries(&outcomes.unwrap_or_default(), &runs),
            })
        })
    }

    /// Keeps the schedule from starting further due times, until it is [resumed](Self::resume).
    ///
    /// Completes when the pause is stored, which the leader learns a moment later. A run that has
    /// started by then finishes. Pausing a paused schedule has no effect.
    ///
    /// # Errors
    ///
    /// Fails as [each call](Self#errors) does.
    pub fn pause(&self) -> Operation<'static, ()> {
        self.operate(
            |service, paths| async move { set_paused(&service, &paths.paused, true).await },
        )
    }

    /// Ends a pause. The times within it are not run, and get the outcome
    /// [`Paused`](super::ScheduleOutcome::Paused). Times that were due before the pause still run,
    /// including one whose at-least-once run was only interrupted. The exception is a time whose
    /// job has already failed or timed out, which is given up. Resuming a schedule that is not
    /// paused has no effect.
    ///
    /// # Errors
    ///
    /// Fails as [each call](Self#errors) does.
    pub fn resume(&self) -> Operation<'static, ()> {
        self.operate(
            |service, paths| async move { set_paused(&service, &paths.paused, false).await },
        )
    }

    /// Requests one attempt of the job with the time `due`, which must not be in the future. Use it
    /// to repeat a time that was lost, even on an at-most-once schedule.
    ///
    /// Completes when the request is stored. The run starts as soon as no other is in progress,
    /// also during a pause. Its outcome gets an [entry](ScheduleEntry::is_requested) of its own.
    /// Repeating a request has no effect until its run has started, and then requests another.
    ///
    /// If `due` is the time that is waiting for its next attempt, a success also makes that time
    /// [`Done`](super::ScheduleOutcome::Done), so it is not tried again.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::InvalidArgument`] if `due` is in the future. Fails with
    /// [`Error::Conflict`] if a request for another time has not started yet. Otherwise it fails as
    /// [each call](Self#errors) does.
    #[doc(alias = "trigger", alias = "rerun", alias = "backfill")]
    pub fn run(&self, due: SystemTime) -> Operation<'static, ()> {
        self.operate(move |service, paths| async move {
            let due = check_past(due, service.system_time())?;
            let data = encode_request(due);
            let pending = loop {
                let created = service
                    .txn(Txn::new(create(paths.rerun.clone(), data.clone())).for_recipe())
                    .await;
                let Err(error) = created else { return Ok(()) };
                if !matches!(error.op_cause(), Some(OpError::NodeExists { .. })) {
                    return Err(error);
                }
                // If the znode is gone, its run has just started, and there is room again.
                if let Some(pending) = service.get(&paths.rerun).await? {
                    break pending;
                }
            };

            // Only one request can be pending. Repeating it is no conflict.
            if pending == data {
                return Ok(());
            }
            let found = match parse_request(&pending) {
                Some(other) => format!("a request for a run of {}", rfc_3339(other)),
                None => "another request for a run".to_owned(),
            };
            let expected = "that run to start first".to_owned();
            Err(Error::Conflict { path: paths.rerun, found, expected })
        })
    }

    /// Returns an operation that checks that the path is that of a schedule, and then makes `call`.
    fn operate<T, F>(
        &self,
        call: impl FnOnce(Service, SchedulePaths) -> F + Send + 'static,
    ) -> Operation<'static, T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let Self { service, path } = self.clone();
        Operation::new(self.service.client(), async move {
            let path = path?;
            // The data of a recipe's own znode names the kind of recipe.
            let Some(marker) = service.get(&path).await? else {
                return Err(RequestError::Op(OpError::NoNode { path }).into());
            };
            if marker != SCHEDULE_MARKER {
                return Err(conflict(&path, &marker, "a schedule"));
            }
            let paths = SchedulePaths::of(&path)?;
            call(service, paths).await
        })
    }
}

/// Writes a pause or a resumption to the znode at `path`, unless the schedule is in that state.
async fn set_paused(service: &Service, path: &Path, is_paused: bool) -> Result<(), Error> {
    let command = if is_paused { Bytes::new() } else { Bytes::from_static(RESUME) };
    let list = path.parent().expect("it is a child of the schedule").join(SchedulePauses::NAME)?;
    // A further round follows only if the leader or another operator has written meanwhile.
    loop {
        let current = service.inner.read(path.clone()).await?;
        // The time of the write is the start or the end of the pause, so repeating a command must
        // not write again.
        let was_paused = current.as_ref().is_some_and(|(data, _)| data != RESUME);
        if was_paused == is_paused {
            return Ok(());
        }
        let mzxid = current.as_ref().map(|(_, stat)| stat.mzxid);
        let txn = Txn::all([put(path, command.clone(), current.is_some())]);
        let txn = txn.guard(unchanged(path, mzxid)).for_recipe();

        // This write overwrites the mtime of the previous command, which a leader may not have seen
        // yet. Save that time in `list`, the znode with the start and the end of each pause. If
        // the znode at `path` still has version 0, the previous command has created it, and needs
        // no saving: its time remains as the ctime, or is in the list already if the anchor has
        // carried the pause over from a lost cluster.
        if let Some((previous, stat)) = current.filter(|(_, stat)| stat.version > 0) {
            let with_list = async {
                let stored = service.inner.read(list.clone()).await?;
                let parsed =
                    stored.as_ref().and_then(|(data, stat)| SchedulePauses::from_znode(data, stat));
                let mut pauses = parsed.unwrap_or_default();
                pauses.add(&previous, &stat);
                service.txn(txn.clone().then(put(&list, pauses.encode(), stored.is_some()))).await
            };
            match with_list.await {
                // Another client has written, created or deleted one of the two znodes meanwhile.
                Err(error) if is_outdated(&error) => continue,
                // A quota or an ACL that refuses the list must not prevent the command.
                Err(error) if error.op().is_some() => {}
                result => return result.map(drop),
            }
        }
        match service.txn(txn).await {
            // The transaction was a create, so its parent is missing: the schedule has been
            // deleted.
            Err(error)
                if mzxid.is_none() && matches!(error.op_cause(), Some(OpError::NoNode { .. })) =>
            {
                return Err(error);
            }
            // The leader or another operator has written the znode meanwhile.
            Err(error) if is_outdated(&error) => {}
            result => return result.map(drop),
        }
    }
}

/// Returns `due` in milliseconds since the Unix epoch. Fails if it is after `now`.
fn check_past(due: SystemTime, now: SystemTime) -> Result<u64, Error> {
    let due_ms = unix_ms_rounded_up(due);
    let now_ms = unix_ms_rounded_up(now);
    // The progress uses 0 for "no time", so the epoch itself cannot be requested.
    if (1..=now_ms).contains(&due_ms) {
        return Ok(due_ms);
    }
    let allowed = format!("after the Unix epoch, and not after now ({})", rfc_3339(now_ms));
    Err(Error::invalid("time of a requested run", rfc_3339(due_ms), allowed))
}

/// Returns `time` in milliseconds since the Unix epoch, rounded as due times are.
fn unix_ms_rounded_up(time: SystemTime) -> u64 {
    millis_rounded_up(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn create(path: Path, data: Bytes) -> Op {
    Op::Create { path: path.into(), data, mode: CreateMode::Persistent, acl: None }
}

/// Returns the data of the znode that requests a run of `due`.
pub(super) fn encode_request(due: u64) -> Bytes {
    format!("{REQUEST_MARKER}{due}").into()
}

/// Returns the time that the data of a request names.
pub(super) fn parse_request(data: &[u8]) -> Option<u64> {
    let due = str::from_utf8(data).ok()?.strip_prefix(REQUEST_MARKER)?.parse().ok();
    due.filter(|due| *due <= TIME_MAX)
}

const REQUEST_MARKER: &str = "quorate:rerun ";

//! The positions of all schedules in a tree, for the anchor's record (docs/design/schedules.md, "A
//! lost tree").
//!
//! The data of a schedule's znode is a marker, and the tree keeps an index of the znodes with that
//! marker. The survey thus needs no walk of the tree. It reads only znodes, so it also covers the
//! schedules that remote clients run.
//!
//! Each ancestor of a schedule adds 11 characters to its position. A schedule without a place adds
//! nothing to the anchor's record. It costs each survey only the hash and the three lookups that
//! rank it.
//!
//! If the positions do not fit, the record leaves out all ancestors, and then the positions with
//! the lowest priority.

use std::{cmp::Reverse, collections::BTreeSet};

use bytes::Bytes;

use super::{Commands, SchedulePosition};
use crate::{
    base::{collections, config::StoredPosition, id::Zxid, op::Stat, path::Path},
    core::namespace::{View, may_have_been_restored},
    service::{
        ScheduleOutcome,
        operating::{Run, SchedulePaths},
        recipes::schedule::{
            attempts::{AttemptCount, end_of_last_attempt},
            control::parse_request,
            outcomes::Outcomes,
            pauses::SchedulePauses,
            progress::ScheduleProgress,
        },
    },
};

/// The state of the schedules at one zxid.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Survey {
    pub(crate) zxid: Zxid,
    /// At most [`StoredPosition::PLACES`], in the order of their priority for a place.
    pub(crate) positions: Vec<StoredPosition>,
    /// The number of schedules that some instance takes part in, and that have no place.
    pub(crate) without_place: usize,
    /// The znodes of inherited positions whose schedules have moved on. If they stayed, a schedule
    /// that loses its progress would start again from its old position.
    pub(crate) obsolete: Vec<Path>,
}

/// A schedule that competes for a place.
struct Applicant {
    key: u64,
    /// `None` if the schedule has only an inherited position, and no znodes in this tree.
    znodes: Option<Znodes>,
    inherited: Option<StoredPosition>,
    presence: Presence,
}

/// Whether any instance takes part in a schedule. A later variant has the higher priority for a
/// place.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    /// Its election does not exist.
    Gone,
    /// Its election is empty, and the cluster has not deleted that yet, as during a shutdown.
    JustLeft,
    HasCandidates,
}

/// The znodes of a schedule that exists in the tree.
struct Znodes {
    path: Path,
    paths: SchedulePaths,
    /// The time up to which nothing remains to be run.
    last: u64,
    /// The stat of the znode that stores `last`.
    stat: Stat,
    /// Whether a leader has written the progress.
    has_begun: bool,
}

impl Survey {
    /// Reads the positions from `view`. `placed` has the keys of the schedules that have a place
    /// now. Such a schedule keeps its place while it has candidates. Without any, it can lose that
    /// place to a schedule that has candidates, or had some more recently.
    pub(crate) fn take(view: &View, placed: &BTreeSet<u64>) -> Self {
        let mut survey = Self { zxid: view.zxid(), ..Self::default() };
        let mut inherited = view.inherited_positions();
        let mut applicants = Vec::new();
        for path in view.schedules() {
            let Some(znodes) = Znodes::find(view, path) else { continue };
            let key = StoredPosition::key_of(&znodes.path);
            let mut position = inherited.remove(&key);
            // Once a leader has written the progress, the znodes replace the inherited position.
            if znodes.has_begun && position.take().is_some() {
                survey.obsolete.push(StoredPosition::path(key));
            }
            // A new schedule has no position until its first leader has written the progress,
            // because that leader may still move the start back (`Schedule::look_back`).
            if znodes.has_begun || position.is_some() {
                // Each child of the election is a candidate.
                let election = view.stat(&znodes.paths.election).ok().flatten();
                let presence = match election {
                    Some(stat) if stat.children > 0 => Presence::HasCandidates,
                    Some(_) => Presence::JustLeft,
                    None => Presence::Gone,
                };
                let znodes = Some(znodes);
                applicants.push(Applicant { key, znodes, inherited: position, presence });
            }
        }
        // The remaining inherited schedules have no znodes. They may start later, perhaps only in
        // the next cluster.
        for (key, position) in inherited {
            let inherited = Some(position);
            applicants.push(Applicant { key, znodes: None, inherited, presence: Presence::Gone });
        }

        // Schedules in use come first, then those that have a place already, and then the latest
        // write. The key only breaks ties.
        collections::sort_by_key(&mut applicants, |applicant| {
            let write_zxid = applicant.znodes.as_ref().map(|znodes| znodes.stat.mzxid);
            let has_place = placed.contains(&applicant.key);
            Reverse((applicant.presence, has_place, write_zxid, applicant.key))
        });
        for applicant in applicants {
            if survey.positions.len() < StoredPosition::PLACES {
                survey.positions.extend(applicant.position(view));
            } else if applicant.presence == Presence::HasCandidates {
                survey.without_place += 1;
            }
        }
        survey
    }
}

impl Applicant {
    /// Returns the position to store, or `None` if the inherited one is invalid.
    fn position(self, view: &View) -> Option<StoredPosition> {
        let Some(znodes) = self.znodes else { return self.inherited };
        // A restore, a rescue or a recovery makes zxids jump, and may lose runs. The position is
        // then not exact until a leader has written the progress again.
        let is_restored = may_have_been_restored(znodes.stat.mzxid, view.zxid());
        let mut is_exact = !is_restored;
        let mut position = match self.inherited {
            // No leader has taken the inherited position over yet, so it is passed on.
            Some(inherited) => {
                is_exact &= inherited.is_exact;
                let mut position = SchedulePosition::decode(&inherited.data)?;
                // The previous cluster may have started the requested runs since it stored this
                // position.
                if !inherited.is_exact {
                    position.give_up_requests();
                }
                position
            }
            None => znodes.progress(view),
        };
        // An operator may have given commands since, so these always come from the znodes.
        position.commands = znodes.commands(view, position.progress.last());
        let ancestors = StoredPosition::ancestors_of(&znodes.path);
        Some(StoredPosition { key: self.key, ancestors, is_exact, data: position.encode() })
    }
}

impl Znodes {
    /// Returns `None` if the schedule at `path` has no valid progress.
    fn find(view: &View, path: Path) -> Option<Self> {
        let paths = SchedulePaths::of(&path).ok()?;
        let (data, stat) = view.read(&paths.last).ok()?;
        let last = u64::from_be_bytes(data[..].try_into().ok()?);
        // A leader rewrites `last`, and creates the notes with the upcoming times.
        let has_begun = stat.version > 0 || view.read(&paths.notes).is_ok();
        Some(Self { path, paths, last, stat, has_begun })
    }

    /// Returns the position without its commands, as the next leader would find it.
    fn progress(&self, view: &View) -> SchedulePosition {
        let data = |path: &Path| view.read(path).map(|(data, _)| data).unwrap_or_default();
        let runs = Run::parse_all(&data(&self.paths.runs));
        let outcomes = Outcomes::parse(&data(&self.paths.outcomes));
        let mut progress =
            ScheduleProgress::new(self.last, &self.stat, &data(&self.paths.notes), outcomes);
        // The list of recent runs is not part of a position. A run that was recorded as started
        // therefore gets its outcome from that list now.
        let result = progress.outcomes.result_of_open_run(&runs);
        progress.outcomes.close(result.unwrap_or(ScheduleOutcome::Unknown));

        let mut attempts = AttemptCount::default();
        let mut attempted_at = None;
        if let Some((data, stat)) = self.read_child(view, AttemptCount::NAME) {
            // The latest attempt is stored as a child. That is deleted if a shutdown, a drain or a
            // dropped call interrupts the run, so that the attempt does not count.
            let has_latest = stat.children > 0;
            let count = AttemptCount::parse(&data, has_latest);
            // The attempts matter only if their due time remains to be run.
            if progress.inherit_attempts(count) {
                attempts = count;
                if has_latest {
                    attempted_at = Some(end_of_last_attempt(count.due, stat.mtime_ms, &runs));
                }
            }
        }
        // `runs` may list a failed attempt that the outcomes lack, if its leader stopped before
        // storing the failure there.
        progress.outcomes.note_failure(&runs);
        SchedulePosition { progress, attempts, attempted_at, commands: Commands::default() }
    }

    /// Returns the commands that remain for progress that has passed the times up to `last`.
    fn commands(&self, view: &View, last: u64) -> Commands {
        // `paused` has the latest pause or resumption, and a separate list has the earlier ones.
        let mut pauses = SchedulePauses::default();
        if let Ok((command, stat)) = view.read(&self.paths.paused) {
            if let Some((list, list_stat)) = self.read_child(view, SchedulePauses::NAME) {
                pauses = SchedulePauses::from_znode(&list, &list_stat).unwrap_or_default();
            }
            pauses.add(&command, &stat);
            pauses.remove_passed(last);
        }
        // `request` asks for a run now, and `rerun` for a run of a given due time.
        let request = view.read(&self.paths.request).ok();
        let rerun = view.read(&self.paths.rerun).ok();
        Commands {
            pauses,
            // The time of the request is its mtime, which is 0 if the Raft leader had no wall
            // clock. It is raised to 1, because 0 stands for no request.
            request: request.map(|(_, stat)| stat.mtime_ms.max(1)),
            rerun: rerun.and_then(|(data, _)| parse_request(&data)),
        }
    }

    fn read_child(&self, view: &View, name: &str) -> Option<(Bytes, Stat)> {
        view.read(&self.path.join(name).ok()?).ok()
    }
}

//! The positions of all schedules in a tree, for the anchor's record.
//!
//! They come from the znodes, so it does not matter which instance or client runs a schedule, or
//! which release that has.

use std::{cmp::Reverse, collections::BTreeSet};

use bytes::Bytes;

use super::{Commands, Position};
use crate::{
    collections,
    config::StoredPosition,
    id::Zxid,
    namespace::{View, may_have_been_restored},
    op::Stat,
    path::Path,
    service::{
        ScheduleOutcome,
        operating::{Run, SchedulePaths},
        recipes::schedule::{
            attempts::{Count, end_of_last_attempt},
            control::parse_request,
            outcomes::Outcomes,
            pauses::Pauses,
            record::Record,
        },
    },
};

/// The state of the schedules at one zxid.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Survey {
    pub(crate) zxid: Zxid,
    /// At most [`StoredPosition::PLACES`], the most deserving first.
    pub(crate) positions: Vec<StoredPosition>,
    /// The number of schedules that some instance takes part in, and that have no place.
    pub(crate) without_place: usize,
    /// The znodes of inherited positions whose schedules have moved on. If they stayed, a schedule
    /// that an operator deletes would go back there.
    pub(crate) obsolete: Vec<Path>,
}

/// A schedule that competes for a place.
struct Contender {
    key: u64,
    /// `None` if no instance has called the schedule in this tree.
    znodes: Option<Znodes>,
    inherited: Option<StoredPosition>,
    presence: Presence,
}

/// Whether any instance has a schedule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    Gone,
    /// Its election is empty, and the cluster has not deleted that yet, as during a shutdown.
    JustLeft,
    HasCandidates,
}

/// The znodes of a schedule that exists in the tree.
struct Znodes {
    path: Path,
    paths: SchedulePaths,
    last: u64,
    stat: Stat,
    /// Whether a leader has written the record.
    has_begun: bool,
}

impl Survey {
    /// Reads the positions from `view`. The schedules with the `placed` keys keep their places,
    /// unless no instance has them any longer, and a schedule that runs needs the room.
    pub(crate) fn take(view: &View, placed: &BTreeSet<u64>) -> Self {
        let mut survey = Self { zxid: view.zxid(), ..Self::default() };
        let mut inherited = view.inherited_positions();
        let mut contenders = Vec::new();
        for path in view.schedules() {
            let Some(znodes) = Znodes::find(view, path) else { continue };
            let key = StoredPosition::key_of(&znodes.path);
            let mut position = inherited.remove(&key);
            if znodes.has_begun && position.take().is_some() {
                survey.obsolete.push(StoredPosition::path(key));
            }
            // A new schedule has no position until its first leader has applied `look_back`.
            if znodes.has_begun || position.is_some() {
                let election = view.stat(&znodes.paths.election).ok().flatten();
                let presence = match election {
                    Some(stat) if stat.children > 0 => Presence::HasCandidates,
                    Some(_) => Presence::JustLeft,
                    None => Presence::Gone,
                };
                let znodes = Some(znodes);
                contenders.push(Contender { key, znodes, inherited: position, presence });
            }
        }
        // These schedules may start later, perhaps only in the next cluster.
        for (key, position) in inherited {
            let inherited = Some(position);
            contenders.push(Contender { key, znodes: None, inherited, presence: Presence::Gone });
        }

        collections::sort_by_key(&mut contenders, |contender| {
            let written_at = contender.znodes.as_ref().map(|znodes| znodes.stat.mzxid);
            let has_place = placed.contains(&contender.key);
            Reverse((contender.presence, has_place, written_at, contender.key))
        });
        for contender in contenders {
            if survey.positions.len() < StoredPosition::PLACES {
                survey.positions.extend(contender.position(view));
            } else if contender.presence == Presence::HasCandidates {
                survey.without_place += 1;
            }
        }
        survey
    }
}

impl Contender {
    fn position(self, view: &View) -> Option<StoredPosition> {
        let Some(znodes) = self.znodes else { return self.inherited };
        // After a recovery from a survivor, the znodes may lack runs until a leader has seen them.
        let is_restored = may_have_been_restored(znodes.stat.mzxid, view.zxid());
        let mut is_exact = !is_restored;
        let mut position = match self.inherited {
            Some(inherited) => {
                is_exact &= inherited.is_exact;
                let mut position = Position::decode(&inherited.data)?;
                if !inherited.is_exact {
                    position.give_up_requests();
                }
                position
            }
            None => znodes.progress(view),
        };
        position.commands = znodes.commands(view, position.record.last());
        Some(StoredPosition { key: self.key, is_exact, data: position.encode() })
    }
}

impl Znodes {
    /// Returns `None` if the schedule at `path` has no valid record.
    fn find(view: &View, path: Path) -> Option<Self> {
        let paths = SchedulePaths::of(&path).ok()?;
        let (data, stat) = view.read(&paths.last).ok()?;
        let last = u64::from_be_bytes(data[..].try_into().ok()?);
        let has_begun = stat.version > 0 || view.read(&paths.notes).is_ok();
        Some(Self { path, paths, last, stat, has_begun })
    }

    /// Returns the position without its commands, as the next leader would find it.
    fn progress(&self, view: &View) -> Position {
        let data = |path: &Path| view.read(path).map(|(data, _)| data).unwrap_or_default();
        let runs = Run::parse_all(&data(&self.paths.runs));
        let outcomes = Outcomes::parse(&data(&self.paths.outcomes));
        let mut record = Record::new(self.last, &self.stat, &data(&self.paths.notes), outcomes);
        // The list of the runs is not carried, so its results are entered now.
        let result = record.outcomes.result_of_open_run(&runs);
        record.outcomes.close(result.unwrap_or(ScheduleOutcome::Unknown));

        let mut attempts = Count::default();
        let mut attempted_at = None;
        if let Some((data, stat)) = self.read_child(view, Count::NAME) {
            let has_latest = stat.children > 0;
            let count = Count::parse(&data, has_latest);
            if record.inherit_attempts(count) {
                attempts = count;
                if has_latest {
                    attempted_at = Some(end_of_last_attempt(count.due, stat.mtime_ms, &runs));
                }
            }
        }
        record.outcomes.note_failure(&runs);
        Position { record, attempts, attempted_at, commands: Commands::default() }
    }

    /// Returns the commands that remain for a record that has passed the times up to `last`.
    fn commands(&self, view: &View, last: u64) -> Commands {
        let mut pauses = Pauses::default();
        if let Ok((command, stat)) = view.read(&self.paths.paused) {
            if let Some((list, list_stat)) = self.read_child(view, Pauses::NAME) {
                pauses = Pauses::from_znode(&list, &list_stat).unwrap_or_default();
            }
            pauses.add(&command, &stat);
            pauses.remove_passed(last);
        }
        let request = view.read(&self.paths.request).ok();
        let rerun = view.read(&self.paths.rerun).ok();
        Commands {
            pauses,
            // The Raft leader may have had no wall clock, and the time 0 stands for no request.
            request: request.map(|(_, stat)| stat.mtime_ms.max(1)),
            rerun: rerun.and_then(|(data, _)| parse_request(&data)),
        }
    }

    fn read_child(&self, view: &View, name: &str) -> Option<(Bytes, Stat)> {
        view.read(&self.path.join(name).ok()?).ok()
    }
}

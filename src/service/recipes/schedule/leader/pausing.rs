//! A leader's handling of a pause (docs/design/schedules.md, "Pauses").
//!
//! A resumption stays in its znode until the leader has dealt with the times that were due before
//! the pause, and has skipped the ones within it.
//!
//! To convert the date of a command, the leader makes a write, and compares its mtime with the
//! agreed time. Whatever its length, a pause costs the leader five writes beside the one that skips
//! its times: a measurement and a write of the list for each of the two commands, and the deletion
//! of the list.

use slog::info;

use super::{Leader, SchedulePauses, Scheduler, put};
use crate::{
    base::{
        id::Zxid,
        op::{Op, OpError, Stat, Txn},
    },
    client::Error,
    service::{operating::RESUME, writes::unchanged},
};

/// A leader's knowledge of the pauses.
#[derive(Default)]
pub(super) struct Pausing {
    /// The latest read of the command. It is valid until `controls.paused`, the local copy of the
    /// command's znode, changes.
    check: Option<PauseCheck>,
    /// The leader's own copy of the list, because a quota or an ACL may refuse the stored one.
    pauses: SchedulePauses,
    /// The stat of a resumption whose pauses the progress has yet to pass.
    resumption: Option<Stat>,
    /// The latest time at which this leader has found the schedule not to be paused. No new pause
    /// can have started before it.
    running_at: u64,
    /// The mzxid of the znode that counts the attempts at a due time, as this leader found it when
    /// it took over.
    pub(super) inherited_attempt_zxid: Option<Zxid>,
}

/// The result of the latest read of the znode that pauses the schedule.
#[derive(Clone, Copy)]
struct PauseCheck {
    is_paused: bool,
    /// The version of `controls.paused` that has caused the read.
    version: u64,
}

impl Pausing {
    /// Makes the leader read the pauses again after a change of its clock. If the clock has gone
    /// back, a pause may end in the future, and the read moves that end back to the present.
    pub(super) fn note_new_time(&mut self) {
        self.check = None;
    }
}

impl Leader<'_> {
    /// Returns whether the schedule is paused.
    pub(super) async fn check_pause(&mut self) -> Result<bool, Error> {
        // `controls.paused` is a local copy of the znode. Its version grows with each change.
        if self.controls.paused.get().is_none() {
            self.pausing.resumption = None;
            self.pausing.running_at = self.clock.now();
            return Ok(false);
        }

        loop {
            let (_, version) = self.controls.paused.read();
            if let Some(check) = self.pausing.check {
                if check.version == version {
                    return Ok(check.is_paused);
                }
            }
            // This may wait for writes, so the next round looks for a command that came meanwhile.
            let is_paused = self.read_pause().await?;
            self.pausing.check = Some(PauseCheck { is_paused, version });
        }
    }

    /// Skips the pauses that the progress has reached, and deletes the resumption after the last.
    /// Returns whether it has waited for a write. The times up to `oldest` are too late to run.
    pub(super) async fn skip_pauses(&mut self, oldest: u64, now: u64) -> Result<bool, Error> {
        let Scheduler { paths, pauses_path, schedule, .. } = self.scheduler;
        let Some(stat) = self.pausing.resumption else { return Ok(false) };
        if !self.progress.skip_pauses(schedule, &self.pausing.pauses.ended(), oldest, now)? {
            return Ok(false);
        }

        self.pausing.resumption = None;
        if self.save_and_delete(&paths.paused, &stat).await? {
            let delete = Txn::new(Op::Delete { path: pauses_path.clone(), version: None });
            // The guard requires that there is no command, and so keeps the list if a new pause has
            // begun. If the delete fails, the list is void without its command, and the next pause
            // replaces it.
            drop(self.guard.term().txn(delete.guard(unchanged(&paths.paused, None))));
        } else {
            // The resumption cannot be deleted, but the skipped times must still be stored.
            self.save().await?;
        }
        Ok(true)
    }

    /// Returns whether the znode of the pause still pauses the schedule, and notes its command.
    async fn read_pause(&mut self) -> Result<bool, Error> {
        let Scheduler { service, paths, retrier, .. } = self.scheduler;
        self.pausing.resumption = None;
        let (command, stat) = match service.inner.read(paths.paused.clone()).await {
            Ok(Some(znode)) => znode,
            Ok(None) => return Ok(false),
            // An ACL hides the command. The pause may be over, but running the job during a pause
            // could do more harm than staying paused.
            Err(error) if matches!(error.op_cause(), Some(OpError::NoAuth { .. })) => {
                retrier.report(&error);
                return Ok(true);
            }
            Err(error) => return Err(error),
        };

        // A resumption that cannot be deleted is obeyed only once by this leader.
        let undeletable = self.undeletable_commands.get(&paths.paused);
        if undeletable.is_some_and(|command| command.mzxid == stat.mzxid) {
            return Ok(false);
        }
        self.update_pauses(&command, &stat).await?;
        if command == RESUME {
            self.pausing.resumption = Some(stat);
        }
        Ok(command != RESUME)
    }

    /// Adds a command to the list of pauses, converts its time, and stores the list for later
    /// leaders.
    async fn update_pauses(&mut self, command: &[u8], stat: &Stat) -> Result<(), Error> {
        let Scheduler { service, path, paths, pauses_path, schedule, .. } = self.scheduler;
        let stored = match service.inner.read(pauses_path.clone()).await {
            // The schedule can do without the list, so its ACL must not stop the schedule.
            Err(error) if error.op().is_some() => None,
            read => read?,
        };
        let mut pauses =
            match stored.as_ref().and_then(|(data, stat)| SchedulePauses::from_znode(data, stat)) {
                Some(pauses) if pauses.is_newer_than(&self.pausing.pauses) => pauses,
                Some(_) | None => self.pausing.pauses.clone(),
            };
        let pauses_before = pauses.clone();
        pauses.add(command, stat);

        // Measuring costs a write, so it is skipped if no time needs to be converted.
        let skew = if pauses.is_converted() { 0 } else { self.measure_skew().await? };
        let has_new_resumption = pauses.convert(skew, self.pausing.running_at, self.clock.now());
        if has_new_resumption {
            let until = pauses.ended().last().map_or(0, |pause| pause.end);
            info!(self.guard.term().logger(), "a schedule resumes";
                "path" => %path, "until_ms" => until);
            // A resumption gives up a due time that was failing before the pause. That must happen
            // only once, but if the list could not be stored, an earlier leader may have obeyed
            // this resumption already. An attempt that was counted after the resumption shows that,
            // and the failing time is then not given up.
            let is_obeyed = self.pausing.inherited_attempt_zxid > Some(stat.mzxid);
            let failing = if is_obeyed { None } else { self.progress.failing_time() };
            if let Some(due) = failing.filter(|due| *due <= until) {
                self.progress.skip_pause(schedule, due);
                // A successor that finds the resumption converted would not give the time up.
                self.save().await?;
            }
        }

        if pauses != pauses_before {
            // `stored_last` is the time up to which the stored progress has passed all due times.
            // No later leader needs the pauses before it.
            pauses.remove_passed(self.stored_last);
            let write = Txn::new(put(pauses_path, pauses.encode(), stored.is_some())).for_recipe();
            // If this fails, a successor converts the times again.
            drop(self.guard.term().txn(write.guard(unchanged(&paths.paused, Some(stat.mzxid)))));
        }
        self.pausing.pauses = pauses;
        Ok(())
    }

    /// Returns the distance by which the schedule's clock is ahead of the Raft leader's, in
    /// milliseconds. It makes a write, and compares that write's mtime with the schedule's clock.
    async fn measure_skew(&mut self) -> Result<i128, Error> {
        let sent_at = self.clock.now();
        // Only the mtime matters, so the leader rewrites its own znode in the election.
        let stat = self.write(Txn::all([self.set_own_data(self.candidates.data())])).await?;
        if stat.mtime_ms == 0 {
            // The Raft leader has no wall clock.
            return Ok(0);
        }
        // The write took place between `sent_at` and now. Assume the moment that gives the smallest
        // skew, which is 0 if the clocks agree.
        let written_at = stat.mtime_ms.max(sent_at).min(self.clock.now());
        Ok(i128::from(written_at) - i128::from(stat.mtime_ms))
    }
}

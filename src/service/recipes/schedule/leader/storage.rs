//! A leader's writes of its schedule's progress, and the reports that follow them
//! (docs/design/schedules.md).
//!
//! Every write goes through the leader's term, so a deposed leader cannot change the progress. A
//! loss is reported after the write that stores it, and is then marked as reported.
//!
//! If a quota or an ACL keeps the leader from creating the znode of the outcomes, the leader warns,
//! goes on without it, and tries again later, because the job matters more than its outcomes. If
//! the znode's data is invalid, the leader warns and starts with an empty list.
//!
//! Under a failure policy, the call outlasts a quota that refuses a write of the progress. Before a
//! run, the leader resigns, and campaigns again after a growing delay. After a run, it keeps the
//! leadership and repeats the write, because the next leader would run an at-least-once time again.

use std::time::Duration;

use bytes::Bytes;
use slog::warn;

use super::{AttemptCount, Leader, Outcomes, Scheduler, encode_time, is_outdated, put};
use crate::{
    base::{
        op::{Check, Guard, Op, Outcome, Relation, Stat, Txn},
        path::Path,
    },
    client::Error,
    service::{operating::SchedulePaths, writes::unchanged},
    sys::task::Until,
};

impl Leader<'_> {
    /// Stores the progress, unless an operator has changed it. Then reports its new losses.
    pub(super) async fn save(&mut self) -> Result<(), Error> {
        self.save_with(None).await
    }

    /// Saves the progress if it has new losses.
    pub(super) async fn save_losses(&mut self) -> Result<(), Error> {
        if self.progress.outcomes.has_unreported() {
            self.save().await?;
        }
        Ok(())
    }

    /// Saves the progress if it differs from its znodes.
    pub(super) async fn save_changes(&mut self) -> Result<(), Error> {
        let outcomes = &self.progress.outcomes;
        if self.stored_notes != Some(self.progress.notes())
            || self.stored_outcomes != Some(outcomes.encode())
            || outcomes.has_unreported()
        {
            self.save().await?;
        }
        Ok(())
    }

    /// Like [`save`](Self::save), and also deletes the operator's `command` in the same
    /// transaction. That fails if the command has changed since it had the given stat.
    pub(super) async fn save_with(&mut self, command: Option<(&Path, &Stat)>) -> Result<(), Error> {
        let SchedulePaths { last, notes, .. } = &self.scheduler.paths;
        let notes_data = self.progress.notes();
        let write_notes = put(notes, notes_data.clone(), self.stored_notes.is_some());
        let write_last =
            Op::Set { path: last.clone(), data: encode_time(self.progress.last()), version: None };
        // The transaction fails if an operator has edited `last`, and the leader then resigns.
        let check = Check::Value { is: Relation::Equal, to: encode_time(self.stored_last) };
        // `candidates.data()` is the data that a candidate's znode has while that candidate leads.
        let mut txn =
            Txn::all([self.set_own_data(self.candidates.data()), write_last, write_notes]);

        let mut attempts = self.stored_attempts;
        if attempts.is_some_and(|count| count.started > 0 && count.due <= self.progress.last()) {
            // The due time whose attempts are stored now has its outcome. The count is cleared, so
            // that this due time gets new attempts if an operator sets the progress back.
            attempts = Some(AttemptCount::default());
            let exists = true;
            txn = txn.then(put(
                &self.scheduler.attempts_path,
                AttemptCount::default().encode(),
                exists,
            ));
        }
        if let Some((path, stat)) = command {
            let delete = Op::Delete { path: path.clone(), version: None };
            txn = txn.then(delete).guard(unchanged(path, Some(stat.mzxid)));
        }

        // The znode of the outcomes has a fixed size. `trim` removes the oldest entries that do not
        // fit. No successor would find their losses, so those are reported before the write.
        for loss in self.progress.outcomes.trim() {
            self.scheduler.report_loss(&loss);
        }
        self.write_with_outcomes(txn.guard(Guard { path: last.clone(), check })).await?;

        self.stored_attempts = attempts;
        self.stored_last = self.progress.last();
        self.stored_notes = Some(notes_data);
        self.report_losses();
        Ok(())
    }

    /// Reports the new losses of progress that is stored, and marks them as reported in the
    /// outcomes. If writing those marks fails, the next write of the outcomes includes them. If
    /// there is none, the next leader repeats the reports.
    pub(super) fn report_losses(&mut self) {
        let losses = self.progress.outcomes.take_unreported();
        for loss in &losses {
            self.scheduler.report_loss(loss);
        }
        if !losses.is_empty() {
            self.write_outcomes_in_background();
        }
    }

    /// Writes the outcomes without waiting for the result. This does not write `last`, so the
    /// outcomes must have no entry for a time after `stored_last`. The next leader would conclude
    /// from such an entry that an operator has set `last` back.
    pub(super) fn write_outcomes_in_background(&mut self) {
        // Creating the znode may be refused, which only a write that is awaited can handle.
        if !self.has_room_for_outcomes() {
            return;
        }
        let data = self.progress.outcomes.encode();
        let exists = true;
        let write = put(&self.scheduler.paths.outcomes, data.clone(), exists);
        // If this fails, the next save writes the outcomes again.
        drop(self.guard.term().txn(Txn::new(write).for_recipe()));
        self.stored_outcomes = Some(data);
    }

    /// Like [`write`](Self::write), and adds the outcomes. The job matters more than its outcomes,
    /// so the transaction is repeated without them if their znode cannot be created.
    pub(super) async fn write_with_outcomes(&mut self, txn: Txn) -> Result<(), Error> {
        let Scheduler { service, path, paths, outcomes_retry_at, .. } = self.scheduler;
        // A znode at its full size can be rewritten under any quota. Otherwise a recent refusal
        // postpones the next try.
        let has_room = self.has_room_for_outcomes();
        let is_postponed = service.now() < *outcomes_retry_at.lock();
        if !has_room && is_postponed {
            return self.write(txn).await.map(drop);
        }

        let data = self.progress.outcomes.encode();
        let write = put(&paths.outcomes, data.clone(), self.stored_outcomes.is_some());
        match self.write(txn.clone().then(write)).await {
            Ok(_) => self.stored_outcomes = Some(data),
            // A quota or an ACL has refused to create the znode, or to bring it to its full size.
            // `is_outdated` means instead that an operator has changed the progress.
            Err(error) if !has_room && error.op().is_some() && !is_outdated(&error) => {
                self.write(txn).await?;
                *outcomes_retry_at.lock() = service.now() + CREATION_INTERVAL;
                warn!(self.guard.term().logger(), "a schedule runs without a record of its \
                    outcomes, so a crash can hide a loss: check its quota and its permissions";
                    "path" => %path, "why" => %error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Submits a transaction that begins by setting the leader's own znode, and returns the new
    /// stat of that znode. The new mzxid makes the cluster refuse late writes of the last run, and
    /// is the fence and the token of the next.
    pub(super) async fn write(&mut self, txn: Txn) -> Result<Stat, Error> {
        // While this exists, the service warns if the cluster keeps the write waiting for too long.
        let _wait = self.scheduler.retrier.wait();
        let written = loop {
            match self.guard.term().txn(txn.clone().for_recipe()).await {
                // Repeat the write without resigning. At a full disk, each successor would
                // otherwise run the job again, and fail to record that too.
                Err(error) if error.is_retryable() => self.retry(error).await?,
                result => break result?,
            }
        };

        // Only a faulty member returns another outcome. `PlaceLost` makes the leader campaign
        // again.
        let Outcome::Txn { results, .. } = written.outcome else { return Err(Error::PlaceLost) };
        let Some(Outcome::Set { stat }) = results.first() else { return Err(Error::PlaceLost) };
        self.token = Some(stat.mzxid);
        Ok(*stat)
    }

    /// Waits before a refused write is repeated. Fails if the error is permanent, or if this
    /// instance is drained or cannot write, and so must resign.
    pub(super) async fn retry(&self, error: Error) -> Result<(), Error> {
        let Scheduler { service, retrier, .. } = self.scheduler;
        let unfit = service.inner.fitness.lost(&self.scheduler.path);
        match retrier.retry(error.clone()).until(unfit).await {
            Ok(result) => result,
            Err(()) => Err(error),
        }
    }

    /// Returns the operation that sets the data of the leader's znode in the election.
    pub(super) fn set_own_data(&self, data: Bytes) -> Op {
        Op::Set { path: self.guard.term().fence().path, data, version: None }
    }

    /// Returns whether the znode of the outcomes exists at its full size, which is the fixed length
    /// of all encoded outcomes, however few entries they have.
    fn has_room_for_outcomes(&self) -> bool {
        self.stored_outcomes.as_ref().is_some_and(|data| data.len() >= Outcomes::BYTES)
    }
}

/// The time after which a leader tries again to create the znode of the outcomes. Each refusal
/// costs an entry in the Raft log, and a warning.
const CREATION_INTERVAL: Duration = Duration::from_secs(60);

//! Limits the warnings about jobs that cannot run.
//!
//! A service may lock another path in each request. A warning for each would bury the few log
//! records that name the cause of an outage.
//!
//! Only [`PATHS_MAX`] paths are therefore named in each [`INTERVAL`], and one further warning
//! summarizes the rest.

use std::{sync::atomic::Ordering, time::Duration};

use super::{Cause, Job};
use crate::base::{collections::SlabMap, path::Path};

/// The warnings of the last [`INTERVAL`], by their cause and by whether they were about a lock.
/// Each kind has its own limit, so that a flood of one does not hide another.
#[derive(Default)]
pub(super) struct Warnings(SlabMap<(Cause, bool), Recent>);

/// The recent warnings of one kind.
#[derive(Default)]
struct Recent {
    /// The paths that were named, each with the time. Calls that share a path share its warnings.
    named: Vec<(Path, Duration)>,
    /// The time at which the log last said that it omits further paths.
    summarized_at: Option<Duration>,
    /// Of the jobs that were omitted because `named` was full, this describes the one with the
    /// fewest warnings: their number, and the time of the omission.
    least_warned: Option<(u32, Duration)>,
}

/// The warning to log for a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Warning {
    /// The warning that names the job.
    OfJob,
    /// The warning that more jobs are affected than the log names.
    OfMany,
}

impl Warnings {
    /// Returns the warning that may be logged now, and counts it.
    pub(super) fn admit(&mut self, job: &Job, cause: Cause, now: Duration) -> Option<Warning> {
        let is_recent = |at: Duration| now.saturating_sub(at) < INTERVAL;
        let recent = self.0.entry((cause, job.is_lock)).or_default();
        recent.named.retain(|(_, at)| is_recent(*at));
        if recent.named.iter().any(|(path, _)| *path == job.path) {
            return None;
        }

        // Jobs are checked in a fixed order, so the same ones would be named each time. A job
        // therefore yields to one that was omitted and has had fewer warnings.
        let warnings = job.warnings.load(Ordering::Relaxed);
        let must_yield =
            recent.least_warned.is_some_and(|(fewest, at)| fewest < warnings && is_recent(at));
        if !must_yield {
            if recent.named.len() < PATHS_MAX {
                job.warnings.store(warnings.saturating_add(1), Ordering::Relaxed);
                recent.named.push((job.path.clone(), now));
                return Some(Warning::OfJob);
            }
            recent.least_warned = Some((warnings, now));
        }

        if recent.summarized_at.is_some_and(is_recent) {
            return None;
        }
        recent.summarized_at = Some(now);
        Some(Warning::OfMany)
    }
}

/// The time after which a warning is repeated.
const INTERVAL: Duration = Duration::from_secs(60);
/// The most paths that warnings of one kind name in an interval.
const PATHS_MAX: usize = 10;

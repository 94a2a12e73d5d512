//! Runs a range of seeds on several threads.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

use crate::options::Options;

/// The seeds to run, and the number of threads. Neither is ever empty.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    seeds: Range<u64>,
    threads: u64,
}

impl Batch {
    /// Reads `--from`, `--seeds` and `--threads`.
    ///
    /// # Errors
    ///
    /// Fails like [`Batch::new`].
    pub(super) fn from_options(options: &Options, default_count: u64) -> Result<Self, String> {
        let count = options.or("--seeds", default_count);
        Self::new(options.or("--from", 0), count, options.or("--threads", 2))
    }

    /// # Errors
    ///
    /// Fails if nothing would run, which must not count as a pass, or if the seeds overflow.
    pub(super) fn new(first: u64, count: u64, threads: u64) -> Result<Self, String> {
        if count == 0 {
            return Err("--seeds must be at least 1".into());
        }
        if threads == 0 {
            return Err("--threads must be at least 1".into());
        }
        let end = first.checked_add(count).ok_or(format!("seeds must be below {}", u64::MAX))?;
        Ok(Self { seeds: first..end, threads })
    }

    /// Runs the seeds until one fails, and returns the lowest that fails, with its error.
    pub(super) fn first_failure<E: Send>(
        &self,
        run: impl Fn(u64) -> Result<(), E> + Sync,
    ) -> Option<(u64, E)> {
        let started = AtomicU64::new(0);
        let end = AtomicU64::new(self.seeds.end);
        let work = || {
            loop {
                let seed = self.seeds.start.saturating_add(started.fetch_add(1, Ordering::Relaxed));
                if seed >= end.load(Ordering::Relaxed) {
                    return None;
                }
                if let Err(error) = run(seed) {
                    end.fetch_min(seed, Ordering::Relaxed);
                    return Some((seed, error));
                }
            }
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..self.threads).map(|_| scope.spawn(work)).collect();
            let results = workers.into_iter().map(|worker| worker.join().expect("no panic"));
            results.flatten().min_by_key(|(seed, _)| *seed)
        })
    }

    pub(super) fn count(&self) -> u64 {
        self.seeds.end - self.seeds.start
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn a_batch_that_would_run_nothing_is_refused() {
        assert!(Batch::new(0, 0, 2).is_err());
        assert!(Batch::new(0, 10, 0).is_err());
        assert!(Batch::new(u64::MAX, 2, 2).is_err());
    }

    #[test]
    fn every_seed_runs_once() {
        let seen = Mutex::new(Vec::new());
        let failure = Batch::new(5, 20, 3).unwrap().first_failure(|seed| {
            seen.lock().unwrap().push(seed);
            Ok::<(), ()>(())
        });
        assert_eq!(failure, None);
        let mut seen = seen.into_inner().unwrap();
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(5..25));
    }

    #[test]
    fn the_lowest_failing_seed_is_returned() {
        let run = |seed| if seed < 7 { Ok(()) } else { Err(seed * 2) };
        assert_eq!(Batch::new(0, 100, 4).unwrap().first_failure(run), Some((7, 14)));
    }
}

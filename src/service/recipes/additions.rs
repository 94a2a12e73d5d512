//! Batches of concurrent additions to one counter (docs/design/recipes.md, "Counters").
//!
//! A *batch* is one update of the counter. It runs on the host, so that a caller that is cancelled
//! or not polled holds up no other. Just before its first write, it takes all waiting additions.

use std::{collections::VecDeque, mem, time::Duration};

use parking_lot::Mutex;

use super::counter::{encode, parse};
use crate::{
    base::path::Path,
    client::{Completion, Error, completion::Promise},
    core::request::RequestError,
    service::{attempts::Attempts, registry::Registered, update::put_if_unchanged, writer::Writer},
};

/// The additions of one service or term to one counter that no batch has taken.
#[derive(Default)]
pub(in crate::service) struct Additions {
    /// In the order of their arrival.
    waiting: VecDeque<Addition>,
    /// The number of the newest batch.
    newest_batch: u64,
    /// The time until which an addition relies on that batch, instead of starting another.
    open_until: Duration,
}

struct Addition {
    delta: i64,
    /// The batch whose failure this addition shares, unless an earlier one takes it.
    batch: u64,
    promise: Promise<Option<i64>>,
}

/// One update. If the host drops it, its additions fail because the host has stopped.
struct Batch {
    writer: Writer,
    path: Path,
    additions: Registered<Mutex<Additions>>,
    number: u64,
    /// `None` until the first write.
    taken: Option<VecDeque<Addition>>,
}

/// A caller's wait for its addition.
struct Caller {
    sum: Option<Completion<Option<i64>>>,
    additions: Registered<Mutex<Additions>>,
}

/// Adds `delta` in a batch, and returns the new value. Returns `None` without an effect if the
/// batch has found no number to which `delta` can be added, or the tree has refused the batch.
pub(super) async fn add(writer: &Writer, path: &Path, delta: i64) -> Result<Option<i64>, Error> {
    let client = writer.client();
    let register = || writer.additions().get_or_create(path, Mutex::default);
    let (sum, promise) = client.promise();
    let mut caller = Caller { sum: Some(sum), additions: register() };

    let now = client.now();
    let new_batch = {
        let mut additions = caller.additions.lock();
        let is_new = now >= additions.open_until;
        if is_new {
            additions.newest_batch += 1;
            additions.open_until = now.saturating_add(client.call_timeout() / OPEN_SHARE);
        }
        let batch = additions.newest_batch;
        additions.push(Addition { delta, batch, promise });
        is_new.then_some(batch)
    };
    if let Some(number) = new_batch {
        let additions = register();
        let batch =
            Batch { writer: writer.clone(), path: path.clone(), additions, number, taken: None };
        // This takes the batch's place among the updates of the path, before any that start later.
        let attempts = Attempts::new(writer.clone(), Some(path));
        client.spawn(batch.run(attempts));
    }
    caller.sum.as_mut().expect("only the drop takes it").await
}

impl Additions {
    #[cfg(test)]
    pub(in crate::service) fn len(&self) -> usize {
        self.waiting.len()
    }

    fn push(&mut self, addition: Addition) {
        // Without a quorum, no batch takes the additions whose callers have given up.
        if self.waiting.len() == self.waiting.capacity() {
            self.waiting.retain(|addition| !addition.promise.is_abandoned());
            self.waiting.reserve(self.waiting.len());
        }
        self.waiting.push_back(addition);
    }
}

impl Batch {
    async fn run(mut self, attempts: Result<Attempts, Error>) {
        match async { self.update(attempts?).await }.await {
            Ok(sums) => {
                for (addition, sum) in self.take_own().into_iter().zip(sums) {
                    addition.promise.fill(Ok(sum));
                }
            }
            // The cause may be another caller's addition, or may have ended before some began.
            Err(Error::Request(RequestError::Op(_))) => {
                for addition in self.take_own() {
                    addition.promise.fill(Ok(None));
                }
            }
            Err(error) => {
                for addition in self.take_own() {
                    addition.promise.fill(Err(error.clone()));
                }
            }
        }
    }

    /// Updates the counter, and returns its value after each of the `taken` additions.
    async fn update(&mut self, mut attempts: Attempts) -> Result<Vec<Option<i64>>, Error> {
        loop {
            attempts.begin().await?;
            let (old, stat) = attempts.service().read(self.path.clone()).await?.unzip();
            let put = |value| put_if_unchanged(self.path.clone(), stat, encode(value));
            // The turn does not depend on the value.
            if !attempts.may_write(&put(0)).await {
                continue;
            }

            let (sums, write) = {
                // A caller that is dropped waits for this lock. Its addition is thus either left
                // out, or queued before the caller's next read.
                let mut additions = self.additions.lock();
                let taken = self.taken.get_or_insert_with(|| {
                    additions.open_until = Duration::ZERO;
                    mem::take(&mut additions.waiting)
                });
                taken.retain(|addition| !addition.promise.is_abandoned());
                let sums = running_sums(parse(&self.path, old).ok(), taken);
                let Some(&total) = sums.iter().flatten().next_back() else { return Ok(sums) };
                for addition in taken {
                    addition.promise.mark_submitted();
                }
                (sums, self.writer.txn(put(total)))
            };
            if attempts.is_applied(write.await).await? {
                return Ok(sums);
            }
        }
    }

    /// Removes the additions that get their result from this batch.
    fn take_own(&mut self) -> VecDeque<Addition> {
        if let Some(taken) = &mut self.taken {
            return mem::take(taken);
        }
        let mut additions = self.additions.lock();
        if additions.newest_batch == self.number {
            additions.open_until = Duration::ZERO;
        }
        let waiting = mem::take(&mut additions.waiting).into_iter();
        let (own, others) = waiting.partition(|addition| addition.batch == self.number);
        additions.waiting = others;
        own
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        drop(self.take_own());
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.sum = None;
        // A batch that has not seen the cancellation has queued its write once it unlocks.
        drop(self.additions.lock());
    }
}

/// Returns the value after each addition, or `None` for one that would overflow and is left out.
fn running_sums(mut value: Option<i64>, additions: &VecDeque<Addition>) -> Vec<Option<i64>> {
    let mut sums = Vec::with_capacity(additions.len());
    for addition in additions {
        let sum = value.and_then(|value| value.checked_add(addition.delta));
        value = sum.or(value);
        sums.push(sum);
    }
    sums
}

/// A batch is open for the request timeout divided by this number. An addition that shares the
/// timeout of its batch's read has thus waited for nearly as long as it would have alone.
const OPEN_SHARE: u32 = 10;

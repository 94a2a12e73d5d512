//! A simulated tenant that fills the quota, and takes any room that a job gives up.
//!
//! It writes under the same quota as the jobs, like another user of the cluster, and keeps writing
//! after the quota is full. A job that deletes its znode then finds no room for the next one.

use std::time::Duration;

use crate::{base::op::OpError, client::Completion, service::Service};

pub(super) struct Tenant {
    service: Service,
    /// The writes of the current batch, from the largest to the smallest.
    batch: Vec<Completion<()>>,
    next_batch_at: Duration,
    /// The number of writes so far, which names their znodes.
    written: u64,
    has_filled_quota: bool,
}

impl Tenant {
    pub(super) fn new(service: Service) -> Self {
        let batch = Vec::new();
        Self { service, batch, next_batch_at: Duration::ZERO, written: 0, has_filled_quota: false }
    }

    /// Starts a batch of writes, if the last one has ended. Their sizes halve, so that the smaller
    /// writes use up the bytes that are too few for the larger ones.
    pub(super) fn step(&mut self) {
        let now = self.service.now();
        if !self.batch.iter().all(Completion::is_done) || now < self.next_batch_at {
            return;
        }
        // The smallest write shows whether there was room. The others need no result.
        let smallest = self.batch.pop().and_then(|mut write| write.try_take());
        if let Some(Err(error)) = smallest {
            self.has_filled_quota |= matches!(error.op_cause(), Some(OpError::Quota { .. }));
        }
        if self.has_filled_quota {
            self.next_batch_at = now + INTERVAL;
        }
        self.batch.clear();
        for exponent in (0..=SIZE_EXPONENT_MAX).rev() {
            self.written += 1;
            let path = format!("{DATA}/{}", self.written);
            self.batch.push(self.service.put(path, vec![0; 1 << exponent]));
        }
    }

    /// Returns whether the quota has ever had no room for a znode with one byte.
    pub(super) fn has_filled_quota(&self) -> bool {
        self.has_filled_quota
    }
}

/// The parent of the tenant's znodes.
pub(super) const DATA: &str = "/app/data";
/// The first write of a batch has 2 to the power of this many bytes, and the last has one byte.
const SIZE_EXPONENT_MAX: u32 = 10;
/// The interval between batches once the quota is full.
const INTERVAL: Duration = Duration::from_secs(1);

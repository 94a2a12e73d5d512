//! What an operator does to the jobs. The checks in `model.rs` show that no jobs overlap as a
//! result.
//!
//! The only check here is that there are no more requested runs than requests.

use std::time::{Duration, SystemTime};

use super::{
    calls::{Call, INTERVAL},
    model::Resource,
};
use crate::{
    client::Error,
    core::request::Consistency,
    service::{
        Schedule,
        operating::{Eviction, drain_marker, evict, ttl_to_await},
    },
};

impl Call {
    /// Gives a random command, or runs the schedule that the requests are for.
    pub(super) async fn operate(&self) -> Result<(), Error> {
        // A command may fail for any reason. The checks hold whether or not it has taken effect.
        let _ = match self.below(6) {
            0 | 1 => self.evict().await,
            2 => self.drain().await,
            3 | 4 => self.request_run().await,
            _ => return self.run_schedule().await,
        };
        Ok(())
    }

    /// Evicts a running job, with only the knowledge that the command line has.
    async fn evict(&self) -> Result<(), Error> {
        let holders: Vec<_> = self
            .model
            .lock()
            .running()
            .map(|holder| (holder.resource, holder.term.fence().path))
            .collect();
        let Some((resource, path)) = holders.get(self.below(holders.len().max(1) as u64) as usize)
        else {
            return Ok(());
        };
        let client = self.service.client();
        let (_, claim) = client.get(path, Consistency::Linearizable).await?;
        let Some(owner) = claim.owner else { return Ok(()) };
        // An eviction keeps the next holder out until the owner's lease has run out.
        let ttl = ttl_to_await(client, owner).await?;
        // `Place` is for the claims of all other recipes. The czxid keeps the eviction from hitting
        // a later znode at that path.
        let eviction = match resource {
            Resource::Partition(_) => Eviction::Partition(path.clone(), claim.czxid),
            _ => Eviction::Place(path.clone(), claim.czxid),
        };
        // From here on, `LockLost` is an allowed result of any call.
        self.model.lock().has_evicted = true;
        // A job may have several semaphore permits, and the command line takes all of them.
        if matches!(resource, Resource::Semaphore(_)) {
            let parent = path.parent().expect("a claim has a parent");
            let list = crate::base::op::List::of(parent.clone()).with_stat();
            let permits = client.list(list, Consistency::Linearizable).await?.children;
            let of_owner = permits.iter().filter_map(|permit| {
                let stat = permit.stat.filter(|stat| stat.owner == Some(owner))?;
                Some(Eviction::Place(permit.path(&parent).ok()?, stat.czxid))
            });
            return evict(client, of_owner.collect(), ttl).await.map(drop);
        }
        evict(client, vec![eviction], ttl).await.map(drop)
    }

    /// Drains this process for a moment. The marker expires, because the process may not survive.
    async fn drain(&self) -> Result<(), Error> {
        let marker = drain_marker(&self.node.to_string())?;
        let time = Duration::from_millis(100) + self.up_to(Duration::from_secs(2));
        self.service.put_with_ttl(marker, "", time).await
    }

    /// Requests a run, by writing the znode that the schedule watches. The request counts even if
    /// the call fails, because it may still have taken effect.
    async fn request_run(&self) -> Result<(), Error> {
        self.model.lock().open_requests += 1;
        self.service.put(format!("{SCHEDULE}/quorate-run"), "").await
    }

    async fn run_schedule(&self) -> Result<(), Error> {
        let job = |due: SystemTime, term| async move {
            // The run counts as a holder of weight 1 until `_holder` is dropped.
            let _holder = self.begin(Resource::RequestedSchedule, 1, term);
            let since_epoch = due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            // Regular due times are multiples of the interval, so any other is a requested run.
            if !since_epoch.as_millis().is_multiple_of(INTERVAL.as_millis()) {
                let mut model = self.model.lock();
                match model.open_requests.checked_sub(1) {
                    Some(rest) => model.open_requests = rest,
                    None => model.fail("recipe uniqueness", "a request has run twice".into()),
                }
            }
            self.work().await;
        };
        // This process calls `schedule` only now and then. `max_delay` skips the due times that
        // have passed while no call was running.
        let schedule = Schedule::every(INTERVAL).max_delay(INTERVAL);
        self.service.schedule(SCHEDULE, schedule, job).await
    }
}

/// The path of the schedule whose runs are requested.
const SCHEDULE: &str = "/recipes/schedule/requested";

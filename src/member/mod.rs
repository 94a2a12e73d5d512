//! An instance of a service, as a member of its cluster: one call starts it, the same on every
//! instance and in every start.
//!
//! [`Member`] finds the others, founds the cluster with them or joins it, and keeps the membership
//! in order: nobody hands out ids, connects members, or adds, promotes and removes them by hand.
//! It is made of a [`Driver`] and a
//! [`TcpTransport`], which are there for who needs them otherwise.
//!
//! # Who votes
//!
//! The instances at the places that [`founders`](Builder::founders) names, three or five of them.
//! All others have the whole tree, too, serve reads and pass on writes. An instance that comes to
//! the place of a dead founder gets its vote, once it has caught up.
//!
//! # What an instance does when it starts
//!
//! 1. Its directory has the state of a member: it goes on.
//! 2. It is empty, and a member of the cluster answers: it joins.
//! 3. It is empty, and so are *all* founders: they found the cluster.
//! 4. Anything else: it waits, and [`Member::waiting`] says for whom, and what to do.

mod builder;
mod directory;
mod health;
mod heritage;
mod instance;
mod introduction;
mod rescue;
mod runtime;
mod search;
mod steward;
mod store;
#[cfg(test)]
mod tests;
mod upkeep;
mod work;

use std::{
    sync::{Arc, atomic::AtomicBool},
    thread::JoinHandle,
    time::Duration,
};

use crossbeam_channel::Sender;
use parking_lot::Mutex;

use self::runtime::News;
pub(crate) use self::steward::Steward;
pub use self::{
    builder::{Builder, MemberError},
    health::Health,
    rescue::RescueError,
};
#[cfg(feature = "sim")]
pub(crate) use self::{
    instance::{Instance, Todo},
    steward::{Errand, Setup},
    store::Store,
};
use crate::{
    client::Client,
    driver::{Driver, SystemClock},
    service::Service,
    tcp::{TcpHandle, TcpTransport},
};

/// A running instance; see the [module](self).
///
/// ```no_run
/// let member = quorate::Member::builder("orders")
///     .data("data")
///     .listen("0.0.0.0:7001")
///     .founders(["orders-0:7001", "orders-1:7001", "orders-2:7001"])
///     .start()?; // the same on every instance, in every start
/// let _here = member.register("/instances", "10.0.0.1:8000").wait()?;
/// let price = member.follow("/config/price").wait()?;
/// member.lead_blocking("/leader", |term| {
///     while term.is_held() {
///         println!("the one instance that works, for {:?}", price.latest());
///     }
/// })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Member {
    client: Client,
    service: Service,
    clock: SystemClock,
    steward: Arc<Mutex<Steward>>,
    transport: TcpHandle,
    news: Sender<News>,
    /// How long it waits to leave when it stops, if it is to leave then.
    leaves: Option<Duration>,
    /// Somebody was told that it is ready, or may stop, since it started.
    is_back: AtomicBool,
    /// None once it was stopped.
    running: Mutex<Option<Running>>,
}

/// What ends with an instance.
#[derive(Debug)]
struct Running {
    thread: JoinHandle<Result<(), MemberError>>,
    driver: Driver,
    socket: TcpTransport,
}

impl Member {
    /// Begins to set up an instance of the cluster with this name.
    pub fn builder(cluster: impl Into<String>) -> Builder {
        Builder::new(cluster.into())
    }

    /// A handle of the tree. What is asked for before the instance belongs to its cluster waits,
    /// 10 s at most.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Whom or what the instance waits for before it takes part, and the remedy.
    pub fn waiting(&self) -> Option<String> {
        self.steward.lock().waiting().map(str::to_owned)
    }

    /// The connections to other members.
    pub fn transport(&self) -> &TcpHandle {
        &self.transport
    }

    /// Stops this instance. It stays a member and resumes at its next start, unless
    /// [`Builder::leave_on_stop`] is set. Calls through remaining handles fail.
    ///
    /// This first [closes](Service::close) every service on the member: [`Term::is_held`] becomes
    /// false, and jobs get 5 s to end. Other instances then take over at once. The lock of a job
    /// that is still running is not released, but expires with the session.
    ///
    /// It usually blocks for milliseconds, and for up to 7 s with a slow job and no quorum. It
    /// blocks longer if the disk hangs, or for up to the request timeout while queued writes keep
    /// completing. In async code use `spawn_blocking`, so that jobs are still polled.
    ///
    /// # Errors
    ///
    /// Returns the reason if the instance had already failed. With `leave_on_stop`, fails as
    /// [`leave`](Self::leave) does.
    ///
    /// [`Term::is_held`]: crate::service::Term::is_held
    pub fn stop(&self) -> Result<(), MemberError> {
        match self.leaves {
            Some(patience) => self.leave(patience),
            None => self.end(),
        }
    }

    /// Stops this instance as [`stop`](Self::stop) does, and removes it from the cluster.
    ///
    /// A learner is removed at once. A voter is removed only after another instance has taken its
    /// vote. If none has within `patience`, it remains a member that is down.
    ///
    /// # Errors
    ///
    /// [`MemberError::StillNeeded`]; the instance has ended all the same.
    pub fn leave(&self, patience: Duration) -> Result<(), MemberError> {
        // A removed member can no longer close its sessions.
        self.close_services();
        self.steward.lock().leave();
        let until = self.clock.now().mono.saturating_add(patience);
        let mut removed = false;
        while !removed && self.running.lock().is_some() && self.clock.now().mono < until {
            std::thread::park_timeout(LEAVE_PAUSE);
            removed = self.steward.lock().is_removed();
        }
        // Its removal is what ends it.
        let _ = self.end();
        if removed { Ok(()) } else { Err(MemberError::StillNeeded) }
    }

    /// Lets the cluster go on when a majority of those that vote is lost for good, disks and all:
    /// what this instance has becomes the first state of a new cluster, and all others join that.
    ///
    /// `lost` names the places of all members that never come back. The others have to answer, and
    /// the one that has most of the log is to be asked; the error names it. **If one that is called
    /// lost lives behind a cut, there are two clusters**, until it comes back without a majority.
    ///
    /// Sessions end, with their locks and ephemeral nodes; tokens go on growing. Takes five seconds
    /// or more. Without a call: write the places into a file `RESCUE` in the data directory.
    ///
    /// # Errors
    ///
    /// [`RescueError`] says why not, and nothing has changed then.
    pub fn rescue<T: ToString>(
        &self,
        lost: impl IntoIterator<Item = T>,
    ) -> Result<(), RescueError> {
        let lost = lost.into_iter().map(|it| builder::place(&it)).collect();
        self.steward.lock().ask_rescue(lost, self.clock.now().mono);
        loop {
            std::thread::park_timeout(LEAVE_PAUSE);
            let outcome = self.steward.lock().rescued();
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }

    fn close_services(&self) {
        // The first reason counts, and this service reports `ServiceClosed`.
        drop(self.service.close());
        self.client.close_services();
    }

    fn end(&self) -> Result<(), MemberError> {
        // Whoever comes second waits until it has ended.
        let mut running = self.running.lock();
        let Some(Running { thread, driver, socket }) = running.take() else { return Ok(()) };
        self.close_services();
        // It has ended if it does not take this.
        let _ = self.news.send(News::Stop);
        let had_ended = thread.join().unwrap_or(Ok(()));
        self.steward.lock().end("it was stopped".to_owned());
        let ended = driver.stop();
        drop(socket);
        had_ended.and(ended.map_or(Ok(()), |why| Err(why.into())))
    }
}

impl Drop for Member {
    /// Stops the instance, which stays a member. Blocks as [`Member::stop`] does.
    fn drop(&mut self) {
        let _ = self.end();
    }
}

/// How often it is looked whether others can do without this one.
const LEAVE_PAUSE: Duration = Duration::from_millis(20);

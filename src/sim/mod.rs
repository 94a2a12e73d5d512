//! Deterministic simulation testing: runs your application on a simulated cluster, under faults.
//!
//! A simulation runs on one thread, in virtual time, and derives all randomness from one seed.
//! Hours pass in seconds, with power failures and network partitions, and running a seed again
//! reproduces its failure. quorate and your application run their production code: only the disk,
//! the network, the clocks and the randomness are simulated.
//!
//! # Writing a test
//!
//! 1. Wrap your `async` application in a [`Program`]. It uses the same
//!    [`Service`](crate::Service), sessions and watches as in production. It must take the time
//!    only from its client or [`Service::sleep`](crate::Service::sleep), and randomness only from
//!    an [`Rng`]. [`wait`](crate::client::Completion::wait) panics here, because it would block the
//!    simulation.
//! 2. Define an [invariant](Builder::invariant) over the state that your application shares with
//!    the test, or over the trees of the members ([`Cluster::view`]).
//! 3. Choose the faults with [`Faults::swarm`] or [`Faults::every`], and their severity with
//!    [`Strengths`]. To control the timing of a fault, inject it manually with [`Cluster::pause`],
//!    [`Cluster::crash`] or [`Cluster::cut`] (undone by [`Cluster::mend`]).
//! 4. Run many seeds with [`search()`]. A violation names the failed check, and includes a line
//!    that replays the run (`QUORATE_SIM="17 loss:2,crash:0"`) with the smallest set of faults
//!    found.
//!
//! ```
//! use std::{cell::Cell, rc::Rc, time::Duration};
//! use quorate::Service;
//! use quorate::sim::{Cluster, Faults, Plan, Program, Violation, search};
//!
//! /// Writes repeatedly, and counts its successes.
//! async fn write(service: Service, done: Rc<Cell<u64>>) {
//!     while service.sleep(Duration::from_millis(10)).await.is_ok() {
//!         let written = service.put("/value", "again").await;
//!         done.set(done.get() + u64::from(written.is_ok()));
//!     }
//! }
//!
//! fn run(plan: &Plan) -> Result<(), Violation> {
//!     let done = Rc::new(Cell::new(0));
//!     let shared = Rc::clone(&done);
//!     let mut cluster = Cluster::builder()
//!         .plan(plan)
//!         .nodes(3)
//!         .faults(Faults::swarm())
//!         .application(move |_member| {
//!             let done = Rc::clone(&shared);
//!             Program::new(move |client| write(Service::new(client), done))
//!         })
//!         .build()
//!         .expect("the defaults are valid");
//!     cluster.run_for(Duration::from_secs(2))?;
//!     cluster.heal();
//!     let before = done.get();
//!     cluster.run_until(Duration::from_secs(30), |_| (done.get() > before).then_some(()))
//! }
//!
//! search(0..1, run)?;
//! # Ok::<(), Violation>(())
//! ```
//!
//! `examples/simulated_app.rs` uses the simulator to find a bug in a lock-based job scheduler.
//!
//! Return the result of `search` from your `#[test]`, so that a violation fails the test.
//! `--release` speeds up the search.
//!
//! # Keeping runs deterministic
//!
//! - Take the time from `Service::sleep`, `now` and `system_time`, and not from tokio or `std`.
//! - For concurrency, use `tokio::join!`, and `tokio::select!` with `biased;`, so that it picks no
//!   random branch. `tokio::spawn` needs a tokio runtime, which the simulator lacks.
//! - Seed any generator of random numbers from `Plan::seed`.
//! - Iterate over a `BTreeMap`, because a `HashMap` has a random order.
//!
//! # Built-in checks
//!
//! After each turn of a member, the simulator checks that no term has two leaders, and that
//! committed entries are identical on all members, never change, and are in the log of every later
//! leader. Members that have applied the same entries must have the same state, unless a fault
//! corrupted their memory. Terms, commit indexes and zxids must never decrease, and no member may
//! vote twice in a term. A member that has lost its disk must not participate. No member may stop
//! or fail to open its store, unless faults have destroyed data that it needs.
//!
//! # Checking that an application recovers
//!
//! Call [`Cluster::heal`], and then wait for the result with [`Cluster::run_until`]. Check
//! [`Cluster::needs_operator`] before you report a failure. With a longest round trip R and a
//! commit latency C of up to 300 ms each, base the time limit on these bounds, and add the
//! session's TTL if a job must move:
//!
//! | | on a healthy member |
//! |---|---|
//! | a write or a linearizable read | 0.2 s + 3R + 12C |
//! | the pause after a leader has crashed | 1.45 s + 10R + 10C |
//! | the pause after a leader has fallen silent, with open connections | 2.45 s + 10R + 10C |
//! | the shortest TTL under a steady leader | 1 s + 4R + 20C, and at least 2 s |
//! | the shortest TTL that outlasts the failure of a leader | 2.7 s + 10R + 17C |
//!
//! [`Faults::swarm`] and [`Builder::learners`] remove members, which [`Cluster::nodes`] still
//! lists. Pass [`Cluster::agree`] only the [members](Cluster::members) that are neither
//! [dead](Cluster::is_dead) nor [leaving](Cluster::is_leaving). Members with long round trips may
//! never agree while writes keep arriving, so first set the [load](Cluster::set_load) to 0.
//!
//! # The simulation model
//!
//! - **Time** advances from one event to the next. Each member has its own clocks. A turn takes no
//!   time except for its disk operations.
//! - **The network** delivers frames after 0.1 ms plus a random 0.3 ms on average, in order on each
//!   link. Connections behave like TCP: they close when a process dies, lose the frames in flight,
//!   and reconnect. [`Builder::round_trips`] and [`Builder::bandwidth`] make the links slower, and
//!   [`FaultKind`] lists the network faults.
//! - **Disks** are file systems in memory. A power failure loses unsynced data and
//!   directory entries entirely, partly, or by 512-byte sector. A simulated disk thread writes each
//!   log, as under a [`Driver`](crate::driver::Driver), so the member continues and is notified
//!   later. [`Builder::disk_thread`] can make hosts write within their turns instead. A sync
//!   takes 0.05 ms, or the [`Builder::commit_latency`].
//! - **Processes** crash between turns, or lose power at any disk operation within a turn. The
//!   application dies with its member.
//! - **Machines** can be added with [`Cluster::join`]. [`FaultKind::Churn`] simulates an operator
//!   who adds, promotes and removes members, and [`Builder::learners`] an autoscaler.
#![cfg_attr(
    not(quorate_dev),
    allow(
        dead_code,
        unreachable_pub,
        reason = "only the project's own simulations use some parts"
    )
)]

mod application;
mod builder;
mod churn;
mod clients;
mod clock;
mod cluster;
mod connections;
mod disk;
mod faults;
mod inject;
mod inspect;
mod intervention;
mod learners;
mod lifecycle;
mod links;
mod load;
mod machine;
mod manual_faults;
mod member_checks;
mod network;
mod packet;
mod process;
mod program;
mod rng;
mod search;
mod severity;
#[cfg(test)]
#[cfg(quorate_dev)]
mod tests;

// The project's own simulations, which are not in the package (build.rs).
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/anchored/mod.rs"]
pub(crate) mod anchored;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/check/mod.rs"]
pub(crate) mod check;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/deployments.rs"]
pub(crate) mod deployments;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/instances/mod.rs"]
pub(crate) mod instances;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/machines/names.rs"]
mod names;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/numbered/mod.rs"]
pub(crate) mod numbered;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/runner.rs"]
mod runner;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/servers/mod.rs"]
mod servers;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/swarm/mod.rs"]
pub(crate) mod swarm;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/world.rs"]
mod world;

pub(crate) use application::{Application, Instance};
pub use builder::Builder;
pub use cluster::Cluster;
pub use faults::{FaultEvent, FaultId, FaultIdError, FaultKind, Faults};
pub(crate) use manual_faults::{Deed, DeedKind};
pub use program::Program;
#[cfg(quorate_dev)]
pub(crate) use program::sleep;
pub use rng::Rng;
pub use search::{Plan, PlanError, Violation, search, shrink};
pub use severity::{Distribution, Strengths};

pub use crate::storage::wal::memory::Keep;

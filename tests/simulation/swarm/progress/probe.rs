//! The application whose progress is checked. It makes one call after another, and holds a session,
//! a lease and a job for as long as it can.
//!
//! A probe checks nothing itself. It records its calls and its holds in a `Journal`, which
//! `Progress` compares with the bounds. Its paths are its own, so no other client can delay it by
//! holding its lock.

use std::{
    cell::RefCell,
    fmt,
    future::{IntoFuture, poll_fn},
    rc::Rc,
    task::Poll,
    time::Duration,
};

use super::bounds::Bounds;
use crate::{
    base::{op::CreateMode, path::Path},
    client::{Client, Error, LeaseState, Session},
    core::request::Consistency,
    service::Service,
    sim::{Application, Instance, Program, Rng, sleep},
};

/// What one process is waiting for, and what it has observed. Times are virtual.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The time of the last step.
    pub(super) now: Duration,
    /// The pending call, with its start.
    pub(super) call: Option<(Call, Duration)>,
    /// What is held, indexed by [`Holding`].
    pub(super) holds: [Option<Hold>; 3],
    /// The calls that have ended since the last check, with their starts and errors.
    pub(super) results: Vec<(Call, Duration, Option<Error>)>,
    /// The holds that have ended since the last check.
    pub(super) losses: Vec<Hold>,
    /// Whether the probe must close its sessions and end.
    pub(super) is_stopped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Call {
    Write,
    Read,
    Lock,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Holding {
    Session,
    Lease,
    Job,
}

/// A session, a lease, or the term of a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) holding: Holding,
    pub(super) ttl: Duration,
    /// The time at which the last *guarantee* was received. Each acknowledged keep-alive gives one:
    /// a time until which the hold is sure to last.
    pub(super) renewed: Duration,
    /// The end of that guarantee.
    pub(super) until: Duration,
}

/// The probe of one process.
pub(super) struct Probe {
    journal: Rc<RefCell<Journal>>,
    bounds: Bounds,
    /// Empty before the first poll.
    programs: Vec<Program>,
}

/// The context of a probe's tasks.
#[derive(Clone)]
struct Task {
    journal: Rc<RefCell<Journal>>,
    client: Client,
    /// A prefix of paths that no other process uses.
    prefix: String,
}

impl Probe {
    pub(super) fn new(journal: Rc<RefCell<Journal>>, bounds: Bounds) -> Self {
        Self { journal, bounds, programs: Vec::new() }
    }

    fn start(&self, at: &mut Instance<'_>) -> Vec<Program> {
        // `life` is the start count of the process, so a restart gets new paths.
        let prefix = format!("/probe-{}-{}", at.node, at.life);
        let holder = Task { journal: Rc::clone(&self.journal), client: at.client.clone(), prefix };
        let worker = holder.clone();
        let first_ttl = self.draw_ttl(at.rng);
        let second_ttl = self.draw_ttl(at.rng);
        let job_ttl = self.draw_ttl(at.rng);
        let rng = Rng::new(at.rng.next());
        vec![
            Program::new(move |_| {
                // The session gets the longer TTL, because a lease ends with its session.
                holder.use_sessions(first_ttl.max(second_ttl), first_ttl.min(second_ttl), rng)
            }),
            Program::new(move |_| worker.run_jobs(job_ttl)),
        ]
    }

    /// Returns one of three TTLs: the shortest that is held without a gap while nothing fails, the
    /// shortest that is held through a failover, or a random one up to `TTL_MAX`.
    fn draw_ttl(&self, rng: &mut Rng) -> Duration {
        match rng.below(3) {
            0 => self.bounds.steady_ttl(),
            // The argument is the number of split votes.
            1 => self.bounds.failover_ttl(0),
            _ => rng.between(self.bounds.steady_ttl(), TTL_MAX),
        }
    }
}

impl Application for Probe {
    fn poll(&mut self, at: &mut Instance<'_>) {
        if self.journal.borrow().is_stopped {
            return self.programs.clear();
        }
        if self.programs.is_empty() {
            self.programs = self.start(at);
        }
        self.programs.iter_mut().for_each(|program| program.poll(at));
    }
}

impl Task {
    /// Holds a session and a lease, and makes calls in the session. Replaces them when they end.
    async fn use_sessions(self, session_ttl: Duration, lease_ttl: Duration, mut rng: Rng) {
        loop {
            let Some(session) = self.call(Call::Write, self.client.open_session(session_ttl)).await
            else {
                continue;
            };
            let granted = self.call(Call::Write, session.grant_lease(lease_ttl)).await;
            let Some(lease) = granted else { continue };
            let mut calls = Box::pin(self.make_calls(&session, &mut rng));
            // A `Program` is polled whether or not it was woken, so this samples both states at
            // each poll.
            poll_fn(|context| {
                let has_session = self.observe(Holding::Session, session_ttl, session.state());
                let has_lease = self.observe(Holding::Lease, lease_ttl, lease.state());
                if has_session && has_lease {
                    calls.as_mut().poll(context)
                } else {
                    Poll::Ready(())
                }
            })
            .await;
            let mut journal = self.journal.borrow_mut();
            journal.call = None;
            journal.holds[Holding::Session as usize] = None;
            journal.holds[Holding::Lease as usize] = None;
        }
    }

    /// Makes random calls. Returns only if the creation of its znode has failed, or a failed call
    /// may have left the lock taken.
    async fn make_calls(&self, session: &Session, rng: &mut Rng) {
        let value = self.path(&format!("{}-value", session.id()));
        let lock = self.path(&format!("{}-lock", session.id()));
        if self.call(Call::Write, session.create(&value, "", CreateMode::Ephemeral)).await.is_none()
        {
            return;
        }
        loop {
            sleep(&self.client, rng.between(Duration::ZERO, PAUSE_MAX)).await;
            match rng.below(5) {
                0 | 1 => drop(self.call(Call::Write, session.set(&value, "", None)).await),
                2 | 3 => {
                    let read = self.client.exists(&value, Consistency::Linearizable);
                    self.call(Call::Read, read).await;
                }
                _ => {
                    let Some(guard) = self.call(Call::Lock, session.lock(&lock)).await else {
                        return;
                    };
                    if self.call(Call::Lock, guard.release()).await.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Runs a job that never returns under a lock, and starts another one when it is cancelled.
    async fn run_jobs(self, ttl: Duration) {
        let service = Service::with_ttl(self.client.clone(), ttl);
        let task = &self;
        loop {
            let job = service.with_lock(self.path("job"), |term| {
                poll_fn(move |_| {
                    task.observe(Holding::Job, ttl, term.state());
                    Poll::<()>::Pending
                })
            });
            let _cancelled = job.await;
            self.observe(Holding::Job, ttl, LeaseState::Lost);
            sleep(&self.client, PAUSE_MAX).await;
        }
    }

    /// Awaits a call, and records it. After an error, it pauses before it returns.
    async fn call<T>(
        &self,
        call: Call,
        pending: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Option<T> {
        let since = self.journal.borrow().now;
        self.journal.borrow_mut().call = Some((call, since));
        let result = pending.await;
        self.journal.borrow_mut().call = None;
        self.journal.borrow_mut().results.push((call, since, result.as_ref().err().cloned()));
        if result.is_err() {
            sleep(&self.client, PAUSE_MAX).await;
        }
        result.ok()
    }

    /// Records the state of a hold. Returns whether it still exists.
    fn observe(&self, holding: Holding, ttl: Duration, state: LeaseState) -> bool {
        let journal = &mut *self.journal.borrow_mut();
        let hold = &mut journal.holds[holding as usize];
        match state {
            LeaseState::Held { until } => {
                // Convert the deadline from the client's clock to virtual time.
                let until = journal.now + until.saturating_sub(self.client.now());
                match hold {
                    // A step of up to 5% of the TTL may come from the conversion to virtual time,
                    // so it does not count as a renewal. The deadline still moves, because the step
                    // may be a real renewal, which postpones the next keep-alive.
                    Some(hold) if until <= hold.until + ttl / 20 => {
                        hold.until = hold.until.max(until);
                    }
                    _ => *hold = Some(Hold { holding, ttl, renewed: journal.now, until }),
                }
            }
            // The guarantee has run out, which `Progress` sees from the recorded deadline.
            LeaseState::Suspended => {}
            LeaseState::Lost => journal.losses.extend(hold.take()),
        }
        state != LeaseState::Lost
    }

    fn path(&self, name: &str) -> Path {
        format!("{}-{name}", self.prefix).parse().expect("valid")
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Write => "a write",
            Self::Read => "a linearizable read",
            Self::Lock => "a call of a free lock",
        })
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.holding {
            Holding::Session => "session",
            Holding::Lease => "lease",
            Holding::Job => "job",
        };
        write!(f, "a {name} with a TTL of {:.2?}, last renewed at {:.3?},", self.ttl, self.renewed)
    }
}

/// The longest pause between two calls.
const PAUSE_MAX: Duration = Duration::from_millis(600);
/// The longest TTL. If a lost keep-alive were not repeated, the next one would follow only after a
/// third of this. That is later than any fault excuses, so the check would detect it.
const TTL_MAX: Duration = Duration::from_secs(30);

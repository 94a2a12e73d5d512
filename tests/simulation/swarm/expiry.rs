//! A workload of things that expire: additional leases with their znodes, TTL znodes, and
//! containers. None may expire early, or remain for long after its deadline.
//!
//! Expiry is decided on the replicated clock, which lags behind the simulator's virtual time. This
//! file records what was promised, and `Journal` checks it against the tree.

use std::time::Duration;

use crate::{
    base::{
        id::{LeaseId, Zxid},
        op::{CreateMode, Op, Txn},
        path::Path,
    },
    client::{Completion, Lease, LeaseState, Session, Written},
    sim::Instance,
};

use super::{journal::Journal, limits::container_grace};

/// One member's state in this workload.
#[derive(Debug, Default)]
pub(super) struct ExpiryWorkload {
    granting: Option<Completion<Lease>>,
    lease: Option<Lease>,
    /// The leases of the same session that were abandoned earlier.
    left: Vec<LeaseId>,
    /// Pending creations of leased znodes, and revocations of leases.
    writes: Vec<Completion<Written>>,
    /// Pending writes of TTL znodes and containers, each with the lifetime that it starts.
    made: Vec<(Lifetime, Completion<Written>)>,
    /// The number of such znodes so far, which makes their names unique.
    number: u64,
}

/// The expected lifetime of a znode that only the cluster deletes. Its times are on the replicated
/// clock, except for `promised`.
#[derive(Clone, Debug)]
pub(super) struct Lifetime {
    pub(super) path: Path,
    /// The earliest time at which the znode may expire.
    pub(super) until: Duration,
    /// The virtual time until which the writer may rely on the znode. The replicated clock lags
    /// behind a request, so `until` alone would miss an expiry that is early by that lag.
    pub(super) promised: Duration,
    /// The time from the request to `until`.
    pub(super) ttl: Duration,
    /// The transaction that created the znode, once known.
    pub(super) made: Zxid,
    /// The latest time at which its TTL can end. `Journal` sets this when it first sees a tree that
    /// includes the write.
    pub(super) due: Option<Duration>,
    /// Whether the znode is rewritten just before it expires, which extends its lifetime.
    pub(super) again: bool,
}

impl ExpiryWorkload {
    /// Makes a random request. Lease requests need a session.
    pub(super) fn submit(
        &mut self,
        session: Option<&Session>,
        journal: &mut Journal,
        at: &mut Instance<'_>,
    ) {
        // A third of the requests, and all without a session, create a znode that expires by
        // itself. The others get a lease, or create a znode under it.
        match (at.rng.below(3), session, &self.lease) {
            (0, ..) | (_, None, _) => self.make(journal, at),
            (_, Some(session), None) => {
                self.granting.get_or_insert_with(|| session.grant_lease(journal.ttl()));
            }
            (_, _, Some(lease)) if self.writes.len() < IN_FLIGHT_MAX => {
                let prefix = Path::sequential_prefix(&format!("{LEASED}/n-")).expect("valid");
                self.writes.push(lease.create_sequential(prefix, ""));
            }
            _ => {}
        }
        // Sometimes abandon the lease, or revoke it.
        match at.rng.below(10) {
            0 => self.leave(journal),
            1 => {
                if let Some(lease) = self.lease.take() {
                    // The revocation may take effect at any time, so the lease's promises end now.
                    journal.leases.over(lease.id());
                    self.writes.push(lease.revoke());
                }
            }
            _ => {}
        }
    }

    /// Creates a TTL znode, or a container whose last child is deleted immediately.
    fn make(&mut self, journal: &Journal, at: &mut Instance<'_>) {
        if self.made.len() >= IN_FLIGHT_MAX {
            return;
        }
        self.number += 1;
        let name = format!("/fading-{}.{}.{}", at.node, at.life, self.number);
        let path: Path = name.parse().expect("valid");
        let child: Path = format!("{name}/child").parse().expect("valid");
        let create = |path: &Path, mode| Op::Create {
            path: path.clone().into(),
            data: "".into(),
            mode,
            acl: None,
        };
        // Half are TTL znodes, of which half will be rewritten. The lifetime of an empty container
        // is its grace period.
        let (ttl, again, ops) = if at.rng.chance(500_000) {
            let ttl = Duration::from_millis(100 + at.rng.below(3_000));
            (ttl, at.rng.chance(500_000), vec![create(&path, CreateMode::Ttl(ttl))])
        } else {
            let above = create(&path, CreateMode::Container);
            let below = create(&child, CreateMode::Persistent);
            let gone = Op::Delete { path: child, version: None };
            (container_grace(journal.bounds), false, vec![above, below, gone])
        };
        let until = journal.clock + ttl;
        let promised = promise(journal, ttl);
        let lifetime = Lifetime { path, until, promised, ttl, made: Zxid::ZERO, due: None, again };
        self.made.push((lifetime, at.client.txn(Txn::all(ops))));
    }

    /// Rewrites a TTL znode just before it expires.
    fn write_again(&mut self, journal: &mut Journal, at: &Instance<'_>) {
        let ends =
            |lifetime: &Lifetime| lifetime.again && lifetime.until < journal.clock + REWRITE_MARGIN;
        let Some(found) = journal.lifetimes.iter().position(ends) else {
            return;
        };
        let ended = journal.lifetimes.swap_remove(found);
        let write = at.client.set(&ended.path, "again", None);
        let until = journal.clock + ended.ttl;
        let promised = promise(journal, ended.ttl);
        self.made.push((Lifetime { until, promised, due: None, again: false, ..ended }, write));
    }

    /// Collects responses, and records the promised deadlines.
    pub(super) fn poll(&mut self, journal: &mut Journal, at: &Instance<'_>) {
        self.write_again(journal, at);
        self.writes.retain_mut(|write| write.try_take().is_none());
        self.made.retain_mut(|(lifetime, write)| match write.try_take() {
            None => true,
            Some(Ok(written)) => {
                let made = written.zxid;
                journal.lifetimes.push(Lifetime { made, ..lifetime.clone() });
                false
            }
            Some(Err(_)) => false,
        });
        if let Some(answer) = self.granting.as_mut().and_then(Completion::try_take) {
            self.granting = None;
            self.lease = answer.ok();
        }
        let Some(lease) = &self.lease else {
            return;
        };
        let id = lease.id();
        let until = lease.until();
        let session = lease.session();
        if lease.state() != LeaseState::Lost {
            return journal.leases.promised(id, at.node, at.life, until);
        }
        // A lease may be lost early only if its session has ended, or if another process has asked
        // to attach the session (`is_latest` is then false).
        if session.over().is_none() && journal.is_latest(session.key()) && at.now < until {
            journal.broken("leases", format!("lease {id} expired before {until:?}"));
        }
        self.leave(journal);
    }

    /// Abandons the lease, so that it is no longer kept alive.
    pub(super) fn leave(&mut self, journal: &mut Journal) {
        self.granting = None;
        if let Some(lease) = self.lease.take() {
            journal.leases.left(lease.id(), journal.now);
            self.left.push(lease.id());
        }
    }

    /// Handles a move of the session to another member. The abandoned leases live on with the
    /// session, so their promises still hold.
    pub(super) fn part(&mut self, journal: &mut Journal) {
        self.leave(journal);
        self.left.clear();
    }

    /// Handles the end of the session, which ends all its leases.
    pub(super) fn end(&mut self, journal: &mut Journal) {
        self.leave(journal);
        self.left.drain(..).for_each(|lease| journal.leases.over(lease));
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.granting.is_some() || !self.writes.is_empty() || !self.made.is_empty()
    }
}

/// Returns the virtual time until which a TTL that is requested now must last. Like the guarantee
/// of a lease, it allows 1% for the drift of the leader's clock.
fn promise(journal: &Journal, ttl: Duration) -> Duration {
    journal.now + ttl * 99 / 100
}

/// The parent of the leased znodes.
pub(super) const LEASED: &str = "/leased";
/// The time before its expiry at which a znode is rewritten.
const REWRITE_MARGIN: Duration = Duration::from_millis(60);
const IN_FLIGHT_MAX: usize = 3;

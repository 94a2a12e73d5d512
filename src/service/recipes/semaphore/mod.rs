//! A fair semaphore in the layouts of Curator and kazoo (docs/design/recipes.md, "Semaphore").
//!
//! An *arrival* is a caller's first transaction, which creates either permits or a place. `stored`
//! always is the data of the semaphore's znode, which has the limit.

mod monitor;
mod queue;
mod recent;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

pub(in crate::service) use self::{monitor::Monitor, recent::RecentSemaphores};
use self::{
    monitor::{Coverage, Waiter},
    queue::{Key, Part, place_prefix},
};
use super::{
    ClaimAttempt, ClaimRequest, Lock, Recipe, RecipeClaim, check_range,
    definition::{Definition, Size, conflict},
};
use crate::{
    base::{
        mutant::Mutant,
        op::{Check, CreateMode, Field, Guard, List, Op, OpError, Relation, Txn},
        path::Path,
    },
    client::Error,
    core::{recipes::Layout, request::Consistency},
    service::operating::{self, SEMAPHORE_MARKER},
    service::{
        Operation, RETRY_DELAY, Service, parse_path, releases::Tracked, retry::Cause,
        writer::Writer,
    },
    sys::task::Until,
};

/// # Semaphores
impl Service {
    /// Returns one permit of the semaphore at `path`, which has `limit` permits in the whole
    /// cluster.
    ///
    /// Waiters are served in order of arrival: a caller passes earlier ones only if the free
    /// permits are enough for them as well. A process that crashes therefore blocks only the
    /// permits that it held or waited for, until its session expires.
    ///
    /// The first caller stores the limit, and a job fails with [`Error::Conflict`] if its caller
    /// names another one. Use
    /// [`set_semaphore_limit`](Self::set_semaphore_limit) to change it.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn upload() {}
    /// let uploads = service.semaphore("/uploads", 8);
    /// uploads.run(|_| upload()).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "InterProcessSemaphoreV2", alias = "concurrency_limit")]
    pub fn semaphore(&self, path: impl AsRef<str>, limit: u32) -> Lock {
        self.permits(path, limit, 1)
    }

    /// Returns `count` permits of a [`semaphore`](Self::semaphore), which are acquired together or
    /// not at all. `count` must be at most the limit, and at most 1,024.
    pub fn permits(&self, path: impl AsRef<str>, limit: u32, count: u32) -> Lock {
        self.permits_at(path.as_ref(), limit, count)
    }

    /// Implements [`permits`](Self::permits). It is not generic, so that it is not compiled again
    /// in the application's crate.
    fn permits_at(&self, path: &str, limit: u32, count: u32) -> Lock {
        let semaphore =
            parse_path(path).and_then(|path| Semaphore::new(self.layout, path, limit, count));
        Lock(ClaimRequest::new(self, semaphore))
    }

    /// Sets the limit of the semaphore at `path`, for current waiters and all later callers.
    /// Holders keep their permits.
    ///
    /// From then on, this limit applies whichever one a caller names. In kazoo's layout a caller
    /// with another limit fails instead, as kazoo's own clients do.
    ///
    /// # Errors
    ///
    /// Fails if `limit` is 0 or the path has another use, and otherwise as
    /// [`update`](Self::update) does.
    pub fn set_semaphore_limit(&self, path: impl AsRef<str>, limit: u32) -> Operation<'static, ()> {
        self.writer().set_semaphore_limit(self.layout, path.as_ref(), limit)
    }
}

impl Writer {
    /// Implements [`Service::set_semaphore_limit`], for a service or with the fence of a term.
    pub(in crate::service) fn set_semaphore_limit(
        self,
        layout: Layout,
        path: &str,
        limit: u32,
    ) -> Operation<'static, ()> {
        let client = self.client().clone();
        let path = parse_path(path);
        Operation::new(&client, async move {
            let service = self.service()?;
            // No semaphore permit is acquired here, so any valid count will do.
            let semaphore = Semaphore::new(layout, path?, limit, 1)?;
            let definition = &semaphore.znodes.definition;
            let stored = service.read(definition.path.clone()).await?;
            // Only a new semaphore is created here. `ensure_with` would report an existing one that
            // has another limit as a conflict.
            if stored.is_none_or(|(data, _)| data.is_empty()) {
                definition.ensure_with(self.clone()).await?;
            }
            self.modify_for_recipe(&definition.path, |old| {
                Ok((semaphore.with_limit(old, limit)?, ()))
            })
            .await?
        })
    }
}

/// The recipe that acquires some permits of one semaphore.
struct Semaphore {
    layout: Layout,
    znodes: Znodes,
    /// The number of semaphore permits to acquire.
    count: u32,
    /// The data of the semaphore's znode at the last arrival, or the data that the caller's limit
    /// implies. The next arrival assumes it, and so needs no read.
    last_stored: Mutex<Bytes>,
}

/// The znodes of a semaphore, in either layout.
#[derive(Clone)]
struct Znodes {
    definition: Definition,
    /// The parent of the places.
    mutex: Path,
    /// The parent of the semaphore permits.
    permits: Path,
}

impl Semaphore {
    fn new(layout: Layout, path: Path, limit: u32, count: u32) -> Result<Self, Error> {
        // Curator's limit is a Java `int`.
        check_range("semaphore limit", limit, i32::MAX as u32)?;
        check_range("number of permits", count, limit.min(COUNT_MAX))?;
        let (marker, mutex, permits) = match layout {
            Layout::Curator => (
                SEMAPHORE_MARKER,
                path.join(operating::Part::Locks.name())?,
                path.join(operating::Part::Leases.name())?,
            ),
            // kazoo stores the bare limit, and creates the permits directly below the semaphore.
            Layout::Kazoo => ("", parse_path(format!("{path}-__lock__"))?, path.clone()),
        };
        // The parts of a definition are its other znodes, each with its initial data.
        let parts = [&mutex, &permits].into_iter().filter(|part| **part != path);
        let parts = parts.map(|part| (part.clone(), Bytes::new())).collect();
        // Only in Curator's layout does the cluster delete the znodes of an unused semaphore.
        // `is_shared` says that clients of other libraries may create these znodes too.
        let is_container = layout.uses_containers();
        let definition = Definition {
            path,
            marker,
            size: Some(limit),
            is_container,
            is_shared: true,
            parts,
            companions: Vec::new(),
        };
        let last_stored = Mutex::new(definition.data());
        Ok(Self { layout, znodes: Znodes { definition, mutex, permits }, count, last_stored })
    }

    /// Returns the limit in the data of the semaphore's znode, or a conflict if it has none.
    fn parse_limit(&self, data: &[u8]) -> Result<Size, Error> {
        Size::parse(self.znodes.definition.marker, data).ok_or_else(|| {
            conflict(self.path(), data, format!("a semaphore in the {:?} layout", self.layout))
        })
    }

    /// Returns the data that replaces `old` to set a new `limit`. Fails if `old` is not the data of
    /// a semaphore.
    fn with_limit(&self, old: Option<Bytes>, limit: u32) -> Result<Bytes, Error> {
        if let Some(old) = old {
            self.parse_limit(&old)?;
        }
        // `is_set` adds a suffix that makes the limit override those that callers name. In kazoo's
        // layout the data must remain a plain number, which kazoo's clients read.
        let limit = Size { value: limit, is_set: self.layout == Layout::Curator };
        Ok(format!("{}{limit}", self.znodes.definition.marker).into())
    }

    /// Returns the limit in `stored`, unless it is too low for this call.
    fn sufficient_limit(&self, stored: &[u8]) -> Result<u32, Error> {
        let limit = self.parse_limit(stored)?.value;
        check_range("number of permits", self.count, limit)?;
        Ok(limit)
    }

    /// Acquires the semaphore permits, at once if they are free, and otherwise by way of a place.
    async fn acquire_permits(&self, attempt: &ClaimAttempt) -> Result<RecipeClaim, Error> {
        // A call with a timeout first waits for the deletion of the znodes of this service's ended
        // calls, which could otherwise make it give up although semaphore permits are free.
        attempt.await_releases(self.path()).await;
        // A call whose timeout may be over before one write completes can fail here if it would
        // have to wait, and then creates no place that would hold up others.
        attempt.give_up_early(self.path(), self.is_taken(attempt)).await?;

        let claim = self.create_or_arrive(attempt).await?;
        if self.has_permits(&claim) {
            return Ok(claim);
        }

        // The claim is a place in the mutex. If this call is cancelled, `Tracked` records its
        // release, so that a later call with a timeout can wait for that.
        let place = Tracked::new(attempt.inner(), self.path(), claim);
        let permits = self.exchange(attempt, &place).await?;
        // The exchange has deleted the place, so there is no release to record.
        drop(place.into_inner());
        Ok(permits)
    }

    /// Submits a transaction that creates semaphore permits or a place, and returns the claim on
    /// them.
    async fn submit_claim(&self, attempt: &ClaimAttempt, txn: Txn) -> Result<RecipeClaim, Error> {
        let mut claiming = Tracked::new(attempt.inner(), self.path(), attempt.claim(txn));
        let (_, claim) = (&mut *claiming).await?;
        let claim = claim.ok_or(Error::PlaceLost)?;
        // A job checks only one znode of its claim. `require_all` makes the loss of any other
        // semaphore permit end the claim too, so that the job does not run on with too few.
        claim.require_all();
        Ok(claim)
    }

    /// Returns whether a caller that arrived now would have to wait.
    async fn is_taken(&self, attempt: &ClaimAttempt) -> Result<bool, Error> {
        let Znodes { definition, mutex, permits } = &self.znodes;
        let client = &attempt.inner().client;
        let stored = client.get(&definition.path, Consistency::Linearizable);
        let permits_stat = client.exists(permits, Consistency::Linearizable);
        let places = client.list(List::of(mutex.clone()), Consistency::Linearizable);

        let stored = match stored.await {
            Ok((stored, _)) if definition.accepts(&stored) => stored,
            Err(error) if !error.is_no_node() => return Err(error),
            // The arrival creates the semaphore, or reports the conflict.
            _ => return Ok(false),
        };
        let places = match places.await {
            Err(error) if error.is_no_node() => Vec::new(),
            page => page?.children,
        };

        let places = places.iter().filter_map(|child| Key::new(Part::Mutex, &child.name));
        // The demand of a place is the number of semaphore permits that it waits for.
        let requested: u64 = places.map(|place| place.demand()).sum();
        let held = permits_stat.await?.map_or(0, |stat| stat.children);
        let limit = self.sufficient_limit(&stored)?;
        Ok(held + requested + u64::from(self.count) > limit.into())
    }

    /// Returns the claim on the permits if they are free, and otherwise on a place in the mutex.
    ///
    /// An unused semaphore is removed, so a caller can find it absent at any time. It guesses which
    /// of two transactions to submit. Both have guards, so a wrong guess only costs time.
    async fn create_or_arrive(&self, attempt: &ClaimAttempt) -> Result<RecipeClaim, Error> {
        let service = attempt.inner();
        let mut stored = self.last_stored.lock().clone();
        let mut expects_absent = !self.probably_exists(attempt).await;
        // Whether the cluster may accept the `creation`, which makes all znodes in one transaction.
        let mut can_create_at_once = true;
        loop {
            if expects_absent {
                service.recent_semaphores.remove(self.path());
                match self.submit_claim(attempt, self.creation(attempt)?).await {
                    Ok(claim) => {
                        service.recent_semaphores.insert(self.path(), service.client.now());
                        return Ok(claim);
                    }
                    // The caller retries a transient error or a full quota. At a full quota, the
                    // steps below could create only some of the znodes.
                    Err(error) if Cause::of(&error) != Cause::Permanent => return Err(error),
                    // The semaphore exists, but with another limit or without a part.
                    Err(error) if error.failed_guard().is_some() => {}
                    // The cluster may have older rules, which refuse this transaction. `ensure`
                    // below then creates the znodes in steps. Any other error occurs again there.
                    Err(_) => can_create_at_once = false,
                }
            }

            let error = match self.submit_claim(attempt, self.arrival(attempt, &stored)?).await {
                Ok(claim) => {
                    *self.last_stored.lock() = stored;
                    service.recent_semaphores.insert(self.path(), service.client.now());
                    return Ok(claim);
                }
                Err(error) if error.failed_guard().is_some() => error,
                Err(error) => return Err(error),
            };
            // The first check of an arrival is that the semaphore exists.
            let is_absent = matches!(error.op(), Some(OpError::InTxn { index: 0, .. }));
            expects_absent = is_absent && can_create_at_once;
            if expects_absent {
                stored = self.znodes.definition.data();
            } else {
                // The stored limit differs from the expected one, or a znode is missing. `ensure`
                // is the last resort, because the number of its containers has no bound.
                stored = self.znodes.definition.ensure(service).await?;
            }
        }
    }

    /// Guesses whether the semaphore exists, without a round trip. A member reads its own tree. A
    /// remote client has no tree, and goes by the semaphores that its service has recently seen.
    async fn probably_exists(&self, attempt: &ClaimAttempt) -> bool {
        let service = attempt.inner();
        if service.client.is_remote() {
            return service.recent_semaphores.contains(self.path(), service.client.now());
        }
        !matches!(service.client.exists(self.path(), Consistency::Local).await, Ok(None))
    }

    /// Returns the transaction that creates the semaphore together with the permits. If the
    /// semaphore exists after all, it creates a place, which saves the caller a write.
    fn creation(&self, attempt: &ClaimAttempt) -> Result<Txn, Error> {
        let mut txn = self.znodes.definition.creation()?;
        for permit in self.create_permits(attempt)? {
            txn = txn.then(permit);
        }
        let checks = self.checks(&self.znodes.definition.data());
        Ok(txn.or_else(checks.into_iter().chain([self.create_place(attempt)?])))
    }

    /// Returns the operations that fail unless the semaphore has all its znodes and the data
    /// `stored`. The first one fails if the semaphore is absent.
    fn checks(&self, stored: &Bytes) -> [Op; 4] {
        let Znodes { mutex, permits, .. } = &self.znodes;
        [exists(self.path()), self.is_unchanged(stored), exists(mutex), exists(permits)]
            .map(Op::Check)
    }

    fn create_place(&self, attempt: &ClaimAttempt) -> Result<Op, Error> {
        let name = place_prefix(self.layout, &attempt.unique_name(), self.count);
        Ok(attempt.create(self.znodes.mutex.join(&name)?, CreateMode::EphemeralSequential))
    }

    /// Returns whether `claim` is on semaphore permits, and not on a place.
    fn has_permits(&self, claim: &RecipeClaim) -> bool {
        claim.ownership().path().parent_str() == Some(self.znodes.permits.as_str())
    }

    /// Returns the transaction that creates the permits if they are free and the mutex is empty,
    /// and otherwise a place. Both branches fail unless the semaphore has the data `stored`.
    fn arrival(&self, attempt: &ClaimAttempt, stored: &Bytes) -> Result<Txn, Error> {
        let checks = self.checks(stored);
        let create_place = self.create_place(attempt)?;
        let permits_branch = checks.clone().into_iter().chain(self.create_permits(attempt)?);
        let place_branch = checks.into_iter().chain([create_place]);
        // A caller must not pass a waiter, so it takes semaphore permits at once only if there is
        // none.
        let has_no_waiters = has_fewer_children(&self.znodes.mutex, 1);
        Ok(Txn::all(permits_branch)
            .guard(has_no_waiters)
            .guard(self.has_room(stored)?)
            .or_else(place_branch))
    }

    /// Waits until the limit covers `place`, and then replaces that with the semaphore permits.
    async fn exchange(
        &self,
        attempt: &ClaimAttempt,
        place: &RecipeClaim,
    ) -> Result<RecipeClaim, Error> {
        let client = &attempt.inner().client;
        let place = place.ownership();
        let waiter = Waiter::new(attempt.inner(), &self.znodes, place);
        loop {
            let covered = self.wait_until_covered(attempt, &waiter);
            let stored = match covered.until(place.states().lost()).await {
                Ok(stored) => stored?,
                Err(()) => return Err(Error::PlaceLost),
            };
            if Mutant::OnePermitAtATime.active() {
                client.sleep(RETRY_DELAY).await;
            }

            // The waiter has decided from the service's local copy of the znodes (`monitor.rs`).
            // The guards count the semaphore permits again, so a wrong copy cannot exceed the
            // limit.
            let txn = Txn::all(self.create_permits(attempt)?)
                .then(Op::Delete { path: place.path().clone(), version: None })
                .guard(place.fence())
                .guard(self.is_unchanged(&stored))
                .guard(self.has_room(&stored)?);
            let error = match self.submit_claim(attempt, txn).await {
                Ok(claim) => return Ok(claim),
                Err(error) => error,
            };

            match error.failed_guard() {
                None => return Err(error),
                // The first guard is the fence of the place.
                Some(0) => return Err(Error::PlaceLost),
                // The copy was wrong about the limit or the semaphore permits.
                Some(_) => waiter.request_listing(),
            }
            // The cluster may have deleted the empty parent of the semaphore permits.
            self.znodes.definition.ensure(attempt.inner()).await?;
            // Give the monitor time to correct its copy.
            client.sleep(RETRY_DELAY).await;
        }
    }

    /// Waits until the limit covers the waiter's place, and returns the data that has this limit.
    async fn wait_until_covered(
        &self,
        attempt: &ClaimAttempt,
        waiter: &Waiter,
    ) -> Result<Bytes, Error> {
        let definition = &self.znodes.definition;
        let mut seen = None;
        loop {
            let coverage = waiter.changed(seen.as_ref()).await?;
            if let Coverage::Covered(stored) | Coverage::Uncovered(stored) = &coverage {
                if !definition.accepts(stored) {
                    // The path now has another limit or use. `ensure` reports that conflict. If the
                    // conflict is already over, the transient `PlaceLost` makes the call start
                    // again.
                    definition.ensure(attempt.inner()).await?;
                    return Err(Error::PlaceLost);
                }
                // A limit that was lowered below this call's count would never cover its place.
                self.sufficient_limit(stored)?;
            }
            if let Coverage::Covered(stored) = coverage {
                attempt.set_blocked(false);
                return Ok(stored);
            }
            // The call is now blocked by other holders, and not by the cluster, so its timeout can
            // end it.
            attempt.set_blocked(true);
            seen = Some(coverage);
        }
    }

    /// Returns the operations that create the semaphore permits, with the names that Curator or
    /// kazoo expects.
    fn create_permits(&self, attempt: &ClaimAttempt) -> Result<Vec<Op>, Error> {
        let mut creations = Vec::with_capacity(self.count as usize);
        for _ in 0..self.count {
            let id = attempt.unique_name();
            let (name, mode) = match self.layout {
                Layout::Curator => (format!("_c_{id}-lease-"), CreateMode::EphemeralSequential),
                Layout::Kazoo => (id, CreateMode::Ephemeral),
            };
            creations.push(attempt.create(self.znodes.permits.join(&name)?, mode));
        }
        Ok(creations)
    }

    /// Returns the guard that the semaphore's znode still has the data `stored`.
    fn is_unchanged(&self, stored: &Bytes) -> Guard {
        let check = Check::Value { is: Relation::Equal, to: stored.clone() };
        Guard { path: self.path().clone(), check }
    }

    /// Returns the guard that this call's semaphore permits fit under the limit in `stored`.
    fn has_room(&self, stored: &[u8]) -> Result<Guard, Error> {
        let others_max = capacity(self.sufficient_limit(stored)?) - u64::from(self.count);
        Ok(has_fewer_children(&self.znodes.permits, others_max + 1))
    }
}

impl Recipe for Semaphore {
    fn path(&self) -> &Path {
        &self.znodes.definition.path
    }

    fn label(&self) -> Option<&'static str> {
        Some("semaphore")
    }

    fn acquire<'a>(
        &'a self,
        attempt: &'a ClaimAttempt,
    ) -> BoxFuture<'a, Result<RecipeClaim, Error>> {
        Box::pin(self.acquire_permits(attempt))
    }
}

/// Returns the number of semaphore permits that may be held, which is `limit` unless a mutant is
/// active.
fn capacity(limit: u32) -> u64 {
    if Mutant::ExtraPermit.active() { u64::from(limit) + 1 } else { u64::from(limit) }
}

fn has_fewer_children(path: &Path, than: u64) -> Guard {
    let check = Check::Compare { field: Field::Children, is: Relation::Less, to: than };
    Guard { path: path.clone(), check }
}

fn exists(path: &Path) -> Guard {
    Guard { path: path.clone(), check: Check::Exists(true) }
}

/// The most semaphore permits of one call. Each is a znode.
const COUNT_MAX: u32 = 1024;

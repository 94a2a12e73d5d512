//! Serializable transactions that are written as closures (docs/design/recipes.md, "Updates and
//! transactions").

mod reads;
mod writes;

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use self::{reads::Reads, writes::Writes};
use super::{
    Operation, Registration, Service, Term, attempts::Attempts, inner::Inner, parse_path,
    writer::Writer,
};
use crate::{
    client::{Client, Error},
    op::{Op, OpError, Txn},
    path::Path,
    request::RequestError,
    task::guarded_bytes,
};

/// The handle through which the closure of [`Service::transact`] reads and writes.
///
/// All reads see the tree at one moment, with the transaction's own writes. The writes are kept
/// until the closure has returned. Await a read, or [`wait`](Operation::wait) for it in
/// [`transact_blocking`](Service::transact_blocking). Several can run at once, which saves round
/// trips on a remote client.
///
/// # Errors
///
/// Each call fails if its path is invalid, or if the closure has returned. A read also fails if an
/// ACL denies it, after the request timeout, and beyond [`READS_MAX`](Self::READS_MAX). Pass its
/// error on with `?`: if the moment of the transaction is too long ago, the closure runs again.
#[derive(Clone)]
pub struct Transaction {
    service: Arc<Inner>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    reads: Reads,
    writes: Writes,
    /// Whether the closure has returned. A later write would be lost silently.
    has_ended: bool,
}

/// # Transactions
impl Service {
    /// Runs `body` as a serializable transaction, and returns its result.
    ///
    /// `body` reads and writes through its [`Transaction`]. If it returns `Ok`, its writes are
    /// applied together and once, provided that nothing it has read has changed. That includes
    /// znodes that were absent, and the children of those that it has listed. Otherwise `body` runs
    /// again, so it should have no other effects. If it returns `Err`, nothing is written.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// // Moves a job out of the queue, unless three are running.
    /// let has_started = service
    ///     .transact(async |tx| {
    ///         let Some(job) = tx.get("/queued/42").await? else { return Ok(false) };
    ///         if tx.list("/running").await?.len() >= 3 {
    ///             return Ok(false);
    ///         }
    ///         tx.delete("/queued/42")?;
    ///         tx.put("/running/42", job)?;
    ///         Ok::<_, quorate::Error>(true)
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Each run sees every write that was acknowledged before it, and the earlier writes of this
    /// service. A transaction that only reads adds nothing to the log, and has no conflicts.
    ///
    /// The call starts at its first poll. Dropping it cancels it, but not a commit that it has
    /// already queued. `body` may borrow its surroundings, but to change them it needs a `Mutex`
    /// or a `Cell`. Prefer to return what it has found.
    ///
    /// # Contention
    ///
    /// Transactions and [updates](Self::update) take turns, so a long or distant one is not
    /// starved. After repeated conflicts, a call takes a lock below `/quorate-updates`, unless an
    /// ACL forbids that. The others then wait for it before they write to the subtree of those
    /// conflicts. Other writers, such as `put` and ZooKeeper clients, do not take turns.
    ///
    /// # Errors
    ///
    /// Returns the error of `body`, whose type must convert from [`Error`], as `anyhow::Error` and
    /// `Box<dyn Error>` do. The call's own errors have that type too:
    ///
    /// - [`Error::Contended`], once at least five runs have had a conflict, and have taken the
    ///   request timeout in all. The wait for a turn does not count.
    /// - Those of [`put`](Self::put) and [`delete`](Self::delete), for the commit. All values
    ///   together are limited like one, to 1 MiB by default. Nothing was written, unless
    ///   [`Error::outcome_unknown`] is true; the writes are then applied together at most once.
    #[doc(alias("transaction", "stm", "atomically", "serializable"))]
    pub fn transact<T, E, B, F>(
        &self,
        body: B,
    ) -> impl Future<Output = Result<T, E>> + use<T, E, B, F>
    where
        B: FnMut(Transaction) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.writer().transact(body)
    }

    /// Like [`transact`](Self::transact), for code without an async runtime.
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// service.transact_blocking(|tx| {
    ///     let value = tx.get("/config/next").wait()?;
    ///     tx.put("/config/current", value.unwrap_or_default())
    /// })
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails as [`transact`](Self::transact) does.
    ///
    /// # Panics
    ///
    /// Panics where [`Operation::wait`] does.
    pub fn transact_blocking<T, E: From<Error>>(
        &self,
        body: impl FnMut(Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.writer().transact_blocking(body)
    }
}

impl Term {
    /// Runs a transaction like [`Service::transact`], whose commit is fenced by this term.
    ///
    /// # Errors
    ///
    /// Fails as that call does, or with [`Error::TermLost`].
    pub fn transact<T, E, B, F>(
        &self,
        body: B,
    ) -> impl Future<Output = Result<T, E>> + use<T, E, B, F>
    where
        B: FnMut(Transaction) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.writer().transact(body)
    }

    /// Like [`transact`](Self::transact), for code without an async runtime.
    ///
    /// # Errors
    ///
    /// Fails as [`transact`](Self::transact) does.
    pub fn transact_blocking<T, E: From<Error>>(
        &self,
        body: impl FnMut(Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.writer().transact_blocking(body)
    }
}

impl Writer {
    async fn transact<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        self,
        mut body: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        let mut attempts = Attempts::new(self, None)?;
        loop {
            let transaction = Transaction::begin(&mut attempts).await?;
            let result = body(transaction.clone()).await;
            if transaction.end(&mut attempts, result.is_ok()).await? {
                return result;
            }
        }
    }

    fn transact_blocking<T, E: From<Error>>(
        self,
        mut body: impl FnMut(Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut attempts = Attempts::new(self, None)?;
        loop {
            let transaction = Transaction::begin(&mut attempts).wait()?;
            let result = body(transaction.clone());
            if transaction.end(&mut attempts, result.is_ok()).wait()? {
                return result;
            }
        }
    }
}

impl Transaction {
    /// The most znodes that one transaction may read, counting each child of a list. For a larger
    /// read from one moment, use [`Service::scan`].
    pub const READS_MAX: usize = 8_192;

    /// Reads the value at `path`, or `None` if there is no znode.
    pub fn get(&self, path: impl AsRef<str>) -> Operation<'static, Option<Bytes>> {
        let path = parse_path(path);
        let transaction = self.clone();
        Operation::new(self.client(), async move { transaction.value(&path?).await })
    }

    /// Reads the children of `path` with their values, by name. A missing znode has none.
    ///
    /// The commit then depends on each of those values, and on there being no other child.
    pub fn list(&self, path: impl AsRef<str>) -> Operation<'static, BTreeMap<String, Bytes>> {
        let path = parse_path(path);
        let transaction = self.clone();
        Operation::new(self.client(), async move { transaction.children(&path?).await })
    }

    /// Writes a value like [`Service::put`], when the transaction commits.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid. A refusal by the cluster fails the commit instead.
    pub fn put(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Result<(), Error> {
        let path = parse_path(path)?;
        let data = guarded_bytes(data.into());
        self.state()?.writes.put(path, data);
        Ok(())
    }

    /// Deletes a znode like [`Service::delete`], when the transaction commits. Delete its children
    /// first.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid. A refusal by the cluster fails the commit instead.
    pub fn delete(&self, path: impl AsRef<str>) -> Result<(), Error> {
        let path = parse_path(path)?;
        self.state()?.writes.delete(path);
        Ok(())
    }

    /// Makes the commit depend on this instance still having the znode of `registration`. To depend
    /// on the registration of another instance, [`get`](Self::get) its path.
    ///
    /// # Errors
    ///
    /// Fails with [`OpError::NoNode`] while that znode is missing, and with [`Error::NameTaken`] if
    /// someone else has its path.
    pub fn require(&self, registration: &Registration) -> Operation<'static, ()> {
        let registration = registration.newest_znode();
        let transaction = self.clone();
        Operation::new(self.client(), async move {
            let (path, czxid) = registration;
            match transaction.stored(&path).await? {
                Some(znode) if znode.czxid == czxid => Ok(()),
                Some(_) => Err(Error::NameTaken { path }),
                None => Err(RequestError::Op(OpError::NoNode { path }).into()),
            }
        })
    }

    pub(super) fn client(&self) -> &Client {
        &self.service.client
    }

    /// Returns the value at `path` after the writes so far.
    pub(super) async fn value(&self, path: &Path) -> Result<Option<Bytes>, Error> {
        // A transaction that has replaced a value does not depend on the earlier one.
        let is_replaced = self.state()?.writes.replaces(path);
        let stored = if is_replaced { None } else { self.stored(path).await? };
        Ok(self.state()?.writes.apply(path, stored.map(|znode| znode.data)))
    }

    /// Returns the children of `path` after the writes so far.
    pub(super) async fn children(&self, path: &Path) -> Result<BTreeMap<String, Bytes>, Error> {
        let mut children = self.stored_children(path).await?;
        self.state()?.writes.apply_to_children(path, &mut children);
        Ok(children)
    }

    fn state(&self) -> Result<MutexGuard<'_, State>, Error> {
        let state = self.state.lock();
        if state.has_ended {
            let allowed = "used only until its closure returns";
            return Err(Error::invalid("transaction", "that has ended", allowed));
        }
        Ok(state)
    }

    /// Waits for the turn of a run. This and [`end`](Self::end) are boxed, so that they are not
    /// compiled again in the application's crate.
    fn begin(attempts: &mut Attempts) -> Operation<'_, Self> {
        let service = Arc::clone(attempts.service());
        Operation::new(&service.client.clone(), async move {
            attempts.begin().await?;
            Ok(Self { service, state: Arc::default() })
        })
    }

    /// Ends a run, and commits it if it `has_succeeded`. Returns whether its result stands.
    fn end(self, attempts: &mut Attempts, has_succeeded: bool) -> Operation<'_, bool> {
        let ended = State { has_ended: true, ..State::default() };
        let State { reads, writes, .. } = std::mem::replace(&mut *self.state.lock(), ended);
        Operation::new(self.client(), async move {
            if let Some(path) = reads.expired {
                return attempts.record_conflict(path).await.map(|()| false);
            }
            let writes = writes.into_ops();
            if !has_succeeded || writes.is_empty() {
                return Ok(true);
            }
            // Only a few conditions fit into guards. One is left for a fence.
            let mut guards = reads.guards();
            let checks = guards.split_off(guards.len().min(Txn::GUARDS_MAX - 1));
            let txn = Txn::all(checks.into_iter().map(Op::Check).chain(writes)).lasting();
            let result = attempts.commit(guards.into_iter().fold(txn, Txn::guard)).await;
            // The closure knows its writes by their paths, and not by their positions.
            result.map_err(|error| match error {
                Error::Request(RequestError::Op(OpError::InTxn { cause, .. })) => {
                    RequestError::Op(*cause).into()
                }
                error => error,
            })
        })
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}

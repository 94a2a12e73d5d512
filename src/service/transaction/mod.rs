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
    base::{
        op::{LimitName, Op, OpError, Txn},
        path::Path,
    },
    client::{Client, Error},
    core::request::RequestError,
    sys::task::guarded_bytes,
};

/// The handle through which the closure of [`Service::transact`] reads and writes.
///
/// All reads see the tree at one moment, and each sees the writes that were called before it. Those
/// are kept until the closure has returned. Await a read, or [`wait`](Operation::wait) for it in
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
    /// already queued. Write `async |tx|` without `move`, also in a spawned task: `body` runs
    /// several times, and so must borrow its surroundings. To change them, it needs a `Mutex`.
    /// Prefer to return what it has found.
    ///
    /// # Contention
    ///
    /// Transactions and [updates](Self::update) take turns, so a long or distant one is not
    /// starved. After repeated conflicts, a call takes a lock below `/quorate-updates`, unless an
    /// ACL forbids that. The others then wait for it before they write beside a znode that it
    /// reads. Without the lock, only the calls of its own service do.
    /// Other writers, such as `put` and ZooKeeper clients, do not take turns.
    ///
    /// # Errors
    ///
    /// Returns the error of `body`, whose type must convert from [`Error`], as `anyhow::Error` and
    /// `Box<dyn Error + Send + Sync>` do. If the compiler cannot infer it, name it in the last line
    /// of `body`, as above. The call's own errors have that type too:
    ///
    /// - [`Error::Contended`], once at least five runs have had a conflict, and have taken the
    ///   request timeout in all. The wait for a turn does not count.
    /// - Those of [`put`](Self::put) and [`delete`](Self::delete), for the commit. All values
    ///   together are limited like one, to 1 MiB by default, and the reads and writes together to
    ///   about 8,000. Nothing was written, unless [`Error::outcome_unknown`] is true; the writes
    ///   are then applied together at most once.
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
        self.get_as(path.as_ref(), |_, data| Ok(data))
    }

    /// Reads the children of `path` with their values, by name. A missing znode has none.
    ///
    /// The commit then depends on each of those values, and on there being no other child.
    pub fn list(&self, path: impl AsRef<str>) -> Operation<'static, BTreeMap<String, Bytes>> {
        self.list_as(path.as_ref(), |_, children| Ok(children))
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

    /// Makes the commit depend on this instance still having the znode of `registration`, whatever
    /// its value. This is a read, so it must be awaited. To depend on the registration of another
    /// instance, [`get`](Self::get) its path.
    ///
    /// # Errors
    ///
    /// Fails with [`OpError::NoNode`] while that znode is missing, and with [`Error::NameTaken`] if
    /// someone else has its path.
    pub fn require(&self, registration: &Registration) -> Operation<'static, ()> {
        let (path, czxid) = registration.newest_znode();
        let transaction = self.clone();
        Operation::new(self.client(), async move { transaction.require_znode(path, czxid).await })
    }

    fn client(&self) -> &Client {
        &self.service.client
    }

    /// Reads the value at `path` as the writes before this call have left it, and converts it.
    pub(super) fn get_as<T: 'static>(
        &self,
        path: &str,
        convert: fn(&Path, Option<Bytes>) -> Result<T, Error>,
    ) -> Operation<'static, T> {
        let read =
            parse_path(path).and_then(|path| Ok((self.state()?.writes.effect_on(&path), path)));
        let transaction = self.clone();
        Operation::new(self.client(), async move {
            let (effect, path) = read?;
            let stored = if effect.keeps_value() { transaction.stored(&path).await? } else { None };
            convert(&path, effect.apply(stored.map(|znode| znode.data)))
        })
    }

    /// Like [`get_as`](Self::get_as), for the children of `path`.
    pub(super) fn list_as<T: 'static>(
        &self,
        path: &str,
        convert: fn(&Path, BTreeMap<String, Bytes>) -> Result<T, Error>,
    ) -> Operation<'static, T> {
        let read =
            parse_path(path).and_then(|path| Ok((self.state()?.writes.effects_below(&path), path)));
        let transaction = self.clone();
        Operation::new(self.client(), async move {
            let (effects, path) = read?;
            let mut children = transaction.stored_children(&path).await?;
            for (name, effect) in effects {
                let data = effect.apply(children.remove(&name));
                children.extend(data.map(|data| (name, data)));
            }
            convert(&path, children)
        })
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
            let txn = guards.into_iter().fold(txn, Txn::guard);
            let size = txn.guards().len() + txn.ops().count();
            attempts.commit(txn).await.map_err(|error| explain(error, size))
        })
    }
}

/// Restates the refusal of a commit, which has `size` reads and writes, in the closure's terms.
fn explain(error: Error, size: usize) -> Error {
    let (Error::Request(_), Some(cause)) = (&error, error.op_cause()) else { return error };
    if let OpError::Limit { limit: LimitName::ResultBytes | LimitName::Operations, .. } = cause {
        let allowed = "about 8000 under the default limits, or fewer with long paths: split the \
                       transaction";
        return Error::invalid("number of reads and writes of a transaction", size, allowed);
    }
    // The closure knows its writes by their paths, and not by their positions.
    RequestError::Op(cause.clone()).into()
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}

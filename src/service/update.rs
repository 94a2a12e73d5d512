//! Conditional writes: read-modify-write, and create if absent.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::{
    Operation, Service,
    inner::Inner,
    parse_path,
    turns::Turn,
    with_path,
    writes::{Creation, Origin},
};
use crate::{
    client::{Completion, Error},
    mutant::Mutant,
    op::{Check, CreateMode, Field, Guard, Op, OpError, Relation, Stat, Txn},
    path::Path,
    request::SubmitError,
};

impl Service {
    /// Atomically replaces the value at `path` with `change(old)`, and returns the new value. `old`
    /// is `None` if there is no znode, which is then created as by [`put`](Self::put).
    ///
    /// If another write comes between the read and the write, this calls `change` again, so
    /// `change` should have no side effects. On success, exactly one of its results was written.
    /// Each read and write waits for at most the request timeout.
    ///
    /// Concurrent updates take turns, so a slow or distant caller is not starved. Those of one
    /// service run in order of arrival. Those of several services queue below `/quorate-updates`
    /// once one has lost twice, if the ACL of the root lets them. Other writers, such as `put`,
    /// ZooKeeper clients and release 0.3, do not take turns.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Contended`] once at least five lost attempts have taken the request
    /// timeout in all. The wait for a turn does not count.
    ///
    /// Also fails as [`get`](Self::get) and [`put`](Self::put) do. The update was then not applied,
    /// unless [`Error::outcome_unknown`] is true; in that case it is applied at most once.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// service.update("/log", |old| [&old.unwrap_or_default()[..], b"done"].concat()).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "compare_and_swap", alias = "cas", alias = "DistributedAtomicValue")]
    pub fn update<'a, B: Into<Bytes>>(
        &self,
        path: impl AsRef<str>,
        mut change: impl FnMut(Option<Bytes>) -> B + Send + 'a,
    ) -> Operation<'a, Bytes> {
        let update = self.try_update(path, move |old| Ok::<Bytes, Infallible>(change(old).into()));
        Operation::new(self.client(), async move {
            let Ok(new) = update.await?;
            Ok(new)
        })
    }

    /// Like [`update`](Self::update), but `change` can refuse. Nothing is written then, and its
    /// error is the inner result.
    ///
    /// # Errors
    ///
    /// Fails as [`update`](Self::update) does.
    pub fn try_update<'a, B: Into<Bytes>, E: Send + 'a>(
        &self,
        path: impl AsRef<str>,
        mut change: impl FnMut(Option<Bytes>) -> Result<B, E> + Send + 'a,
    ) -> Operation<'a, Result<Bytes, E>> {
        let service = Arc::clone(&self.inner);
        let path = parse_path(path);
        let change = move |old| change(old).map(Into::into).map(|new: Bytes| (new.clone(), new));
        Operation::new(self.client(), async move { service.modify(&path?, change).await })
    }

    /// Creates the znode at `path` with its parents, unless it exists. Returns whether this call
    /// created it. Is ordered and waits as [`put`](Self::put) does.
    ///
    /// A znode that was only created as the parent of another one also exists.
    ///
    /// # Errors
    ///
    /// Fails as [`put`](Self::put) does.
    #[doc(alias = "put_if_absent", alias = "create_if_absent")]
    pub fn create(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Completion<bool> {
        with_path(path, |path| {
            self.client().run(self.inner.compare_and_put(path, None, data.into()))
        })
    }
}

impl Inner {
    /// Replaces a value with the data that `change` returns, and returns the rest of its result.
    pub(super) async fn modify<T, E>(
        self: &Arc<Self>,
        path: &Path,
        mut change: impl FnMut(Option<Bytes>) -> Result<(Bytes, T), E>,
    ) -> Result<Result<T, E>, Error> {
        let client = &self.client;
        let mut turn = Turn::new(self, path);
        let mut must_queue = false;
        let mut conflicts = 0;
        let mut last_attempt = Duration::ZERO;
        let mut time_lost = Duration::ZERO;
        loop {
            turn.wait().await;
            if must_queue {
                turn.wait_in_cluster(last_attempt).await?;
            }
            let start = client.now();
            let others_wait = (!must_queue).then(|| turn.others_wait());
            let (old, stat) = self.read(path.clone()).await?.unzip();
            if let Some(others_wait) = others_wait {
                must_queue = others_wait.await;
                if must_queue {
                    continue;
                }
            }
            let (new, output) = match change(old) {
                Ok(changed) => changed,
                Err(refusal) => return Ok(Err(refusal)),
            };
            if self.compare_and_put(path.clone(), stat, new).await? {
                return Ok(Ok(output));
            }
            conflicts += 1;
            last_attempt = client.now().saturating_sub(start);
            time_lost += last_attempt;
            if conflicts < ATTEMPTS_MIN {
                turn.extend(last_attempt);
            } else if time_lost >= client.call_timeout() {
                return Err(Error::Contended { path: path.clone(), attempts: conflicts });
            }
            must_queue |= conflicts >= CONFLICTS_BEFORE_QUEUEING;
            let backoff = self.backoff(conflicts);
            time_lost += backoff;
            client.sleep(backoff).await;
        }
    }

    /// Returns a random delay, which separates writers that do not take turns.
    fn backoff(&self, conflicts: u32) -> Duration {
        let longest = BACKOFF_MAX.min(BACKOFF_MIN * 2_u32.saturating_pow(conflicts - 1));
        // Derived from the clock with a portable hash, so that a simulation is reproducible on
        // every target.
        let hash = Sha256::new()
            .chain_update(self.client.now().as_nanos().to_le_bytes())
            .chain_update(self.client.next_id().to_le_bytes())
            .finalize();
        let jitter = u16::from_le_bytes([hash[0], hash[1]]) % 1024;
        longest * u32::from(jitter) / 1024
    }

    /// Queues a `put` that applies only if the znode is as it was when `seen` was read, where
    /// `None` means absent. The future returns whether it was applied.
    pub(super) fn compare_and_put(
        self: &Arc<Self>,
        path: Path,
        seen: Option<Stat>,
        data: Bytes,
    ) -> impl Future<Output = Result<bool, Error>> + Send + use<> {
        let put = Op::Put { path: path.clone(), data: data.clone() };
        let put = self.txn(Origin::Service, Txn::new(put).guard(unchanged(&path, seen)));
        let service = Arc::clone(self);
        async move {
            match (put.await, seen) {
                // The cluster is still on the 0.2 rules.
                (Err(Error::Submit(SubmitError::NeedsRelease { .. })), None) => {
                    service.create_all(path, data, CreateMode::Persistent).await
                }
                (Err(Error::Submit(SubmitError::NeedsRelease { .. })), Some(seen)) => {
                    service.compare_and_set(path, seen, data).await
                }
                (result, _) => was_applied(result),
            }
        }
    }

    /// Like [`compare_and_put`](Self::compare_and_put), but a container stays a container.
    async fn compare_and_set(
        self: &Arc<Self>,
        path: Path,
        seen: Stat,
        data: Bytes,
    ) -> Result<bool, Error> {
        let guard = unchanged(&path, Some(seen));
        let set = Txn::new(Op::Set { path, data, version: None }).guard(guard);
        was_applied(self.txn(Origin::Service, set).await)
    }

    /// Creates a znode and its missing parents in `mode`. Returns `false` if the znode exists.
    pub(super) async fn create_all(
        self: &Arc<Self>,
        path: Path,
        data: Bytes,
        mode: CreateMode,
    ) -> Result<bool, Error> {
        // Each step is a write of its own, so that a deep path is not bound by one timeout.
        let mut creation = Creation::new(path, data, mode, mode);
        loop {
            let result = self.txn(Origin::Service, creation.op().into()).await;
            if creation.advance(&result) {
                continue;
            }
            return match result {
                Ok(_) => Ok(true),
                Err(error) => match error.op() {
                    Some(OpError::NodeExists { .. } | OpError::Root) => Ok(false),
                    _ => Err(error),
                },
            };
        }
    }
}

fn unchanged(path: &Path, seen: Option<Stat>) -> Guard {
    let check = match seen {
        Some(_) if Mutant::UpdateUnguarded.active() => Check::Exists(true),
        // Unlike the version, the mzxid also differs after a delete and a create.
        Some(stat) => {
            Check::Compare { field: Field::Mzxid, is: Relation::Equal, to: stat.mzxid.as_u64() }
        }
        None => Check::Exists(false),
    };
    Guard { path: path.clone(), check }
}

fn was_applied<T>(result: Result<T, Error>) -> Result<bool, Error> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if error.failed_guard().is_some() => Ok(false),
        Err(error) => Err(error),
    }
}

/// The number of conflicts after which a call asks other services to wait for it.
const CONFLICTS_BEFORE_QUEUEING: u32 = 2;
/// The fewest attempts before a call gives up. Attempts that others had begun before its turn can
/// still beat it.
const ATTEMPTS_MIN: u32 = 5;
/// The range of the longest delay after a conflict, which doubles with each one.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

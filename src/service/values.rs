//! Reading and writing single values.

use std::time::Duration;

use bytes::Bytes;

use super::{Service, inner::Inner, with_path};
use crate::{
    base::{
        op::{Stat, Txn},
        path::Path,
    },
    client::{Completion, Error, Written, answer::found},
    core::request::{Consistency, Read, ReadOp, ReadOutcome},
};

/// # Values
impl Service {
    /// Writes `data` to `path`, creating the znode and its parents if they do not exist.
    ///
    /// The value stays until it is deleted: an earlier TTL is removed, and a container, such as the
    /// path of a lock, becomes persistent.
    ///
    /// This call queues the write. The queued writes of a service, its clones and its
    /// [`Term`](super::Term)s are applied in order, at most once each. Dropping the result does not
    /// cancel the write, and a failed write does not affect later ones. Waits for at most the
    /// request timeout.
    ///
    /// [`update`](Self::update) and the other calls that return an [`Operation`](super::Operation)
    /// start later, and a drop cancels them: see [When a call starts](Self#when-a-call-starts).
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid or an ephemeral znode, an ACL, quota or limit refuses the write,
    /// 131,072 writes are already queued, or the timeout passes. Use
    /// [`Error::outcome_unknown`](crate::client::Error::outcome_unknown) to check whether the write
    /// may still be applied.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// service.put("/config/color", "blue").wait()?;
    /// assert_eq!(service.get("/config/color").wait()?.as_deref(), Some(&b"blue"[..]));
    /// service.delete("/config/color").wait()
    /// # }
    /// ```
    #[doc(alias = "set", alias = "setData")]
    pub fn put(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Completion<()> {
        self.writer().put(path.as_ref(), data.into())
    }

    /// Like [`put`](Self::put), but the cluster deletes the value once it has not been written for
    /// `ttl`, whether or not this process is running. It replaces any earlier value and lifetime.
    ///
    /// The value lasts for at least `ttl` from this call, as measured by the leader's clock. The
    /// TTL does not count down while the cluster is down or has no leader, so an outage prolongs
    /// the life of the value.
    ///
    /// A later `put` removes the TTL, and an [`update`](Self::update) restarts it. A znode is not
    /// deleted while it has children, and the parents that this creates stay.
    ///
    /// # Errors
    ///
    /// Fails if `ttl` is below 1 ms, and otherwise as [`put`](Self::put) does. See
    /// [`Op::PutWithTtl`](crate::tree::Op::PutWithTtl) for the permissions.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let hour = std::time::Duration::from_secs(3_600);
    /// service.put_with_ttl("/blocked/10.0.0.7", "too many logins", hour).await
    /// # }
    /// ```
    #[doc(alias("setex", "set_ex", "expire"))]
    pub fn put_with_ttl(
        &self,
        path: impl AsRef<str>,
        data: impl Into<Bytes>,
        ttl: Duration,
    ) -> Completion<()> {
        self.writer().put_with_ttl(path.as_ref(), data.into(), ttl)
    }

    /// Reads the value at `path`, or `None` if there is no znode.
    ///
    /// The read is linearizable, and runs after the earlier writes of this service have completed.
    /// Waits for at most the request timeout. To read without a request, use
    /// [`follow`](Self::follow).
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, an ACL denies the read, or the timeout passes.
    #[doc(alias = "getData")]
    pub fn get(&self, path: impl AsRef<str>) -> Completion<Option<Bytes>> {
        self.get_at(path.as_ref())
    }

    /// The body of [`get`](Self::get). It is not generic, so that it is not compiled again in the
    /// application's crate.
    fn get_at(&self, path: &str) -> Completion<Option<Bytes>> {
        with_path(path, |path| self.inner.read_as(path, |data, _| data))
    }

    /// Deletes the znode at `path`, if it exists. Is ordered and waits as [`put`](Self::put) does.
    ///
    /// # Errors
    ///
    /// Fails if the znode has children, and otherwise as [`put`](Self::put) does.
    pub fn delete(&self, path: impl AsRef<str>) -> Completion<()> {
        self.writer().delete(path.as_ref())
    }

    /// Submits a transaction in this service's session. Is ordered and waits as
    /// [`put`](Self::put) does. To decide the writes from reads, use [`transact`](Self::transact).
    ///
    /// An ephemeral znode that it creates ends with the current session, and is not created again.
    /// Use [`register`](Self::register) for a znode that is created again in each new session.
    ///
    /// # Errors
    ///
    /// Fails if a guard or an operation fails, and otherwise as [`put`](Self::put) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// use quorate::tree::{Op, Txn};
    /// let host = Op::Put { path: "/db/host".parse()?, data: "db-2".into() };
    /// let port = Op::Put { path: "/db/port".parse()?, data: "5433".into() };
    /// service.txn(Txn::all([host, port])).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "multi")]
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.writer().txn(txn)
    }
}

impl Inner {
    /// Reads a znode linearizably, after the earlier writes of this service.
    pub(super) fn read(&self, path: Path) -> Completion<Option<(Bytes, Stat)>> {
        self.read_as(path, |data, stat| (data, stat))
    }

    /// Like [`read`](Self::read), but converts the znode with `pick`.
    fn read_as<T: Send + 'static>(
        &self,
        path: Path,
        pick: fn(Bytes, Stat) -> T,
    ) -> Completion<Option<T>> {
        let decode = move |output| match found(output).map(|answer| answer.outcome) {
            Ok(ReadOutcome::Node { data, stat }) => Ok(Some(pick(data, stat))),
            Ok(_) => Err(Error::unexpected_read_response()),
            Err(error) if error.is_no_node() => Ok(None),
            Err(error) => Err(error),
        };
        let op = ReadOp::Get(path);
        let read =
            Read { caller: self.client.caller(), op, consistency: Consistency::Linearizable };
        self.read_after_writes(read, decode)
    }
}

//! Reading and writing single values.

use bytes::Bytes;

use super::{
    Service, with_path,
    writes::{Origin, Plan},
};
use crate::{
    client::{Completion, notify::unless},
    request::{Consistency, RequestError},
};

impl Service {
    /// Writes `data` to `path`, creating the znode and its parents if they do not exist.
    ///
    /// The value stays until it is deleted, even if a lock created the znode as its parent. An
    /// existing ephemeral or TTL znode keeps its lifetime.
    ///
    /// The writes of a service, its clones and its [`Term`](super::Term)s are applied in the order
    /// of the calls, at most once each. Dropping the result does not cancel the write, and a failed
    /// write does not affect later ones. Waits for at most the request timeout.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, an ACL, quota or limit refuses the write, 131,072 writes are
    /// already queued, or the timeout passes. Use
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
        let data = data.into();
        with_path(path, |path| self.inner.write(Origin::Service, Plan::Put { path, data }))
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
        with_path(path, |path| {
            let flushed = self.inner.flush();
            let client = self.client().clone();
            self.client().run(async move {
                let read = async {
                    flushed.await?;
                    client.get(&path, Consistency::Linearizable).await
                };
                match unless(client.sleep(client.call_timeout()), read).await {
                    Ok(Ok((data, _))) => Ok(Some(data)),
                    Ok(Err(error)) if error.is_no_node() => Ok(None),
                    Ok(Err(error)) => Err(error),
                    Err(()) => Err(RequestError::TimedOut.into()),
                }
            })
        })
    }

    /// Deletes the znode at `path`, if it exists. Is ordered and waits as [`put`](Self::put) does.
    ///
    /// # Errors
    ///
    /// Fails if the znode has children, and otherwise as [`put`](Self::put) does.
    pub fn delete(&self, path: impl AsRef<str>) -> Completion<()> {
        with_path(path, |path| self.inner.write(Origin::Service, Plan::Delete { path }))
    }
}

//! A shared counter, which is a znode whose data is a decimal number.

use std::{fmt, str};

use bytes::Bytes;

use super::{additions, definition::conflict};
use crate::{
    base::path::Path,
    client::Error,
    service::{Operation, Service, parse_path, writer::Writer},
};

/// # Counters
impl Service {
    /// Returns the counter at `path`, which starts at 0.
    #[doc(alias = "DistributedAtomicLong", alias = "increment")]
    pub fn counter(&self, path: impl AsRef<str>) -> Counter {
        Counter::new(self.writer(), path.as_ref())
    }
}

/// A signed 64-bit counter, stored as decimal text as kazoo's `Counter` is.
///
/// An addition is a read and a conditional write, which are repeated after a conflict. The
/// concurrent additions of one service, or of one term, share those two requests, and each gets
/// its own new value. Services take turns, and each turn takes several round trips. To number
/// things without a request, use [`Ids`](super::Ids).
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let deployments = service.counter("/deployments");
/// println!("this is deployment {}", deployments.add(1).await?);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Counter {
    /// Makes the writes, with the fence of a term if the counter comes from one.
    writer: Writer,
    /// The path, or the error in it, which each call then returns.
    path: Result<Path, Error>,
}

impl Counter {
    pub(in crate::service) fn new(writer: Writer, path: &str) -> Self {
        Self { writer, path: parse_path(path) }
    }

    /// Adds `delta`, and returns the new value. Dropping the result cancels the addition, unless
    /// its write is already queued. It can pass an unfinished [`Service::update`] of the same path.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Conflict`] if the znode does not hold a number, and with
    /// [`Error::InvalidArgument`] on overflow. Otherwise fails as [`Service::update`] does.
    pub fn add(&self, delta: i64) -> Operation<'static, i64> {
        let Self { writer, path } = self.clone();
        Operation::new(self.writer.client(), async move {
            let path = path?;
            if let Some(sum) = additions::add(&writer, &path, delta).await? {
                return Ok(sum);
            }
            // The batch may have read the counter before this call began, so the error must come
            // from an update of its own. The outer error is that of a request, and the inner one
            // that of `add_to`.
            writer.modify(&path, |old| add_to(&path, old, delta)).await?
        })
    }

    /// Reads the value linearizably.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Conflict`] if the znode does not hold a number, and otherwise as
    /// [`Service::get`] does.
    pub fn get(&self) -> Operation<'static, i64> {
        let Self { writer, path } = self.clone();
        Operation::new(self.writer.client(), async move {
            let path = path?;
            // `service` fails if the counter comes from a term that has ended.
            parse(&path, writer.service()?.read(path.clone()).await?.map(|(data, _)| data))
        })
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counter").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Adds `delta` to the stored value `old`. Returns the data to store, and the new value.
fn add_to(path: &Path, old: Option<Bytes>, delta: i64) -> Result<(Bytes, i64), Error> {
    let old = parse(path, old)?;
    let Some(new) = old.checked_add(delta) else {
        let allowed = format!("small enough to add to {old} in 64 bits");
        return Err(Error::invalid("delta", delta, allowed));
    };
    Ok((encode(new), new))
}

pub(super) fn encode(value: i64) -> Bytes {
    value.to_string().into()
}

/// Parses the value of a counter. A missing or empty znode stands for 0.
pub(super) fn parse(path: &Path, data: Option<Bytes>) -> Result<i64, Error> {
    let Some(data) = data.filter(|data| !data.is_empty()) else { return Ok(0) };
    let number = str::from_utf8(&data).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| conflict(path, &data, "a counter, which is a decimal number"))
}

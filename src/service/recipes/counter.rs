//! A shared counter.

use std::{str, sync::Arc};

use bytes::Bytes;

use super::definition::conflict;
use crate::{
    client::Error,
    path::Path,
    service::{Operation, Service, parse_path},
};

impl Service {
    /// Returns the counter at `path`, which starts at 0.
    #[doc(alias = "DistributedAtomicLong", alias = "increment")]
    pub fn counter(&self, path: impl AsRef<str>) -> Counter {
        Counter { service: self.clone(), path: parse_path(path) }
    }
}

/// A signed 64-bit counter, stored as decimal text as kazoo's `Counter` is.
///
/// Each addition is a read and a write, and concurrent ones take turns. Across regions, a counter
/// thus serves about one addition a second, and further calls queue. Add in batches, or use
/// [`Ids`](super::Ids) to number things.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let deployments = service.counter("/deployments");
/// println!("this is deployment {}", deployments.add(1).await?);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Counter {
    service: Service,
    path: Result<Path, Error>,
}

impl Counter {
    /// Adds `delta`, and returns the new value.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Conflict`] if the znode does not hold a number, and with
    /// [`Error::InvalidArgument`] on overflow. Otherwise fails as [`Service::update`] does.
    pub fn add(&self, delta: i64) -> Operation<'static, i64> {
        let (service, path) = (Arc::clone(&self.service.inner), self.path.clone());
        Operation::new(self.service.client(), async move {
            let path = path?;
            let change = |old| {
                let old = parse(&path, old)?;
                let allowed = || format!("small enough to add to {old} in 64 bits");
                let new = old
                    .checked_add(delta)
                    .ok_or_else(|| Error::invalid("delta", delta, allowed()))?;
                Ok((new.to_string().into(), new))
            };
            service.modify(&path, change).await?
        })
    }

    /// Reads the value linearizably.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Conflict`] if the znode does not hold a number, and otherwise as
    /// [`Service::get`] does.
    pub fn get(&self) -> Operation<'static, i64> {
        let (service, path) = (Arc::clone(&self.service.inner), self.path.clone());
        Operation::new(self.service.client(), async move {
            let path = path?;
            parse(&path, service.read(path.clone()).await?.map(|(data, _)| data))
        })
    }
}

fn parse(path: &Path, data: Option<Bytes>) -> Result<i64, Error> {
    let Some(data) = data.filter(|data| !data.is_empty()) else { return Ok(0) };
    let number = str::from_utf8(&data).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| conflict(path, &data, "a counter, which is a decimal number"))
}

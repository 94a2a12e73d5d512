//! A [`Mirror`] whose values are decoded from JSON, by the reader.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    future::poll_fn,
    mem,
    task::{Context, Poll},
    time::Duration,
};

use serde::de::DeserializeOwned;

use super::{
    Mirror, MirroredZnode, Operation, Service,
    json::{decode_optional, warn_of_decode_error},
};
use crate::{
    base::path::Path,
    client::Error,
    core::namespace::{Difference, DifferenceKind},
};

/// A [`Mirror`] of values that are stored as JSON. It has that type's guarantees.
///
/// A znode without data, such as the root or another parent, counts as absent.
///
/// A value that does not decode is no deletion: the copy keeps the last one at its path that did,
/// if there was any. [`changed`](Self::changed) returns [`Error::Decode`] with that path once,
/// before the batch that would have had the value. [`error`](Self::error) reports it until the
/// value is corrected.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let mut limits = service.mirror_json::<u32>("/limits").await?;
/// loop {
///     match limits.changed().await {
///         Ok(_) => println!("the limits are {:?}", limits.values()),
///         Err(error @ quorate::Error::Decode { .. }) => eprintln!("ignored: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # }
/// ```
pub struct MirrorJson<T> {
    mirror: Mirror,
    values: BTreeMap<Path, T>,
    /// The error of each znode whose newest value does not decode.
    invalid: BTreeMap<Path, Error>,
    unreported_errors: VecDeque<Error>,
    /// The changes that wait behind those errors. `None` if the mirror has had no batch since the
    /// last one of this handle.
    unreported: Option<BTreeMap<Path, (DifferenceKind, Option<T>)>>,
    has_had_batch: bool,
}

/// # Mirroring typed values
impl Service {
    /// Like [`mirror`](Self::mirror), for values that are stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails as [`mirror`](Self::mirror) does.
    pub fn mirror_json<T: DeserializeOwned + Clone>(
        &self,
        path: impl AsRef<str>,
    ) -> Operation<'static, MirrorJson<T>> {
        let mirror = self.mirror(path);
        Operation::new(self.client(), async move {
            Ok(MirrorJson {
                mirror: mirror.await?,
                values: BTreeMap::new(),
                invalid: BTreeMap::new(),
                unreported_errors: VecDeque::new(),
                unreported: None,
                has_had_batch: false,
            })
        })
    }
}

impl<T: DeserializeOwned + Clone> MirrorJson<T> {
    /// Waits, without a timeout, for the next batch. The first has all values, and only that one
    /// can be empty. This is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails once with [`Error::Decode`] for each value that does not decode, and the next call
    /// goes on. Also fails as [`Mirror::changed`] does.
    pub fn changed(&mut self) -> impl Future<Output = Result<Vec<Difference<T>>, Error>> + '_ {
        poll_fn(|cx| self.poll_batch(cx))
    }

    /// Blocks for at most `timeout` until [`changed`](Self::changed) completes. Returns `None` on
    /// timeout. With a zero timeout it never blocks.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<Vec<Difference<T>>, Error>> {
        self.mirror.client().clone().block_on_timeout(Some(timeout), self.changed())
    }

    /// Returns the copy as of the last batch. **It is empty before the first batch.**
    pub fn values(&self) -> &BTreeMap<Path, T> {
        &self.values
    }

    /// Returns the error of [`Mirror::error`], [`Error::Behind`] while a batch waits behind an
    /// error of [`changed`](Self::changed), or the error of a value that does not decode.
    pub fn error(&self) -> Option<Error> {
        let first_waiting = self.unreported.iter().flat_map(BTreeMap::keys).next();
        let behind = first_waiting.map(|path| Error::Behind { path: path.clone() });
        self.mirror.error().or(behind).or_else(|| self.invalid.values().next().cloned())
    }

    fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Difference<T>>, Error>> {
        loop {
            if self.unreported_errors.is_empty() {
                if let Poll::Ready(batch) = self.mirror.poll_batch(cx) {
                    self.decode(batch?);
                }
            }
            if let Some(error) = self.unreported_errors.pop_front() {
                return Poll::Ready(Err(error));
            }
            let Some(changes) = self.unreported.take() else { return Poll::Pending };
            let batch: Vec<_> =
                changes.into_iter().filter_map(|change| self.apply(change)).collect();
            if !mem::replace(&mut self.has_had_batch, true) || !batch.is_empty() {
                return Poll::Ready(Ok(batch));
            }
        }
    }

    fn decode(&mut self, batch: Vec<Difference<MirroredZnode>>) {
        let unreported = self.unreported.get_or_insert_default();
        for Difference { path, kind, after, .. } in batch {
            match decode_optional(&path, after.map(|znode| znode.data)) {
                Ok(value) => {
                    self.invalid.remove(&path);
                    unreported.insert(path, (kind, value));
                }
                // Repeating an error at each rewrite of a bad value could hold back all batches.
                Err(error) if self.invalid.get(&path) == Some(&error) => {}
                Err(error) => {
                    warn_of_decode_error(self.mirror.client(), &error);
                    self.invalid.insert(path, error.clone());
                    self.unreported_errors.push_back(error);
                }
            }
        }
    }

    /// Changes one value of the copy, and returns the difference if there is one.
    fn apply(
        &mut self,
        (path, (kind, after)): (Path, (DifferenceKind, Option<T>)),
    ) -> Option<Difference<T>> {
        let before = match &after {
            Some(value) => self.values.insert(path.clone(), value.clone()),
            None => self.values.remove(&path),
        };
        let kind = match (&before, &after) {
            (None, None) => return None,
            (None, Some(_)) => DifferenceKind::Created,
            (Some(_), None) => DifferenceKind::Deleted,
            // The deletion was merged with this change.
            _ if kind == DifferenceKind::Created => DifferenceKind::Recreated,
            _ => kind,
        };
        Some(Difference { path, kind, before, after })
    }
}

impl<T> fmt::Debug for MirrorJson<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MirrorJson").field(&self.mirror).finish()
    }
}

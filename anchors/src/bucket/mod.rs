//! An anchor in an object store (docs/design/anchor.md, "An object store").
//!
//! - `object.rs` reads and writes one object.
//! - `probe.rs` tests that the store enforces the conditions of writes.

mod object;
mod probe;

use std::{
    fmt,
    io::{self, ErrorKind},
    sync::Arc,
};

use object_store::{ObjectStore, PutMode, path::Path};
use quorate::member::Anchor;

use self::{
    object::{Contents, Object, Outcome},
    probe::Probe,
};
use crate::{link::Link, refusals::Refusals};

/// An [`Anchor`] that keeps its record in an object store with conditional writes, such as Amazon
/// S3, Google Cloud Storage or Azure Blob Storage.
///
/// A read is one request, and so is a write of the record that was last read or written. The anchor
/// creates the object, and never deletes anything.
///
/// **A store that ignores conditions would allow two clusters.** Before its first call, the anchor
/// therefore tests the store, with objects whose names are the path followed by `.probe`. If the
/// store fails, all calls return [`ErrorKind::Unsupported`] without touching the record, and the
/// member never starts. That test can miss a rare race. If your store is not one of the three
/// clouds, but only imitates one, also test it with [`check`](crate::check).
///
/// ```no_run
/// # fn start() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use object_store::{RetryConfig, aws::AmazonS3Builder};
/// use quorate_anchors::BucketObject;
///
/// let retry = RetryConfig { retry_timeout: Duration::from_secs(2), ..Default::default() };
/// let store = AmazonS3Builder::from_env().with_bucket_name("acme").with_retry(retry).build()?;
/// let member = quorate::Member::builder("orders")
///     .data("/data")
///     .listen("0.0.0.0:7001")
///     .secret(quorate::tcp::ClusterSecret::from_file("/etc/orders.secret")?)
///     .anchor(BucketObject::new(store, "anchors/orders")?, tokio::spawn, &[])
///     .start()?;
/// # Ok(()) }
/// ```
///
#[doc = include_str!("clouds.md")]
pub struct BucketObject {
    record: Object,
    /// The test that the store enforces conditions, with its result.
    probe: Arc<Probe>,
    /// Runs the first request, and any after a failure, in a task that goes on when the call is
    /// dropped, so that the probe or slow handshakes can finish. A `Link` normally keeps a
    /// connection too, but here the store's client owns those.
    link: Link<()>,
    /// The record of the latest response, with which a write needs no read of its own. A stale one
    /// does no harm, because the store refuses a write with an outdated version.
    known: Known,
    refusals: Refusals<PutMode>,
}

/// The state of the record's object, according to the latest response.
enum Known {
    /// There has been no response, or the last write has left the version unknown.
    Nothing,
    Missing,
    Present(Contents),
}

impl BucketObject {
    /// Uses the object at `path` in `store`. This makes no request.
    ///
    /// The credentials must allow reading and writing all objects whose names start with `path`.
    /// Build the store for this anchor alone:
    ///
    /// - A shared store has a pool of idle connections. If they die silently, each of them makes
    ///   one call wait for the member's timeout of 5 s.
    /// - Set `RetryConfig::retry_timeout` to 2 s. That outlasts a conflict with a concurrent write,
    ///   and Google's limit of one write a second. With the default of three minutes, the member
    ///   drops a failing call, and reports a timeout in place of the cause.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::InvalidInput`] if `path` is empty.
    pub fn new(store: impl ObjectStore, path: impl Into<Path>) -> io::Result<Self> {
        let path = path.into();
        // A write to the empty path would be a request about the bucket itself.
        if path.as_ref().is_empty() {
            let message = format!(
                "invalid path \"\" in {store}: must name an object, such as \"anchors/orders\""
            );
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        let record = Object::new(Arc::new(store), path);
        let probe = Arc::new(Probe::beside(&record)?);
        Ok(Self {
            record,
            probe,
            link: Link::new(),
            known: Known::Nothing,
            refusals: Refusals::None,
        })
    }

    /// Runs `request` on the record, once the store has passed the probe.
    async fn send<T, F>(
        &mut self,
        request: impl FnOnce(Object) -> F + Send + 'static,
    ) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: Send + 'static,
    {
        // `Link::call` runs `connect` first unless an earlier request has succeeded and
        // `is_trusted` holds. Here, connecting means passing the probe. A run of the probe that
        // outlived its call may reject the store after another run has passed it, so the result is
        // checked for each call.
        let is_trusted = self.probe.has_passed();
        let probe = Arc::clone(&self.probe);
        let connect = async move { probe.verify().await };
        let record = self.record.clone();
        let request = move |()| async move { Ok(((), request(record).await?)) };
        self.link.call(|()| is_trusted, connect, request).await
    }

    /// Returns the condition under which a write replaces `old`, if that is the known record.
    fn condition(&self, old: Option<&str>) -> Option<PutMode> {
        match (&self.known, old) {
            (Known::Missing, None) => Some(PutMode::Create),
            (Known::Present(known), Some(old)) if known.text == old => {
                Some(PutMode::Update(known.version.clone()))
            }
            _ => None,
        }
    }
}

impl Anchor for BucketObject {
    async fn read(&mut self) -> io::Result<Option<String>> {
        let contents = self.send(|record| async move { record.get().await }).await?;
        self.known = contents.clone().map_or(Known::Missing, Known::Present);
        let text = contents.map(|contents| contents.text);
        let current = self.condition(text.as_deref()).expect("it is the known record");
        self.refusals.note_read(current);
        Ok(text)
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        // The known record may be stale, so only a fresh read justifies a refusal.
        if self.condition(old).is_none() {
            self.read().await?;
        }
        let Some(condition) = self.condition(old) else { return Ok(false) };
        // The version can change without the text, as after a copy of the object onto itself. If
        // the known version were kept after a refusal, every later write would use it, and fail.
        self.known = Known::Nothing;
        let text = new.to_owned();
        let mode = condition.clone();
        let write = move |record: Object| async move { record.put(text, mode).await };
        match self.send(write).await? {
            Outcome::Written(version) => {
                self.refusals.note_write();
                // Without a version in the response, the next write gets one from a read.
                if let Some(version) = version {
                    self.known = Known::Present(Contents { text: new.to_owned(), version });
                }
                Ok(true)
            }
            // The store's client may have repeated a successful write whose response was lost, and
            // the store refuses that repetition. The member then finds its record with the next
            // read.
            Outcome::Refused(_) if self.refusals.may_be_race(condition) => Ok(false),
            // Azure gives the statuses of a lost race under a legal hold, and for a leased blob.
            Outcome::Refused(error) => Err(self.record.explain_refusal(&error)),
        }
    }
}

impl fmt::Debug for BucketObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The store's own `Debug` has its configuration, which may include credentials.
        f.debug_tuple("BucketObject").field(&format_args!("{}", self.record)).finish()
    }
}

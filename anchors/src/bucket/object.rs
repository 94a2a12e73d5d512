//! Bounded reads and conditional writes of one object, with the same results in every store.

use std::{
    fmt,
    io::{self, ErrorKind},
    sync::Arc,
};

use futures_util::TryStreamExt as _;
use object_store::{Error, GetOptions, ObjectStore, PutMode, UpdateVersion, path::Path};

use crate::{refusals::UNCHANGED, report::with_causes};

/// The location of an object, which need not exist.
#[derive(Clone)]
pub(super) struct Object {
    store: Arc<dyn ObjectStore>,
    path: Path,
}

/// The text of an object, and the version that it had in the same response.
#[derive(Clone)]
pub(super) struct Contents {
    pub(super) text: String,
    pub(super) version: UpdateVersion,
}

/// The result of a conditional write.
pub(super) enum Outcome {
    /// The write has succeeded. This has the new version, if the store has returned one.
    Written(Option<UpdateVersion>),
    /// The condition did not hold, or the write has collided with another.
    Refused(Error),
}

impl Object {
    pub(super) fn new(store: Arc<dyn ObjectStore>, path: Path) -> Self {
        Self { store, path }
    }

    /// Returns the object whose path is this one's, followed by `suffix`.
    pub(super) fn with_suffix(&self, suffix: &str) -> io::Result<Self> {
        // `Path::from` would escape the path a second time.
        let path = Path::parse(format!("{}{suffix}", self.path))
            .map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        Ok(Self::new(Arc::clone(&self.store), path))
    }

    /// Returns `None` if the object is missing. A missing bucket looks the same.
    pub(super) async fn get(&self) -> io::Result<Option<Contents>> {
        let response = match self.store.get_opts(&self.path, GetOptions::default()).await {
            Ok(response) => response,
            Err(Error::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(self.explain("read", &error)),
        };
        let meta = response.meta.clone();
        if meta.size > BYTES_MAX as u64 {
            return Err(self.not_a_record(&format!("it has {} bytes", meta.size)));
        }
        let mut bytes = Vec::new();
        let mut body = response.into_stream();
        while let Some(chunk) =
            body.try_next().await.map_err(|error| self.explain("read", &error))?
        {
            // The size above is only the server's claim.
            let length = bytes.len() + chunk.len();
            if length > BYTES_MAX {
                return Err(self.not_a_record(&format!("it has at least {length} bytes")));
            }
            bytes.extend_from_slice(&chunk);
        }
        let text = String::from_utf8(bytes).map_err(|_| self.not_a_record("it is not UTF-8"))?;
        let Some(version) = version_of(meta.e_tag, meta.version) else {
            let cause = format!("the response has neither an ETag nor a version; {USE_ANOTHER}");
            return Err(self.error("read", ErrorKind::Unsupported, &cause));
        };
        Ok(Some(Contents { text, version }))
    }

    pub(super) async fn put(&self, text: String, condition: PutMode) -> io::Result<Outcome> {
        // `get` refuses a larger object, so no instance could ever read or replace it.
        if text.len() > BYTES_MAX {
            let cause =
                format!("the record has {} bytes, but the limit is {BYTES_MAX}", text.len());
            return Err(self.error("write", ErrorKind::InvalidInput, &cause));
        }
        let is_update = matches!(condition, PutMode::Update(_));
        match self.store.put_opts(&self.path, text.into(), condition.into()).await {
            Ok(written) => Ok(Outcome::Written(version_of(written.e_tag, written.version))),
            // The status 409 becomes `AlreadyExists`, also for an update.
            Err(error @ (Error::Precondition { .. } | Error::AlreadyExists { .. })) => {
                Ok(Outcome::Refused(error))
            }
            // For an update, the object has been deleted, which is a refusal. For a creation, the
            // bucket is missing, which is an error.
            Err(error @ Error::NotFound { .. }) if is_update => Ok(Outcome::Refused(error)),
            Err(error) => Err(self.explain("write", &error)),
        }
    }

    /// Returns the error for a [refusal](Outcome::Refused) that is no lost race.
    pub(super) fn explain_refusal(&self, error: &Error) -> io::Error {
        let remedy = "check the object for a lease, a lock or a retention policy";
        let cause = format!("{UNCHANGED}; {remedy}: {}", with_causes(error));
        self.error("write", ErrorKind::Other, &cause)
    }

    fn explain(&self, verb: &str, error: &Error) -> io::Error {
        let (kind, remedy) = match error {
            Error::NotFound { .. } => (ErrorKind::NotFound, "check that the bucket exists"),
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => (
                ErrorKind::PermissionDenied,
                "the bucket must exist, and the credentials must allow reading and writing all \
                 objects whose names start with the anchor's path, and on S3 also s3:ListBucket",
            ),
            Error::NotImplemented { .. } | Error::NotSupported { .. } => {
                (ErrorKind::Unsupported, USE_ANOTHER)
            }
            _ => return self.error(verb, ErrorKind::Other, &with_causes(error)),
        };
        // The remedy comes first, because the server's response may be long, and a member reports
        // only the beginning of a long error.
        self.error(verb, kind, &format!("{remedy}: {}", with_causes(error)))
    }

    fn not_a_record(&self, why: &str) -> io::Error {
        let cause = format!(
            "{why}, but a record is text of at most {BYTES_MAX} bytes; give the anchor a path that \
             nothing else uses"
        );
        self.error("read", ErrorKind::InvalidData, &cause)
    }

    fn error(&self, verb: &str, kind: ErrorKind, cause: &str) -> io::Error {
        io::Error::new(kind, format!("cannot {verb} {self}: {cause}"))
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the object {} in {}", self.path, self.store)
    }
}

/// Returns the version for a conditional write, or `None` if the response has none. It has both
/// values, because S3 and Azure compare the ETag, and Google compares `version`.
fn version_of(e_tag: Option<String>, version: Option<String>) -> Option<UpdateVersion> {
    if e_tag.is_none() && version.is_none() {
        return None;
    }
    Some(UpdateVersion { e_tag, version })
}

/// The remedy for a store that cannot be an anchor.
pub(super) const USE_ANOTHER: &str = "use a store that enforces conditional writes";

/// The largest record in the contract of `Anchor`.
const BYTES_MAX: usize = 16 << 10;

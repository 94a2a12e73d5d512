//! An object store in memory that has the habits of a real one, or one of their bugs.
//!
//! A conditional write is either a *create*, which requires that the object is missing, or
//! an *update*, which requires that it has a given version. Stores name a version by an ETag or by
//! a generation number.

use std::{
    collections::BTreeMap,
    fmt,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use object_store::{
    Attributes, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, UpdateVersion, path::Path,
};
use tokio::time::{Instant, sleep};

/// A way in which a store differs from the default, which enforces all conditions.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Habit {
    /// The ETag is a hash of the content, as in S3. Otherwise, it changes with every write.
    HashesContent,
    /// A generation number takes the place of the ETag, as in Google's store.
    ComparesGenerations,
    /// A write within a second of the last successful one fails, as it may in Google's store.
    Throttles,
    /// A refused update has the status 409, or 404 if the object is missing.
    ReportsConflicts,
    /// The client repeats each write, as it does after a lost response.
    RepeatsWrites,
    /// The response to a write has no version.
    OmitsNewVersion,
    /// No response has an ETag or a generation number.
    OmitsVersions,
    /// A create succeeds although the object exists.
    IgnoresCreate,
    /// Every update succeeds.
    IgnoresUpdate,
    /// An update of an existing object succeeds whatever its version is.
    IgnoresUpdateOfExisting,
    /// An update of a missing object creates it.
    IgnoresUpdateOfMissing,
    /// The ETag is the size, so that it does not change with every content.
    TagsBySize,
    /// The condition is checked before the upload, and not again.
    ChecksEarly,
    /// Every update is refused, even one of the current version.
    RefusesUpdates,
    /// Updates fail as not supported.
    LacksUpdates,
    /// Writes fail because the bucket does not exist.
    LacksBucket,
    /// The body of each object never ends, whatever size the response states.
    EndlessBody,
    /// New requests never finish.
    Hangs,
}

/// A handle of a store. All clones share the same objects.
#[derive(Clone, Default, Debug)]
pub(crate) struct Store(Arc<Mutex<State>>);

#[derive(Default, Debug)]
pub(crate) struct State {
    pub(crate) habits: Vec<Habit>,
    pub(crate) round_trip: Duration,
    /// The paths of all requests.
    pub(crate) requests: Vec<String>,
    pub(crate) objects: BTreeMap<String, Entry>,
    /// The number of writes so far, which is the default ETag.
    writes: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    bytes: Vec<u8>,
    version: UpdateVersion,
    /// With `Habit::Throttles`, writes to this object fail before this time.
    throttled_until: Instant,
}

impl Store {
    pub(crate) fn with(habits: &[Habit]) -> Self {
        let store = Self::default();
        store.state().habits = habits.to_vec();
        store.state().round_trip = Duration::from_millis(2);
        store
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn has(&self, habit: Habit) -> bool {
        self.state().habits.contains(&habit)
    }

    /// Waits for one direction of a round trip.
    async fn travel(&self) {
        if self.has(Habit::Hangs) {
            std::future::pending::<()>().await;
        }
        let time = self.state().round_trip / 2;
        sleep(time).await;
    }
}

impl State {
    /// Writes without a condition, as an operator would.
    pub(crate) fn overwrite(&mut self, path: &str, bytes: Vec<u8>) -> UpdateVersion {
        self.writes += 1;
        let tag = if self.habits.contains(&Habit::HashesContent) {
            BuildHasherDefault::<DefaultHasher>::new().hash_one(&bytes)
        } else if self.habits.contains(&Habit::TagsBySize) {
            bytes.len() as u64
        } else {
            self.writes
        };
        let mut version = UpdateVersion { e_tag: Some(tag.to_string()), version: None };
        if self.habits.contains(&Habit::ComparesGenerations) {
            version.version = version.e_tag.take();
        }
        if self.habits.contains(&Habit::OmitsVersions) {
            version.e_tag = None;
        }
        let throttled_until = Instant::now() + Duration::from_secs(1);
        let entry = Entry { bytes, version: version.clone(), throttled_until };
        self.objects.insert(path.to_owned(), entry);
        version
    }

    /// Checks the condition of a write, and returns the error with which this store refuses it.
    fn admit(&self, path: &str, mode: &PutMode) -> Result<()> {
        let has = |habit| self.habits.contains(&habit);
        let current = self.objects.get(path);
        let is_hot = current.is_some_and(|entry| Instant::now() < entry.throttled_until);
        if has(Habit::Throttles) && is_hot {
            return Err(Error::Generic { store: "mock", source: "status 429".into() });
        }
        let path = path.to_owned();
        if has(Habit::LacksBucket) {
            return Err(Error::NotFound { path, source: "NoSuchBucket".into() });
        }
        let expected = match mode {
            PutMode::Overwrite => panic!("the anchor has written {path} without a condition"),
            PutMode::Create if current.is_none() || has(Habit::IgnoresCreate) => return Ok(()),
            PutMode::Create => return Err(Error::AlreadyExists { path, source: "412".into() }),
            PutMode::Update(expected) => expected,
        };
        if has(Habit::LacksUpdates) {
            return Err(Error::NotSupported { source: "conditional updates".into() });
        }
        let is_admitted = match current {
            Some(entry) => entry.version == *expected || has(Habit::IgnoresUpdateOfExisting),
            None => has(Habit::IgnoresUpdateOfMissing),
        };
        if (is_admitted || has(Habit::IgnoresUpdate)) && !has(Habit::RefusesUpdates) {
            Ok(())
        } else if !has(Habit::ReportsConflicts) {
            Err(Error::Precondition { path, source: "status 412".into() })
        } else if current.is_some() {
            Err(Error::AlreadyExists { path, source: "status 409".into() })
        } else {
            Err(Error::NotFound { path, source: "status 404".into() })
        }
    }
}

#[async_trait]
impl ObjectStore for Store {
    async fn put_opts(&self, path: &Path, body: PutPayload, opts: PutOptions) -> Result<PutResult> {
        let path = path.as_ref();
        self.state().requests.push(path.to_owned());
        // This verdict is used only with `Habit::ChecksEarly`.
        let early = self.state().admit(path, &opts.mode);
        self.travel().await;
        let admitted =
            if self.has(Habit::ChecksEarly) { early } else { self.state().admit(path, &opts.mode) };
        let bytes = body.iter().flatten().copied().collect();
        let mut written = admitted.map(|()| self.state().overwrite(path, bytes));
        if self.has(Habit::RepeatsWrites) {
            // The first attempt has taken effect, but the caller gets the verdict on the second.
            written = self.state().admit(path, &opts.mode).and(written);
        }
        self.travel().await;
        let UpdateVersion { mut e_tag, version } = written?;
        if self.has(Habit::OmitsNewVersion) {
            e_tag = None;
        }
        Ok(PutResult { e_tag, version, extensions: Default::default() })
    }

    async fn get_opts(&self, path: &Path, _: GetOptions) -> Result<GetResult> {
        self.state().requests.push(path.to_string());
        self.travel().await;
        let entry = self.state().objects.get(path.as_ref()).cloned();
        self.travel().await;
        let Some(Entry { bytes, version, .. }) = entry else {
            return Err(Error::NotFound { path: path.to_string(), source: "status 404".into() });
        };
        let size = bytes.len() as u64;
        let meta = ObjectMeta {
            location: path.clone(),
            last_modified: Default::default(),
            size,
            e_tag: version.e_tag,
            version: version.version,
        };
        let copies = if self.has(Habit::EndlessBody) { usize::MAX } else { 1 };
        let body = stream::repeat(bytes).take(copies).map(|chunk| Ok(chunk.into()));
        Ok(GetResult {
            payload: GetResultPayload::Stream(body.boxed()),
            meta,
            range: 0..size,
            attributes: Attributes::new(),
            extensions: Default::default(),
        })
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        panic!("{ONLY_GET_AND_PUT}")
    }

    fn delete_stream(
        &self,
        _: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        panic!("{ONLY_GET_AND_PUT}")
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        panic!("{ONLY_GET_AND_PUT}")
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        panic!("{ONLY_GET_AND_PUT}")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("{ONLY_GET_AND_PUT}")
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mock")
    }
}

/// Users are told that the anchor needs no other permissions, so any other request is a bug.
const ONLY_GET_AND_PUT: &str = "the manual grants the anchor only reads and writes";

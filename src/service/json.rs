//! Typed values, stored as JSON. Each call wraps the call of the same name that takes bytes.
//!
//! A [`FollowedJson`] keeps the last value that decoded. Decoding is code of the application, and
//! so must not run on the host. A task there only queues the raw values in [`Unread`], and the
//! reader decodes them.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, mem,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Followed, Operation, Registration, Service, Term, Transaction, parse_path, with_path,
    writer::Writer,
};
use crate::{
    base::path::Path,
    client::{Client, Completion, Error, state::followed::Scope},
};

/// # Typed values
///
/// A znode without data, such as the parent of another one, counts as absent.
impl Service {
    /// Like [`put`](Self::put), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Encode`], or as [`put`](Self::put) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// service.put_json("/ports", &[80, 443]).await?;
    /// let ports: Option<Vec<u16>> = service.get_json("/ports").await?;
    /// # Ok(()) }
    /// ```
    pub fn put_json<T: Serialize + ?Sized>(
        &self,
        path: impl AsRef<str>,
        value: &T,
    ) -> Completion<()> {
        with_path(path, |path| with_json(&path, value, |data| self.put(&path, data)))
    }

    /// Like [`get`](Self::get), for a value that is stored as JSON. Unlike `get`, it
    /// [starts at its first poll](Self#when-a-call-starts).
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Decode`], or as [`get`](Self::get) does.
    pub fn get_json<T: DeserializeOwned>(
        &self,
        path: impl AsRef<str>,
    ) -> Operation<'static, Option<T>> {
        let service = Arc::clone(&self.inner);
        let path = parse_path(path);
        Operation::new(self.client(), async move {
            let path = path?;
            let data = service.read(path.clone()).await?.map(|(data, _)| data);
            decode_optional(&path, data)
        })
    }

    /// Like [`update`](Self::update), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Decode`] or [`Error::Encode`] and writes nothing, or fails as
    /// [`update`](Self::update) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let runs = service.update_json("/runs", |runs: Option<u64>| runs.unwrap_or(0) + 1).await?;
    /// # Ok(()) }
    /// ```
    pub fn update_json<'a, T: Serialize + DeserializeOwned + Send + 'a>(
        &self,
        path: impl AsRef<str>,
        change: impl FnMut(Option<T>) -> T + Send + 'a,
    ) -> Operation<'a, T> {
        self.writer().update_json(path, change)
    }

    /// Like [`follow`](Self::follow), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Decode`] if the first value does not decode, or as
    /// [`follow`](Self::follow) does. For a value that an instance reads when it starts, prefer
    /// [`follow_json_or`](Self::follow_json_or).
    pub fn follow_json<T>(&self, path: impl AsRef<str>) -> Operation<'static, FollowedJson<T>>
    where
        T: DeserializeOwned + Clone + Send + 'static,
    {
        self.follow_decoded(path, None)
    }

    /// Like [`follow_json`](Self::follow_json), but uses `fallback` while there is no value, and
    /// until one decodes. The followed value is therefore never `None`.
    ///
    /// A malformed value then cannot keep an instance from starting, which could cost the quorum in
    /// a rolling restart. Such an instance differs from those that have an earlier good value, so
    /// alert on [`FollowedJson::error`].
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let limit = service.follow_json_or("/config/limit", 100_u32).await?;
    /// if let Some(error) = limit.error() {
    ///     eprintln!("using the default limit: {error}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn follow_json_or<T>(
        &self,
        path: impl AsRef<str>,
        fallback: T,
    ) -> Operation<'static, FollowedJson<T>>
    where
        T: DeserializeOwned + Clone + Send + 'static,
    {
        self.follow_decoded(path, Some(fallback))
    }

    /// Follows a value. Without a `fallback`, this fails if the first value does not decode.
    fn follow_decoded<T>(
        &self,
        path: impl AsRef<str>,
        fallback: Option<T>,
    ) -> Operation<'static, FollowedJson<T>>
    where
        T: DeserializeOwned + Clone + Send + 'static,
    {
        let client = self.client().clone();
        let path = parse_path(path);
        Operation::new(self.client(), async move {
            let path = path?;
            // This loads the first value. The host then warns if an ACL hides it.
            let followed = Followed::checked_value(&client, path.clone()).await?;
            FollowedJson::new(client, path, followed, fallback)
        })
    }

    /// Like [`register`](Self::register), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Encode`], or as [`register`](Self::register) does.
    pub fn register_json<T: Serialize + ?Sized>(
        &self,
        parent: impl AsRef<str>,
        value: &T,
    ) -> Completion<Registration> {
        with_path(parent, |parent| with_json(&parent, value, |data| self.register(&parent, data)))
    }

    /// Like [`register_as`](Self::register_as), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Encode`], or as [`register_as`](Self::register_as) does.
    pub fn register_as_json<T: Serialize + ?Sized>(
        &self,
        path: impl AsRef<str>,
        value: &T,
    ) -> Completion<Registration> {
        with_path(path, |path| with_json(&path, value, |data| self.register_as(&path, data)))
    }

    /// Like [`living`](Self::living), for values that are stored as JSON. A registration that does
    /// not decode appears as an [`Error::Decode`], and does not hide the others.
    ///
    /// Each read decodes all registrations.
    ///
    /// # Errors
    ///
    /// Fails as [`living`](Self::living) does.
    pub fn living_json<T: DeserializeOwned + 'static>(
        &self,
        parent: impl AsRef<str>,
    ) -> Completion<Followed<Vec<Result<T, Error>>>> {
        with_path(parent, |parent| {
            Followed::checked(self.client(), parent, Scope::EphemeralChildren, |znodes| {
                znodes.iter().map(|(path, data)| decode(path, data)).collect()
            })
        })
    }
}

impl Term {
    /// Like [`put`](Self::put), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Encode`], or as [`put`](Self::put) does.
    pub fn put_json<T: Serialize + ?Sized>(
        &self,
        path: impl AsRef<str>,
        value: &T,
    ) -> Completion<()> {
        with_path(path, |path| with_json(&path, value, |data| self.put(&path, data)))
    }

    /// Like [`update`](Self::update), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Decode`] or [`Error::Encode`] and writes nothing, or fails as
    /// [`update`](Self::update) does.
    pub fn update_json<'a, T: Serialize + DeserializeOwned + Send + 'a>(
        &self,
        path: impl AsRef<str>,
        change: impl FnMut(Option<T>) -> T + Send + 'a,
    ) -> Operation<'a, T> {
        self.writer().update_json(path, change)
    }
}

/// # Typed values
///
/// A znode without data, such as the parent of another one, counts as absent. A value that does not
/// decode fails its read with [`Error::Decode`].
impl Transaction {
    /// Like [`get`](Self::get), for a value that is stored as JSON.
    pub fn get_json<T: DeserializeOwned + 'static>(
        &self,
        path: impl AsRef<str>,
    ) -> Operation<'static, Option<T>> {
        self.get_as(path.as_ref(), decode_optional)
    }

    /// Like [`list`](Self::list), for values that are stored as JSON. To find out whether a znode
    /// has any children, also those without data, use `list`.
    pub fn list_json<T: DeserializeOwned + 'static>(
        &self,
        path: impl AsRef<str>,
    ) -> Operation<'static, BTreeMap<String, T>> {
        self.list_as(path.as_ref(), |parent, children| {
            let mut values = BTreeMap::new();
            for (name, data) in children {
                if let Some(value) = decode_optional(&parent.join(&name)?, Some(data))? {
                    values.insert(name, value);
                }
            }
            Ok(values)
        })
    }

    /// Like [`put`](Self::put), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Encode`], or as [`put`](Self::put) does.
    pub fn put_json<T: Serialize + ?Sized>(
        &self,
        path: impl AsRef<str>,
        value: &T,
    ) -> Result<(), Error> {
        let path = parse_path(path)?;
        self.put(&path, encode(&path, value)?)
    }
}

impl Writer {
    fn update_json<'a, T: Serialize + DeserializeOwned + Send + 'a>(
        self,
        path: impl AsRef<str>,
        mut change: impl FnMut(Option<T>) -> T + Send + 'a,
    ) -> Operation<'a, T> {
        let client = self.client().clone();
        let path = parse_path(path);
        Operation::new(&client, async move {
            let path = path?;
            let modified = self.modify(&path, |old| {
                let new = change(decode_optional(&path, old)?);
                Ok((encode(&path, &new)?, new))
            });
            // The outer error is that of a request, and the inner one that of decoding or encoding.
            modified.await?
        })
    }
}

impl Registration {
    /// Like [`update`](Self::update), for a value that is stored as JSON.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Encode`], or as [`update`](Self::update) does.
    pub fn update_json<T: Serialize + ?Sized>(&self, value: &T) -> Completion<()> {
        with_json(self.path(), value, |data| self.update(data))
    }
}

/// A [`Followed`] value that is decoded from JSON. It is `None` while there is no value, unless it
/// has a [fallback](Service::follow_json_or).
///
/// If a new value does not decode, [`latest`](Self::latest) keeps the last one that did, and
/// [`changed`](Self::changed) and [`error`](Self::error) report the error, which is also logged. A
/// value that is replaced before it has reached this follower is skipped. Of those that arrive
/// between two reads, only the newest eight are kept. Values are decoded by the reader.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let limit = service.follow_json::<u32>("/config/limit").await?;
/// loop {
///     match limit.changed().await {
///         Ok(limit) => println!("the limit is {limit:?}"),
///         Err(error @ quorate::Error::Decode { .. }) => eprintln!("keeping the limit: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct FollowedJson<T> {
    client: Client,
    /// The raw value. It records what this handle has seen, for [`changed`](Self::changed).
    followed: Followed<Option<Bytes>>,
    path: Path,
    unread: Arc<Unread>,
    decoded: Arc<Mutex<Decoded<T>>>,
    /// The task that records each new value, so that a good one is kept even if a bad one follows.
    /// Dropping the last clone cancels it.
    _task: Arc<Mutex<Completion<()>>>,
}

/// The values that have arrived since the last read.
struct Unread {
    /// A clone for the task, whose waits must not mark a value as seen by the application.
    followed: Followed<Option<Bytes>>,
    state: Mutex<UnreadState>,
}

struct UnreadState {
    /// The version of the newest value that has been recorded.
    version: u64,
    /// The values that are not decoded yet, oldest first.
    values: VecDeque<Option<Bytes>>,
}

/// The result of decoding the values that have been read so far.
struct Decoded<T> {
    /// The newest value that decoded. It is `None` if none has, or if the znode was then absent.
    last_valid: Option<T>,
    fallback: Option<T>,
    /// The error of the newest value, if that does not decode.
    error: Option<Error>,
}

impl<T: Clone> Decoded<T> {
    fn uses_fallback(&self) -> bool {
        self.last_valid.is_none() && self.fallback.is_some()
    }

    fn value(&self) -> Option<T> {
        self.last_valid.as_ref().or(self.fallback.as_ref()).cloned()
    }
}

impl<T: DeserializeOwned + Clone> FollowedJson<T> {
    fn new(
        client: Client,
        path: Path,
        followed: Followed<Option<Bytes>>,
        fallback: Option<T>,
    ) -> Result<Self, Error> {
        let (data, version) = followed.read();
        let decoded = match decode_optional(&path, data) {
            Ok(last_valid) => Decoded { last_valid, fallback, error: None },
            Err(error) if fallback.is_none() => return Err(error),
            Err(error) => {
                warn_of_decode_error(&client, &error);
                Decoded { last_valid: None, fallback, error: Some(error) }
            }
        };
        let decoded = Arc::new(Mutex::new(decoded));

        let state = Mutex::new(UnreadState { version, values: VecDeque::new() });
        let unread = Arc::new(Unread { followed: followed.clone(), state });

        let shared = Arc::clone(&unread);
        let task = client.run_cancellable(async move {
            loop {
                shared.followed.changed().await?;
                shared.record();
            }
        });
        Ok(Self { client, followed, path, unread, decoded, _task: Arc::new(Mutex::new(task)) })
    }

    /// Returns the newest value that decoded, without waiting.
    pub fn latest(&self) -> Option<T> {
        self.read(Decoded::value)
    }

    /// Returns the error while the value [cannot be followed](Followed::error), or if the newest
    /// value does not decode.
    pub fn error(&self) -> Option<Error> {
        self.followed.error().or_else(|| self.read(|decoded| decoded.error.clone()))
    }

    /// Waits for a value that this handle has not seen, as [`Followed::changed`] does.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Decode`] if that value does not decode; the next call waits for another
    /// one. While a [fallback](Service::follow_json_or) is in use, this returns the fallback
    /// instead of that error. Fails with [`Error::Closed`] once the member has stopped.
    pub async fn changed(&self) -> Result<Option<T>, Error> {
        self.followed.changed().await?;
        self.read(|decoded| match &decoded.error {
            Some(error) if !decoded.uses_fallback() => Err(error.clone()),
            _ => Ok(decoded.value()),
        })
    }

    /// Blocks for at most `timeout` until [`changed`](Self::changed) completes. Returns `None` on
    /// timeout.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&self, timeout: Duration) -> Option<Result<Option<T>, Error>> {
        self.client.block_on_timeout(Some(timeout), self.changed())
    }

    /// Decodes the unread values, from the newest back to a good one, and calls `read`.
    fn read<R>(&self, read: impl FnOnce(&Decoded<T>) -> R) -> R {
        let mut decoded = self.decoded.lock();
        // The task may not have seen the newest value yet, and a reader must see its own writes.
        self.unread.record();
        let values = mem::take(&mut self.unread.state.lock().values);

        for (index, data) in values.into_iter().rev().enumerate() {
            let result = decode_optional(&self.path, data);
            // Only the newest value decides whether there is an error.
            if index == 0 {
                decoded.error = result.as_ref().err().cloned();
                if let Some(error) = &decoded.error {
                    warn_of_decode_error(&self.client, error);
                }
            }
            if let Ok(value) = result {
                decoded.last_valid = value;
                break;
            }
        }
        read(&decoded)
    }
}

/// Logs a value that does not decode, which a caller of `latest` would not notice.
pub(super) fn warn_of_decode_error(client: &Client, error: &Error) {
    slog::warn!(client.shared().logger(), "a followed value does not decode, and is ignored: \
        correct it"; "why" => %error);
}

impl Unread {
    /// Appends the current value, unless it has already been recorded.
    fn record(&self) {
        let mut state = self.state.lock();
        if self.followed.version() <= state.version {
            return;
        }

        let (data, version) = self.followed.read();
        state.version = version;
        if state.values.len() == UNREAD_MAX {
            state.values.pop_front();
        }
        state.values.push_back(data);
    }
}

impl<T> fmt::Debug for FollowedJson<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FollowedJson({})", self.path)
    }
}

/// Makes a call with the encoded value, or returns the encoder's error as its result.
fn with_json<T: Serialize + ?Sized, R>(
    path: &Path,
    value: &T,
    call: impl FnOnce(Bytes) -> Completion<R>,
) -> Completion<R> {
    match encode(path, value) {
        Ok(data) => call(data),
        Err(error) => Completion::ready(Err(error)),
    }
}

fn encode<T: Serialize + ?Sized>(path: &Path, value: &T) -> Result<Bytes, Error> {
    serde_json::to_vec(value)
        .map(Bytes::from)
        .map_err(|error| Error::Encode { path: path.clone(), why: error.to_string() })
}

fn decode<T: DeserializeOwned>(path: &Path, data: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(data)
        .map_err(|error| Error::Decode { path: path.clone(), why: error.to_string() })
}

pub(super) fn decode_optional<T: DeserializeOwned>(
    path: &Path,
    data: Option<Bytes>,
) -> Result<Option<T>, Error> {
    match data {
        Some(data) if !data.is_empty() => decode(path, &data).map(Some),
        // A znode without data, such as the parent of another one, counts as absent.
        Some(_) | None => Ok(None),
    }
}

/// The most values that are kept between two reads. Older ones are skipped, which bounds the memory
/// of a follower that is rarely read.
const UNREAD_MAX: usize = 8;

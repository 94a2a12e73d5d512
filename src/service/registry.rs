//! State that the concurrent calls of a service share for one path.
//!
//! For example, all updates of one znode share a queue. An application may use any number of paths,
//! so the state must not outlive its calls.

use std::{ops::Deref, sync::Arc};

use parking_lot::Mutex;

use crate::base::{collections::SlabMap, path::Path};

/// One value for each path that is in use. A value is dropped with its last user.
pub(super) struct Registry<T>(Arc<Mutex<SlabMap<Path, Entry<T>>>>);

struct Entry<T> {
    value: Arc<T>,
    /// The number of [`Registered`] handles of the value.
    users: usize,
}

/// One use of a value in a [`Registry`].
pub(super) struct Registered<T> {
    registry: Registry<T>,
    path: Path,
    /// Outlives the entry, so that the value is never dropped under the registry's lock.
    value: Arc<T>,
}

impl<T> Registry<T> {
    /// Returns the value of `path`, which `create` makes if there is none. `create` runs under the
    /// registry's lock.
    pub(super) fn get_or_create(&self, path: &Path, create: impl FnOnce() -> T) -> Registered<T> {
        let mut entries = self.0.lock();
        let entry = entries
            .entry(path.clone())
            .or_insert_with(|| Entry { value: Arc::new(create()), users: 0 });
        entry.users += 1;
        let value = Arc::clone(&entry.value);
        Registered { registry: self.clone(), path: path.clone(), value }
    }

    /// Calls `read` with the value of `path`, if there is one.
    pub(super) fn with<R>(&self, path: &str, read: impl FnOnce(&T) -> R) -> Option<R> {
        let value = Arc::clone(&self.0.lock().get_by_str(path)?.value);
        Some(read(&value))
    }
}

impl<T> Clone for Registry<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Deref for Registered<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Drop for Registered<T> {
    fn drop(&mut self) {
        let mut entries = self.registry.0.lock();
        let entry = entries.get_mut(&self.path).expect("an entry stays while it has users");
        entry.users -= 1;
        if entry.users == 0 {
            entries.remove(&self.path);
        }
    }
}

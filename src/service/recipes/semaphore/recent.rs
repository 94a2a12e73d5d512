//! The semaphores that a service has lately used, which a remote client guesses to exist
//! (docs/design/recipes.md, "New names").

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;

use crate::base::path::Path;

/// The paths whose znodes probably exist, each with the time of its last use, oldest first.
#[derive(Default)]
pub(in crate::service) struct RecentSemaphores(Mutex<VecDeque<(Path, Duration)>>);

impl RecentSemaphores {
    pub(super) fn insert(&self, path: &Path, now: Duration) {
        let mut recent = self.0.lock();
        recent.retain(|(used, _)| used != path);
        if recent.len() == PATHS_MAX {
            recent.pop_front();
        }
        recent.push_back((path.clone(), now));
    }

    pub(super) fn remove(&self, path: &Path) {
        self.0.lock().retain(|(used, _)| used != path);
    }

    pub(super) fn contains(&self, path: &Path, now: Duration) -> bool {
        self.0.lock().iter().any(|(used, at)| used == path && now.saturating_sub(*at) < AGE_MAX)
    }
}

/// The most paths in the list. It is small, because each call searches the whole list.
const PATHS_MAX: usize = 64;
/// The time after which a semaphore has probably been deleted. It is half of the default grace
/// period, after which the cluster deletes an empty container, such as the znodes of an unused
/// semaphore.
const AGE_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_64_paths_are_remembered_for_30_s() {
        let paths = Vec::from_iter((0..65).map(|number| Path::new(&format!("/{number}")).unwrap()));
        let recent = RecentSemaphores::default();
        for path in &paths {
            // A path that is used repeatedly takes one entry.
            recent.insert(path, Duration::ZERO);
            recent.insert(path, Duration::ZERO);
        }
        assert!(!recent.contains(&paths[0], Duration::ZERO));
        for path in &paths[1..] {
            assert!(recent.contains(path, Duration::from_secs(29)), "{path}");
            assert!(!recent.contains(path, Duration::from_secs(30)), "{path}");
        }
    }
}

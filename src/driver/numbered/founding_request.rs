//! The file through which `quorate init` asks a running founder for a new cluster
//! (docs/design/storage.md, "Files").
//!
//! A request is removed before it is acted on, so it takes effect at most once.
//!
//! A member that has data removes the file too, and `quorate init` withdraws one that no member
//! takes. ZooKeeper's marker, an empty file of the same name, follows the same rules.

#![expect(clippy::disallowed_methods, reason = "the command writes to the real file system")]

use std::{fs, io, path::Path};

use crate::core::node::bootstrap_check::REQUEST_LIFETIME;

/// The name of the request in a data directory. It is that of ZooKeeper's marker file.
pub const FOUNDING_REQUEST: &str = "initialize";
/// The name of the file that answers `quorate init`. It has `true` if the request was taken.
pub const FOUNDING_ANSWER: &str = "initialize.result";

/// Removes the request in `dir`, if there is one. Unless it has expired, passes it to `found`,
/// which returns whether the member takes it.
///
/// # Errors
///
/// Fails if the request cannot be removed, in which case it has no effect, or cannot be answered.
pub fn take_founding_request(dir: &Path, found: impl FnOnce() -> bool) -> io::Result<()> {
    let file = dir.join(FOUNDING_REQUEST);
    let Ok(metadata) = fs::metadata(&file) else { return Ok(()) };
    fs::remove_file(&file)?;
    // The clock of a file server may be ahead.
    let age = metadata.modified()?.elapsed().unwrap_or_else(|ahead| ahead.duration());
    let is_taken = age <= REQUEST_LIFETIME && found();
    // Nobody waits for the answer to an empty file, which `touch` has made.
    if metadata.len() > 0 {
        fs::write(dir.join(FOUNDING_ANSWER), is_taken.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_request_counts_once_and_only_while_it_is_recent() {
        let dir = tempfile::tempdir().unwrap();
        let [request, answer] = [FOUNDING_REQUEST, FOUNDING_ANSWER].map(|it| dir.path().join(it));
        let is_passed_on = |takes| {
            let mut is_called = false;
            let found = || {
                is_called = true;
                takes
            };
            take_founding_request(dir.path(), found).unwrap();
            is_called
        };
        fs::write(&request, "").unwrap();
        assert!(is_passed_on(true) && !is_passed_on(true) && !answer.exists());
        for takes in [true, false] {
            fs::write(&request, "text").unwrap();
            assert!(is_passed_on(takes));
            assert_eq!(fs::read_to_string(&answer).unwrap(), takes.to_string());
        }
        let now = SystemTime::now();
        for time in [now - 2 * REQUEST_LIFETIME, now + 2 * REQUEST_LIFETIME] {
            fs::File::create(&request).unwrap().set_modified(time).unwrap();
            assert!(!is_passed_on(true) && !request.exists());
        }
    }
}

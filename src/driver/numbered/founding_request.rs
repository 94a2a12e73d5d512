//! The files through which an operator asks a running founder for a new cluster
//! (docs/design/identity.md, "The request").
//!
//! A request is removed before it is acted on, so it takes effect at most once. That of `quorate
//! init` takes effect only when the command has accepted the member's answer, as its last step.
//!
//! ZooKeeper's marker, an empty file with the name of the request, takes effect at once. So does
//! the request of a command of release 0.10.

#![expect(clippy::disallowed_methods, reason = "the command writes to the real file system")]

use std::{
    fs::{self, Metadata},
    io::{self, Write as _},
    mem,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::command_request::{COMMANDS_MAX, CommandRequest, TakenRequest, is_notice};
use crate::{core::node::bootstrap_check::REQUEST_LIFETIME, driver::Driver, sys::platform::file};

/// A member's side of the requests for a new cluster in one directory.
#[derive(Debug)]
pub struct FoundingRequests {
    dir: PathBuf,
    /// The requests that the member would take, and whose commands have yet to accept that answer.
    offered: Vec<Offer>,
}

/// The request of `quorate init`. Dropping it before [`answer`](Self::answer) has returned the
/// answer withdraws it.
#[derive(Debug)]
pub struct FoundingCommand {
    request: CommandRequest,
    /// The file in which a member of release 0.10 answers all commands.
    shared_answer: PathBuf,
}

#[derive(Debug)]
struct Offer {
    request: TakenRequest,
    made_at: SystemTime,
}

impl FoundingRequests {
    /// Watches the directory `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, offered: Vec::new() }
    }

    /// Passes the requests that are due to the member of `driver`. Call this regularly.
    ///
    /// # Errors
    ///
    /// Fails if a request cannot be removed, in which case it has no effect, or cannot be answered.
    pub fn pass_to(&mut self, driver: &Driver) -> io::Result<()> {
        self.poll(|lifetime| {
            driver.client().found(lifetime).wait_timeout(RESPONSE_TIMEOUT) == Some(Ok(true))
        })
    }

    /// Calls `found` with the remaining lifetime of each request that is due. It returns whether
    /// the member takes the request, and must have no effect if the lifetime is zero.
    pub(crate) fn poll(&mut self, mut found: impl FnMut(Duration) -> bool) -> io::Result<()> {
        // The offers are judged before new requests are read, and take effect afterwards. Of two
        // commands that run at once, the second would otherwise find the cluster of the first.
        let accepted = self.take_accepted();
        let result = self.answer_new(&mut found);
        for made_at in accepted {
            found(remaining_lifetime(made_at));
        }
        result
    }

    /// Returns the times of the requests whose commands have accepted the answer, and forgets those
    /// that have ended otherwise.
    fn take_accepted(&mut self) -> Vec<SystemTime> {
        let mut accepted = Vec::new();
        for offer in mem::take(&mut self.offered) {
            // This is read first, because a command that accepts ends right afterwards.
            let has_ended = offer.request.has_ended();
            let answer = offer.request.answer_file();
            if matches!(answer.try_exists(), Ok(false)) {
                accepted.push(offer.made_at);
            } else if has_ended || remaining_lifetime(offer.made_at).is_zero() {
                // A file that remains has no effect.
                let _ = file::remove(&answer);
            } else {
                self.offered.push(offer);
            }
        }
        accepted
    }

    fn answer_new(&mut self, found: &mut impl FnMut(Duration) -> bool) -> io::Result<()> {
        let path = self.dir.join(REQUEST);
        let Ok(metadata) = fs::metadata(&path) else { return Ok(()) };
        let is_notice = is_notice(&path);
        match file::remove(&path) {
            // A command that has just given up has removed its notice.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        }
        if !is_notice {
            return self.take_marker(&metadata, found);
        }

        for request in TakenRequest::take_all(&self.dir, REQUEST)? {
            let made_at = request.made_at()?;
            let has_room = self.offered.len() < COMMANDS_MAX;
            let is_taken =
                has_room && !remaining_lifetime(made_at).is_zero() && found(Duration::ZERO);
            // The command may run as another user.
            let mut answer = file::create(&request.answer_file())?;
            file::make_readable(&answer)?;
            answer.write_all(is_taken.to_string().as_bytes())?;
            if is_taken {
                self.offered.push(Offer { request, made_at });
            }
        }
        Ok(())
    }

    /// Passes on a request that no running command holds.
    fn take_marker(
        &self,
        metadata: &Metadata,
        found: &mut impl FnMut(Duration) -> bool,
    ) -> io::Result<()> {
        let lifetime = remaining_lifetime(metadata.modified()?);
        let is_taken = !lifetime.is_zero() && found(lifetime);
        // Nobody waits for the answer to an empty file, which `touch` has made.
        if metadata.len() > 0 {
            fs::write(self.dir.join(SHARED_ANSWER), is_taken.to_string())?;
        }
        Ok(())
    }
}

impl FoundingCommand {
    /// Asks the member in `dir` for a new cluster.
    ///
    /// # Errors
    ///
    /// Fails if the files of the request cannot be written.
    pub fn submit(dir: &Path) -> io::Result<Self> {
        let shared_answer = dir.join(SHARED_ANSWER);
        // The answer to an earlier request must not be taken for that to this one.
        match file::remove(&shared_answer) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self { request: CommandRequest::submit(dir, REQUEST, "quorate init")?, shared_answer })
    }

    /// Returns whether a member has seen the request.
    pub fn is_taken(&self) -> bool {
        self.request.is_taken()
    }

    /// Returns the member's answer once it has arrived. After `true`, the request no longer depends
    /// on this process.
    ///
    /// # Errors
    ///
    /// Fails if the answer cannot be accepted, in which case the request has no effect.
    pub fn answer(&self) -> io::Result<Option<bool>> {
        let own_answer = self.request.answer_file();
        if let Some(is_taken) = read_answer(&own_answer) {
            // The removal tells the member that this command has succeeded.
            file::remove(&own_answer)?;
            return Ok(Some(is_taken));
        }
        // A member that has removed the command's own file answers in a file of its own too. The
        // shared answer stays, because another command may wait for it.
        Ok(if self.request.has_own_file() { read_answer(&self.shared_answer) } else { None })
    }
}

/// Returns the time for which a request that was made at `made_at` still counts.
fn remaining_lifetime(made_at: SystemTime) -> Duration {
    // The clock of a file server may be ahead.
    let age = made_at.elapsed().unwrap_or_else(|ahead| ahead.duration());
    REQUEST_LIFETIME.saturating_sub(age)
}

/// Returns `None` if the file does not exist, or is still being written.
fn read_answer(path: &Path) -> Option<bool> {
    fs::read_to_string(path).ok()?.parse().ok()
}

/// The name of the request in a data directory. It is that of ZooKeeper's marker file.
const REQUEST: &str = "initialize";
/// The answer to a request that is not empty, and that no running command holds.
const SHARED_ANSWER: &str = "initialize.result";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn member() -> (TempDir, FoundingRequests) {
        let dir = tempfile::tempdir().unwrap();
        let requests = FoundingRequests::new(dir.path().to_owned());
        (dir, requests)
    }

    /// Returns the lifetimes of the requests that take effect in a member which `takes` them.
    fn poll(requests: &mut FoundingRequests, takes: bool) -> Vec<Duration> {
        let mut lifetimes = Vec::new();
        let found = |lifetime| {
            lifetimes.push(lifetime);
            takes
        };
        requests.poll(found).unwrap();
        lifetimes.retain(|lifetime| !lifetime.is_zero());
        lifetimes
    }

    fn is_empty(dir: &TempDir) -> bool {
        fs::read_dir(dir.path()).unwrap().next().is_none()
    }

    #[test]
    fn a_marker_counts_once_and_for_the_rest_of_its_lifetime() {
        let (dir, mut requests) = member();
        let touch = |time| {
            fs::File::create(dir.path().join(REQUEST)).unwrap().set_modified(time).unwrap();
        };
        let now = SystemTime::now();
        touch(now - REQUEST_LIFETIME / 2);
        let lifetimes = poll(&mut requests, true);
        assert!(matches!(lifetimes[..], [rest] if rest <= REQUEST_LIFETIME / 2), "{lifetimes:?}");
        assert!(poll(&mut requests, true).is_empty() && is_empty(&dir));

        for time in [now - 2 * REQUEST_LIFETIME, now + 2 * REQUEST_LIFETIME] {
            touch(time);
            assert!(poll(&mut requests, true).is_empty() && is_empty(&dir));
        }
    }

    #[test]
    fn a_request_takes_effect_once_its_command_has_accepted_the_answer() {
        for takes in [true, false] {
            let (dir, mut requests) = member();
            let command = FoundingCommand::submit(dir.path()).unwrap();
            assert_eq!(command.answer().unwrap(), None);
            assert!(poll(&mut requests, takes).is_empty() && poll(&mut requests, takes).is_empty());
            assert_eq!(command.answer().unwrap(), Some(takes));
            drop(command);
            assert_eq!(poll(&mut requests, takes).len(), usize::from(takes));
            assert!(poll(&mut requests, takes).is_empty() && is_empty(&dir));
        }
    }

    #[test]
    fn a_request_ends_with_its_command_also_after_the_member_has_taken_it() {
        let (dir, mut requests) = member();
        let command = FoundingCommand::submit(dir.path()).unwrap();
        poll(&mut requests, true);
        assert!(command.is_taken());
        drop(command);
        assert!(poll(&mut requests, true).is_empty() && is_empty(&dir));
        assert!(poll(&mut requests, true).is_empty());
    }

    #[test]
    fn a_second_command_is_answered_before_the_request_of_the_first_takes_effect() {
        let (dir, mut requests) = member();
        let first = FoundingCommand::submit(dir.path()).unwrap();
        poll(&mut requests, true);
        let second = FoundingCommand::submit(dir.path()).unwrap();
        assert_eq!(first.answer().unwrap(), Some(true));

        // This member bootstraps as soon as it has a request.
        let mut has_data = false;
        let found = |lifetime: Duration| {
            let is_taken = !has_data;
            has_data |= !lifetime.is_zero();
            is_taken
        };
        requests.poll(found).unwrap();
        assert!(has_data);
        assert_eq!(second.answer().unwrap(), Some(true));
    }

    #[test]
    fn a_command_of_release_0_10_is_answered() {
        let (dir, mut requests) = member();
        for takes in [true, false] {
            fs::write(dir.path().join(REQUEST), "quorate init\n").unwrap();
            assert_eq!(poll(&mut requests, takes).len(), 1);
            assert_eq!(read_answer(&dir.path().join(SHARED_ANSWER)), Some(takes));
        }
    }

    #[test]
    fn all_commands_get_the_one_answer_of_a_member_of_release_0_10() {
        let (dir, _) = member();
        fs::write(dir.path().join(SHARED_ANSWER), "false").unwrap();
        let commands = [(); 2].map(|()| FoundingCommand::submit(dir.path()).unwrap());
        assert_eq!(commands[0].answer().unwrap(), None);
        fs::remove_file(dir.path().join(REQUEST)).unwrap();
        fs::write(dir.path().join(SHARED_ANSWER), "true").unwrap();
        for command in commands {
            assert_eq!(command.answer().unwrap(), Some(true));
        }
    }
}

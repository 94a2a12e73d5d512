//! The `SESSION` file, with which a restarted instance closes the session of its predecessor, the
//! previous process in the same data directory (docs/design/instances.md, "Reclaiming a session").
//!
//! Invariant: the file is written only under its lock, and that lock is held for as long as
//! a job can run in the recorded session.
//!
//! The store's own file lock would prove nothing, because a member can stop while one of its jobs
//! still runs. The inode of a deleted file is not reused while a process has that file open. If the
//! lock is not the recorded one, or any step fails, the session expires as usual.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
    time::Duration,
};

use slog::{Logger, info, warn};

use crate::{
    base::id::{Secret, SessionId},
    client::{Client, SessionKey},
    service::Service,
    sys::{platform, task::guarded_logger},
};

/// Closes the session of a dead predecessor in the background, and records the sessions of
/// `service` for the next start. If that is not possible, sessions expire as usual.
pub(super) fn reclaim(dir: &Path, service: &Service, logger: &Logger) {
    let logger = guarded_logger(logger.clone());
    let opened = platform::system::boot_id().and_then(|boot_id| SessionFile::open(dir, &boot_id));
    let (file, predecessor) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            warn!(logger, "cannot reclaim sessions, so they expire after a crash"; "why" => %error);
            return;
        }
    };
    if let Some(key) = predecessor {
        service.client().spawn(close(service.client().clone(), key, logger.clone()));
    }

    // The closure owns the lock. The service drops the closure only after its last job has ended.
    service.on_session(move |key| {
        if let Err(error) = file.record(key) {
            warn!(logger, "cannot record the session, so it expires after a crash";
                "why" => %error);
        }
    });
}

/// Attaches the predecessor's session and closes it, with retries while the cluster is unavailable.
async fn close(client: Client, mut key: SessionKey, logger: Logger) {
    while !client.is_stopped() {
        // Each attachment needs a higher epoch than all earlier ones, and an attempt that has timed
        // out may have used its epoch.
        key.epoch = key.epoch.saturating_add(1);
        let closing = async { client.attach(key).await?.close().await };
        match closing.await {
            Ok(()) => {
                info!(logger, "closed the session of the previous process";
                    "session" => %key.session);
                return;
            }
            Err(error) if error.is_transient() && !error.is_session_lost() => {
                client.sleep(RETRY_DELAY).await;
            }
            // Usually the session has been closed or has expired.
            Err(_) => return,
        }
    }
}

/// The locked file.
#[derive(Debug)]
pub(super) struct SessionFile {
    file: File,
    _lock: platform::FileLock,
    /// The kernel's boot id, and the device and inode of the file. Together they identify the lock.
    lock_id: Vec<u8>,
}

impl SessionFile {
    /// Locks the file. Also returns the recorded session, if its owner held the same lock.
    pub(super) fn open(dir: &Path, boot_id: &[u8]) -> io::Result<(Self, Option<SessionKey>)> {
        let file = platform::file::open_private(&dir.join(NAME))?;
        let lock = platform::FileLock::acquire(&file).map_err(|error| {
            let message =
                format!("cannot lock {NAME}, which an earlier instance may hold: {error}");
            io::Error::new(error.kind(), message)
        })?;

        if boot_id.is_empty() {
            return Err(io::Error::other("the kernel's boot id is empty"));
        }
        let [device, inode] = platform::file::identity(&file)?;
        let lock_id = [boot_id, &device.to_le_bytes(), &inode.to_le_bytes()].concat();

        // A file with another lock id may be that of a process that still runs: the file may be
        // a copy, or its volume may have moved here from another machine.
        let mut contents = Vec::new();
        (&file).take(FILE_BYTES_MAX).read_to_end(&mut contents)?;
        let key = contents.strip_prefix(&lock_id[..]).and_then(decode);
        Ok((Self { file, _lock: lock, lock_id }, key))
    }

    /// Replaces the contents. They are not synced, because they are void after a reboot.
    pub(super) fn record(&self, key: SessionKey) -> io::Result<()> {
        let session = key.session.as_u64().to_le_bytes();
        let epoch = key.epoch.to_le_bytes();
        let contents = [&self.lock_id[..], &session, &epoch, &key.secret.to_bytes()].concat();
        platform::file::write_all_at(&self.file, &contents, 0)
    }
}

/// Decodes a key. It needs no checksum, because the cluster checks the secret.
fn decode(bytes: &[u8]) -> Option<SessionKey> {
    let (session, bytes) = bytes.split_first_chunk()?;
    let (epoch, bytes) = bytes.split_first_chunk()?;
    let session = SessionId::new(u64::from_le_bytes(*session))?;
    let secret = Secret::from_bytes(*bytes.first_chunk()?);
    Some(SessionKey::new(session, secret, u64::from_le_bytes(*epoch)))
}

const NAME: &str = "SESSION";
/// The limit on a read of the file. A real one has less than 100 bytes.
const FILE_BYTES_MAX: u64 = 1 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(100);

// Windows has neither the mode nor the identity of a file.
#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::{fs, os::unix::fs::MetadataExt as _};

    use tempfile::TempDir;
    use testkit::wait::{DEADLINE, NEVER};

    use super::*;
    use crate::member::Member;

    #[test]
    fn a_session_is_returned_only_under_the_lock_that_its_owner_held() {
        let (dir, copy) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        // The values of the key are arbitrary. `open` returns the file and the recorded key.
        let key = SessionKey::new(SessionId::new(7).unwrap(), Secret::from_bytes([9; 16]), 1);
        let open = |dir: &TempDir, boot_id| SessionFile::open(dir.path(), boot_id);
        let (file, recorded) = open(&dir, b"boot 1").unwrap();
        assert_eq!(recorded, None);
        file.record(key).unwrap();
        // The mask selects the permissions of the group and of others.
        assert_eq!(file.file.metadata().unwrap().mode() & 0o077, 0, "it contains a secret");

        assert_eq!(open(&dir, b"boot 1").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        fs::copy(dir.path().join(NAME), copy.path().join(NAME)).unwrap();
        assert_eq!(open(&copy, b"boot 1").unwrap().1, None, "a copy has its own lock");
        drop(file);
        assert_eq!(open(&dir, b"boot 2").unwrap().1, None, "the owner may run on another machine");
        assert_eq!(open(&dir, b"boot 1").unwrap().1, Some(key));
    }

    #[test]
    fn a_session_with_a_wrong_secret_is_given_up() {
        let member = Member::standalone().start().unwrap();
        let client = member.client();
        // `leave` detaches the session without closing it, and returns its key.
        let mut key = client.open_session(NEVER).wait().unwrap().leave();
        key.secret = Secret::from_bytes([9; 16]);
        let closing = close(client.clone(), key, Logger::root(slog::Discard, slog::o!()));
        // `Some` shows that `close` has returned, instead of retrying until the deadline.
        assert_eq!(client.block_on_timeout(Some(DEADLINE), closing), Some(()));
    }
}

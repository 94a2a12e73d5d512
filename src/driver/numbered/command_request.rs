//! Requests that a command makes through files in a member's data directory, and that end with the
//! command (docs/design/storage.md, "Requests of commands").
//!
//! Each command locks a file of its own. The system releases that lock however the command ends,
//! which the member can see also after it has removed the file.

use std::{
    fs::{self, DirEntry, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::sys::{platform::file, random};

/// The command's side of a request. Dropping it ends the request.
#[derive(Debug)]
pub struct CommandRequest {
    dir: PathBuf,
    name: &'static str,
    /// The command's own file, which it holds through `file`.
    path: PathBuf,
    file: File,
}

/// The member's side of a request.
#[derive(Debug)]
pub(crate) struct TakenRequest {
    /// The former path of `file`.
    path: PathBuf,
    file: File,
}

impl CommandRequest {
    /// Makes the request `name` with the arguments `text` to the member in `dir`.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be written or locked. There is then no request.
    pub fn submit(dir: &Path, name: &'static str, text: &str) -> io::Result<Self> {
        let id = u64::from_le_bytes(random::bytes().map_err(io::Error::other)?);
        let path = dir.join(format!("{name}.{id:016x}{SUFFIX}"));
        // Both files get their names only when they are complete. The member would take a file that
        // is not held yet for that of a command that has ended.
        let staged = path.with_extension("new");
        let file = publish(&staged, &path, text, file::hold)?;
        let request = Self { dir: dir.to_owned(), name, path, file };
        let notice = format!("{text}\n{COMMAND_MARK}\n");
        publish(&staged, &dir.join(name), &notice, file::make_readable)?;
        Ok(request)
    }

    /// Returns whether a member has seen the request.
    pub fn is_taken(&self) -> bool {
        // A member of release 0.10 takes the notice for the request, and removes only that.
        !self.has_own_file() || !self.dir.join(self.name).exists()
    }

    pub(super) fn has_own_file(&self) -> bool {
        self.path.exists()
    }

    pub(super) fn answer_file(&self) -> PathBuf {
        answer_file(&self.path)
    }

    /// Removes the notice, unless another command waits for it to be seen.
    fn remove_notice(&self) -> io::Result<()> {
        let notice = self.dir.join(self.name);
        let mut others = request_files(&self.dir, self.name)?;
        let is_needed = others.any(|path| open(&path).is_ok_and(|file| file::is_held(&file)));
        if is_notice(&notice) && !is_needed { file::remove(&notice) } else { Ok(()) }
    }
}

impl Drop for CommandRequest {
    fn drop(&mut self) {
        // Errors are ignored, because the request ends when the file is closed. Only a member of
        // release 0.10 would act on a notice that is left behind.
        let _ = file::unlock(&self.file);
        // A member that has removed the file removes the notice too.
        if file::remove(&self.path).is_ok() {
            let _ = self.remove_notice();
        }
    }
}

impl TakenRequest {
    /// Removes the files of all requests `name` in `dir`, and returns those whose commands run. The
    /// caller removes the notice first, so that it misses no request that is made meanwhile.
    pub(crate) fn take_all(dir: &Path, name: &str) -> io::Result<Vec<Self>> {
        let mut requests = Vec::new();
        for path in request_files(dir, name)? {
            let opened = open(&path).and_then(|file| file::remove(&path).map(|()| file));
            match opened {
                Ok(file) if file::is_held(&file) => requests.push(Self { path, file }),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                // The command has ended, with or without removing its file.
                Ok(_) | Err(_) => {}
            }
            if requests.len() == COMMANDS_MAX {
                break;
            }
        }
        Ok(requests)
    }

    /// Reads the arguments of the request. This works only once.
    #[cfg(any(test, feature = "tcp"))]
    pub(crate) fn read_text(&self) -> io::Result<String> {
        read_text(&self.file)
    }

    pub(crate) fn has_ended(&self) -> bool {
        !file::is_held(&self.file)
    }

    pub(super) fn made_at(&self) -> io::Result<SystemTime> {
        self.file.metadata()?.modified()
    }

    pub(super) fn answer_file(&self) -> PathBuf {
        answer_file(&self.path)
    }
}

/// Returns whether the file at `path` only announces the requests of commands.
pub(super) fn is_notice(path: &Path) -> bool {
    // Opening a named pipe would block.
    let is_marked = |text: String| text.split_whitespace().any(|word| word == COMMAND_MARK);
    path.is_file() && open(path).and_then(|file| read_text(&file)).is_ok_and(is_marked)
}

/// Writes `text` to `staged`, calls `prepare` on that file, and renames it to `path`.
fn publish(
    staged: &Path,
    path: &Path,
    text: &str,
    prepare: fn(&File) -> io::Result<()>,
) -> io::Result<File> {
    let mut file = file::create(staged)?;
    let published = file
        .write_all(text.as_bytes())
        .and_then(|()| prepare(&file))
        .and_then(|()| file::rename(staged, path));
    if published.is_err() {
        // The first error is the one to report.
        let _ = file::remove(staged);
    }
    published.map(|()| file)
}

fn request_files(dir: &Path, name: &str) -> io::Result<impl Iterator<Item = PathBuf> + use<>> {
    let prefix = format!("{name}.");
    let is_request = move |entry: &DirEntry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
        is_file && name.starts_with(&prefix) && name.ends_with(SUFFIX)
    };
    Ok(fs::read_dir(dir)?.map_while(Result::ok).filter(is_request).map(|entry| entry.path()))
}

fn open(path: &Path) -> io::Result<File> {
    file::open(File::options().read(true), path)
}

fn read_text(file: &File) -> io::Result<String> {
    let mut text = String::new();
    file.take(TEXT_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}

fn answer_file(request: &Path) -> PathBuf {
    request.with_extension("result")
}

/// The word that makes the file with the name of a request a notice. A member of release 0.10 reads
/// it as a further argument, which has no effect, and repeats it in the reports of a rescue.
pub const COMMAND_MARK: &str = "by-command";
/// The number of commands whose requests a member takes at a time. Each costs an open file.
pub(crate) const COMMANDS_MAX: usize = 64;
const SUFFIX: &str = ".request";
const TEXT_BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a request is a file")]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_member_takes_each_request_once_and_sees_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] =
            ["a", "b"].map(|text| CommandRequest::submit(dir.path(), "ASK", text).unwrap());
        assert!(is_notice(&dir.path().join("ASK")) && !first.is_taken());
        // A command that is killed leaves a file that is not held.
        fs::write(dir.path().join("ASK.0.request"), "c").unwrap();

        let mut taken = TakenRequest::take_all(dir.path(), "ASK").unwrap();
        taken.sort_by_cached_key(|request| request.read_text().unwrap());
        assert!(first.is_taken() && second.is_taken());
        assert_eq!(names(dir.path()), ["ASK"]);
        drop(first);
        assert_eq!(Vec::from_iter(taken.iter().map(TakenRequest::has_ended)), [true, false]);
    }

    #[test]
    fn a_command_that_gives_up_leaves_a_request_that_was_written_by_hand() {
        let dir = tempfile::tempdir().unwrap();
        let command = CommandRequest::submit(dir.path(), "ASK", "a").unwrap();
        fs::write(dir.path().join("ASK"), "").unwrap();
        drop(command);
        assert_eq!(names(dir.path()), ["ASK"]);
    }

    #[test]
    fn the_last_command_that_gives_up_removes_the_notice() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] =
            ["a", "b"].map(|text| CommandRequest::submit(dir.path(), "ASK", text).unwrap());
        drop(first);
        assert!(!second.is_taken());
        drop(second);
        assert_eq!(names(dir.path()), [""; 0]);
    }
}

//! Progress reports on standard output.

use std::{
    fmt,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use crate::console;

/// Prints a line. A closed pipe does not interrupt the import.
pub(super) fn say(line: fmt::Arguments<'_>) {
    console::announce(console::line(&line.to_string()) + "\n");
}

/// A file that reports how much of it has been read, if reading takes long.
pub(super) struct ReportingFile {
    file: File,
    path: PathBuf,
    length: u64,
    /// The number of bytes that have been read.
    read: u64,
    reported_at: Instant,
}

impl ReportingFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Ok(Self { file, path: path.to_owned(), length, read: 0, reported_at: Instant::now() })
    }
}

impl Read for ReportingFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.read += count as u64;
        if self.reported_at.elapsed() > REPORT_INTERVAL {
            self.reported_at = Instant::now();
            let percent = self.read * 100 / self.length.max(1);
            say(format_args!("read {percent}% of {}", self.path.display()));
        }
        Ok(count)
    }
}

pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

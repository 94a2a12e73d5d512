//! Reads files and standard input up to a limit, so that a wrong path cannot exhaust the memory.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

/// Reads a file of options.
pub(crate) fn read_small(file: &Path) -> io::Result<Vec<u8>> {
    read(File::open(file)?, SMALL_FILE_BYTES_MAX)
}

/// Reads all of `source`, or fails with `FileTooLarge` as soon as it exceeds `bytes_max`.
pub(crate) fn read(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // One further byte tells a source that is too large from one of exactly the limit.
    if source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        let message = format!("it exceeds the limit of {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Far more than any `zoo.cfg` needs.
const SMALL_FILE_BYTES_MAX: usize = 1 << 20;

//! Reads files of credentials, which are small unless the path is wrong.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// Reads a whole file, or fails as soon as it exceeds [`BYTES_MAX`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    #[expect(clippy::disallowed_methods, reason = "credentials are not read on the event loop")]
    let file = File::open(path)?;
    let mut bytes = Vec::new();
    // One byte more than the limit tells a file that is too large from one that just fits.
    if file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > BYTES_MAX {
        let message = format!("it exceeds the limit of {BYTES_MAX} bytes; check the path");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Many times the size of a system's bundle of CA certificates.
const BYTES_MAX: usize = 16 << 20;

//! Reads files of credentials, which are small unless the path is wrong.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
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

/// Returns `path` for an error, unless it looks like the content that its file should have. A
/// manifest that fills a variable from a secret, instead of mounting it, makes that mistake.
pub(crate) fn path_to_show(path: &Path) -> PathBuf {
    let text = path.to_string_lossy();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // Hexadecimal and Base64 texts of at least 128 bits.
    let is_random = |text: &str| {
        text.len() >= 22
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
            && text.bytes().any(|byte| byte.is_ascii_digit())
    };
    if text.contains("-----BEGIN") || (is_random(&text) && !path.has_root()) || is_random(&name) {
        return "(not shown, because it looks like a secret, and not like the path of one)".into();
    }
    path.to_owned()
}

/// Many times the size of a system's bundle of CA certificates.
const BYTES_MAX: usize = 16 << 20;

//! Secrets and their files, and the challenge with which a responder asks for a proof of one.

use std::{fmt, io, path::Path};

use bytes::BufMut as _;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use super::{
    TcpError,
    hello::{STREAM_VERSION, write_checksum},
};
use crate::sys::small_file::path_to_show;

/// A shared secret that authenticates and encrypts the connections of a cluster's members, or of
/// its remote clients.
#[doc(alias = "password")]
#[doc(alias = "psk")]
#[derive(Clone)]
pub struct ClusterSecret(Vec<u8>);

impl ClusterSecret {
    /// Creates a secret from at least 16 bytes.
    ///
    /// Generate it [randomly](crate::manual::securing#a-secret). An attacker who records a
    /// handshake or impersonates a member can run an offline dictionary attack.
    ///
    /// # Errors
    ///
    /// Returns [`TcpError::ShortSecret`] if the secret is shorter than 16 bytes.
    pub fn new(secret: impl AsRef<[u8]>) -> Result<Self, TcpError> {
        match secret.as_ref() {
            secret if secret.len() < SECRET_BYTES_MIN => {
                Err(TcpError::ShortSecret { actual: secret.len(), min: SECRET_BYTES_MIN })
            }
            secret => Ok(Self(secret.to_vec())),
        }
    }

    /// Reads a secret from a file, ignoring trailing whitespace.
    ///
    /// # Errors
    ///
    /// Returns [`TcpError::SecretFile`] if the file cannot be read or exceeds 16 MiB. Also fails
    /// like [`new`](Self::new).
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TcpError> {
        Self::new(read_file(path.as_ref())?.trim_ascii_end())
    }

    /// Describes what an editor or a shell has probably added. It stays a part of the secret,
    /// because the other copies of the file may have it too.
    pub(crate) fn stray_bytes(&self) -> Option<&'static str> {
        match self.0[..] {
            [0xef, 0xbb, 0xbf, ..] => Some("starts with a byte order mark"),
            [0xff, 0xfe, _, 0, ..] | [0xfe, 0xff, 0, ..] => Some("is in UTF-16"),
            [b'"', .., b'"'] | [b'\'', .., b'\''] => Some("is in quotes"),
            [b' ' | b'\t' | b'\r' | b'\n', ..] => Some("starts with white space"),
            _ => None,
        }
    }

    /// Compares two secrets of the local configuration. This does not run in constant time.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    /// Derives the pre-shared key of Noise, which must have exactly 32 bytes.
    pub(super) fn key(&self) -> [u8; 32] {
        let mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes a key of any length");
        mac.chain_update(b"quorate encrypts").finalize().into_bytes().into()
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

/// Reads a password from a file, without its line ending. Any other whitespace is part of it.
///
/// # Errors
///
/// Returns [`TcpError::SecretFile`] if the file cannot be read, exceeds 16 MiB or is not UTF-8.
pub fn read_password(path: impl AsRef<Path>) -> Result<String, TcpError> {
    let path = path.as_ref();
    // A password that was given in place of its file can look like any path.
    let bytes = read_file(path).map_err(|error| match error {
        TcpError::SecretFile { source, .. } if !path.exists() => {
            TcpError::SecretFile { path: "with the password (name not shown)".into(), source }
        }
        error => error,
    })?;
    let text = String::from_utf8(bytes).map_err(|_| {
        let source = io::Error::new(io::ErrorKind::InvalidData, "it must be saved as UTF-8 text");
        TcpError::SecretFile { path: path_to_show(path), source }
    })?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads a file with any kind of secret. A byte order mark stays, because it is part of the secret
/// that the other copies of the file have.
fn read_file(path: &Path) -> Result<Vec<u8>, TcpError> {
    crate::sys::small_file::read(path)
        .map_err(|source| TcpError::SecretFile { path: path_to_show(path), source })
}

/// Generates a challenge with a fresh nonce.
pub(super) fn challenge() -> io::Result<[u8; CHALLENGE_BYTES]> {
    let nonce = crate::sys::random::bytes::<32>().map_err(io::Error::other)?;
    let mut challenge = [0; CHALLENGE_BYTES];
    let mut out = &mut challenge[..];
    out.put_slice(CHALLENGE_MAGIC);
    out.put_u16_le(STREAM_VERSION);
    out.put_u16_le(0);
    out.put_slice(&nonce);
    write_checksum(&mut challenge);
    Ok(challenge)
}

/// The minimum length of a secret, which gives a random one 128 bits.
pub(super) const SECRET_BYTES_MIN: usize = 16;
pub(super) const CHALLENGE_BYTES: usize = 44;
pub(super) const CHALLENGE_MAGIC: &[u8; 4] = b"QRTN";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_in_place_of_its_file_is_not_shown() {
        let error = |path| format!("{:?}", ClusterSecret::from_file(path).unwrap_err());
        for secret in ["0123456789abcdef0123456789abcdef", "0123456789/bcdef01234+6789abc/ef="] {
            assert!(!error(secret).contains("0123"), "{}", error(secret));
        }
        for path in ["/missing/volumes2/orders/secret", "missing-secret-0123456789abcdef.txt"] {
            assert!(error(path).contains(path), "{}", error(path));
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a secret is in a file")]
    fn each_kind_of_secret_keeps_its_meaning() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("secret");
        std::fs::write(&file, "\u{feff} 0123456789abcdef \r\n").unwrap();
        let secret = ClusterSecret::from_file(&file).unwrap();
        assert!(secret.is_same(&ClusterSecret::new("\u{feff} 0123456789abcdef").unwrap()));
        assert_eq!(read_password(&file).unwrap(), "\u{feff} 0123456789abcdef ");

        std::fs::write(&file, b"caf\xe9").unwrap();
        assert!(read_password(&file).unwrap_err().to_string().contains("UTF-8"));
        assert!(!format!("{:?}", read_password("hunter2").unwrap_err()).contains("hunter2"));
    }

    #[test]
    fn a_challenge_has_the_documented_head_and_a_fresh_nonce() {
        let [first, second] = [(); 2].map(|()| challenge().unwrap());
        assert_eq!(first[..8], *b"QRTN\x01\0\0\0");
        assert_ne!(first[8..40], second[8..40]);
    }

    #[test]
    fn a_short_secret_is_refused_and_none_is_shown() {
        let refused = ClusterSecret::new("0123456789abcde");
        assert!(matches!(refused, Err(TcpError::ShortSecret { actual: 15, min: 16 })));
        let secret = ClusterSecret::new("0123456789abcdef").expect("long enough");
        assert!(!format!("{secret:?}").contains("0123"));
    }
}

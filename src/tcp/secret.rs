//! The shared secret, and the challenge with which a responder asks for a proof of it.

use std::{fmt, io};

use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;

use super::{
    TcpError,
    hello::{STREAM_VERSION, write_checksum},
};
use crate::small_file::path_to_show;

/// A shared secret that authenticates and encrypts the connections of a cluster's members, or of
/// its remote clients.
#[doc(alias = "password")]
#[doc(alias = "psk")]
#[derive(Clone)]
pub struct ClusterSecret(Vec<u8>);

impl ClusterSecret {
    /// Creates a secret from at least 16 bytes.
    ///
    /// Generate it randomly (`openssl rand -hex 32`). An attacker who records a handshake or
    /// impersonates a member can run an offline dictionary attack.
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
    pub fn from_file(path: impl AsRef<std::path::Path>) -> Result<Self, TcpError> {
        let path = path.as_ref();
        let text = crate::small_file::read(path)
            .map_err(|source| TcpError::SecretFile { path: path_to_show(path), source })?;
        Self::new(text.trim_ascii_end())
    }

    /// Compares two secrets of the local configuration. This does not run in constant time.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    /// Returns the HMAC of the concatenation of `parts`, keyed with this secret.
    pub(super) fn hmac(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mac = Hmac::new_from_slice(&self.0).expect("HMAC takes a key of any length");
        parts.iter().fold(mac, Mac::chain_update)
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

/// Generates a challenge with a fresh nonce. `magic` names the kind of proof that it asks for.
pub(super) fn challenge(magic: &[u8; 4]) -> io::Result<[u8; CHALLENGE_BYTES]> {
    let mut challenge = [0; CHALLENGE_BYTES];
    challenge[..HEAD_BYTES].copy_from_slice(&new_head(magic)?);
    write_checksum(&mut challenge);
    Ok(challenge)
}

/// Returns the magic, the version and a fresh nonce.
pub(super) fn new_head(magic: &[u8; 4]) -> io::Result<[u8; HEAD_BYTES]> {
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(magic);
    head[4..6].copy_from_slice(&STREAM_VERSION.to_le_bytes());
    // Two zero bytes precede the nonce.
    let nonce = crate::random::bytes::<{ HEAD_BYTES - 8 }>().map_err(io::Error::other)?;
    head[8..].copy_from_slice(&nonce);
    Ok(head)
}

/// The minimum length of a secret, which gives a random one 128 bits.
pub(super) const SECRET_BYTES_MIN: usize = 16;
/// The last 4 bytes of a challenge are the checksum.
pub(super) const CHALLENGE_BYTES: usize = HEAD_BYTES + 4;
/// The size of the start of a challenge: the magic, the version, two zeros and the nonce.
pub(super) const HEAD_BYTES: usize = 40;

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
    fn a_short_secret_is_refused_and_none_is_shown() {
        let refused = ClusterSecret::new("0123456789abcde");
        assert!(matches!(refused, Err(TcpError::ShortSecret { actual: 15, min: 16 })));
        let secret = ClusterSecret::new("0123456789abcdef").expect("long enough");
        assert!(!format!("{secret:?}").contains("0123"));
    }
}

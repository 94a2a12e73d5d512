//! Mutual authentication with a shared secret, which is never transmitted (docs/design/frames.md,
//! "Authentication with a secret").
//!
//! This module encodes the messages and computes the HMACs. It performs no socket I/O.

use std::{fmt, io};

use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;

use super::{
    TcpError,
    hello::{
        HELLO_BYTES, STREAM_VERSION, TcpRefusal, WELCOME_BYTES, verified_body, write_checksum,
    },
};

/// A shared secret that authenticates the members of a cluster, or its remote clients.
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
            .map_err(|source| TcpError::SecretFile { path: path.to_owned(), source })?;
        Self::new(text.trim_ascii_end())
    }

    /// Compares two secrets of the local configuration. This does not run in constant time.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    /// Returns the HMAC of the concatenation of `parts`, keyed with this secret. HMAC takes a key
    /// of any length, so the result is never `None`.
    fn hmac(&self, parts: &[&[u8]]) -> Option<Hmac<Sha256>> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).ok()?;
        for part in parts {
            mac.update(part);
        }
        Some(mac)
    }

    /// Returns the proof that answers `challenge`. It covers `hello` too, so that it is valid for
    /// no other sender or receiver.
    pub(super) fn prove(
        &self,
        hello: &[u8; HELLO_BYTES],
        challenge: &[u8; CHALLENGE_BYTES],
    ) -> io::Result<[u8; PROOF_BYTES]> {
        let mut proof = [0; PROOF_BYTES];
        let head = new_head(PROOF_MAGIC)?;
        proof[..HEAD_BYTES].copy_from_slice(&head);
        let mac = self.hmac(&[b"quorate dials", hello, challenge, &head]);
        let mac = mac.ok_or(io::ErrorKind::InvalidInput)?.finalize().into_bytes();
        proof[HEAD_BYTES..HEAD_BYTES + HMAC_BYTES].copy_from_slice(&mac);
        write_checksum(&mut proof);
        Ok(proof)
    }

    /// Verifies that `proof` answers `challenge` with this secret.
    pub(super) fn check(
        &self,
        hello: &[u8; HELLO_BYTES],
        challenge: &[u8; CHALLENGE_BYTES],
        proof: &[u8; PROOF_BYTES],
    ) -> Result<(), TcpRefusal> {
        // This checks the proof's magic number, version and checksum.
        verified_body(proof, PROOF_MAGIC)?;
        let head = &proof[..HEAD_BYTES];
        let mac = &proof[HEAD_BYTES..HEAD_BYTES + HMAC_BYTES];
        let expected = self.hmac(&[b"quorate dials", hello, challenge, head]);
        let is_right = expected.is_some_and(|expected| expected.verify_slice(mac).is_ok());
        if is_right { Ok(()) } else { Err(TcpRefusal::Unproven) }
    }

    /// Returns the HMAC that follows a welcome.
    pub(super) fn sign_welcome(
        &self,
        transcript: &Transcript,
        welcome: &[u8; WELCOME_BYTES],
    ) -> Vec<u8> {
        let mac = self.hmac(&transcript.with(welcome));
        mac.map(|mac| mac.finalize().into_bytes().to_vec()).unwrap_or_default()
    }

    /// Verifies the HMAC that follows a welcome.
    pub(super) fn verify_welcome(
        &self,
        transcript: &Transcript,
        welcome: &[u8],
        mac: &[u8],
    ) -> bool {
        self.hmac(&transcript.with(welcome))
            .is_some_and(|expected| expected.verify_slice(mac).is_ok())
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

/// The handshake messages that precede the welcome.
#[derive(Clone, Debug)]
pub(super) struct Transcript {
    pub(super) hello: [u8; HELLO_BYTES],
    pub(super) challenge: [u8; CHALLENGE_BYTES],
    pub(super) proof: [u8; PROOF_BYTES],
}

impl Transcript {
    /// Returns the inputs of the HMAC that follows `welcome`.
    fn with<'a>(&'a self, welcome: &'a [u8]) -> [&'a [u8]; 5] {
        [b"quorate answers", &self.hello, &self.challenge, &self.proof, welcome]
    }
}

/// Generates a challenge with a fresh nonce.
pub(super) fn challenge() -> io::Result<[u8; CHALLENGE_BYTES]> {
    let mut challenge = [0; CHALLENGE_BYTES];
    challenge[..HEAD_BYTES].copy_from_slice(&new_head(CHALLENGE_MAGIC)?);
    write_checksum(&mut challenge);
    Ok(challenge)
}

/// Returns the magic, the version and a fresh nonce.
fn new_head(magic: &[u8; 4]) -> io::Result<[u8; HEAD_BYTES]> {
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(magic);
    head[4..6].copy_from_slice(&STREAM_VERSION.to_le_bytes());
    // Two zero bytes precede the nonce.
    let nonce = crate::random::bytes::<{ HEAD_BYTES - 8 }>().map_err(io::Error::other)?;
    head[8..].copy_from_slice(&nonce);
    Ok(head)
}

/// Decodes arbitrary bytes as handshake messages, for fuzzing.
#[cfg(all(any(test, fuzzing, feature = "sim"), feature = "tls"))]
pub(crate) fn read_handshake(data: &[u8]) {
    use super::hello::{Hello, Welcome};

    let _ = data.first_chunk().map(Welcome::decode);
    let Some((hello, rest)) = data.split_first_chunk() else { return };
    let _ = Hello::decode(hello);
    // The fuzzer does not know this secret, so it cannot produce a valid proof.
    let secret = ClusterSecret(vec![7; SECRET_BYTES_MIN]);
    if let Some((challenge, rest)) = rest.split_first_chunk() {
        let proof = rest.first_chunk().map(|proof| secret.check(hello, challenge, proof));
        assert!(!matches!(proof, Some(Ok(()))), "a proof without the secret was accepted");
    }
}

/// Returns a fuzzing seed: a handshake whose proof uses a different secret.
#[cfg(all(any(test, fuzzing, feature = "sim"), feature = "tls"))]
pub(crate) fn handshake_seeds() -> Option<Vec<u8>> {
    let secret = ClusterSecret(vec![8; SECRET_BYTES_MIN]);
    let hello = [7; HELLO_BYTES];
    let challenge = challenge().ok()?;
    let proof = secret.prove(&hello, &challenge).ok()?;
    Some([&hello[..], &challenge, &proof].concat())
}

/// The minimum length of a secret, which gives a random one 128 bits.
pub(super) const SECRET_BYTES_MIN: usize = 16;
pub(super) const CHALLENGE_MAGIC: &[u8; 4] = b"QRTC";
const PROOF_MAGIC: &[u8; 4] = b"QRTP";
// The last 4 bytes of a challenge and of a proof are the checksum.
pub(super) const CHALLENGE_BYTES: usize = HEAD_BYTES + 4;
pub(super) const PROOF_BYTES: usize = HEAD_BYTES + HMAC_BYTES + 4;
pub(super) const HMAC_BYTES: usize = 32;
/// The size of the start of a challenge or a proof: the magic, the version, two zeros and the
/// nonce.
const HEAD_BYTES: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(text: &str) -> ClusterSecret {
        ClusterSecret::new(text).expect("long enough")
    }

    #[test]
    fn only_who_knows_the_secret_proves_it_and_each_proof_counts_once() {
        let (ours, other) = (secret("0123456789abcdef"), secret("0123456789abcdeg"));
        // The HMACs treat the hello and the welcome as opaque, so any bytes will do.
        let hello = [7; HELLO_BYTES];
        let (first, second) = (challenge().expect("random"), challenge().expect("random"));
        let proof = ours.prove(&hello, &first).expect("random");
        assert_eq!(ours.check(&hello, &first, &proof), Ok(()));
        // Another secret, challenge or hello invalidates the proof, and so does any changed bit.
        assert_eq!(other.check(&hello, &first, &proof), Err(TcpRefusal::Unproven));
        assert_eq!(ours.check(&hello, &second, &proof), Err(TcpRefusal::Unproven));
        assert_eq!(ours.check(&[8; HELLO_BYTES], &first, &proof), Err(TcpRefusal::Unproven));
        for byte in 0..PROOF_BYTES {
            let mut bad = proof;
            bad[byte] ^= 1;
            assert!(ours.check(&hello, &first, &bad).is_err(), "byte {byte}");
        }
        let transcript = Transcript { hello, challenge: first, proof };
        let welcome = [3; WELCOME_BYTES];
        let mac = ours.sign_welcome(&transcript, &welcome);
        assert!(
            ours.verify_welcome(&transcript, &welcome, &mac)
                && !other.verify_welcome(&transcript, &welcome, &mac)
        );
        assert!(!ours.verify_welcome(&transcript, &[4; WELCOME_BYTES], &mac));
        // The initiator's HMAC must not be valid as the responder's.
        assert!(!ours.verify_welcome(
            &transcript,
            &welcome,
            &proof[HEAD_BYTES..HEAD_BYTES + HMAC_BYTES]
        ));
    }

    #[test]
    fn a_short_secret_is_refused_and_none_is_shown() {
        let refused = ClusterSecret::new("0123456789abcde");
        assert!(matches!(refused, Err(TcpError::ShortSecret { actual: 15, min: 16 })));
        assert!(!format!("{:?}", secret("0123456789abcdef")).contains("0123"));
    }
}

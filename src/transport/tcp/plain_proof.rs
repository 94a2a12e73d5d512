//! The proof of a secret between this release and 0.9, which encrypts nothing
//! (docs/design/frames.md, "Peers of 0.9").
//!
//! This module encodes the messages and computes the HMACs. It performs no socket I/O.

use std::io;

use hmac::Mac as _;

use super::{
    hello::{HELLO_BYTES, TcpRefusal, WELCOME_BYTES, verified_body, write_checksum},
    secret::{CHALLENGE_BYTES, ClusterSecret, HEAD_BYTES, new_head},
};

impl ClusterSecret {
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
        let mac = mac.finalize().into_bytes();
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
        let is_right = expected.verify_slice(mac).is_ok();
        if is_right { Ok(()) } else { Err(TcpRefusal::Unproven) }
    }

    /// Returns the HMAC that follows a welcome.
    pub(super) fn sign_welcome(
        &self,
        transcript: &Transcript,
        welcome: &[u8; WELCOME_BYTES],
    ) -> Vec<u8> {
        self.hmac(&transcript.with(welcome)).finalize().into_bytes().to_vec()
    }

    /// Verifies the HMAC that follows a welcome.
    pub(super) fn verify_welcome(
        &self,
        transcript: &Transcript,
        welcome: &[u8],
        mac: &[u8],
    ) -> bool {
        self.hmac(&transcript.with(welcome)).verify_slice(mac).is_ok()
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

/// The magic of a challenge that asks for this proof.
pub(super) const CHALLENGE_MAGIC: &[u8; 4] = b"QRTC";
const PROOF_MAGIC: &[u8; 4] = b"QRTP";
/// The last 4 bytes of a proof are the checksum.
pub(super) const PROOF_BYTES: usize = HEAD_BYTES + HMAC_BYTES + 4;
pub(super) const HMAC_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::tcp::secret::challenge;

    fn secret(text: &str) -> ClusterSecret {
        ClusterSecret::new(text).expect("long enough")
    }

    #[test]
    fn only_who_knows_the_secret_proves_it_and_each_proof_counts_once() {
        let (ours, other) = (secret("0123456789abcdef"), secret("0123456789abcdeg"));
        // The HMACs treat the hello and the welcome as opaque, so any bytes will do.
        let hello = [7; HELLO_BYTES];
        let (first, second) =
            (challenge(CHALLENGE_MAGIC).unwrap(), challenge(CHALLENGE_MAGIC).unwrap());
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
}

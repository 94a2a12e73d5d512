//! The Noise handshake, in which both ends prove a secret and agree on the keys of a connection
//! (docs/design/frames.md, "Encryption with a secret").
//!
//! This module performs no socket I/O.

use std::io;

use snow::HandshakeState;

use super::{
    hello::{HELLO_BYTES, WELCOME_BYTES},
    secret::{CHALLENGE_BYTES, ClusterSecret},
};
use crate::sys::net::{Sealed, TAG_BYTES};

/// The messages that precede the handshake, and that it authenticates too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prologue {
    pub(super) hello: [u8; HELLO_BYTES],
    pub(super) challenge: [u8; CHALLENGE_BYTES],
}

/// An initiator that has sent its offer, and waits for the answer.
#[derive(Debug)]
pub(super) struct Offered(HandshakeState);

impl Prologue {
    /// Returns the initiator's message, and the state with which to read the answer.
    pub(super) fn offer(&self, secret: &ClusterSecret) -> io::Result<([u8; OFFER_BYTES], Offered)> {
        let mut handshake = self.begin(secret, |builder| builder.build_initiator())?;
        let mut offer = [0; OFFER_BYTES];
        handshake.write_message(&[], &mut offer).map_err(io::Error::other)?;
        Ok((offer, Offered(handshake)))
    }

    /// Returns the responder's message, which confirms `welcome`, and the responder's keys. Returns
    /// `None` if `offer` does not prove `secret` for this prologue.
    pub(super) fn answer(
        &self,
        secret: &ClusterSecret,
        offer: &[u8; OFFER_BYTES],
        welcome: &[u8; WELCOME_BYTES],
    ) -> io::Result<Option<([u8; ANSWER_BYTES], Sealed)>> {
        let mut handshake = self.begin(secret, |builder| builder.build_responder())?;
        if handshake.read_message(offer, &mut []).is_err() {
            return Ok(None);
        }
        let mut answer = [0; ANSWER_BYTES];
        handshake.write_message(welcome, &mut answer).map_err(io::Error::other)?;
        let keys = handshake.into_transport_mode().map_err(io::Error::other)?;
        Ok(Some((answer, Sealed::new(keys))))
    }

    fn begin(
        &self,
        secret: &ClusterSecret,
        build: fn(snow::Builder<'_>) -> Result<HandshakeState, snow::Error>,
    ) -> io::Result<HandshakeState> {
        let key = secret.key();
        let prologue = [&self.hello[..], &self.challenge].concat();
        let begin =
            || build(snow::Builder::new(PROTOCOL.parse()?).psk(0, &key)?.prologue(&prologue)?);
        begin().map_err(io::Error::other)
    }
}

impl Offered {
    /// Returns the initiator's keys, or `None` unless `answer` proves the secret and confirms
    /// `welcome`.
    pub(super) fn finish(mut self, welcome: &[u8], answer: &[u8]) -> Option<Sealed> {
        let mut confirmed = [0; WELCOME_BYTES];
        self.0.read_message(answer, &mut confirmed).ok()?;
        if confirmed != welcome {
            return None;
        }
        self.0.into_transport_mode().ok().map(Sealed::new)
    }
}

const PROTOCOL: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
const PUBLIC_KEY_BYTES: usize = 32;
pub(super) const OFFER_BYTES: usize = PUBLIC_KEY_BYTES + TAG_BYTES;
pub(super) const ANSWER_BYTES: usize = PUBLIC_KEY_BYTES + WELCOME_BYTES + TAG_BYTES;

#[cfg(test)]
mod tests {
    use super::*;

    /// The handshake treats these messages as opaque, so any bytes will do.
    const PROLOGUE: Prologue =
        Prologue { hello: [1; HELLO_BYTES], challenge: [2; CHALLENGE_BYTES] };
    const WELCOME: [u8; WELCOME_BYTES] = [3; WELCOME_BYTES];

    fn secret(byte: u8) -> ClusterSecret {
        ClusterSecret::new([byte; 16]).unwrap()
    }

    #[test]
    fn an_offer_counts_only_with_its_secret_its_hello_and_its_challenge() {
        let (offer, _) = PROLOGUE.offer(&secret(1)).unwrap();
        let is_taken = |prologue: Prologue, byte, offer| {
            prologue.answer(&secret(byte), &offer, &WELCOME).unwrap().is_some()
        };
        assert!(is_taken(PROLOGUE, 1, offer));
        assert!(!is_taken(PROLOGUE, 2, offer));
        assert!(!is_taken(Prologue { hello: [9; HELLO_BYTES], ..PROLOGUE }, 1, offer));
        assert!(!is_taken(Prologue { challenge: [9; CHALLENGE_BYTES], ..PROLOGUE }, 1, offer));
        for position in 0..OFFER_BYTES {
            let mut changed = offer;
            changed[position] ^= 1;
            assert!(!is_taken(PROLOGUE, 1, changed), "byte {position}");
        }
    }

    #[test]
    fn an_answer_counts_only_with_its_offer_and_its_welcome() {
        let exchange = || {
            let (offer, offered) = PROLOGUE.offer(&secret(1)).unwrap();
            (offered, PROLOGUE.answer(&secret(1), &offer, &WELCOME).unwrap().unwrap().0)
        };
        let (offered, recorded) = exchange();
        assert!(offered.finish(&WELCOME, &recorded).is_some());
        assert!(exchange().0.finish(&WELCOME, &recorded).is_none());
        let (offered, answer) = exchange();
        assert!(offered.finish(&[4; WELCOME_BYTES], &answer).is_none());
    }
}

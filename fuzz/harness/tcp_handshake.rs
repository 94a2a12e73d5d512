//! The handshake and the encrypted records under arbitrary bytes, for the fuzz target `greeting`.

use std::io::IoSlice;

use super::{
    ClusterSecret,
    hello::{HELLO_BYTES, Hello, WELCOME_BYTES, Welcome},
    noise::Prologue,
    secret::{SECRET_BYTES_MIN, challenge},
};

/// Decodes `data` as each message of a handshake, and as records.
///
/// # Panics
///
/// If the bytes pass as a proof of a secret that the fuzzer does not know, or as a record.
pub(crate) fn read_handshake(data: &[u8]) {
    let _ = data.first_chunk().map(Welcome::decode);
    let Some((&hello, rest)) = data.split_first_chunk() else { return };
    let _ = Hello::decode(&hello);
    let Some((&challenge, rest)) = rest.split_first_chunk() else { return };
    let secret = secret(7);
    let prologue = Prologue { hello, challenge };
    let welcome = [0; WELCOME_BYTES];
    let answer = |offer| prologue.answer(&secret, offer, &welcome).expect("there is entropy");
    let offer = || prologue.offer(&secret).expect("there is entropy");
    assert!(rest.first_chunk().and_then(answer).is_none(), "a forged offer was accepted");
    assert!(offer().1.finish(&welcome, rest).is_none(), "a forged answer was accepted");

    // After a real handshake, the bytes pass as the content of records, but not as records.
    let (own_offer, offered) = offer();
    let (own_answer, mut responder) = answer(&own_offer).expect("the secret is right");
    let mut initiator = offered.finish(&welcome, &own_answer).expect("the answer is real");
    let mut records = Vec::new();
    let taken = initiator.write(&mut records, &[IoSlice::new(data)]).expect("a vector takes all");
    records.extend_from_slice(rest);
    let mut records = &records[..];
    let mut content = Vec::new();
    let mut buffer = vec![0; 1 + usize::from(hello[0])];
    while let Ok(count @ 1..) = responder.read(&mut records, &mut buffer) {
        content.extend_from_slice(&buffer[..count]);
    }
    assert!(data[..taken].starts_with(&content), "a forged record was accepted");
}

/// Returns a handshake with another secret than that of [`read_handshake`].
pub(crate) fn handshake_seeds() -> Vec<Vec<u8>> {
    let hello = [7; HELLO_BYTES];
    let challenge = challenge().expect("there is entropy");
    let (offer, _) = Prologue { hello, challenge }.offer(&secret(8)).expect("there is entropy");
    vec![[&hello[..], &challenge, &offer].concat()]
}

fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret::new([byte; SECRET_BYTES_MIN]).expect("it is long enough")
}

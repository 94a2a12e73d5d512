//! The encryption that a secret gives, as seen from the network between two members.

use std::net::{Shutdown, SocketAddr, TcpListener};

use super::{
    authentication::secret,
    hello::{HELLO_BYTES, Hello, Proof, Welcome},
    secret::CHALLENGE_BYTES,
    *,
};
use crate::driver::Transport as _;

const SECRET: &str = "0123456789abcdef";

/// Returns a connection that the member `from` has opened to member 2, and its hello.
fn intercept(from: &Member) -> (TcpStream, [u8; HELLO_BYTES]) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    from.transport.connect(node(2), listener.local_addr().unwrap()).unwrap();
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let hello = read(&mut stream);
    (stream, hello)
}

fn dial(address: SocketAddr, hello: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(hello).unwrap();
    stream
}

fn read<const BYTES: usize>(stream: &mut TcpStream) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    stream.read_exact(&mut bytes).unwrap();
    bytes
}

/// Copies bytes until `from` ends, and returns them.
fn forward(from: &TcpStream, to: &TcpStream) -> thread::JoinHandle<Vec<u8>> {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    thread::spawn(move || {
        let (mut seen, mut buffer) = (Vec::new(), [0; 5_000]);
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            seen.extend_from_slice(&buffer[..count]);
            let _ = to.write_all(&buffer[..count]);
        }
        let _ = to.shutdown(Shutdown::Both);
        seen
    })
}

#[test]
fn frames_of_any_size_arrive_in_order_and_cannot_be_read_on_the_way() {
    let (mut a, b) = (member(1, secret(SECRET)), member(2, secret(SECRET)));
    let (near, hello) = intercept(&a);
    let far = dial(b.transport.local_addr(), &hello);
    let (sent, returned) = (forward(&near, &far), forward(&far, &near));
    until("connected", || a.peer(2).connected);
    let frames = [1, 2_000, 400_000, 2, 70_000].map(|count| "in clear".repeat(count));
    for frame in &frames {
        a.send(2, frame.clone());
    }
    assert!(frames.iter().all(|frame| b.next() == *frame));
    assert_eq!((a.transport.warnings(), b.transport.warnings()), (vec![], vec![]));

    drop(a);
    let seen = [sent.join().unwrap(), returned.join().unwrap()].concat();
    assert!(seen.len() > frames.concat().len());
    assert!(!seen.windows(8).any(|bytes| bytes == b"in clear"));
}

#[test]
fn nobody_makes_two_members_fall_back_to_the_proof_of_0_9() {
    for changes_hello in [false, true] {
        let (a, b) = (member(1, secret(SECRET)), member(2, secret(SECRET)));
        let (mut near, mut hello) = intercept(&a);
        if changes_hello {
            hello = Hello { proof: Some(Proof::Plain), ..Hello::decode(&hello).unwrap() }.encode();
        }
        let mut far = dial(b.transport.local_addr(), &hello);
        let mut challenge: [u8; CHALLENGE_BYTES] = read(&mut far);
        challenge[..4].copy_from_slice(plain_proof::CHALLENGE_MAGIC);
        hello::write_checksum(&mut challenge);
        near.write_all(&challenge).unwrap();
        far.write_all(&read::<{ plain_proof::PROOF_BYTES }>(&mut near)).unwrap();
        assert_eq!(Welcome::decode(&read(&mut far)).unwrap().verdict, Err(TcpRefusal::Unproven));

        // A forged welcome does not convince the initiator either.
        let welcome = Welcome { from: node(2), verdict: Ok(()) }.encode();
        near.write_all(&[&welcome[..], &[0; plain_proof::HMAC_BYTES]].concat()).unwrap();
        assert_eq!(near.read(&mut [0]).unwrap(), 0);
        assert_eq!(a.peer(2).connections, 0);
    }
}

#[test]
fn connections_with_0_9_are_named_in_a_warning_while_they_last() {
    let key = ClusterSecret::new(SECRET).unwrap();
    let own = member(1, secret(SECRET));
    let (mut outgoing, hello) = intercept(&own);
    let challenge = secret::challenge(plain_proof::CHALLENGE_MAGIC).unwrap();
    outgoing.write_all(&challenge).unwrap();
    let transcript = plain_proof::Transcript { hello, challenge, proof: read(&mut outgoing) };
    let welcome = Welcome { from: node(2), verdict: Ok(()) }.encode();
    outgoing.write_all(&[&welcome[..], &key.sign_welcome(&transcript, &welcome)].concat()).unwrap();
    let mut incoming =
        [Initiator::start(&own, node(1), true), Initiator::client(&own), Initiator::client(&own)];
    for initiator in &mut incoming {
        assert_eq!(initiator.finish(&key), Ok(()));
    }

    let names = format!(
        "no credentials: the member at {}, the member at 127.0.0.1, a client at 127.0.0.1, and 1 \
         more. Upgrade",
        outgoing.local_addr().unwrap()
    );
    until("the warning", || own.transport.warnings().concat().contains(&names));
    drop((outgoing, incoming));
    until("the warning is gone", || own.transport.warnings().is_empty());
}

#[test]
fn only_a_port_with_credentials_warns_of_peers_without_them() {
    let changing = member(1, TcpOptions { accept_unproven: true, ..secret(SECRET) });
    assert!(changing.transport.warnings().concat().contains("`accept_unproven` admits anyone"));
    let open = member(2, patient());
    open.dial(&changing);
    until("the peer is named", || changing.transport.warnings().len() == 2);
    assert_eq!(open.transport.warnings(), [""; 0]);
}

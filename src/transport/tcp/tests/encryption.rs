//! The encryption that a secret gives, as seen from the network between two members.

use std::net::{Shutdown, SocketAddr, TcpListener};

use super::{
    authentication::secret,
    hello::{HELLO_BYTES, Welcome},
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
pub(super) fn forward(from: &TcpStream, to: &TcpStream) -> thread::JoinHandle<Vec<u8>> {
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
fn the_unencrypted_proof_of_earlier_releases_is_refused_in_both_directions() {
    let logged = testkit::log::LogCapture::default();
    // Even a member that admits peers without any secret must not use its secret without keys.
    let changing = TcpOptions { accept_unproven: true, ..secret(SECRET) };
    let a = member(1, changing.clone());
    let b = member(2, TcpOptions { logger: logged.logger(), ..changing });
    let (mut near, mut hello) = intercept(&a);

    // Those releases lack flag 8, and have another magic in their challenge.
    hello[6] &= !8;
    hello::write_checksum(&mut hello);
    let mut far = dial(b.transport.local_addr(), &hello);
    assert_eq!(Welcome::decode(&read(&mut far)).unwrap().verdict, Err(TcpRefusal::Unproven));
    until("the remedy is logged", || logged.text().contains("upgrade it to 0.10 first"));

    near.write_all(b"QRTC").unwrap();
    assert_eq!(near.read(&mut [0]).unwrap(), 0);
    until("the failure has the remedy", || {
        a.peer(2).last_failure.is_some_and(|why| why.contains("upgrade it to 0.10 first"))
    });
}

#[test]
fn unencrypted_connections_are_named_in_a_warning_while_they_last() {
    let own = member(1, TcpOptions { accept_unproven: true, ..secret(SECRET) });
    let (dialed, dialing) = (member(2, patient()), member(3, patient()));
    own.dial(&dialed);
    dialing.dial(&own);
    let client_hello = hello::Hello { is_member: false, ..refusals::hello(9, 1) }.encode();
    let clients = [(); 2].map(|()| dial(own.transport.local_addr(), &client_hello));

    let names = format!(
        "no credentials: the member at {}, the member at 127.0.0.1, a client at 127.0.0.1, and 1 \
         more. Give",
        dialed.transport.local_addr()
    );
    until("the warning", || own.transport.warnings().concat().contains(&names));
    drop((dialed, dialing, clients));
    until("only the option is left to warn of", || own.transport.warnings().len() == 1);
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

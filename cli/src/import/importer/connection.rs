//! A ZooKeeper session on one connection. Requests are pipelined, and responses arrive in order.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs},
    sync::mpsc::{Receiver, Sender, channel},
    thread,
    time::Duration,
};

use quorate::internal::zookeeper::{
    AuthPacket, ConnectRequest, ConnectResponse, OpCode, Request, Response,
};

use super::answer::PendingResponse;

pub(crate) struct Connection {
    socket: TcpStream,
    /// The xid of the most recent request, which is ZooKeeper's number for it.
    xid: i32,
    /// The queue of response channels, in request order. It closes with the connection.
    responders: Sender<Sender<Vec<u8>>>,
}

impl Connection {
    /// Opens a session at `HOST:PORT`, and authenticates if `auth` is given.
    pub(crate) fn open(server: impl ToSocketAddrs, auth: Option<(&str, &str)>) -> io::Result<Self> {
        let mut last_error = io::ErrorKind::NotFound.into();
        // A server that is frozen or has no quorum accepts the connection, but opens no session, so
        // the next address is tried. Wrong credentials would fail at every address.
        for address in server.to_socket_addrs()? {
            match Self::open_at(address, auth) {
                Err(error) if error.kind() != io::ErrorKind::PermissionDenied => last_error = error,
                opened_or_denied => return opened_or_denied,
            }
        }
        Err(last_error)
    }

    fn open_at(address: SocketAddr, auth: Option<(&str, &str)>) -> io::Result<Self> {
        let mut socket = TcpStream::connect_timeout(&address, SESSION_TIMEOUT)?;
        // Without this option, the import is only slower.
        let _ = socket.set_nodelay(true);
        socket.set_read_timeout(Some(SESSION_TIMEOUT))?;
        socket.set_write_timeout(Some(SESSION_TIMEOUT))?;
        // The session id 0 and a password of zeros ask for a new session.
        let hello = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout: SESSION_TIMEOUT.as_millis() as i32,
            session: 0,
            password: Some(&[0; 16]),
            read_only: Some(false),
        };
        send(&mut socket, |out| hello.encode(out))?;
        let packet = receive(&mut socket)?;
        // A server refuses a session by granting a timeout of 0.
        if ConnectResponse::decode(&packet).map_or(0, |response| response.timeout) == 0 {
            return Err(io::Error::other("the server refused to open a session"));
        }
        if let Some((scheme, proof)) = auth {
            // ZooKeeper's clients always send the type 0.
            let auth = AuthPacket { kind: 0, scheme, auth: Some(proof.as_bytes()) };
            send(&mut socket, |out| Request::Auth(auth).encode(XID_OF_AUTH, out))?;
            let packet = receive(&mut socket)?;
            let response = Response::decode(Some(OpCode::Auth), &packet);
            if !response.is_ok_and(|(header, _)| header.err == 0) {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    "authentication failed",
                ));
            }
        }
        let (responders, waiting) = channel();
        let reader = socket.try_clone()?;
        thread::spawn(move || dispatch_responses(reader, &waiting));
        Ok(Self { socket, xid: 0, responders })
    }

    /// Sends a request. Returns `None` without sending if the connection is closed.
    pub(crate) fn send_request(&mut self, request: &Request<'_>) -> Option<PendingResponse> {
        let (sender, packet) = channel();
        self.responders.send(sender).ok()?;
        // Negative xids are reserved, so the count starts again instead of wrapping.
        self.xid = self.xid.checked_add(1).unwrap_or(1);
        // A partial packet makes the connection unusable. The shutdown ends the reading thread,
        // which fails this request and all others in flight.
        if send(&mut self.socket, |out| request.encode(self.xid, out)).is_err() {
            let _ = self.socket.shutdown(Shutdown::Both);
        }
        Some(PendingResponse::new(request.op(), packet))
    }
}

impl Drop for Connection {
    /// Closes the session if the connection is still open.
    fn drop(&mut self) {
        if let Some(closed) = self.send_request(&Request::CloseSession) {
            // This waits for the response, and ignores its content.
            let _ = closed.take(|_| Some(()));
        }
    }
}

/// Dispatches responses until the connection closes, which fails all pending requests.
fn dispatch_responses(mut socket: TcpStream, waiting: &Receiver<Sender<Vec<u8>>>) {
    while let Ok(packet) = receive(&mut socket) {
        // The client sets no watches, so a packet without a request violates the protocol.
        let Ok(sender) = waiting.try_recv() else { break };
        // The caller may have dropped the receiver.
        let _ = sender.send(packet);
    }
    let _ = socket.shutdown(Shutdown::Both);
}

/// Writes a length-prefixed packet.
fn send(socket: &mut TcpStream, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let mut out = vec![0; 4];
    encode(&mut out);
    let length = u32::try_from(out.len() - 4).map_err(io::Error::other)?;
    out[..4].copy_from_slice(&length.to_be_bytes());
    socket.write_all(&out)
}

fn receive(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    // The length may be garbage, so memory grows only with the bytes that arrive.
    let mut packet = Vec::new();
    let length = u64::from(u32::from_be_bytes(length));
    socket.take(length).read_to_end(&mut packet)?;
    if packet.len() as u64 == length {
        Ok(packet)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// The session timeout, which is also the timeout of the socket.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The xid that ZooKeeper's protocol reserves for authentication.
const XID_OF_AUTH: i32 = -4;

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_session_is_opened_past_an_address_that_only_accepts_the_connection() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        thread::spawn(move || {
            // The first address closes the connection without a response, and the second grants a
            // session.
            drop(listeners[0].accept());
            let (mut socket, _) = listeners[1].accept().unwrap();
            receive(&mut socket).unwrap();
            // The version, a timeout of 1 ms, the session and an empty password.
            let response = [&[0; 4][..], &1_u32.to_be_bytes(), &[1; 8], &[0; 4]].concat();
            send(&mut socket, |out| out.extend(response)).unwrap();
        });
        Connection::open(&addresses[..], None).unwrap();
    }
}

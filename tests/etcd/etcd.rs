//! An etcd server on loopback, and the small part of gRPC that its tests and benchmark need.
//!
//! It uses only the standard library, `bytes` and `tempfile`. A gRPC library would add an HTTP
//! stack and `protoc` to every build of the tests, and etcd's JSON gateway is too slow to measure.

use std::{
    io::{self, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// An etcd member, which is killed when this is dropped.
pub(crate) struct Etcd {
    process: Child,
    address: String,
    _data: tempfile::TempDir,
}

impl Etcd {
    /// Starts the `etcd` in `PATH`, and waits until it serves reads.
    pub(crate) fn start() -> io::Result<Self> {
        Ok(Self::cluster(1, &std::env::temp_dir())?.remove(0))
    }

    /// The same for a cluster of `size` members, with their data below `dir`.
    pub(crate) fn cluster(size: usize, dir: &Path) -> io::Result<Vec<Self>> {
        // Each member needs an address for clients and one for peers.
        let addresses = free_addresses::<{ 2 * MEMBERS_MAX }>()?;
        let (clients, peers) = addresses[..2 * size].split_at(size);
        let urls: Vec<_> = (0..size).map(|name| format!("{name}=http://{}", peers[name])).collect();
        let mut members = Vec::new();
        for (name, (address, peer)) in clients.iter().zip(peers).enumerate() {
            let data = tempfile::tempdir_in(dir)?;
            let process = Command::new("etcd")
                .arg(format!("--name={name}"))
                .arg(format!("--data-dir={}/etcd", data.path().display()))
                .arg(format!("--listen-client-urls=http://{address}"))
                .arg(format!("--advertise-client-urls=http://{address}"))
                .arg(format!("--listen-peer-urls=http://{peer}"))
                .arg(format!("--initial-advertise-peer-urls=http://{peer}"))
                .arg(format!("--initial-cluster={}", urls.join(",")))
                // etcd's default is 128, and the tests fill it with larger transactions.
                .arg("--max-txn-ops=1000")
                .stderr(Stdio::null())
                .spawn()
                .map_err(|error| io::Error::other(format!("cannot start etcd: {error}")))?;
            members.push(Self { process, address: address.clone(), _data: data });
        }
        for member in &members {
            member.wait_until_ready()?;
        }
        Ok(members)
    }

    fn wait_until_ready(&self) -> io::Result<()> {
        // A linearizable read of any key (field 1) succeeds once there is a leader.
        let probe = Message::new().bytes(1, "probe");
        for _ in 0..300 {
            if self.connect().and_then(|mut client| client.call("KV/Range", &probe)).is_ok() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(100));
        }
        Err(io::Error::other("etcd did not become ready"))
    }

    pub(crate) fn connect(&self) -> io::Result<Connection> {
        let socket = TcpStream::connect(&self.address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(120)))?;
        let mut connection = Connection {
            socket: BufReader::with_capacity(1 << 16, socket),
            stream: 0,
            // The initial window of HTTP/2.
            credit: 65_535,
            received: BytesMut::new(),
        };
        connection.socket.get_mut().write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
        // Setting 4 is the initial window of each stream. The update below is that of the
        // connection, which is stream 0.
        let initial_window = [&[0, 4][..], &WINDOW.to_be_bytes()].concat();
        connection.send(SETTINGS, 0, 0, &initial_window)?;
        connection.send(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes())?;
        Ok(connection)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns different loopback addresses that are free at the moment.
pub(crate) fn free_addresses<const N: usize>() -> io::Result<[String; N]> {
    let listeners = [(); N].map(|()| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.into_iter().collect::<io::Result<Vec<_>>>()?;
    let mut addresses = [const { String::new() }; N];
    for (address, listener) in addresses.iter_mut().zip(&listeners) {
        *address = listener.local_addr()?.to_string();
    }
    Ok(addresses)
}

/// An HTTP/2 connection with one call at a time.
pub(crate) struct Connection {
    socket: BufReader<TcpStream>,
    /// The stream of the current call.
    stream: u32,
    /// The number of bytes that the server accepts on this connection.
    credit: usize,
    /// The data that has arrived, and has not been returned as a response yet.
    received: BytesMut,
}

impl Connection {
    /// Sends a request of less than 64 KiB to a method such as `KV/Range`, and returns the first
    /// response. The limit is HTTP/2's initial window of a stream, which this client does not
    /// track.
    pub(crate) fn call(&mut self, method: &str, request: &Message) -> io::Result<Fields> {
        // The streams of a client have odd numbers.
        self.stream = (self.stream + 1) | 1;
        let package = if method.starts_with("Lock/") { "v3lockpb" } else { "etcdserverpb" };
        let path = format!("/{package}.{method}");
        let mut headers = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", &path),
            (":authority", "etcd"),
            ("content-type", "application/grpc"),
        ] {
            // A literal field without indexing (RFC 7541, 6.2.2).
            headers.extend([0, name.len() as u8].iter().chain(name.as_bytes()));
            headers.extend([value.len() as u8].iter().chain(value.as_bytes()));
        }
        self.send(HEADERS, END_HEADERS, self.stream, &headers)?;
        // A gRPC message starts with five bytes: a flag for compression, and its length.
        let body = [&[0][..], &(request.0.len() as u32).to_be_bytes(), &request.0].concat();
        // This is the default limit on the size of a frame.
        for part in body.chunks(16_384) {
            while self.credit < part.len() {
                self.receive()?;
            }
            self.credit -= part.len();
            self.send(DATA, 0, self.stream, part)?;
        }
        // A watch is a stream in both directions, so its request stays open.
        if !method.starts_with("Watch") {
            self.send(DATA, END_STREAM, self.stream, &[])?;
        }
        self.response()
    }

    /// Returns the next response of the current call.
    pub(crate) fn response(&mut self) -> io::Result<Fields> {
        loop {
            let length = self.received.get(1..5).map(|mut length| length.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.received.len() >= 5 + length) {
                return Ok(Fields(self.received.split_to(5 + length).freeze().slice(5..)));
            }
            self.receive()?;
        }
    }

    /// Handles one frame.
    fn receive(&mut self) -> io::Result<()> {
        // The header has the length (3 bytes), the type, the flags and the stream (4 bytes).
        let mut head = [0; 9];
        self.socket.read_exact(&mut head)?;
        let mut payload = vec![0; (&head[..3]).get_uint(3) as usize];
        self.socket.read_exact(&mut payload)?;
        let flags = head[4];
        let stream = (&head[5..]).get_u32();
        match head[3] {
            DATA => self.received.extend_from_slice(&payload),
            // The trailers end the call. `response` reads only while it lacks a message, so the
            // call has failed.
            HEADERS if flags & END_STREAM != 0 && stream == self.stream => {
                return Err(io::Error::other("etcd refused the request"));
            }
            kind @ (SETTINGS | PING) if flags & ACK == 0 => {
                self.send(kind, ACK, 0, if kind == PING { &payload } else { &[] })?;
            }
            WINDOW_UPDATE if stream == 0 => self.credit += (&payload[..]).get_u32() as usize,
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> io::Result<()> {
        let mut frame = Vec::new();
        frame.put_uint(payload.len() as u64, 3);
        frame.put_slice(&[kind, flags]);
        frame.put_u32(stream);
        frame.put_slice(payload);
        self.socket.get_mut().write_all(&frame)
    }
}

/// A protobuf message that is being written. The field numbers are those of etcd's `rpc.proto`.
#[derive(Clone, Default)]
pub(crate) struct Message(Vec<u8>);

impl Message {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn number(self, field: u64, value: u64) -> Self {
        // The low three bits of a tag are the wire type: 0 for a varint, and 2 for bytes.
        self.varint(field << 3).varint(value)
    }

    pub(crate) fn bytes(mut self, field: u64, value: impl AsRef<[u8]>) -> Self {
        self = self.varint(field << 3 | 2).varint(value.as_ref().len() as u64);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A protobuf message that was received.
#[derive(Clone, Default)]
pub(crate) struct Fields(pub(crate) Bytes);

impl Fields {
    /// Returns a numeric field, which is 0 if it is absent.
    pub(crate) fn number(&self, field: u64) -> u64 {
        self.all().find(|(number, ..)| *number == field).map_or(0, |(_, value, _)| value)
    }

    /// Returns a field of bytes or a nested message, which is empty if it is absent.
    pub(crate) fn get(&self, field: u64) -> Self {
        self.repeated(field).next().unwrap_or_default()
    }

    pub(crate) fn repeated(&self, field: u64) -> impl Iterator<Item = Self> {
        let matching = self.all().filter(move |(number, ..)| *number == field);
        matching.map(|(_, _, range)| Self(self.0.slice(range)))
    }

    /// Returns the number of each field, with its value or the position of its bytes.
    fn all(&self) -> impl Iterator<Item = (u64, u64, std::ops::Range<usize>)> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let tag = take_varint(&mut rest)?;
            let value = take_varint(&mut rest)?;
            let start = self.0.len() - rest.len();
            // For bytes, the value is their length. All other fields that etcd sends are varints.
            let length = if tag & 7 == 2 { value as usize } else { 0 };
            rest.advance(length);
            Some((tag >> 3, value, start..start + length))
        })
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().position(|&byte| byte < 0x80)? + 1;
    let value = bytes[..length].iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f));
    bytes.advance(length);
    Some(value)
}

/// The size of the largest cluster.
const MEMBERS_MAX: usize = 3;

// Frame types and flags of HTTP/2 (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The number of bytes that a connection can receive in all. The window is never replenished.
const WINDOW: u32 = 2_000_000_000;

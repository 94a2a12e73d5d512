//! A server serves soon after its start, and on SIGTERM answers every request that it has accepted.
//!
//! Several clients pipeline creates over plain sockets while the server stops. After a restart, the
//! tree must have exactly the znodes whose creation was acknowledged.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream},
    path::Path,
    process::{Child, ExitStatus, Stdio},
    thread,
};

use quorate::internal::zookeeper::{
    AclEntry, ConnectRequest, ConnectResponse, CreateRequest, Id, OpCode, Request, Response,
    WatchedRequest,
};
use rustix::process::{Pid, Signal, kill_process};
use testkit::wait;

#[test]
#[ignore = "slow"]
fn a_sigterm_lets_it_answer_what_it_has_taken() {
    let data = tempfile::tempdir().expect("a folder");
    let server = Server::start(data.path());
    let clients: Vec<_> = (0..CLIENTS).map(|_| server.connect()).collect();
    let clients: Vec<_> = (0..CLIENTS)
        .zip(clients)
        .map(|(client, socket)| thread::spawn(move || creates(client, socket)))
        .collect();
    wait::until("a write of every client", || {
        let children = server.children();
        (0..CLIENTS).all(|client| children.contains(&name(client, 1)))
    });
    let status = server.end();
    assert_eq!(status.code(), Some(0), "{status}");
    let mut acknowledged = BTreeSet::new();
    for (client, thread) in clients.into_iter().enumerate() {
        let answered = thread.join().expect("its answers are whole");
        assert!(answered > 0, "requests of client {client} were under way");
        acknowledged.extend((1..=answered).map(|number| name(client, number)));
    }
    let server = Server::start(data.path());
    let mut found = server.children();
    // The server creates `/zookeeper` itself.
    assert!(found.remove("zookeeper"));
    let lost: Vec<_> = acknowledged.difference(&found).collect();
    assert!(lost.is_empty(), "acknowledged, and not there: {lost:?}");
    let silent: Vec<_> = found.difference(&acknowledged).collect();
    assert!(silent.is_empty(), "done, and nobody was told: {silent:?}");
    assert_eq!(server.end().code(), Some(0));
}

/// A running server. Dropping it kills it.
struct Server {
    child: Child,
    address: SocketAddr,
}

impl Server {
    /// Starts the server, and waits until it serves. It has no address for peers, so it must not
    /// spend time listening for an existing cluster first.
    fn start(data: &Path) -> Self {
        std::fs::create_dir_all(data).expect("a directory");
        std::fs::write(data.join("initialize"), "").expect("written");
        let child = crate::quorate()
            .arg("serve")
            .args(["--id", "1", "--client", "127.0.0.1:0", "--data"])
            .arg(data)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn();
        // The address is a placeholder until the server has printed its port. `this` is created
        // first, so that a panic below kills the process.
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut this = Self { child: child.expect("it starts"), address };
        let mut line = String::new();
        let stdout = this.child.stdout.take().expect("piped");
        BufReader::new(stdout).read_line(&mut line).expect("it says where it serves");
        let address = line.trim().strip_prefix("serving on ").and_then(|it| it.parse().ok());
        this.address = address.expect("an address");
        wait::until("it serves", || {
            let report = this.report();
            assert!(
                !report.contains("listening for an existing cluster"),
                "it has no peer address"
            );
            report.contains("Mode: standalone")
        });
        this
    }

    /// Returns the response to `srvr`, ZooKeeper's command for a status report.
    fn report(&self) -> String {
        let mut socket = TcpStream::connect(self.address).expect("it listens");
        socket.write_all(b"srvr").expect("it is open");
        let mut report = String::new();
        socket.read_to_string(&mut report).expect("it is closed after the response");
        report
    }

    /// Returns a connection with a new session.
    fn connect(&self) -> TcpStream {
        let mut socket = TcpStream::connect(self.address).expect("it listens");
        socket.set_read_timeout(Some(wait::DEADLINE)).expect("it is open");
        let mut packet = Vec::new();
        // Session 0 with a password of zeros asks for a new session. The timeout is in
        // milliseconds.
        let (protocol_version, last_zxid_seen, timeout, session) = (0, 0, 30_000, 0);
        let (password, read_only) = (Some(&[0; 16][..]), None);
        ConnectRequest { protocol_version, last_zxid_seen, timeout, session, password, read_only }
            .encode(&mut packet);
        socket.write_all(&framed(&packet)).expect("it is open");
        let packet = receive(&mut socket);
        assert!(ConnectResponse::decode(&packet).expect("valid").timeout > 0);
        socket
    }

    /// Returns the names of the children of the root.
    fn children(&self) -> BTreeSet<String> {
        let mut socket = self.connect();
        let mut packet = Vec::new();
        Request::GetChildren(WatchedRequest { path: "/", watch: false }).encode(1, &mut packet);
        socket.write_all(&framed(&packet)).expect("it is open");
        let packet = receive(&mut socket);
        match Response::decode(Some(OpCode::GetChildren), &packet) {
            Ok((_, Response::Names(it))) => it.names.into_iter().map(str::to_owned).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Sends SIGTERM, as a service manager does, and waits for the exit.
    fn end(mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("it runs");
        wait::until_some("the server to exit", || self.child.try_wait().expect("its own child"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Pipelines creates until the server closes the connection, and returns the number of responses.
/// Checks that they are complete and in order, and that the connection ends without a reset.
fn creates(client: usize, mut socket: TcpStream) -> i32 {
    let mut writer = socket.try_clone().expect("it is open");
    let writes = thread::spawn(move || {
        for number in 1.. {
            let path = format!("/{}", name(client, number));
            // 31 is all five permissions, and the flags 0 make a persistent znode. `number` is also
            // the request's id, the `xid` of its response.
            let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
            let create = CreateRequest { path: &path, data: Some(&[7; 256]), acl, flags: 0 };
            let mut packet = Vec::new();
            Request::Create(OpCode::Create, create).encode(number, &mut packet);
            if writer.write_all(&framed(&packet)).is_err() {
                return;
            }
        }
    });
    let mut all = Vec::new();
    socket.read_to_end(&mut all).expect("the end comes in order, behind the answers");
    // Unblock the writer, which may be waiting for space in the socket's buffer.
    let _ = socket.shutdown(Shutdown::Both);
    writes.join().expect("it ends");
    let (mut rest, mut answered) = (&all[..], 0);
    while let Some((length, more)) = rest.split_first_chunk() {
        let packet = more.get(..u32::from_be_bytes(*length) as usize).expect("it is whole");
        let (header, _) = Response::decode(Some(OpCode::Create), packet).expect("valid");
        answered += 1;
        assert_eq!((header.xid, header.err), (answered, 0));
        rest = &more[packet.len()..];
    }
    assert!(rest.is_empty(), "an answer is torn");
    answered
}

fn name(client: usize, number: i32) -> String {
    format!("{client}-{number}")
}

/// Returns `packet` with its length in front.
fn framed(packet: &[u8]) -> Vec<u8> {
    let length = u32::try_from(packet.len()).expect("short").to_be_bytes();
    [&length[..], packet].concat()
}

fn receive(socket: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 4];
    socket.read_exact(&mut length).expect("it is answered");
    let mut packet = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut packet).expect("it is answered");
    packet
}

const CLIENTS: usize = 4;

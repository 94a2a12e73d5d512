//! `Member` and remote clients over streams of the application, here an in-process network.
//!
//! With `Streams`, the application connects members instead of TCP: it gets one end of a local
//! socket pair for each connection, and carries the bytes. `Overlay` does so with threads. The
//! addresses end in `.invalid`, so a test would fail if anything tried to resolve them.

use std::{
    collections::BTreeMap,
    io::{self, Read as _, Write as _},
    net::Shutdown,
    path::Path,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use quorate::{
    Client, Member, Service,
    member::{Builder, MemberError},
    tcp::{ClusterSecret, LocalSocket, Streams, TcpError, TcpRefusal},
};
use testkit::wait;

/// The members by their names, which no resolver knows.
#[derive(Clone, Default)]
struct Overlay {
    members: Arc<Mutex<BTreeMap<String, Streams>>>,
    /// The time that each byte occupies a connection.
    byte_time: Duration,
}

impl Overlay {
    /// Returns streams that dial the members of this overlay.
    fn streams(&self) -> Streams {
        let overlay = self.clone();
        Streams::new(move |address, socket| {
            let peer = overlay.members.lock().unwrap().get(&address).cloned();
            // `None` is the caller's IP address, which is unknown. Without a peer, dropping the
            // socket fails the connection.
            if let Some(Ok(accepted)) = peer.map(|it| it.accept(None)) {
                forward(
                    socket.try_clone().unwrap(),
                    accepted.try_clone().unwrap(),
                    overlay.byte_time,
                );
                forward(accepted, socket, overlay.byte_time);
            }
        })
    }

    fn member(&self, name: &str, data: &Path) -> Builder {
        let (address, streams) = (format!("{name}.invalid:1"), self.streams());
        self.members.lock().unwrap().insert(address.clone(), streams.clone());
        let builder = Member::builder("overlay").data(data).advertise(address).streams(streams);
        builder
            .founders(["a.invalid:1", "b.invalid:1", "c.invalid:1"])
            .secret(secret(1))
            .found_at_once(true)
    }
}

/// Copies bytes in one direction on a new thread, at one byte per `byte_time`.
fn forward(mut from: LocalSocket, mut to: LocalSocket, byte_time: Duration) {
    thread::spawn(move || {
        let mut block = [0; 8 << 10];
        // The time at which the connection has carried all blocks so far.
        let mut free_at = Instant::now();
        while let Ok(count @ 1..) = from.read(&mut block) {
            // The next blocks make up for a late wakeup, so the rate holds with coarse timers.
            let now = Instant::now();
            free_at = free_at.max(now - LATENESS_MAX) + byte_time * count as u32;
            thread::sleep(free_at.saturating_duration_since(now));
            if to.write_all(&block[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// The longest delay of a forwarding thread that its next blocks make up for.
const LATENESS_MAX: Duration = Duration::from_millis(50);

fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret::new([byte; 32]).unwrap()
}

#[test]
#[ignore = "slow"]
fn members_discover_authenticate_heal_and_serve_remote_clients() {
    let (overlay, dir) = (Overlay::default(), tempfile::tempdir().unwrap());
    let start = |name, data| overlay.member(name, &dir.path().join(data)).start().unwrap();
    let [a, b, _c] = ["a", "b", "c"].map(|name| start(name, name));
    let connect = |byte| {
        let connect = Client::connect(["a.invalid:1"]).streams(overlay.streams());
        connect.secret(secret(byte)).start().unwrap()
    };
    let remote = Service::new(connect(1));
    wait::until_ok("a write", || remote.put("/value", vec![1; 500_000]).wait());

    let _intruder = connect(2);
    let is_refused = |refusal: &TcpRefusal| refusal.to_string().contains("secret");
    wait::until("a refusal", || a.transport().status().inbound.refused.keys().any(is_refused));

    // The client has learned the other addresses.
    drop(a);
    wait::until_ok("a write through another member", || remote.put("/value", "2").wait());
    // Founder `a` returns with an empty directory, and `d` joins as a learner.
    let newcomers = [start("a", "empty"), start("d", "d")];
    for member in &newcomers {
        assert_eq!(wait::until_ok("a read", || member.get("/value").wait()), Some("2".into()));
    }
    wait::until("the empty founder votes again", || {
        let members = b.client().status().wait().unwrap().members;
        let id = newcomers[0].client().status().wait().unwrap().id;
        members.len() == 4 && members.get(&id).is_some_and(|it| it.voter)
    });
}

#[test]
fn a_frame_that_takes_four_election_timeouts_does_not_depose_the_leader() {
    // The write of 1 MB occupies a connection for 2 s, and an election timeout is 500 ms.
    let overlay = Overlay { byte_time: Duration::from_micros(2), ..Overlay::default() };
    let dir = tempfile::tempdir().unwrap();
    // `found_at_once` skips the seconds for which founders listen for an existing cluster.
    let start = |name| overlay.member(name, &dir.path().join(name)).found_at_once(true).start();
    let members = ["a", "b", "c"].map(|name| start(name).unwrap());
    let term = || members[0].client().status().wait().unwrap().term;
    // A busy machine can cause an election too, so one success is enough.
    wait::until("a large write within one term", || {
        wait::until_ok("a small write", || members[0].put("/value", "").wait());
        let before = term();
        members[0].put("/value", vec![1; 1_000_000]).wait().is_ok() && term() == before
    });
}

#[test]
fn streams_belong_to_one_running_member() {
    let dir = tempfile::tempdir().unwrap();
    let streams = Streams::new(|_, _| {});
    let start = |data| {
        let builder = Member::builder("one").data(dir.path().join(data)).founders(["a.invalid:1"]);
        builder.advertise("a.invalid:1").streams(streams.clone()).secret(secret(1)).start()
    };
    assert_eq!(streams.accept(None).unwrap_err().kind(), io::ErrorKind::NotConnected);
    let member = start("first").unwrap();
    assert!(matches!(start("second"), Err(MemberError::Transport(TcpError::StreamsTaken))));
    drop(member);
    assert_eq!(streams.accept(None).unwrap_err().kind(), io::ErrorKind::NotConnected);
    let _restarted = start("first").unwrap();
    streams.accept(None).unwrap();
}

#[test]
fn a_dialer_that_fails_or_panics_is_named_and_retried() {
    let dir = tempfile::tempdir().unwrap();
    // The dial to `b` panics, without a message. The one to `c` drops its socket.
    let streams = Streams::new(|address, _| {
        if address.starts_with('b') {
            std::panic::resume_unwind(Box::new(()));
        }
    });
    let builder = Member::builder("one").data(dir.path()).advertise("a.invalid:1").streams(streams);
    let builder = builder.founders(["a.invalid:1", "b.invalid:1", "c.invalid:1"]);
    let member = builder.secret(secret(1)).start().unwrap();
    wait::until("both causes are reported", || {
        let waiting = member.waiting().unwrap_or_default();
        waiting.contains("`Streams::new` panicked") && waiting.contains("closed the stream")
    });
}

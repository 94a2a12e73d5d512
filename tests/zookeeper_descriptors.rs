//! A ZooKeeper listener in a process that has no file descriptors left. The test has its own
//! binary, because the limit applies to the whole process.
// Windows has no such limit, and macOS drops a connection that it cannot accept.
#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{
    io::{Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    time::Duration,
};

use quorate::{
    ClusterId, Config, NodeId,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    internal::Log,
    node::{Boot, Restored, StoreId},
    zookeeper::{Listener, ListenerOptions},
};
use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    time::{ClockId, clock_gettime},
};

/// Returns the CPU time that this process has used.
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = u64::try_from(time.tv_sec).expect("positive");
    Duration::new(seconds, u32::try_from(time.tv_nsec).expect("small"))
}

#[test]
fn who_waits_for_a_descriptor_is_served_when_there_is_one_and_nothing_spins() {
    let id = NodeId::new(1).expect("not 0");
    let config = Config::founding(ClusterId::named("zk"), id, [id])
        .found_at_once(true)
        .build()
        .expect("valid");
    let inbox = Inbox::new();
    let line = MemoryNetwork::new().connect(id, inbox.clone());
    let boot = Boot { counter: 1, nonce: 1 };
    let restored = Restored::new(StoreId::from_bytes([1; 16]), boot);
    let host = Host::builder(config)
        .transport(line, inbox)
        .open(Log::Memory.with(restored))
        .expect("it opens");
    let driver = Driver::spawn(host).expect("there are threads");
    let address = "127.0.0.1:0".parse().expect("an address");
    let options = ListenerOptions::default();
    let listener = Listener::spawn(driver.client(), address, options).expect("a free port");
    let limit = Rlimit { current: Some(128), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).expect("it is lower");
    let any = "127.0.0.1:0";
    // Uses up all descriptors, and frees one for the client. The system then completes the
    // connection, but the listener cannot accept it.
    let mut taken: Vec<_> = std::iter::from_fn(|| UdpSocket::bind(any).ok()).collect();
    taken.pop();
    let mut socket = TcpStream::connect(listener.local_addr()).expect("one is left");
    // This is ZooKeeper's health check, whose answer is `imok`.
    socket.write_all(b"ruok").expect("the system has it");
    socket.set_read_timeout(Some(Duration::from_millis(700))).expect("it can");
    let before = cpu();
    let mut text = String::new();
    socket.read_to_string(&mut text).expect_err("there is none left for the listener");
    // A listener that retried without a pause would use a core for all of the 700 ms.
    assert!(cpu() - before < Duration::from_millis(350), "it tries again and again");
    // The listener must accept the waiting connection without a new one to wake it.
    drop(taken);
    socket.set_read_timeout(Some(testkit::wait::DEADLINE)).expect("it can");
    socket.read_to_string(&mut text).expect("nobody else has to come for that");
    assert_eq!(text, "imok");
}

//! Adds `positions` to `tests/stores/0.8`, which the module of that name describes, and three
//! stores to `rules`. Each has transient containers, which locks have created.
//!
//! - `prompt-removal`: `/unused` is removed with its last child. `/data`, `/acl` and `/quota` stay
//!   for what a client has set, without a grace period. `/freed` goes when its quota does. The end
//!   of a session leaves more containers unused than `subtree_nodes_max`, so `/deep` stays.
//! - `zookeeper-grace`: a ZooKeeper client creates a child of `/shared`, which thus becomes an
//!   ordinary container, and outlives its children.
//! - `zookeeper-parents`: a ZooKeeper client sees `/seen/lock`, and creates a child of it after the
//!   release of the lock has removed it. That create brings back the parents.
//!
//! Copy this file and its modules to `examples` in a checkout of release 0.8.0, and run
//! `cargo run --features zookeeper --example write_rules_0_8 -- DIRECTORY` there.

#![allow(dead_code, reason = "`positions` uses only a part of `anchored` and `common`")]

mod anchored;
mod common;
mod positions;
mod single;

use std::{
    future::pending,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    pin::Pin,
    task::{Context, Waker},
    thread,
    time::Duration,
};

use quorate::{
    Acl, Limits, Quota, Service,
    client::Client,
    zookeeper::{Listener, ListenerOptions},
};

use crate::single::{Result, Single, path};

fn main() -> Result<()> {
    let dir = single::output("0.8")?;
    let mut limits = Limits::default();
    limits.subtree_nodes_max = 4;
    single::write(&dir.join("rules/prompt-removal"), limits, release_locks)?;
    single::write(&dir.join("rules/zookeeper-grace"), Limits::default(), share_container)?;
    single::write(&dir.join("rules/zookeeper-parents"), Limits::default(), restore_parents)?;
    positions::write(&dir.join("positions"))
}

fn release_locks(member: &mut Single, client: &Client) -> Result<()> {
    let service = Service::new(client.clone());
    let locks = ["/unused", "/data", "/acl", "/quota", "/freed"];
    let locks = locks.map(|lock| hold(member, &service, lock));
    member.wait(client.set(&path("/data"), "set", None))?;
    member.wait(client.set_acl(&path("/acl"), Acl::open(), None))?;
    for container in ["/quota", "/freed"] {
        let quota = Quota { nodes_hard: Some(10), ..Quota::default() };
        member.wait(client.set_quota(&path(container), Some(quota)))?;
    }
    drop(locks);
    member.run(Duration::from_secs(1));
    member.wait(client.set_quota(&path("/freed"), None))?;

    let locks = ["/deep/1/of/lock", "/deep/2/of/lock"].map(|lock| hold(member, &service, lock));
    // These calls never release their locks, so the expiry of the session deletes both claims.
    std::mem::forget(locks);
    member.wait(service.close())?;
    while member.host.node().status().sessions > 0 {
        member.run(Duration::from_secs(1));
    }
    Ok(())
}

fn share_container(member: &mut Single, client: &Client) -> Result<()> {
    let service = Service::new(client.clone());
    let lock = hold(member, &service, "/shared");
    let mut zookeeper = ZooKeeper::connect(member, client)?;
    zookeeper.create(member, "/shared/child")?;
    member.wait(client.delete(&path("/shared/child"), None))?;
    drop(lock);
    Ok(member.wait(service.close())?)
}

fn restore_parents(member: &mut Single, client: &Client) -> Result<()> {
    let service = Service::new(client.clone());
    let lock = hold(member, &service, "/seen/lock");
    let mut zookeeper = ZooKeeper::connect(member, client)?;
    zookeeper.exists(member, "/seen/lock")?;
    drop(lock);
    member.wait(service.close())?;
    assert_eq!(member.host.node().view().stat(&path("/seen"))?, None);
    zookeeper.create(member, "/seen/lock/child")
}

/// Acquires a lock, and returns the call that holds it until it is dropped.
fn hold(member: &mut Single, service: &Service, lock: &str) -> Pin<Box<dyn Future<Output = ()>>> {
    let call = service.with_lock(lock, |_| pending::<()>());
    let mut call = Box::pin(async move { drop(call.await) });
    for _ in 0..10 {
        assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        member.step(Duration::from_millis(10));
    }
    call
}

/// A ZooKeeper session, with just the requests that are needed here.
struct ZooKeeper {
    stream: TcpStream,
    xid: i32,
    _listener: Listener,
}

impl ZooKeeper {
    fn connect(member: &mut Single, client: &Client) -> Result<Self> {
        let listener = Listener::spawn(client, "127.0.0.1:0".parse()?, ListenerOptions::default())?;
        let stream = TcpStream::connect(listener.local_addr())?;
        let zookeeper = Self { stream, xid: 0, _listener: listener };
        // The protocol version and the last zxid, the timeout, the session id and the password.
        let request = [&[0; 12][..], &30_000_i32.to_be_bytes(), &[0; 8], &sized([0; 16])].concat();
        zookeeper.exchange(member, &request)?;
        Ok(zookeeper)
    }

    fn exists(&mut self, member: &mut Single, path: &str) -> Result<()> {
        // The last byte asks for no watch.
        self.call(member, EXISTS, &[sized(path), vec![0]].concat())
    }

    fn create(&mut self, member: &mut Single, path: &str) -> Result<()> {
        // One entry grants all five permissions to everybody.
        let acl = [vec![0, 0, 0, 1], vec![0, 0, 0, 31], sized("world"), sized("anyone")].concat();
        let persistent = vec![0; 4];
        self.call(member, CREATE, &[sized(path), sized(""), acl, persistent].concat())
    }

    fn call(&mut self, member: &mut Single, opcode: i32, body: &[u8]) -> Result<()> {
        self.xid += 1;
        let request = [&self.xid.to_be_bytes()[..], &opcode.to_be_bytes(), body].concat();
        let response = self.exchange(member, &request)?;
        // The error code follows the xid and the zxid.
        match i32::from_be_bytes(response[12..16].try_into()?) {
            0 => Ok(()),
            code => Err(format!("the request {opcode} has failed with {code}").into()),
        }
    }

    /// Sends a packet, and runs the member until the response has arrived.
    fn exchange(&self, member: &mut Single, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = &self.stream;
        stream.write_all(&sized(request))?;
        thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let mut length = [0; 4];
                stream.read_exact(&mut length)?;
                let mut response = vec![0; u32::from_be_bytes(length) as usize];
                stream.read_exact(&mut response).map(|()| response)
            });
            // The listener has its own thread, so the virtual time follows the real one.
            while !reader.is_finished() {
                member.step(Duration::from_millis(5));
                thread::sleep(Duration::from_millis(5));
            }
            reader.join().expect("reading does not panic")
        })
    }
}

/// Returns `bytes` after their length.
fn sized(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

const CREATE: i32 = 1;
const EXISTS: i32 = 3;

//! Tests of remote clients that reach a member through a relay, which delays or cuts connections.
//!
//! The member advertises the relay's address as its own, so a client cannot learn a way around it.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "these members run in real time, over sockets"
)]

use std::{
    io,
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use quorate::{
    Member,
    client::{Client, LeaseState},
    service::Service,
};
use testkit::{ports, wait};

/// A sole voter that advertises the address of a relay.
struct Relayed {
    member: Member,
    address: String,
    /// The relay's connections, or `None` while it accepts none.
    connections: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl Relayed {
    /// Starts the member and its relay, which waits for `delay` before it forwards a connection.
    fn start(data: &Path, delay: Duration) -> Self {
        let [address, own] = ports::addresses();
        let listener = TcpListener::bind(&address).unwrap();
        let builder = Member::builder("relayed").data(data).listen(&own).advertise(&address);
        let member = builder.founders([&address]).found_at_once(true).start().unwrap();
        let connections = Arc::new(Mutex::new(Some(Vec::new())));
        let accepted = Arc::clone(&connections);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Some(open) = accepted.lock().unwrap().as_mut() {
                    open.push(client.try_clone().unwrap());
                    let own = own.clone();
                    thread::spawn(move || relay(client, &own, delay));
                }
            }
        });
        member.ready().wait().unwrap();
        Self { member, address, connections }
    }

    /// Closes all connections, and drops new ones until `reopen`.
    fn cut(&self) {
        for stream in self.connections.lock().unwrap().take().unwrap() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    fn reopen(&self) {
        *self.connections.lock().unwrap() = Some(Vec::new());
    }
}

/// Waits for `delay`, and then forwards data between `client` and the address `to` in both
/// directions, until a side closes.
fn relay(client: TcpStream, to: &str, delay: Duration) -> io::Result<()> {
    thread::sleep(delay);
    let member = TcpStream::connect(to)?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(&client, &member));
        copy(&member, &client)
    })
}

#[test]
fn a_member_without_a_leader_does_not_keep_a_client_from_a_distant_one() {
    let data = tempfile::tempdir().unwrap();
    // The delay far exceeds the 250 ms after which a client dials its next address, so the other
    // member answers first in either order.
    let distant = Relayed::start(&data.path().join("distant"), Duration::from_millis(700));
    let [near, absent] = ports::addresses();
    let builder = Member::builder("relayed").data(data.path().join("near")).listen(&near);
    // This member answers first, but never has a leader, because its other founder is absent.
    let _leaderless = builder.founders([&near, &absent]).found_at_once(true).start().unwrap();

    let client = Client::connect([&near, &distant.address]).start().unwrap();
    let service = Service::new(client);
    wait::until_ok("a write", || service.put("/a", "1").wait());
    assert_eq!(distant.member.get("/a").wait().unwrap().unwrap(), "1");
}

#[test]
fn a_lease_that_expires_during_a_disconnection_is_lost() {
    let data = tempfile::tempdir().unwrap();
    let relayed = Relayed::start(data.path(), Duration::ZERO);
    let client = Client::connect([&relayed.address]).start().unwrap();
    let session = client.open_session(wait::NEVER).wait().unwrap();
    // On a busy machine, such a short lease can expire before it is used.
    let lease = wait::until_ok("a leased znode", || {
        let lease = session.grant_lease(Duration::from_secs(2)).wait()?;
        lease.create(&"/leased".parse().unwrap(), "").wait().map(|_| lease)
    });

    relayed.cut();
    wait::until("the lease expires", || relayed.member.get("/leased").wait().unwrap().is_none());
    relayed.reopen();
    wait::until("the client knows", || lease.state() == LeaseState::Lost);
    // Only the lease has expired. The session that granted it has not ended.
    assert_eq!(session.over(), None);
}

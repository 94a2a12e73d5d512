//! The same operations on many keys, in quorate and in etcd.

use std::{fs::File, hint::black_box, io::Write as _, net::SocketAddr};

use fixtures::etcd::{Connection, Etcd, Message};
use quorate::{
    Client, Path, Service,
    tree::{List, Op, Txn},
};

use crate::{
    Outcome, Run, VALUE,
    cluster::{self, Cluster, LOGIN, MEMBERS},
};

/// A cluster of three members with disks.
pub(crate) trait Store: Sized {
    /// A connection over TCP.
    type Client;

    fn start(run: &Run<'_>) -> Outcome<Self>;

    fn stop(&mut self);

    /// Starts the stopped members, and waits until each has served a linearizable read.
    fn restart(&mut self) -> Outcome;

    /// Returns the address of the first leader.
    fn address(&self) -> SocketAddr;

    /// Connects, and completes one read.
    fn connect(address: SocketAddr) -> Outcome<Self::Client>;

    /// Writes the keys in one transaction.
    fn put_all(client: &mut Self::Client, keys: &[String]) -> Outcome;

    /// Reads the keys below `parent` with their values and metadata, and returns their number.
    fn scan(client: &mut Self::Client, parent: &str) -> Outcome<usize>;

    fn delete(client: &mut Self::Client, parent: &str) -> Outcome;

    /// Connects, writes a backup to the file `name` in the directory of `run`, and syncs it.
    fn back_up(run: &Run<'_>, address: SocketAddr, name: &str) -> Outcome;
}

impl Store for Cluster {
    type Client = Service;

    fn start(run: &Run<'_>) -> Outcome<Self> {
        Self::found(run)
    }

    fn stop(&mut self) {
        self.stop_members();
    }

    fn restart(&mut self) -> Outcome {
        self.start_members()
    }

    fn address(&self) -> SocketAddr {
        self.leader().transport().local_addr()
    }

    fn connect(address: SocketAddr) -> Outcome<Service> {
        let service = Service::new(Client::connect([address]).start()?);
        service.get("/probe").wait()?;
        Ok(service)
    }

    fn put_all(service: &mut Service, keys: &[String]) -> Outcome {
        let put = |key: &String| Path::new(key).map(|path| Op::Put { path, data: VALUE.into() });
        let puts = keys.iter().map(put).collect::<Result<Vec<_>, _>>()?;
        service.txn(Txn::all(puts)).wait()?;
        Ok(())
    }

    fn scan(service: &mut Service, parent: &str) -> Outcome<usize> {
        let list = List::of(Path::new(parent)?).recursive().with_data().with_stat();
        let mut found = 0;
        for child in service.scan(list).wait()?.blocking() {
            black_box(child?);
            found += 1;
        }
        Ok(found)
    }

    fn delete(service: &mut Service, parent: &str) -> Outcome {
        service.delete_tree(parent).wait()?;
        Ok(())
    }

    fn back_up(run: &Run<'_>, address: SocketAddr, name: &str) -> Outcome {
        cluster::command(run, address, &[&LOGIN[..], &["backup", name]].concat())
    }
}

/// The members of etcd, of which the first has led since they started. The field numbers below are
/// those of its `rpc.proto`.
pub(crate) struct EtcdCluster(Vec<Etcd>);

impl Store for EtcdCluster {
    type Client = Connection;

    fn start(run: &Run<'_>) -> Outcome<Self> {
        let mut members = Etcd::cluster(MEMBERS, run.dir)?;
        let leader = members.iter().position(|member| member.is_leader().unwrap_or(false));
        members.swap(0, leader.ok_or("etcd has no leader")?);
        Ok(Self(members))
    }

    fn stop(&mut self) {
        for member in &mut self.0 {
            member.kill();
        }
    }

    fn restart(&mut self) -> Outcome {
        for member in &mut self.0 {
            member.restart()?;
        }
        for member in &self.0 {
            member.wait_until_ready();
        }
        Ok(())
    }

    fn address(&self) -> SocketAddr {
        self.0[0].address()
    }

    fn connect(address: SocketAddr) -> Outcome<Connection> {
        let mut connection = Connection::open(address)?;
        connection.call("KV/Range", &Message::new().bytes(1, "/probe"))?;
        Ok(connection)
    }

    fn put_all(connection: &mut Connection, keys: &[String]) -> Outcome {
        let put = |key| Message::new().bytes(2, Message::new().bytes(1, key).bytes(2, VALUE));
        let txn = keys.iter().fold(Message::new(), |txn, key| txn.bytes(2, put(key)));
        connection.call("KV/Txn", &txn)?;
        Ok(())
    }

    /// Asks for all keys in one response, which is etcd's fastest way.
    fn scan(connection: &mut Connection, parent: &str) -> Outcome<usize> {
        let range = connection.call("KV/Range", &range_below(parent))?;
        let mut found = 0;
        for entry in range.repeated(2) {
            black_box((entry.get(1), entry.get(5)));
            found += 1;
        }
        Ok(found)
    }

    fn delete(connection: &mut Connection, parent: &str) -> Outcome {
        connection.call("KV/DeleteRange", &range_below(parent))?;
        Ok(())
    }

    fn back_up(run: &Run<'_>, address: SocketAddr, name: &str) -> Outcome {
        let mut connection = Connection::open(address)?;
        let mut file = File::create(run.dir.join(name))?;
        let mut chunk = connection.call("Maintenance/Snapshot", &Message::new())?;
        loop {
            file.write_all(&chunk.get(3).0)?;
            let remaining_bytes = chunk.number(2);
            if remaining_bytes == 0 {
                return Ok(file.sync_all()?);
            }
            chunk = connection.response()?;
        }
    }
}

/// Returns etcd's range of the keys below `parent`. The character `0` follows the slash.
fn range_below(parent: &str) -> Message {
    Message::new().bytes(1, format!("{parent}/")).bytes(2, format!("{parent}0"))
}

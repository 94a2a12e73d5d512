//! Imports into a new store, without a running server.
//!
//! A temporary member receives the tree. Its state is then restored like a backup, so that the
//! other servers join the new cluster, and its zxids start above those of ZooKeeper. The store
//! appears in the data directory only when it is complete.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate::{
    ClusterId, Config, ConfigBuilder, DigestId, Limits, NodeId,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    node::{Consistency, Image},
    wal::is_store_file,
    zookeeper::{Listener, ListenerOptions},
};

use super::importer::{Failure, Options, client::Client, ends::Source};
use crate::serve::server::{
    CLUSTER,
    store::{self, Store},
};

/// Creates the store of member `id` in `data`, from the tree that `source` opens.
pub(super) fn import(
    options: &Options,
    source: impl FnOnce() -> Result<Source, Failure>,
    data: &Path,
    id: NodeId,
    limits: Limits,
) -> Result<(), Failure> {
    if store::exists(data) {
        // This fails while a server runs. One that has waited for the import leaves an empty store.
        let store = Store::open(data, id).map_err(|it| it.to_string())?;
        if store.restored.has_state() {
            let data = data.display();
            return Err(format!("{data} already holds a cluster: move it away, or use --to").into());
        }
        store.discard(data).map_err(|it| it.to_string())?;
    }
    let source = source()?;
    let named = |error: io::Error| format!("{}: {error}", data.display());
    let existed = data.exists();
    fs::create_dir_all(data).map_err(named)?;
    let staging = data.join(STAGING);
    let built = (|| {
        let _lock = store::lock(data).map_err(named)?;
        remove(&staging).map_err(named)?;
        let built = build(options, source, &staging, id, limits);
        let moved = built.and_then(|()| Ok(install(&staging.join(RESTORED), data).map_err(named)?));
        remove(&staging).map_err(named)?;
        moved
    })();
    if built.is_err() && !existed {
        let _ = fs::remove_file(data.join(store::LOCK));
        let _ = fs::remove_dir(data);
    }
    built
}

/// Builds the store in the subdirectory [`RESTORED`] of `staging`.
fn build(
    options: &Options,
    source: Source,
    staging: &Path,
    id: NodeId,
    limits: Limits,
) -> Result<(), Failure> {
    let cluster = ClusterId::named(CLUSTER);
    let data_bytes_max = limits.payload_bytes_max;
    let config = Config::founding(cluster, id, [id]).limits(limits.clone());
    let temporary = start(config, &staging.join("temporary"))?;
    let image = receive(options, source, &temporary, data_bytes_max)?;
    stop(temporary)?;
    eprintln!("writing the store");
    let config = Config::restoring(cluster, id, [id], image.chunks()).limits(limits);
    stop(start(config, &staging.join(RESTORED))?)
}

/// Copies the tree into the member, and returns its state.
fn receive(
    options: &Options,
    source: Source,
    member: &Driver,
    data_bytes_max: usize,
) -> Result<Image, Failure> {
    let mut random = [0; 24];
    io::Read::read_exact(&mut File::open("/dev/urandom")?, &mut random)?;
    let password = STANDARD.encode(random);
    let mut served = ListenerOptions::default();
    let superuser = DigestId::of_password("super", &password)?;
    served.connection.super_digest = Some(format!("super:{}", superuser.hash()));
    // A znode that is too large must fail by itself, instead of closing the connection.
    served.connection.packet_bytes_max = PACKET_BYTES_MAX;
    // The importer takes the only connection, so no other local user can read or write the tree.
    served.connections_max = 1;
    let listener =
        Listener::spawn(member.client(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), served)?;
    let credentials = format!("super:{password}");
    let target =
        Client::connect(&listener.local_addr().to_string(), Some(("digest", &credentials)))?;
    let copied = options.transfer(source, &target);
    let image = member.client().image().wait();
    listener.stop();
    copied.map_err(|error| {
        format!("{error}. For data of more than {data_bytes_max} bytes, raise jute.maxbuffer")
    })?;
    Ok(image?)
}

/// Starts a sole member, and waits until it leads.
fn start(config: ConfigBuilder, dir: &Path) -> Result<Driver, Failure> {
    let (config, inbox) = (config.found_at_once(true).build()?, Inbox::new());
    let network = MemoryNetwork::new().connect(config.id(), inbox.clone());
    let driver = Driver::spawn(Host::open(config, dir, network, inbox)?)?;
    match driver.client().exists(&quorate::Path::root(), Consistency::Linearizable).wait() {
        // A denial by the ACL of the root also shows that the member serves.
        Err(error) if error.op().is_none() => Err(stop(driver).err().unwrap_or(error.into())),
        _ => Ok(driver),
    }
}

fn stop(driver: Driver) -> Result<(), Failure> {
    driver.stop().map_or(Ok(()), |why| Err(why.into()))
}

/// Moves the files of a store. The data directory may be a mount point, so it cannot be replaced.
fn install(from: &Path, data: &Path) -> io::Result<()> {
    store::change_files(data, || {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if name.to_str().is_some_and(is_store_file) {
                fs::rename(from.join(&name), data.join(&name))?;
            }
        }
        Ok(())
    })
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The subdirectory of the data directory in which the store is built.
const STAGING: &str = "quorate-import";
/// Twice the size of the largest possible znode.
const PACKET_BYTES_MAX: usize = 128 << 20;
const RESTORED: &str = "restored";

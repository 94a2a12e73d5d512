//! What the project's command line, tests, benchmarks and fuzz targets need beyond the API.
//!
//! **Nothing here is stable.** The command line pins the exact version of this crate. A method that
//! only these programs call is private to the crate, and a function in this module calls it.

#[cfg(all(any(test, fuzzing, quorate_dev), feature = "wal"))]
#[path = "../fuzz/harness/mod.rs"]
pub mod fuzz;
#[cfg(quorate_dev)]
#[path = "../tests/simulation/exports.rs"]
pub mod simulation;

/// The supervisor and the membership changes of servers with fixed numbers.
#[cfg(feature = "driver")]
pub mod numbered {
    pub use crate::driver::numbered::*;
}

/// An operator's view of jobs, and the commands that act on them.
#[cfg(feature = "driver")]
pub mod operating {
    pub use crate::service::operating::*;
}

/// ZooKeeper's wire records, the import of its data, and the probes of a listener.
///
/// Requests and responses can both be encoded and decoded, so they serve clients as well as
/// servers. On the wire, each packet is preceded by its length as a 4-byte big-endian integer.
#[cfg(feature = "zookeeper")]
pub mod zookeeper {
    pub use crate::zookeeper::{
        code::{ErrorCode, EventType, OpCode, WatcherType},
        import::{ImportError, StoreBuilder},
        jute::JuteError,
        monitor::Monitor,
        record::*,
        request::Request,
        response::{PartResponse, Response},
    };
    use crate::{
        base::{
            config::ConfigBuilder,
            id::{Lineage, Zxid},
        },
        core::node::Status,
    };

    /// Returns a handle for the probes and metrics of a listener.
    pub fn monitor(listener: &crate::zookeeper::Listener) -> Monitor {
        listener.monitor()
    }

    /// Keeps a member from joining an import that lacks ZooKeeper's transaction `zxid`.
    pub fn with_zookeeper_zxid(config: ConfigBuilder, zxid: Zxid) -> ConfigBuilder {
        config.zookeeper_zxid(zxid)
    }

    /// Returns ZooKeeper's last transaction, if the member's cluster records an import.
    pub fn imported_zxid(status: &Status) -> Option<Zxid> {
        Lineage::imported_zxid(&status.predecessors)
    }
}

use std::{collections::BTreeSet, io};

#[cfg(feature = "driver")]
use crate::client::{Client, Completion};
#[cfg(feature = "wal")]
pub use crate::storage::wal::{
    fs::{Fs, FsFile, OsFs},
    memory::{Fault, Keep, MemoryFs, Unsynced},
    names::is_store_file,
};
#[cfg(feature = "wal")]
use crate::{
    base::id::ClusterId,
    core::node::Restored,
    storage::wal::{Wal, WalError, WalOptions},
};
pub use crate::{
    base::mutant::Mutant,
    core::{
        namespace::{Replica, snapshot::label::BackupLabel},
        node::{reporting::elections::Election, snapshot::transfer::BackupSummary},
    },
};
use crate::{
    base::{
        config::ConfigBuilder,
        id::NodeId,
        op::{Acl, Child, List, Txn},
    },
    core::node::{Image, Status},
};
#[cfg(feature = "driver")]
pub use crate::{
    client::{
        gateway::Gateway,
        state::gateway::{GatewayAnswer, GatewayEvent, GatewayRequest},
    },
    core::request::{ClientKind, ClientLoad, ClientLoads, Load},
    storage::disk::log::Log,
};

/// Returns the process's limit of open files, if it has one and may read it.
#[cfg(feature = "tcp")]
pub fn descriptors_max() -> Option<u64> {
    crate::sys::platform::system::descriptors_max()
}

/// Returns the name of this machine or container.
#[cfg(feature = "tcp")]
pub fn host_name() -> String {
    crate::sys::platform::system::host_name()
}

/// Opens a log on any file system.
///
/// # Errors
///
/// Fails like [`Wal::open_with`].
#[cfg(feature = "wal")]
pub fn open_wal(
    fs: std::sync::Arc<dyn Fs>,
    dir: &std::path::Path,
    cluster: ClusterId,
    node: NodeId,
    options: WalOptions,
) -> Result<(Wal, Restored), WalError> {
    Wal::open_on(fs, dir, cluster, node, options)
}

/// Verifies a backup, passes its chunks to `keep`, and describes it.
///
/// # Errors
///
/// Fails like [`Image::read_backup`].
pub fn decode_backup(
    reader: impl io::Read,
    keep: impl FnMut(bytes::Bytes),
) -> io::Result<BackupSummary> {
    Image::decode_backup(reader, keep)
}

/// Tells a member the name from which its cluster's id was derived.
pub fn with_cluster_name(config: ConfigBuilder, name: &str) -> ConfigBuilder {
    config.cluster_name(name)
}

/// Tells a member whether its transport leads nowhere. Such a founder waits for a request, but does
/// not listen for an existing cluster.
pub fn with_unreachable(config: ConfigBuilder, is_unreachable: bool) -> ConfigBuilder {
    config.unreachable(is_unreachable)
}

/// Returns the name of the member's cluster, if the member knows it.
pub fn cluster_name(status: &Status) -> Option<&str> {
    status.cluster_name.as_deref()
}

/// Makes a scan with data return the ACLs too.
pub fn with_acls(list: List) -> List {
    List { with_acl: true, ..list }
}

/// Returns the ACL that such a scan has found.
pub fn acl_of(child: &Child) -> Option<&Acl> {
    child.acl.as_ref()
}

/// Returns the latest losses of a leader, oldest first.
pub fn elections(status: &Status) -> &[Election] {
    &status.elections
}

/// Returns the best voter to take over from the leader, other than those in `excluded`.
pub fn next_leader(status: &Status, excluded: &BTreeSet<NodeId>) -> Option<NodeId> {
    status.next_leader(excluded)
}

/// Lets a new cluster choose the size of its history, although the limits were set.
pub fn with_default_history(config: ConfigBuilder) -> ConfigBuilder {
    config.default_history()
}

/// Makes the values of puts and sets stay until they are deleted, as those of `Service::put` do.
pub fn lasting(txn: Txn) -> Txn {
    txn.lasting()
}

/// Keeps a client from moving to members at other addresses than the given ones.
#[cfg(feature = "tcp")]
pub fn pinned(connect: crate::transport::tcp::Connect) -> crate::transport::tcp::Connect {
    connect.pinned()
}

/// Returns the clients of the member that a remote client is connected to.
#[cfg(feature = "driver")]
pub fn client_loads(client: &Client) -> Completion<ClientLoads> {
    client.client_loads()
}

/// Applies the committed entries of a host's log, without the tick that a turn would add.
#[cfg(feature = "driver")]
pub fn replay(host: &mut crate::driver::Host) {
    host.drain();
}

/// Creates a gateway, through which a protocol adapter serves its clients.
#[cfg(feature = "driver")]
pub fn gateway(client: &Client, wake: impl Fn() + Send + Sync + 'static) -> Gateway {
    client.gateway(wake)
}

/// Sets the address under which the peers know this member.
#[cfg(feature = "tcp")]
pub fn set_own_address(transport: &crate::transport::tcp::TcpHandle, address: String) {
    transport.set_own_address(address);
}

/// Returns whether `text` has the form `host:port`.
#[cfg(feature = "tcp")]
pub fn is_address(text: &str) -> bool {
    crate::base::config::address::is_address(text)
}

/// Describes what an editor or a shell has probably added to a secret.
#[cfg(feature = "tcp")]
pub fn stray_bytes(secret: &crate::transport::tcp::ClusterSecret) -> Option<&'static str> {
    secret.stray_bytes()
}

/// Skips the check that this member's own certificate has a member's name.
#[cfg(feature = "tls-no-provider")]
pub fn with_unknown_own_name(
    certificates: crate::transport::tls::MemberCertificates,
) -> crate::transport::tls::MemberCertificates {
    certificates.with_unknown_own_name()
}

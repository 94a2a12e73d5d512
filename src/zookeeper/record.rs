//! The records of ZooKeeper 3.9's client protocol (`zookeeper.jute`).
//!
//! Strings and buffers borrow from the packet. Paths and ACLs are not validated here.
//!
//! The first group of records and the two of the handshake can hold passwords, so their `Debug` is
//! written by hand, in the module `redacted`.

use crate::zookeeper::jute::{Jute, JuteError, Reader, records};

records! {
    @without_debug

    /// An identity in an authentication scheme.
    Id<'a> {
        /// The scheme, such as `world`, `auth`, `digest` or `ip`.
        scheme: &'a str,
        /// The identity, in the format of the scheme.
        id: &'a str,
    }

    /// An authentication request.
    AuthPacket<'a> {
        /// Always 0.
        kind: i32,
        /// The authentication scheme.
        scheme: &'a str,
        /// The credentials.
        auth: Option<&'a [u8]>,
    }

    /// A `sasl` request or response.
    SaslRecord<'a> {
        /// The token for one step of the exchange.
        token: Option<&'a [u8]>,
    }
}

records! {
    /// An ACL entry, which grants permissions to an identity.
    AclEntry<'a> {
        /// The permission bits: read 1, write 2, create 4, delete 8, admin 16.
        perms: i32,
        /// The identity that has the permissions.
        id: Id<'a>,
    }

    /// The metadata of a znode.
    StatRecord {
        /// The zxid that created the znode.
        czxid: i64,
        /// The zxid that last changed its data.
        mzxid: i64,
        /// The creation time, in milliseconds since the Unix epoch.
        ctime: i64,
        /// The time of the last data change, in milliseconds since the Unix epoch.
        mtime: i64,
        /// The number of changes to its data.
        version: i32,
        /// The number of changes to its children.
        cversion: i32,
        /// The number of changes to its ACL.
        aversion: i32,
        /// The session that owns an ephemeral znode, and 0 for other znodes. ZooKeeper itself may
        /// put a special value here to mark a container or a TTL znode.
        ephemeral_owner: i64,
        /// The length of its data in bytes.
        data_length: i32,
        /// The number of children.
        num_children: i32,
        /// The zxid that last changed its list of children.
        pzxid: i64,
    }

    /// The header of a request.
    RequestHeader {
        /// The request id, which the client chooses and the response repeats.
        xid: i32,
        /// An [`OpCode`](super::OpCode).
        op: i32,
    }

    /// The header of a response or watch event.
    ReplyHeader {
        /// The xid of the request, or -1 for an event.
        xid: i32,
        /// The last zxid that the server has applied.
        zxid: i64,
        /// An [`ErrorCode`](super::ErrorCode).
        err: i32,
    }

    /// The header that precedes each operation of a multi, and also terminates the list.
    MultiHeader {
        /// An [`OpCode`](super::OpCode).
        op: i32,
        /// Whether this header terminates the list.
        done: bool,
        /// An [`ErrorCode`](super::ErrorCode).
        err: i32,
    }

    /// A `create`, `create2` or `createContainer` request.
    CreateRequest<'a> {
        /// The path, or the path prefix of a sequential znode.
        path: &'a str,
        /// The initial data.
        data: Option<&'a [u8]>,
        /// The ACL of the new znode.
        acl: Vec<AclEntry<'a>>,
        /// A `CreateMode`.
        flags: i32,
    }

    /// A `createTTL` request.
    CreateTtlRequest<'a> {
        /// The path, or the path prefix of a sequential znode.
        path: &'a str,
        /// The initial data.
        data: Option<&'a [u8]>,
        /// The ACL of the new znode.
        acl: Vec<AclEntry<'a>>,
        /// A `CreateMode`.
        flags: i32,
        /// The TTL in milliseconds.
        ttl: i64,
    }

    /// A `delete` or `check` request.
    VersionRequest<'a> {
        /// The znode's path.
        path: &'a str,
        /// The expected version, or -1 for any.
        version: i32,
    }

    /// An `exists`, `getData`, `getChildren` or `getChildren2` request.
    WatchedRequest<'a> {
        /// The znode's path.
        path: &'a str,
        /// Whether to set a watch.
        watch: bool,
    }

    /// A `setData` request.
    SetDataRequest<'a> {
        /// The znode's path.
        path: &'a str,
        /// The new data.
        data: Option<&'a [u8]>,
        /// The expected version, or -1 for any.
        version: i32,
    }

    /// A `getACL`, `sync`, `getEphemerals` or `getAllChildrenNumber` request, or the response to
    /// `create` or `sync`.
    PathRecord<'a> {
        /// The path.
        path: &'a str,
    }

    /// A `setACL` request.
    SetAclRequest<'a> {
        /// The znode's path.
        path: &'a str,
        /// The new ACL.
        acl: Vec<AclEntry<'a>>,
        /// The expected ACL version, or -1 for any.
        version: i32,
    }

    /// A `checkWatches`, `removeWatches` or `addWatch` request.
    WatchRequest<'a> {
        /// The znode's path.
        path: &'a str,
        /// A [`WatcherType`](super::code::WatcherType). For `addWatch`, 0 means persistent and 1
        /// means persistent recursive.
        kind: i32,
    }

    /// A `setWatches` request.
    SetWatchesRequest<'a> {
        /// The last zxid that the client has seen.
        relative_zxid: i64,
        /// The paths with data watches.
        data: Vec<&'a str>,
        /// The paths with watches on znodes that did not exist.
        exist: Vec<&'a str>,
        /// The paths with child watches.
        child: Vec<&'a str>,
    }

    /// A `setWatches2` request.
    SetWatches2Request<'a> {
        /// The last zxid that the client has seen.
        relative_zxid: i64,
        /// The paths with data watches.
        data: Vec<&'a str>,
        /// The paths with watches on znodes that did not exist.
        exist: Vec<&'a str>,
        /// The paths with child watches.
        child: Vec<&'a str>,
        /// The paths with persistent watches.
        persistent: Vec<&'a str>,
        /// The paths with persistent recursive watches.
        recursive: Vec<&'a str>,
    }

    /// A `reconfig` request.
    ReconfigRequest<'a> {
        /// The servers to add, in an incremental change.
        joining: &'a str,
        /// The ids of the servers to remove, in an incremental change.
        leaving: &'a str,
        /// The complete new membership, in a non-incremental change.
        members: &'a str,
        /// The expected configuration version, or -1 for any.
        config_id: i64,
    }

    /// The response to `create2`, `createContainer` or `createTTL`.
    Create2Response<'a> {
        /// The path of the new znode.
        path: &'a str,
        /// Its stat.
        stat: StatRecord,
    }

    /// The response to `getData`.
    GetDataResponse<'a> {
        /// The znode's data.
        data: Option<&'a [u8]>,
        /// Its stat.
        stat: StatRecord,
    }

    /// The response to `getACL`.
    GetAclResponse<'a> {
        /// The znode's ACL.
        acl: Vec<AclEntry<'a>>,
        /// Its stat.
        stat: StatRecord,
    }

    /// The response to `getChildren` or `getEphemerals`.
    NamesResponse<'a> {
        /// The names of the children, or the paths of the ephemeral znodes.
        names: Vec<&'a str>,
    }

    /// The response to `getChildren2`.
    GetChildren2Response<'a> {
        /// The names of the children.
        names: Vec<&'a str>,
        /// The parent's stat.
        stat: StatRecord,
    }

    /// The response to `getAllChildrenNumber`, or the error of an operation in a multi.
    NumberResponse {
        /// The number of descendants, or the error code.
        number: i32,
    }

    /// One identity in the response to `whoAmI`.
    ClientIdentity<'a> {
        /// The scheme.
        scheme: &'a str,
        /// The user.
        user: &'a str,
    }

    /// The response to `whoAmI`.
    WhoAmIResponse<'a> {
        /// All identities of the client.
        clients: Vec<ClientIdentity<'a>>,
    }

    /// A watch event.
    WatcherEvent<'a> {
        /// An [`EventType`](super::code::EventType).
        kind: i32,
        /// The connection state: always 3 (`SyncConnected`).
        state: i32,
        /// The znode's path.
        path: &'a str,
    }
}

/// The handshake request, which is the first packet from a client.
#[derive(Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "the protocol fixes its fields")]
pub struct ConnectRequest<'a> {
    /// Always 0.
    pub protocol_version: i32,
    /// The last zxid that the client has seen.
    pub last_zxid_seen: i64,
    /// The requested session timeout in milliseconds.
    pub timeout: i32,
    /// The session to resume, or 0 for a new session.
    pub session: i64,
    /// The session's password.
    pub password: Option<&'a [u8]>,
    /// Whether the client accepts a read-only server. Clients before 3.4 omit this field.
    pub read_only: Option<bool>,
}

/// The handshake response, which is the first packet from a server.
#[derive(Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "the protocol fixes its fields")]
pub struct ConnectResponse<'a> {
    /// Always 0.
    pub protocol_version: i32,
    /// The negotiated session timeout in milliseconds, or 0 if the session has expired.
    pub timeout: i32,
    /// The session id, or 0 if the session has expired.
    pub session: i64,
    /// The session's password.
    pub password: Option<&'a [u8]>,
    /// Whether the server is read-only. Omitted if the request omitted its `read_only` field.
    pub read_only: Option<bool>,
}

impl<'a> Jute<'a> for ConnectRequest<'a> {
    // All fields up to the length of the password.
    const BYTES_MIN: usize = 28;

    fn read(from: &mut Reader<'a>) -> Result<Self, JuteError> {
        Ok(Self {
            protocol_version: from.get()?,
            last_zxid_seen: from.get()?,
            timeout: from.get()?,
            session: from.get()?,
            password: from.get()?,
            read_only: if from.left() == 0 { None } else { Some(from.get()?) },
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.protocol_version.write(out);
        self.last_zxid_seen.write(out);
        self.timeout.write(out);
        self.session.write(out);
        self.password.write(out);
        if let Some(read_only) = self.read_only {
            read_only.write(out);
        }
    }
}

impl<'a> Jute<'a> for ConnectResponse<'a> {
    // All fields up to the length of the password.
    const BYTES_MIN: usize = 20;

    fn read(from: &mut Reader<'a>) -> Result<Self, JuteError> {
        Ok(Self {
            protocol_version: from.get()?,
            timeout: from.get()?,
            session: from.get()?,
            password: from.get()?,
            read_only: if from.left() == 0 { None } else { Some(from.get()?) },
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.protocol_version.write(out);
        self.timeout.write(out);
        self.session.write(out);
        self.password.write(out);
        if let Some(read_only) = self.read_only {
            read_only.write(out);
        }
    }
}

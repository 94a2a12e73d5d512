//! Numeric protocol codes: operations, errors, event types, reserved xids and create flags.

/// Defines an enum whose variants have codes on the wire, with the conversions in both directions.
macro_rules! numbers {
    ($(#[$doc:meta])* $name:ident { $($(#[$one_doc:meta])* $one:ident = $number:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$one_doc])* $one,)*
        }

        impl $name {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$one,)*];

            /// Returns the code that is used on the wire.
            pub const fn number(self) -> i32 {
                match self {
                    $(Self::$one => $number,)*
                }
            }

            /// Returns the variant with this code, or `None` if the code is unknown.
            pub const fn from_number(number: i32) -> Option<Self> {
                match number {
                    $($number => Some(Self::$one),)*
                    _ => None,
                }
            }
        }
    };
}

numbers! {
    /// The operation code of a request (`ZooDefs.OpCode`).
    OpCode {
        /// Creates a znode.
        Create = 1,
        /// Deletes a znode.
        Delete = 2,
        /// Reads a znode's stat.
        Exists = 3,
        /// Reads a znode's data and stat.
        GetData = 4,
        /// Replaces a znode's data.
        SetData = 5,
        /// Reads a znode's ACL.
        GetAcl = 6,
        /// Replaces a znode's ACL.
        SetAcl = 7,
        /// Lists a znode's children.
        GetChildren = 8,
        /// Waits until the server has applied all writes that any member has acknowledged.
        Sync = 9,
        /// Keeps the session alive.
        Ping = 11,
        /// Lists a znode's children and reads its stat.
        GetChildren2 = 12,
        /// Fails unless a znode has the given version.
        Check = 13,
        /// Applies several writes atomically.
        Multi = 14,
        /// Creates a znode and returns its stat.
        Create2 = 15,
        /// Changes the membership.
        Reconfig = 16,
        /// Checks whether the client has a watch.
        CheckWatches = 17,
        /// Removes watches.
        RemoveWatches = 18,
        /// Creates a container znode.
        CreateContainer = 19,
        /// Deletes an empty container. Only used between ZooKeeper servers.
        DeleteContainer = 20,
        /// Creates a znode with a TTL.
        CreateTtl = 21,
        /// Performs several reads at the same point in time.
        MultiRead = 22,
        /// Authenticates an additional identity.
        Auth = 100,
        /// Restores the watches of an earlier connection.
        SetWatches = 101,
        /// Performs one step of a SASL exchange.
        Sasl = 102,
        /// Lists the session's ephemeral znodes.
        GetEphemerals = 103,
        /// Counts a znode's descendants.
        GetAllChildrenNumber = 104,
        /// Like [`OpCode::SetWatches`], but also restores persistent watches.
        SetWatches2 = 105,
        /// Adds a persistent watch.
        AddWatch = 106,
        /// Lists the client's identities.
        WhoAmI = 107,
        /// Creates a session. Only used between ZooKeeper servers.
        CreateSession = -10,
        /// Closes the session.
        CloseSession = -11,
        /// Marks a failed operation in the response to a multi.
        Error = -1,
    }
}

impl OpCode {
    /// Returns whether the operation becomes a command in the log. That includes `check`, which is
    /// a transaction with only guards. It excludes `reconfig`, which the listener carries out as a
    /// series of membership changes.
    pub(super) fn is_write(self) -> bool {
        matches!(
            self,
            Self::Create
                | Self::Create2
                | Self::CreateContainer
                | Self::CreateTtl
                | Self::Delete
                | Self::SetData
                | Self::SetAcl
                | Self::Check
                | Self::Multi
                | Self::CreateSession
                | Self::CloseSession
        )
    }

    /// Returns whether the operation is a *listing*: a read that may visit many znodes, so that
    /// connections must take turns to start one.
    pub(super) fn is_listing(self) -> bool {
        matches!(
            self,
            Self::GetChildren
                | Self::GetChildren2
                | Self::GetEphemerals
                | Self::GetAllChildrenNumber
                | Self::MultiRead
                | Self::SetWatches
                | Self::SetWatches2
        )
    }
}

numbers! {
    /// The error code of a response (`KeeperException.Code`).
    ErrorCode {
        /// Success.
        Ok = 0,
        /// An internal server error.
        SystemError = -1,
        /// The operation was skipped because an earlier operation of the multi failed.
        RuntimeInconsistency = -2,
        /// A data inconsistency was found.
        DataInconsistency = -3,
        /// The connection was lost. Generated by the client library.
        ConnectionLoss = -4,
        /// The request could not be decoded, or the response could not be encoded.
        MarshallingError = -5,
        /// The operation is not implemented.
        Unimplemented = -6,
        /// The operation timed out. Generated by the client library.
        OperationTimeout = -7,
        /// A path, flag or number is invalid.
        BadArguments = -8,
        /// The session is unknown.
        UnknownSession = -12,
        /// The new configuration has no quorum.
        NewConfigNoQuorum = -13,
        /// Another membership change is in progress.
        ReconfigInProgress = -14,
        /// A generic API error. Generated by the client library.
        ApiError = -100,
        /// The znode or its parent does not exist.
        NoNode = -101,
        /// The ACL denies the operation.
        NoAuth = -102,
        /// The znode's version differs from the expected version.
        BadVersion = -103,
        /// An ephemeral znode cannot have children.
        NoChildrenForEphemerals = -108,
        /// The znode already exists.
        NodeExists = -110,
        /// The znode has children.
        NotEmpty = -111,
        /// The session has expired.
        SessionExpired = -112,
        /// The callback is invalid. Generated by the client library.
        InvalidCallback = -113,
        /// The ACL is invalid.
        InvalidAcl = -114,
        /// Authentication failed.
        AuthFailed = -115,
        /// The session has moved to another server.
        SessionMoved = -118,
        /// A write was sent to a read-only server.
        NotReadOnly = -119,
        /// A local session cannot own ephemeral znodes.
        EphemeralOnLocalSession = -120,
        /// The watch does not exist.
        NoWatcher = -121,
        /// The request timed out.
        RequestTimeout = -122,
        /// Reconfiguration is disabled.
        ReconfigDisabled = -123,
        /// The session was closed because the client did not authenticate.
        SessionClosedRequireSaslAuth = -124,
        /// The operation would exceed a quota.
        QuotaExceeded = -125,
        /// The request was throttled because the server is overloaded.
        ThrottledOp = -127,
    }
}

numbers! {
    /// The type of a watch event (`Watcher.Event.EventType`).
    EventType {
        /// The state of the connection changed. No znode is involved.
        None = -1,
        /// The znode was created.
        NodeCreated = 1,
        /// The znode was deleted.
        NodeDeleted = 2,
        /// The znode's data was replaced.
        NodeDataChanged = 3,
        /// A child of the znode was created or deleted.
        NodeChildrenChanged = 4,
        /// A data watch was removed. Generated by the client library.
        DataWatchRemoved = 5,
        /// A child watch was removed. Generated by the client library.
        ChildWatchRemoved = 6,
        /// A persistent watch was removed. Generated by the client library.
        PersistentWatchRemoved = 7,
    }
}

numbers! {
    /// The kind of watch to check for or remove (`Watcher.WatcherType`).
    WatcherType {
        /// Child watches.
        Children = 1,
        /// Data and existence watches.
        Data = 2,
        /// Watches of any kind.
        Any = 3,
        /// Persistent watches on one znode.
        Persistent = 4,
        /// Persistent watches on a subtree.
        PersistentRecursive = 5,
    }
}

/// Reserved xids. An xid is the number by which a client matches a response with its request.
pub(crate) mod xid {
    /// The xid of a watch event.
    pub(crate) const EVENT: i32 = -1;
}

/// The flags of a create request (`CreateMode`).
pub(crate) mod flag {
    pub(crate) const PERSISTENT: i32 = 0;
    pub(crate) const EPHEMERAL: i32 = 1;
    pub(crate) const PERSISTENT_SEQUENTIAL: i32 = 2;
    pub(crate) const EPHEMERAL_SEQUENTIAL: i32 = 3;
    pub(crate) const CONTAINER: i32 = 4;
    pub(crate) const PERSISTENT_TTL: i32 = 5;
    pub(crate) const PERSISTENT_SEQUENTIAL_TTL: i32 = 6;
}

/// The `SyncConnected` state, which every event from a server carries.
pub(crate) const SYNC_CONNECTED: i32 = 3;

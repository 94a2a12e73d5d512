//! The ZooKeeper client protocol, for clients from 3.4 to 3.9.
//!
//! [`Listener`] serves ZooKeeper clients from a member. [`Connection`] is the sans-IO state machine
//! for one client, and [`proto`] contains the wire records.
//!
//! `docs/zookeeper.md` lists all operations, and says which behave as in ZooKeeper, which differ,
//! and which are unsupported.

mod acl;
mod client_socket;
mod code;
mod connection;
mod import;
mod jute;
mod listener;
mod machine;
mod options;
mod outbox;
mod quota;
mod reconfig;
mod record;
mod report;
mod request;
mod response;
#[cfg(feature = "tls-no-provider")]
mod secure;
mod servers;
mod slot;
mod status_query;
mod system_znodes;
mod traffic;
mod view;
mod watches;
mod words;

#[cfg(any(test, fuzzing, feature = "sim"))]
pub(crate) mod samples;
#[cfg(test)]
mod tests;

#[cfg(feature = "tls-no-provider")]
pub use self::secure::SecurePort;
// These paths predate `proto`, and remain for compatibility.
#[doc(hidden)]
pub use self::{
    code::{ErrorCode, EventType, OpCode, WatcherType},
    jute::JuteError,
    record::{
        AclEntry, AuthPacket, ClientIdentity, ConnectRequest, ConnectResponse, Create2Response,
        CreateRequest, CreateTtlRequest, GetAclResponse, GetChildren2Response, GetDataResponse, Id,
        MultiHeader, NamesResponse, NumberResponse, PathRecord, ReconfigRequest, ReplyHeader,
        RequestHeader, SaslRecord, SetAclRequest, SetDataRequest, SetWatches2Request,
        SetWatchesRequest, StatRecord, VersionRequest, WatchRequest, WatchedRequest, WatcherEvent,
        WhoAmIResponse,
    },
    request::Request,
    response::{PartResponse, Response},
};
// Not part of the API: these are for `quorate import`, whose package pins this exact version.
#[doc(hidden)]
pub use self::import::{ImportError, StoreBuilder};
pub use self::{
    connection::Connection,
    listener::Listener,
    options::{ConnectionOptions, ListenerOptions, ServerAddress},
    traffic::{Latency, Traffic},
    watches::Watches,
    words::Word,
};

/// The wire records and numeric codes of the ZooKeeper client protocol.
///
/// [`Request`] and [`Response`] can both be encoded and decoded, so they serve clients as well as
/// servers. On the wire, each packet is preceded by its length as a 4-byte big-endian integer.
pub mod proto {
    pub use super::{
        code::{ErrorCode, EventType, OpCode, WatcherType},
        jute::JuteError,
        record::{
            AclEntry, AuthPacket, ClientIdentity, ConnectRequest, ConnectResponse, Create2Response,
            CreateRequest, CreateTtlRequest, GetAclResponse, GetChildren2Response, GetDataResponse,
            Id, MultiHeader, NamesResponse, NumberResponse, PathRecord, ReconfigRequest,
            ReplyHeader, RequestHeader, SaslRecord, SetAclRequest, SetDataRequest,
            SetWatches2Request, SetWatchesRequest, StatRecord, VersionRequest, WatchRequest,
            WatchedRequest, WatcherEvent, WhoAmIResponse,
        },
        request::Request,
        response::{PartResponse, Response},
    };
}

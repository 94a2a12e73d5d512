//! The ZooKeeper client protocol, of clients from 3.4 to 3.9.
//!
//! [`Request`] and [`Response`] are what packets say; both directions are here, for servers and
//! for clients. A packet is a record behind its length, a big-endian number of 4 bytes.
//!
//! `docs/zookeeper.md` has a table of all operations: what is as in ZooKeeper, what differs, and
//! what is refused.

mod acl;
mod client_socket;
mod code;
mod connection;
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
pub use self::{
    code::{ErrorCode, EventType, OpCode, WatcherType},
    connection::Connection,
    jute::JuteError,
    listener::Listener,
    options::{ConnectionOptions, ListenerOptions, ServerAddress},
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
    traffic::{Latency, Traffic},
    watches::Watches,
    words::Word,
};

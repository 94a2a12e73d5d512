//! Uses each path of the API that is hidden from the documentation.
//!
//! These paths have `#[doc(hidden)]`, but programs may use them, so this file must keep compiling.

use std::any::TypeId;

/// Asserts that each name in the module `$hidden` is the type of that name in `$shown`.
macro_rules! assert_same {
    ($hidden:ident, $shown:ident: $($name:ident),+ $(,)?) => {
        $(assert_eq!(TypeId::of::<$hidden::$name>(), TypeId::of::<$shown::$name>());)+
    };
}

#[test]
fn hidden_paths_at_the_root_name_the_documented_types() {
    use quorate::{error, node, options, tree};

    assert_same!(quorate, tree:
        AccessError, Acl, Check, Child, Children, Content, CreateMode, Detail, Diff, Difference,
        DifferenceKind, DigestId, Event, EventKind, Field, Filter, Grant, Guard, Identities,
        Identity, LeaseId, LeaseStat, Lifetime, LimitName, Lineage, List, Op, OpError, Outcome,
        Owned, Page, Past, PastError, PathError, PathPrefix, Principal, Quota, Relation, Reply,
        Rights, Secret, SessionId, Stat, Subject, Txn, Usage, View,
    );
    assert_same!(quorate, options: ConfigBuilder, ConfigError, Limits, Release);
    assert_same!(quorate, node:
        Boot, EntryKind, FrameError, HardState, Incarnation, LogEntry, StoreId,
    );
    assert_same!(quorate, error: CommandError);
    #[cfg(feature = "tracing")]
    assert_eq!(
        std::any::type_name_of_val(&quorate::tracing_logger),
        std::any::type_name_of_val(&options::tracing_logger)
    );
}

#[test]
fn hidden_paths_in_node_name_the_documented_types() {
    use quorate::{error, node, status, tree};

    assert_same!(node, status:
        Conflict, DiskError, DiskFault, DiskUse, Divergence, Ended, MemberEntry, Mismatch, Mistake,
        NotReady, OtherParameters, Peer, Role, Status, Upgrade, Waiting,
    );
    assert_same!(node, error:
        CommandError, Detach, MembershipError, RequestError, SubmitError, Unknown,
    );
    assert_same!(node, tree: ScanPage, Watch, WatchEnd);
    assert_same!(node, quorate: Consistency);
}

#[test]
fn the_hidden_module_of_recipes_names_the_documented_types() {
    use quorate::{node::recipes as documented, recipes};

    assert_same!(recipes, documented:
        Action, Election, Failure, Input, Layout, Leadership, Lock, Observer, State,
    );
}

#[test]
fn the_former_name_of_a_failure_cause_remains() {
    use quorate::service::{FailureCause, PartitionFailureCause};

    assert_eq!(TypeId::of::<PartitionFailureCause>(), TypeId::of::<FailureCause>());
}

/// The items that are hidden because few programs need them, or a newer item has replaced them.
const _: () = {
    use quorate::{
        Config,
        client::{Client, Clock, Gateway},
        driver::{
            BackgroundTask, BackgroundTaskDone, Differs, Host, HostError, Inbox, Log, MadeFor,
            MemoryTransport,
        },
        node::Restored,
        store::MemoryStore,
        wal::{Chore, ChoreDone},
    };

    type Opened = Result<Host, HostError>;
    type Entropy = fn() -> [u8; 16];

    let _: Option<&(BackgroundTask, BackgroundTaskDone, Chore, ChoreDone, Differs, MadeFor)> = None;
    let _: fn(&Client, fn()) -> Gateway = Client::gateway;
    let _: fn(Config, MemoryStore) -> Opened = Host::manual;
    let _: fn(Config, &std::path::Path, MemoryTransport, Inbox) -> Opened = Host::open;
    let _: fn(Config, MemoryStore, MemoryTransport, Inbox) -> Opened = Host::with_storage;
    let _: fn(Config, Log, Restored, MemoryTransport, Inbox) -> Opened = Host::new;
    let _: fn(Host, Clock, Entropy) -> Host = Host::simulated;
};

#[test]
fn former_names_of_the_gateway_types_remain() {
    use quorate::client;

    assert_eq!(TypeId::of::<client::Ask>(), TypeId::of::<client::GatewayRequest>());
    assert_eq!(TypeId::of::<client::GuestAnswer>(), TypeId::of::<client::GatewayAnswer>());
    assert_eq!(TypeId::of::<client::Told>(), TypeId::of::<client::GatewayEvent>());
}

#[cfg(feature = "zookeeper")]
#[test]
#[expect(elided_lifetimes_in_paths, reason = "the macro takes bare names")]
fn hidden_paths_of_the_protocol_name_the_documented_types() {
    use quorate::zookeeper::{self, proto};

    assert_same!(zookeeper, proto:
        AclEntry, AuthPacket, ClientIdentity, ConnectRequest, ConnectResponse, Create2Response,
        CreateRequest, CreateTtlRequest, ErrorCode, EventType, GetAclResponse,
        GetChildren2Response, GetDataResponse, Id, JuteError, MultiHeader, NamesResponse,
        NumberResponse, OpCode, PartResponse, PathRecord, ReconfigRequest, ReplyHeader, Request,
        RequestHeader, Response, SaslRecord, SetAclRequest, SetDataRequest, SetWatches2Request,
        SetWatchesRequest, StatRecord, VersionRequest, WatchRequest, WatchedRequest, WatcherEvent,
        WatcherType, WhoAmIResponse,
    );
}

/// The fields and methods of these types are used by `examples/swarm` of earlier releases.
#[cfg(feature = "sim")]
const _: () = {
    use quorate::sim::{self, swarm};

    let _: Option<(swarm::Swarm, swarm::Report, swarm::Coverage)> = None;
    let _: fn(u64) -> Result<sim::InstancesReport, String> = sim::run_instances;
};

//! A ZooKeeper inside your application.
//!
//! `quorate` puts coordination into a service itself: a small tree of znodes that a majority of the
//! service's instances agrees on (Raft), with sessions that end when their owner does, watches that
//! resume without a gap, leader election, and locks with fencing tokens. One dependency, no server
//! beside the service, no async runtime.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::service::Term;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // The same on every instance, in every start.
//!     let member = quorate::Member::builder("orders")
//!         .data("data")
//!         .listen("0.0.0.0:7001")
//!         .founders(["orders-0:7001", "orders-1:7001", "orders-2:7001"])
//!         .start()?;
//!
//!     // Runs on one instance at a time.
//!     tokio::spawn(member.lead("/leader", |term| poll_the_queue(term)));
//!     // Shows the others that this one is there; comes back by itself after a lost session.
//!     let _here = member.register("/instances", "10.0.0.1:8000").await?;
//!     // The newest value, always at hand.
//!     let price = member.follow("/config/price").await?;
//!     loop {
//!         println!("the price is {:?}", price.changed().await?);
//!     }
//! }
//!
//! async fn poll_the_queue(term: Term) {
//!     loop {
//!         println!("this instance works, with fencing token {}", term.token());
//!         tokio::time::sleep(Duration::from_secs(1)).await;
//!     }
//! }
//! ```
//!
//! [`Member`] has the rest of what a service needs. Without a runtime, `.wait()` takes the place of
//! `.await`.
//!
//! # The layers
//!
//! - [`member`]: an instance that finds the others, founds the cluster or joins it, and mends it.
//! - [`service`]: what an instance of a service does: lead, register, follow a setting. What most
//!   applications use; a [`Member`] has its methods.
//! - [`client`]: handles for threads and for futures, of which the former is made: sessions,
//!   watches, locks, transactions.
//! - [`driver`]: one turn of the run loop over a node, a log and a transport; a thread around it.
//! - [`tcp`]: a transport on standard sockets. [`driver::Transport`] is the seam for another.
//! - [`wal`]: the durable log and snapshot files, behind the seam [`wal::Fs`].
//! - [`recipes`]: election and lock as state machines without IO, over the layouts of the ZooKeeper
//!   world.
//! - `zookeeper` (a feature): ZooKeeper's client protocol, for clients that exist already.
//! - `sim` (a feature): a simulated cluster with the application on it, for tests.
//! - [`node`]: the sans-IO core. It owns no thread, clock, socket, file or random source, and all
//!   of the above stands on its public run loop: an application can drive it by hand.
//!
//! A [`Member`] is made of these. An application that gives out ids and addresses itself puts them
//! together in its own way:
//!
//! ```no_run
//! use std::time::Duration;
//! use quorate::{ClusterId, Config, NodeId, driver::{Driver, Host, Inbox}, tcp::TcpTransport};
//!
//! let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("not 0"));
//! let cluster = ClusterId::named("orders");
//! let inbox = Inbox::new();
//! let network = TcpTransport::bind(ids[0], cluster, "10.0.0.1:7001", inbox.clone())?;
//! network.connect(ids[1], "10.0.0.2:7001")?;
//! network.connect(ids[2], "10.0.0.3:7001")?;
//! let config = Config::founding(cluster, ids[0], ids).build()?;
//! let node = Driver::spawn(Host::open(config, "data".as_ref(), network, inbox)?)?;
//!
//! let session = node.client().open_session(Duration::from_secs(10)).wait()?;
//! let lock = session.lock(&"/locks/report".parse()?).wait()?;
//! println!("held, fenced by token {}", lock.token());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! docs/members.md tells how such members are added, replaced and stopped.
//!
//! # The run loop
//!
//! **Feed inputs, then drain [`Node::ready`](node::Node::ready) until it is empty; tick only a
//! drained node. What must be durable first comes out of
//! [`Node::persisted`](node::Node::persisted), and only there.** The token that says so can be
//! neither copied nor skipped. `examples/embed.rs` is such a loop, in 150 lines.
//!
//! # What it promises
//!
//! While a majority of the voters lives, disks keep what they synced, and members fail by crashing:
//!
//! - An acknowledged write is on the disks of a majority, and is never lost or done twice. A
//!   session's commands apply exactly once and in order, over any loss or change of leader.
//! - Every replica goes through the same states. [`Consistency`](node::Consistency) says on each
//!   read how fresh the answer must be; a linearizable one asks a majority.
//! - A watch tells each change once, in order, a transaction's changes together, before any reply
//!   that shows them. It resumes on any member; what is too old ends it with
//!   [`Compacted`](node::WatchEnd::Compacted), never with a silent gap.
//! - No session ends before its time to live has passed since the newest acknowledged keep-alive
//!   was sent, as long as clocks drift by less than
//!   [`max_drift_ppm`](ConfigBuilder::max_drift_ppm); an outage ends none. A session may expire
//!   late: by one renewal interval plus a tick, one more interval for each change of leader, and
//!   the length of any outage.
//! - Each ownership has a token, the zxid that created its node, and tokens grow. A write guarded
//!   by one ([`Check::Czxid`]) takes effect only while it is still the owner's.
//! - Lists of rights, as ZooKeeper has them, hold for reads, watches and writes; quotas bound
//!   subtrees.
//! - What goes wrong is a typed error: [`outcome_unknown`](client::Error::outcome_unknown) tells
//!   whether the request may have taken effect. A member that cannot go on safely ends with a cause
//!   and a remedy, see [`Ended`](node::Ended).
//!
//! # What it is not
//!
//! A database: the tree lives in memory, on every member. Byzantine fault tolerance: members trust
//! each other. Encrypted by itself: connections are plain until they have certificates (feature
//! `tls`); without, run it where the network is trusted.
//!
//! # Cargo features
//!
//! | feature | adds | default |
//! |---|---|---|
//! | `wal` | the durable log | yes |
//! | `driver` | hosts, threads, client handles | yes |
//! | `tcp` | the TCP transport | yes |
//! | `tls` | certificates for members and for ZooKeeper's clients | no |
//! | `tls-no-provider` | the same, without enabling a crypto provider in `rustls` | no |
//! | `zookeeper` | the ZooKeeper client protocol, and a listener for its clients | no |
//! | `metrics` | numbers of each member, through the facade of that name | no |
//! | `tracing` | the log as events of `tracing`, where no logger is given | no |
//! | `sim` | the deterministic simulator, for tests | no |
//!
//! Without any, the sans-IO [`node`] and the [`recipes`] remain.

#[cfg(feature = "driver")]
pub mod client;
mod command;
mod config;
mod consensus;
#[cfg(feature = "driver")]
pub mod driver;
#[cfg(all(any(test, fuzzing, feature = "sim"), feature = "wal"))]
#[doc(hidden)]
pub mod fuzz;
mod id;
#[cfg(feature = "tcp")]
pub mod member;
#[doc(hidden)]
pub mod mutant;
mod namespace;
#[cfg(feature = "driver")]
mod net;
pub mod node;
mod op;
mod path;
#[allow(missing_docs, unreachable_pub, clippy::all, rustdoc::all)] // generated code
#[cfg_attr(not(feature = "tcp"), allow(dead_code))] // of messages between instances
mod proto;
pub mod recipes;
mod record;
mod release;
#[cfg(feature = "driver")]
mod remote;
#[cfg(feature = "driver")]
mod remote_client;
mod request;
#[cfg(feature = "driver")]
pub mod service;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "tcp")]
pub mod tcp;
mod time;
#[cfg(feature = "tls-no-provider")]
pub mod tls;
#[cfg(feature = "wal")]
pub mod wal;
mod wire;
#[cfg(feature = "zookeeper")]
pub mod zookeeper;

/// The programs of the README and of the manual, as tests.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    pub struct Readme;
    #[doc = include_str!("../docs/members.md")]
    pub struct Members;
    #[doc = include_str!("../docs/service.md")]
    pub struct AService;
    #[doc = include_str!("../docs/clients.md")]
    pub struct Clients;
    #[cfg(feature = "tls-no-provider")]
    #[doc = include_str!("../docs/securing.md")]
    pub struct Securing;
    #[cfg(feature = "zookeeper")]
    #[doc = include_str!("../docs/sharing.md")]
    pub struct Sharing;
    #[cfg(feature = "sim")]
    #[doc = include_str!("../docs/testing.md")]
    pub struct Testing;
}

pub use command::CommandError;
#[cfg(feature = "tracing")]
pub use config::tracing_logger;
pub use config::{Config, ConfigBuilder, ConfigError, Limits};
pub use id::{
    Boot, ClusterId, Incarnation, LeaseId, Lineage, NodeId, Secret, SessionId, StoreId, Zxid,
};
#[cfg(feature = "tcp")]
pub use member::Member;
#[doc(hidden)]
pub use namespace::Replica;
pub use namespace::{Diff, Difference, DifferenceKind, Past, PastError, View};
pub use op::{
    AccessError, Acl, Check, Child, Children, Content, CreateMode, Detail, DigestId, Event,
    EventKind, Field, Filter, Grant, Guard, Identities, Identity, LeaseStat, Lifetime, LimitName,
    List, Op, OpError, Outcome, Owned, Page, Principal, Quota, Relation, Reply, Rights, Stat,
    Subject, Txn, Usage,
};
pub use path::{Path, PathError, PathPrefix};
pub use release::Release;
pub use time::Now;
pub use wire::{EntryKind, FrameError, HardState, LogEntry};

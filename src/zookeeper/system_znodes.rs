//! Creation of the `/zookeeper` znodes, and maintenance of `/zookeeper/config`.
//!
//! The *system znodes* are `/zookeeper` and its children `quota` and `config`. The last, the
//! *configuration*, lists the members and their addresses. A listener holds its clients' requests
//! back until these znodes are complete, and is then *established*. Every listener maintains the
//! configuration, with two activities that run side by side:
//!
//! - `Step` creates the znodes, and then rewrites the configuration whenever it is outdated.
//! - `refresh_config` keeps a local copy, from which the application learns whom to dial.
//!
//! A configuration is *inherited* if it comes from the backup that this cluster was restored from.
//! It then lists the servers of another cluster, and is ignored until it has been replaced.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    base::{
        id::{NodeId, Zxid},
        op::{
            Acl, CreateMode, Grant, Identities, Op, OpError, Principal, Rights, Stat, Txn, reserved,
        },
        path::Path,
    },
    client::{Client, Completion, Error, Written},
    core::{
        namespace::may_have_been_restored,
        node::{MemberEntry, Status},
        request::{Consistency, RequestError, SubmitError},
    },
    zookeeper::{
        options::ServerAddress,
        report::is_serving,
        servers::{self, Numbering},
    },
};

/// A state machine that creates the system znodes and updates the configuration when the membership
/// changes.
#[derive(Debug)]
pub(super) struct SystemZnodes {
    client: Client,
    servers: Arc<Mutex<Servers>>,
    /// The znodes still to be created. The next one is last.
    to_create: Vec<Op>,
    step: Step,
    /// The inputs that the configuration is known to reflect, or `None` if it must be compared
    /// again.
    published: Option<ConfigInputs>,
    /// The configuration as last read.
    config: String,
    /// Whether the configuration may have changed since it was read.
    is_copy_stale: bool,
    /// The local read of the configuration that `refresh_config` has in flight.
    config_read: Option<Completion<(Bytes, Stat)>>,
    /// A configuration that has been read, its `mzxid`, and the request for the status that will
    /// show whether this cluster wrote it or inherited it from a backup.
    unclassified: Option<(Bytes, Zxid, Box<Completion<Status>>)>,
    /// The `mzxid` of the last configuration whose origin is known, and whether it was inherited
    /// from a backup.
    classified: Option<(Zxid, bool)>,
    /// The mapping from member ids to the server numbers that clients see. It is known from the
    /// first status, which precedes the first use of a configuration.
    numbering: Numbering,
    /// The time of the next check for a change of the membership.
    next_check: Duration,
    setup: Setup,
}

/// The progress towards a configuration that clients may see.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Setup {
    /// The first write has not succeeded yet, or the last one has failed for a temporary reason.
    AwaitsLeader,
    /// Writes succeed, so the remaining steps follow quickly.
    UnderWay,
    /// The configuration has been written, has nothing to list, or cannot be written.
    Done,
}

/// The addresses of the members, shared with the listener's handle.
#[derive(Debug, Default)]
pub(super) struct Servers {
    /// The addresses to publish.
    pub(super) known: BTreeMap<NodeId, ServerAddress>,
    /// The addresses in the configuration.
    pub(super) found: BTreeMap<NodeId, ServerAddress>,
}

/// The inputs from which the configuration is derived.
#[derive(PartialEq, Eq, Debug)]
struct ConfigInputs {
    members: BTreeMap<NodeId, MemberEntry>,
    known: BTreeMap<NodeId, ServerAddress>,
}

/// The request in flight.
#[derive(Debug)]
enum Step {
    Idle,
    /// Creating the next system znode.
    Creating(Completion<Written>),
    /// Fetching the status to detect a membership change.
    CheckingMembers(Box<Completion<Status>>),
    /// Reading the configuration.
    Reading(Completion<(Bytes, Stat)>),
    /// Fetching the status again, so that it is at least as recent as the configuration.
    Comparing(Bytes, Stat, Box<Completion<Status>>),
    /// Writing the updated configuration.
    Writing(Completion<Written>),
}

impl SystemZnodes {
    pub(super) fn new(client: &Client, servers: &BTreeMap<NodeId, ServerAddress>) -> Self {
        let client = client.with_identities(Identities::superuser());
        let mut znodes = Self {
            client,
            servers: Arc::new(Mutex::new(Servers { known: servers.clone(), ..Servers::default() })),
            to_create: creations(),
            step: Step::Idle,
            published: None,
            config: String::new(),
            is_copy_stale: true,
            config_read: None,
            unclassified: None,
            classified: None,
            numbering: Numbering::default(),
            next_check: Duration::ZERO,
            setup: Setup::AwaitsLeader,
        };
        // Submit the first requests without waiting for a tick.
        znodes.tick(Duration::ZERO);
        znodes
    }

    /// Returns the contents of `/zookeeper/config`.
    pub(super) fn config(&self) -> &str {
        &self.config
    }

    pub(super) fn numbering(&self) -> Numbering {
        self.numbering
    }

    /// Returns whether clients may be served. Until then, the configuration may be incomplete, and
    /// a `reconfig` would omit servers.
    pub(super) fn is_established(&self) -> bool {
        self.setup == Setup::Done
    }

    /// Returns whether only a few quick steps remain until clients may be served.
    pub(super) fn is_being_established(&self) -> bool {
        self.setup == Setup::UnderWay
    }

    /// Returns a shared handle to the member addresses, which is kept up to date.
    pub(super) fn servers(&self) -> Arc<Mutex<Servers>> {
        Arc::clone(&self.servers)
    }

    /// Handles a change to the znode at `path`. A changed configuration must be read and compared
    /// with the members again.
    pub(super) fn notice(&mut self, path: &Path) {
        if path.as_str() == CONFIG {
            self.published = None;
            self.is_copy_stale = true;
        }
    }

    /// Starts the next step if the previous one has completed.
    pub(super) fn tick(&mut self, now: Duration) {
        self.refresh_config();
        self.step = match std::mem::replace(&mut self.step, Step::Idle) {
            Step::Idle => self.begin(now),
            Step::Creating(mut request) => match request.try_take() {
                None => Step::Creating(request),
                Some(Ok(_)) => self.znode_created(now),
                // Another listener, or an earlier run of this one, has created the znode.
                Some(Err(Error::Request(RequestError::Op(OpError::NodeExists { .. })))) => {
                    self.znode_created(now)
                }
                // Retry. The usual cause is that there is no leader yet.
                Some(Err(error)) => {
                    self.failed(&error);
                    self.begin(now)
                }
            },
            Step::CheckingMembers(mut request) => match request.try_take() {
                None => Step::CheckingMembers(request),
                Some(Ok(status)) if self.needs_comparison(&status) => match Path::new(CONFIG) {
                    Ok(path) => Step::Reading(self.client.get(&path, Consistency::Local)),
                    Err(_) => Step::Idle,
                },
                Some(_) => Step::Idle,
            },
            Step::Reading(mut request) => match request.try_take() {
                None => Step::Reading(request),
                Some(Ok((data, stat))) => {
                    Step::Comparing(data, stat, Box::new(self.client.status()))
                }
                Some(Err(_)) => {
                    // The znode may be missing, so make sure again that all of them exist.
                    self.to_create = creations();
                    Step::Idle
                }
            },
            Step::Comparing(data, stat, mut request) => match request.try_take() {
                None => Step::Comparing(data, stat, request),
                Some(Ok(status)) if is_serving(&status) => self.compare(status, &data, &stat),
                Some(_) => Step::Idle,
            },
            Step::Writing(mut request) => match request.try_take() {
                None => Step::Writing(request),
                // Whether the write succeeded or lost a race, the znode is read again.
                Some(written) => {
                    if let Err(error) = written {
                        self.failed(&error);
                    }
                    self.is_copy_stale = true;
                    Step::Idle
                }
            },
        };
    }

    /// Creates the next missing system znode, or else checks the membership if a check is due.
    fn begin(&mut self, now: Duration) -> Step {
        if let Some(op) = self.to_create.last() {
            return Step::Creating(self.client.txn(Txn::new(op.clone())));
        }
        // During the setup, clients are waiting, so the interval does not apply.
        if now < self.next_check && self.is_established() {
            return Step::Idle;
        }
        self.next_check = now.saturating_add(CHECK_INTERVAL);
        self.is_copy_stale = true;
        Step::CheckingMembers(Box::new(self.client.status()))
    }

    /// Refreshes the configuration with a local read. This must work without a leader, because
    /// members need the addresses to elect one.
    fn refresh_config(&mut self) {
        // A configuration that has been read is adopted only once the status shows whether it is
        // inherited. `written` is the zxid of its last write.
        if let Some((data, written, mut request)) = self.unclassified.take() {
            match request.try_take() {
                None => self.unclassified = Some((data, written, request)),
                Some(Ok(status)) => {
                    // A server that rejoins takes a new member id, from which the modulus gives its
                    // fixed number.
                    self.numbering = Numbering(status.id_modulus);
                    let is_inherited = is_inherited(written, &status);
                    self.classified = Some((written, is_inherited));
                    self.take_config(&data, is_inherited);
                }
                Some(Err(_)) => {}
            }
            return;
        }
        // `None` means that no read is in flight, and `Some(None)` that it has no result yet.
        let read = self.config_read.as_mut().map(Completion::try_take);
        match (read, Path::new(CONFIG)) {
            (None, Ok(path)) if self.is_copy_stale => {
                self.is_copy_stale = false;
                self.config_read = Some(self.client.get(&path, Consistency::Local));
            }
            (Some(Some(result)), _) => {
                self.config_read = None;
                let Ok((data, stat)) = result else { return };
                match self.classified {
                    // This version has been classified before, which saves asking for the status.
                    Some((written, is_inherited)) if written == stat.mzxid => {
                        self.take_config(&data, is_inherited);
                    }
                    _ => {
                        self.unclassified = Some((data, stat.mzxid, Box::new(self.client.status())))
                    }
                }
            }
            _ => {}
        }
    }

    /// Adopts the contents of the configuration, unless they are inherited from a backup.
    fn take_config(&mut self, data: &[u8], is_inherited: bool) {
        // The servers of a backup may still run, and must not be dialed or named to clients.
        let data = if is_inherited { &[] } else { data };
        self.config = String::from_utf8_lossy(data).into_owned();
        let mut servers = self.servers.lock();
        servers.found = servers::addresses(&self.config);
        // The setup is done once there is a configuration. Without known addresses, this listener
        // has nothing to write, so it does not wait for one.
        if !self.config.is_empty() || servers.known.is_empty() {
            self.setup = Setup::Done;
        }
    }

    /// Records that the next system znode exists, and starts the following step.
    fn znode_created(&mut self, now: Duration) -> Step {
        self.to_create.pop();
        self.setup = self.setup.max(Setup::UnderWay);
        self.begin(now)
    }

    /// Handles a failed write. If a retry would fail too, as with a quota, a limit or a full disk,
    /// the setup counts as done, so that clients do not wait for ever.
    fn failed(&mut self, error: &Error) {
        self.setup = match error {
            _ if self.is_established() => return,
            // Another listener has written the configuration first, and it is read again.
            Error::Request(RequestError::Op(OpError::BadVersion { .. })) => return,
            Error::Request(RequestError::Op(_))
            | Error::Submit(SubmitError::DiskFull | SubmitError::Limit { .. }) => Setup::Done,
            _ => Setup::AwaitsLeader,
        };
    }

    /// Returns whether the configuration may be outdated, and the member is in a state to update
    /// it.
    fn needs_comparison(&self, status: &Status) -> bool {
        is_serving(status) && self.published.as_ref() != Some(&self.inputs(status))
    }

    fn inputs(&self, status: &Status) -> ConfigInputs {
        ConfigInputs { members: status.members.clone(), known: self.servers.lock().known.clone() }
    }

    /// Updates an outdated configuration, on condition that it has not changed since it was read.
    fn compare(&mut self, status: Status, data: &[u8], stat: &Stat) -> Step {
        let cluster = (status.id, status.zxid, &status.members);
        let inputs = self.inputs(&status);
        // An inherited configuration is replaced as a whole, so that none of its addresses is kept.
        let rewritten = if !data.is_empty() && is_inherited(stat.mzxid, &status) {
            Some(servers::text(&status.members, |id| inputs.known.get(&id).cloned(), status.zxid))
        } else {
            let current = String::from_utf8_lossy(data);
            servers::rewritten(&current, cluster, &inputs.known)
        };
        match (rewritten, Path::new(CONFIG)) {
            (Some(text), Ok(path)) => {
                Step::Writing(self.client.txn(config_update(path, text.into(), stat.version)))
            }
            _ => {
                self.published = Some(inputs);
                // A configuration that is not empty ends the setup only once `refresh_config` has
                // read it, because the responses to monitoring commands use that copy.
                if data.is_empty() {
                    self.setup = Setup::Done;
                }
                Step::Idle
            }
        }
    }
}

/// Returns whether a znode that was last changed at the zxid `written` comes from a backup. Only a
/// cluster with predecessors can have been restored. A restore makes the zxids jump by 2^40, so a
/// znode that was written at least that far before the current zxid predates one.
fn is_inherited(written: Zxid, status: &Status) -> bool {
    !status.predecessors.is_empty() && may_have_been_restored(written, status.zxid)
}

/// Returns the operations that create the system znodes. They are taken from the end, so the parent
/// is last.
fn creations() -> Vec<Op> {
    let node = |path: &str, acl| {
        let path = Path::new(path).ok()?.into();
        Some(Op::Create { path, data: Bytes::new(), mode: CreateMode::Persistent, acl: Some(acl) })
    };
    // As in ZooKeeper, clients may read the configuration, but only a superuser may change it.
    let read = Grant { principal: Principal::World, rights: Rights::READ };
    let readable = Acl::new([read]).unwrap_or_else(|_| Acl::open());
    let creations = [
        node(CONFIG, readable),
        node("/zookeeper/quota", Acl::open()),
        node("/zookeeper", Acl::open()),
    ];
    creations.into_iter().flatten().collect()
}

/// Returns the transaction that replaces this version of `/zookeeper/config`, which is at `path`.
pub(super) fn config_update(path: Path, data: Bytes, version: u64) -> Txn {
    Txn::new(Op::Set { path, data, version: Some(version) }).for_recipe()
}

pub(super) const CONFIG: &str = reserved::SERVER_LIST;
/// The interval between membership checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

//! Opening, creating and replacing the store of an instance, and starting a node on it
//! (docs/design/instances.md, "Lifecycle").
//!
//! A node is superseded if it has begun to bootstrap or join the wrong cluster. A bootstrap is
//! wrong if a cluster answers that does not list the node. A join is wrong if only another cluster
//! answers, or if two answer before the node knows which lineage it joins. The wrong cluster may
//! already have added the member id, so the instance needs a new one.

use std::{path::PathBuf, time::Duration};

use slog::{error, warn};

use super::Instance;
use crate::{
    base::{
        config::{Config, ConfigBuilder},
        id::NodeId,
        time::doubled,
    },
    core::node::{
        DiskFault, Ended, LocalRecordError, OpenError, OwnerReport, Status,
        bootstrap_check::BootstrapApproval,
    },
    driver::{Host, HostError},
    member::{
        MemberError,
        anchor::UnstartedStore,
        controller::NodeStart,
        data_dir::{DataDir, FOUNDING, InstanceStore, JOINS, REPAIRS, RESCUED},
        discovery,
        introduction::LogPosition,
        succession::RescuedState,
    },
    storage::wal::WalError,
};

/// The stores on which no node runs yet, and the history of the instance's repairs.
#[derive(Debug, Default)]
pub(super) struct Stores {
    /// An open store without data, which no node uses yet.
    blank: Option<InstanceStore>,
    /// The node of an existing store, with its boot counter. It does not run until the controller
    /// has checked that the store is no copy, and that its cluster has not been replaced.
    unverified: Option<(Host, u64)>,
    /// Whether the running node started without data.
    started_empty: bool,
    /// The error that made the store unusable, until the store is replaced.
    damage: Option<MemberError>,
    /// The time at which the file `REPAIRS`, which lists the recent repairs, is deleted.
    clear_repairs_at: Option<Duration>,
    /// The number of times that this process has set a store aside in order to rejoin.
    rejoin_count: u32,
}

impl Stores {
    /// Closes the stores on which no node runs, which releases the lock of the directory.
    pub(super) fn close(&mut self) {
        self.blank = None;
        self.unverified = None;
    }
}

impl Instance {
    /// Starts a node on the existing store, if that has the data of a member.
    pub(super) fn resume(&mut self, now: Duration) -> Result<Option<Host>, MemberError> {
        // The file `RESCUED` exists only while a rescue is unfinished.
        if let Some(state) = RescuedState::load(&self.dir)? {
            // Only a cluster with founders writes the file `RESCUED`. The error's `has_anchor`
            // describes the store's cluster, and not this instance.
            if self.has_anchor {
                let dir = self.dir.path.clone();
                return Err(MemberError::OtherKindOfCluster { dir, has_anchor: false });
            }
            return self.start_rescued_cluster(state, now).map(Some);
        }

        let result = match self.dir.open_store() {
            Ok(Some(store)) if store.restored.has_state() => {
                let config = self.config_for(&store);
                self.open_node(store, config, now).and_then(|node| self.verify(node, now))
            }
            Ok(blank) => {
                self.stores.blank = blank;
                // Reading no bytes only tests whether the file exists.
                let has_met_cluster = self.dir.read(JOINS, 0)?.is_some();
                self.controller.lock().store_absent(has_met_cluster, now);
                Ok(None)
            }
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(host) => Ok(host),
            Err(error) => {
                self.await_repair(error, now)?;
                Ok(None)
            }
        }
    }

    /// Returns the node of a store that has turned out not to be a copy.
    pub(super) fn resume_verified(&mut self, now: Duration) -> Option<Host> {
        let (mut host, boot) = self.stores.unverified.take()?;
        // The controller's reports since this node was opened have reached no running node, so the
        // next one must be sent even if it is unchanged.
        self.sent_report = OwnerReport::default();
        // The node must know the latest commit in the anchor's record before its first tick. A
        // store that was rolled back to a time with one voter would otherwise elect itself.
        host.node_mut().set_recorded(self.controller.lock().report().for_node.recorded);
        self.controller.lock().node_started(host.id(), boot, NodeStart::Resume, now);
        Some(host)
    }

    /// Closes a store whose original runs at `address`.
    pub(super) fn reject_copy(&mut self, address: String) -> MemberError {
        self.stores.unverified = None;
        MemberError::Copy { address }
    }

    /// Takes the node of an existing store and its boot counter. Returns the node unless the
    /// controller must check the store first, in which case `resume_verified` does.
    fn verify(
        &mut self,
        (host, boot): (Host, u64),
        now: Duration,
    ) -> Result<Option<Host>, MemberError> {
        let namespace = host.node().namespace();
        let has_anchor = namespace.ancestry().is_anchored;
        if has_anchor != self.has_anchor {
            return Err(MemberError::OtherKindOfCluster { dir: self.dir.path.clone(), has_anchor });
        }

        let status = host.node().status();
        let log_end = LogPosition::end_of(&status);
        let Status { id, lineage, predecessors, .. } = status;
        let store = UnstartedStore { id, lineage, predecessors, log_end };
        let must_wait = self.controller.lock().store_found(store, now);
        self.stores.unverified = Some((host, boot));
        Ok(if must_wait { None } else { self.resume_verified(now) })
    }

    /// Starts a node that bootstraps the cluster as the founder `id`.
    pub(super) fn bootstrap(
        &mut self,
        id: NodeId,
        approval: &BootstrapApproval,
        now: Duration,
    ) -> Result<Host, MemberError> {
        approval.log(&self.logger);
        let controller = self.controller.lock();
        let founders = controller.settings().founder_ids();
        if let Some(warning) = discovery::loopback_warning(controller.settings()) {
            warn!(self.logger, "{}", warning);
        }
        drop(controller);

        // A blank store is reused only if it has this id, and has not begun as that of a joiner.
        // `is_of_founder` returns `None` if no node has used the store.
        let blank = self
            .stores
            .blank
            .take()
            .filter(|store| store.id == id && store.is_of_founder() != Some(false));
        let store = match blank {
            Some(store) => store,
            None => self.dir.create_store(id)?,
        };
        // The controller's check has given the approval, so the node needs no check of its own.
        let config = Config::founding(self.dir.cluster, id, founders).checked_by_owner(true);
        self.start_node(store, config, NodeStart::Bootstrap, now)
    }

    /// Starts a node that joins `cluster`.
    pub(super) fn join(
        &mut self,
        cluster: &discovery::Cluster,
        now: Duration,
    ) -> Result<Host, MemberError> {
        // A founder's blank store is reused only if the cluster lists it: the other founders may
        // have completed a bootstrap with that store, without this instance learning of it.
        let blank = self.stores.blank.take().filter(|store| {
            cluster.members.contains(&store.id) || store.is_of_founder() != Some(true)
        });
        let store = match blank {
            Some(store) => store,
            None => self.create_store_with_random_id()?,
        };

        let start = match store.is_of_founder() {
            Some(true) => NodeStart::Bootstrap,
            _ => NodeStart::Join(cluster.lineage),
        };
        // `checked_by_owner(false)` forbids the node to bootstrap, so a founder's node can only
        // join the bootstrap that its peers have finished.
        let config = self.config_for(&store).checked_by_owner(false);
        self.start_node(store, config, start, now)
    }

    /// Handles the end of the node. Returns the next one, if it starts at once.
    pub(super) fn node_ended(
        &mut self,
        ended: Ended,
        now: Duration,
    ) -> Result<Option<Host>, MemberError> {
        let controller = self.controller.lock();
        let is_replacing = controller.is_replacing();
        let is_leaving = controller.is_leaving();
        drop(controller);

        // `Succeeded` means that the controller has stopped the node with `Action::StopNode`.
        match ended {
            // This instance rescues its cluster.
            Ended::Succeeded if is_replacing => return self.rescue(now).map(Some),
            Ended::Succeeded if self.has_anchor => self.retire_store(now)?,
            Ended::Removed { .. } if is_leaving && self.has_anchor => {
                // The store is given up, because a restart on it could revive the cluster after
                // that has closed. The instance has left in any case, so an error here does not
                // fail its shutdown.
                if let Err(error) = self.dir.give_up_store() {
                    warn!(self.logger, "cannot set the store aside"; "why" => %error);
                }
                return Err(ended.into());
            }
            // An instance that is leaving starts no further node.
            _ if is_leaving => return Err(ended.into()),
            Ended::Removed { .. } => {
                self.rejoin(&ended.to_string(), DataDir::set_aside_removed, now)?
            }
            // Another survivor has rescued the cluster, or the node has bootstrapped the wrong
            // cluster, or has asked to join it.
            Ended::Succeeded => self.rejoin(&ended.to_string(), DataDir::set_aside, now)?,
            // The peers know this id or this address with another store. The local store is given
            // up only if it has begun empty. One with data is left to an operator: it may belong to
            // a second cluster, and have writes that exist nowhere else.
            Ended::Wiped { .. } | Ended::SecondCluster if self.stores.started_empty => {
                self.controller.lock().abandon_second_cluster();
                self.rejoin(&ended.to_string(), DataDir::set_aside, now)?
            }
            _ => self.await_repair(ended.into(), now)?,
        }
        Ok(None)
    }

    /// Notes the repair in the file `REPAIRS`, sets the store aside, and looks for the cluster.
    pub(super) fn replace_damaged_store(&mut self, now: Duration) -> Result<(), MemberError> {
        let cause = self.stores.damage.take().map(|damage| damage.to_string()).unwrap_or_default();
        let repairs = self.dir.read_text(REPAIRS)?.unwrap_or_default();
        self.dir.write(REPAIRS, format!("{repairs}{}\n", cause.replace('\n', " ")).as_bytes())?;
        self.rejoin(&cause, DataDir::set_aside, now)
    }

    /// Does the work on the store that is due without any event.
    pub(super) fn check_stores(&mut self, now: Duration) -> Result<(), MemberError> {
        // A rescue is complete once the new cluster has recorded which one it replaces.
        if self.succession.poll() {
            self.dir.remove(RESCUED)?;
        }
        if self.stores.clear_repairs_at.take_if(|at| now >= *at).is_some() {
            self.dir.remove(REPAIRS)?;
        }

        // Probes may have shown that every known address is this instance's own. No peer can then
        // permit the repair.
        let is_hopeless =
            self.stores.damage.is_some() && !self.controller.lock().may_have_peers(None);
        if is_hopeless {
            if let Some(damage) = self.stores.damage.take() {
                return Err(damage);
            }
        }
        Ok(())
    }

    /// Waits for permission to replace the store, if `error` is damage that peers can repair.
    fn await_repair(&mut self, error: MemberError, now: Duration) -> Result<(), MemberError> {
        if !is_damage(&error) {
            return Err(error);
        }
        // The id is unknown if the damage is in the manifest.
        let id = self.dir.owner().unwrap_or(None);
        // Without another member, no data exists to replace the store from.
        if !self.has_anchor && !self.controller.lock().may_have_peers(id) {
            return Err(error);
        }

        let attempts = self.dir.read_text(REPAIRS)?.map_or(0, |text| text.lines().count());
        if attempts >= REPAIRS_MAX {
            let file = self.dir.path.join(REPAIRS);
            return Err(MemberError::TooManyRepairs { attempts, file, cause: Box::new(error) });
        }

        error!(self.logger, "the store is damaged"; "why" => %error);
        self.controller.lock().store_damaged(error.to_string(), now);
        self.stores.damage = Some(error);
        self.stores.clear_repairs_at = None;
        if self.has_anchor {
            // The anchor keeps an empty instance from founding, so no peer needs to agree. The file
            // `FOUNDING`, with the lineage that this instance has tried to found, must go, or the
            // instance could found the same lineage a second time.
            self.remove_anchor_file(FOUNDING)?;
            return self.replace_damaged_store(now);
        }
        Ok(())
    }

    /// Sets the store aside, and looks for the cluster again.
    fn rejoin(
        &mut self,
        cause: &str,
        set_aside: fn(&DataDir) -> Result<PathBuf, WalError>,
        now: Duration,
    ) -> Result<(), MemberError> {
        // An unfinished rescue is abandoned, because the next start would otherwise repeat it.
        // `JOINS` is written before the store goes, so that a restart cannot bootstrap a second
        // cluster.
        self.succession.record(None);
        self.dir.remove(RESCUED)?;
        self.dir.write(JOINS, b"")?;
        let aside = set_aside(&self.dir)?;
        warn!(self.logger, "rejoining the cluster with an empty store";
            "why" => cause, "old store" => %aside.display());

        // The delay keeps an instance that is rejected again and again from filling its disk.
        let delay = doubled(REJOIN_DELAY, self.stores.rejoin_count.min(REJOIN_DOUBLINGS_MAX));
        self.stores.rejoin_count += 1;
        let has_met_cluster = true;
        self.controller.lock().store_absent(has_met_cluster, now + delay);
        Ok(())
    }

    /// Saves the state of the stopped node's store, and starts a new cluster from that state.
    fn rescue(&mut self, now: Duration) -> Result<Host, MemberError> {
        let missing = WalError::Missing { file: self.dir.path.join(crate::storage::wal::MANIFEST) };
        let store = self.dir.open_store()?.ok_or(missing)?;
        let config = (self.configure)(self.config_for(&store)).build()?;
        let (state, _) = RescuedState::extract(config, store)?;
        state.save(&self.dir)?;
        self.start_rescued_cluster(state, now)
    }

    /// Bootstraps the cluster of a rescue, or continues where that was interrupted.
    fn start_rescued_cluster(
        &mut self,
        state: RescuedState,
        now: Duration,
    ) -> Result<Host, MemberError> {
        // A store with another id than the survivor's was created by an interrupted attempt.
        let existing = match self.dir.owner()? {
            Some(id) if id != state.old_id => self.dir.open_store()?,
            _ => None,
        };
        let store = match existing {
            Some(store) => store,
            None => self.create_store_with_random_id()?,
        };

        // The interrupted attempt may have got as far as writing the state.
        let config = if store.restored.has_state() {
            self.config_for(&store)
        } else {
            Config::restoring(self.dir.cluster, store.id, [store.id], [state.image])
                .found_at_once(true)
        };
        // The new cluster writes to its tree which cluster it replaces, so that the other survivors
        // give up their stores. Unlike a restored cluster, a `rescued` one serves without waiting
        // for its configured voters.
        self.succession.record(Some(state.lineage));
        self.start_node(store, config.rescued(), NodeStart::Rescue, now)
    }

    fn create_store_with_random_id(&mut self) -> Result<InstanceStore, WalError> {
        let id = self.dir.random_id()?;
        self.dir.create_store(id)
    }

    /// Returns the kind of configuration that the store was created with.
    pub(super) fn config_for(&self, store: &InstanceStore) -> ConfigBuilder {
        if store.is_of_founder() != Some(true) {
            return Config::joining(self.dir.cluster, store.id);
        }
        let mut founders = self.controller.lock().settings().founder_ids();
        founders.insert(store.id);
        // The list of configured members is empty, or the node would compare the founders' ids with
        // the voters, which may have changed since the bootstrap.
        Config::founding(self.dir.cluster, store.id, founders).configured_members([])
    }

    /// Creates the node for `store`, and tells the controller that it has started.
    pub(super) fn start_node(
        &mut self,
        store: InstanceStore,
        config: ConfigBuilder,
        start: NodeStart,
        now: Duration,
    ) -> Result<Host, MemberError> {
        let (host, boot) = self.open_node(store, config, now)?;
        self.controller.lock().node_started(host.id(), boot, start, now);
        Ok(host)
    }

    /// Returns the node for `store`, and its boot counter.
    fn open_node(
        &mut self,
        store: InstanceStore,
        config: ConfigBuilder,
        now: Duration,
    ) -> Result<(Host, u64), MemberError> {
        let InstanceStore { log, restored, .. } = store;
        let boot = restored.boot.counter;
        self.stores.started_empty = !restored.has_state();
        self.stores.clear_repairs_at = Some(now + CLEAR_REPAIRS_AFTER);

        let founders = self.controller.lock().settings().founders.len();
        // Founders are configured by address and not by id, so the node gets only their number. The
        // controller compares them with the voters. It also chooses the voters, so the node refuses
        // other promotions and demotions (`voters_chosen_by_owner`).
        let config = config.configured_voters(founders).configured_members([]);
        let mut config = (self.configure)(config.voters_chosen_by_owner());
        if self.has_anchor {
            // TTLs are limited, so that the next cluster knows when all leases have expired.
            config = config.anchored_ttls();
        }
        let host = (self.make_host)(config.build()?, log, restored)?;

        // The new node has received no report, so the next one must be compared with the default.
        self.sent_report = OwnerReport::default();
        Ok((host, boot))
    }
}

/// Returns whether the contents of the store are corrupt or were rolled back.
///
/// A snapshot that has a valid checksum but cannot be decoded may be from a later release, and so
/// does not count.
fn is_damage(error: &MemberError) -> bool {
    match error {
        MemberError::Store(error) => error.is_damage(),
        MemberError::Host(HostError::Node(error)) => matches!(
            error,
            OpenError::Local(LocalRecordError::RolledBack)
                | OpenError::NoSnapshot
                | OpenError::Log { .. }
        ),
        // A violated invariant is a bug, which an empty store would not cure.
        MemberError::Ended(ended) if ended.is_violation() => false,
        MemberError::Ended(ended) => matches!(
            ended,
            // The store lacks writes that this member had confirmed to its peers.
            Ended::RolledBack { .. }
                | Ended::Forgot { .. }
                // Raft can notice a rollback before the peers do.
                | Ended::Consensus { .. }
                | Ended::DiskFailed { fault: DiskFault::Damaged, .. }
        ),
        _ => false,
    }
}

/// The number of consecutive repairs after which the disk is considered broken.
const REPAIRS_MAX: usize = 5;
/// The time for which a node must run before earlier repairs no longer count.
const CLEAR_REPAIRS_AFTER: Duration = Duration::from_secs(3_600);
/// The wait before an instance rejoins. It doubles with each store that the process sets aside.
const REJOIN_DELAY: Duration = Duration::from_millis(100);
/// Limits that wait to about 100 s.
const REJOIN_DOUBLINGS_MAX: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_entries_are_damage_and_other_failures_are_not() {
        let why = || "durable entries were lost".to_owned();
        assert!(is_damage(&Ended::Consensus { why: why() }.into()));
        // `is_violation` recognizes a bug by the beginning of this text.
        let violation = "an internal invariant is violated: entry 7 follows entry 5".to_owned();
        assert!(!is_damage(&Ended::Consensus { why: violation }.into()));
        assert!(!is_damage(&Ended::DiskFailed { fault: DiskFault::Failed, why: why() }.into()));
        let file = std::path::PathBuf::from("MANIFEST");
        let denied = WalError::io("open", &file, std::io::ErrorKind::PermissionDenied.into());
        assert!(!is_damage(&denied.into()));
        assert!(!is_damage(&WalError::Version { file, found: 9, supported: 1 }.into()));
    }
}

//! The steps that an instance with an anchor takes in its data directory (docs/design/anchor.md,
//! "Files").
//!
//! An instance that has left its cluster also sets its store aside. If the cluster closed later and
//! its record were deleted, an instance that restarted on that store would bring the cluster back.
//!
//! A damaged store is set aside at once, which makes the instance empty. With a list of founders, a
//! peer must first confirm that a quorum exists without that store, but here the record prevents a
//! second founding.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use slog::{info, warn};

use super::{Instance, finished};
use crate::{
    base::{
        config::{
            ANCHORED_TTL_MAX, AnchoredStart, Config, RecoveryWait, recovery::round_up_to_seconds,
        },
        id::{Lineage, NodeId, Zxid},
        mutant::Mutant,
        time::Downtime,
    },
    core::namespace::RESTORE_JUMP,
    driver::Host,
    member::{
        MemberError,
        anchor::{KeptData, Record, SpaceShortage, State, running_record},
        controller::NodeStart,
        data_dir::{ANCHORED, DataDir, FOUNDING, SURVIVOR},
        introduction::LogPosition,
        succession::RescuedState,
    },
    storage::wal::{NEW_STORE_BYTES, WalError},
};

/// The contents of the file `SURVIVOR`.
struct SurvivorFile {
    /// The owner of the store from which the data was taken.
    old_id: NodeId,
    /// The record of the former cluster, and the end of the log, by which the survivor with the
    /// most recent data is chosen.
    kept: KeptData,
    /// A snapshot of the state after the whole log of that store. It is empty if the cluster has
    /// closed.
    image: Bytes,
}

impl Instance {
    /// Completes an interrupted [`retire_store`](Self::retire_store), before the store is opened.
    pub(super) fn prepare_for_anchor(&mut self) -> Result<(), WalError> {
        // Reading no bytes only tests whether the file exists.
        if self.dir.read(ANCHORED, 0)?.is_none() {
            self.dir.write(ANCHORED, b"")?;
        }

        // If the store still has the id from which the kept data was taken, a crash has kept that
        // store from being set aside.
        let old_id = self.reload_anchor_files()?;
        // A damaged manifest is dealt with when the store is opened.
        if old_id.is_some() && self.dir.owner().unwrap_or(None) == old_id {
            self.dir.set_aside_replaced()?;
        }
        Ok(())
    }

    /// Takes the store of a cluster that has ended out of use, so that a restart cannot revive the
    /// cluster.
    pub(super) fn retire_store(&mut self, now: Duration) -> Result<(), MemberError> {
        let mut controller = self.controller.lock();
        let is_closing = controller.anchor().is_closing();
        let is_closed = controller.anchor().is_closed();
        drop(controller);

        self.stores.close();
        // Only a cluster that was replaced needs its tree kept. If this instance closes the
        // cluster, or another has, the next one starts with an empty tree.
        if is_closing {
            self.close_cluster()?;
        } else if is_closed {
            self.dir.give_up_store()?;
            info!(self.logger, "gave up the store of a cluster that has closed");
        } else {
            self.keep_data()?;
        }
        // A cluster has existed, so the instance must not take its empty directory for a first
        // start.
        let has_met_cluster = true;
        self.controller.lock().store_absent(has_met_cluster, now);
        Ok(())
    }

    /// Replaces the store by an image of its state in the file `SURVIVOR`, from which a later
    /// cluster can continue.
    fn keep_data(&mut self) -> Result<(), MemberError> {
        let Some(store) = self.dir.open_store()?.filter(|store| store.restored.has_state()) else {
            return Ok(self.dir.give_up_store()?);
        };
        let config = (self.configure)(self.config_for(&store)).build()?;
        let (state, status) = RescuedState::extract(config, store)?;
        let kept =
            KeptData { record: running_record(&status), log_end: LogPosition::end_of(&status) };
        let survivor = SurvivorFile { old_id: state.old_id, kept, image: state.image };
        self.dir.write(SURVIVOR, &survivor.encode(&self.cluster_name()))?;

        let aside = self.dir.set_aside_replaced()?;
        warn!(self.logger, "left the cluster, because the anchor no longer names it";
            "old store" => %aside.display());
        self.set_anchor_files(Some(survivor))?;
        Ok(())
    }

    /// Gives up the tree of the last member, whose node has stopped, and has the protocol write a
    /// closed record. This needs neither disk space nor a copy of the tree.
    fn close_cluster(&mut self) -> Result<(), WalError> {
        let status = self.controller.lock().status().cloned().expect("it was the last voter");
        // The holder of a session that remains still believes in its lease, so the record must make
        // the next cluster wait. Without the node's final state, any TTL is possible.
        let state = self.state_at_stop.take();
        let longest_ttl = state.as_ref().map_or(ANCHORED_TTL_MAX, |state| state.longest_ttl);
        let wait = if Mutant::ClosesUnderLease.active() {
            Duration::ZERO
        } else {
            round_up_to_seconds(longest_ttl)
        };
        let mut record =
            Record { state: State::Closed, wait: Some(wait), ..running_record(&status) };
        if let Some(state) = state {
            record.positions = self.final_survey(&state).positions;
        }
        let kept = KeptData { record, log_end: LogPosition::end_of(&status) };
        let survivor = SurvivorFile { old_id: status.id, kept, image: Bytes::new() };

        // The file only lets a restart finish the closing, so the closing goes on without it if the
        // disk is full.
        match self.dir.write(SURVIVOR, &survivor.encode(&self.cluster_name())) {
            Ok(()) | Err(WalError::NoSpace { .. }) => {}
            Err(error) => return Err(error),
        }
        self.dir.give_up_store()?;
        info!(
            self.logger,
            "closing the cluster, because its last instance stops: the next \
            cluster starts with an empty tree"
        );
        self.set_anchor_files(Some(survivor))
    }

    /// Tells the protocol once the node of the last voter has stopped serving, and gives it the
    /// final positions of the schedules.
    pub(super) fn poll_suspension(&mut self) {
        let Some(Ok(Some(state))) = finished(&mut self.calls.suspension) else { return };
        let survey = self.final_survey(&state);
        let mut controller = self.controller.lock();
        controller.anchor().set_survey(state.view.lineage(), survey);
        controller.anchor().set_suspended(state.longest_ttl);
    }

    /// Deletes former stores if a new cluster needs their space. Returns the shortage that remains.
    pub(super) fn make_room_to_found(&self) -> Option<SpaceShortage> {
        // Nothing is deleted unless space is short.
        self.space_shortage()?;
        // After an error, the shortage remains, and the instance reports that.
        let _ = self.dir.delete_expendable_stores();
        self.space_shortage()
    }

    /// Returns the lack of disk space that would keep a new cluster from starting here, if any.
    fn space_shortage(&self) -> Option<SpaceShortage> {
        let free_bytes = self.dir.fs.free_bytes(&self.dir.path).ok()?;
        let data_bytes = match self.controller.lock().member_status() {
            // The tree is written to the file `SURVIVOR`, and then to the new store.
            Some(status) => status.tree_bytes.saturating_mul(2),
            // An instance that is not a member already has any kept data in that file, and only
            // copies it to the new store.
            None => self.kept_bytes,
        };
        let needed_bytes = data_bytes.saturating_add(NEW_STORE_BYTES);
        if free_bytes < needed_bytes {
            Some(SpaceShortage { free_bytes, needed_bytes })
        } else {
            None
        }
    }

    /// Deletes the file `SURVIVOR` or `FOUNDING`.
    pub(super) fn remove_anchor_file(&mut self, name: &str) -> Result<(), WalError> {
        self.dir.remove(name)?;
        self.reload_anchor_files()?;
        Ok(())
    }

    /// Writes the file `FOUNDING`, by which the instance recognizes its own record after a crash.
    pub(super) fn save_intent(&mut self, lineage: Lineage) -> Result<(), WalError> {
        self.dir.write(FOUNDING, lineage.to_string().as_bytes())?;
        self.has_anchor_files = true;
        Ok(())
    }

    /// Starts the first node of the cluster that `record` describes. After a crash, this is
    /// repeated with a new store unless the node has written its first state.
    pub(super) fn found(&mut self, record: &Record, now: Duration) -> Result<Host, MemberError> {
        let (&lineage, predecessors) = record.lineages.split_first().expect("it names a cluster");
        // The kept data counts only if it is of a cluster that the record continues.
        let survivor = self.load_survivor()?.filter(|survivor| {
            survivor.kept.record.lineage().is_some_and(|old| record.age_of_data(old).is_some())
        });
        self.stores.close();
        // An attempt to join or to found may have left a store without data.
        self.dir.give_up_store()?;
        let id = self.dir.random_id()?;
        let store = self.dir.create_store(id)?;

        // `generations` counts the new cluster and the predecessors whose tree it continues, and
        // `inherited` only those predecessors.
        let inherited = if survivor.is_some() { record.generations.saturating_sub(1) } else { 0 };
        if self.controller.lock().anchor().is_recovering() {
            self.report_recovery(survivor.as_ref().map(|survivor| &survivor.kept));
        }
        let config = if let Some(survivor) = survivor {
            warn!(self.logger, "founding a new cluster from the data of this survivor: all \
                sessions have ended, and the latest writes may be lost"; "lineage" => %lineage);
            Config::restoring(self.dir.cluster, store.id, [store.id], [survivor.image]).rescued()
        } else {
            // Each founding adds `RESTORE_JUMP` to the zxid, so a zxid above one jump shows that
            // there was an earlier cluster.
            if record.zxid > RESTORE_JUMP {
                warn!(self.logger, "founding a new cluster with an empty tree: the data of the \
                    previous cluster is gone"; "lineage" => %lineage);
            } else {
                info!(self.logger, "founding a new cluster with an empty tree, because the anchor \
                    names none: this is expected only at the first start"; "lineage" => %lineage);
            }
            Config::founding(self.dir.cluster, store.id, [store.id])
        };

        // The cluster takes its wait for automatic recovery from the record, which other instances
        // obey. This instance's own wait may have changed in a restart since it wrote that record.
        let mut recovery = record.wait.and_then(RecoveryWait::new);
        if Mutant::FounderUsesOwnOption.active() {
            recovery = self.controller.lock().settings().recover_after();
        }
        let founded_at = self.client.shared().clock.wall();
        let start = AnchoredStart {
            recovery,
            inherited: inherited.try_into().unwrap_or(u32::MAX),
            lineage,
            predecessors: predecessors.into(),
            zxid: Zxid::new(record.zxid),
            // `active_at` is the time at which the previous cluster could last run jobs.
            downtime: record.active_at.map(|since| Downtime { since, until: founded_at }),
            positions: record.positions.clone(),
        };
        // The record has granted the right to found, so the node needs no bootstrap check of its
        // own.
        let config = config.checked_by_owner(true).anchored(start);
        self.start_node(store, config, NodeStart::Bootstrap, now)
    }

    /// Logs and counts an automatic recovery that continues from `kept`, or with an empty tree.
    fn report_recovery(&self, kept: Option<&KeptData>) {
        let data = match kept {
            Some(kept) => format!("the tree up to zxid {}", Zxid::new(kept.record.zxid)),
            None => "nothing".to_owned(),
        };
        warn!(self.logger, "recovering automatically, because the previous cluster has stopped \
            renewing its record in the anchor"; "kept" => data);
        #[cfg(feature = "metrics")]
        self.meter.count_recovery(kept.is_some());
    }

    /// Deletes the kept data and the intent, once the instance follows a leader again.
    pub(super) fn remove_anchor_files_once_member(&mut self) -> Result<(), WalError> {
        if !self.has_anchor_files {
            return Ok(());
        }
        let lineage = match self.controller.lock().member_status() {
            Some(status) if status.leader.is_some() => status.lineage,
            _ => return Ok(()),
        };

        // The intent is deleted only if it names this cluster. A survivor may try to found a
        // successor, and then regain its old leader. Its write to the anchor may still take effect,
        // and it then needs the intent to recognize that record as its own.
        if read_intent(&self.dir)? == Some(lineage) {
            self.dir.remove(FOUNDING)?;
        }
        self.remove_anchor_file(SURVIVOR)?;
        self.has_anchor_files = false;
        Ok(())
    }

    /// Reads the files `SURVIVOR` and `FOUNDING`, and gives their contents to the protocol. Returns
    /// the member id from whose store the kept data was taken, if there is such data.
    fn reload_anchor_files(&mut self) -> Result<Option<NodeId>, WalError> {
        let survivor = self.load_survivor()?;
        let old_id = survivor.as_ref().map(|survivor| survivor.old_id);
        self.set_anchor_files(survivor)?;
        Ok(old_id)
    }

    /// Tells the protocol of the data in `survivor`, and of the intent in the file `FOUNDING`.
    fn set_anchor_files(&mut self, survivor: Option<SurvivorFile>) -> Result<(), WalError> {
        self.kept_bytes = survivor.as_ref().map_or(0, |survivor| survivor.image.len() as u64);
        let kept = survivor.map(|survivor| survivor.kept);
        let intent = read_intent(&self.dir)?;
        self.has_anchor_files = kept.is_some() || intent.is_some();
        self.controller.lock().anchor().set_anchor_files(kept, intent);
        Ok(())
    }

    fn load_survivor(&self) -> Result<Option<SurvivorFile>, WalError> {
        let Some(bytes) = self.dir.read(SURVIVOR, usize::MAX)? else { return Ok(None) };
        let survivor = SurvivorFile::decode(bytes.into(), &self.cluster_name());
        if survivor.is_none() {
            warn!(self.logger, "ignored the damaged data of a former cluster"; "file" => SURVIVOR);
        }
        Ok(survivor)
    }

    fn cluster_name(&self) -> String {
        self.controller.lock().settings().cluster.clone()
    }
}

/// Returns the lineage in the file `FOUNDING`, or `None` if that is missing or damaged.
fn read_intent(dir: &DataDir) -> Result<Option<Lineage>, WalError> {
    let Some(text) = dir.read_text(FOUNDING)? else { return Ok(None) };
    Ok(Lineage::from_hex(text.strip_suffix(RECOVERY_SUFFIX).unwrap_or(&text)))
}

impl SurvivorFile {
    /// Returns the contents of the file, whose format is in docs/design/anchor.md, "Files".
    fn encode(&self, cluster: &str) -> Vec<u8> {
        let record = self.kept.record.to_text(cluster);
        let mut bytes = Vec::new();
        bytes.put_u64_le(self.old_id.as_u64());
        bytes.put_u64_le(self.kept.log_end.term);
        bytes.put_u64_le(self.kept.log_end.index);
        bytes.put_u16_le(record.len().try_into().expect("a record has less than 16 KiB"));
        bytes.put_slice(record.as_bytes());
        bytes.put_slice(&self.image);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    /// Returns `None` if the bytes are damaged.
    fn decode(bytes: Bytes, cluster: &str) -> Option<Self> {
        let (mut rest, checksum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(rest) != u32::from_le_bytes(*checksum) {
            return None;
        }

        let old_id = NodeId::new(rest.try_get_u64_le().ok()?)?;
        let term = rest.try_get_u64_le().ok()?;
        let index = rest.try_get_u64_le().ok()?;
        let length = rest.try_get_u16_le().ok()?;
        let (record, image) = rest.split_at_checked(length.into())?;
        let record = Record::parse(std::str::from_utf8(record).ok()?, cluster).ok()?;
        // The protocol compares the record with others by its lineage, so it must have one.
        record.lineage()?;

        let kept = KeptData { record, log_end: LogPosition { term, index } };
        Some(Self { old_id, kept, image: bytes.slice_ref(image) })
    }
}

/// The end of the file `FOUNDING` if 0.7 to 0.9 have written it with automatic recovery.
const RECOVERY_SUFFIX: &str = " recovers";

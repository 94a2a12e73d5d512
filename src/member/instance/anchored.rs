//! The steps that an instance with an anchor takes in its data directory (docs/design/anchor.md,
//! "Files").

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use slog::warn;

use super::Instance;
use crate::{
    config::{
        ANCHORED_TTL_MAX, AnchoredStart, Config, RecoveryWait, recovery::round_up_to_seconds,
    },
    driver::Host,
    id::{Lineage, NodeId, Zxid},
    member::{
        MemberError,
        anchor::{KeptData, Record, State, running_record},
        controller::NodeStart,
        data_dir::{ANCHORED, DataDir, FOUNDING, SURVIVOR, Store},
        introduction::LogPosition,
        succession::RescuedState,
    },
    mutant::Mutant,
    namespace::RESTORE_JUMP,
    wal::WalError,
};

/// The contents of the file `SURVIVOR`.
struct Survivor {
    /// The owner of the store from which the data was taken.
    old_id: NodeId,
    kept: KeptData,
    /// A snapshot of the state after the whole log of that store.
    image: Bytes,
}

impl Instance {
    /// Completes an interrupted [`keep_data`](Self::keep_data), before the store is opened.
    pub(super) fn prepare_for_anchor(&mut self) -> Result<(), WalError> {
        if self.dir.read(ANCHORED, 0)?.is_none() {
            self.dir.write(ANCHORED, b"")?;
        }

        // If the store still belongs to the survivor, a crash has kept it from being set aside.
        let old_id = self.reload_saved()?;
        // A damaged manifest is dealt with when the store is opened.
        if old_id.is_some() && self.dir.owner().unwrap_or(None) == old_id {
            self.dir.set_aside()?;
        }
        Ok(())
    }

    /// Replaces the store of a cluster that has ended by an image of its state. No node can run on
    /// that image, so a restart cannot revive the cluster.
    pub(super) fn keep_data(&mut self, now: Duration) -> Result<(), MemberError> {
        let is_closing = self.controller.lock().anchor().is_closing();
        self.stores.close();
        if let Some(store) = self.dir.open_store()?.filter(|store| store.restored.has_state()) {
            self.save_survivor(store, is_closing)?;
        }

        if is_closing {
            let aside = self.dir.set_aside_removed()?;
            warn!(self.logger, "closing the cluster, because its last instance stops: the next \
                cluster starts with an empty tree"; "old store" => %aside.display());
        } else {
            let aside = self.dir.set_aside()?;
            warn!(self.logger, "left the cluster, because the anchor no longer names it";
                "old store" => %aside.display());
        }

        self.reload_saved()?;
        self.controller.lock().store_absent(true, now);
        Ok(())
    }

    /// Writes the state of `store` to the file `SURVIVOR`, with the record of its cluster.
    fn save_survivor(&self, store: Store, is_closing: bool) -> Result<(), MemberError> {
        let config = (self.configure)(self.config_for(&store)).build()?;
        let (state, status, longest_ttl) = RescuedState::extract(config, store)?;

        let mut record = running_record(&status);
        if is_closing {
            // The holder of a session that remains still believes in its lease.
            let has_leases = status.sessions > 0 && !Mutant::ClosesUnderLease.active();
            record.state = State::Closed;
            // An orderly stop must not delay the next start for longer than a kill would.
            let lease_time = match status.recovery {
                Some(_) => round_up_to_seconds(longest_ttl),
                None => ANCHORED_TTL_MAX,
            };
            record.wait = Some(if has_leases { lease_time } else { Duration::ZERO });
        }

        let kept = KeptData { record, log_end: LogPosition::end_of(&status) };
        let survivor = Survivor { old_id: state.old_id, kept, image: state.image };
        self.dir.write(SURVIVOR, &survivor.encode(&self.cluster_name()))?;
        Ok(())
    }

    /// Deletes the file `SURVIVOR` or `FOUNDING`.
    pub(super) fn discard_saved(&mut self, name: &str) -> Result<(), WalError> {
        self.dir.remove(name)?;
        self.reload_saved()?;
        Ok(())
    }

    /// Writes the file `FOUNDING`, by which the instance recognizes its own record after a crash.
    pub(super) fn save_intent(&mut self, lineage: Lineage) -> Result<(), WalError> {
        let mut text = lineage.to_string();
        if self.controller.lock().settings().recover_after().is_some() {
            text.push_str(RECOVERY_SUFFIX);
        }
        self.dir.write(FOUNDING, text.as_bytes())?;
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
        let id = self.dir.random_id()?;
        let store = self.dir.create_store(id)?;

        let inherited = if survivor.is_some() { record.generations.saturating_sub(1) } else { 0 };
        if self.controller.lock().anchor().is_recovering() {
            self.report_recovery(survivor.as_ref().map(|survivor| &survivor.kept));
        }
        let config = if let Some(survivor) = survivor {
            warn!(self.logger, "founding a new cluster from the data of this survivor: all \
                sessions have ended, and the latest writes may be lost"; "lineage" => %lineage);
            Config::restoring(self.dir.cluster, store.id, [store.id], [survivor.image]).rescued()
        } else {
            if record.zxid > RESTORE_JUMP {
                warn!(self.logger, "founding a new cluster with an empty tree: the data of the \
                    previous cluster is gone"; "lineage" => %lineage);
            } else {
                warn!(self.logger, "founding a new cluster with an empty tree, because the anchor \
                    names none: this is expected only at the first start"; "lineage" => %lineage);
            }
            Config::founding(self.dir.cluster, store.id, [store.id])
        };

        // The option may have changed in a restart, but other instances obey the record.
        let mut recovery = record.wait.and_then(RecoveryWait::new);
        if Mutant::FounderUsesOwnOption.active() {
            recovery = self.controller.lock().settings().recover_after();
        }
        let start = AnchoredStart {
            recovery,
            inherited: inherited.try_into().unwrap_or(u32::MAX),
            lineage,
            predecessors: predecessors.into(),
            zxid: Zxid::new(record.zxid),
        };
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
    pub(super) fn clear_saved_once_member(&mut self) -> Result<(), WalError> {
        if !self.has_anchor_files {
            return Ok(());
        }
        let lineage = match self.controller.lock().member_status() {
            Some(status) if status.leader.is_some() => status.lineage,
            _ => return Ok(()),
        };

        // Any other intent stays: a survivor that has regained its old leader may still have won.
        if read_intent(&self.dir)? == Some(lineage) {
            self.dir.remove(FOUNDING)?;
        }
        self.discard_saved(SURVIVOR)?;
        self.has_anchor_files = false;
        Ok(())
    }

    /// Reads the files `SURVIVOR` and `FOUNDING`, and gives their contents to the protocol. Returns
    /// the member id from whose store the kept data was taken, if there is such data.
    fn reload_saved(&mut self) -> Result<Option<NodeId>, WalError> {
        let survivor = self.load_survivor()?;
        let old_id = survivor.as_ref().map(|survivor| survivor.old_id);
        let kept = survivor.map(|survivor| survivor.kept);
        let intent = read_intent(&self.dir)?;
        self.has_anchor_files = kept.is_some() || intent.is_some();
        self.controller.lock().anchor().set_saved(kept, intent);
        Ok(old_id)
    }

    fn load_survivor(&self) -> Result<Option<Survivor>, WalError> {
        let Some(bytes) = self.dir.read(SURVIVOR, usize::MAX)? else { return Ok(None) };
        let survivor = Survivor::decode(bytes.into(), &self.cluster_name());
        if survivor.is_none() {
            warn!(self.logger, "ignored the damaged data of a former cluster"; "file" => SURVIVOR);
        }
        Ok(survivor)
    }

    fn cluster_name(&self) -> String {
        self.controller.lock().settings().cluster.clone()
    }
}

fn read_intent(dir: &DataDir) -> Result<Option<Lineage>, WalError> {
    let Some(text) = dir.read_text(FOUNDING)? else { return Ok(None) };
    Ok(Lineage::from_hex(text.strip_suffix(RECOVERY_SUFFIX).unwrap_or(&text)))
}

impl Survivor {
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

/// Makes the file `FOUNDING` unreadable for release 0.6. After a rollback, that release would start
/// a cluster without a gate under a record with a finite wait.
const RECOVERY_SUFFIX: &str = " recovers";

//! The start of a new cluster from the data of a survivor, which is the last step of a rescue
//! (docs/design/instances.md, "Rescue").
//!
//! The survivor's state is first written to the file `RESCUED`. Every later step can be repeated
//! after a crash: the old store is set aside, a new one is bootstrapped from the file, and the new
//! cluster records the lineage that it replaces, which makes the other survivors join it. Then the
//! file is removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};

use super::{
    MemberError,
    data_dir::{DataDir, InstanceStore, RESCUED},
};
use crate::{
    base::{
        collections::CollectOrdered,
        config::Config,
        id::{Lineage, NodeId},
        op::{CreateMode, reserved},
        path::Path,
        time::Now,
    },
    client::{Client, Completion, Error, Written},
    core::{
        node::{Ended, Status},
        wire::HardState,
    },
    driver::probes::reserved::ReservedZnodes,
    driver::{Host, Inbox, Log, MemoryNetwork},
    service::Followed,
    storage::wal::WalError,
};

/// The contents of the file `RESCUED`.
#[derive(Debug)]
pub(super) struct RescuedState {
    /// The survivor's id in the old cluster.
    pub(super) old_id: NodeId,
    /// The lineage of the old cluster.
    pub(super) lineage: Lineage,
    /// A snapshot of the state after the survivor's whole log.
    pub(super) image: Bytes,
}

impl RescuedState {
    /// Applies the whole log of a store. Entries that are not known to be committed count as well,
    /// because a lost member may have acknowledged them. Also returns the resulting status.
    pub(super) fn extract(
        config: Config,
        store: InstanceStore,
    ) -> Result<(Self, Status), MemberError> {
        // The open log keeps the directory locked until this returns.
        let InstanceStore { id, log: _locked, mut restored } = store;
        let last_entry = restored.entries.last().map_or(0, |entry| entry.index);
        let last_in_snapshot = restored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let last = last_entry.max(last_in_snapshot);
        // All entries are marked as committed.
        restored.hard_state =
            restored.hard_state.map(|state| HardState::new(state.term, state.vote, last));

        // A temporary host without peers or a disk applies the entries.
        let inbox = Inbox::new();
        let network = MemoryNetwork::new().connect(id, inbox.clone());
        let mut host =
            Host::builder(config).transport(network, inbox).open(Log::Memory.with(restored))?;
        while host.node().status().applied < last {
            // Applying entries needs no time to pass, so the clock stands still.
            match host.turn(Now { mono: Duration::ZERO, wall_ms: 0 }).ended {
                None => {}
                // The quorum was lost while this member was leaving. Its data is still good.
                Some(Ended::Removed { .. }) => break,
                Some(ended) => return Err(ended.into()),
            }
        }

        let mut image = BytesMut::new();
        for chunk in host.node().image().chunks() {
            image.extend_from_slice(&chunk);
        }
        let status = host.node().status();
        let state = Self { old_id: id, lineage: status.lineage, image: image.freeze() };
        Ok((state, status))
    }

    pub(super) fn save(&self, dir: &DataDir) -> Result<(), WalError> {
        let id = self.old_id.as_u64().to_le_bytes();
        dir.write(RESCUED, &[&id[..], self.lineage.as_bytes(), &self.image].concat())
    }

    /// Reads the file `RESCUED`, or returns `None` if no rescue is in progress.
    pub(super) fn load(dir: &DataDir) -> Result<Option<Self>, WalError> {
        let Some(bytes) = dir.read(RESCUED, usize::MAX)? else { return Ok(None) };
        match Self::decode(&Bytes::from(bytes)) {
            Some(state) => Ok(Some(state)),
            None => Err(WalError::Corrupt {
                file: dir.path.join(RESCUED),
                offset: 0,
                reason: "its header is incomplete".to_owned(),
            }),
        }
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (lineage, image) = rest.split_first_chunk()?;
        Some(Self {
            old_id: NodeId::new(u64::from_le_bytes(*id))?,
            lineage: Lineage::from_bytes(*lineage),
            image: bytes.slice_ref(image),
        })
    }
}

/// The list of the clusters that this one has replaced, in `/quorate/succeeded`.
#[derive(Debug)]
pub(super) struct Succession {
    /// Writes below `/quorate`, which ordinary clients may not change.
    znodes: ReservedZnodes,
    /// A local copy of the list: the children of `/quorate/succeeded`, each named after a lineage.
    followed: Followed<Arc<BTreeMap<Path, Bytes>>>,
    pending: Option<Pending>,
}

/// A lineage that is being recorded.
#[derive(Debug)]
struct Pending {
    lineage: Lineage,
    /// The znodes that are still to be created, the next one last.
    paths: Vec<String>,
    /// The creation of the last of `paths`, while it is in flight.
    write: Option<Completion<Written>>,
}

impl Succession {
    pub(super) fn new(client: &Client) -> Self {
        let znodes = ReservedZnodes::new(client);
        let path = Path::new(reserved::SUCCEEDED).expect("the constant is a valid path");
        // The list is read from the local tree, because peers need it while there is no quorum too.
        let followed = Followed::local_tree(znodes.client(), path);
        Self { znodes, followed, pending: None }
    }

    /// Returns the lineages that this cluster has replaced, including one that is being recorded.
    pub(super) fn lineages(&self) -> BTreeSet<Lineage> {
        let recorded = self.followed.latest();
        let recorded = recorded.keys().filter_map(|path| Lineage::from_hex(path.name()));
        recorded.chain(self.pending.as_ref().map(|pending| pending.lineage)).collect_set()
    }

    /// Starts to record `lineage`, or stops recording if it is `None`.
    pub(super) fn record(&mut self, lineage: Option<Lineage>) {
        self.pending = lineage.map(|lineage| {
            let znode = format!("{}/{lineage}", reserved::SUCCEEDED);
            let paths = vec![znode, reserved::SUCCEEDED.to_owned(), reserved::ROOT.to_owned()];
            Pending { lineage, paths, write: None }
        });
    }

    /// Continues recording. Returns `true` once, when the lineage is in the tree.
    pub(super) fn poll(&mut self) -> bool {
        let Some(pending) = &mut self.pending else { return false };
        if let Some(result) = pending.write.as_mut().and_then(Completion::try_take) {
            pending.write = None;
            if result.as_ref().is_err_and(Error::is_no_node) {
                // A client has deleted `/quorate`, which it may do while no reserved znode exists
                // below it. The creation starts again from the top.
                let lineage = pending.lineage;
                self.record(Some(lineage));
                return false;
            }
            // After any other error, the same znode is created again below.
            if result.is_ok() || result.is_err_and(|error| ReservedZnodes::already_exists(&error)) {
                pending.paths.pop();
            }
        }

        if let Some(path) = pending.paths.last() {
            if pending.write.is_none() {
                pending.write = Some(self.znodes.create(path, "", CreateMode::Persistent));
            }
            return false;
        }

        // `followed` may lag behind the write, and `lineages` must not shrink meanwhile.
        let name = pending.lineage.to_string();
        let is_visible = self.followed.latest().keys().any(|path| path.name() == name);
        if is_visible {
            self.pending = None;
        }
        is_visible
    }
}

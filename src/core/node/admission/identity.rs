//! Verification of the identity of members and their stores (docs/design/identity.md, "Stores" and
//! "Greetings").
//!
//! The pins and a few flags about this store make up the local record. The node takes the local
//! record when it has changed, and reports when the write is durable. Most changes need a barrier.

mod founding;

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use thiserror::Error;

use crate::{
    base::{
        collections::{CollectOrdered, SlabSet, SmallMap},
        id::{Incarnation, NodeId, StoreId},
        item::put_delimited,
        mutant::Mutant,
        proto,
        release::Release,
    },
    core::{
        node::{cluster::membership::Membership, reporting::status::Ended},
        wire::{DurablePromise, Hello, Opening, Openings, Pin, Refusal},
    },
};

/// A member's knowledge of its own store and of the stores of its peers.
#[derive(Debug)]
pub(crate) struct StoreIdentity {
    id: NodeId,
    /// The store and the boot of this member.
    pub(crate) own: Incarnation,
    /// The earlier boots of this store, and its Raft state at the start of this boot.
    opening: Opening,
    /// The CRC32C of the bootstrap snapshot, the initial state of a new cluster. Founders must
    /// agree on it.
    bootstrap_crc: u32,
    /// CRC32C of the backup from which the store was created.
    backup_crc: Option<u32>,
    /// The founding members, while this member is a founder.
    founders: Option<BTreeSet<NodeId>>,
    stage: BootstrapStage,
    /// Whether the bootstrap check (`bootstrap_check`) lets this founder agree to the bootstrap.
    is_approved: bool,
    /// Whether the store has met a cluster while it had no data. It then never bootstraps one.
    has_met_cluster: bool,
    /// Founders' stores that were replaced before the bootstrap completed. They are never accepted
    /// again, because they may have completed a bootstrap with other stores.
    replaced_stores: SlabSet<StoreId>,
    /// Founders that do not list this member as a founder.
    unlisted_by: BTreeSet<NodeId>,
    /// The time at which the store joined its cluster, in ms since the Unix epoch. 0 if the time is
    /// unknown, and `None` if it has not joined yet.
    member_since_ms: Option<u64>,
    /// The latest incarnation of this member, and of each peer that has sent a frame and is not
    /// known to be removed.
    pins: SmallMap<NodeId, Incarnation>,
    /// Later boots of pinned stores, which other peers have listed in their `Hello`s. They reveal a
    /// rollback to the boot that is pinned here.
    reported_boots: SmallMap<NodeId, Incarnation>,
    /// The stores of members that peers have listed in their `Hello`s, and that have no pin here.
    /// They may have joined after the end of this member's log.
    introduced_stores: SmallMap<NodeId, StoreId>,
    /// The durable state that each peer has confirmed since this member's boot began.
    promises: SmallMap<NodeId, DurablePromise>,
    /// The last persisted value of `pins`.
    durable_pins: SmallMap<NodeId, Incarnation>,
    /// Founders that have reported the same stores as those pinned here.
    agreeing: BTreeSet<NodeId>,
    /// The agreeing founders that have also seen this member's agreement.
    confirmed: BTreeSet<NodeId>,
    /// A founder whose bootstrap snapshot has another checksum.
    other_bootstrap: Option<NodeId>,
    /// Peers whose `Hello` this boot has received, and that need no further `Hello` from this boot.
    greeted_by: BTreeSet<NodeId>,
    /// Whether the log may lack entries that this member has acknowledged, because its tail was
    /// truncated. The member does not vote until it has caught up.
    recovering: bool,
    /// The index at which the state was found to have diverged, until a replacement is durable.
    /// Otherwise 0.
    diverged_at: u64,
    /// Whether a peer has shown that this store is an older copy.
    rolled_back: bool,
    /// Whether this member has bootstrapped a second cluster alone, although the first exists.
    is_second_cluster: bool,
    /// Whether the local record has a change that must be durable before the node continues.
    has_blocking_change: bool,
    /// Whether the local record has a change that only needs to precede later writes.
    has_background_change: bool,
    /// The peers whose new boots are pinned by a background change that is not durable yet.
    unrecorded: BTreeSet<NodeId>,
    /// The number of local records that are being written.
    local_records_in_flight: usize,
}

/// The progress of the bootstrap in this boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BootstrapStage {
    /// This member is a founder without a cluster.
    Pending,
    /// This boot has completed the bootstrap.
    Completed,
    /// An earlier boot has completed the bootstrap, or this member joins its cluster.
    NotNeeded,
}

/// The reason why the local record in a store is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum LocalRecordError {
    /// The local record is corrupt, or has a version that this release does not support. Run the
    /// release that wrote it, or [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "cannot read the member's local record (version {version}): run the release that wrote it, \
         or replace the store if it is damaged"
    )]
    Malformed {
        /// The version stated in the local record.
        version: u32,
    },
    /// The store has started a bootstrap with different members, intervals or limits. Start with
    /// the original settings.
    #[error(
        "the store has started a bootstrap with different members, intervals or replicated limits \
         (stored checksum {stored:08x}, configured {configured:08x}); use the original settings"
    )]
    OtherBootstrap {
        /// The checksum of the stored bootstrap snapshot.
        stored: u32,
        /// The checksum that results from the current configuration.
        configured: u32,
    },
    /// A backup is configured, but the store was bootstrapped without one or from a different one.
    /// Restore into an empty directory, or start without the backup.
    #[error(
        "cannot restore backup {configured:08x}: the store was already bootstrapped {}; start with \
         an empty data directory, or without the backup",
        stored.map_or("without a backup".into(), |stored| format!("from backup {stored:08x}"))
    )]
    OtherBackup {
        /// The CRC32C of the backup from which the store was bootstrapped, if any.
        stored: Option<u32>,
        /// The CRC32C of the configured backup.
        configured: u32,
    },
    /// Peers have detected that the store was rolled back to an older copy.
    /// [Replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "peers have detected that the store was rolled back to an older copy; the member must \
         rejoin with an empty data directory (without `Member` or `self_healing`, remove it and \
         add a new id as a learner)"
    )]
    RolledBack,
    /// The member bootstrapped a second cluster after it had lost its disk.
    /// [Replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "the store belongs to a second cluster, which this member bootstrapped while its original \
         cluster still existed; rejoin the original with an empty data directory (without `Member` \
         or `self_healing`, remove this member there and add a new id as a learner)"
    )]
    SecondCluster,
    /// A founder's store was opened with a joining configuration, or the reverse. Use the same kind
    /// of configuration as at the first start.
    #[error(
        "the store {}; use the kind of configuration with which it was created",
        if *founder {
            "belongs to a founder, but the member is configured to join a cluster"
        } else {
            "belongs to a member that joined, but the member is configured as a founder"
        }
    )]
    OtherKind {
        /// Whether the store belongs to a founder.
        founder: bool,
    },
}

impl StoreIdentity {
    /// Creates the identity of a new store. [`restore`](Self::restore) adds that of a used one.
    ///
    /// `bootstrap_crc` and `backup_crc` are the checksums of the bootstrap snapshot and of the
    /// backup. `founders` is `None` for a member that joins.
    pub(crate) fn new(
        id: NodeId,
        own: Incarnation,
        bootstrap_crc: u32,
        backup_crc: Option<u32>,
        founders: Option<BTreeSet<NodeId>>,
    ) -> Self {
        Self {
            id,
            own,
            opening: Opening::default(),
            bootstrap_crc,
            backup_crc,
            stage: if founders.is_some() {
                BootstrapStage::Pending
            } else {
                BootstrapStage::NotNeeded
            },
            is_approved: false,
            has_met_cluster: false,
            founders,
            replaced_stores: SlabSet::new(),
            unlisted_by: BTreeSet::new(),
            member_since_ms: None,
            pins: std::iter::once((id, own)).collect_small_map(),
            reported_boots: SmallMap::new(),
            introduced_stores: SmallMap::new(),
            promises: SmallMap::new(),
            durable_pins: SmallMap::new(),
            agreeing: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            other_bootstrap: None,
            greeted_by: BTreeSet::new(),
            recovering: false,
            diverged_at: 0,
            rolled_back: false,
            is_second_cluster: false,
            // This boot must be recorded before the member sends anything.
            has_blocking_change: true,
            has_background_change: false,
            unrecorded: BTreeSet::new(),
            local_records_in_flight: 0,
        }
    }

    /// Loads the local record of an earlier boot.
    pub(crate) fn restore(&mut self, local_record: Bytes) -> Result<(), LocalRecordError> {
        let Ok(local_record) = proto::LocalRecord::decode(local_record) else {
            // The version is unknown.
            return Err(LocalRecordError::Malformed { version: 0 });
        };
        self.check_usable(&local_record)?;

        let replaced = decode_stores(&local_record.replaced);
        let pins = Pin::decode_all(local_record.pins);
        let earlier_boots = Openings::from_bytes(&local_record.earlier, local_record.since);
        let (Some(replaced), Ok(pins), Some(earlier_boots)) = (replaced, pins, earlier_boots)
        else {
            return Err(LocalRecordError::Malformed { version: local_record.version });
        };

        if local_record.founder {
            // Use the stored checksums: a later release may encode the same configuration
            // differently, and the backup may no longer be available.
            self.bootstrap_crc = local_record.bootstrap;
            self.backup_crc = local_record.backup;
        }
        if local_record.founded {
            self.stage = BootstrapStage::NotNeeded;
        }
        // Founders of 0.1.0 did not record the time. Their 0 is kept as an unknown time, because
        // `None` would later be replaced with the current time.
        if local_record.member_since_ms > 0 || (local_record.founder && local_record.founded) {
            self.member_since_ms = Some(local_record.member_since_ms);
        }

        // The member's own pin names the boot that has written the local record. That boot is added
        // to the earlier ones.
        self.opening.before = earlier_boots;
        if let Some(previous) = pins.iter().find(|pin| pin.node == self.id) {
            self.opening.before.push(previous.incarnation.boot);
        }
        for pin in pins {
            self.pins.insert(pin.node, pin.incarnation);
        }
        self.pins.insert(self.id, self.own);

        self.replaced_stores = replaced;
        self.has_met_cluster = local_record.has_met_cluster;
        self.recovering |= local_record.recovering;
        self.diverged_at = local_record.diverged_at;
        Ok(())
    }

    /// Fails if a stored local record contradicts the configuration, or marks the store as
    /// unusable.
    fn check_usable(&self, local_record: &proto::LocalRecord) -> Result<(), LocalRecordError> {
        if local_record.version != LOCAL_RECORD_VERSION {
            return Err(LocalRecordError::Malformed { version: local_record.version });
        }
        if local_record.founder != self.founders.is_some() {
            return Err(LocalRecordError::OtherKind { founder: local_record.founder });
        }
        if let Some(configured) = self.backup_crc {
            if local_record.backup != Some(configured) {
                return Err(LocalRecordError::OtherBackup {
                    stored: local_record.backup,
                    configured,
                });
            }
        }
        if local_record.rolled_back {
            return Err(LocalRecordError::RolledBack);
        }
        if local_record.second {
            return Err(LocalRecordError::SecondCluster);
        }
        Ok(())
    }

    /// Returns `true` if one of the recorded earlier boots had the nonce of this one. Peers could
    /// then mistake one boot for the other.
    pub(crate) fn repeats_nonce(&self) -> bool {
        self.opening.before.earlier.iter().any(|boot| boot.nonce == self.own.boot.nonce)
    }

    /// Returns `true` if the store was created from a backup.
    pub(crate) fn is_of_backup(&self) -> bool {
        self.backup_crc.is_some()
    }

    /// Records that the log's tail was damaged, and was truncated when the store was opened.
    pub(crate) fn set_tail_cut(&mut self) {
        self.set_recovering(true);
        // The local record is stored in the log, so its latest version may have been lost too. The
        // list of earlier boots is therefore known to be complete only from this boot on.
        self.opening.before.since = self.own.boot.counter;
    }

    /// Records the Raft state with which this boot starts.
    pub(crate) fn set_start(&mut self, term: u64, vote: u64, last_index: u64) {
        let recovering = self.recovering;
        let before = std::mem::take(&mut self.opening.before);
        self.opening = Opening { before, term, vote, last_index, recovering };
    }

    /// Discards the state of removed members, whose ids are never reused.
    pub(crate) fn forget(&mut self, removed: &BTreeSet<NodeId>) {
        let pin_count = self.pins.len();
        self.pins.retain(|id, _| *id == self.id || !removed.contains(id));
        self.has_background_change |= self.pins.len() != pin_count;
        // The own pin stays, because `may_send` depends on it. A removed member keeps sending,
        // since peers may need its messages to learn of the removal.
        self.durable_pins.retain(|id, _| *id == self.id || !removed.contains(id));
        self.reported_boots.retain(|id, _| !removed.contains(id));
        self.introduced_stores.retain(|id, _| !removed.contains(id));
        self.promises.retain(|id, _| !removed.contains(id));
        self.greeted_by.retain(|id| !removed.contains(id));
    }

    /// Discards the pin of `id`, unless it is of `store`, because a restore may have replaced the
    /// pinned store. Only a member without data may do this.
    pub(crate) fn forget_other_store(&mut self, id: NodeId, store: StoreId) {
        if self.has_pinned_other_store(id, store) {
            self.pins.remove(&id);
            self.reported_boots.remove(&id);
            self.promises.remove(&id);
            self.has_blocking_change = true;
        }
    }

    /// Records durably whether the log may lack entries that this member has acknowledged.
    pub(crate) fn set_recovering(&mut self, recovering: bool) {
        self.has_blocking_change |= self.recovering != recovering;
        self.recovering = recovering;
    }

    /// Records durably that the state has diverged at `index`, so that neither it nor the local
    /// snapshot may be used. An index of 0 clears that flag.
    pub(crate) fn set_diverged_at(&mut self, index: u64) {
        self.has_blocking_change |= self.diverged_at != index;
        self.diverged_at = index;
    }

    pub(crate) fn diverged_at(&self) -> u64 {
        self.diverged_at
    }

    /// Returns the local record to persist, if it has changed since the last call.
    pub(crate) fn take_local_record(&mut self) -> Option<Bytes> {
        if !self.has_local_record() {
            return None;
        }
        self.has_blocking_change = false;
        self.has_background_change = false;
        self.local_records_in_flight += 1;

        let mut pins = BytesMut::new();
        for pin in pins_of(&self.pins) {
            put_delimited(&mut pins, &pin.to_proto());
        }
        let local_record = proto::LocalRecord {
            version: LOCAL_RECORD_VERSION,
            bootstrap: self.bootstrap_crc,
            founder: self.founders.is_some(),
            founded: self.is_past_bootstrap(),
            recovering: self.recovering,
            pins: pins.freeze(),
            diverged_at: self.diverged_at,
            backup: self.backup_crc,
            earlier: self.opening.before.to_bytes(),
            since: self.opening.before.since,
            rolled_back: self.rolled_back,
            member_since_ms: self.member_since_ms(),
            replaced: self.replaced_stores.iter().flat_map(StoreId::as_bytes).copied().collect(),
            second: self.is_second_cluster,
            has_met_cluster: self.has_met_cluster,
        };
        Some(local_record.encode_to_vec().into())
    }

    /// Returns the local record for an empty joining node that replaces this one on the same open
    /// store, and so continues this boot. It keeps the earlier boots, which peers may have pinned.
    #[cfg(feature = "driver")]
    pub(crate) fn local_record_of_joiner(&self) -> Bytes {
        let local_record = proto::LocalRecord {
            version: LOCAL_RECORD_VERSION,
            earlier: self.opening.before.to_bytes(),
            since: self.opening.before.since,
            has_met_cluster: self.has_met_cluster,
            ..proto::LocalRecord::default()
        };
        local_record.encode_to_vec().into()
    }

    /// Notes that the oldest local record in flight is durable.
    pub(crate) fn local_record_persisted(&mut self) {
        self.local_records_in_flight -= 1;
        // `pins` is known to be on disk only if no later change is being written or waits to be.
        if self.local_records_in_flight == 0 && !self.has_local_record() {
            self.durable_pins.clone_from(&self.pins);
            self.unrecorded.clear();
        }
        self.try_complete_bootstrap();
    }

    /// Lets the node continue while it records the new boot of `peer`. This lifts the barrier, so
    /// the caller must know that no other pending change needs one.
    pub(crate) fn record_in_background(&mut self, peer: NodeId) {
        self.has_background_change |= std::mem::take(&mut self.has_blocking_change);
        self.unrecorded.insert(peer);
    }

    /// Returns `true` if a crash could forget the boot of `peer`, so that nothing may depend on it.
    pub(crate) fn is_unrecorded(&self, peer: NodeId) -> bool {
        self.unrecorded.contains(&peer)
    }

    /// Returns `true` if the sender is a new boot, whose frames are ignored until its `Hello`.
    pub(crate) fn requires_hello(&self, from: NodeId, sender: Incarnation) -> bool {
        self.pin(from).is_some_and(|pin| is_later_boot(pin, sender))
    }

    /// Verifies the sender of a frame, using `hello` if the frame is one. On success, pins the
    /// sender's store or its newer boot.
    pub(crate) fn admit(
        &mut self,
        from: NodeId,
        sender: Incarnation,
        membership: &Membership,
        hello: Option<&Hello>,
    ) -> Result<(), Refusal> {
        if membership.removed.contains(&from) {
            return Err(Refusal::Removed);
        }
        let recorded_store = membership.store(from);
        if recorded_store.is_some_and(|store| is_other_store(store, sender)) {
            return Err(Refusal::Wiped);
        }

        match self.pin(from) {
            // The log does not record a store, so only the pin contradicts the sender. The new
            // store is accepted only from a founder, before the bootstrap has completed.
            Some(pin) if recorded_store.is_none() && is_other_store(pin.store, sender) => {
                return self.replace_store(from, sender, hello);
            }
            Some(pin) if pin.store == sender.store => {
                self.check_latest_boot(from, pin, sender)?;
                // This is the path of nearly every frame.
                if pin == sender {
                    return Ok(());
                }
                // Without a `Hello`, a new boot does not get this far: see `requires_hello`.
                if let Some(hello) = hello {
                    self.check_new_boot(from, sender, hello)?;
                }
            }
            // The log records the sender's store, which takes precedence over the pin.
            Some(_) => {}
            None => {
                // A joining member knows no peers yet, so it accepts any sender. It learns their
                // stores from its first snapshot.
                let is_joining = membership.members.is_empty();
                let is_expected = is_joining || membership.members.contains_key(&from);
                if !is_expected && !self.accepts_unlisted(from, sender.store, hello) {
                    return Err(Refusal::NotAMember);
                }
            }
        }

        self.set_pin(from, sender, membership);
        Ok(())
    }

    /// Fails unless the sender's boot is the latest known one of its store, or a later one.
    fn check_latest_boot(
        &self,
        from: NodeId,
        pin: Incarnation,
        sender: Incarnation,
    ) -> Result<(), Refusal> {
        let is_behind_report = self.reported_boots.get(&from).is_some_and(|reported| {
            reported.store == sender.store && !is_newer_or_same(*reported, sender)
        });
        let is_outdated = is_behind_report || !is_newer_or_same(pin, sender);
        if is_outdated && !Mutant::RolledBackAccepted.active() {
            return Err(Refusal::RolledBack);
        }
        Ok(())
    }

    /// Pins a verified incarnation, and decides whether the node must wait for the local record.
    fn set_pin(&mut self, from: NodeId, sender: Incarnation, membership: &Membership) {
        // The pin must normally be durable before this member acts on the sender's frames. After a
        // crash, it could otherwise accept an older copy of the sender's store.
        let is_first = self.pins.insert(from, sender).is_none();
        // Nothing depends on a learner before its promotion, which follows this local record in the
        // log. A barrier would silence a leader with a slow disk for longer than an election
        // timeout. Until `may_send` holds, the local record of this member's own boot needs a
        // barrier anyway.
        let is_learner = membership.members.get(&from).is_some_and(|member| !member.voter);
        if is_first && is_learner && self.is_past_bootstrap() && self.may_send() {
            self.has_background_change = true;
        } else {
            self.has_blocking_change = true;
        }
    }

    /// Returns whether a sender is accepted although this member's log does not list it.
    ///
    /// The leader may have joined after the end of this member's log. A sender passes if a member
    /// has reported it, or if the sender's log lists this store as that of a member.
    pub(crate) fn accepts_unlisted(
        &self,
        from: NodeId,
        store: StoreId,
        hello: Option<&Hello>,
    ) -> bool {
        // `receiver` is the store that the sender's log records for this member's id.
        self.knows_of(from, store)
            || hello.is_some_and(|hello| hello.receiver == Some(self.own.store))
    }

    /// Returns whether this member has pinned that store of `id`, or a member has reported it.
    pub(crate) fn knows_of(&self, id: NodeId, store: StoreId) -> bool {
        self.pinned_store(id) == Some(store) || self.introduced_stores.get(&id) == Some(&store)
    }

    /// Checks that a new boot descends from all known boots, which means that its store has
    /// recorded them, and has kept their promises.
    fn check_new_boot(
        &mut self,
        from: NodeId,
        sender: Incarnation,
        hello: &Hello,
    ) -> Result<(), Refusal> {
        if hello.opening.recovering {
            // The peer knows that it has lost data, and does not vote until it has caught up.
            self.promises.remove(&from);
            return Ok(());
        }

        let known = [self.pins.get(&from), self.reported_boots.get(&from)].into_iter().flatten();
        let descends = known
            .filter(|known| known.store == sender.store)
            .all(|known| hello.opening.before.descends(sender.boot, known.boot));
        let has_lost_state = !descends || self.promise(from).is_lost(&hello.opening);
        if has_lost_state && !Mutant::RolledBackAccepted.active() {
            return Err(Refusal::RolledBack);
        }
        Ok(())
    }

    /// Records the durable state that a peer's frame confirms.
    pub(crate) fn record_promise(&mut self, from: NodeId, confirmed: DurablePromise) {
        let promise = self.promises.entry(from).or_default();
        if confirmed.term > promise.term {
            *promise = confirmed;
        } else if confirmed.term == promise.term {
            promise.index = promise.index.max(confirmed.index);
            // A member votes once per term, so the two are equal, or one is 0 for unknown.
            promise.vote = promise.vote.max(confirmed.vote);
        }
    }

    /// Returns the state that a peer has confirmed as durable during this boot.
    pub(crate) fn promise(&self, of: NodeId) -> DurablePromise {
        self.promises.get(&of).copied().unwrap_or_default()
    }

    /// Processes the pins in a peer's `Hello`: newer boots of other members, and its confirmation
    /// of the bootstrap.
    pub(crate) fn record_hello(&mut self, from: NodeId, hello: &Hello) -> Result<(), Refusal> {
        // `reply` asks for a `Hello`, and `answers` is set if the peer responds to a frame of this
        // member. With both, the peer has received a frame and still asks for this member's
        // `Hello`, so it has not accepted this boot yet.
        let needs_another_hello = hello.reply && hello.answers.is_some();
        if !needs_another_hello {
            self.greeted_by.insert(from);
        }

        for &Pin { node, incarnation } in &hello.pins {
            if node != self.id {
                self.record_reported_pin(node, incarnation);
            }
        }
        self.handle_founder_hello(from, hello)
    }

    /// Records a pin that a peer has reported, if it is a newer boot or an unknown member.
    fn record_reported_pin(&mut self, member: NodeId, reported: Incarnation) {
        match self.latest_incarnation(member) {
            Some(known) if is_later_boot(known, reported) => {
                self.reported_boots.insert(member, reported);
            }
            None if self.introduced_stores.len() < INTRODUCED_MAX => {
                self.introduced_stores.insert(member, reported.store);
            }
            _ => {}
        }
    }

    /// Returns a reason to stop if the peer has pinned a boot of this store from which the current
    /// boot does not descend.
    pub(crate) fn check_for_own_rollback(&self, hello: &Hello) -> Option<Ended> {
        let known = hello.pins.iter().find(|pin| pin.node == self.id)?;
        if known.incarnation.store != self.own.store {
            return None;
        }
        // A peer's pin is checked as if that peer had rejected this boot. A `Hello` has no promise.
        self.check_rejection(Refusal::RolledBack, Some(*known), DurablePromise::default())
    }

    /// Returns a reason to stop if a peer's rejection applies to this boot.
    ///
    /// `known` is the peer's pin of this member, and `promise` the state that it has seen durable.
    pub(crate) fn check_rejection(
        &self,
        reason: Refusal,
        known: Option<Pin>,
        promise: DurablePromise,
    ) -> Option<Ended> {
        let known = known.filter(|pin| pin.node == self.id).map(|pin| pin.incarnation);
        let id = self.id;
        let store = self.own.store;
        let own = self.own.boot;
        if Mutant::RolledBackAccepted.active() && reason == Refusal::RolledBack {
            return None;
        }
        match (reason, known) {
            (Refusal::Wiped, Some(known)) if known.store != store => {
                Some(Ended::Wiped { id, known: known.store, own: store })
            }
            // A delayed frame from an earlier boot causes the same rejection, so verify it. If the
            // peer has pinned this very boot, it has rejected a copy of the store. A member with a
            // truncated log already knows of its loss, and catches up instead of stopping.
            (Refusal::RolledBack, Some(known))
                if known.store == store && known.boot != own && !self.opening.recovering =>
            {
                let before = &self.opening.before;
                if !before.descends(own, known.boot) {
                    return Some(Ended::RolledBack { id, store, known: known.boot, own });
                }
                if promise.is_lost(&self.opening) {
                    let DurablePromise { term, index, .. } = promise;
                    return Some(Ended::Forgot { id, store, term, index });
                }
                None
            }
            (Refusal::Removed, _) => Some(Ended::Removed { id }),
            _ => None,
        }
    }

    /// Returns `true` if the given incarnation of a member is durably pinned.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn has_pinned(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.durable_pins.get(&id) == Some(&incarnation)
    }

    /// Returns the durable pins.
    #[cfg(feature = "sim")]
    pub(crate) fn durable_pins(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.durable_pins.iter().map(|(id, pin)| (*id, *pin))
    }

    /// Marks the store as unusable because it belongs to a second cluster.
    pub(crate) fn set_second_cluster(&mut self) {
        self.has_blocking_change |= !self.is_second_cluster;
        self.is_second_cluster = true;
    }

    /// Marks the store as unusable because it was rolled back.
    pub(crate) fn set_rolled_back(&mut self) {
        self.has_blocking_change |= !self.rolled_back;
        self.rolled_back = true;
    }

    /// Returns `true` once this boot is recorded durably. No message may be sent before that.
    pub(crate) fn may_send(&self) -> bool {
        self.durable_pins.contains_key(&self.id)
    }

    /// Returns `true` if this member may campaign, vote and acknowledge entries. That holds for
    /// every member except a founder that has yet to complete the bootstrap.
    pub(crate) fn takes_part_in_raft(&self) -> bool {
        self.is_past_bootstrap() || Mutant::FounderHurries.active()
    }

    /// Returns `true` if this member is a founder that has yet to complete the bootstrap.
    pub(crate) fn awaits_bootstrap(&self) -> bool {
        !self.takes_part_in_raft()
    }

    /// Returns `true` if the local record needs to be written.
    pub(crate) fn has_local_record(&self) -> bool {
        self.has_blocking_change || self.has_background_change
    }

    /// Returns `true` if the node must wait until the next local record is durable.
    pub(crate) fn needs_barrier(&self) -> bool {
        self.has_blocking_change
    }

    /// Returns the store and the boot that are pinned for a member.
    pub(crate) fn pin(&self, id: NodeId) -> Option<Incarnation> {
        self.pins.get(&id).copied()
    }

    pub(crate) fn pinned_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.pins.keys().copied()
    }

    /// Returns `true` if a store is pinned for `id`, and it is not `store`.
    pub(crate) fn has_pinned_other_store(&self, id: NodeId, store: StoreId) -> bool {
        self.pinned_store(id).is_some_and(|pinned| pinned != store)
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.recovering
    }

    /// Returns the latest known incarnation of a member, whether pinned or reported.
    pub(crate) fn latest_incarnation(&self, id: NodeId) -> Option<Incarnation> {
        let pin = self.pin(id)?;
        match self.reported_boots.get(&id) {
            Some(&reported) if is_later_boot(pin, reported) => Some(reported),
            _ => Some(pin),
        }
    }

    /// Returns a `Hello` with this member's durable pins. The fields from `receiver` on depend on
    /// the recipient or on the rest of the node, and have placeholders for the caller to replace.
    ///
    /// `reply` makes it ask for a `Hello` in return.
    pub(crate) fn greeting(&self, reply: bool) -> Hello {
        Hello {
            bootstrap: self.bootstrap_crc,
            founder: self.founders.is_some(),
            founded: self.is_past_bootstrap(),
            pins: pins_of(&self.durable_pins).collect(),
            reply,
            opening: self.opening.clone(),
            receiver: None,
            release: Release::OWN,
            disk_full: false,
            member_since_ms: 0,
            agrees: false,
            answers: None,
        }
    }

    /// Returns the members that have not answered this boot's `Hello`.
    pub(crate) fn awaiting_hello(&self, membership: &Membership) -> Vec<NodeId> {
        let others = membership.members.keys().copied().filter(|&id| id != self.id);
        others.filter(|id| !self.greeted_by.contains(id)).collect()
    }
}

/// Returns `true` if `sender` does not have the `known` store.
fn is_other_store(known: StoreId, sender: Incarnation) -> bool {
    known != sender.store && !Mutant::WipedAccepted.active()
}

/// Returns `true` if `other` is a later boot of the same store as `known`.
fn is_later_boot(known: Incarnation, other: Incarnation) -> bool {
    other.store == known.store && other.boot.counter > known.boot.counter
}

/// Returns `true` if `sender` is `known` or has a higher boot counter. Another boot with the same
/// counter is that of a copy.
fn is_newer_or_same(known: Incarnation, sender: Incarnation) -> bool {
    known == sender || sender.boot.counter > known.boot.counter
}

/// Decodes concatenated store ids. Returns `None` if the last one is incomplete.
fn decode_stores(bytes: &[u8]) -> Option<SlabSet<StoreId>> {
    let mut stores = SlabSet::new();
    for id in bytes.chunks(STORE_ID_BYTES) {
        stores.insert(StoreId::from_bytes(id.try_into().ok()?));
    }
    Some(stores)
}

fn pins_of(pins: &SmallMap<NodeId, Incarnation>) -> impl Iterator<Item = Pin> {
    pins.iter().map(|(&node, &incarnation)| Pin { node, incarnation })
}

/// The version of the local record's format. A local record of any other version is rejected.
const LOCAL_RECORD_VERSION: u32 = 1;
const STORE_ID_BYTES: usize = 16;
/// The maximum number of unknown members that peers can introduce. A lagging member learns of the
/// rest later.
const INTRODUCED_MAX: usize = 64;

//! Verification of the identity of members and their stores (docs/design/identity.md).
//!
//! Each member durably records (pins) the store and latest boot of every peer. A different store
//! under a known member id indicates a wiped disk. A boot indicates a rolled-back disk if it does
//! not descend from the known boots, or lacks a term, vote or entry that an earlier boot has
//! confirmed (a [`Promise`]). The `Hello` message carries the data for both checks, so peers ignore
//! a new boot until they receive it.
//!
//! A founder does not participate in Raft until it has seen that all founders have durably pinned
//! each other.

mod founding;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use thiserror::Error;

use crate::{
    id::{Incarnation, NodeId, StoreId},
    mutant::Mutant,
    node::{cluster::membership::Membership, reporting::status::Ended},
    proto,
    record::put_delimited,
    release::Release,
    wire::{Hello, Opening, Openings, Pin, Promise, Refusal},
};

/// A member's knowledge of its own store and of the stores of its peers.
#[derive(Debug)]
pub(crate) struct Identity {
    id: NodeId,
    pub(crate) own: Incarnation,
    /// The durable state at the start of this boot.
    opening: Opening,
    /// CRC32C of the bootstrap snapshot; founders must agree on it.
    bootstrap: u32,
    /// CRC32C of the backup from which the store was created.
    backup: Option<u32>,
    /// The founding members, while this member is a founder.
    founders: Option<BTreeSet<NodeId>>,
    stage: BootstrapStage,
    /// Whether the bootstrap check lets this founder agree to the bootstrap.
    is_permitted: bool,
    /// Whether the store has met a cluster while it had no data. It then never bootstraps one.
    has_met_cluster: bool,
    /// Founders' stores that were replaced before the bootstrap completed. They are never accepted
    /// again, because they may have completed a bootstrap with other stores.
    replaced: BTreeSet<StoreId>,
    /// Founders that do not list this member as a founder.
    unlisted_by: BTreeSet<NodeId>,
    /// The time at which the store joined its cluster, in ms since the Unix epoch. 0 if the time is
    /// unknown, and `None` if it has not joined yet.
    member_since_ms: Option<u64>,
    /// The latest incarnation of this member, and of each peer that has sent a frame and is not
    /// known to be removed.
    pins: BTreeMap<NodeId, Incarnation>,
    /// Newer incarnations that other peers have reported.
    reported: BTreeMap<NodeId, Incarnation>,
    /// Members that peers have reported, but that are not in this member's log yet.
    introduced: BTreeMap<NodeId, StoreId>,
    /// The durable state that each peer has confirmed during this boot.
    promises: BTreeMap<NodeId, Promise>,
    /// The last persisted value of `pins`.
    durable: BTreeMap<NodeId, Incarnation>,
    /// Founders that have reported the same stores as those pinned here.
    agreeing: BTreeSet<NodeId>,
    /// The agreeing founders that have also seen this member's agreement.
    confirmed: BTreeSet<NodeId>,
    other_bootstrap: Option<NodeId>,
    /// Peers that have sent a `Hello` to this boot.
    greeted: BTreeSet<NodeId>,
    recovering: bool,
    /// The index at which the state was found to have diverged, until a replacement is durable.
    /// Otherwise 0.
    diverged_at: u64,
    rolled_back: bool,
    /// Whether this member has bootstrapped a second cluster alone, although the first exists.
    second: bool,
    /// Whether the local record has a change that must be durable before the node continues.
    changed: bool,
    /// Whether it has a change that need only precede later writes.
    amended: bool,
    /// The peers whose new boots are pinned only by such a change, until it is durable.
    unrecorded: BTreeSet<NodeId>,
    /// The number of records that are being written.
    records_out: usize,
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
    /// The record is corrupt, or has a version that this release does not support. Run the release
    /// that wrote it, or [replace the member](crate::manual::problems#replacing-a-member).
    #[error(
        "cannot read the member's local record (version {version}): run the release that wrote it, \
         or replace the store if it is damaged"
    )]
    Malformed {
        /// The version stated in the record.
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
    /// [Replace the member](crate::manual::problems#replacing-a-member).
    #[error(
        "peers have detected that the store was rolled back to an older copy; the member must \
         rejoin with an empty data directory (without `Member` or `self_healing`, remove it and \
         add a new id as a learner)"
    )]
    RolledBack,
    /// The member bootstrapped a second cluster after it had lost its disk.
    /// [Replace the member](crate::manual::problems#replacing-a-member).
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

impl Identity {
    pub(crate) fn new(
        id: NodeId,
        own: Incarnation,
        bootstrap: u32,
        backup: Option<u32>,
        founders: Option<BTreeSet<NodeId>>,
    ) -> Self {
        Self {
            id,
            own,
            opening: Opening::default(),
            bootstrap,
            backup,
            stage: if founders.is_some() {
                BootstrapStage::Pending
            } else {
                BootstrapStage::NotNeeded
            },
            is_permitted: false,
            has_met_cluster: false,
            founders,
            replaced: BTreeSet::new(),
            unlisted_by: BTreeSet::new(),
            member_since_ms: None,
            pins: BTreeMap::from([(id, own)]),
            reported: BTreeMap::new(),
            introduced: BTreeMap::new(),
            promises: BTreeMap::new(),
            durable: BTreeMap::new(),
            agreeing: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            other_bootstrap: None,
            greeted: BTreeSet::new(),
            recovering: false,
            diverged_at: 0,
            rolled_back: false,
            second: false,
            changed: true,
            amended: false,
            unrecorded: BTreeSet::new(),
            records_out: 0,
        }
    }

    /// Loads the local record of an earlier boot.
    pub(crate) fn restore(&mut self, record: Bytes) -> Result<(), LocalRecordError> {
        let malformed = |version| LocalRecordError::Malformed { version };
        let record = proto::LocalRecord::decode(record).map_err(|_| malformed(0))?;
        if record.version != RECORD_VERSION {
            return Err(malformed(record.version));
        }
        if record.founder != self.founders.is_some() {
            return Err(LocalRecordError::OtherKind { founder: record.founder });
        }
        if let Some(configured) = self.backup.filter(|backup| record.backup != Some(*backup)) {
            return Err(LocalRecordError::OtherBackup { stored: record.backup, configured });
        }
        if record.founder {
            // Use the stored checksums: a later release may encode the same configuration
            // differently, and the backup may no longer be available.
            self.bootstrap = record.bootstrap;
            self.backup = record.backup;
        }
        if record.rolled_back {
            return Err(LocalRecordError::RolledBack);
        }
        if record.second {
            return Err(LocalRecordError::SecondCluster);
        }
        let replaced =
            record.replaced.chunks(16).map(|bytes| bytes.try_into().map(StoreId::from_bytes));
        self.replaced =
            replaced.collect::<Result<_, _>>().map_err(|_| malformed(record.version))?;
        // Founders of 0.1.0 did not record the time. Mark it as unknown, so that it is not set to
        // the current time.
        let since_ms = record.member_since_ms;
        self.member_since_ms =
            (since_ms > 0 || (record.founder && record.founded)).then_some(since_ms);
        let pins = Pin::decode_all(record.pins).map_err(|_| malformed(record.version))?;
        let earlier = Openings::from_bytes(&record.earlier, record.since);
        self.opening.before = earlier.ok_or(malformed(record.version))?;
        let before = pins.iter().find(|pin| pin.node == self.id);
        before.into_iter().for_each(|pin| self.opening.before.push(pin.incarnation.boot));
        self.pins.extend(pins.into_iter().map(|pin| (pin.node, pin.incarnation)));
        self.pins.insert(self.id, self.own);
        if record.founded {
            self.stage = BootstrapStage::NotNeeded;
        }
        self.has_met_cluster = record.has_met_cluster;
        self.recovering |= record.recovering;
        self.diverged_at = record.diverged_at;
        Ok(())
    }

    /// Returns `true` if one of the recorded earlier boots had the nonce of this one.
    pub(crate) fn repeats_nonce(&self) -> bool {
        self.opening.before.earlier.iter().any(|boot| boot.nonce == self.own.boot.nonce)
    }

    pub(crate) fn is_of_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Records that the log's tail was truncated, possibly with a version of the local record.
    pub(crate) fn set_tail_cut(&mut self) {
        self.set_recovering(true);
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
        let known = self.pins.len();
        self.pins.retain(|id, _| *id == self.id || !removed.contains(id));
        self.amended |= self.pins.len() != known;
        // A removed member keeps sending, because peers may need its messages to learn of the
        // removal.
        self.durable.retain(|id, _| *id == self.id || !removed.contains(id));
        self.reported.retain(|id, _| !removed.contains(id));
        self.introduced.retain(|id, _| !removed.contains(id));
        self.promises.retain(|id, _| !removed.contains(id));
        self.greeted.retain(|id| !removed.contains(id));
    }

    /// Discards the pin of `id`, unless it is of `store`. Only for a member without data.
    pub(crate) fn forget_other_store(&mut self, id: NodeId, store: StoreId) {
        if self.has_pinned_other_store(id, store) {
            self.pins.remove(&id);
            self.reported.remove(&id);
            self.promises.remove(&id);
            self.changed = true;
        }
    }

    pub(crate) fn set_recovering(&mut self, recovering: bool) {
        self.changed |= self.recovering != recovering;
        self.recovering = recovering;
    }

    /// Records durably that the local state and snapshot must not be used. 0 clears the mark.
    pub(crate) fn set_diverged_at(&mut self, index: u64) {
        self.changed |= self.diverged_at != index;
        self.diverged_at = index;
    }

    pub(crate) fn diverged_at(&self) -> u64 {
        self.diverged_at
    }

    /// Returns the local record to persist, if it has changed since the last call.
    pub(crate) fn take_record(&mut self) -> Option<Bytes> {
        if !self.has_record() {
            return None;
        }
        self.changed = false;
        self.amended = false;
        self.records_out += 1;
        let mut pins = BytesMut::new();
        for pin in pins_of(&self.pins) {
            put_delimited(&mut pins, &pin.to_record());
        }
        let record = proto::LocalRecord {
            version: RECORD_VERSION,
            bootstrap: self.bootstrap,
            founder: self.founders.is_some(),
            founded: self.is_founded(),
            recovering: self.recovering,
            pins: pins.freeze(),
            diverged_at: self.diverged_at,
            backup: self.backup,
            earlier: self.opening.before.to_bytes(),
            since: self.opening.before.since,
            rolled_back: self.rolled_back,
            member_since_ms: self.member_since_ms(),
            replaced: self.replaced.iter().flat_map(StoreId::as_bytes).copied().collect(),
            second: self.second,
            has_met_cluster: self.has_met_cluster,
        };
        Some(record.encode_to_vec().into())
    }

    /// Returns the record of an empty joining member that continues this boot. It keeps the
    /// earlier boots, which peers may have pinned.
    #[cfg(feature = "driver")]
    pub(crate) fn record_of_joiner(&self) -> Bytes {
        let record = proto::LocalRecord {
            version: RECORD_VERSION,
            earlier: self.opening.before.to_bytes(),
            since: self.opening.before.since,
            has_met_cluster: self.has_met_cluster,
            ..proto::LocalRecord::default()
        };
        record.encode_to_vec().into()
    }

    /// Notes that the oldest record in flight is durable.
    pub(crate) fn record_persisted(&mut self) {
        self.records_out -= 1;
        if self.records_out == 0 && !self.has_record() {
            self.durable.clone_from(&self.pins);
            self.unrecorded.clear();
        }
        self.try_complete_bootstrap();
    }

    /// Lets the node continue while it records the new boot of `peer`, which must be the only
    /// change that needs a barrier.
    pub(crate) fn record_in_background(&mut self, peer: NodeId) {
        self.amended |= std::mem::take(&mut self.changed);
        self.unrecorded.insert(peer);
    }

    /// Returns `true` if a crash could forget the boot of `peer`, so that nothing may depend on it.
    pub(crate) fn is_unrecorded(&self, peer: NodeId) -> bool {
        self.unrecorded.contains(&peer)
    }

    /// Returns `true` if the sender is a new boot, whose frames are ignored until its `Hello`.
    pub(crate) fn requires_hello(&self, from: NodeId, sender: Incarnation) -> bool {
        let known = self.pins.get(&from).filter(|known| known.store == sender.store);
        known.is_some_and(|known| sender.boot.counter > known.boot.counter)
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
        let other = |store| store != sender.store && !Mutant::WipedAccepted.active();
        if membership.store(from).is_some_and(other) {
            return Err(Refusal::Wiped);
        }
        if let Some(&known) = self.pins.get(&from) {
            if other(known.store) && membership.store(from).is_none() {
                return self.replace(from, sender, hello);
            }
            let newer = self.reported.get(&from).filter(|reported| reported.store == sender.store);
            let told = newer.is_none_or(|reported| is_newer_or_same(*reported, sender));
            let newest = told && is_newer_or_same(known, sender);
            let newest = newest || Mutant::RolledBackAccepted.active();
            if known.store == sender.store && !newest {
                return Err(Refusal::RolledBack);
            }
            if known == sender {
                return Ok(());
            }
            if let Some(hello) = hello.filter(|_| known.store == sender.store) {
                self.check_new_boot(from, sender, hello)?;
            }
        } else {
            // A joining member knows no peers yet, and learns their stores from its first snapshot.
            let joins = membership.members.is_empty();
            let expected = joins || membership.members.contains_key(&from);
            if !expected && !self.accepts_unlisted(from, sender.store, hello) {
                return Err(Refusal::NotAMember);
            }
        }
        let is_first = self.pins.insert(from, sender).is_none();
        // Nothing depends on a learner before its promotion, which follows this record in the log.
        // A barrier would silence a leader with a slow disk for longer than an election timeout.
        let is_learner = membership.members.get(&from).is_some_and(|member| !member.voter);
        if is_first && is_learner && self.is_founded() && self.may_send() {
            self.amended = true;
        } else {
            self.changed = true;
        }
        Ok(())
    }

    /// Returns whether a sender passes the check of stores although the log does not list it.
    ///
    /// The leader may have joined after the end of this member's log. It passes if a member has
    /// reported it, or if its log lists this store as a member.
    pub(crate) fn accepts_unlisted(
        &self,
        from: NodeId,
        store: StoreId,
        hello: Option<&Hello>,
    ) -> bool {
        self.knows_of(from, store)
            || hello.is_some_and(|hello| hello.receiver == Some(self.own.store))
    }

    /// Returns whether this member has pinned that store of `id`, or a member has reported it.
    pub(crate) fn knows_of(&self, id: NodeId, store: StoreId) -> bool {
        self.pinned_store(id) == Some(store) || self.introduced.get(&id) == Some(&store)
    }

    /// Checks that a new boot descends from all known boots, and has kept their promises.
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
        let before = &hello.opening.before;
        let known = self.pins.get(&from).into_iter().chain(self.reported.get(&from));
        let mut known = known.filter(|known| known.store == sender.store);
        let descends = known.all(|known| before.descends(sender.boot, known.boot));
        let lost = self.promise(from).is_lost(&hello.opening);
        let whole = descends && !lost || Mutant::RolledBackAccepted.active();
        if whole { Ok(()) } else { Err(Refusal::RolledBack) }
    }

    /// Records the durable state that a peer's frame confirms.
    pub(crate) fn record_promise(&mut self, from: NodeId, told: Promise) {
        let promise = self.promises.entry(from).or_default();
        if told.term > promise.term {
            *promise = told;
        } else if told.term == promise.term {
            promise.index = promise.index.max(told.index);
            promise.vote = promise.vote.max(told.vote);
        }
    }

    pub(crate) fn promise(&self, of: NodeId) -> Promise {
        self.promises.get(&of).copied().unwrap_or_default()
    }

    /// Processes the pins in a peer's `Hello`: newer boots of other members, and its confirmation
    /// of the bootstrap.
    pub(crate) fn record_hello(&mut self, from: NodeId, hello: &Hello) -> Result<(), Refusal> {
        // A peer that asks in response to a frame of this boot has not accepted the boot yet.
        if !(hello.reply && hello.answers.is_some()) {
            self.greeted.insert(from);
        }
        for pin in hello.pins.iter().filter(|pin| pin.node != self.id) {
            let told = pin.incarnation;
            let known = self.latest_incarnation(pin.node).filter(|known| known.store == told.store);
            if known.is_some_and(|known| told.boot.counter > known.boot.counter) {
                self.reported.insert(pin.node, told);
            }
            if !self.pins.contains_key(&pin.node) && self.introduced.len() < INTRODUCED_MAX {
                self.introduced.insert(pin.node, told.store);
            }
        }
        self.handle_founder_hello(from, hello)
    }

    /// Returns a reason to stop if the peer has pinned a boot of this store from which the current
    /// boot does not descend.
    pub(crate) fn check_own_pin(&self, hello: &Hello) -> Option<Ended> {
        let known = hello.pins.iter().find(|pin| pin.node == self.id)?;
        let same = known.incarnation.store == self.own.store;
        let promise = Promise::default();
        same.then(|| self.check_rejection(Refusal::RolledBack, Some(*known), promise)).flatten()
    }

    /// Returns a reason to stop if a peer's rejection applies to this boot.
    pub(crate) fn check_rejection(
        &self,
        reason: Refusal,
        known: Option<Pin>,
        promise: Promise,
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
            // peer has pinned this very boot, it has rejected a copy of the store.
            (Refusal::RolledBack, Some(known))
                if known.store == store && known.boot != own && !self.opening.recovering =>
            {
                let before = &self.opening.before;
                if !before.descends(own, known.boot) {
                    return Some(Ended::RolledBack { id, store, known: known.boot, own });
                }
                let Promise { term, index, .. } = promise;
                promise.is_lost(&self.opening).then_some(Ended::Forgot { id, store, term, index })
            }
            (Refusal::Removed, _) => Some(Ended::Removed { id }),
            _ => None,
        }
    }

    /// Returns `true` if the given incarnation of a member is durably pinned.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn has_pinned(&self, id: NodeId, opening: Incarnation) -> bool {
        self.durable.get(&id) == Some(&opening)
    }

    /// Returns the durable pins.
    #[cfg(feature = "sim")]
    pub(crate) fn durable_pins(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.durable.iter().map(|(id, opening)| (*id, *opening))
    }

    /// Marks the store as unusable because it belongs to a second cluster.
    pub(crate) fn set_second_cluster(&mut self) {
        self.changed |= !self.second;
        self.second = true;
    }

    /// Marks the store as unusable because it was rolled back.
    pub(crate) fn set_rolled_back(&mut self) {
        self.changed |= !self.rolled_back;
        self.rolled_back = true;
    }

    /// Returns `true` once this boot is recorded durably. No message may be sent before that.
    pub(crate) fn may_send(&self) -> bool {
        self.durable.contains_key(&self.id)
    }

    /// Returns `true` if this member may campaign, vote and acknowledge entries.
    pub(crate) fn takes_part(&self) -> bool {
        self.is_founded() || Mutant::FounderHurries.active()
    }

    /// Returns `true` if the local record needs to be written.
    pub(crate) fn has_record(&self) -> bool {
        self.changed || self.amended
    }

    /// Returns `true` if the node must wait until the next record is durable.
    pub(crate) fn needs_barrier(&self) -> bool {
        self.changed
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
        let pin = self.pins.get(&id)?;
        let is_newer = |reported: &&Incarnation| {
            reported.store == pin.store && reported.boot.counter > pin.boot.counter
        };
        self.reported.get(&id).filter(is_newer).or(Some(pin)).copied()
    }

    /// Returns a `Hello` with this member's durable pins.
    pub(crate) fn greeting(&self, reply: bool) -> Hello {
        Hello {
            bootstrap: self.bootstrap,
            founder: self.founders.is_some(),
            founded: self.is_founded(),
            pins: pins_of(&self.durable).collect(),
            reply,
            opening: self.opening.clone(),
            receiver: None,
            release: Release::FIRST,
            disk_full: false,
            member_since_ms: 0,
            agrees: false,
            answers: None,
        }
    }

    /// Returns the members that have not answered this boot's `Hello`.
    pub(crate) fn awaiting_hello(&self, membership: &Membership) -> Vec<NodeId> {
        let others = membership.members.keys().copied().filter(|&id| id != self.id);
        others.filter(|id| !self.greeted.contains(id)).collect()
    }
}

fn is_newer_or_same(known: Incarnation, sender: Incarnation) -> bool {
    known == sender || sender.boot.counter > known.boot.counter
}

fn pins_of(pins: &BTreeMap<NodeId, Incarnation>) -> impl Iterator<Item = Pin> {
    pins.iter().map(|(&node, &incarnation)| Pin { node, incarnation })
}

const RECORD_VERSION: u32 = 1;
/// The maximum number of unknown members that peers can introduce. A lagging member learns of the
/// rest later.
const INTRODUCED_MAX: usize = 64;

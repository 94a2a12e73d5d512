//! Applies committed entries within the budget of a turn (docs/design/flow-control.md, "The budget
//! of a turn").
//!
//! Applying can pause between two commands of an entry. The state then belongs to no index, so
//! nothing may copy it or take its digest; see [`Node::is_within_entry`].
//!
//! After a divergence, a member's state is replaced by a copy from a peer, which can be ahead of
//! the log. An entry that such a copy already includes is *covered*, and is not applied to the tree
//! again.
//!
//! A pause affects only when a command is applied, and not its result, so members may pause at
//! different commands. A snapshot, or a copy for a peer, waits until the entry is complete, and a
//! drain that completes a paused entry does not begin the next one. Meanwhile, the digest is that
//! of the previous entry, and an image applies the rest of the entry to a copy of the state.

use std::{collections::VecDeque, iter, mem};

use bytes::Bytes;

use crate::{
    base::{
        cost::{self, Spent, Unit},
        flow::Stage,
        mutant::Mutant,
        time::as_micros,
    },
    core::{
        command::{Command, CommandBatch, CommandError, Entry},
        namespace::Namespace,
        node::{Ended, Image, Node, verification::digests::EntryDigest},
        wire::{EntryKind, LogEntry},
    },
};

/// The committed entries that have not been applied completely.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Unapplied {
    entries: VecDeque<LogEntry>,
    /// The rest of the first entry, if applying has paused in it.
    paused: Option<Remainder>,
    /// The next commands of the first entry, which are decoded ahead.
    commands: VecDeque<Result<Command, CommandError>>,
    /// The last entry that was committed when the node was opened. Applying does not pause before
    /// it, so the first drain restores the state that the store has.
    pub(in crate::core::node) restored_through: u64,
}

/// The part of an entry that is still to be applied.
#[derive(Debug)]
struct Remainder {
    /// The commands that have not been decoded yet.
    batch: CommandBatch,
    /// Whether the entry has changed the state, so that the members should compare their states
    /// again. An entry that only requests a comparison has not.
    has_changed: bool,
}

impl Unapplied {
    /// Appends newly committed entries.
    pub(in crate::core::node) fn extend(&mut self, entries: Vec<LogEntry>) {
        self.entries.extend(entries);
    }

    pub(in crate::core::node) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Starts the first entry anew, because the state was replaced.
    pub(in crate::core::node) fn rewind(&mut self) {
        self.paused = None;
        self.commands.clear();
    }

    /// Drops all entries, because a snapshot covers them.
    pub(in crate::core::node) fn clear(&mut self) {
        self.rewind();
        self.entries.clear();
    }
}

impl Node {
    /// Applies the committed entries, as far as the budget allows.
    pub(in crate::core::node) fn apply_committed(&mut self) {
        // Nothing is applied after a violated invariant. While Raft installs a snapshot, it already
        // has that snapshot's membership, to which the changes in older entries must not be
        // applied.
        if self.unapplied.is_empty() || self.violation.is_some() || self.consensus.is_installing() {
            return;
        }
        // Most pending commands are about to be answered, so avoid repeated reallocation.
        self.drain.outputs.reserve(self.pending.len().min(ANSWERS_MAX));

        let began = Spent::now();
        let mut last = None;
        let mut count = 0;
        while let Some(entry) = self.unapplied.entries.front().cloned() {
            let was_paused = self.is_within_entry();
            self.check_restored(Some(&entry));
            if !self.may_apply(entry.index, began) || !self.apply_entry(&entry, began) {
                break;
            }
            self.unapplied.entries.pop_front();
            last = Some(entry.index);
            count += 1;
            if was_paused {
                // End the turn between two entries. Under a lasting load, every turn could
                // otherwise end within an entry, and no snapshot could be taken.
                self.drain.budget.close(Stage::Apply);
            }
        }
        self.drain.budget.charge(Stage::Apply, began.elapsed());

        if self.ended.is_some() {
            return;
        }
        self.check_restored(None);
        if let Some(last) = last {
            self.consensus.applied(last);
            // Drop the in-memory entries that no member needs, and evaluate the comparisons of the
            // members' states that were waiting for the new entries.
            self.compact_tail(count);
            self.compare_digests();
        }
    }

    /// Returns whether applying has paused in the entry after the applied index, so that the state
    /// includes only a part of that entry.
    pub(in crate::core::node) fn is_within_entry(&self) -> bool {
        self.unapplied.paused.is_some()
    }

    /// Returns the index of the last entry that the state includes in whole or in part.
    pub(in crate::core::node) fn begun_index(&self) -> u64 {
        self.log.applied + u64::from(self.is_within_entry())
    }

    /// Returns the digest of the state at the applied index.
    pub(in crate::core::node) fn applied_digest(&self) -> u64 {
        match self.integrity.digests.last() {
            // The state already includes a part of the next entry.
            Some(last) if self.is_within_entry() => last.digest,
            _ => self.namespace.digest().value,
        }
    }

    /// Returns an image that has whole entries. A paused entry is completed on a copy of the state.
    pub(in crate::core::node) fn whole_image(&self) -> Image {
        let mut source = self.snapshot_source();
        if let Some(remainder) = &self.unapplied.paused {
            // The rest of the entry must not be applied to the node itself, which would exceed the
            // budget of the turn. The copy notifies no watch and answers no request.
            let mut namespace = Namespace::from_frozen(source.frozen);
            let mut batch = CommandBatch(remainder.batch.0.clone());
            let decoded = self.unapplied.commands.iter().cloned();
            let commands = decoded.chain(iter::from_fn(|| batch.next_command()));
            // An invalid command has no effect, so `flatten` skips it.
            for command in commands.flatten() {
                // This command also changes the membership, which is outside the namespace.
                if let Command::PinStore { node, store } = command {
                    source.membership.pin(node, store);
                }
                namespace.apply_and_notify(&command, |_, _| {});
            }
            source.frozen = namespace.freeze();
        }
        Image::new(self.begun_index(), source)
    }

    /// Returns whether another command of the entry at `index` may be applied in this turn.
    fn may_apply(&self, index: u64, began: Spent) -> bool {
        if index <= self.unapplied.restored_through {
            return true;
        }
        // Several watches can share one list of events, which a `Host` takes without copying it. A
        // bare node must copy the list for each watch, within the budget of its turns, so applying
        // waits for those copies instead of queuing further lists.
        let is_backed_up = !self.hands_over_shared_events() && self.watches.sharing.has_queued();
        // After a snapshot, the events of its changes must precede the responses to later commands.
        if is_backed_up || self.watches.is_resuming() {
            return false;
        }
        self.drain.budget.allows(Stage::Apply, began.elapsed())
    }

    /// Applies `entry`, or continues it after a pause. Returns `false` if applying has paused or
    /// the node has ended.
    fn apply_entry(&mut self, entry: &LogEntry, began: Spent) -> bool {
        let index = entry.index;
        let is_covered = self.integrity.covers(index);
        let remainder = match self.unapplied.paused.take() {
            Some(remainder) => Some(remainder),
            None => self.begin_entry(entry),
        };
        let Some(mut remainder) = remainder else { return false };
        if !self.apply_commands(entry, &mut remainder, began) {
            if self.ended.is_none() {
                self.unapplied.paused = Some(remainder);
            }
            return false;
        }

        // This is a deliberate bug, which the simulator must detect.
        let follows_snapshot =
            index == self.log.snapshot_index + 1 && entry.kind == EntryKind::Normal;
        if Mutant::EntryAppliedTwice.active() && follows_snapshot {
            if let Some(mut again) = self.begin_entry(entry) {
                self.apply_commands(entry, &mut again, began);
            }
        }

        if !is_covered {
            self.log.applied = index;
            // The members compare these hashes of their states to detect a divergence.
            let digest = EntryDigest::new(index, &self.namespace);
            self.integrity.digests.push_entry(digest, remainder.has_changed, self.clock.tick);
        }
        // The tail lists the applied entries that stay in memory for lagging members.
        self.log.tail.push(index, entry.data.len());
        true
    }

    /// Checks the order of `entry`, and applies its term, its membership change and its time.
    /// Returns its commands, or `None` if the node has ended.
    fn begin_entry(&mut self, entry: &LogEntry) -> Option<Remainder> {
        if let Err(violation) = self.check_next_entry(entry.index) {
            self.end_with_violation(violation);
            return None;
        }
        cost::count(Unit::Byte, entry.data.len());
        let is_covered = self.integrity.covers(entry.index);
        // The first entry of a term shows that pending commands sent to earlier leaders will never
        // be applied, so they can be resent. A covered entry does not show that, because the copied
        // state may include them.
        if entry.term > self.log.term && !is_covered {
            self.log.term = entry.term;
            self.pending.earlier_terms_ended(entry.term);
        }
        if entry.kind == EntryKind::Membership {
            self.apply_change(entry);
        }

        // An empty entry is the first of a new leader, or stands for a proposed membership change
        // that raft-rs has ignored.
        if entry.kind == EntryKind::Membership || entry.data.is_empty() {
            if self.ended.is_some() {
                return None;
            }
            return Some(Remainder { batch: CommandBatch(Bytes::new()), has_changed: false });
        }

        let Entry { commands, mut advance_us, mut wall_ms, .. } =
            match Entry::decode(entry.data.clone()) {
                Ok(decoded) => decoded,
                Err(error) => {
                    self.end_at_undecodable_entry(entry, error);
                    return None;
                }
            };
        if Mutant::OwnClock.active() {
            advance_us = as_micros(self.clock.now.mono).saturating_sub(self.namespace.clock_us());
        } else if Mutant::OwnWallClock.active() {
            wall_ms = self.clock.now.wall_ms;
        }
        if !is_covered {
            self.namespace.begin_entry(advance_us, wall_ms);
        }
        // An entry without commands exists to advance the clock, which is a change of the state.
        Some(Remainder { has_changed: commands.0.is_empty(), batch: commands })
    }

    /// Applies the remaining commands of `entry`. Returns `false` if applying has paused or the
    /// node has ended.
    fn apply_commands(
        &mut self,
        entry: &LogEntry,
        remainder: &mut Remainder,
        began: Spent,
    ) -> bool {
        let is_covered = self.integrity.covers(entry.index);
        // The queue is moved out, because applying a command borrows all of `self`.
        let mut commands = mem::take(&mut self.unapplied.commands);
        let is_complete = loop {
            if commands.is_empty() {
                commands.extend(
                    iter::from_fn(|| remainder.batch.next_command()).take(COMMANDS_DECODED_MAX),
                );
                // Prefetching the znodes of several commands overlaps their cache misses.
                self.namespace.look_ahead(commands.iter().flatten());
            }
            match commands.front() {
                None => break self.ended.is_none(),
                // The commands of a covered entry are not applied to the tree, so they need no
                // budget.
                Some(_) if !is_covered && !self.may_apply(entry.index, began) => break false,
                Some(Ok(command)) => {
                    remainder.has_changed |= self.process_command(command, is_covered)
                }
                // The kind is known but a field is invalid, so every member skips the command.
                Some(Err(error @ CommandError::Field(_))) => slog::warn!(
                    self.config.logger,
                    "skipping an invalid command on all members; please report this as a bug";
                    "index" => entry.index, "why" => %error
                ),
                Some(Err(error)) => {
                    // The command may be of a later release, whose members do apply it.
                    self.end_at_undecodable_entry(entry, error.clone());
                    break false;
                }
            }
            commands.pop_front();
        };
        self.unapplied.commands = commands;
        is_complete
    }

    /// Stops the node because it cannot decode `entry`. Skipping the entry would make this member
    /// diverge from those that can.
    fn end_at_undecodable_entry(&mut self, entry: &LogEntry, error: CommandError) {
        // The entry may name the release that is needed to apply it.
        let needs = Entry::needs(entry.data.clone());
        self.end(Ended::Command { index: entry.index, error, needs });
    }
}

/// The number of commands that are decoded and prefetched together. It affects only speed.
const COMMANDS_DECODED_MAX: usize = 16;
/// The most outputs to reserve capacity for. It is only a hint: the list grows beyond it if needed.
const ANSWERS_MAX: usize = 256;

//! The start and the end of each kind of fault.
//!
//! All choices of a fault, such as its machine and its strength, come from its own random number
//! (`FaultEvent::draw`), so that omitting one fault of a plan does not change the random numbers of
//! another. A fault also leaves flags on its `Machine`, which tell the checks what to expect.

use std::{ops::RangeInclusive, path::Path, time::Duration};

use crate::{
    base::id::NodeId,
    core::node::Waiting,
    sim::{
        Cluster, Distribution, FaultEvent, FaultId, FaultKind, Rng,
        builder::MachineKind,
        disk::Image,
        faults::Schedule,
        machine::{DIR, Machine, State},
    },
    storage::wal::Keep,
};

/// The action that ends a lasting fault.
#[derive(Clone, Debug)]
pub(super) enum Undo {
    /// Restores the links (from, to) that a partition has cut.
    Links(Vec<(NodeId, NodeId)>),
    /// Restores the network conditions.
    Conditions,
    /// Restores a machine's clock or disk.
    Machine(NodeId),
    /// Restarts the member on this copy of its disk, which was taken at the start of a `Rewind`.
    Image(FaultEvent, NodeId, Image),
}

impl Cluster {
    /// Ends the faults whose time is up.
    pub(super) fn end_faults(&mut self) {
        while self.undo.first_key_value().is_some_and(|((at, _), _)| *at <= self.now) {
            if let Some(((_, id), undo)) = self.undo.pop_first() {
                // This adds the event to the hash of the run's trace.
                self.record(&[id.kind as u64, id.number.into()]);
                self.end_fault(id, undo);
            }
        }
    }

    /// Starts the faults that are due.
    pub(super) fn begin_faults(&mut self) {
        // The times of the schedule count from the end of the grace period, which has no faults.
        let Some(since) = self.now.checked_sub(self.grace) else {
            return;
        };
        while let Some(event) =
            self.schedule.as_mut().and_then(|schedule: &mut Schedule| schedule.take(since))
        {
            // A fault is skipped if the plan omits it, as a shrunk plan does, or if faults are
            // confined and this one could hinder any link.
            if self.plan.takes(event.id) && !(self.is_confined && affects_all(event.id.kind)) {
                let event = FaultEvent { at: self.now, ..event };
                if self.begin_fault(&event) {
                    self.happened(event);
                }
            }
        }
    }

    /// Records a fault that has had its effect, and counts it for its kind.
    fn happened(&mut self, event: FaultEvent) {
        *self.counts.entry(event.id.kind).or_default() += 1;
        self.list(event);
    }

    /// Records a fault that a replay needs, without counting it.
    fn list(&mut self, event: FaultEvent) {
        self.record(&[event.id.kind as u64, event.id.number.into(), event.draw]);
        self.injected.push(FaultEvent { at: self.now, ..event });
    }

    /// Records the armed faults of a member's disk that have triggered.
    pub(super) fn note_strikes(&mut self, at: usize) {
        for event in self.machines[at].disk.take_struck() {
            self.machines[at].destroyed |= event.id.kind.is_destructive();
            self.machines[at].is_torn |= TEARS_WRITES.contains(&event.id.kind);
            self.happened(event);
        }
    }

    /// Starts a fault. Returns whether it had an immediate effect.
    fn begin_fault(&mut self, event: &FaultEvent) -> bool {
        let mut rng = Rng::new(event.draw);
        let until = self.now + event.lasts;
        match event.id.kind {
            FaultKind::Loss | FaultKind::Duplication | FaultKind::Reordering | FaultKind::Delay => {
                self.worsen(event.id.kind, &mut rng);
                self.undo_at(until, event.id, Undo::Conditions);
                true
            }
            FaultKind::Clog => match self.link(&mut rng) {
                Some(link) => {
                    self.network.clog(link, until);
                    true
                }
                None => false,
            },
            FaultKind::OneWay
            | FaultKind::Halves
            | FaultKind::Isolation
            | FaultKind::Bridge
            | FaultKind::MajorityRing => {
                let links = self.partition(event.id.kind, &mut rng);
                self.network.cut(&links);
                let any = !links.is_empty();
                self.undo_at(until, event.id, Undo::Links(links));
                any
            }
            FaultKind::Drift | FaultKind::ClockJump | FaultKind::WallJump => {
                self.disturb_clock(event, &mut rng)
            }
            FaultKind::BitRot
            | FaultKind::MisdirectedWrite
            | FaultKind::Rollback
            | FaultKind::Rewind
            | FaultKind::Wipe
            | FaultKind::LyingSync => self.destroy(event, &mut rng),
            FaultKind::Forgery => self.forge(&mut rng),
            FaultKind::MemoryRot => self.rot_memory(&mut rng),
            FaultKind::Churn if self.kind == MachineKind::Host => self.begin_change(event.draw),
            // Healing hosts and `Member`s change their membership themselves, when a disk is
            // replaced.
            FaultKind::Churn => self.destroy(event, &mut rng),
            _ => self.disturb_process(event, &mut rng),
        }
    }

    /// Starts a fault of a random running process, or of its disk. Returns whether it had an
    /// immediate effect. A fault of a disk counts only once it strikes (`note_strikes`).
    fn disturb_process(&mut self, event: &FaultEvent, rng: &mut Rng) -> bool {
        let Some(at) = self.running(rng) else {
            return false;
        };
        let id = self.machines[at].id;
        match event.id.kind {
            FaultKind::Crash => self.stop(id, None, event.lasts),
            FaultKind::Pause => self.suspend(id, event.lasts),
            _ => {
                self.disturb_disk(event, at, rng);
                return false;
            }
        }
        true
    }

    /// Arms a fault that triggers on a later disk operation.
    fn disturb_disk(&mut self, event: &FaultEvent, at: usize, rng: &mut Rng) {
        let id = self.machines[at].id;
        let disk = &self.machines[at].disk;
        match event.id.kind {
            // The power fails during one of the next 60 operations.
            FaultKind::PowerLoss => return disk.burn(event, 1 + rng.below(60)),
            FaultKind::SlowDisk => {
                let sync = rng.within(&self.strengths.sync_time);
                disk.slow_down(rng.within(&self.strengths.io_time), sync);
            }
            FaultKind::FullDisk => disk.set_full(true),
            FaultKind::LyingSync => disk.set_lying(true),
            // The other kinds affect a single operation, so they need no end.
            _ => return disk.arm(event),
        }
        disk.arm(event);
        self.undo_at(self.now + event.lasts, event.id, Undo::Machine(id));
    }

    /// Starts a drift or a jump on a random machine. Returns whether it had an effect.
    fn disturb_clock(&mut self, event: &FaultEvent, rng: &mut Rng) -> bool {
        let now = self.now;
        let at = rng.below(self.machines.len() as u64) as usize;
        if !self.is_target(self.machines[at].id) {
            return false;
        }
        let machine = &mut self.machines[at];
        if machine.process().is_none() {
            // The clock of a stopped process is not read, and is reset on restart.
            return false;
        }
        match event.id.kind {
            FaultKind::Drift => {
                let (least, most) = self.strengths.drift_ppm.clone().into_inner();
                let range = u64::from(least)..=u64::from(most);
                machine.clock.set_drift(now, rng.either_way(&range));
                // Of the faults of clocks, only a drift has an end.
                let id = machine.id;
                self.undo_at(now + event.lasts, event.id, Undo::Machine(id));
            }
            FaultKind::ClockJump => {
                // Short values are favored, while long ones still occur.
                let longest = rng.within(&self.strengths.clock_jump);
                let least = *self.strengths.clock_jump.start();
                let jump = rng.between(least, longest);
                // A leader cannot tell a jump from a pause, and counts it against the leases, up to
                // a limit for one turn (`counted_pause`). The process is really paused for that
                // part, or the leases would end earlier than the allowed drift explains. The clock
                // jumps only by the rest.
                let host = machine.process().and_then(|process| process.host());
                let counted = host.map_or(jump, |host| host.counted_pause(jump));
                machine.jump_ends_at = machine.jump_ends_at.max(now + counted);
                machine.paused_until = machine.paused_until.max(machine.jump_ends_at);
                machine.clock.jump(now, jump - counted);
            }
            _ => {
                // The remaining kind is `WallJump`.
                let (least, most) = self.strengths.wall_jump.clone().into_inner();
                let range = least.as_millis() as u64..=most.as_millis() as u64;
                machine.clock.set_wall_skew(rng.either_way(&range));
            }
        }
        self.machines[at].clock_changed(now);
        true
    }

    /// Applies a destructive fault to a random victim. Returns whether it had an immediate effect.
    fn destroy(&mut self, event: &FaultEvent, rng: &mut Rng) -> bool {
        let Some(id) = rng.pick(&self.victims) else {
            return false;
        };
        let until = self.now + event.lasts;
        let is_known = self.is_known_to_all(id);
        let running = |machine: &Machine| machine.id == id && machine.process().is_some();
        let Some(at) = self.machines.iter().position(running) else {
            return false;
        };
        let is_founding = |machine: &Machine| {
            let waiting = machine.node().and_then(|node| node.status().waiting);
            matches!(waiting, Some(Waiting::Founders(_)))
        };
        // Until another founder has completed the bootstrap, an empty store may take the victim's
        // place under the same id. The machine then does not count as `wiped`.
        let is_replaceable = self.machines.len() > 1
            && self.machines.iter().filter(|machine| machine.id != id).all(is_founding);
        let machine = &mut self.machines[at];
        match event.id.kind {
            FaultKind::BitRot => {
                let rotten = machine.disk.rot(Path::new(DIR), rng);
                machine.destroyed |= rotten;
                machine.is_new_store_rotten |= rotten && machine.wiped;
                return rotten;
            }
            FaultKind::MisdirectedWrite | FaultKind::LyingSync => {
                self.disturb_disk(event, at, rng);
                return false;
            }
            FaultKind::Rewind => {
                // This fault takes effect at its end.
                let image = machine.disk.image();
                self.undo_at(until, event.id, Undo::Image(event.clone(), id, image));
                return false;
            }
            FaultKind::Wipe | FaultKind::Churn => {
                machine.destroyed = true;
                machine.wiped |= !is_replaceable;
                machine.state = State::Down(until);
                machine.empty_disk();
            }
            // The remaining kind is `Rollback`. `machine.image` is a copy from an earlier boot.
            // Only a peer that has seen the current boot detects such a rollback, so the fault is
            // skipped unless all peers have seen that boot.
            _ if machine.image.is_some() && !is_known => return false,
            _ => {
                machine.state = State::Down(until);
                machine.disk.crash(None);
                let image = machine.disk.image();
                match machine.image.replace(image) {
                    Some(earlier) => {
                        machine.destroyed = true;
                        // The earlier copy replaces the disk, so the disk no longer counts as
                        // emptied.
                        machine.wiped = false;
                        machine.replace_disk(earlier);
                    }
                    None => {
                        // The next rollback restores the copy taken now.
                        self.list(event.clone());
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Returns whether every other live member is running, and has pinned the current boot of the
    /// member `id`.
    fn is_known_to_all(&self, id: NodeId) -> bool {
        let Some(opened) = self.node(id) else {
            return false;
        };
        let alive =
            |machine: &&Machine| machine.id != id && !matches!(machine.state, State::Dead(_));
        let mut others = self.machines.iter().filter(alive);
        others.all(|other| other.node().is_some_and(|other| other.has_pinned(opened)))
    }

    /// Immediately delivers a forged frame, which must be rejected: a heartbeat of term 0, which no
    /// correct member sends.
    fn forge(&mut self, rng: &mut Rng) -> bool {
        let Some((from, to)) = self.link(rng) else {
            return false;
        };
        // The frame claims the receiver's last entry as committed, or the one after it.
        let beyond = rng.below(2);
        let Some(address) = self.machine(from).and_then(Machine::address) else { return false };
        let Some(sender) = self.node(from) else { return false };
        let Some(receiver) = self.node(to) else { return false };
        let forged = sender.forge(receiver.id(), receiver.basic_status().last_index + beyond);
        let now = self.now;
        let process = self.machine_mut(to).and_then(Machine::process_mut).expect("it has a node");
        process.inbox.deliver(address, forged);
        process.notice_input(now);
        true
    }

    /// Corrupts a victim's memory, once per run, and only if two other members can outvote it.
    fn rot_memory(&mut self, rng: &mut Rng) -> bool {
        let few = self.machines.len() < 3;
        let victim = rng.pick(&self.victims);
        let destroyed = victim.is_none_or(|id| self.is_destroyed(id));
        if few || destroyed || self.counts.contains_key(&FaultKind::MemoryRot) {
            return false;
        }
        let victim = self.machines.iter_mut().find(|machine| Some(machine.id) == victim);
        let Some(node) = victim.and_then(|machine| machine.process_mut()?.node_mut()) else {
            return false;
        };
        node.rot_memory();
        if let Some(history) = self.histories.of(node) {
            // The check that all members have the same state must allow for this member.
            self.histories.agreement(history).expect_rot(node.id());
        }
        true
    }

    fn end_fault(&mut self, fault: FaultId, undo: Undo) {
        match undo {
            Undo::Links(links) => self.network.mend(&links),
            // The conditions stay until the last fault of this kind has ended.
            Undo::Conditions if self.goes_on(fault.kind, None) => {}
            Undo::Conditions => self.network.conditions.reset(fault.kind),
            Undo::Machine(node) => self.repair(fault, node),
            Undo::Image(event, node, image) => {
                let until = self.now + PUT_BACK;
                if let Some(machine) =
                    self.machine_mut(node).filter(|machine| machine.process().is_some())
                {
                    machine.destroyed = true;
                    machine.state = State::Down(until);
                    machine.disk.crash(None);
                    machine.replace_disk(image);
                    self.happened(event);
                }
            }
        }
    }

    /// Returns whether another fault of this kind is active on the machine `on`, or on the network
    /// if that is `None`. The effect then lasts until that fault ends.
    fn goes_on(&self, kind: FaultKind, on: Option<NodeId>) -> bool {
        self.undo.iter().any(|((_, fault), undo)| match undo {
            Undo::Conditions => fault.kind == kind && on.is_none(),
            Undo::Machine(node) => fault.kind == kind && on == Some(*node),
            _ => false,
        })
    }

    /// Ends a lasting fault of a machine's disk or clock.
    fn repair(&mut self, fault: FaultId, node: NodeId) {
        let now = self.now;
        let goes_on = self.goes_on(fault.kind, Some(node));
        let Some(machine) = self.machine_mut(node) else {
            return;
        };
        // `Some` if the fault has not struck any operation.
        let unmet = machine.disk.disarm(fault);
        match fault.kind {
            _ if goes_on => {}
            FaultKind::SlowDisk => machine.disk.slow_down(Duration::ZERO, Duration::ZERO),
            FaultKind::FullDisk => machine.disk.set_full(false),
            FaultKind::LyingSync => {
                machine.disk.set_lying(false);
                // The power failure loses the data that the disk falsely reported as synced, even
                // if the process has already ended.
                if machine.process().is_some() {
                    machine.state = State::Down(now + PUT_BACK);
                }
                machine.disk.crash(Some(Keep::Nothing));
                // Even a fault that has struck no sync has cut the power, so a replay needs it.
                unmet.into_iter().for_each(|event| self.list(event));
            }
            _ => {
                // The remaining kind is `Drift`.
                machine.clock.set_drift(now, 0);
                machine.clock_changed(now);
            }
        }
    }

    /// Handles a power failure in the middle of a turn.
    pub(super) fn power_off(&mut self, at: usize) {
        let now = self.now;
        let machine = &mut self.machines[at];
        let Some(event) = machine.disk.power_loss() else {
            return;
        };
        let mut rng = Rng::stream(event.draw, POWER);
        let keep = match rng.below(3) {
            0 => Keep::Nothing,
            1 => Keep::Everything,
            _ => Keep::Random { seed: rng.next() },
        };
        machine.state = State::Down(now + event.lasts);
        machine.lost_power = true;
        machine.disk.crash(Some(keep));
    }

    /// Starts a fault that affects all links: loss, duplication, reordering or delay.
    fn worsen(&mut self, kind: FaultKind, rng: &mut Rng) {
        let conditions = &mut self.network.conditions;
        let strengths = &self.strengths;
        let mut ppm = |range: &RangeInclusive<u32>| {
            range.start() + rng.below(u64::from(range.end() - range.start())) as u32
        };
        match kind {
            FaultKind::Loss => conditions.loss_ppm = ppm(&strengths.loss_ppm),
            FaultKind::Duplication => conditions.duplication_ppm = ppm(&strengths.duplication_ppm),
            FaultKind::Reordering => {
                conditions.reordering_ppm = ppm(&strengths.reordering_ppm);
                conditions.held_back = strengths.held_back.clone();
            }
            _ => {
                // The remaining kind is `Delay`.
                conditions.delay = rng.within(&strengths.delay);
                let drawn = rng.pick(&Distribution::ALL).unwrap_or_default();
                conditions.distribution = strengths.distribution.unwrap_or(drawn);
            }
        }
    }

    /// Returns the links (from, to) that a partition cuts.
    fn partition(&self, kind: FaultKind, rng: &mut Rng) -> Vec<(NodeId, NodeId)> {
        let mut ids = self.present();
        // A Fisher-Yates shuffle.
        for at in (1..ids.len()).rev() {
            ids.swap(at, rng.below(at as u64 + 1) as usize);
        }
        // The machines that the fault may affect come first, so that they are the ones cut off. The
        // sort is stable, so it changes nothing unless faults are confined.
        ids.sort_by_key(|id| !self.is_target(*id));
        let targets = ids.iter().filter(|id| self.is_target(**id)).count();
        let count = ids.len();
        if count < 2 || targets == 0 {
            return Vec::new();
        }
        // Groups follow from the positions in the shuffled list. The first machine is the isolated
        // one, the bridge, or the sender of the one-way link. `half` is the size of the first
        // group, and `near` the number of neighbors on each side in the ring, which makes a
        // majority.
        let half = 1 + rng.below(targets.min(count - 1) as u64) as usize;
        let near = (count / 2).div_ceil(2);
        let apart = |one: usize, other: usize| match kind {
            FaultKind::OneWay => (one, other) == (0, 1),
            FaultKind::Isolation => one == 0 || other == 0,
            FaultKind::Halves => (one < half) != (other < half),
            FaultKind::Bridge => {
                one != 0 && other != 0 && (one <= count / 2) != (other <= count / 2)
            }
            _ => {
                // The remaining kind is `MajorityRing`.
                let distance = one.abs_diff(other);
                distance.min(count - distance) > near
            }
        };
        let mut links = Vec::new();
        for one in 0..count {
            let others = (0..count).filter(|other| one != *other && apart(one, *other));
            links.extend(others.map(|other| (ids[one], ids[other])));
        }
        links
    }

    /// Draws a link (from, to). Returns `None` if both ends are the same machine, or neither may be
    /// affected.
    fn link(&self, rng: &mut Rng) -> Option<(NodeId, NodeId)> {
        let ids = self.present();
        let from = rng.pick(&ids)?;
        let to = rng.pick(&ids)?;
        (from != to && (self.is_target(from) || self.is_target(to))).then_some((from, to))
    }

    /// Returns the position of a random machine that runs and may be affected.
    fn running(&self, rng: &mut Rng) -> Option<usize> {
        let running = |at: &usize| {
            let machine = &self.machines[*at];
            machine.process().is_some() && self.is_target(machine.id)
        };
        let running: Vec<usize> = (0..self.machines.len()).filter(running).collect();
        rng.pick(&running)
    }

    /// Returns whether a scheduled fault may affect a machine.
    fn is_target(&self, node: NodeId) -> bool {
        !self.is_confined || self.victims.contains(&node)
    }

    fn undo_at(&mut self, at: Duration, id: FaultId, undo: Undo) {
        self.undo.insert((at, id), undo);
    }
}

/// Returns whether a kind of fault can hinder the links between any members, so that it cannot be
/// confined to the victims. `Duplication` neither loses nor delays a frame.
fn affects_all(kind: FaultKind) -> bool {
    use FaultKind::{Bridge, Delay, Loss, MajorityRing, Reordering};
    matches!(kind, Loss | Reordering | Delay | Bridge | MajorityRing)
}

/// The faults that may leave a write incomplete, before it is acknowledged.
const TEARS_WRITES: [FaultKind; 3] =
    [FaultKind::PowerLoss, FaultKind::FailedWrite, FaultKind::FailedSync];
/// The restart delay of a machine whose disk was replaced.
const PUT_BACK: Duration = Duration::from_millis(100);
/// The id of the random stream that chooses the data which survives a power failure. The number is
/// arbitrary.
const POWER: u64 = 6 << 32;

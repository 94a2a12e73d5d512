//! Random mixes of all faults, which keep only the assumptions of the protocol
//! (docs/design/anchor.md, "Assumptions").
//!
//! A pod may be *held*: it stays frozen, or down with its disk, until the storm releases it. That
//! lets old processes and stores return after their cluster has been replaced.

use std::{collections::BTreeSet, time::Duration};

use crossbeam_channel::Receiver;

use super::{Options, Setup, draw_latency, pick};
use crate::{
    member::{
        RescueError,
        anchor::{Record, State},
    },
    sim::{
        anchored::{
            Deployment, PRODUCTION, ensure,
            outages::{OUTAGE, Outage},
            recovery::{BOUND, long_wait, seconds, short_wait},
            ties::Loss,
        },
        machine,
        runner::Runner as _,
    },
    storage::wal::Keep,
};

/// A storm in progress.
struct Storm<'a> {
    world: &'a mut Deployment,
    setup: Setup,
    /// The held pods whose processes are frozen.
    frozen: BTreeSet<usize>,
    /// The held pods whose processes are down.
    down: BTreeSet<usize>,
    /// The outcomes of the operator's requests.
    rescues: Vec<Receiver<Result<(), RescueError>>>,
    /// Whether a pod has been deleted with its disk, or the record with its wait. Otherwise the
    /// cluster must return without an operator.
    has_lost_data: bool,
    /// The events so far, for the report of a failure.
    log: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Start,
    Stop,
    /// The process ends in the middle of its stop, and is held down.
    InterruptStop,
    Lose(Loss),
    LosePower,
    HoldFrozen,
    HoldDown,
    Release,
    Isolate,
    CutOneWay,
    SlowDisk,
    SlowAnchor,
    Outage,
    /// The pod reaches the anchor, and the other pods reach only each other.
    TakeAnchor,
    /// Later pods get other waits in their options.
    ChangeOptions,
    DeleteRecord,
    RollBackRecord,
    Rescue,
    Heal,
}

impl Deployment {
    /// Plays a storm, and checks that the cluster then becomes healthy in time.
    pub(super) fn storm(&mut self, setup: Setup) -> Result<(), String> {
        let lineage = self.lineage();
        let options = (self.recover_after, self.anchor_outage);
        let mut storm = Storm {
            world: self,
            setup,
            frozen: BTreeSet::new(),
            down: BTreeSet::new(),
            rescues: Vec::new(),
            has_lost_data: false,
            log: Vec::new(),
        };
        let result = storm.rage().and_then(|()| storm.end());
        result.map_err(|why| format!("{why}, after {}", storm.log.join(", ")))?;
        // A recovery or a rescue may lose acknowledged writes.
        if self.lineage() != lineage {
            self.forget_writes(PRODUCTION);
        }

        // The incidents have the bounds of the setup's own options.
        (self.recover_after, self.anchor_outage) = options;
        let differs = |at: &usize| {
            let machine = &self.cluster.machines[*at];
            let settings = machine.settings();
            (settings.recover_after, settings.anchor_outage) != options
        };
        if self.pods.keys().any(differs) {
            self.without_recovery(Self::update_with_surge)?;
        }
        Ok(())
    }
}

impl Storm<'_> {
    fn rage(&mut self) -> Result<(), String> {
        if self.setup.is_noisy {
            self.world.anchor().fault_ppm = pick(&mut self.world.rng, &[0, 10_000, 40_000]);
        }
        // Each storm has only some kinds of event. With all of them, a particular sequence of three
        // or four would hardly ever occur.
        let mut events = EVENTS.to_vec();
        let share_ppm = pick(&mut self.world.rng, &[250_000, 500_000, 1_000_000]);
        events.retain(|_| self.world.rng.chance(share_ppm));
        events.extend([Event::HoldFrozen, Event::InterruptStop, Event::Heal]);

        for _ in 0..2 + self.world.rng.below(10) {
            let mut pods = self.world.pods_of(PRODUCTION);
            pods.retain(|at| !self.is_held(*at));
            if let Some(pod) = self.world.rng.pick(&pods) {
                // Many faults matter only on the leader.
                let leader = self.world.leader(PRODUCTION).filter(|at| pods.contains(at));
                let target = if self.world.rng.chance(300_000) { leader } else { None };
                let event = pick(&mut self.world.rng, &events);
                self.strike(event, target.unwrap_or(pod))?;
            } else {
                self.world.start(PRODUCTION);
            }
            // Most faults meet the change that the previous one has caused. The long waits are
            // enough for a recovery.
            let longest = pick(&mut self.world.rng, &[1, 3, 3, 6, 6, 40]);
            self.world.run_for_up_to(seconds(longest))?;
        }
        Ok(())
    }

    fn strike(&mut self, event: Event, pod: usize) -> Result<(), String> {
        self.note(&format!("{event:?} {pod}"));
        let world = &mut *self.world;
        let id = world.cluster.machines[pod].id;
        let time = world.rng.exponential(seconds(6)).min(BOUND);
        match event {
            Event::Start if world.pods.len() < PODS_MAX => drop(world.start(PRODUCTION)),
            Event::Start => {}
            Event::Stop => {
                self.has_lost_data = true;
                world.stop(pod);
            }
            Event::InterruptStop => self.interrupt_stop(pod)?,
            Event::Lose(loss) => {
                self.has_lost_data |= loss == Loss::Killed;
                world.lose(pod, loss, time);
            }
            Event::LosePower => {
                world.cluster.stop(id, Some(Keep::Random { seed: world.rng.next() }), time);
            }
            Event::HoldFrozen if world.is_stopping(pod) => {}
            Event::HoldFrozen => {
                world.pause(pod, HELD);
                self.frozen.insert(pod);
            }
            Event::HoldDown => self.hold_down(pod),
            Event::Release => self.release_one(),
            Event::Isolate => world.isolate(pod),
            Event::CutOneWay => {
                let other = world.any_of(&world.pods_of(PRODUCTION));
                if other != pod {
                    world.cluster.cut_one_way(id, world.cluster.machines[other].id);
                }
            }
            Event::SlowDisk => {
                let sync_time = world.rng.between(Duration::ZERO, seconds(1));
                world.cluster.machines[pod].disk.slow_down(Duration::ZERO, sync_time);
            }
            Event::SlowAnchor => world.anchor().latency = draw_latency(&mut world.rng),
            Event::Outage => {
                let outage = pick(&mut world.rng, &Outage::ALL);
                world.begin_outage(outage);
            }
            Event::TakeAnchor => world.leave_the_anchor_to(pod),
            Event::ChangeOptions if self.setup.options == Options::None => {}
            Event::ChangeOptions => {
                world.recover_after = pick(&mut world.rng, &[short_wait(), long_wait()]);
                world.anchor_outage = pick(&mut world.rng, &[None, Some(seconds(5)), Some(OUTAGE)]);
            }
            Event::DeleteRecord => self.delete_record()?,
            Event::RollBackRecord => self.roll_back_record()?,
            Event::Rescue => self.request_rescue(pod)?,
            Event::Heal => world.end_losses(),
        }
        Ok(())
    }

    /// Ends all faults, and checks that the cluster becomes healthy.
    fn end(&mut self) -> Result<(), String> {
        self.note("the end");
        self.world.end_losses();
        self.world.anchor().fault_ppm = 0;
        self.world.anchor().latency = self.setup.latency;
        let has_held_pods = !self.frozen.is_empty() || !self.down.is_empty();
        if has_held_pods && self.world.rng.chance(600_000) {
            self.release_without_anchor()?;
        }
        self.await_rescues()?;
        while self.world.pods.keys().any(|at| self.is_held(*at)) {
            self.release_one();
        }

        // The longest sync or freeze may just have begun, and a pod may be waiting for a successor.
        self.world.start(PRODUCTION);
        let bound = BOUND + self.recovery_time();
        if self.run_until_healthy(bound)? {
            return Ok(());
        }
        let is_endless = self.world.anchor().record().is_some_and(|record| record.wait.is_none());
        let needs_operator = is_endless && self.has_lost_data;
        ensure(needs_operator, &format!("the cluster is not healthy after {bound:?}"))?;
        self.note("a rescue");
        self.world.rescue_anywhere(true)?;
        ensure(self.run_until_healthy(bound)?, "the cluster is not healthy after its rescue")
    }

    /// Gives the other pods time to replace the cluster, and then lets the held pods return while
    /// the anchor cannot tell them of that.
    fn release_without_anchor(&mut self) -> Result<(), String> {
        let pod = self.world.start(PRODUCTION);
        if self.setup.options == Options::None && self.world.rng.chance(500_000) {
            self.world.run_for(seconds(5))?;
            self.request_rescue(pod)?;
        }
        let time = self.recovery_time();
        self.world.run_until(time, |world| world.is_ready(pod).then_some(()))?;
        self.await_rescues()?;

        self.note("the held pods return");
        let held = self.frozen.iter().chain(&self.down).copied();
        self.world.anchor().unreachable_from.extend(held);
        while self.world.pods.keys().any(|at| self.is_held(*at)) {
            self.release_one();
            self.world.run_for_up_to(seconds(6))?;
        }
        self.world.run_for(seconds(10))?;
        self.world.heal();
        Ok(())
    }

    /// Returns the time within which a cluster that needs no operator starts.
    fn recovery_time(&mut self) -> Duration {
        let record = self.world.anchor().record();
        let wait = record.and_then(|record| record.wait).unwrap_or_default();
        // The manual allows a minute if the founder is lost too, or cannot use the anchor.
        wait + seconds(60) + 2 * self.setup.start_delay()
    }

    /// Runs until the cluster is healthy, and meanwhile replaces the pods that cannot go on.
    fn run_until_healthy(&mut self, bound: Duration) -> Result<bool, String> {
        let healthy = self.world.run_until(bound, |world| {
            for at in world.pods_of(PRODUCTION) {
                let machine = &world.cluster.machines[at];
                if matches!(machine.state, machine::State::Dead(_)) {
                    self.has_lost_data = true;
                    world.replace(&[at]);
                }
            }
            let now = world.cluster.now;
            let is_awake = |at: &usize| world.cluster.machines[*at].paused_until <= now;
            (world.pods.keys().all(is_awake) && world.is_healthy(PRODUCTION)).then_some(())
        })?;
        Ok(healthy.is_some())
    }

    fn note(&mut self, what: &str) {
        self.log.push(format!("{:.1?} {what}", self.world.cluster.now));
    }
}

/// The pods that stay away.
impl Storm<'_> {
    fn is_held(&self, pod: usize) -> bool {
        self.frozen.contains(&pod) || self.down.contains(&pod)
    }

    fn hold_down(&mut self, pod: usize) {
        self.world.restart(pod, HELD);
        self.down.insert(pod);
    }

    /// Stops a pod, and ends its process once the record is idle, or at a random time before that.
    fn interrupt_stop(&mut self, pod: usize) -> Result<(), String> {
        self.has_lost_data = true;
        self.world.stop(pod);
        let most = self.world.rng.between(Duration::ZERO, seconds(20));
        self.world.run_until(most, |world| {
            let is_gone = !world.pods.contains_key(&pod);
            (is_gone || world.anchor().idle_lineage().is_some()).then_some(())
        })?;
        if self.world.pods.contains_key(&pod) {
            self.hold_down(pod);
        }
        Ok(())
    }

    /// Lets one held pod return, more often one that is down. The pods that an operator has
    /// declared dead stay away during the rescue.
    fn release_one(&mut self) {
        if self.is_rescuing() {
            return;
        }
        let wakes = self.down.is_empty() || self.world.rng.chance(200_000);
        let held = if wakes && !self.frozen.is_empty() { &mut self.frozen } else { &mut self.down };
        let Some(pod) = self.world.rng.pick(&Vec::from_iter(held.iter().copied())) else { return };
        held.remove(&pod);
        self.note(&format!("pod {pod} returns"));
        self.world.wake(pod);
        self.world.cluster.machines[pod].start_at(self.world.cluster.now);
    }
}

/// The operator.
impl Storm<'_> {
    /// Requests a rescue on `pod`, provided that the cluster is dead.
    fn request_rescue(&mut self, pod: usize) -> Result<(), String> {
        if !self.is_dead() || self.world.cluster.machines[pod].controller().is_none() {
            return Ok(());
        }
        self.note("the cluster is dead");
        let allows_empty = self.world.rng.chance(700_000);
        self.rescues.push(self.world.request_rescue(pod, allows_empty)?);
        Ok(())
    }

    /// Returns whether the pods that are not held down could form no quorum, and break no tie.
    fn is_dead(&self) -> bool {
        let mut nodes = Vec::new();
        for &at in self.world.pods.keys().filter(|at| !self.down.contains(at)) {
            let machine = &self.world.cluster.machines[at];
            match machine.node() {
                Some(node) => nodes.push(node),
                // The pod may be about to resume a store, or to found a cluster.
                None if self.world.pods[&at].has_run_node => return false,
                None => {}
            }
        }
        let alive: BTreeSet<_> = nodes.iter().map(|node| node.id()).collect();
        nodes.iter().all(|node| {
            let running = node.voters().filter(|voter| alive.contains(voter)).count();
            running * 2 <= node.voters().count() && node.claimable_offer().is_none()
        })
    }

    fn is_rescuing(&mut self) -> bool {
        // A requester that has crashed never reports an outcome.
        self.rescues.retain(|outcome| outcome.try_recv().is_err_and(|error| error.is_empty()));
        !self.rescues.is_empty()
    }

    /// Waits for the outcomes of the rescues, unless a frozen pod has the request.
    fn await_rescues(&mut self) -> Result<(), String> {
        let end = self.world.cluster.now + RESCUE_TIME_MAX;
        while self.is_rescuing() && self.world.cluster.now < end {
            self.world.run_for(seconds(1))?;
        }
        // A frozen requester gives up when it wakes, because its time is over.
        self.rescues.clear();
        Ok(())
    }

    /// Deletes the record, provided that no pod is outdated and that a member can write it again.
    /// The cluster need not be healthy.
    fn delete_record(&mut self) -> Result<(), String> {
        let Some(record) = self.world.anchor().record() else { return Ok(()) };
        let world = &mut *self.world;
        let is_current = |at: &usize| match world.status(*at) {
            Some(status) => {
                Some(status.lineage) == record.lineage()
                    && (world.recover_after.is_none() || status.last_term >= record.commit.term)
            }
            None => !world.pods[at].has_run_node,
        };
        let can_write = |at: &usize| {
            let machine = &world.cluster.machines[*at];
            let is_hindered = machine.paused_until > world.cluster.now || machine.disk.is_slow();
            machine.node().is_some() && !is_hindered && !world.is_stopping(*at)
        };
        let is_allowed = record.state == State::Running
            && record.idle.is_none()
            && world.pods.keys().all(is_current)
            && world.pods.keys().any(can_write);
        if !is_allowed || self.is_rescuing() {
            return Ok(());
        }
        self.has_lost_data = true;
        self.change_record(None)
    }

    /// Puts an earlier record back. A healthy cluster gets any of a running cluster. Otherwise the
    /// rollback must undo no decision, which the manual excepts from its guarantees.
    fn roll_back_record(&mut self) -> Result<(), String> {
        let Some(present) = self.world.anchor().record() else { return Ok(()) };
        let is_calm = self.frozen.is_empty() && self.world.is_healthy(PRODUCTION);
        let decisions = |record: &Record| {
            (record.lineage(), record.state, record.offer, record.wait, record.listed.clone())
        };
        let mut earlier = Vec::new();
        for (text, record) in self.world.anchor().history() {
            let undoes_nothing = decisions(&record) == decisions(&present);
            if !is_calm && (!undoes_nothing || record.idle.is_some()) {
                break;
            }
            if record.state == State::Running && record.idle.is_none() {
                earlier.push(text);
            }
        }
        if earlier.is_empty() {
            return Ok(());
        }
        let text = earlier.swap_remove(self.world.rng.below(earlier.len() as u64) as usize);
        if is_calm {
            self.world.end_losses();
            return self.change_record(Some(text));
        }
        let now = self.world.cluster.now;
        self.world.anchor().set(Some(text), now);
        Ok(())
    }

    /// Sets the record, and lets the anchor work until a member has replaced that value.
    fn change_record(&mut self, text: Option<String>) -> Result<(), String> {
        self.note("the record is changed");
        let world = &mut *self.world;
        world.anchor().end_outages();
        let fault_ppm = std::mem::take(&mut world.anchor().fault_ppm);
        let now = world.cluster.now;
        world.anchor().set(text, now);
        let renewal = world.anchor().record().map(|record| record.renewal);
        world.wait_until("the record is written again", |world| {
            let record = world.anchor().record();
            record.is_some_and(|new| new.lineage().is_some() && Some(new.renewal) != renewal)
        })?;
        world.anchor().fault_ppm = fault_ppm;
        Ok(())
    }
}

const EVENTS: &[Event] = &[
    Event::Start,
    Event::Start,
    Event::Stop,
    Event::Stop,
    Event::Lose(Loss::Killed),
    Event::Lose(Loss::Crashed),
    Event::Lose(Loss::Frozen),
    Event::Lose(Loss::CutOff),
    Event::Lose(Loss::FullDisk),
    Event::Lose(Loss::HungDisk),
    Event::LosePower,
    Event::HoldDown,
    Event::Release,
    Event::Isolate,
    Event::CutOneWay,
    Event::SlowDisk,
    Event::SlowAnchor,
    Event::Outage,
    Event::Outage,
    Event::TakeAnchor,
    Event::ChangeOptions,
    Event::DeleteRecord,
    Event::RollBackRecord,
    Event::Rescue,
    Event::Heal,
];
const PODS_MAX: usize = 7;
/// Longer than any storm.
const HELD: Duration = seconds(100_000);
/// The time after which a rescue reports a failure, with a margin for a paused requester.
const RESCUE_TIME_MAX: Duration = seconds(160);

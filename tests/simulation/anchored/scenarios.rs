//! The random runs, and the directed scenarios that need an exact order of events.
//!
//! `EVENTS` (in `events.rs`) can follow each other in any order. Each of `DIRECTED` begins with the
//! pods 0, 1 and 2, which all vote. The macro `scripts!` lists both, and makes a test of each.

use std::{path::Path as FilePath, time::Duration};

use super::{Conditions, Deployment, PRODUCTION, ensure};
use crate::{
    base::{config::Limits, id::Lineage, op::Identities},
    member::{
        RescueError,
        anchor::{Record, State},
    },
    sim::{FaultKind, Faults, builder::CLUSTER, machine::DIR, runner::Runner as _},
};

/// A name, and the steps that it stands for.
pub(super) type Script = (&'static str, fn(&mut Deployment) -> Result<(), String>);

macro_rules! scripts {
    ($($list:ident: $($name:ident)*;)*) => {
        $(const $list: &[Script] = &[$((stringify!($name), Deployment::$name)),*];)*

        #[cfg(test)]
        mod tests {
            #[test]
            fn a_rescue_keeps_the_tree_and_the_order_of_tokens() {
                // The last argument is the seed.
                super::run_alone(("kill", super::Deployment::kill_a_majority), 4).unwrap();
            }

            #[test]
            fn no_restart_revives_a_cluster_that_has_been_replaced() {
                let scripts = super::DIRECTED.iter();
                for script in scripts.filter(|(name, _)| name.starts_with("restart_")) {
                    super::run_alone(*script, 0).unwrap();
                }
            }

            $($(#[test]
            #[ignore = "slow"]
            fn $name() {
                // One seed by default, and four if the tests run at full length.
                for seed in 0..testkit::length::pick(1, 4) {
                    let script: super::Script = (stringify!($name), super::Deployment::$name);
                    let result = super::run_alone(script, seed);
                    result.unwrap_or_else(|why| panic!("seed {seed}: {why}"));
                }
            })*)*
        }
    };
}

scripts! {
    EVENTS:
        update_with_surge
        update_without_surge
        scale
        scale_to_zero_and_back
        kill_a_minority_twice
        kill_a_majority
        kill_all
        restart_all
        lose_the_anchor
        delete_the_record
        copy_the_record;
    DIRECTED:
        close_while_a_holder_is_cut_off
        rescue_behind_a_partition
        rescue_from_the_best_of_several
        return_during_a_rescue
        return_after_a_rescue
        rescue_a_live_cluster
        delete_the_record_without_a_quorum
        delete_the_record_beside_a_learner
        return_from_a_closed_cluster
        interrupt_the_founder
        overwrite_the_record
        return_while_the_anchor_is_down
        damage_a_store
        forbid_an_empty_tree
        scale_to_twenty
        restart_a_winner_beside_its_waking_loser
        restart_a_follower_beside_its_waking_leader
        restart_at_the_end_of_a_rescue
        restart_in_a_cluster_that_the_record_has_forgotten;
}

/// Simulates instances with an [anchor](crate::member::Anchor). The first seeds each run one script
/// under ideal conditions. The others run random events, with faults of the anchor and the network.
///
/// # Errors
///
/// Returns the guarantee that was violated, and the state of each instance.
pub fn run_anchored(seed: u64) -> Result<(), String> {
    let position = usize::try_from(seed).unwrap_or(usize::MAX);
    if let Some(script) = EVENTS.iter().chain(DIRECTED).nth(position) {
        return run_alone(*script, seed);
    }
    let mut world = Deployment::new(Conditions::draw(seed), background_faults(), seed);
    let fault_ppm = [0, 10_000, 40_000][world.rng.below(3) as usize];
    world.anchor().fault_ppm = fault_ppm;
    world.play(("the first start", Deployment::scale))?;
    for _ in 0..EVENTS_PER_RUN {
        world.anchor().fault_ppm = fault_ppm;
        let event = world.rng.pick(EVENTS).expect("there are events");
        world.play(event)?;
    }
    Ok(())
}

/// Returns the faults of clocks and of the network that accompany the random events.
pub(super) fn background_faults() -> Faults {
    let interval = Duration::from_secs(40);
    Faults::none()
        .every(FaultKind::Drift, interval)
        .every(FaultKind::WallJump, interval)
        .every(FaultKind::Loss, interval)
        .every(FaultKind::Reordering, interval)
        .outage_max(Duration::from_secs(2))
}

/// Runs one script on three pods.
fn run_alone(script: Script, seed: u64) -> Result<(), String> {
    let mut world = Deployment::new(Conditions::IDEAL, Faults::none(), seed);
    world.play(("the first start", |world| world.scale_to(3)))?;
    world.play(script)
}

impl Deployment {
    /// Runs a script, and checks that the cluster then recovers.
    pub(super) fn play(&mut self, (name, script): Script) -> Result<(), String> {
        let result = script(self).and_then(|()| {
            self.heal();
            self.settle(PRODUCTION).map(drop)
        });
        result.map_err(|why| format!("{name}: {why}, {}", self.describe()))
    }

    /// A holder that is cut off has asked for a longer TTL than the cluster may grant. The next
    /// cluster must not grant the lock while that holder's lease lasts.
    fn close_while_a_holder_is_cut_off(&mut self) -> Result<(), String> {
        let others = self.pods_of(PRODUCTION);
        let client = self.cluster.client(self.cluster.machines[0].id).ok_or("pod 0 is down")?;
        // The default limits allow a longer TTL than a cluster with an anchor may grant.
        let raised = client.with_identities(Identities::superuser()).set_limits(Limits::default());
        self.wait_until("the limits are set", |_| raised.is_done())?;
        raised.wait().map_err(|error| error.to_string())?;
        let holder = self.start(PRODUCTION);
        self.pods[&holder].application.borrow_mut().ttl = Duration::from_secs(600);
        self.pods[&holder].application.borrow_mut().keeps_lock = true;
        self.wait_until("it has the lock", |world| world.claim(holder).is_some())?;
        self.wait_until("the votes have settled", |world| world.is_healthy(PRODUCTION))?;
        self.isolate(holder);
        self.anchor().unreachable_from.insert(holder);
        // The others get only 16 s for their stop, so they close the record while the holder's
        // lease still lasts.
        for at in others {
            self.pods.get_mut(&at).expect("it runs").patience =
                super::Patience::exactly(Duration::from_secs(16));
            self.stop(at);
        }
        self.wait_for_state(State::Closed)?;
        self.forget_writes(PRODUCTION);
        self.start(PRODUCTION);
        self.wait_for_grants()?;
        self.pods[&holder].application.borrow_mut().keeps_lock = false;
        Ok(())
    }

    /// A member that reaches only the anchor cannot replace the cluster.
    fn rescue_behind_a_partition(&mut self) -> Result<(), String> {
        self.isolate(0);
        self.run_for(Duration::from_secs(10))?;
        let outcome = self.rescue(0, true)?;
        ensure(outcome == Err(RescueError::Renewed), &format!("it ends with {outcome:?}"))?;
        let outcome = self.rescue(1, true)?;
        ensure(matches!(outcome, Err(RescueError::HasLeader { .. })), "a member has no leader")
    }

    /// The rescue is requested on a survivor that lacks writes, beside empty pods.
    fn rescue_from_the_best_of_several(&mut self) -> Result<(), String> {
        self.scale_to(4)?;
        let mut voters = self.voters(PRODUCTION);
        let behind = (0..4).find(|at| !voters.contains(at)).expect("there are three voters");
        self.isolate(behind);
        self.wait_for_grants()?;
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        voters.retain(|at| *at != leader);
        for voter in voters {
            self.kill(voter);
            self.start(PRODUCTION);
        }
        self.heal();
        // The leader has the best data, and learns of the rescue last.
        self.anchor().unreachable_from.insert(leader);
        let outcome = self.request_rescue(behind, true)?;
        self.wait_for_state(State::Rescuing { allows_empty: true })?;
        self.run_for(Duration::from_secs(5))?;
        self.heal();
        self.check_origin("survivor")?;
        ensure(outcome.try_recv() == Ok(Ok(())), "the requester has not learned of the success")
    }

    /// A cluster that regains its quorum in time cancels the rescue.
    fn return_during_a_rescue(&mut self) -> Result<(), String> {
        let lineage = self.settle(PRODUCTION)?;
        // They return after the rescue has marked the record, and before its wait is over.
        self.crash(1, Duration::from_secs(30));
        self.crash(2, Duration::from_secs(30));
        let outcome = self.request_rescue(0, false)?;
        self.wait_for_state(State::Rescuing { allows_empty: false })?;
        ensure(self.settle(PRODUCTION)? == lineage, "the cluster was replaced")?;
        ensure(matches!(outcome.try_recv(), Ok(Err(_))), "the rescue was not refused")
    }

    /// A quorum of the old cluster restarts with its disks while the anchor is down.
    fn return_after_a_rescue(&mut self) -> Result<(), String> {
        // They return only after the rescue has succeeded.
        self.crash(1, Duration::from_secs(70));
        self.crash(2, Duration::from_secs(70));
        self.rescue(0, false)?.map_err(|error| error.to_string())?;
        self.forget_writes(PRODUCTION);
        self.anchor().is_down = true;
        self.run_for(Duration::from_secs(60))?;
        self.heal();
        self.check_origin("survivor")
    }

    /// A cluster with a quorum yields to a record that names it as the predecessor.
    fn rescue_a_live_cluster(&mut self) -> Result<(), String> {
        self.anchor().unreachable_from.extend(0..3);
        let new = self.start(PRODUCTION);
        self.isolate(new);
        self.request_rescue(new, true)?;
        self.wait_for_state(State::Founding)?;
        // The protocol assumes that only a dead cluster is rescued. The crash therefore has to keep
        // the founder from serving beside the old cluster.
        self.crash(new, Duration::from_secs(20));
        self.anchor().unreachable_from.clear();
        self.run_for(Duration::from_secs(15))?;
        ensure((0..3).all(|at| self.status(at).is_none()), "the old cluster still runs")?;
        // A restart without the anchor must not revive it.
        self.anchor().unreachable_from.extend(0..3);
        for at in 0..3 {
            self.crash(at, Duration::ZERO);
        }
        self.forget_writes(PRODUCTION);
        self.run_for(Duration::from_secs(20))?;
        ensure((0..3).all(|at| self.status(at).is_none()), "the old cluster runs again")?;
        self.heal();
        self.check_origin("empty")
    }

    /// A survivor writes the record again, so that no empty cluster replaces its data.
    fn delete_the_record_without_a_quorum(&mut self) -> Result<(), String> {
        for at in [1, 2] {
            self.kill(at);
            self.start(PRODUCTION);
        }
        self.run_for(Duration::from_secs(5))?;
        self.delete_the_record()?;
        self.run_for(Duration::from_secs(25))?;
        self.forget_writes(PRODUCTION);
        self.rescue_anywhere(false)?;
        self.check_origin("survivor")
    }

    /// Only a learner reaches the anchor. It writes the record again, and keeps renewing it.
    fn delete_the_record_beside_a_learner(&mut self) -> Result<(), String> {
        self.scale_to(4)?;
        let voters = self.voters(PRODUCTION);
        self.anchor().unreachable_from.extend(voters);
        self.delete_the_record()?;
        // Pod 4 is the new one that `delete_the_record` has started.
        self.isolate(4);
        self.run_for(Duration::from_secs(30))?;
        let outcome = self.rescue(4, true)?;
        ensure(outcome == Err(RescueError::Renewed), &format!("a rescue ends with {outcome:?}"))
    }

    /// Data from before an empty tree does not count in a rescue.
    fn return_from_a_closed_cluster(&mut self) -> Result<(), String> {
        // Pod 0 keeps the data of the first cluster, which the other two close.
        self.crash(0, Duration::from_secs(3_600));
        self.stop(1);
        self.stop(2);
        self.wait_until("they have stopped", |world| world.pods.len() == 1)?;
        self.forget_writes(PRODUCTION);
        let next = self.start(PRODUCTION);
        self.wait_for_state(State::Running)?;
        self.kill(next);
        self.crash(0, Duration::ZERO);
        let outcome = self.rescue(0, false)?;
        ensure(outcome == Err(RescueError::NoSurvivor), &format!("it ends with {outcome:?}"))?;
        self.forget_writes(PRODUCTION);
        self.rescue_anywhere(true)?;
        self.check_origin("empty")
    }

    /// The founder crashes, or is told to stop, before it knows that it has won.
    fn interrupt_the_founder(&mut self) -> Result<(), String> {
        self.stop_all(PRODUCTION)?;
        let founder = self.start(PRODUCTION);
        let since = self.cluster.now;
        self.wait_for_state(State::Founding)?;
        // After an orderly stop, the next founder must not have to wait.
        ensure(self.cluster.now < since + Duration::from_secs(3), "a closed record has a wait")?;
        self.crash(founder, Duration::from_secs(1));
        self.settle(PRODUCTION)?;
        self.stop_all(PRODUCTION)?;

        let founder = self.start(PRODUCTION);
        self.wait_for_state(State::Founding)?;
        // The pause makes the reply late.
        self.cluster.suspend(self.cluster.machines[founder].id, Duration::from_secs(6));
        self.stop_all(PRODUCTION)?;
        self.scale_to(1)
    }

    /// A cluster repairs its predecessor's record. It neither obeys nor overwrites a foreign one.
    fn overwrite_the_record(&mut self) -> Result<(), String> {
        let old = self.anchor().text();
        self.scale_to_zero_and_back()?;
        let now = self.cluster.now;
        self.anchor().set(old, now);
        self.settle(PRODUCTION)?;
        let record = self.anchor().record().ok_or("there is no record")?;
        let foreign = Record { lineages: vec![Lineage::from_bytes([7; 16])], ..record };
        for (text, warning) in [
            (foreign.to_text(CLUSTER), "split brain"),
            (foreign.to_text("other"), "belongs to the cluster \"other\""),
            ("quorate-anchor 2".to_owned(), "upgrade this instance"),
        ] {
            let now = self.cluster.now;
            self.anchor().set(Some(text.clone()), now);
            // The members read the record every 5 s, so they have all seen the new text after this.
            self.run_for(Duration::from_secs(7))?;
            self.wait_for_grants()?;
            let status = self.leader(PRODUCTION).and_then(|leader| self.status(leader));
            let warnings = status.ok_or("there is no leader")?.warnings.concat();
            ensure(warnings.contains(warning), &format!("the warnings are {warnings:?}"))?;
            ensure(self.anchor().text() == Some(text), "a foreign record was overwritten")?;
        }
        self.delete_the_record()
    }

    /// A member that was removed during a partition needs no anchor to return.
    fn return_while_the_anchor_is_down(&mut self) -> Result<(), String> {
        self.scale_to(4)?;
        self.anchor().is_down = true;
        let away = self.voters(PRODUCTION)[0];
        self.isolate(away);
        self.wait_until("it is removed", |world| {
            (0..4).any(|at| world.status(at).is_some_and(|status| status.members.len() == 3))
        })?;
        self.cluster.network.heal(self.cluster.now);
        self.wait_until("it is ready again", |world| world.is_ready(away))
    }

    /// A member whose files are corrupt must rejoin without an operator.
    fn damage_a_store(&mut self) -> Result<(), String> {
        self.crash(0, Duration::from_secs(1));
        let machine = &mut self.cluster.machines[0];
        // Each round flips one bit in a file of the store.
        for _ in 0..10 {
            machine.disk.rot(FilePath::new(DIR), &mut self.rng);
        }
        // This tells the simulator's checks that the member may have forgotten its term and its
        // vote.
        machine.has_lost_data = true;
        Ok(())
    }

    /// With `never_found`, a new pod starts no empty tree until an operator asks for one.
    fn forbid_an_empty_tree(&mut self) -> Result<(), String> {
        self.stop_all(PRODUCTION)?;
        let pod = self.start(PRODUCTION);
        self.cluster.machines[pod].settings_mut().never_found = true;
        self.run_for(Duration::from_secs(40))?;
        ensure(self.waiting(pod).contains("`never_found`"), "it does not name the option")?;
        self.rescue(pod, true)?.map_err(|error| error.to_string())
    }

    /// At rest, each instance reads the record once in an interval, and only the voters write it.
    fn scale_to_twenty(&mut self) -> Result<(), String> {
        self.scale_to(20)?;
        let before = self.anchor().calls;
        self.run_for(Duration::from_secs(20))?;
        let calls = self.anchor().calls - before;
        // In four intervals of 5 s, each of 20 readers and 3 writers makes at most five calls.
        ensure(calls <= 5 * (20 + 3), &format!("the anchor got {calls} calls in four intervals"))?;
        self.scale_to(1)
    }

    pub(super) fn wait_for_state(&mut self, state: State) -> Result<(), String> {
        self.wait_until(&format!("the record is {state:?}"), |world| {
            world.anchor().record().is_some_and(|record| record.state == state)
        })
    }
}

/// The number of events in a random run.
const EVENTS_PER_RUN: usize = 3;

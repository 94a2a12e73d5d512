//! Scenarios in which an operator runs commands, often repeatedly or at the wrong time.
//!
//! Each begins with a healthy cluster. The caller then ends all faults, starts the machines that
//! are down, and checks that the cluster recovers with its data. A scenario raises
//! `histories_allowed` for each new history that it may start.

use std::{collections::BTreeSet, path::Path as FilePath, time::Duration};

use bytes::Bytes;
use crossbeam_channel::Receiver;

use super::run::Run;
use crate::{
    base::path::Path,
    client::Position,
    core::recipes::State,
    member::RescueError,
    sim::{machine::DIR, runner::Runner as _},
    storage::wal::Fs as _,
};

pub(super) type RescueOutcome = Receiver<Result<(), RescueError>>;

impl Run {
    /// Removes a healthy voter while another one is down or lags. If the cluster accepts that, it
    /// must stay available.
    pub(super) fn remove_a_healthy_voter(&mut self) -> Result<(), String> {
        let voters = self.world.founders();
        let leader = self.wait("there is a leader", |world| world.leader())?;
        let faulty = (leader + 1) % voters;
        let healthy = (leader + 2) % voters;
        if self.rng.below(2) == 0 {
            self.shut_down(faulty);
        } else {
            self.world.starve(faulty);
        }
        self.write(leader, "/before")?;
        // Let the leader notice that the voter is down or lags.
        self.world.run_for(Duration::from_secs(3))?;
        let healthy = self.world.cluster.machines[healthy]
            .accepted_id()
            .ok_or("the healthy voter is down")?;
        // A removal may delay other calls, so it suspends the check that they complete in time.
        self.world.disturb();
        let mut removal = self.world.client(leader)?.remove(healthy);
        if self.wait("the removal returns", |_| removal.try_take())?.is_ok() {
            self.report.removed += 1;
            self.write(leader, "/after")?;
        }
        Ok(())
    }

    /// Most voters lose their disks while a survivor holds a lock. The operator then runs the
    /// rescue on every survivor, twice, at random times.
    pub(super) fn rescue_repeatedly(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        let first = self.any_founder();
        let lost: Vec<usize> =
            (0..=founders / 2).map(|offset| (first + offset) % founders).collect();
        let survivors: Vec<usize> = (0..self.world.size).filter(|at| !lost.contains(at)).collect();
        let holder = self.rng.pick(&survivors).ok_or("there is no survivor")?;
        let old_lock = self.lock(holder)?;
        self.world.settle()?;

        // A write that was acknowledged after this time may be only on the lost disks, and so may
        // disappear.
        let safe_until = self.world.cluster.now - self.world.call_time();
        lost.iter().for_each(|at| self.wipe(*at));
        // In half of the runs, the lost machines stay down instead of restarting empty.
        if self.rng.below(2) == 0 {
            lost.iter().for_each(|at| self.shut_down(*at));
        }
        self.world.checks.voters = 0;
        self.world.checks.histories_allowed += 1;
        let mut names: BTreeSet<_> = lost
            .iter()
            .map(|at| self.world.cluster.machines[*at].settings().name.clone())
            .collect();
        // The cluster may still list learners whose disks were lost earlier.
        let members = self.world.status(holder).ok_or("the holder is down")?.members;
        let is_running = |id| {
            survivors.iter().any(|at| self.world.cluster.machines[*at].accepted_id() == Some(id))
        };
        names.extend(members.keys().filter(|id| !is_running(**id)).map(ToString::to_string));

        let mut outcomes = Vec::new();
        // Twice on each survivor.
        for at in survivors.iter().chain(&survivors) {
            self.world.run_for(self.rng.exponential(Duration::from_secs(1)))?;
            self.world.checks.forget_writes_after(safe_until);
            outcomes.push((*at, self.request_rescue(*at, &names)?));
        }
        let has_succeeded = |outcome: &&(usize, RescueOutcome)| outcome.1.try_recv() == Ok(Ok(()));
        let rescuer = self.wait("a rescue succeeds", |_| {
            outcomes.iter().find(has_succeeded).map(|outcome| outcome.0)
        })?;
        self.report.rescued += 1;
        if matches!(old_lock.state(), State::Held { .. }) {
            return Err("the rescued cluster has started while an old lock is held".into());
        }

        // An operator who has missed the result tries again on each other survivor, and declares
        // all other members lost, including the rescuer. That must not start a further history.
        let names = members.keys().map(ToString::to_string).collect::<BTreeSet<_>>();
        for at in survivors.iter().filter(|at| **at != rescuer) {
            let own = self.world.cluster.machines[*at].accepted_id().map(|id| id.to_string());
            let others = names.iter().filter(|name| Some(*name) != own.as_ref()).cloned().collect();
            outcomes.push((*at, self.request_rescue(*at, &others)?));
        }
        if survivors.len() > 1 {
            // The other survivors give up their old stores to join the rescued cluster, and have no
            // node meanwhile. They must wait for that cluster, even if they restart and cannot
            // reach it.
            self.wait("a survivor sets its store aside", |world| {
                survivors.iter().find(|at| world.cluster.machines[**at].node().is_none())
            })?;
            self.world.isolate(rescuer);
            (0..self.world.size).filter(|at| *at != rescuer).for_each(|at| self.crash(at));
            // Empty founders listen for an existing cluster for at most 5 s before they bootstrap,
            // so a wrong bootstrap would show in this time.
            self.world.run_for(Duration::from_secs(12))?;
        }
        Ok(())
    }

    /// A learner is rescued while every founder is down. One founder then returns with its store,
    /// and must neither be rescued too, nor bootstrap a cluster with the empty ones.
    pub(super) fn return_after_a_rescue(&mut self) -> Result<(), String> {
        // This is the position of the first learner.
        let rescuer = self.world.founders();
        let returning = self.any_founder();
        self.world.settle()?;
        // The learner may lack the writes that are acknowledged after this time.
        let safe_until = self.world.cluster.now - self.world.call_time();
        let members = self.world.status(rescuer).ok_or("the learner is down")?.members;
        let all_except = |run: &Self, at: usize| -> BTreeSet<String> {
            let others = members
                .keys()
                .filter(|id| Some(**id) != run.world.cluster.machines[at].accepted_id());
            others.map(ToString::to_string).collect()
        };
        let lost_for_rescuer = all_except(self, rescuer);
        let lost_for_founder = all_except(self, returning);
        for at in (0..self.world.size).filter(|at| *at != rescuer) {
            self.shut_down(at);
            if at != returning {
                self.world.cluster.machines[at].empty_disk();
            }
        }
        self.world.checks.voters = 0;
        self.world.checks.histories_allowed += 1;
        self.world.settle()?;
        self.world.checks.forget_writes_after(safe_until);
        let outcome = self.request_rescue(rescuer, &lost_for_rescuer)?;
        let outcome = self.wait("the rescue returns", |_| outcome.try_recv().ok())?;
        outcome.map_err(|error| format!("the rescue has failed: {error}"))?;
        self.report.rescued += 1;

        self.world.cluster.machines[returning].start_at(self.world.cluster.now);
        self.wait("the founder starts", |world| world.status(returning))?;
        self.world.settle()?;
        let outcome = self.request_rescue(returning, &lost_for_founder)?;
        if self.wait("the second rescue returns", |_| outcome.try_recv().ok())?.is_ok() {
            return Err("a cluster was rescued twice".into());
        }
        self.wait("the founder sets its store aside", |world| {
            world.cluster.machines[returning].node().is_none().then_some(())
        })?;
        // All founders are about to be without data. They must not bootstrap, although they restart
        // and cannot reach the rescued cluster.
        self.world.isolate(rescuer);
        // The founder's node has stopped, but its store is moved only after that.
        self.world.settle()?;
        (0..self.world.founders())
            .for_each(|at| self.world.cluster.machines[at].kill(self.world.cluster.now));
        // Long enough for empty founders to listen for a cluster, bootstrap and elect a leader.
        self.world.run_for(Duration::from_secs(8) + self.world.recovery_time())
    }

    /// Declares members lost that are only paused, which must be refused. Then leaves the request
    /// in the data directory of machine 0, and restarts that machine alone. The stale request must
    /// not start a second history.
    pub(super) fn rescue_a_working_cluster(&mut self) -> Result<(), String> {
        let machines = self.world.size;
        let names: BTreeSet<_> = (1..machines)
            .filter_map(|at| self.world.cluster.machines[at].accepted_id())
            .map(|id| id.to_string())
            .collect();
        // The pause ends within the 5 s for which a rescue probes the members.
        for machine in &mut self.world.cluster.machines[1..machines] {
            machine.paused_until = self.world.cluster.now + Duration::from_secs(3);
        }
        self.world.run_for(Duration::from_secs(1))?;
        let outcome = self.request_rescue(0, &names)?;
        if self.wait("the rescue returns", |_| outcome.try_recv().ok())?.is_ok() {
            return Err("a working cluster was rescued".into());
        }

        // `quorate rescue` passes its request in the file `RESCUE`, which lists the lost members.
        let request = Vec::from_iter(names).join(" ");
        let file = self.world.cluster.machines[0].disk.create(&FilePath::new(DIR).join("RESCUE"));
        file.and_then(|file| file.write_at(request.as_bytes(), 0))
            .map_err(|error| error.to_string())?;
        // Machine 0 stops, and later starts alone, so no other member can respond to its probes.
        self.shut_down(0);
        self.world.run_for(Duration::from_secs(3))?;
        (0..machines).for_each(|at| self.shut_down(at));
        self.world.cluster.machines[0].start_at(self.world.cluster.now);
        // Long enough for a rescue to finish its probes and to serve, if one did start.
        self.world.run_for(Duration::from_secs(15))
    }

    /// Restores a backup on every founder, as one would with etcd. That starts several clusters, of
    /// which none has a majority, so none may serve. The operator then empties all machines but the
    /// first, whose cluster is the one new history.
    pub(super) fn restore_on_every_founder(&mut self) -> Result<(), String> {
        let (backup, taken_at) = self.take_backup()?;
        self.lose_everything(taken_at);
        for at in 0..self.world.founders() {
            self.restore(at, &backup)?;
        }
        self.world.cluster.machines[..self.world.size]
            .iter_mut()
            .for_each(|machine| machine.start_at(self.world.cluster.now));
        self.world.run_for(Duration::from_secs(10))?;
        for at in 1..self.world.size {
            self.shut_down(at);
            self.world.cluster.machines[at].empty_disk();
        }
        self.world.checks.histories_allowed += 1;
        Ok(())
    }

    /// Restores a backup on one founder, while the others keep running. The restored cluster must
    /// not serve. In the end, that founder gets an empty disk and rejoins.
    pub(super) fn restore_beside_a_working_cluster(&mut self) -> Result<(), String> {
        let (backup, _) = self.take_backup()?;
        let at = self.any_founder();
        self.world.checks.voters = 0;
        self.crash(at);
        self.restore(at, &backup)?;
        self.world.run_for(Duration::from_secs(10))?;
        // A member that now finds its store damaged must not trust the restored cluster.
        let other = (at + 1) % self.world.founders();
        self.shut_down(other);
        let copy = self.world.cluster.machines[other].disk.image();
        self.damage_manifest(other)?;
        self.world.run_for(Duration::from_secs(10))?;
        if self.world.cluster.machines[other].node().is_none() && self.world.founders() == 3 {
            // The member has not repaired itself. Two of three founders are thus out of the
            // cluster, which needs the undamaged store back.
            self.shut_down(other);
            self.world.cluster.machines[other].replace_disk(copy);
        }
        self.wipe(at);
        Ok(())
    }

    /// The second restore must issue higher zxids than the first, although it has the same backup.
    pub(super) fn restore_one_backup_twice(&mut self) -> Result<(), String> {
        let (backup, taken_at) = self.take_backup()?;
        for _ in 0..2 {
            self.lose_everything(taken_at);
            self.world.checks.histories_allowed += 1;
            let at = self.any_founder();
            self.restore(at, &backup)?;
            self.heal("the restored cluster is complete")?;
            self.world.run_for(Duration::from_secs(3))?;
        }
        Ok(())
    }

    /// Returns a backup, and a time before which it has every acknowledged write.
    pub(super) fn take_backup(&mut self) -> Result<(Vec<Bytes>, Duration), String> {
        let taken_at = self.world.cluster.now;
        self.write(0, "/before-the-backup")?;
        let node = self.world.cluster.machines[0].node().ok_or("the member is down")?;
        let backup = node.image().chunks().collect();
        self.world.run_for(Duration::from_secs(3))?;
        Ok((backup, taken_at))
    }

    /// Stops all machines and empties their disks. The writes after `backup_at` may then be lost.
    pub(super) fn lose_everything(&mut self, backup_at: Duration) {
        for at in 0..self.world.size {
            self.shut_down(at);
            self.world.cluster.machines[at].empty_disk();
        }
        self.world.checks.forget_writes_after(backup_at);
        self.world.checks.voters = 0;
        // The next cluster gives the votes to its founders.
        self.world.listed = None;
    }

    pub(super) fn restore(&mut self, at: usize, backup: &[Bytes]) -> Result<(), String> {
        self.report.restored += 1;
        self.world.cluster.machines[at]
            .restore(backup, self.world.cluster.now)
            .map_err(|error| error.to_string())
    }

    /// Takes a lock in a session of 20 s. That is longer than the instances' own TTL of 4 s, so a
    /// rescue that waited only for the latter would start while the lock is held.
    fn lock(&mut self, at: usize) -> Result<Position, String> {
        let mut session = self.world.client(at)?.open_session(Duration::from_secs(20));
        let session = self.wait("a session opens", |_| session.try_take())?;
        let path = Path::new("/lock").expect("a valid path");
        let mut lock = session.map_err(|error| error.to_string())?.lock(&path);
        self.wait("a lock is granted", |_| lock.try_take())?.map_err(|error| error.to_string())
    }

    /// Asks the instance on machine `at` for a rescue. `lost` has the ids or addresses of the
    /// members that the operator declares lost.
    pub(super) fn request_rescue(
        &self,
        at: usize,
        lost: &BTreeSet<String>,
    ) -> Result<RescueOutcome, String> {
        let machine = &self.world.cluster.machines[at];
        let controller = machine.controller().ok_or("the survivor is down")?;
        let (requester, outcome) = crossbeam_channel::bounded(1);
        controller.lock().request_rescue(
            lost.clone(),
            requester,
            machine.clock.at(self.world.cluster.now),
        );
        Ok(outcome)
    }
}

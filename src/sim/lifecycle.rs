//! The life of the process on a machine: its start, its turns with their checks, and its end.
//!
//! A member takes a closed connection as a hint that its peer has died. The simulator gives that
//! hint when the peer's process ends without a power loss. A connection can also close while its
//! peer lives, so a tenth of the lost frames cause the same hint as a false alarm.
//!
//! A message that is sent in the middle of a turn leaves after the work that precedes it. The
//! ZooKeeper port shares the member's thread, so the work of each delays the other. A large frame
//! takes time on a slow link, and heartbeats wait behind it. As the TCP transport does, the network
//! tells the receiver that the frame is still arriving, which keeps a follower from campaigning.

use std::{mem, time::Duration};

use crate::{
    base::id::NodeId,
    core::node::{DiskFault, Ended, Message},
    sim::{
        Cluster, Violation,
        clients::worker_address,
        machine::{Machine, State},
        member_checks::FOUNDING_TERM,
        packet::{Payload, Route},
        process::{Failure, TurnOutput},
    },
};

impl Cluster {
    /// Does the work that is due on machine `at`.
    pub(super) fn run_machine(&mut self, at: usize) -> Result<(), Violation> {
        let now = self.now;
        let machine = &mut self.machines[at];
        if machine.next_at().is_none_or(|next| next > now) {
            return Ok(());
        }
        if machine.process().is_none() {
            return self.start(at);
        }
        let output = machine.turn(now, self.has_costs);
        self.note_strikes(at);
        if let Some(output) = output {
            self.finish_turn(at, output)?;
        }
        #[cfg(quorate_dev)]
        self.run_controller(at)?;
        #[cfg(quorate_dev)]
        self.run_server(at);
        if self.machines[at].disk.is_dark() {
            self.power_off(at);
        }
        // This polls the machine's application, if that is due.
        self.machines[at].poll(now, self.poll_interval);
        Ok(())
    }

    /// Starts the process of a machine.
    pub(super) fn start(&mut self, at: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[at];
        let id = machine.id;
        if mem::take(&mut machine.has_lost_data) || machine.destroyed {
            // Members that have lost data may go back to an earlier term, vote or index.
            // `has_lost_data` allows that for this start only. `homes` has the machine of every
            // member that has run, so this includes the former ids of this machine.
            let members = self.homes.iter().filter(|(_, home)| **home == id);
            let members = members.map(|(member, _)| *member).chain(machine.member);
            members.for_each(|member| self.histories.forget(member));
        }
        // The disk's busy time is counted anew for the opening, as for a turn.
        machine.disk.begin_turn();
        let opened = machine.open(self.now, (self.application)(id));
        self.record(&[id.as_u64(), self.machines[at].lives]);
        self.note_strikes(at);
        let mut process = match opened {
            Ok(process) => process,
            Err(failure) => return self.fail(at, "opening", failure),
        };
        // The remote client or worker of the application, unless that uses the local member.
        process.outside = self.open_client(at, &mut process.rng);
        self.machines[at].state = State::Up(Box::new(process));
        self.identify(at);
        Ok(())
    }

    /// Sends the messages of a turn, and checks the member.
    fn finish_turn(&mut self, at: usize, output: TurnOutput) -> Result<(), Violation> {
        let TurnOutput { sent, ended } = output;
        self.turns += 1;
        self.identify(at);
        let machine = &self.machines[at];
        let node = machine.node().expect("it has just been turned");
        let member = node.id();
        self.newest_applied = self.newest_applied.max(node.namespace().zxid());
        // A copy that runs beside its original would contradict the original's votes and log.
        let history = if machine.is_duplicate { None } else { self.histories.of(node) };
        let is_dark = machine.disk.is_dark();
        // A node that is blocked on its disk, has ended or has lost power may have state that never
        // becomes durable. The member is then not *bound* by that state: the checks must not hold a
        // later process to it.
        let is_bound = ended.is_none() && !node.is_blocked() && !is_dark;
        for (departure, message) in sent {
            // The terms and votes that such a node has sent bind the member all the same. For a
            // bound node, `check_member` observes the status directly.
            if let Some(history) = history.filter(|_| !is_bound) {
                self.histories.agreement(history).sent(member, &message.bytes);
            }
            self.send(at, departure, message)?;
        }
        if is_dark {
            return Ok(());
        }
        if is_bound {
            self.check_member(at)?;
        }
        let Some(ended) = ended else { return Ok(()) };
        if ended.is_violation() {
            return Err(self.violation("invariants", format!("member {member}: {ended}")));
        }
        #[cfg(quorate_dev)]
        if self.machines[at].server().is_some() {
            // The server's supervisor decides whether another member starts in this process.
            self.machines[at].replace_member(Some(ended), self.now);
            return Ok(());
        }
        #[cfg(quorate_dev)]
        if self.machines[at].is_instance() {
            // These ends report lost data, upon which the instance replaces its store. That would
            // hide a false alarm, so they are violations unless a fault has destroyed data.
            let is_damage = matches!(
                ended,
                Ended::RolledBack { .. } | Ended::Forgot { .. } | Ended::Consensus { .. }
            );
            if is_damage && !self.machines[at].destroyed {
                return Err(self.violation("ending", format!("member {member}: {ended}")));
            }
            let process = self.machines[at].process_mut().expect("it has just been turned");
            process.hand_over_end(ended, self.now);
            return Ok(());
        }
        self.ended(at, &ended)
    }

    /// Checks the size and the address of a message from machine `at`, and puts it on the network.
    fn send(&mut self, at: usize, departure: Duration, message: Message) -> Result<(), Violation> {
        let machine = &self.machines[at];
        let from = machine.id;
        let sender = machine.address().expect("it has a node");
        if machine.config.frame_bytes_max.is_some_and(|bytes_max| message.bytes.len() > bytes_max) {
            let why = format!("{message:?} of member {from} exceeds the transport's limit");
            return Err(self.violation("message size", why));
        }
        if let Some(worker) = (0..self.machines.len()).find(|to| worker_address(*to) == message.to)
        {
            let link = (from, self.machines[worker].id);
            self.network.send(departure, link, Route::Datagram, Payload::ToWorker(message.bytes));
            return Ok(());
        }
        // A healing host must address a machine by its number, whatever id its member has. A
        // transport that dials member ids at their addresses (`dials_members`) is exempt.
        let is_known = self.machine(message.to).is_some() || machine.dials_members();
        if message.to == sender || (machine.heals() && !is_known) {
            return Err(self.violation("addresses", format!("{from} has sent {message:?}")));
        }
        let Some((to, route)) = self.destination(at, &message) else { return Ok(()) };
        let receiver = self.machine(to).and_then(|machine| machine.member);
        if let Some((member, receiver)) = self.machines[at].member.zip(receiver) {
            // A snapshot can carry a corrupt state to the receiver, which the checks must allow
            // for.
            self.histories.spreads(member, receiver, &message.bytes);
        }
        self.network.send(departure, (from, to), route, Payload::Frame { sender, message });
        Ok(())
    }

    /// Returns the machine that the transport sends a frame to, and the way there.
    #[cfg_attr(not(quorate_dev), expect(unused_variables, reason = "there is no instance"))]
    fn destination(&mut self, at: usize, message: &Message) -> Option<(NodeId, Route)> {
        #[cfg(quorate_dev)]
        if self.machines[at].is_instance() {
            let (to, route) = self.route(at, message)?;
            return Some((self.machines[to].id, route));
        }
        #[cfg(quorate_dev)]
        if self.machines[at].server().is_some() {
            let (to, route) = self.route_of_server(at, message)?;
            return Some((self.machines[to].id, route));
        }
        Some((message.to, self.network.route()))
    }

    /// Runs the checks that follow each turn of a member.
    fn check_member(&mut self, at: usize) -> Result<(), Violation> {
        let machine = &self.machines[at];
        let id = machine.id;
        let process = machine.process().expect("it has just been turned");
        let host = process.host().expect("it has just been turned");
        let seen = host.node().basic_status();
        let observed = if machine.is_duplicate {
            Ok(())
        } else {
            self.histories.observe(machine.life_key(), &seen, host.node())
        };
        let own = host.check_invariants().map_err(|why| ("invariants", format!("on {id}: {why}")));
        observed.and(own).map_err(|(check, why)| self.violation(check, why))?;
        // A member with an empty disk stays in the initial term unless it takes part in Raft, which
        // it must not do under its old id. One that joins cannot know that its id is old, and
        // adopts the term of an append that overtakes its rejection. It must get no further.
        let has_only_term = seen.commit == 0 && seen.vote == 0;
        if machine.wiped && seen.term > FOUNDING_TERM && !has_only_term {
            let why = format!("member {id} participates although it has lost its disk");
            return Err(self.violation("identity", why));
        }
        if process.futile_turns > FUTILE_TURNS_MAX || process.restless_turns > RESTLESS_TURNS_MAX {
            return Err(self.violation("idle", format!("the loop of member {id} spins")));
        }
        self.record(&[id.as_u64(), seen.term, seen.commit, seen.applied, seen.zxid]);
        Ok(())
    }

    /// Records the member that runs on a machine, which may have taken a new id.
    fn identify(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(member) = machine.node().map(|node| node.id()) else { return };
        if machine.member != Some(member) {
            let is_new = self.homes.insert(member, machine.id).is_none();
            machine.set_member(member, is_new);
        }
    }

    /// Gives the controller of an instance its turn, if that is due.
    #[cfg(quorate_dev)]
    fn run_controller(&mut self, at: usize) -> Result<(), Violation> {
        use crate::member::MemberError;

        let machine = &self.machines[at];
        let is_due = machine.instance().is_some_and(|instance| instance.next_at() <= self.now);
        if !is_due || machine.disk.is_dark() {
            return Ok(());
        }
        self.update_links(at);
        let probes = self.machines[at].turn_controller(self.now);
        self.note_strikes(at);
        self.identify(at);
        match probes {
            // The power has failed during the turn, so nothing is sent. The caller ends the
            // process.
            _ if self.machines[at].disk.is_dark() => {}
            Ok(probes) => probes.iter().for_each(|(name, probe)| self.send_probe(at, name, probe)),
            // The instance has found that its store is a copy. Its process goes on without a node,
            // and reports the reason. That is accepted only in runs that allow several histories of
            // the cluster (`may_be_several`), and is a failure in all others.
            Err(MemberError::Copy { .. }) if self.histories.may_be_several => {
                if let Some(process) = self.machines[at].process_mut() {
                    process.close_host();
                }
            }
            Err(MemberError::Ended(ended)) => self.ended(at, &ended)?,
            Err(error) => self.fail(at, "ending", error.into())?,
        }
        Ok(())
    }

    /// Handles a node that has ended: restarts its process, unless a restart would not help.
    fn ended(&mut self, at: usize, ended: &Ended) -> Result<(), Violation> {
        let machine = &self.machines[at];
        let id = machine.id;
        let is_leaving = self.is_leaving(id) || machine.wants_to_leave();
        let why = ended.to_string();
        match ended {
            Ended::Removed { .. } if is_leaving => {
                self.machines[at].state = State::Dead(why);
                Ok(())
            }
            // Only a member that has taken part in Raft can have such an error, and a member that
            // has lost its disk must not take part.
            Ended::Consensus { .. } if machine.wiped => {
                Err(self.violation("ending", format!("member {id}: {why}")))
            }
            _ => {
                let is_transient =
                    matches!(ended, Ended::DiskFailed { fault: DiskFault::Failed, .. });
                self.fail(at, "ending", Failure { is_transient, why })
            }
        }
    }

    /// Handles a process that has stopped, or does not start. Unless a fault explains that, it is a
    /// violation of `check`.
    fn fail(&mut self, at: usize, check: &str, failure: Failure) -> Result<(), Violation> {
        let restart = self.now + RESTART;
        let machine = &mut self.machines[at];
        if machine.disk.is_dark() {
            self.power_off(at);
        } else if failure.is_transient {
            machine.kill(restart);
        } else if machine.destroyed && machine.heals() {
            // A real operator is told to move a damaged store away, after which the member heals.
            machine.kill(restart);
            machine.empty_disk();
            machine.wiped = true;
        } else {
            let why = format!("member {}: {}", machine.id, failure.why);
            machine.state = State::Dead(failure.why);
            if !machine.destroyed {
                return Err(self.violation(check, why));
            }
        }
        Ok(())
    }
}

impl Machine {
    /// Returns a number that differs between all hosts of a run, even those of one store. The low
    /// 20 bits count the hosts that the machine has opened.
    fn life_key(&self) -> u64 {
        self.id.as_u64().wrapping_mul(1 << 20).wrapping_add(self.openings)
    }

    /// Returns whether its instance was told to leave.
    fn wants_to_leave(&self) -> bool {
        #[cfg(quorate_dev)]
        return self.controller().is_some_and(|controller| controller.lock().is_leaving());
        #[cfg(not(quorate_dev))]
        false
    }
}

/// The delay before a process that has exited is restarted.
const RESTART: Duration = Duration::from_millis(700);
/// The number of consecutive turns without any work after which a loop counts as spinning.
const FUTILE_TURNS_MAX: u32 = 1_000;
/// The same for turns that do some work, but never let the loop sleep.
const RESTLESS_TURNS_MAX: u32 = 20_000;

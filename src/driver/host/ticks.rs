//! The scheduling of ticks (docs/design/run-loop.md, "Idle members").
//!
//! Invariants: a late turn takes one tick, with the actual time. Deferred ticks run before any
//! input that arrived after they were due.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use super::Host;
use crate::{
    base::{mutant::Mutant, time::Now},
    core::request::Endpoint as _,
    sys::task::HOST_SLEEP_MAX,
};

impl Host {
    /// Returns the wakeup time for a caller that also turns the host on any input. This is the
    /// `next_tick` of the last turn, or later if the member is idle.
    pub(crate) fn sleep_until(&mut self, next_tick: Duration) -> Duration {
        // No tick is deferred if a recipe or a followed path has put off a retry until the next
        // one. Otherwise `idle_ticks` is the number of coming ticks in which the node has no work.
        self.deferred_ticks = if self.dispatcher.waits_for_a_tick() {
            0
        } else {
            self.node.idle_ticks().min(DEFERRED_MAX)
        };
        if self.deferred_ticks == 0 {
            return next_tick;
        }

        // Sleeping through ticks must not delay a remote client, a timer or a keep-alive.
        let mut idle_until = self.tick_after(self.deferred_ticks).min(self.server.deadline());
        idle_until = self.shared.timers.next_deadline(idle_until);
        if let Some(keep_alive) = self.dispatcher.next_keep_alive() {
            idle_until = idle_until.min(keep_alive);
        }
        idle_until.max(next_tick)
    }

    /// Returns the time from `now` to [`sleep_until`](Self::sleep_until). It is at most
    /// `HOST_SLEEP_MAX`, because a handle that sets a timer further ahead than that does not wake
    /// the host.
    pub(in crate::driver) fn sleep_for(&mut self, next_tick: Duration, now: Duration) -> Duration {
        self.sleep_until(next_tick).saturating_sub(now).min(HOST_SLEEP_MAX)
    }

    /// Returns the longest time for which the host asks to sleep.
    pub(super) fn sleep_max(&self) -> Duration {
        self.tick_interval.saturating_mul(DEFERRED_MAX + 1).min(HOST_SLEEP_MAX)
    }

    /// Returns how much of a `pause` of this host the node counts as elapsed time, at most.
    #[cfg(feature = "sim")]
    pub(crate) fn counted_pause(&self, pause: Duration) -> Duration {
        pause.min(self.node.turn_time_max())
    }

    /// Runs the ticks that the idle host has slept through, and then the one that is due now.
    pub(super) fn tick(&mut self, now: Now) {
        let deferred = mem::take(&mut self.deferred_ticks);
        // A host that wakes a whole interval later than it had planned was stalled. It skips the
        // deferred ticks, and takes only one late tick.
        let was_held_up = now.mono >= self.tick_after(deferred + 1);
        for _ in 0..deferred {
            // Stop at a tick that is not due yet, or once the node has work and needs the actual
            // time.
            if was_held_up || now.mono < self.next_tick || self.node.idle_ticks() == 0 {
                break;
            }
            // The tick gets the time at which it was due. With the actual time, the node would
            // mistake the sleep for a stall of its loop.
            let on_time = self.node.now().saturating_add(self.tick_interval);
            self.tick_node(Now { mono: now.mono.min(on_time), ..now });
            self.drain();
        }

        if now.mono >= self.next_tick {
            self.tick_node(now);
        }
    }

    /// Ticks the node, and does the host's periodic work. A node that refuses the tick is ticked
    /// again in the next turn.
    fn tick_node(&mut self, now: Now) {
        if self.node.tick_drained(now).is_err() {
            return;
        }

        // A tick that is late by a whole interval delays the next one, so that no burst follows.
        let due = self.tick_after(1);
        self.next_tick =
            if due > now.mono { due } else { now.mono.saturating_add(self.tick_interval) };

        // A tick can block the node on a write. It would then refuse the keep-alives and retries
        // that are due, so those wait for the next tick.
        if !self.node.is_blocked() || Mutant::DropsKeepAlive.active() {
            self.dispatcher.tick(&mut self.node);
            self.server.tick(&mut self.node, now.mono);
            if self.node.has_leader() && self.node.refusal().is_none() {
                let interval = self.tick_interval.saturating_mul(DEFERRED_MAX + 1);
                self.shared.contact.confirm_leader(self.shared.clock.now(), interval);
            }
        }

        self.update_peers(now.mono);
        self.probe_names(now.mono);
        // These maintain the permission to stop, which keeps two voters from stopping at once.
        self.release_stale_permission(now.mono);
        self.renew_permission(now.mono);
    }

    /// Passes the state of the connections and the expiry of certificates to the node, if due.
    fn update_peers(&mut self, now: Duration) {
        // A cluster can serve within the first interval, and its status must then list the peers.
        let leader = self.node.known_leader();
        let has_new_leader = leader.is_some() && leader != self.last_leader;
        self.last_leader = leader;
        if now >= self.next_peers_update {
            self.next_peers_update = now.saturating_add(PEERS_INTERVAL);
        } else if !has_new_leader {
            return;
        }

        // If the transport names server numbers, one address can stand for several member ids.
        let mut peers = BTreeMap::new();
        for (address, peer) in self.transport.peers() {
            for id in self.node.ids_at(address) {
                peers.insert(id, peer.clone());
            }
        }
        self.node.set_peers(peers);
        self.node.set_transport_warnings(self.transport.warnings());
        self.node.set_certificates(self.shared.mailbox.certificates());
    }

    /// Lets the transport contact every address behind the members' DNS names if that is due, and
    /// passes its findings to the node. An empty node bootstraps only if no process at those
    /// addresses has a cluster.
    fn probe_names(&mut self, now: Duration) {
        let is_due = now >= self.next_name_probes;
        let Some(probes) = self.name_probes.as_ref() else { return };
        if self.node.is_blocked() || !(is_due || self.node.needs_findings()) {
            return;
        }

        // If no probe is due, the exchange only collects the findings of earlier ones, which an
        // empty node needs at every tick (`needs_findings`).
        let mut addresses = BTreeSet::new();
        if is_due {
            let (members, interval) = self.node.names_to_probe();
            addresses.extend(members.into_iter().map(|id| self.node.address_of(id)));
            self.next_name_probes = now.saturating_add(interval);
        }
        // The presence is the encoded state that this member sends in probes and in its answers to
        // them.
        let findings = probes.exchange(self.node.presence(), &addresses);
        self.node.check_findings(findings);
    }

    /// Returns the time of the tick that is `ticks` intervals after the next one.
    fn tick_after(&self, ticks: u32) -> Duration {
        self.next_tick.saturating_add(self.tick_interval.saturating_mul(ticks))
    }
}

/// The most consecutive ticks that an idle host sleeps through, even if its heartbeats would allow
/// more. This is enough to sleep from one heartbeat to the next at the default `heartbeat_ticks`.
const DEFERRED_MAX: u32 = 2;
/// The interval at which the transport is asked for the reachability of peers.
const PEERS_INTERVAL: Duration = Duration::from_secs(1);

//! The liveness, readiness and pre-stop probes of a host.
//!
//! The host copies its status into [`Probes`] as it turns, so a probe never waits for the host to
//! answer. A `Member` has probes of its own, and shares the rules in `health`, `stopping` and
//! `permission` with these.

mod health;
mod permission;
pub(super) mod reports;
pub(crate) mod reserved;
pub(crate) mod shared_check;
pub(crate) mod stopping;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    mem,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::Mutex;

pub(crate) use self::health::RESPONSE_TIMEOUT;
pub use self::health::{Health, Unhealthy};
pub(crate) use self::permission::Permission;
use self::{
    shared_check::SharedCheck,
    stopping::{Remainder, StopRequest, Voters},
};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::NodeId,
    },
    client::Client,
    core::{
        node::{Mistake, Node, Role, Status, Waiting},
        request::listed,
        wire::ReportMessage,
    },
    driver::{Transport, numbered},
    sys::task::Clock,
};

/// The liveness, readiness and pre-stop probes of a host. See
/// [`Host::probes`](super::Host::probes).
///
/// They have the same meaning as those of a `Member`, and need no thread. The handle is cheap to
/// clone, and can be used from any thread or task.
#[derive(Clone, Debug)]
pub struct Probes {
    client: Client,
    shared: Arc<Shared>,
}

/// The state that the host shares with all clones of its probes.
#[derive(Debug)]
struct Shared {
    /// The name that the transport has for this member, which survives the loss of its store.
    address: NodeId,
    /// Whether the host is self-healing, so that users know its peers by their server numbers.
    is_numbered: bool,
    /// The clock by which liveness is judged. The *handles' clock* (`Client::now`) can stand still
    /// until the first turn, so by that clock a host that is never turned would seem alive.
    clock: Clock,
    /// The longest time between two turns of a host that is alive.
    silence_max: Duration,
    permission: Arc<Permission>,
    /// The request for the permission to stop, which concurrent callers share.
    request_to_stop: SharedCheck<Result<(), String>>,
    /// Whether any probe has found the member ready.
    has_been_ready: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The node's status as of a recent turn.
    status: Status,
    /// The time at which `status` was copied, on the handles' clock.
    observed_at: Duration,
    /// The same moment on [`Shared::clock`].
    turned_at: Duration,
    /// The reason for which the host has ended.
    stopped: Option<String>,
    /// Whether the next turn asks the other voters for their reports.
    wants_reports: bool,
    /// The latest report of each voter.
    reports: SmallMap<NodeId, VoterAnswer>,
}

/// A voter's answer to the question whether it is up.
#[derive(Debug)]
struct VoterAnswer {
    /// The time of the question, on the handles' clock.
    asked_at: Duration,
    /// The voters that have caught up, if the sender leads.
    synced: Option<BTreeSet<NodeId>>,
    /// The voter that has permission to stop, if the sender leads and that voter is in `synced`.
    /// It serves only to take that voter out of `synced` (see `synced_without_holder`).
    stopping: Option<NodeId>,
}

impl Probes {
    /// Returns the liveness and readiness of the member, as of its last turn. Never blocks.
    ///
    /// The member is not alive if it has ended, or if a turn is overdue by a second.
    ///
    /// ```no_run
    /// # fn example(probes: quorate::driver::Probes) {
    /// let code = if probes.health().ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub fn health(&self) -> Health {
        let state = self.shared.state.lock();
        let ready = self.shared.check_ready(&state);
        let warnings = self.shared.warnings(&state.status);
        Health::new(ready.err(), warnings, &self.shared.has_been_ready)
    }

    /// Checks that the cluster keeps its quorum without this member. For a pre-stop probe.
    ///
    /// Only one voter at a time gets permission to stop. The permission ends after a minute, or
    /// when the member has restarted and is ready. It is renewed while the member is stopping, or
    /// one of its services is closing, so that it outlasts a slow shutdown. Learners may always
    /// stop, except those that self-healing will promote.
    ///
    /// A voter whose disk has hung for half of the request timeout may stop if the others are a
    /// quorum. It then takes no part in the cluster for a minute, even if its disk recovers, so
    /// that no other voter that asks to stop counts on it.
    ///
    /// Usually blocks for one write and two exchanges with the other voters. It waits for a voter
    /// that is running but has not caught up, for at most the request timeout (10 s by default).
    /// Never call it on the thread that turns the host.
    ///
    /// # Errors
    ///
    /// Returns the reason why the member should not stop yet. Retry later.
    pub fn may_stop(&self) -> Result<(), String> {
        let timeout = self.client.call_timeout();
        // The check fails by itself after `timeout`, but only while the host is turned. This longer
        // timeout ends the wait for a host that is not.
        let result =
            self.client.block_on_timeout(Some(timeout + RESPONSE_TIMEOUT), self.may_stop_async());
        result.unwrap_or_else(|| Err(stopping::timed_out(timeout)))
    }

    /// Checks as [`may_stop`](Self::may_stop) does, without blocking the caller.
    ///
    /// Concurrent calls share one check. Dropping the future does not cancel it, so the member may
    /// still get the permission. Its timeout passes only while the host is turned.
    ///
    /// # Errors
    ///
    /// Returns the reason why the member should not stop yet. Retry later.
    pub async fn may_stop_async(&self) -> Result<(), String> {
        if !self.needs_permission()? {
            return Ok(());
        }
        let decision = self.shared.request_to_stop.run(|reporter| {
            let request = StopRequest::new(&self.client, self.clone());
            let address = self.shared.address;
            let permission = Arc::clone(&self.shared.permission);
            self.client
                .spawn(async move { reporter.report(request.run(address, &permission).await) });
        });
        // The task is dropped with the host.
        decision.await.unwrap_or_else(|| Err("the member has stopped".to_owned()))
    }

    /// Returns whether the member votes, or is about to. Fails if it is not alive.
    fn needs_permission(&self) -> Result<bool, String> {
        let state = self.shared.state.lock();
        self.shared.check_alive(&state).map_err(|why| why.to_string())?;

        // A self-healing server that is configured as a voter may be promoted at any moment.
        let status = &state.status;
        let own_number = self.shared.address.as_u64();
        let will_vote = self.shared.is_numbered
            && status.configured.iter().any(|id| numbered::server(*id) == own_number);
        Ok(will_vote || stopping::voters(status).any(|id| id == status.id))
    }
}

/// The methods that the host calls.
impl Probes {
    /// Creates the probes of `node`. `turn_interval_max` is the longest sleep of its idle host.
    pub(super) fn new(
        client: Client,
        node: &Node,
        is_numbered: bool,
        clock: Clock,
        turn_interval_max: Duration,
        permission: Arc<Permission>,
    ) -> Self {
        let status = node.status();
        let address = node.address_of(status.id);
        let state = Mutex::new(State {
            status,
            observed_at: Duration::ZERO,
            turned_at: clock.now(),
            stopped: None,
            wants_reports: false,
            reports: SmallMap::new(),
        });
        let silence_max = turn_interval_max + RESPONSE_TIMEOUT;
        let shared = Shared {
            address,
            is_numbered,
            clock,
            silence_max,
            permission,
            request_to_stop: SharedCheck::default(),
            has_been_ready: AtomicBool::new(false),
            state,
        };
        Self { client, shared: Arc::new(shared) }
    }

    /// Records a turn, and asks for the reports that a request to stop waits for.
    pub(super) fn observe(&self, node: &Node, transport: &mut dyn Transport) {
        let now = self.shared.clock.now();
        let mut state = self.shared.state.lock();
        let wants_reports = mem::take(&mut state.wants_reports);
        if !wants_reports && now.saturating_sub(state.turned_at) < STATUS_INTERVAL {
            return;
        }

        state.status = node.status();
        state.observed_at = self.client.now();
        state.turned_at = now;

        if wants_reports {
            let requests = reports::requests(node, &state.status, state.observed_at);
            drop(state);
            for request in requests {
                transport.send(request);
            }
            transport.flush();
        }
    }

    /// Records the report of another voter, if it answers a request of this boot.
    pub(super) fn receive(&self, message: ReportMessage) {
        // `response` is set in an answer. It has the sender's id and, from the leader, the synced
        // voters.
        let ReportMessage { nonce, asked_at, response: Some((id, synced)), stopping, .. } = message
        else {
            return;
        };
        let mut state = self.shared.state.lock();
        let State { status, reports, .. } = &mut *state;
        // Responses may be reordered, so only the newest counts. One with the nonce of an earlier
        // boot is ignored, because its time is on another clock.
        let is_newer = reports.get(&id).is_none_or(|known| known.asked_at <= asked_at);
        if nonce == status.incarnation.boot.nonce && is_newer {
            reports.insert(id, VoterAnswer { asked_at, synced, stopping });
            reports.retain(|id, _| status.members.contains_key(id));
        }
    }

    /// Records that the host has ended. Only the first reason is kept.
    pub(super) fn stop(&self, why: &str) {
        self.shared.state.lock().stopped.get_or_insert_with(|| why.to_owned());
    }
}

impl Voters for Probes {
    /// A voter is up if it has answered, and the leader has reported it as synced. The leader's
    /// report alone would count a crashed voter for up to an election timeout. The result says
    /// whether the voters that remain without this member are a quorum. It rests only on the
    /// leader's reports since `reported_since`, and on answers since `probed_since`.
    fn remainder(&self, reported_since: Duration, probed_since: Duration) -> Remainder {
        // The leader's report and the other voters' answers come from the same round of requests,
        // so that round must be later than both times.
        let since = reported_since.max(probed_since);
        let state = self.shared.state.lock();
        let status = &state.status;

        let without_holder;
        let synced = if status.waits_for_disk() {
            without_holder = state.synced_without_holder(since);
            without_holder.as_ref()
        } else {
            state.synced_since(since)
        };

        let is_overdue = self.client.now().saturating_sub(since) >= REPORT_TIMEOUT;
        let has_answered = |id| state.report_since(id, since).is_some();
        let is_down = |id| is_overdue && !has_answered(id);
        Remainder::new(status, synced, has_answered, is_down, |ids| self.shared.name(ids))
    }

    fn probe(&self) {
        self.shared.state.lock().wants_reports = true;
        self.client.shared().signal.request_turn();
    }

    fn name(&self, id: NodeId) -> String {
        self.shared.name(&[id])
    }
}

impl State {
    /// Returns the report of the voter `id`, if it was requested at or after `since`.
    fn report_since(&self, id: NodeId, since: Duration) -> Option<&VoterAnswer> {
        self.reports.get(&id).filter(|report| report.asked_at >= since)
    }

    /// Returns the voters that have caught up, if the leader has named them at or after `since`.
    fn synced_since(&self, since: Duration) -> Option<&BTreeSet<NodeId>> {
        if self.status.role != Role::Leader {
            return self.report_since(self.status.leader?, since)?.synced.as_ref();
        }
        if self.observed_at >= since { Some(&self.status.synced) } else { None }
    }

    /// Like [`synced_since`](Self::synced_since), for a member that waits for its disk.
    ///
    /// Such a member does not learn of elections, so it accepts any voter that reports as the
    /// leader. It cannot take the permission to stop either, and stops without it. The holder of
    /// the permission may thus stop at the same time, and is left out.
    fn synced_without_holder(&self, since: Duration) -> Option<BTreeSet<NodeId>> {
        for id in stopping::voters(&self.status) {
            if let Some(VoterAnswer { synced: Some(synced), stopping, .. }) =
                self.report_since(id, since)
            {
                return Some(
                    synced.iter().copied().filter(|id| *stopping != Some(*id)).collect_set(),
                );
            }
        }
        None
    }
}

impl Shared {
    fn check_alive(&self, state: &State) -> Result<(), Unhealthy> {
        if let Some(why) = &state.stopped {
            return Err(Unhealthy::Stopped(why.clone()));
        }
        if self.clock.now().saturating_sub(state.turned_at) > self.silence_max {
            return Err(Unhealthy::Unresponsive);
        }
        Ok(())
    }

    fn check_ready(&self, state: &State) -> Result<(), Unhealthy> {
        self.check_alive(state)?;
        let status = &state.status;
        Unhealthy::check(
            status,
            // An unknown peer counts as connected, because not every transport reports the state of
            // its connections.
            |id| status.peers.get(&id).is_none_or(|peer| peer.connected),
            |waiting| self.describe(waiting, &status.mistakes),
        )
    }

    /// Returns the condition for which the member waits and its remedy, as text.
    fn describe(&self, waiting: &Waiting, mistakes: &[Mistake]) -> String {
        // `mistakes` are the misuses that the node has detected in the application's loop. If
        // messages arrive but are rejected, the application's transport is at fault. The usual text
        // would send the reader to the network and the certificates.
        if let Waiting::Founders(ids) | Waiting::Voters(ids) = waiting {
            for mistake in mistakes {
                if matches!(mistake, Mistake::MessagesRejected { .. }) {
                    return format!("waiting for {}: {mistake}", self.name(ids));
                }
            }
        }
        if self.is_numbered && *waiting == Waiting::Admission {
            return "waiting for the leader to admit this server, whose storage is empty: start a \
                    majority of the voters, all with `self_healing`. If this server is new or was \
                    removed, call `Client::add_voter` with its number on a running server"
                .to_owned();
        }
        waiting.describe(|ids| self.name(ids))
    }

    /// Returns the texts for [`Health::warnings`]. The status has the misuses of the node that it
    /// has detected (`mistakes`), and the peers that belong to another cluster (`strangers`).
    fn warnings(&self, status: &Status) -> Vec<String> {
        let mut warnings = status.own_warnings.clone();
        warnings.extend(status.mistakes.iter().map(Mistake::to_string));
        if !status.strangers.is_empty() {
            warnings.push(format!(
                "another cluster with the same name contacts this member through {}: rename one of \
                 the clusters, or give their members distinct addresses",
                listed(&status.strangers)
            ));
        }
        let voters = stopping::voters(status).collect_set();
        // `configured` has the voters that the configuration lists, if it lists any. A member that
        // does not belong to a cluster yet knows no voters to compare them with.
        if status.belongs && !status.configured.is_empty() && voters != status.configured {
            warnings.push(format!(
                "the voters are {}, but the configuration lists {}: unless a member is being \
                 replaced, correct the configuration or change the membership",
                self.name(&Vec::from_iter(voters)),
                self.name(&Vec::from_iter(status.configured.iter().copied()))
            ));
        }
        warnings
    }

    /// Lists members in a text, by their server numbers if the host is self-healing.
    fn name(&self, ids: &[NodeId]) -> String {
        let mut names = BTreeSet::new();
        for &id in ids {
            if self.is_numbered {
                names.insert(NodeId::new(numbered::server(id)).unwrap_or(id));
            } else {
                names.insert(id);
            }
        }
        listed(&names)
    }
}

/// The shortest time between two copies of the status, which a busy host would otherwise make in
/// every turn.
const STATUS_INTERVAL: Duration = Duration::from_millis(25);
/// The time after which a voter that has not answered counts as down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

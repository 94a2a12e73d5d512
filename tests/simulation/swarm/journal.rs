//! The state shared by the workers of a run: requests, responses, lease deadlines and held locks.
//!
//! The workloads record here what they were told, and the checks compare that with the cluster at
//! three points: `observe` after each step, and `check_final_tree` and `check_histories` at the
//! end. A failed check returns its name and the reason.
//!
//! Three clocks occur. Virtual time is the simulator's own. A member's clock may drift, and starts
//! anew with each of its *lives* (starts). The replicated clock is part of the state machine, and
//! decides what expires.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::{Rc, Weak},
    time::Duration,
};

use crate::{
    base::{
        id::{LeaseId, NodeId, SessionId, Zxid},
        op::{List, Stat},
        path::Path,
        time::Now,
    },
    client::SessionKey,
    core::{namespace::View, node::CallId},
    sim::{
        Cluster,
        builder::MachineKind,
        check::{
            ExactlyOnce, Fifo, Leaks, Leases, Linear, Locks, Moves, Transactions, Watches,
            check_votes,
        },
    },
};

use super::{
    acl::check_denied_writes,
    contender::Contender,
    expiry::{LEASED, Lifetime},
    moving_client::ClientPosition,
    progress::Bounds,
    scans::{SCANNED, Versions},
    subtrees,
    zookeeper::{APPENDED, Appends},
};

/// The observations that outlive the simulated processes.
#[derive(Debug)]
pub(super) struct Journal {
    /// The mean interval between two requests of a worker.
    pub(super) pace: Duration,
    /// The time limits that follow from the latencies of this run.
    pub(super) bounds: Bounds,
    /// Whether watches request progress notifications, and have little credit.
    pub(super) marks: bool,
    /// The reads and writes of the registers.
    pub(super) linear: Linear,
    /// The writes to the queue.
    pub(super) queued: ExactlyOnce,
    /// The events that the workers' watches have delivered.
    pub(super) watches: Watches,
    /// The sessions and leases of the workers.
    pub(super) leases: Leases,
    /// The sessions that a workload opens and then never renews. For the check of orphans, each is
    /// recorded with the end of its TTL on the replicated clock.
    pub(super) abandoned: Leases,
    /// The latest call for a lease on each machine's node.
    pub(super) lease_calls: BTreeMap<NodeId, CallId>,
    /// Newly abandoned sessions, with their TTLs.
    pub(super) newly_abandoned: Vec<(LeaseId, Duration)>,
    /// Abandoned sessions whose TTL the check has not started yet, each with the leader's last log
    /// index at the time when it was abandoned.
    abandoned_at_index: Vec<(u64, LeaseId, Duration)>,
    /// The transactions over several znodes.
    pub(super) transactions: Transactions,
    /// The versions of the subtree that is scanned.
    pub(super) versions: Versions,
    /// The writes and events of each attachment of a session that moves between workers.
    pub(super) moves: Moves,
    /// The check that no client is shown a znode that an ACL hides from it.
    pub(super) leaks: Leaks,
    /// Expiring znodes that have not yet been seen to disappear.
    pub(super) lifetimes: Vec<Lifetime>,
    /// The deadlines, on the replicated clock, of the znodes that are allowed to expire by now.
    expired: Vec<(Path, Duration)>,
    /// The latest observed value of the replicated clock.
    pub(super) clock: Duration,
    /// The newest version that was seen of each ACL-protected znode.
    pub(super) protected_versions: BTreeMap<u64, u64>,
    /// Sessions that any worker may attach.
    pub(super) offered: VecDeque<SessionKey>,
    /// The highest requested epoch of each session.
    pub(super) epochs: BTreeMap<SessionId, u64>,
    /// The virtual time.
    pub(super) now: Duration,
    /// Whether a contender that may hold its lock was polled in this step. Only then can there be a
    /// new holder.
    pub(super) contested: bool,
    /// The contenders, by the path of their lock or election.
    contenders: BTreeMap<&'static str, LockJournal>,
    /// The zxid at which each member's watch resumes.
    pub(super) resume: BTreeMap<NodeId, Zxid>,
    /// The progress of a client that reads on one member after another.
    pub(super) client_position: ClientPosition,
    /// The start count of each member at the last check.
    lives: BTreeMap<NodeId, u64>,
    /// The pending request of each member's worker, at the end of the run.
    pub(super) open: BTreeMap<NodeId, Option<&'static str>>,
    /// The sequential znodes that ZooKeeper clients create.
    pub(super) appends: Appends,
    /// The machines whose ZooKeeper clients have not closed their sessions for good.
    pub(super) zookeeper_clients: BTreeSet<NodeId>,
    /// The number of responses to ZooKeeper clients.
    pub(super) zookeeper_answers: u64,
    /// The number of their fenced writes.
    pub(super) zookeeper_locks: u64,
    /// The last value that a register or a transaction was given. No value is written twice.
    pub(super) next_value: u64,
    /// The register whose write was answered most recently.
    pub(super) fresh: u64,
    /// The number of responses, for the report.
    pub(super) answered: u64,
    /// Whether the run is ending, so that the workloads only finish their pending requests.
    pub(super) over: bool,
    /// The first violation that a worker has found.
    wrong: Option<(&'static str, String)>,
    /// The time at which the checks that read the tree run again.
    next_check: Duration,
}

/// The contenders for one lock.
#[derive(Debug, Default)]
struct LockJournal {
    /// The checker of exclusion and of the tokens.
    locks: Locks,
    /// A contender is dropped with its process, and then holds nothing.
    contenders: Vec<Weak<RefCell<Contender>>>,
    /// The holders at the last check, each with its index in `contenders` and its token.
    held: Vec<(usize, Zxid)>,
    /// The latest call for this lock on each machine's node.
    calls: BTreeMap<NodeId, CallId>,
    /// The holders among those at the last check.
    held_by_calls: Vec<(NodeId, Zxid)>,
}

impl Journal {
    pub(super) fn new(pace: Duration, marks: bool, bounds: Bounds) -> Self {
        Self {
            pace,
            bounds,
            marks,
            linear: Linear::new(),
            queued: ExactlyOnce::new(),
            watches: Watches::new(),
            leases: Leases::new(),
            abandoned: Leases::new(),
            lease_calls: BTreeMap::new(),
            newly_abandoned: Vec::new(),
            abandoned_at_index: Vec::new(),
            transactions: Transactions::new(),
            versions: Versions::default(),
            moves: Moves::new(),
            leaks: Leaks::new(),
            lifetimes: Vec::new(),
            expired: Vec::new(),
            clock: Duration::ZERO,
            protected_versions: BTreeMap::new(),
            offered: VecDeque::new(),
            epochs: BTreeMap::new(),
            now: Duration::ZERO,
            contested: false,
            contenders: BTreeMap::new(),
            resume: BTreeMap::new(),
            client_position: ClientPosition::default(),
            lives: BTreeMap::new(),
            open: BTreeMap::new(),
            appends: Appends::default(),
            zookeeper_clients: BTreeSet::new(),
            zookeeper_answers: 0,
            zookeeper_locks: 0,
            next_value: 0,
            fresh: 0,
            answered: 0,
            over: false,
            wrong: None,
            next_check: Duration::ZERO,
        }
    }

    /// Returns the TTL of the workers' sessions and leases.
    pub(super) fn ttl(&self) -> Duration {
        self.bounds.steady_ttl()
    }

    /// Returns the time within which an orphan expires.
    pub(super) fn orphans_max(&self) -> Duration {
        self.ttl() + self.late_expiry_max()
    }

    /// Returns how late an expiry may be after a change of leader: two renewal intervals of 500 ms,
    /// three ticks of 50 ms, and margins for clock drift and for establishing a leader.
    pub(super) fn late_expiry_max(&self) -> Duration {
        self.bounds.sum(2 * 500 + 3 * 50 + 100 + 1_000, 6, 8)
    }

    /// Stops the workers from making new requests.
    pub(super) fn close(&mut self) {
        self.over = true;
    }

    pub(super) fn add_contender(&mut self, path: &'static str, contender: &Rc<RefCell<Contender>>) {
        let lock = self.contenders.entry(path).or_default();
        lock.contenders.retain(|contender| contender.strong_count() > 0);
        // `held` has indexes into the list, which may just have shifted.
        lock.held.clear();
        lock.contenders.push(Rc::downgrade(contender));
    }

    /// Records the call with which the node of `machine` contends for the lock at `path`.
    pub(super) fn add_call(&mut self, path: &'static str, machine: NodeId, call: CallId) {
        self.contenders.entry(path).or_default().calls.insert(machine, call);
    }

    /// Records a violation that a worker has found. Only the first one is kept.
    pub(super) fn broken(&mut self, check: &'static str, why: impl Into<String>) {
        self.wrong.get_or_insert((check, why.into()));
    }

    /// Records that a fenced write took effect.
    pub(super) fn wrote(&mut self, path: &'static str, zxid: Zxid, token: Zxid) {
        self.contenders.entry(path).or_default().locks.wrote(zxid, token);
    }

    /// Checks that no earlier contender still holds a lock that was granted with `token`.
    pub(super) fn check_successor(&self, path: &str, token: Zxid) -> Result<(), String> {
        let contenders = self.contenders.get(path).into_iter().flat_map(|lock| &lock.contenders);
        let mut held = contenders.filter_map(|contender| contender.upgrade()?.borrow().held());
        let earlier = held.find(|held| *held < token);
        earlier.map_or(Ok(()), |held| Err(format!("token {token} is granted while {held} is held")))
    }

    /// Returns the number of times that any lock or leadership was acquired.
    pub(super) fn acquired(&self) -> u64 {
        self.contenders.values().map(|lock| lock.locks.acquired()).sum()
    }

    /// Returns whether `key` is the latest requested attachment of its session.
    pub(super) fn is_latest(&self, key: SessionKey) -> bool {
        self.epochs.get(&key.session).is_none_or(|epoch| *epoch <= key.epoch)
    }

    /// Runs the checks after each step of the simulation.
    pub(super) fn observe(&mut self, cluster: &Cluster) -> Result<(), (&'static str, String)> {
        self.now = cluster.now();
        if let Some(wrong) = self.wrong.take() {
            return Err(wrong);
        }
        if std::mem::take(&mut self.contested) {
            for lock in self.contenders.values_mut() {
                lock.observe(cluster).map_err(|why| ("locks", why))?;
            }
        }
        if cluster.now() < self.next_check {
            return Ok(());
        }
        self.next_check = cluster.now() + CHECK_INTERVAL;
        for node in cluster.nodes() {
            let life = cluster.clock(node).map_or(0, |clock| clock.0);
            // A process that has restarted or is down no longer renews its leases.
            if self.lives.insert(node, life) != Some(life) || !cluster.is_up(node) {
                self.leases.gone(node, cluster.now());
                // The promises to this process are void, because the remaining members may not have
                // applied its renewals. `Duration::MAX` sets no time by which the sessions must
                // expire, but those that were abandoned earlier keep theirs.
                self.abandoned.gone(node, Duration::MAX);
            }
        }
        // Only members that heal themselves must regain their votes. The simulated operator
        // replaces a plain host.
        if cluster.kind != MachineKind::Host {
            check_votes(cluster, |_| true).map_err(|why| ("votes", why))?;
        }
        let Some(view) = cluster.most_applied().and_then(|node| cluster.view(node)) else {
            return Ok(());
        };
        self.clock = self.clock.max(view.clock());
        self.check_expiry(&view).map_err(|why| ("lifetimes", why))?;
        subtrees::check(&view).map_err(|why| ("quotas", why))?;
        self.start_abandoned_ttls(cluster, &view);
        // A remote client may have a promise from a member that died before the others applied it.
        // A lease that this view has not reached has therefore not expired.
        let lives = |id| !view.has_begun(id) || view.lease(id).is_some();
        for (&machine, &call) in &self.lease_calls {
            let now =
                Now { mono: cluster.clock(machine).map_or(Duration::MAX, |it| it.1), wall_ms: 0 };
            let held = cluster.node(machine).and_then(|node| node.held_lease(call, now));
            if let Some(lease) = held.filter(|lease| !lives(*lease)) {
                return Err((
                    "leases",
                    format!("the node of {machine} holds the ended lease {lease}"),
                ));
            }
        }
        [&self.leases, &self.abandoned].into_iter().try_for_each(|leases| {
            let early = leases.check(lives, |node| cluster.clock(node));
            early.map_err(|why| ("leases", why))
        })
    }

    /// Starts the TTL of an abandoned session once the log up to that moment is applied, because a
    /// retried open request renews the session.
    fn start_abandoned_ttls(&mut self, cluster: &Cluster, view: &View) {
        for (lease, ttl) in self.newly_abandoned.drain(..) {
            let leader = cluster.leader().and_then(|node| cluster.status(node));
            self.abandoned_at_index.push((
                leader.map_or(0, |status| status.last_index),
                lease,
                ttl,
            ));
        }
        self.abandoned_at_index.retain(|&(index, lease, ttl)| {
            let furthest = cluster.most_applied().and_then(|node| cluster.status(node));
            let is_applied = furthest.is_some_and(|status| status.applied >= index);
            if is_applied {
                self.abandoned.left(lease, view.clock() + ttl);
            }
            !is_applied
        });
    }

    /// Checks that no znode expires early, and records the deadlines of those that may now expire.
    fn check_expiry(&mut self, view: &View) -> Result<(), String> {
        let clock = view.clock();
        let now = self.now;
        let mut early = None;
        let expired = &mut self.expired;
        // The member that reported a znode may have died before the others applied it, so a view
        // without the transaction that `made` the znode proves nothing.
        self.lifetimes.retain_mut(|lifetime| {
            if view.zxid() < lifetime.made {
                return true;
            }
            // The znode was created before now, so it is due at most one TTL from now.
            let due = *lifetime.due.get_or_insert(clock + lifetime.ttl);
            // The znode must last until `until` on the replicated clock, and also until the virtual
            // time that was `promised` to its writer.
            if clock >= lifetime.until && now >= lifetime.promised {
                expired.push((lifetime.path.clone(), due));
                return false;
            }
            if !matches!(view.stat(&lifetime.path), Ok(Some(_))) {
                early.get_or_insert_with(|| lifetime.clone());
            }
            true
        });
        match early {
            None => Ok(()),
            Some(Lifetime { path, until, promised, .. }) => Err(format!(
                "{path} expired at {now:?} ({clock:?} on the replicated clock), but must last \
                 until {promised:?} ({until:?})"
            )),
        }
    }

    /// Describes what one of the `live` members still waits for at the end of the run: a response,
    /// or the watch event of an acknowledged transaction.
    pub(super) fn awaited(&self, mut live: impl Iterator<Item = NodeId>) -> Option<String> {
        let newest = self.watches.newest();
        live.find_map(|node| match self.open.get(&node) {
            None => Some(format!("member {node} is not running its workload")),
            Some(Some(what)) => Some(format!("member {node} still waits for {what}")),
            Some(None) if self.zookeeper_clients.contains(&node) => {
                Some(format!("the ZooKeeper client on {node} cannot close its session"))
            }
            Some(None) if self.watches.has_told(&watch_of(node), newest) => None,
            Some(None) => Some(format!("the watch of member {node} has not delivered {newest}")),
        })
    }

    /// Checks the clients' histories, regardless of the cluster's state. Returns the number of
    /// histories that had too many possible orders to be decided, or the failed check and the
    /// reason.
    pub(super) fn check_histories(&self) -> Result<u64, (&'static str, String)> {
        let undecided = self.linear.check().map_err(|why| ("linearizability", why))?;
        let decided = self.transactions.check().map_err(|why| ("transactions", why))?;
        self.moves.check().map_err(|why| ("moves", why))?;
        self.watches.check().map_err(|why| ("watches", why))?;
        for lock in self.contenders.values() {
            lock.locks.check().map_err(|why| ("locks", why))?;
        }
        Ok(undecided + u64::from(!decided))
    }

    /// Checks that the final tree matches exactly the responses that clients received.
    pub(super) fn check_final_tree(
        &self,
        cluster: &Cluster,
        live: &[NodeId],
    ) -> Result<(), (&'static str, String)> {
        let view = live.iter().find_map(|node| cluster.view(*node));
        let view = view.ok_or(("progress", "no member is running".to_owned()))?;
        // Recent orphans are excused, because a member may have stopped over a damaged disk only
        // just now.
        let orphans = self.leases.orphans(cluster.now().saturating_sub(self.orphans_max()));
        if let Some(lease) = orphans.into_iter().find(|lease| view.lease(*lease).is_some()) {
            return Err(("orphans", format!("lease {lease} outlives its owner")));
        }
        // The replicated clock runs on while an expiry is being committed.
        let delay_max = EXPIRY_DELAY_MAX + self.bounds.sum(0, 2, 4);
        let overdue = self.abandoned.orphans(view.clock().saturating_sub(delay_max));
        if let Some(lease) = overdue.into_iter().find(|lease| view.lease(*lease).is_some()) {
            return Err(("orphans", format!("lease {lease} is abandoned but has not expired")));
        }
        let late = self.expired.iter().filter(|(_, due)| *due + delay_max <= view.clock());
        if let Some((path, due)) = late.into_iter().find(|(path, _)| view.stat(path) != Ok(None)) {
            return Err(("lifetimes", format!("{path} still exists, but was due at {due:?}")));
        }
        // These are the parents of the znodes that belong to a session or a lease.
        for path in self.contenders.keys().chain([&LEASED, &SCANNED]) {
            if let Some(name) = ownerless(&view, path) {
                return Err(("orphans", format!("{name} below {path} outlives its owner")));
            }
        }
        check_denied_writes(&view).map_err(|why| ("rights", why))?;
        self.appends.check(&queue(&view, APPENDED)).map_err(|why| ("zookeeper", why))?;
        let effects = queue(&view, QUEUE);
        let effects = effects.iter().map(|(name, number)| (name.as_str(), *number));
        self.queued.check(effects.clone()).map_err(|why| ("exactly once", why))?;
        let mut fifo = Fifo::new();
        for (name, number) in effects {
            fifo.took_effect(name, number).map_err(|why| ("first in, first out", why))?;
        }
        Ok(())
    }
}

impl LockJournal {
    /// Checks the holders of the lock at this instant.
    fn observe(&mut self, cluster: &Cluster) -> Result<(), String> {
        let held = |contender: &Weak<RefCell<Contender>>| contender.upgrade()?.borrow().held();
        let all = self.contenders.iter().enumerate();
        let holders = all.filter_map(|(at, contender)| Some((at, held(contender)?)));
        let calls = self.calls.iter().filter_map(|(&machine, &call)| {
            let now = Now { mono: cluster.clock(machine)?.1, wall_ms: 0 };
            Some((machine, cluster.node(machine)?.held(call, now)?.token()))
        });
        if holders.clone().eq(self.held.iter().copied())
            && calls.clone().eq(self.held_by_calls.iter().copied())
        {
            return Ok(());
        }
        self.held = holders.collect();
        self.held_by_calls = calls.collect();
        // The checker forgets the previous holders, and is then told the current ones.
        self.locks.nobody();
        for (at, token) in &self.held {
            if let Some(contender) = self.contenders[*at].upgrade() {
                self.locks.holds(&contender.borrow().name, *token)?;
            }
        }
        for (machine, token) in &self.held_by_calls {
            self.locks.holds(&format!("the node of {machine}"), *token)?;
        }
        Ok(())
    }
}

/// Returns the name of a member's own watch.
pub(super) fn watch_of(node: NodeId) -> String {
    format!("watch {node}")
}

/// Returns a child of `path` whose owner has expired.
fn ownerless(view: &View, path: &str) -> Option<String> {
    let path: Path = path.parse().expect("valid");
    // The contenders of one lock fit into a page.
    let page = view.list(&List::of(path).with_stat()).ok()?;
    let ended = |stat: &Stat| stat.owner.is_some_and(|owner| view.lease(owner).is_none());
    let mut left = page.children.into_iter().filter(|child| child.stat.as_ref().is_some_and(ended));
    left.next().map(|child| child.name)
}

/// Returns the writer and the number of each item in the queue at `path`. They are in the order of
/// their creation, because their names are sequential.
fn queue(view: &View, path: &str) -> Vec<(String, u64)> {
    let path: Path = path.parse().expect("valid");
    let mut found = Vec::new();
    let mut list = List::of(path).with_data();
    while let Ok(page) = view.list(&list) {
        for data in page.children.iter().filter_map(|child| child.data.as_ref()) {
            let text = String::from_utf8_lossy(data);
            // The data is the writer's name, the number and any padding, separated by spaces.
            let mut words = text.split(' ');
            let parts = words.next().zip(words.next());
            found.extend(parts.map(|(who, number)| (who.to_owned(), number.parse().unwrap_or(0))));
        }
        let Some(resume) = page.resume else { break };
        list = list.after(resume);
    }
    found
}

/// The znode under which sessions write in order.
pub(super) const QUEUE: &str = "/queue";
/// The interval of the checks that read the tree, which would be too slow after every step.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// On the replicated clock, a lease expires at most one renewal interval (500 ms) and the safety
/// margin of one tick (50 ms) after its deadline. Two more ticks allow for the delivery.
const EXPIRY_DELAY_MAX: Duration = Duration::from_millis(500 + 3 * 50);

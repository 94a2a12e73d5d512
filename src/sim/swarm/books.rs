//! What the workers of a run share: what was asked, answered, promised and held.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::{Rc, Weak},
    time::Duration,
};

use crate::{
    client::SessionKey,
    id::{LeaseId, NodeId, SessionId, Zxid},
    namespace::View,
    op::{List, Stat},
    path::Path,
    sim::{
        Cluster,
        check::{ExactlyOnce, Fifo, Leaks, Leases, Linear, Locks, Moves, Transactions, Watches},
    },
};

use super::{
    ORPHANS_MAX,
    contest::Contest,
    fading::{LEASED, Lifetime},
    subtrees,
    traveller::Journey,
    vault::traces,
};

/// What outlives the processes.
#[derive(Debug)]
pub(super) struct Books {
    pub(super) pace: Duration,
    /// Whether watches are asked how far they have come, and have little credit.
    pub(super) marks: bool,
    pub(super) linear: Linear,
    /// What is in the queue.
    pub(super) queued: ExactlyOnce,
    pub(super) watches: Watches,
    pub(super) leases: Leases,
    /// Sessions that are left to themselves; they are due by the replicated clock.
    pub(super) lapses: Leases,
    /// Those of them that were left just now, and how long they live.
    pub(super) lapsing: Vec<(LeaseId, Duration)>,
    /// The same, behind the last index of the log at that moment.
    lapsing_after: Vec<(u64, LeaseId, Duration)>,
    pub(super) transactions: Transactions,
    pub(super) moves: Moves,
    pub(super) leaks: Leaks,
    /// Nodes that go by themselves, and that nobody has missed yet;
    pub(super) lifetimes: Vec<Lifetime>,
    /// and when those that may have gone are due, by the replicated clock.
    faded: Vec<(Path, Duration)>,
    /// The replicated clock, as far as it was seen.
    pub(super) clock: Duration,
    /// The newest version that was seen of each vault.
    pub(super) vaults: BTreeMap<u64, u64>,
    /// Sessions that whoever wants may attach.
    pub(super) offered: VecDeque<SessionKey>,
    /// The last epoch that anybody has asked for of a session.
    pub(super) epochs: BTreeMap<SessionId, u64>,
    /// The time of the world.
    pub(super) now: Duration,
    /// Somebody who may hold a lock has gone on: only then can there be one holder more.
    pub(super) contested: bool,
    /// By the path of the lock or election.
    contests: BTreeMap<&'static str, Ground>,
    /// Where each member's watch goes on.
    pub(super) resume: BTreeMap<NodeId, Zxid>,
    pub(super) journey: Journey,
    lives: BTreeMap<NodeId, u64>,
    /// At the end: what each member's worker still waits for.
    pub(super) open: BTreeMap<NodeId, Option<&'static str>>,
    pub(super) next_value: u64,
    /// The register of which a write was last answered.
    pub(super) fresh: u64,
    pub(super) answered: u64,
    pub(super) over: bool,
    /// The first promise that a worker has found broken.
    wrong: Option<(&'static str, String)>,
    next_look: Duration,
}

/// Who contends for one lock.
#[derive(Debug, Default)]
struct Ground {
    locks: Locks,
    contests: Vec<Weak<RefCell<Contest>>>,
    /// Who held it when it was last looked at: their places, and the tokens.
    held: Vec<(usize, Zxid)>,
}

impl Books {
    pub(super) fn new(pace: Duration, marks: bool) -> Self {
        Self {
            pace,
            marks,
            linear: Linear::new(),
            queued: ExactlyOnce::new(),
            watches: Watches::new(),
            leases: Leases::new(),
            lapses: Leases::new(),
            lapsing: Vec::new(),
            lapsing_after: Vec::new(),
            transactions: Transactions::new(),
            moves: Moves::new(),
            leaks: Leaks::new(),
            lifetimes: Vec::new(),
            faded: Vec::new(),
            clock: Duration::ZERO,
            vaults: BTreeMap::new(),
            offered: VecDeque::new(),
            epochs: BTreeMap::new(),
            now: Duration::ZERO,
            contested: false,
            contests: BTreeMap::new(),
            resume: BTreeMap::new(),
            journey: Journey::default(),
            lives: BTreeMap::new(),
            open: BTreeMap::new(),
            next_value: 0,
            fresh: 0,
            answered: 0,
            over: false,
            wrong: None,
            next_look: Duration::ZERO,
        }
    }

    /// Nothing new is asked for any more.
    pub(super) fn close(&mut self) {
        self.over = true;
    }

    pub(super) fn contends(&mut self, path: &'static str, contest: &Rc<RefCell<Contest>>) {
        let ground = self.contests.entry(path).or_default();
        ground.contests.retain(|it| it.strong_count() > 0);
        // Their places have changed.
        ground.held.clear();
        ground.contests.push(Rc::downgrade(contest));
    }

    /// A worker has seen a broken promise: the first one counts.
    pub(super) fn broken(&mut self, check: &'static str, why: impl Into<String>) {
        self.wrong.get_or_insert((check, why.into()));
    }

    /// A write under a token took effect.
    pub(super) fn wrote(&mut self, path: &'static str, zxid: Zxid, token: Zxid) {
        self.contests.entry(path).or_default().locks.wrote(zxid, token);
    }

    pub(super) fn acquired(&self) -> u64 {
        self.contests.values().map(|ground| ground.locks.acquired()).sum()
    }

    /// Whether nobody has asked for a later attachment of a session.
    pub(super) fn is_latest(&self, key: SessionKey) -> bool {
        self.epochs.get(&key.session).is_none_or(|epoch| *epoch <= key.epoch)
    }

    /// After each step of the world.
    pub(super) fn look(&mut self, cluster: &Cluster) -> Result<(), (&'static str, String)> {
        self.now = cluster.now();
        if let Some(wrong) = self.wrong.take() {
            return Err(wrong);
        }
        if std::mem::take(&mut self.contested) {
            for ground in self.contests.values_mut() {
                ground.look().map_err(|why| ("locks", why))?;
            }
        }
        if cluster.now() < self.next_look {
            return Ok(());
        }
        self.next_look = cluster.now() + LOOK_INTERVAL;
        for node in cluster.nodes() {
            let life = cluster.clock(node).map_or(0, |clock| clock.0);
            if self.lives.insert(node, life) != Some(life) || !cluster.is_up(node) {
                self.leases.gone(node, cluster.now());
                // Whoever is left may not have applied what it was promised; and what it had left
                // before is due all the same.
                self.lapses.gone(node, Duration::MAX);
            }
        }
        let Some(view) = cluster.most_applied().and_then(|node| cluster.view(node)) else {
            return Ok(());
        };
        self.clock = self.clock.max(view.clock());
        self.fade(&view).map_err(|why| ("lifetimes", why))?;
        subtrees::check(&view).map_err(|why| ("quotas", why))?;
        self.lapse(cluster, &view);
        // A client outside may have been promised something by a member that has died since, before
        // the others have applied it.
        let lives = |id| !view.has_begun(id) || view.lease(id).is_some();
        [&self.leases, &self.lapses].into_iter().try_for_each(|leases| {
            let early = leases.check(lives, |node| cluster.clock(node));
            early.map_err(|why| ("leases", why))
        })
    }

    /// The time of a session that was left runs once all is applied that was in the log then: an
    /// opening that was repeated for want of an answer renews it.
    fn lapse(&mut self, cluster: &Cluster, view: &View) {
        for (lease, ttl) in self.lapsing.drain(..) {
            let leader = cluster.leader().and_then(|node| cluster.status(node));
            self.lapsing_after.push((leader.map_or(0, |it| it.last_index), lease, ttl));
        }
        self.lapsing_after.retain(|&(index, lease, ttl)| {
            let furthest = cluster.most_applied().and_then(|node| cluster.status(node));
            let is_applied = furthest.is_some_and(|it| it.applied >= index);
            if is_applied {
                self.lapses.left(lease, view.clock() + ttl);
            }
            !is_applied
        });
    }

    /// No node goes before its time; from then on it is due.
    fn fade(&mut self, view: &View) -> Result<(), String> {
        let clock = view.clock();
        let (mut early, faded) = (None, &mut self.faded);
        // Whoever has told of one may have gone, and the others may not have it yet.
        self.lifetimes.retain_mut(|lifetime| {
            if view.zxid() < lifetime.made {
                return true;
            }
            // It was made a little after it was asked for, and before now.
            let due = *lifetime.due.get_or_insert(clock + lifetime.ttl);
            if clock >= lifetime.until {
                faded.push((lifetime.path.clone(), due));
                return false;
            }
            if !matches!(view.stat(&lifetime.path), Ok(Some(_))) {
                early.get_or_insert_with(|| lifetime.clone());
            }
            true
        });
        match early {
            None => Ok(()),
            Some(it) => Err(format!("{} has gone at {clock:?}, before {:?}", it.path, it.until)),
        }
    }

    /// At the end: what somebody of these still waits for, if anybody does: an answer, or a watch
    /// that has not told of all that was acknowledged.
    pub(super) fn awaited(&self, mut live: impl Iterator<Item = NodeId>) -> Option<String> {
        let newest = self.watches.newest();
        live.find_map(|node| match self.open.get(&node) {
            None => Some(format!("member {node} does nothing")),
            Some(Some(what)) => Some(format!("member {node} still waits for {what}")),
            Some(None) if self.watches.has_told(&watch_of(node), newest) => None,
            Some(None) => Some(format!("the watch of member {node} has not told of {newest}")),
        })
    }

    /// What clients have seen, whatever has become of the cluster: how many histories could not be
    /// decided; or the check that is broken, and why.
    pub(super) fn judge(&self) -> Result<u64, (&'static str, String)> {
        let undecided = self.linear.check().map_err(|why| ("linearizability", why))?;
        let decided = self.transactions.check().map_err(|why| ("transactions", why))?;
        self.moves.check().map_err(|why| ("moves", why))?;
        self.watches.check().map_err(|why| ("watches", why))?;
        for ground in self.contests.values() {
            ground.locks.check().map_err(|why| ("locks", why))?;
        }
        Ok(undecided + u64::from(!decided))
    }

    /// At the end: what is there is what clients were told, and nothing else.
    pub(super) fn look_back(
        &self,
        cluster: &Cluster,
        live: &[NodeId],
    ) -> Result<(), (&'static str, String)> {
        let view = live.iter().find_map(|node| cluster.view(*node));
        let view = view.ok_or(("progress", "nobody is there".to_owned()))?;
        // A member may have found its disk damaged only just now.
        let orphans = self.leases.orphans(cluster.now().saturating_sub(ORPHANS_MAX));
        if let Some(lease) = orphans.into_iter().find(|lease| view.lease(*lease).is_some()) {
            return Err(("orphans", format!("lease {lease} outlives its owner")));
        }
        let lapsed = self.lapses.orphans(view.clock().saturating_sub(LAPSE_MAX));
        if let Some(lease) = lapsed.into_iter().find(|lease| view.lease(*lease).is_some()) {
            return Err(("orphans", format!("lease {lease} lives on, and nobody has it")));
        }
        let late = self.faded.iter().filter(|(_, due)| *due + LAPSE_MAX <= view.clock());
        if let Some((path, due)) = late.into_iter().find(|(path, _)| view.stat(path) != Ok(None)) {
            return Err(("lifetimes", format!("{path} is still there, and was due at {due:?}")));
        }
        for path in self.contests.keys().chain([&LEASED]) {
            if let Some(name) = ownerless(&view, path) {
                return Err(("orphans", format!("{name} below {path} outlives its owner")));
            }
        }
        traces(&view).map_err(|why| ("rights", why))?;
        let effects = queue(&view);
        let effects = effects.iter().map(|(name, number)| (name.as_str(), *number));
        self.queued.check(effects.clone()).map_err(|why| ("exactly once", why))?;
        let mut fifo = Fifo::new();
        for (name, number) in effects {
            fifo.took_effect(name, number).map_err(|why| ("first in, first out", why))?;
        }
        Ok(())
    }
}

impl Ground {
    /// Who holds it, all at this moment.
    fn look(&mut self) -> Result<(), String> {
        let held = |contest: &Weak<RefCell<Contest>>| contest.upgrade()?.borrow().held();
        let all = self.contests.iter().enumerate();
        let holders = all.filter_map(|(at, contest)| Some((at, held(contest)?)));
        if holders.clone().eq(self.held.iter().copied()) {
            return Ok(());
        }
        self.held = holders.collect();
        self.locks.nobody();
        for (at, token) in &self.held {
            if let Some(contest) = self.contests[*at].upgrade() {
                self.locks.holds(&contest.borrow().name, *token)?;
            }
        }
        Ok(())
    }
}

/// What a member's own watch is called.
pub(super) fn watch_of(node: NodeId) -> String {
    format!("watch {node}")
}

/// A child whose owner has ended.
fn ownerless(view: &View, path: &str) -> Option<String> {
    let path: Path = path.parse().expect("valid");
    // Of one lock there are fewer contenders than fit into a page.
    let page = view.list(&List::of(path).with_stat()).ok()?;
    let ended = |it: &Stat| it.owner.is_some_and(|owner| view.lease(owner).is_none());
    let mut left = page.children.into_iter().filter(|it| it.stat.as_ref().is_some_and(ended));
    left.next().map(|child| child.name)
}

/// What is in the queue: who wrote it, and its number.
fn queue(view: &View) -> Vec<(String, u64)> {
    let path: Path = QUEUE.parse().expect("valid");
    let (mut found, mut list) = (Vec::new(), List::of(path).with_data());
    while let Ok(page) = view.list(&list) {
        for data in page.children.iter().filter_map(|child| child.data.as_ref()) {
            let text = String::from_utf8_lossy(data);
            let mut words = text.split(' ');
            let parts = words.next().zip(words.next());
            found.extend(parts.map(|(who, number)| (who.to_owned(), number.parse().unwrap_or(0))));
        }
        let Some(resume) = page.resume else { break };
        list = list.after(resume);
    }
    found
}

/// Where sessions write in order.
pub(super) const QUEUE: &str = "/queue";
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// By the replicated clock a lease is over one renewal interval after its end at the latest, and
/// the tick that it has to spare; two more for the way.
const LAPSE_MAX: Duration = Duration::from_millis(500 + 3 * 50);

//! What an instance knows of the others, and what it does about its cluster: without IO, so that
//! the simulator runs it unchanged.
//!
//! It asks at the addresses that it knows, answers who asks, finds or founds its cluster, tells the
//! transport where members are, and, while its node leads, keeps the membership in order.

mod talk;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    directory::{Directory, Place},
    introduction::Stage,
    rescue::{self, Rescue, RescueError},
    search::{LISTEN, Next, Search},
    upkeep::{Change, View},
};
use crate::{
    id::{ClusterId, NodeId},
    mutant::Mutant,
    node::{Role, Status, Waiting},
};

/// What the operator has written.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// The cluster's name.
    pub(crate) cluster: String,
    pub(crate) founders: BTreeSet<String>,
    pub(crate) seeds: BTreeSet<String>,
    /// The only founder does not listen first.
    pub(crate) found_at_once: bool,
    /// Where others reach this instance, if that was said.
    pub(crate) advertise: Option<String>,
    /// On which port it listens.
    pub(crate) port: u16,
    /// Drawn at this start.
    pub(crate) nonce: u64,
}

/// What is to be done for a steward.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Errand {
    /// Ask at this address.
    Ask(String, Vec<u8>),
    /// Frames for this member go to this address from now on.
    Dial(NodeId, String),
    /// No frames go to it any more.
    HangUp(NodeId),
    /// Found the cluster, as this member, with those at these places.
    Found(NodeId, BTreeMap<NodeId, String>),
    /// Join the cluster, which has these members.
    Join(BTreeSet<NodeId>),
    /// Change the membership.
    Change(Change),
}

#[derive(Debug)]
pub(crate) struct Steward {
    setup: Setup,
    began: Duration,
    search: Search,
    directory: Directory,
    /// When each address is to be asked next.
    ask_at: BTreeMap<String, Duration>,
    /// The directory that everybody was asked about.
    spread: Option<u64>,
    /// The node's id, and how often its store was opened.
    own: Option<(NodeId, u64)>,
    /// This instance's place among the founders, once it has met itself there.
    founder: Option<String>,
    /// The host that others see it at.
    seen: Option<String>,
    leaves: bool,
    is_removed: bool,
    ended: Option<String>,
    /// Whether the node had the state of a member when it began.
    had_state: bool,
    status: Option<Status>,
    dialed: BTreeMap<NodeId, String>,
    /// Who asks to be added, and when it last did.
    joining: BTreeMap<NodeId, Duration>,
    /// Which members keep up, and when the leader said so.
    report: Option<(Duration, BTreeSet<NodeId>)>,
    /// Who is no member, and since when that is known.
    strangers: BTreeMap<NodeId, Duration>,
    /// Since when others are not synced, while this one leads.
    silent: BTreeMap<NodeId, Duration>,
    /// Of this term, and of the log up to here: what others have changed before is known once that
    /// is applied.
    settled: (u64, u64),
    /// A change is under way, or is not to be tried again before this moment.
    change_at: Duration,
    waiting: Option<String>,
    rescue: Rescue,
    /// The clusters whose place this one has taken, by their lineages.
    succeeded: BTreeSet<String>,
    /// Another one has taken the place of this one.
    has_successor: bool,
    /// Since when no majority of the voters is heard.
    alone_since: Option<Duration>,
    /// The instance belonged to a cluster, and founds no other one.
    only_joins: bool,
    /// Nodes that have lost their place since the start, and when the next one may follow.
    losses: u32,
    seek_at: Duration,
}

impl Steward {
    pub(crate) fn new(setup: Setup, now: Duration) -> Self {
        let mut directory = Directory::default();
        for place in &setup.founders {
            let address = place.clone();
            let id = founder_id(&setup.cluster, place);
            directory.note(id, Place { address, opening: 0, leaves: false });
        }
        Self {
            setup,
            began: now,
            search: Search::default(),
            directory,
            ask_at: BTreeMap::new(),
            spread: None,
            own: None,
            founder: None,
            seen: None,
            leaves: false,
            is_removed: false,
            ended: None,
            had_state: false,
            status: None,
            dialed: BTreeMap::new(),
            joining: BTreeMap::new(),
            report: None,
            strangers: BTreeMap::new(),
            silent: BTreeMap::new(),
            settled: (0, 0),
            change_at: Duration::ZERO,
            waiting: Some(STARTS.to_owned()),
            rescue: Rescue::default(),
            succeeded: BTreeSet::new(),
            has_successor: false,
            alone_since: None,
            only_joins: false,
            losses: 0,
            seek_at: Duration::ZERO,
        }
    }

    /// It belonged to a cluster, and was told to join that anew: it founds no other one.
    pub(crate) fn join_only(&mut self) {
        self.only_joins = true;
    }

    /// The node has lost its place. Who loses one after the other waits longer each time, so that
    /// its disk does not fill with old stores.
    pub(crate) fn lose_node(&mut self, now: Duration) {
        self.unset_node(now);
        self.seek_at = now + LOSS_PAUSE * (1 << self.losses);
        self.losses = (self.losses + 1).min(LOSSES_MAX);
    }

    /// Takes up where members were when the instance last ran.
    pub(crate) fn remember(&mut self, text: &str) {
        self.directory.read(text);
    }

    /// Where members are, to be kept for the next start, and a number that grows with each change.
    pub(crate) fn memory(&self) -> (u64, String) {
        (self.directory.version, self.directory.to_text())
    }

    /// A node runs here now, with this opening of its store.
    pub(crate) fn set_node(&mut self, id: NodeId, opening: u64, has_state: bool, now: Duration) {
        self.unset_node(now);
        (self.own, self.had_state) = (Some((id, opening)), has_state);
        self.rescue.go_on();
    }

    /// No node runs here any more: the instance looks for its cluster again.
    fn unset_node(&mut self, now: Duration) {
        (self.own, self.status) = (None, None);
        self.dialed.clear();
        self.ask_at.clear();
        (self.began, self.search) = (now, Search::default());
        (self.has_successor, self.alone_since) = (false, None);
    }

    /// The instance has ended, and why.
    pub(crate) fn end(&mut self, why: String) {
        self.ended.get_or_insert(why);
    }

    /// Those at these places are called lost for good: a new cluster is to begin with what this
    /// instance has.
    pub(crate) fn ask_rescue(&mut self, lost: BTreeSet<String>, now: Duration) {
        self.rescue = Rescue::Asked { lost, since: now };
        self.ask_all();
    }

    /// What has become of that, once it is over.
    pub(crate) fn rescued(&self) -> Option<Result<(), RescueError>> {
        let ended = self.ended.clone().map(|why| Err(RescueError::Ended { why }));
        self.rescue.outcome().or(ended)
    }

    /// Whether an operator may have to call somebody lost: the member hears no leader.
    pub(crate) fn is_leaderless(&self) -> bool {
        let leaderless = |it: &Status| it.belongs && it.leader.is_none();
        self.status.as_ref().is_some_and(leaderless) && !self.rescue.is_under_way()
    }

    /// Whether the cluster goes on with what this instance has.
    pub(crate) fn is_heir(&self) -> bool {
        matches!(self.rescue, Rescue::Decided)
    }

    /// The node that is to end, for another cluster takes the place of its own. A cluster that only
    /// elects a leader lives, whatever others say.
    pub(crate) fn is_succeeded(&self, now: Duration) -> Option<NodeId> {
        let is_alone = self.alone_since.is_some_and(|at| now.saturating_sub(at) >= ALONE_MAX);
        self.own.filter(|_| self.is_heir() || self.has_successor && is_alone).map(|it| it.0)
    }

    pub(crate) fn set_succeeded(&mut self, lineages: BTreeSet<String>) {
        if self.succeeded != lineages {
            self.succeeded = lineages;
            // Everybody is to hear of it.
            self.ask_all();
        }
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaves
    }

    pub(crate) fn set_removed(&mut self, is_removed: bool) {
        self.is_removed = is_removed;
    }

    /// Whether the cluster does without this instance.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed
    }

    pub(crate) fn founder_ids(&self) -> BTreeSet<NodeId> {
        self.setup.founders.iter().map(|it| founder_id(&self.setup.cluster, it)).collect()
    }

    /// Somebody takes this address for that of a member that it is not.
    pub(crate) fn set_missed(&mut self) {
        self.search.is_missed = true;
    }

    /// This instance goes for good.
    pub(crate) fn leave(&mut self) {
        self.leaves = true;
        self.ask_at.clear();
    }

    /// Asks everybody again.
    pub(crate) fn ask_all(&mut self) {
        self.spread = None;
    }

    /// The members that keep up, as the leader has said since that moment.
    pub(crate) fn synced(&self, since: Duration) -> Option<BTreeSet<NodeId>> {
        let (at, synced) = self.report.as_ref()?;
        (*at >= since).then(|| synced.clone())
    }

    /// What the instance waits for, and the remedy.
    pub(crate) fn waiting(&self) -> Option<&str> {
        self.ended.as_deref().or(self.waiting.as_deref())
    }

    /// A change that was asked for is over; the next one may follow.
    pub(crate) fn changed(&mut self, is_done: bool, now: Duration) {
        self.change_at = if is_done { now } else { now + CHANGE_PAUSE };
    }

    fn stage(&self) -> Stage {
        match (&self.own, &self.status) {
            (None, _) if self.only_joins && !Mutant::FoundsAgain.active() => Stage::Joins,
            (None, _) => Stage::Seeks,
            (_, Some(status)) if status.belongs => Stage::Belongs,
            (_, None) if self.had_state => Stage::Belongs,
            (_, Some(status)) if status.members.is_empty() => Stage::Joins,
            _ => Stage::Founds,
        }
    }

    /// Does what is due; `status` is the node's, if there is one.
    pub(crate) fn turn(&mut self, now: Duration, status: Option<Status>) -> Vec<Errand> {
        let is_news = status.is_some();
        self.status = status.or(self.status.take()).filter(|_| self.own.is_some());
        let is_alone = |it: &Status| it.belongs && matches!(it.waiting, Some(Waiting::Voters(_)));
        let is_alone = self.status.as_ref().is_some_and(is_alone);
        self.alone_since = self.alone_since.or(Some(now)).filter(|_| is_alone);
        let mut errands = self.questions(now);
        match self.own {
            None => errands.extend(self.seek(now)),
            Some((id, _)) => {
                self.waiting = self.status.as_ref().map_or(Some(STARTS.to_owned()), waiting);
                self.decide_rescue(now);
                if let (Rescue::Refused(why), Some(waiting)) = (&self.rescue, &mut self.waiting) {
                    *waiting = format!("{waiting}. No rescue: {why}");
                }
                self.forget(now);
                self.dial(id, &mut errands);
                errands.extend(self.keep_up(id, now, is_news).map(Errand::Change));
            }
        }
        errands
    }

    /// Whether all is well and nothing is due, so that turns can be left out.
    pub(crate) fn may_rest(&self, now: Duration) -> bool {
        let is_well = |it: &Status| {
            let is_settled = it.role != Role::Leader || it.applied >= self.settled.1;
            it.belongs && it.leader.is_some() && it.waiting.is_none() && is_settled
        };
        self.status.as_ref().is_some_and(is_well)
            && !(self.leaves || self.has_successor || self.rescue.is_under_way())
            && (self.joining.is_empty() && self.silent.is_empty())
            && self.spread == Some(self.directory.version)
            && now >= self.change_at
    }

    /// Whether this status has nothing new that it would act on.
    pub(crate) fn knows(&self, status: &Status) -> bool {
        self.status.as_ref().is_some_and(|known| {
            (known.term, known.leader, &known.waiting)
                == (status.term, status.leader, &status.waiting)
                && (&known.members, &known.synced) == (&status.members, &status.synced)
        })
    }

    fn seek(&mut self, now: Duration) -> Option<Errand> {
        if now < self.seek_at {
            return None;
        }
        let founders = &self.setup.founders;
        let listened = match self.setup.found_at_once {
            true => LISTEN,
            false => now.saturating_sub(self.began),
        };
        let next = self.search.next(founders, self.founder.as_ref(), listened, now);
        self.waiting = Some(STARTS.to_owned());
        match next {
            Next::Wait(why) => {
                self.waiting = Some(why);
                None
            }
            Next::Join => Some(Errand::Join(self.search.members())),
            Next::Found => {
                let id = |place: &String| founder_id(&self.setup.cluster, place);
                let all = founders.iter().map(|place| (id(place), place.clone())).collect();
                self.founder.as_ref().map(|own| Errand::Found(id(own), all))
            }
        }
    }

    fn decide_rescue(&mut self, now: Duration) {
        let (Rescue::Asked { lost, since }, Some(status)) = (&self.rescue, &self.status) else {
            return;
        };
        if now.saturating_sub(*since) >= LISTEN {
            let (directory, search) = (&self.directory, &self.search);
            let view = rescue::View { status, directory, search, lost, since: *since };
            self.rescue = view.check().map_or_else(Rescue::Refused, |()| Rescue::Decided);
        }
    }

    /// Tells the transport where the others are.
    fn dial(&mut self, own: NodeId, errands: &mut Vec<Errand>) {
        let Some(status) = &self.status else { return };
        let here = self.address();
        let wanted = |id: NodeId| {
            let joins = self.joining.contains_key(&id);
            id != own && (status.members.contains_key(&id) || status.members.is_empty() || joins)
        };
        for (id, place) in self.directory.iter().filter(|it| wanted(it.0) && it.1.address != here) {
            if self.dialed.get(&id) != Some(&place.address) {
                self.dialed.insert(id, place.address.clone());
                errands.push(Errand::Dial(id, place.address.clone()));
            }
        }
        // Who was removed is to hear of it: it is dialed as long as it is known.
        let gone = |id: &NodeId| self.directory.get(*id).is_none();
        let gone: Vec<NodeId> = self.dialed.keys().filter(|id| gone(id)).copied().collect();
        for id in gone {
            self.dialed.remove(&id);
            errands.push(Errand::HangUp(id));
        }
    }

    /// At the leader, the members that keep up, with itself; elsewhere none.
    fn keeping_up(&self, status: &Status) -> BTreeSet<NodeId> {
        let leader = Some(status.id).filter(|_| status.role == Role::Leader);
        leader.into_iter().chain(status.synced.iter().copied()).collect()
    }

    /// The next change of the membership, if this node leads.
    fn keep_up(&mut self, own: NodeId, now: Duration, is_news: bool) -> Option<Change> {
        self.joining.retain(|_, at| now.saturating_sub(*at) <= JOINING_FRESH);
        let status = self.status.as_ref().filter(|it| it.role == Role::Leader);
        let Some(status) = status else {
            self.silent.clear();
            return None;
        };
        let synced = self.keeping_up(status);
        self.report = Some((now, synced.clone()));
        let members: BTreeMap<NodeId, bool> =
            status.members.iter().map(|(id, it)| (*id, it.voter)).collect();
        self.silent.retain(|id, _| members.contains_key(id) && !synced.contains(id));
        for id in members.keys().filter(|id| !synced.contains(id)) {
            self.silent.entry(*id).or_insert(now);
        }
        if self.settled.0 != status.term {
            self.settled = (status.term, status.last_index);
        }
        if now < self.change_at || !is_news || status.applied < self.settled.1 {
            return None;
        }
        let silent = self.silent.iter().map(|(id, at)| (*id, now.saturating_sub(*at))).collect();
        let joining = self.joining.keys().copied().collect();
        let here = Place { address: self.address(), opening: 0, leaves: self.leaves };
        let view = View {
            own,
            here: &here,
            founders: &self.setup.founders,
            directory: &self.directory,
            members: &members,
            synced: &synced,
            joining: &joining,
            silent: &silent,
        };
        let next = view.next();
        if next.is_some() {
            self.change_at = now + CHANGE_MAX;
        }
        next
    }

    /// Whether somebody is a member, or is to be one.
    fn is_known(&self, id: NodeId) -> bool {
        let members = self.status.as_ref().map(|it| &it.members);
        members.is_none_or(|it| it.contains_key(&id) || it.is_empty())
            || self.joining.contains_key(&id)
            || self.own.is_some_and(|own| own.0 == id)
    }

    /// Who was removed is known for a while, so that it is told; then it is forgotten.
    fn forget(&mut self, now: Duration) {
        let strangers: Vec<NodeId> =
            self.directory.iter().map(|it| it.0).filter(|id| !self.is_known(*id)).collect();
        self.strangers.retain(|id, _| strangers.contains(id));
        for id in strangers {
            self.strangers.entry(id).or_insert(now);
        }
        let strangers = &self.strangers;
        let stays = |at: &Duration| now.saturating_sub(*at) < FAREWELL;
        self.directory.retain(|id| strangers.get(&id).is_none_or(stays));
    }
}

/// What a node waits for, in the words of who runs it.
fn waiting(status: &Status) -> Option<String> {
    match status.waiting.as_ref()? {
        Waiting::Admission => Some("waiting for the cluster's leader to add this instance".into()),
        other => Some(other.to_string()),
    }
}

/// The id of the member that founds the cluster at this place: all founders know it without a word.
pub(crate) fn founder_id(cluster: &str, place: &str) -> NodeId {
    let hash = ClusterId::named(&format!("{cluster} founded at {place}"));
    let number = hash.as_bytes().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    NodeId::new(number >> 2 | 1).expect("62 bits, and not 0")
}

/// Nothing is known yet: it takes part in a moment, or there is a reason why not.
const STARTS: &str = "the instance starts";
/// Who asks to be added does so more often.
const JOINING_FRESH: Duration = Duration::from_secs(5);
/// How long a member that was removed is still dialed.
const FAREWELL: Duration = Duration::from_secs(60);
/// How long a change may take, and when one that was refused is tried again.
const CHANGE_MAX: Duration = Duration::from_secs(15);
const CHANGE_PAUSE: Duration = Duration::from_secs(1);
/// How long a member hears no majority before it joins the cluster that has taken the place of its
/// own.
const ALONE_MAX: Duration = Duration::from_secs(10);
/// How long it waits after its node has lost its place; twice as long each time, so often.
const LOSS_PAUSE: Duration = Duration::from_millis(100);
const LOSSES_MAX: u32 = 10;

//! A controller among scripted peers, which answer its probes at once.

use super::*;
use crate::{
    base::release::Release,
    core::node::Role,
    member::{
        anchor::{AnchorCall, AnchorReply, AnchorRequest},
        introduction::Anchored,
        settings::AnchorSettings,
    },
};

/// The controller of member 1, and everything that it observes. Actions other than probes and calls
/// to the anchor are only returned.
pub(super) struct Harness {
    pub(super) controller: Controller,
    /// The status of the node, which every turn passes to the controller.
    pub(super) status: Status,
    /// The process that responds at each address.
    pub(super) peers: BTreeMap<&'static str, Introduction>,
    /// The members to which the transport has a connection.
    pub(super) connected: BTreeSet<NodeId>,
    /// The text in the anchor.
    pub(super) record: Option<String>,
    /// The address of a process that gives an empty answer, because it has not read its data
    /// directory yet.
    pub(super) starting: Option<&'static str>,
    pub(super) now: Duration,
}

impl Harness {
    /// Returns a healthy cluster with the founders `a:1`, `b:1` and `c:1`, which member 2 leads.
    /// The members have these addresses in the order of their ids, and the first `voters` vote.
    pub(super) fn new(addresses: &[&'static str], voters: usize) -> Self {
        let founders = ["a:1", "b:1", "c:1"].map(str::to_owned).into();
        Self::with_settings(Settings { founders, ..settings() }, addresses, voters)
    }

    /// Like [`new`](Self::new), for a cluster with an anchor and without founders.
    pub(super) fn anchored(addresses: &[&'static str], voters: usize) -> Self {
        Self::with_settings(anchored_settings(), addresses, voters)
    }

    /// Like `new`, with these settings.
    pub(super) fn with_settings(
        settings: Settings,
        addresses: &[&'static str],
        voters: usize,
    ) -> Self {
        let mut harness = Self {
            controller: Controller::new(settings.clone()),
            status: Status {
                leader: Some(id(2)),
                members: BTreeMap::new(),
                // The cluster runs the newest rules, so no upgrade is pending.
                release: Release::NEWEST_RULES,
                upgrade: None,
                ..status()
            },
            peers: BTreeMap::new(),
            connected: BTreeSet::new(),
            record: None,
            starting: None,
            now: at(0),
        };
        // The node has restarted with its store, whose boot counter is 1.
        harness.controller.node_started(id(1), 1, NodeStart::Resume, at(0));
        for (number, &address) in (1..).zip(addresses) {
            let is_voter = harness.status.members.len() < voters;
            harness.status.members.insert(id(number), MemberEntry::new(is_voter, None));
            let introduction = Introduction {
                location: Location::at(address),
                founders: settings.founders.clone(),
                is_serving: true,
                // With an anchor, an introduction has a further part about that anchor.
                anchored: settings.anchor.map(|_| Anchored::default()),
                ..member(number, OWN)
            };
            harness.peers.insert(address, introduction);
            // Member 1 is among the peers only so that it answers its own probes. The controller
            // learns its address from those, and needs no connection to it.
            if number != 1 {
                harness.controller.directory().set(id(number), Location::at(address));
                harness.connected.insert(id(number));
            }
        }
        harness
    }

    /// Makes member 1 the leader, with all others synced.
    pub(super) fn leading(mut self) -> Self {
        self.status.role = Role::Leader;
        self.status.leader = Some(id(1));
        self.status.term = 1;
        self.status.synced = self.connected.clone();
        self
    }

    pub(super) fn peer(&mut self, address: &str) -> &mut Introduction {
        self.peers.get_mut(address).expect("a peer runs there")
    }

    /// Stops the member at `address`.
    pub(super) fn kill(&mut self, address: &str) {
        let id = self.peers.remove(address).and_then(|peer| peer.id).expect("a member runs there");
        self.connected.remove(&id);
        self.status.synced.remove(&id);
    }

    /// Lets the peer at `address` probe this instance, and returns the response.
    pub(super) fn call_from(&mut self, address: &str) -> Introduction {
        call(&mut self.controller, &self.peers[address], self.now)
    }

    /// Takes one turn after 100 ms, answers its probes and its call to the anchor, and returns all
    /// its actions.
    pub(super) fn turn(&mut self) -> Vec<Action> {
        self.now += Duration::from_millis(100);
        let links = Links { connected: self.connected.clone(), ..Links::default() };
        let actions = self.controller.turn(Some(self.status.clone()), links, self.now);
        for (address, _) in probes(&actions) {
            match self.peers.get(address) {
                Some(peer) => hear(&mut self.controller, address, peer, self.now),
                None if self.starting == Some(address) => {
                    hear_bytes(&mut self.controller, address, Vec::new(), self.now);
                }
                None => miss(&mut self.controller, address, self.now),
            }
        }
        answer_anchor(&mut self.controller, &actions, &mut self.record, self.now);
        actions
    }

    /// Takes turns for this time, and returns all their actions.
    pub(super) fn run(&mut self, seconds: u32) -> Vec<Action> {
        (0..seconds * 10).flat_map(|_| self.turn()).collect()
    }

    /// Takes turns for at most this time, until the controller requests a membership change.
    pub(super) fn next_change(&mut self, seconds: u32) -> Option<ClusterChange> {
        (0..seconds * 10).flat_map(|_| self.turn()).find_map(|action| match action {
            Action::Change(change) => Some(change),
            _ => None,
        })
    }
}

/// Returns the settings of an instance with an anchor, whose address is `10.0.0.1:1`.
pub(super) fn anchored_settings() -> Settings {
    let anchor = Some(AnchorSettings {
        // The last instance waits for another one to take its tree before it stops.
        waits_for_successor: true,
        ip: IpAddr::from([10, 0, 0, 1]),
        machine: None,
        recover_after: None,
        outage: None,
    });
    Settings { founders: BTreeSet::new(), anchor, ..settings() }
}

/// Returns the address and the request of each probe among `actions`.
pub(super) fn probes(actions: &[Action]) -> BTreeMap<&str, Introduction> {
    let mut probes = BTreeMap::new();
    for action in actions {
        if let Action::Transport(TransportAction::Probe(address, request)) = action {
            probes.insert(address.as_str(), Introduction::decode(request).expect("it is valid"));
        }
    }
    probes
}

/// Answers the call to the anchor among `actions`, if there is one. A write is a compare-and-set on
/// `record`.
fn answer_anchor(
    controller: &mut Controller,
    actions: &[Action],
    record: &mut Option<String>,
    now: Duration,
) {
    for action in actions {
        let Action::Transport(TransportAction::CallAnchor(AnchorCall { number, request })) = action
        else {
            continue;
        };
        let reply = match request {
            AnchorRequest::Read => AnchorReply::Read(record.clone()),
            AnchorRequest::Replace { old, .. } if old != record => AnchorReply::Replaced(false),
            AnchorRequest::Replace { new, .. } => {
                *record = Some(new.clone());
                AnchorReply::Replaced(true)
            }
        };
        controller.anchor_replied(*number, reply, now);
    }
}

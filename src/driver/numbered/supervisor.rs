//! The life cycle of a numbered server, without I/O (docs/design/identity.md, "Servers that lose
//! their store").
//!
//! The supervisor's *owner*, which is `quorate serve` or a host, opens the store and reports it
//! with [`Supervisor::open`], runs the member, reports its status regularly, and reports its end.
//! The supervisor answers each report with the next step, so the owner decides nothing by itself.
//!
//! An empty founder needs no new id if the cluster that it reaches has never used its first id. It
//! joins under that id in two cases: the cluster is a restored one, or its bootstrap cannot have
//! included this founder's store, for example because the lists of founders differ.

use std::{collections::BTreeSet, fmt, time::Duration};

use super::{
    Addresses, Change, Connection, Deployment, Ensemble, Peers, Start, StartCause, StoreState,
    choose_start, dialer::Dialer, ensemble::of_server, policy::next_change, replacement,
};
use crate::{
    base::id::NodeId,
    core::node::{Ended, Status, Waiting},
};

/// The decisions of one process of `quorate serve`, or of a self-healing host.
#[derive(Debug)]
pub struct Supervisor {
    ensemble: Ensemble,
    addressing: Addressing,
    /// The reason for the next start of a member.
    cause: StartCause,
    /// The end of the last member, which is reported if the server turns out to have to stop.
    rejection: Option<Ended>,
    /// Whether the server has ever been removed, and so knows that a cluster exists.
    was_removed: bool,
}

/// The way in which the transport names the peers.
#[derive(Debug)]
enum Addressing {
    /// By server number. The application gives the transport their addresses.
    ByNumber,
    /// By member id. The supervisor tells the transport which ids to dial.
    ByMemberId {
        /// `None` until a member with a transport has started.
        dialer: Option<Dialer>,
        /// The addresses that earlier members of this process have found in the replicated state.
        /// The configuration may lack some of them.
        recorded: Addresses,
    },
}

/// The facts about a store that matter for the start of its member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreFacts {
    /// Its contents.
    pub state: StoreState,
    /// The member id that it belongs to.
    pub id: NodeId,
    /// Whether an earlier store of the server was set aside after its removal.
    pub was_removed: bool,
    /// Whether the server has other data, such as ZooKeeper's, which its clients would no longer
    /// see if it founded an empty cluster.
    pub hides_data: bool,
}

/// The member that a server runs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opening {
    /// The step to take with the existing store first.
    pub store: StoreAction,
    /// The id of the member.
    pub id: NodeId,
    /// The kind of its configuration.
    pub role: Role,
}

/// A step with the existing store of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreAction {
    /// Use the store.
    Keep,
    /// Start without the store's contents, which include no data of a cluster.
    Discard,
    /// Move the store out of the way, and start with a new one.
    SetAside,
}

/// The kind of a member's configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The member may bootstrap a cluster, or has done so.
    Founder,
    /// The member joins a cluster, or has done so.
    Joiner,
}

/// A step that the owner of a running member must take.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Dial this member id at this address.
    Dial(NodeId, String),
    /// Stop dialing this member id.
    Disconnect(NodeId),
    /// Request this change, unless one is in flight. The supervisor repeats this action for as long
    /// as the change is needed.
    Change(Change),
    /// Stop the member, and open the store again.
    Reopen(JoinReason),
}

/// The reason why an empty founder becomes a member that joins. It displays as a log message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinReason {
    /// The cluster of the given member has started from a backup or an import.
    Restored(NodeId),
    /// The other servers have a cluster that this one has not founded.
    ExistingCluster,
}

/// The reason why a server stops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stop {
    /// Its member has ended, and only an operator may give up its data.
    Ended(Ended),
    /// Its store waits to join a cluster, but the server does not listen for other servers.
    Unreachable,
}

impl Supervisor {
    /// Creates the supervisor of a server whose transport names member ids, and follows
    /// [`Action::Dial`].
    pub fn by_member_id(ensemble: Ensemble) -> Self {
        Self::new(ensemble, Addressing::ByMemberId { dialer: None, recorded: Addresses::new() })
    }

    /// Creates the supervisor of a server whose transport names server numbers.
    pub(crate) fn by_number(server: NodeId, joins: bool) -> Self {
        // The application's transport has the addresses, and the node's configuration the voters,
        // so only the number and whether the server joins are of interest here.
        let ensemble = Ensemble {
            server,
            has_peer_address: true,
            addresses: Addresses::new(),
            voters: BTreeSet::new(),
            observers: BTreeSet::new(),
            join: if joins { Some(BTreeSet::new()) } else { None },
            rejoins_after_removal: false,
        };
        Self::new(ensemble, Addressing::ByNumber)
    }

    fn new(ensemble: Ensemble, addressing: Addressing) -> Self {
        Self {
            ensemble,
            addressing,
            cause: StartCause::Process,
            rejection: None,
            was_removed: false,
        }
    }

    /// Chooses the member to run on a store. `random` selects its id, if it needs a new one.
    ///
    /// # Errors
    ///
    /// Returns the reason why the server must stop instead.
    pub fn open(&mut self, store: StoreFacts, random: u64) -> Result<Opening, Stop> {
        let server = self.ensemble.server;
        self.was_removed |= store.was_removed;
        let deployment = Deployment {
            has_peer_address: self.ensemble.has_peer_address,
            joins: self.ensemble.join.is_some()
                || self.ensemble.is_observer(server)
                || store.hides_data
                || self.was_removed,
        };

        // This is a new random member id for the same server, which is used only if the store is
        // given up to join a cluster. A new founder's member id is the number of its server.
        let new_id = replacement(server, random);
        let (action, id, role) = match choose_start(store.state, self.cause, deployment) {
            Start::Found => (StoreAction::Keep, store.id, Role::Founder),
            Start::Join => (StoreAction::Keep, store.id, Role::Joiner),
            Start::DiscardAndFound => (StoreAction::Discard, server, Role::Founder),
            Start::DiscardAndJoin => (StoreAction::Discard, new_id, Role::Joiner),
            Start::SetAsideAndJoin => (StoreAction::SetAside, new_id, Role::Joiner),
            Start::KeepRejectedData => {
                return Err(Stop::Ended(self.rejection.take().expect("it is the cause")));
            }
            Start::KeepWaitingStore => return Err(Stop::Unreachable),
        };
        self.was_removed |= action == StoreAction::SetAside;
        Ok(Opening { store: action, id, role })
    }

    /// Returns the first dials of the member `id`, whose transport has just been created.
    pub fn member_started(&mut self, id: NodeId) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Addressing::ByMemberId { dialer, recorded } = &mut self.addressing {
            // The configuration takes precedence over the addresses that were recorded earlier.
            // `of_server` finds an entry of the same server, under any of its member ids.
            let mut given = self.ensemble.addresses.clone();
            for (&other, address) in recorded.iter() {
                if of_server(&given, other).is_none() {
                    given.insert(other, address.clone());
                }
            }
            *dialer = Some(Dialer::new(id, given, &mut actions));
        }
        actions
    }

    /// Returns the steps that follow from the member's status, the connections of its transport,
    /// and the addresses in the replicated state.
    pub fn observe(
        &mut self,
        status: &Status,
        connections: &[Connection],
        addresses: &Addresses,
        now: Duration,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        // A host that names servers by number calls `decide` instead.
        let Addressing::ByMemberId { dialer: Some(dialer), recorded } = &mut self.addressing else {
            return actions;
        };

        // A member that has no state yet reports no addresses. That must not erase those that the
        // previous member of this process knew.
        if !addresses.is_empty() {
            recorded.clone_from(addresses);
        }
        dialer.update(status, connections, addresses, now, &mut actions);

        let mut peers = Peers { recorded: addresses.keys().copied().collect(), ..Peers::default() };
        peers.observers.clone_from(&self.ensemble.observers);
        for connection in connections {
            if connection.is_established {
                peers.connected.insert(connection.peer);
            }
            // The process at the peer's address has answered with another member id.
            if let Some(id) = connection.answered_by {
                peers.answered_by.insert(connection.peer, id);
            }
        }
        actions.extend(self.decide(status, &peers));
        actions
    }

    /// Returns the step that follows from the member's status and the answers of its peers.
    pub(crate) fn decide(&mut self, status: &Status, peers: &Peers) -> Option<Action> {
        // An empty founder can never bootstrap if a peer has restored a cluster, or if its peers
        // have founded one without it (`is_late_founder`). It must join that cluster.
        let reason = if let Some(Waiting::RestoredPeer(id)) = status.waiting {
            JoinReason::Restored(id)
        } else if status.is_late_founder {
            JoinReason::ExistingCluster
        } else {
            return next_change(status, peers).map(Action::Change);
        };
        self.cause = StartCause::ExistingCluster;
        Some(Action::Reopen(reason))
    }

    /// Records the end of the member. The owner then opens the store again.
    ///
    /// # Errors
    ///
    /// Returns the reason why the server must stop instead.
    pub fn member_ended(&mut self, ended: Ended) -> Result<(), Stop> {
        let Some(cause) = self.cause_after(&ended) else { return Err(Stop::Ended(ended)) };
        self.cause = cause;
        self.rejection = Some(ended);
        Ok(())
    }

    /// Returns whether the server starts another member after one that has `ended`. `has_state` is
    /// whether the store of that member has data.
    pub(crate) fn continues_after(&self, ended: &Ended, has_state: bool) -> bool {
        match self.cause_after(ended) {
            None => false,
            // Only an operator may give up data that the cluster has rejected.
            Some(StartCause::Rejected) => !has_state,
            Some(_) => true,
        }
    }

    /// Returns the configuration of the server.
    pub fn ensemble(&self) -> &Ensemble {
        &self.ensemble
    }

    /// Returns the reason to start again after `ended`, or `None` if the server must stop.
    fn cause_after(&self, ended: &Ended) -> Option<StartCause> {
        // ZooKeeper's servers keep running after their removal, and operators add them again.
        if matches!(ended, Ended::Removed { .. }) && self.ensemble.rejoins_after_removal {
            return Some(StartCause::Removed);
        }
        // `rejects_id` says that the cluster has known the member's id with another store, or has
        // removed it. A new id then helps only if there are other servers to join. An earlier
        // removal proves that there are. With `ByNumber`, only the application's transport knows
        // the other servers, so they are assumed to exist.
        let has_peers = matches!(self.addressing, Addressing::ByNumber)
            || self.ensemble.has_other_servers()
            || self.was_removed;
        if ended.rejects_id() && has_peers { Some(StartCause::Rejected) } else { None }
    }
}

impl fmt::Display for JoinReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restored(id) => {
                write!(f, "member {id} has restored or imported the cluster's data: joining it")
            }
            Self::ExistingCluster => {
                f.write_str("the other servers have a cluster already: joining it")
            }
        }
    }
}

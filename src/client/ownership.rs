//! The state of a contender at the head of its queue.

use std::sync::Arc;

use crate::{
    client::{
        Client, Completion, Error, LeaseState, Session, States, Written,
        call::Timeout,
        notify::Subscription,
        state::{
            place::{PlaceCell, PlacePhase},
            session::SessionCell,
        },
        states::Observable,
    },
    id::Zxid,
    op::{Check, Guard, OpError, Outcome, Txn},
    path::Path,
    recipes::State,
    request::RequestError,
};

/// The state of an acquired lock or leadership. It keeps neither that nor its session alive.
#[derive(Clone, Debug)]
pub(crate) struct Ownership {
    place: Arc<PlaceCell>,
    session: Arc<SessionCell>,
    client: Client,
    path: Path,
    token: Zxid,
}

impl Ownership {
    pub(super) fn new(place: Arc<PlaceCell>, session: &Session, path: Path, token: Zxid) -> Self {
        let (session, client) = (Arc::clone(session.cell()), session.client().clone());
        Self { place, session, client, path, token }
    }

    pub(crate) fn token(&self) -> Zxid {
        self.token
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn session(&self) -> &Arc<SessionCell> {
        &self.session
    }

    /// Returns the path of the holder's own znode.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn state(&self) -> State {
        let token = self.token;
        if self.session.is_lost() {
            return State::Lost;
        }
        match self.place.phase() {
            PlacePhase::Held => {}
            PlacePhase::Left => return State::Idle,
            _ => return State::Lost,
        }
        match self.session.state(&self.client) {
            LeaseState::Held { until } => State::Held { token, until },
            LeaseState::Suspended => State::Suspended { token },
            LeaseState::Lost => State::Lost,
        }
    }

    /// Returns the state as a [`LeaseState`].
    pub(crate) fn lease_state(&self) -> LeaseState {
        match self.state() {
            State::Held { until, .. } => LeaseState::Held { until },
            State::Suspended { .. } => LeaseState::Suspended,
            _ => LeaseState::Lost,
        }
    }

    pub(crate) fn states(&self) -> States {
        States::new(&self.client, self.clone())
    }

    pub(crate) fn fence(&self) -> Guard {
        Guard { path: self.path.clone(), check: Check::Czxid(self.token) }
    }

    pub(crate) fn txn(&self, txn: Txn) -> Completion<Written> {
        let (txn, is_first) = txn.fenced(self.fence());
        let done = self.client.txn_of(&self.session, txn, Timeout::Request);
        match is_first {
            true => self.client.run(async move { without_fence(done.await) }),
            false => done,
        }
    }
}

impl Observable for Ownership {
    fn state(&self, _: &Client) -> LeaseState {
        self.lease_state()
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        subscription.add(&self.place.changed);
        self.session.subscribe(client, subscription);
    }
}

/// Removes the fence from the result of a transaction that has it as its first operation.
pub(crate) fn without_fence(done: Result<Written, Error>) -> Result<Written, Error> {
    match done {
        Ok(Written { zxid, outcome: Outcome::Txn { held, results } }) => {
            let results = results.into_iter().skip(1).collect();
            Ok(Written { zxid, outcome: Outcome::Txn { held, results } })
        }
        Err(Error::Request(RequestError::Op(OpError::InTxn { index, cause }))) => {
            let error = match index.checked_sub(1) {
                Some(index) => OpError::InTxn { index, cause },
                None => *cause,
            };
            Err(Error::Request(RequestError::Op(error)))
        }
        done => done,
    }
}

//! Contenders without a service around them, for the tests of the host's side of a lock.
#![allow(dead_code, reason = "the unit tests and the simulations each use a part")]

use bytes::Bytes;

use super::{Acquire, Position};
use crate::{
    base::{
        id::Zxid,
        op::{Guard, Txn},
        path::Path,
    },
    client::{Completion, Error, LeaseState, Session, States, Written, call::Start},
    core::recipes::{Layout, State, layout::ContenderRole},
};

impl Session {
    pub(crate) fn lock(&self, path: &Path) -> Acquire {
        self.lock_with(Layout::Curator, path, Bytes::new())
    }

    pub(crate) fn lock_with(&self, layout: Layout, path: &Path, data: impl Into<Bytes>) -> Acquire {
        let role = ContenderRole::Lock;
        self.contend(Start::Join { layout, role, path: path.clone(), data: data.into() })
    }

    pub(crate) fn campaign(&self, path: &Path, data: impl Into<Bytes>) -> Acquire {
        let (layout, role) = (Layout::Curator, ContenderRole::Candidate);
        self.contend(Start::Join { layout, role, path: path.clone(), data: data.into() })
    }
}

impl Acquire {
    pub(crate) fn wait(mut self) -> Result<Position, Error> {
        // `Completion::wait` consumes the completion, and `finish` still needs `self`.
        let granted = std::mem::replace(&mut self.granted, Completion::ready(Err(Error::Taken)));
        self.finish(granted.wait())
    }

    pub(crate) fn try_take(&mut self) -> Option<Result<Position, Error>> {
        self.granted.try_take().map(|granted| self.finish(granted))
    }
}

impl Position {
    pub(crate) fn state(&self) -> State {
        let token = self.token();
        match self.ownership.lease_state() {
            LeaseState::Held { until } => State::Held { token, until },
            LeaseState::Suspended => State::Suspended { token },
            LeaseState::Lost => State::Lost,
        }
    }

    pub(crate) fn states(&self) -> States {
        self.ownership.states()
    }

    pub(crate) fn token(&self) -> Zxid {
        self.ownership.token()
    }

    pub(crate) fn fence(&self) -> Guard {
        self.ownership.fence()
    }

    pub(crate) fn txn(&self, txn: Txn) -> Completion<Written> {
        self.session.txn(txn.guard(self.fence()))
    }
}

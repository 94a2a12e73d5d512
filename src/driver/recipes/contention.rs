//! Connects a contender to the handles that wait for its lock or hold it.

use std::sync::Arc;

use super::RecipeStatus;
use crate::{
    client::{
        Error, LeaseState, Session,
        completion::Promise,
        recipe::{Held, QueuePlace},
        state::place::{PlaceCell, PlacePhase},
    },
    recipes::contender::{Contender, Phase},
};

#[derive(Debug)]
pub(super) struct Contention {
    pub(super) contender: Contender,
    /// Keeps the session open until the place is given up.
    pub(super) session: Session,
    pub(super) cell: Arc<PlaceCell>,
    /// The call that waits to become the holder.
    pub(super) grant: Option<Promise<Held>>,
    pub(super) released: Vec<Promise<()>>,
    /// Whether the contender counts as a user of its path's shared queue.
    pub(super) shares_queue: bool,
    /// Whether the next position must come from a listing instead of the shared queue.
    pub(super) lists_next: bool,
}

impl Contention {
    /// Publishes the contender's phase, and completes the calls that wait for it.
    pub(super) fn settle(&mut self) -> RecipeStatus {
        let phase = match self.contender.phase() {
            Phase::Held => PlacePhase::Held,
            Phase::Lost => PlacePhase::Lost,
            Phase::Failed(error) => PlacePhase::Failed(error.clone()),
            _ if !self.contender.contends() => PlacePhase::Left,
            _ => PlacePhase::Waiting(self.contender.ahead()),
        };
        self.cell.set(phase.clone());
        match (&phase, self.contender.held()) {
            (PlacePhase::Held, Some(_)) if self.grant.is_none() => RecipeStatus::Running,
            // A guard must report `Held` when it is handed out.
            (PlacePhase::Held, Some(_))
                if !matches!(self.session.state(), LeaseState::Held { .. }) =>
            {
                RecipeStatus::Suspended
            }
            (PlacePhase::Held, Some(own)) => {
                let place = QueuePlace::new(Arc::clone(&self.cell), self.session.clone());
                let held = Held::new(place, own.path.clone(), own.token);
                if let Some(grant) = self.grant.take() {
                    grant.fill(Ok(held));
                }
                RecipeStatus::Running
            }
            (PlacePhase::Lost | PlacePhase::Failed(_), _) => {
                if let Some(grant) = self.grant.take() {
                    grant.fill(Err(phase.error()));
                }
                let released = if phase == PlacePhase::Lost { Ok(()) } else { Err(phase.error()) };
                self.released.drain(..).for_each(|promise| promise.fill(released.clone()));
                if self.contender.has_znode() { RecipeStatus::Orphaned } else { RecipeStatus::Over }
            }
            _ if *self.contender.phase() == Phase::Idle => {
                for promise in self.released.drain(..) {
                    promise.fill(Ok(()));
                }
                RecipeStatus::Over
            }
            _ => RecipeStatus::Running,
        }
    }

    /// Returns whether a guard has been handed out, and has not been released.
    pub(super) fn is_granted(&self) -> bool {
        self.grant.is_none() && self.contender.contends()
    }

    /// Completes the pending acquire and releases, because the place is lost.
    pub(super) fn end(self, lost: &Error, released: Result<(), Error>) -> Contender {
        self.cell.set(PlacePhase::Lost);
        if let Some(grant) = self.grant {
            grant.fill(Err(lost.clone()));
        }
        for promise in self.released {
            promise.fill(released.clone());
        }
        self.contender
    }
}

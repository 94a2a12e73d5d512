//! The states of an instance, and all transitions between them (docs/design/instances.md,
//! "Lifecycle").

use std::{mem, time::Duration};

use super::{
    copy_check::CopyCheck,
    repair::Repair,
    rescue::{Rescue, RescueError},
    rescue_request::Requester,
};
use crate::base::id::Lineage;

/// The state of an instance.
#[derive(Debug)]
pub(super) enum Lifecycle {
    /// The data directory has not been read yet.
    Starting,
    /// The store has a member's data, and may be a copy of the store of a member that still runs.
    Verifying(CopyCheck),
    /// The instance has no data, and looks for its cluster from this time on.
    Discovering(Duration),
    /// The node is bootstrapping a cluster with the other founders.
    Bootstrapping,
    /// The node waits to be added to the cluster with this lineage, which is `None` until a member
    /// has named it.
    Joining(Option<Lineage>),
    /// The node is a member.
    Active,
    /// The node is a member, and a rescue is being checked.
    Rescuing(Rescue),
    /// The node is stopping, so that a new cluster can start from its data.
    Replacing(Rescue),
    /// The node is stopping, so that its store can be set aside and the instance can join another
    /// cluster.
    Retiring,
    /// The store is unusable. The instance replaces it once the cluster has confirmed a quorum
    /// without it.
    Damaged(Repair),
    /// The instance has stopped. This state is final.
    Stopped {
        reason: String,
        /// Whether the cluster no longer counts the instance as a member.
        has_left: bool,
    },
}

/// An occurrence that can change the state of an instance.
#[derive(Debug)]
pub(super) enum LifecycleEvent {
    /// The directory has no store, or its store was set aside. Discovery begins at this time.
    StoreAbsent(Duration),
    /// The store has a member's data. That member's recorded addresses must be probed first,
    /// because the store is a copy if the member answers there.
    StoreFound(CopyCheck),
    /// A node has started in order to bootstrap a cluster.
    BootstrapStarted,
    /// A node has started in order to join the cluster with this lineage.
    JoinStarted(Option<Lineage>),
    /// The cluster that the node joins has named its lineage.
    ClusterFound(Option<Lineage>),
    /// The node has the data of a member.
    Admitted,
    /// The cluster that the node has or joins has been replaced, or another cluster exists beside
    /// its bootstrap.
    Superseded,
    RescueRequested(Rescue),
    RescueRefused(RescueError),
    /// This requester no longer wants its rescue, which ends unless another one does.
    RescueWithdrawn(Requester),
    /// All checks of the rescue have passed. The leases of the old cluster have expired, so none of
    /// its clients can still believe that it holds a lock.
    RescueApproved,
    /// The first node of the rescued cluster is running.
    RescueCompleted,
    DamageFound(Repair),
    Stopped {
        reason: String,
        has_left: bool,
    },
}

impl Lifecycle {
    /// Moves to the next state. An event that does not apply to the current state is ignored.
    pub(super) fn apply(&mut self, event: LifecycleEvent) {
        // The old state is moved out, so that its contents can pass to the new one. `Starting` only
        // fills the gap.
        *self = match (mem::replace(self, Self::Starting), event) {
            (Self::Starting | Self::Discovering(_), LifecycleEvent::BootstrapStarted) => {
                Self::Bootstrapping
            }
            (Self::Starting, LifecycleEvent::StoreFound(check)) => Self::Verifying(check),
            // A rescue that was requested during the check has waited for its end.
            (Self::Verifying(check), LifecycleEvent::Admitted) => match check.rescue {
                Some(rescue) => Self::Rescuing(rescue),
                None => Self::Active,
            },
            (Self::Discovering(_), LifecycleEvent::JoinStarted(lineage))
            | (Self::Joining(_), LifecycleEvent::ClusterFound(lineage)) => Self::Joining(lineage),
            (Self::Starting | Self::Bootstrapping | Self::Joining(_), LifecycleEvent::Admitted)
            // A rescue that a crash has interrupted is completed right at the start.
            | (Self::Starting, LifecycleEvent::RescueCompleted) => Self::Active,
            (Self::Bootstrapping | Self::Joining(_) | Self::Active, LifecycleEvent::Superseded) => {
                Self::Retiring
            }

            (Self::Active, LifecycleEvent::RescueRequested(rescue)) => Self::Rescuing(rescue),
            (mut state, LifecycleEvent::RescueRequested(rescue)) => {
                state.queue_or_refuse_rescue(rescue);
                state
            }
            (Self::Rescuing(rescue), LifecycleEvent::RescueRefused(error)) => {
                rescue.request.finish(&Err(error));
                Self::Active
            }
            (Self::Rescuing(mut rescue), LifecycleEvent::RescueWithdrawn(requester)) => {
                let is_wanted = rescue.request.withdraw(&requester);
                if is_wanted { Self::Rescuing(rescue) } else { Self::Active }
            }
            (Self::Verifying(mut check), LifecycleEvent::RescueWithdrawn(requester)) => {
                check.rescue.take_if(|rescue| !rescue.request.withdraw(&requester));
                Self::Verifying(check)
            }
            (Self::Rescuing(rescue), LifecycleEvent::RescueApproved) => Self::Replacing(rescue),
            (Self::Replacing(rescue), LifecycleEvent::RescueCompleted) => {
                rescue.request.finish(&Ok(()));
                Self::Active
            }

            // The remaining events apply in every state but the final one.
            (stopped @ Self::Stopped { .. }, _) => stopped,
            (state, LifecycleEvent::StoreAbsent(since)) => {
                state.abort_rescue(RescueError::NoState);
                Self::Discovering(since)
            }
            (state, LifecycleEvent::DamageFound(repair)) => {
                state.abort_rescue(RescueError::NoState);
                Self::Damaged(repair)
            }
            (state, LifecycleEvent::Stopped { reason, has_left }) => {
                state.abort_rescue(RescueError::Ended { why: reason.clone() });
                Self::Stopped { reason, has_left }
            }
            (state, _) => state,
        };
    }

    /// Returns whether the instance has the data of a member.
    pub(super) fn is_member(&self) -> bool {
        matches!(self, Self::Active | Self::Rescuing(_) | Self::Replacing(_))
    }

    /// Handles the request for a rescue in a state in which none can begin.
    fn queue_or_refuse_rescue(&mut self, new: Rescue) {
        match self {
            Self::Rescuing(current)
            | Self::Replacing(current)
            | Self::Verifying(CopyCheck { rescue: Some(current), .. }) => {
                current.request.merge(new.request);
            }
            Self::Verifying(check) => check.rescue = Some(new),
            Self::Stopped { reason, .. } => {
                new.request.finish(&Err(RescueError::Ended { why: reason.clone() }));
            }
            _ => new.request.finish(&Err(RescueError::NoState)),
        }
    }

    /// Sends `error` to the requesters of this state's rescue, if it has one.
    fn abort_rescue(self, error: RescueError) {
        if let Self::Rescuing(rescue)
        | Self::Replacing(rescue)
        | Self::Verifying(CopyCheck { rescue: Some(rescue), .. }) = self
        {
            rescue.request.finish(&Err(error));
        }
    }
}

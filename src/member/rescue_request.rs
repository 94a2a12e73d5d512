//! A request for a rescue, and the callers that wait for its outcome.
//!
//! Both kinds of rescue use it. The arguments are the lost members in a cluster with founders
//! (`rescue.rs`), and whether an empty tree is allowed in one with an anchor (`anchor/rescue.rs`).

use crossbeam_channel::Sender;

use super::rescue::RescueError;

/// The channel on which a requester receives the outcome of a rescue.
pub(crate) type Requester = Sender<Result<(), RescueError>>;

/// The arguments of a rescue, and all callers that have requested it with those arguments.
#[derive(Debug)]
pub(super) struct RescueRequest<T> {
    pub(super) arguments: T,
    requesters: Vec<Requester>,
}

impl<T: PartialEq> RescueRequest<T> {
    pub(super) fn new(arguments: T, requester: Requester) -> Self {
        Self { arguments, requesters: vec![requester] }
    }

    /// Handles a request that arrives while this one is in progress.
    ///
    /// A request with the same arguments gets the outcome of this one. A request with other
    /// arguments, or one that exceeds [`REQUESTERS_MAX`], is refused at once.
    pub(super) fn merge(&mut self, other: Self) {
        if other.arguments == self.arguments && self.requesters.len() < REQUESTERS_MAX {
            self.requesters.extend(other.requesters);
        } else {
            other.finish(&Err(RescueError::InProgress));
        }
    }

    /// Forgets a requester, which gets no outcome. Returns whether the request is still wanted.
    pub(super) fn withdraw(&mut self, requester: &Requester) -> bool {
        self.requesters.retain(|other| !other.same_channel(requester));
        !self.requesters.is_empty()
    }

    /// Sends the outcome to all requesters.
    pub(super) fn finish(self, outcome: &Result<(), RescueError>) {
        for requester in self.requesters {
            // The requester may have stopped waiting.
            let _ = requester.try_send(outcome.clone());
        }
    }
}

/// The number of callers that can wait for one rescue. It only bounds the memory of their list.
const REQUESTERS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_requests_share_an_outcome_and_others_are_refused_at_once() {
        let request = |arguments| {
            let (requester, outcome) = crossbeam_channel::bounded(1);
            (RescueRequest::new(arguments, requester), outcome)
        };
        let (mut running, first) = request("a");
        let mut outcomes = vec![first];

        let (different, refused) = request("b");
        running.merge(different);
        assert_eq!(refused.try_recv(), Ok(Err(RescueError::InProgress)));

        for _ in 1..REQUESTERS_MAX {
            let (equal, outcome) = request("a");
            running.merge(equal);
            outcomes.push(outcome);
        }
        let (surplus, refused) = request("a");
        running.merge(surplus);
        assert_eq!(refused.try_recv(), Ok(Err(RescueError::InProgress)));

        running.finish(&Ok(()));
        for outcome in outcomes {
            assert_eq!(outcome.try_recv(), Ok(Ok(())));
        }
    }
}

//! The calls that wait until a server can vote.
//!
//! A removed server takes a random id, which no member knows. `add_voter` therefore adds a learner
//! under the lowest unused id of that server. The leader replaces this placeholder with the real
//! id, which the call then promotes.

use std::{num::NonZeroU64, time::Duration};

use super::{Client, Completion, Error};
use crate::{
    base::id::NodeId,
    core::{
        node::Status,
        request::{Consistency, MembershipError, ReadOp, RequestError},
    },
};

impl Client {
    /// Makes the server with this number a voter, whether it is new, was removed, is a learner or
    /// votes already. It is safe to repeat the call, also on several members at once.
    ///
    /// Call it on a member of the cluster. A server that is no member must run with an empty store,
    /// and with [`Config::joining`](crate::Config::joining) unless it was a founder. The transports
    /// of all members must be able to reach it, and it must catch up within `timeout`. The call
    /// also waits for an election, and for other changes of the membership. Dropping the result
    /// stops it after the present step.
    ///
    /// The call succeeds only once the server has acknowledged a later log entry as a voter, with
    /// the store that it has now. It therefore waits for a voter that is down, or that has just
    /// lost its storage and is being replaced.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, server: quorate::NodeId)
    /// # -> Result<(), quorate::Error> {
    /// client.add_voter(server, std::time::Duration::from_secs(30)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// After the timeout, fails with the last refusal, such as [`MembershipError::NotCaughtUp`].
    /// The server may then be a learner, and a further call goes on from there. Without a quorum,
    /// the call takes at least the request timeout.
    ///
    /// A removed server can return only in a cluster with
    /// [self-healing](crate::driver::HostBuilder::self_healing). Otherwise the call fails with
    /// [`MembershipError::IdReused`]. A `Member` refuses the call as it does
    /// [`promote`](Self::promote).
    ///
    /// # Keeping addresses in the tree
    ///
    /// A `Host` does not distribute addresses, but the tree can, as in `examples/own_transport`.
    /// Store the address of each server, also of the founders, at a path such as `/servers/4`
    /// before you add it. Let your transport look an address up whenever it dials, with
    /// `Client::get` and `Consistency::Local`. Do not use `Service::get` or a follower there,
    /// because they wait for the quorum that needs the address.
    ///
    /// A local read can lack the last writes before a restart, and a server that joins has no tree
    /// yet. So also let each connection start with the address of its caller.
    #[doc(alias("member_add", "admit", "join"))]
    pub fn add_voter(&self, server: NodeId, timeout: Duration) -> Completion<()> {
        let client = self.clone();
        self.run_cancellable_write(async move {
            let deadline = client.now().saturating_add(timeout);
            loop {
                match client.try_to_add_voter(server).await {
                    Err(error) if may_pass(&error) && client.now() < deadline => {
                        client.sleep(PROMOTION_INTERVAL).await;
                    }
                    result => return result,
                }
            }
        })
    }

    /// Promotes a learner to voter as soon as it has caught up, which must be within `timeout`.
    ///
    /// The call also waits for an election or another change of the membership to finish. Dropping
    /// the result stops the waiting, but not a promotion that has been submitted.
    ///
    /// After the timeout, the call fails with the last refusal of [`promote`](Self::promote). An
    /// attempt that is in progress at the timeout is still awaited, which takes the request timeout
    /// if there is no leader.
    pub fn promote_when_ready(&self, id: NodeId, timeout: Duration) -> Completion<()> {
        let client = self.clone();
        self.run_cancellable_write(async move {
            let deadline = client.now().saturating_add(timeout);
            loop {
                match client.promote(id).await {
                    Err(error) if is_early_promotion(&error) && client.now() < deadline => {
                        client.sleep(PROMOTION_INTERVAL).await;
                    }
                    result => return result,
                }
            }
        })
    }

    /// Takes the steps of [`add_voter`](Self::add_voter) that need no waiting.
    async fn try_to_add_voter(&self, server: NodeId) -> Result<(), Error> {
        // The status of a member that lags could list a voter that has been removed.
        self.read(ReadOp::Barrier, Consistency::Linearizable).await?;
        let status = self.status().await?;
        let ids = status.members.keys().copied();
        let ids = ids.filter(|&id| id == server || status.server_number(id) == server);
        let (voters, mut learners): (Vec<_>, Vec<_>) = ids.partition(|id| status.members[id].voter);
        if let Some(&voter) = voters.first() {
            // With another id beside it, the voter has lost its store, and the leader replaces it.
            let is_replaced = voters.len() + learners.len() > 1;
            let under_way = RequestError::Membership(MembershipError::UnderWay);
            return if is_replaced {
                Err(under_way.into())
            } else {
                self.confirm_vote(voter).await
            };
        }
        if learners.is_empty() {
            learners.push(self.add_server(server, &status).await?);
        }

        // While the server's id replaces an earlier one, both are learners, and only the one that
        // the server has can catch up.
        let mut result = Ok(());
        for learner in learners {
            result = self.promote(learner).await;
            if result.is_ok() {
                return self.confirm_vote(learner).await;
            }
        }
        result
    }

    /// Succeeds if `voter` still has its store. The leader refuses to promote a voter, but calls it
    /// a member only after it has acknowledged a new entry.
    async fn confirm_vote(&self, voter: NodeId) -> Result<(), Error> {
        match self.promote(voter).await {
            Err(error) if refusal(&error) == Some(&MembershipError::AlreadyMember(voter)) => Ok(()),
            result => result,
        }
    }

    /// Adds a learner for a server that has no member, and returns its id.
    ///
    /// If the server's number was removed, the server takes a random id, which no member knows yet.
    /// Any unused id of that server serves as a placeholder: the leader contacts it, finds that the
    /// server has another id, and replaces it as after the loss of a store.
    async fn add_server(&self, server: NodeId, status: &Status) -> Result<NodeId, Error> {
        let mut id = status.member_id(server).unwrap_or(server);
        // A cluster that refuses every promotion must not be left with a learner.
        if let Err(error @ Error::Submit(_)) = self.promote(id).await {
            return Err(error);
        }
        // Calls on several members try the same ids, so they add only one.
        let mut placeholders = placeholders(server, status.id_modulus);
        loop {
            let Err(error) = self.add_learner(id).await else { return Ok(id) };
            if !matches!(refusal(&error), Some(MembershipError::IdReused(_))) {
                return Err(error);
            }
            id = placeholders.next().ok_or(error)?;
        }
    }
}

/// Returns the ids other than the first that `server` may have. There are none without healing.
fn placeholders(server: NodeId, modulus: Option<NonZeroU64>) -> impl Iterator<Item = NodeId> {
    (2..PLACEHOLDERS_END).map_while(move |factor| {
        let modulus = modulus?.get();
        NodeId::new(modulus.checked_mul(factor)?.checked_add(server.as_u64() % modulus)?)
    })
}

/// Returns whether a refusal of a promotion ends by itself: with an election, the return of a
/// voter, the learner's progress, or the end of another change.
fn is_early_promotion(error: &Error) -> bool {
    matches!(
        error,
        Error::Request(
            RequestError::NoLeader
                | RequestError::NoMajorityLeft { .. }
                | RequestError::Membership(
                    MembershipError::NotCaughtUp { .. } | MembershipError::UnderWay
                )
        )
    )
}

/// Returns whether another attempt of [`Client::add_voter`] may succeed.
fn may_pass(error: &Error) -> bool {
    // The leader or another call has changed the membership since the status was taken.
    let is_outdated = matches!(
        refusal(error),
        Some(
            MembershipError::AlreadyMember(_)
                | MembershipError::NotAMember(_)
                | MembershipError::NotALearner(_)
        )
    );
    is_outdated || is_early_promotion(error) || error.is_transient()
}

fn refusal(error: &Error) -> Option<&MembershipError> {
    match error {
        Error::Request(RequestError::Membership(refusal)) => Some(refusal),
        _ => None,
    }
}

/// The time between two attempts to promote a learner.
const PROMOTION_INTERVAL: Duration = Duration::from_millis(100);
/// The end of the multiples of the modulus in placeholders. It keeps them below the ids that mark
/// observers, and below 2^53, so that JSON parsers do not round them.
const PLACEHOLDERS_END: u64 = 9_000;

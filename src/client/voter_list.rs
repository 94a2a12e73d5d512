//! The call that changes the voters of a cluster with founders (docs/design/instances.md, "The list
//! of voters").

use std::{collections::BTreeSet, time::Duration};

use super::{Client, Completion, Error};
use crate::{
    base::{
        collections::CollectOrdered,
        config::address::{host_if_port_0, is_address, normalize},
        op::{ADDRESS_BYTES_MAX, FOUNDERS_MAX, VoterChange, VoterList},
    },
    core::request::{Consistency, ReadOp, Request},
};

impl Client {
    /// Makes the instances at these addresses (`host:port`) the voters of a cluster with founders,
    /// and all others learners. Returns once they are. The cluster keeps serving, and no instance
    /// restarts.
    ///
    /// Start a new instance first, with an empty directory. It joins as a learner, and must catch
    /// up within `timeout`. A voter that is not listed becomes a learner, or is removed if it is
    /// down. `quorate members set-voters` does the same from the command line.
    ///
    /// Call it on any member, or on a remote client with the cluster's secret. Dropping the result
    /// does not stop the change, and it is safe to repeat the call.
    ///
    /// ```no_run
    /// # async fn example(member: quorate::Member) -> Result<(), quorate::Error> {
    /// // 10.0.0.4 takes the place of 10.0.0.3, which has failed.
    /// let voters = ["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.4:7001"];
    /// member.client().set_voters(voters, std::time::Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails with [`Error::VotersNotSet`] after the timeout, if a later call has replaced this one,
    /// and if the leader refuses the list: no member runs at a new address, two addresses lead to
    /// one member, or the votes cannot move without endangering the quorum. A refusal changes
    /// nothing.
    ///
    /// Fails with [`SubmitError::Refused`](crate::error::SubmitError::Refused) on a `Host` or with
    /// an anchor.
    #[doc(alias("set_founders", "replace_member", "change_membership"))]
    pub fn set_voters<T: ToString>(
        &self,
        addresses: impl IntoIterator<Item = T>,
        timeout: Duration,
    ) -> Completion<()> {
        let given: Vec<String> = addresses.into_iter().map(|address| normalize(&address)).collect();
        let client = self.clone();
        self.run_cancellable_write(async move {
            let mut request = VoterRequest { addresses: checked(given)?, first_version: None };
            let deadline = client.now().saturating_add(timeout);
            loop {
                let unfinished = match request.advance(&client).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(stage)) => not_set(format!("{timeout:?} have passed, and {stage}")),
                    Err(error) if error.is_transient() => error,
                    Err(error) => return Err(error),
                };
                if client.now() >= deadline {
                    return Err(unfinished);
                }
                client.sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Replaces the list of voters, unless another replacement has come first.
    pub(crate) fn replace_voter_list(&self, list: VoterList) -> Completion<()> {
        self.change(Request::SetVoterList(Box::new(list)))
    }
}

/// One call of [`Client::set_voters`].
struct VoterRequest {
    addresses: BTreeSet<String>,
    /// The version that this call has last tried to give to the list. Earlier versions describe
    /// earlier requests.
    first_version: Option<u64>,
}

impl VoterRequest {
    /// Takes the next step. Returns what remains to be done, if anything does.
    async fn advance(&mut self, client: &Client) -> Result<Option<&'static str>, Error> {
        client.read(ReadOp::Barrier, Consistency::Linearizable).await?;
        let status = client.status().await?;
        let list = status.voter_list;
        // A step of the leader may have taken the version of the request, which is then repeated.
        let is_answer = self.first_version.is_some_and(|first| {
            let is_request = matches!(list.change, VoterChange::Requested(_));
            list.version > first || (list.version == first && is_request)
        });
        let is_listed = list.addresses == self.addresses;
        match &list.change {
            _ if !is_answer => {}
            VoterChange::Requested(addresses) if *addresses == self.addresses => {
                return Ok(Some(CHECKING));
            }
            VoterChange::Refused { addresses, why } if *addresses == self.addresses => {
                return Err(not_set(why.clone()));
            }
            VoterChange::Moving if is_listed => return Ok(Some(MOVING)),
            VoterChange::Done if is_listed => return Ok(None),
            _ => return Err(not_set(REPLACED.to_owned())),
        }
        let next = list.next(VoterChange::Requested(self.addresses.clone()));
        self.first_version = Some(next.version);
        client.replace_voter_list(next).await?;
        Ok(Some(CHECKING))
    }
}

/// Returns the addresses, unless they cannot be a list of voters.
fn checked(given: Vec<String>) -> Result<BTreeSet<String>, Error> {
    let invalid = |name, value, allowed| Err(Error::InvalidArgument { name, value, allowed });
    if !(1..=FOUNDERS_MAX).contains(&given.len()) {
        let allowed = format!("1 to {FOUNDERS_MAX}, usually 3 or 5");
        return invalid("number of voters", given.len().to_string(), allowed);
    }
    for (at, address) in given.iter().enumerate() {
        let is_valid = address.len() <= ADDRESS_BYTES_MAX
            && is_address(address)
            && host_if_port_0(address).is_none();
        if !is_valid || given[..at].contains(address) {
            let allowed = "HOST:PORT, with a port other than 0, and listed once".to_owned();
            return invalid("address", format!("{address:?}"), allowed);
        }
    }
    Ok(given.into_iter().collect_set())
}

fn not_set(why: String) -> Error {
    Error::VotersNotSet { why }
}

const CHECKING: &str = "the leader has not accepted the list yet. It goes on once the new members \
                        have caught up: repeat the request to wait for that, or request the \
                        present voters to cancel it";
const MOVING: &str = "the leader is still moving the votes. It goes on by itself: repeat the \
                      request to wait for that, and check that each listed instance runs, and \
                      can connect to its own address or sets it with `advertise`";
const REPLACED: &str = "another request has replaced this one: look at the voters, and repeat it \
                        if it still applies";
/// The time between two looks at the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

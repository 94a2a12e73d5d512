//! Membership changes through ZooKeeper's `reconfig`.
//!
//! Members change one at a time, so a `reconfig` of several is not atomic. New members are first
//! added as learners. Their addresses are then published in `/zookeeper/config` so that peers can
//! reach them, and they are promoted once they have caught up. Leaving members are removed last. A
//! failure does not roll back the earlier steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, poll_fn},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    client::{Client, Error},
    id::NodeId,
    node::{Consistency, MemberEntry, MembershipError, RequestError, Status},
    op::{Identities, OpError, Outcome, Rights, Stat},
    path::Path,
    zookeeper::{
        acl::code_of,
        code::ErrorCode,
        options::ServerAddress,
        record::ReconfigRequest,
        servers::{self, Server},
        system_znodes::CONFIG,
    },
};

/// A `reconfig` request, with the identities of its client.
#[derive(Clone, Debug)]
pub(super) struct Reconfig {
    joining: String,
    leaving: String,
    members: String,
    config_id: i64,
    who: Identities,
    /// The deadline for the response.
    until: Duration,
}

/// The `reconfig` requests in progress, one per connection.
pub(super) struct Reconfigs {
    /// A superuser client. The requester's permission is checked separately.
    client: Client,
    waker: Waker,
    is_enabled: bool,
    /// Whether one of the requests is changing the membership.
    busy: Arc<AtomicBool>,
    out: Vec<Running>,
}

struct Running {
    connection: u64,
    change: Pin<Box<dyn Future<Output = Reconfigured> + Send>>,
}

/// The result of a `reconfig`.
#[derive(Debug)]
pub(super) enum Reconfigured {
    /// The new data and stat of `/zookeeper/config`.
    Done(Bytes, Stat),
    Refused(ErrorCode),
    /// The outcome is unknown.
    Unknown,
}

impl Reconfig {
    pub(super) fn new(asked: &ReconfigRequest<'_>, who: Identities, until: Duration) -> Self {
        let text = |text: &str| text.to_owned();
        let (joining, leaving) = (text(asked.joining), text(asked.leaving));
        let (members, config_id) = (text(asked.members), asked.config_id);
        Self { joining, leaving, members, config_id, who, until }
    }
}

impl Reconfigs {
    pub(super) fn new(client: &Client, waker: Waker, is_enabled: bool) -> Self {
        let client = client.with_identities(Identities::superuser());
        Self { client, waker, is_enabled, busy: Arc::default(), out: Vec::new() }
    }

    pub(super) fn begin(&mut self, connection: u64, asked: Reconfig) {
        let (client, busy) = (self.client.clone(), Arc::clone(&self.busy));
        let is_enabled = self.is_enabled;
        let change = Box::pin(async move {
            if !is_enabled {
                return Reconfigured::Refused(ErrorCode::ReconfigDisabled);
            }
            match reconfigure(client, asked, busy).await {
                Ok((data, stat)) => Reconfigured::Done(data, stat),
                Err(Some(code)) => Reconfigured::Refused(code),
                Err(None) => Reconfigured::Unknown,
            }
        });
        self.out.push(Running { connection, change });
    }

    /// Polls all requests, and returns the completed ones with their connection ids.
    pub(super) fn poll(&mut self) -> Vec<(u64, Reconfigured)> {
        let (mut context, mut done) = (Context::from_waker(&self.waker), Vec::new());
        self.out.retain_mut(|running| match running.change.as_mut().poll(&mut context) {
            Poll::Ready(result) => {
                done.push((running.connection, result));
                false
            }
            Poll::Pending => true,
        });
        done
    }
}

/// The membership changes that a `reconfig` requires.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    add: Vec<NodeId>,
    promote: Vec<NodeId>,
    remove: Vec<NodeId>,
    /// The addresses of the members that the request lists.
    addresses: BTreeMap<NodeId, ServerAddress>,
}

impl Plan {
    /// Returns `None` if the request is malformed or the resulting membership is invalid.
    fn of(
        asked: &Reconfig,
        now: &BTreeMap<NodeId, MemberEntry>,
        written: &BTreeMap<NodeId, ServerAddress>,
    ) -> Option<Self> {
        let items = |text: &'_ str| -> Vec<String> {
            let items = text.split([',', '\n']).map(str::trim).filter(|it| !it.is_empty());
            items.map(str::to_owned).collect()
        };
        let servers = |text: &str| -> Option<Vec<Server>> {
            items(text).iter().map(|it| Server::parse(it)).collect()
        };
        let (joining, stays): (Vec<Server>, BTreeSet<NodeId>) = match asked.members.is_empty() {
            true => {
                let leave = |it: &String| NodeId::new(it.parse().ok()?);
                let leaving: Option<BTreeSet<NodeId>> =
                    items(&asked.leaving).iter().map(leave).collect();
                let leaving = leaving?;
                let stays = now.keys().copied().filter(|id| !leaving.contains(id)).collect();
                let joining = servers(&asked.joining)?;
                // A joining server must have a client address.
                if joining.iter().any(|it| it.address.client.is_none()) {
                    return None;
                }
                (joining, stays)
            }
            false => (servers(&asked.members)?, BTreeSet::new()),
        };
        let mut plan = Self::default();
        let mut voters: BTreeSet<NodeId> = stays.clone();
        voters.retain(|id| now.get(id).is_some_and(|member| member.voter));
        for Server { id, votes, address } in joining {
            match now.get(&id) {
                None => plan.add.push(id),
                // Demoting a voter to a learner is not supported.
                Some(member) if member.voter && !votes => return None,
                Some(_) => {}
            }
            if votes && now.get(&id).is_none_or(|member| !member.voter) {
                plan.promote.push(id);
            }
            voters.extend(votes.then_some(id));
            if plan.addresses.insert(id, address).is_some() {
                return None;
            }
        }
        let is_kept = |id: &NodeId| stays.contains(id) || plan.addresses.contains_key(id);
        plan.remove = now.keys().copied().filter(|id| !is_kept(id)).collect();
        let others = |id: &NodeId| written.get(id).filter(|_| !plan.addresses.contains_key(id));
        let mut places = BTreeSet::new();
        let all = stays.iter().filter_map(others).chain(plan.addresses.values());
        let unique =
            all.flat_map(ServerAddress::places).all(|address_text| places.insert(address_text));
        (unique && !voters.is_empty()).then_some(plan)
    }
}

async fn reconfigure(
    client: Client,
    asked: Reconfig,
    busy: Arc<AtomicBool>,
) -> Result<(Bytes, Stat), Option<ErrorCode>> {
    let config = Path::new(CONFIG).map_err(|_| None)?;
    let data = loop {
        match client.get(&config, Consistency::Linearizable).await {
            Ok((data, _)) => break data,
            // In a new cluster, a listener is still creating the znode.
            Err(Error::Request(RequestError::Op(OpError::NoNode { .. })))
                if client.now() < asked.until =>
            {
                pause(&client).await;
            }
            Err(error) => return Err(refusal(error)),
        }
    };
    let status = client.status().await.map_err(refusal)?;
    let text = String::from_utf8_lossy(&data);
    if asked.config_id != -1 && asked.config_id != servers::version(&text) {
        return Err(Some(ErrorCode::BadVersion));
    }
    let plan = Plan::of(&asked, &status.members, &servers::addresses(&text));
    let plan = plan.ok_or(Some(ErrorCode::BadArguments))?;
    let seen = client.with_identities(asked.who).view().await.map_err(refusal)?;
    if !seen.allows(&config, Rights::WRITE) {
        return Err(Some(ErrorCode::NoAuth));
    }
    if busy.swap(true, Ordering::AcqRel) {
        return Err(Some(ErrorCode::ReconfigInProgress));
    }
    let _busy = Busy(busy);
    let (until, silent) = (asked.until, BTreeSet::new());
    Change { client, config, until, changed: false, silent }.make(plan).await
}

/// A guard that clears the busy flag, even if the `reconfig` is cancelled.
struct Busy(Arc<AtomicBool>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A validated and authorized membership change.
struct Change {
    client: Client,
    config: Path,
    until: Duration,
    /// Whether any step has been applied.
    changed: bool,
    /// The unresponsive voters without which the last step would have left no quorum.
    silent: BTreeSet<NodeId>,
}

/// A change of one member.
#[derive(Clone, Copy)]
enum Step {
    Add(NodeId),
    Promote(NodeId),
    Remove(NodeId),
}

impl Change {
    async fn make(mut self, plan: Plan) -> Result<(Bytes, Stat), Option<ErrorCode>> {
        for &id in &plan.add {
            self.step(Step::Add(id), &plan).await?;
        }
        if !plan.add.is_empty() {
            self.write(&plan.addresses, None).await?;
        }
        for &id in &plan.promote {
            self.step(Step::Promote(id), &plan).await?;
        }
        let own = self.client.status().await.map_err(refusal)?.id;
        self.remove(plan.remove.iter().copied().filter(|&id| id != own).collect(), &plan).await?;
        // A removed member cannot write, so write the configuration first.
        let leaves = plan.remove.contains(&own).then_some(own);
        let written = self.write(&plan.addresses, leaves).await?;
        if leaves.is_some() {
            self.step(Step::Remove(own), &plan).await?;
        }
        Ok(written)
    }

    /// Removes members in an order that keeps a quorum of responsive voters, if there is such an
    /// order. Unresponsive voters may have to be removed first.
    async fn remove(
        &mut self,
        mut leaving: Vec<NodeId>,
        plan: &Plan,
    ) -> Result<(), Option<ErrorCode>> {
        let mut first = BTreeSet::new();
        while let Some(&id) = leaving.first() {
            let refused = self.step(Step::Remove(id), plan).await;
            let silent = std::mem::take(&mut self.silent);
            let next = leaving.iter().position(|it| silent.contains(it) && first.insert(*it));
            match (refused, next) {
                (Ok(()), _) => drop(leaving.remove(0)),
                (Err(_), Some(next)) if next > 0 => leaving[..=next].rotate_right(1),
                (Err(why), _) => return Err(why),
            }
        }
        Ok(())
    }

    /// Applies one step, retrying until the deadline.
    async fn step(&mut self, step: Step, plan: &Plan) -> Result<(), Option<ErrorCode>> {
        loop {
            let asked = match step {
                Step::Add(id) => self.client.add_learner(id),
                Step::Promote(id) => self.client.promote(id),
                Step::Remove(id) => self.client.remove(id),
            };
            let why = match asked.await {
                Ok(()) => {
                    self.changed = true;
                    return Ok(());
                }
                Err(Error::Request(RequestError::Membership(why))) => why,
                Err(Error::Request(RequestError::NoMajorityLeft { silent })) => {
                    self.silent = silent;
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                Err(error) => return Err(refusal(error)),
            };
            let late = self.client.now() >= self.until;
            match (why, step) {
                // A concurrent change has already applied this step.
                (MembershipError::AlreadyMember(_), _) | (MembershipError::NotAMember(_), _) => {
                    return Ok(());
                }
                (MembershipError::UnderWay, _) if !self.changed || late => {
                    return Err(Some(ErrorCode::ReconfigInProgress));
                }
                (MembershipError::NotCaughtUp { .. }, _) if late => {
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                (MembershipError::RemovesLeader, Step::Remove(id)) if !late => {
                    self.replace_leader(id, plan).await?;
                }
                (MembershipError::UnderWay | MembershipError::NotCaughtUp { .. }, _) => {}
                (MembershipError::RemovesLeader, _) => {
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                _ => return Err(Some(ErrorCode::BadArguments)),
            }
            pause(&self.client).await;
        }
    }

    /// Transfers leadership from a leaving leader to a voter that stays.
    async fn replace_leader(&self, leader: NodeId, plan: &Plan) -> Result<(), Option<ErrorCode>> {
        let Status { members, .. } = self.client.status().await.map_err(refusal)?;
        let stays = |(id, member): &(&NodeId, &MemberEntry)| {
            member.voter && **id != leader && !plan.remove.contains(id)
        };
        if let Some((&next, _)) = members.iter().find(stays) {
            // A failed transfer is detected by the next attempt to remove the leader.
            let _ = self.client.transfer_leader(next).await;
        }
        Ok(())
    }

    /// Writes `/zookeeper/config` without the member `leaves`. Returns the new data and stat.
    async fn write(
        &self,
        addresses: &BTreeMap<NodeId, ServerAddress>,
        leaves: Option<NodeId>,
    ) -> Result<(Bytes, Stat), Option<ErrorCode>> {
        loop {
            let read = self.client.get(&self.config, Consistency::Linearizable);
            let (data, stat) = read.await.map_err(refusal)?;
            let Status { mut members, zxid, .. } = self.client.status().await.map_err(refusal)?;
            members.retain(|id, _| Some(*id) != leaves);
            let mut advertised = servers::addresses(&String::from_utf8_lossy(&data));
            advertised.extend(addresses.iter().map(|(id, address)| (*id, address.clone())));
            let text =
                Bytes::from(servers::text(&members, |id| advertised.get(&id).cloned(), zxid));
            let set = self.client.set(&self.config, text.clone(), Some(stat.version));
            match set.await.map(|written| written.outcome) {
                Ok(Outcome::Set { stat }) => return Ok((text, stat)),
                // Another member wrote concurrently: retry.
                Err(Error::Request(RequestError::Op(OpError::BadVersion { .. }))) => {}
                Ok(_) => return Err(None),
                Err(error) => return Err(refusal(error)),
            }
        }
    }
}

/// Waits briefly. It registers no waker, because the listener polls ten times per second.
async fn pause(client: &Client) {
    let until = client.now().saturating_add(PAUSE);
    let is_over = |_: &mut Context<'_>| match client.now() >= until {
        true => Poll::Ready(()),
        false => Poll::Pending,
    };
    poll_fn(is_over).await;
}

/// Returns the error code, or `None` if the outcome of the change is unknown.
fn refusal(error: Error) -> Option<ErrorCode> {
    code_of(&error)
}

/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(50);

//! The identity of an instance, and its probation after a failure (docs/design/recipes.md,
//! "Probation").
//!
//! Identity and probation affect only the plan. No claim ends because of them.
//!
//! An instance keeps the znode `<identity>-instance` while it is in a group, and deletes that znode
//! when it shuts down cleanly. An instance that finds its own znode when it joins has therefore
//! failed. So that a failure is eventually forgotten, the znode has a TTL (`PRESENCE_TTL`), and a
//! running instance rewrites it periodically. A failure is *repeated* if the instance had failed
//! before, and has not run long enough for a rewrite in between.
//!
//! An instance on probation creates the ephemeral znode `<id>-probation` together with its member's
//! znode. When its time has passed, it writes to that znode that the probation is over. The planner
//! revises the plan, and deletes the probation's znode in the same transaction.
//!
//! The strategy is not told of a member on probation, whose line in the plan is therefore empty,
//! with two exceptions:
//!
//! - After a single failure, the member inherits its predecessor's share as soon as the
//!   predecessor's session expires. Those partitions have no owner, so no healthy job is
//!   interrupted.
//! - If all members are on probation, the strategy gets the newest member of each identity, because
//!   no job would run otherwise.
//!
//! Several running instances may have the same identity. The later ones then find the first one's
//! `<identity>-instance`, and start on probation without having failed. The oldest member of that
//! identity sees their probations, and at once writes that they are over. A failed process could
//! not make that write, so the write proves that the later instances are not its restarts.

use std::{convert::Infallible, str, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::{
    Partitioning,
    roster::{MEMBER_SUFFIX, PROBATION_SUFFIX, Probation, RosterEntry, identity_of, roster},
};
use crate::{
    base::{
        mutant::Mutant,
        op::{Check, CreateMode, Guard, Op, Relation, Txn},
        path::Path,
    },
    client::Error,
    service::{
        Followed, Service, Term, recipes::ClaimAttempt, retry::Retrier, snapshots::Znodes,
        writes::WriteOrigin,
    },
    sys::task::Until,
};

/// The znode that an instance keeps while it is in a group, and deletes only if it leaves in order.
/// An instance that finds its own when it joins has therefore failed before.
///
/// It is `None` before the instance has joined and after it has left, and if the instance has no
/// identity.
#[derive(Default)]
pub(super) struct Presence(Mutex<Option<PresenceZnode>>);

/// The path and the data of the znode of a [`Presence`].
#[derive(Clone)]
struct PresenceZnode {
    path: Path,
    /// The number of failures that have followed each other closely.
    failures: u32,
    /// See [`InstanceIdentity::process`].
    process: u64,
    /// The id of the `Service` that has called `partitions`. It differs between the services of one
    /// cluster member.
    service: u64,
}

/// The name by which a group recognizes an instance after a restart.
struct InstanceIdentity {
    /// A hash of the name, which is a part of the names of the instance's znodes.
    hash: String,
    /// If the name is the id of a cluster member, a number that differs for each start of that
    /// member. Otherwise 0.
    process: u64,
}

impl Presence {
    /// Returns the transaction that joins the group. It creates the member's znode last.
    pub(super) async fn join(
        &self,
        attempt: &ClaimAttempt,
        members: &Path,
        options: &Partitioning,
    ) -> Result<Txn, Error> {
        // This name starts the names of the member's znode and of its probation's znode, which is
        // how `roster` pairs them.
        let call = attempt.unique_name();
        // Without an identity, a failure cannot be recognized, so there is no presence.
        let Some(InstanceIdentity { hash, process }) =
            InstanceIdentity::of(&attempt.service, options).await?
        else {
            let member = members.join(&format!("{call}{MEMBER_SUFFIX}"))?;
            return Ok(Txn::all([attempt.create(member, CreateMode::Ephemeral)]));
        };

        let path = members.join(&format!("{hash}-instance"))?;
        let found = attempt.inner().read(path.clone()).await?;
        let mut znode = PresenceZnode { path, failures: 0, process, service: attempt.inner().id };
        // The failures that the predecessor had counted, if there is one. That count lacks the
        // predecessor's own failure, which has left the znode behind.
        let mut earlier_failures =
            found.as_ref().and_then(|(data, _)| znode.earlier_failures(data));
        if Mutant::TrustsRestarts.active() {
            earlier_failures = None;
        }
        if let Some(earlier) = earlier_failures {
            znode.failures = earlier.saturating_add(1);
        }

        let mut ops = vec![if found.is_some() { znode.set() } else { znode.create() }];
        if let Some(earlier) = earlier_failures {
            let probation =
                if earlier == 0 { Probation::FirstFailure } else { Probation::RepeatedFailure };
            ops.push(Op::Create {
                path: members.join(&format!("{call}{PROBATION_SUFFIX}"))?.into(),
                data: probation.data(),
                mode: CreateMode::Ephemeral,
                acl: None,
            });
        }
        // The member's znode must come last. The last ephemeral znode of the transaction becomes
        // the claim, whose existence fences the writes of the term.
        let member = members.join(&format!("{call}-{hash}{MEMBER_SUFFIX}"))?;
        ops.push(attempt.create(member, CreateMode::Ephemeral));
        *self.0.lock() = Some(znode);
        Ok(Txn::all(ops))
    }

    /// Rewrites the znode periodically, so that it does not expire. Each rewrite also resets the
    /// number of failures, because the instance has then run for a whole interval.
    pub(super) async fn maintain(
        &self,
        service: &Service,
        term: &Term,
    ) -> Result<Infallible, Error> {
        loop {
            service.sleep(REFRESH_INTERVAL).await?;
            let Some(znode) = self.0.lock().clone() else { continue };
            let znode = PresenceZnode { failures: 0, ..znode };
            // The znode is created again if it has expired or was deleted.
            let exists = Guard { path: znode.path.clone(), check: Check::Exists(true) };
            // If this write fails, the znode may expire, and the group then only forgets this
            // instance.
            let rewrite = Txn::all([znode.set()]).guard(exists).or_else([znode.create()]);
            drop(term.txn(rewrite.for_recipe()));
            *self.0.lock() = Some(znode);
        }
    }

    /// Forgets the znode, so that `leave` does not delete it, and the next call of this instance
    /// starts on probation.
    pub(super) fn fail(&self) {
        self.0.lock().take();
    }

    /// Deletes the znode, unless another instance with the same identity has taken it over.
    pub(super) fn leave(&self, service: &Service) {
        let Some(znode) = self.0.lock().take() else { return };
        let check = Check::Value { is: Relation::Equal, to: znode.data() };
        let delete = Txn::new(Op::Delete { path: znode.path.clone(), version: None });
        // A failure of this write only puts the next call of this instance on probation.
        drop(
            service
                .inner
                .txn(WriteOrigin::Service, delete.guard(Guard { path: znode.path, check })),
        );
    }
}

/// Ends the probation of this member when it has lasted long enough.
///
/// Also ends at once the probation of newer members with the same identity, its *twins*. They took
/// this member's presence for that of a failed predecessor, but this member is still running.
pub(super) async fn end_probations(
    service: &Service,
    retrier: &Retrier,
    term: &Term,
    members: Followed<Znodes>,
) -> Result<Infallible, Error> {
    let own_znode = term.fence().path;
    let joined_at = service.now();
    let mut znodes = members.changed().await?;
    loop {
        let roster = roster(&znodes);
        let is_twin =
            |member: &&RosterEntry<'_>| identity_of(member.name) == identity_of(own_znode.name());
        // Only the oldest twin ends the probations of the others.
        let is_oldest =
            roster.iter().find(is_twin).is_some_and(|twin| twin.name == own_znode.name());

        // The time after which to look again, even if the members do not change.
        let mut recheck_after = UNTIL_MEMBERS_CHANGE;
        let mut writes = Vec::new();
        for member in roster.iter().filter(is_twin).filter(|member| !member.is_proven()) {
            let Some((path, probation)) = member.probation else { continue };
            let is_over = if member.name == own_znode.name() {
                let ends_at = joined_at + probation_length(probation, term.ttl());
                recheck_after = ends_at.saturating_sub(service.now());
                recheck_after.is_zero()
            } else {
                is_oldest
            };
            if is_over {
                let data = Probation::Over.data();
                writes.push(term.txn(Op::Set { path: path.clone(), data, version: None }.into()));
            }
        }

        for write in writes {
            match write.await {
                Err(error) if !error.is_no_node() => retrier.retry(error).await?,
                // The write has succeeded, or the znode is gone: its member has left, or the
                // planner has deleted it because the probation was already over.
                _ => {}
            }
            recheck_after = RECHECK_DELAY;
        }

        if recheck_after == UNTIL_MEMBERS_CHANGE {
            members.changed().await?;
        } else if let Ok(changed) =
            members.changed().until(service.client().sleep(recheck_after)).await
        {
            changed?;
        }
        znodes = members.get();
    }
}

/// Returns the length of a probation. It outlasts the session of the predecessor, whose share stays
/// assigned until then, so that the instance does not get a second share.
fn probation_length(probation: Probation, session_ttl: Duration) -> Duration {
    // An instance that fails again and again has to run for longer to prove itself.
    let ttls = if probation == Probation::FirstFailure { 2 } else { 4 };
    session_ttl * ttls
}

impl PresenceZnode {
    /// Returns the failures in the data of an earlier call, or `None` if the data is malformed, or
    /// if that call belongs to another service of this process, and so says nothing about this one.
    fn earlier_failures(&self, data: &[u8]) -> Option<u32> {
        let mut words = str::from_utf8(data).ok()?.split(' ');
        let failures = words.next()?.parse().ok()?;
        let process: u64 = words.next()?.parse().ok()?;
        let service: u64 = words.next()?.parse().ok()?;
        // All services of one cluster member have the same default identity. A `process` of 0 means
        // that the identity names no process.
        let is_sibling = self.process != 0 && process == self.process && service != self.service;
        if is_sibling { None } else { Some(failures) }
    }

    /// Returns the data of the znode, which [`earlier_failures`](Self::earlier_failures) parses.
    fn data(&self) -> Bytes {
        format!("{} {} {}", self.failures, self.process, self.service).into()
    }

    fn create(&self) -> Op {
        let mode = CreateMode::Ttl(PRESENCE_TTL);
        Op::Create { path: self.path.clone().into(), data: self.data(), mode, acl: None }
    }

    fn set(&self) -> Op {
        Op::Set { path: self.path.clone(), data: self.data(), version: None }
    }
}

impl InstanceIdentity {
    /// Returns the identity from the options, or else that of the cluster member or the machine.
    async fn of(service: &Service, options: &Partitioning) -> Result<Option<Self>, Error> {
        let client = service.client();
        // The address stands in for an identity that is not set.
        let mut given = [&options.identity, &options.address].into_iter();
        if let Some(name) = given.find(|name| !name.is_empty()) {
            return Ok(Some(Self::new(name, 0)));
        }
        if client.is_remote() {
            // A simulation must not depend on the machine that runs it.
            if client.signal().is_simulated() {
                return Ok(None);
            }
            return Ok(Some(Self::new(&host_name(), 0)));
        }
        let status = client.status().await?;
        let name = format!("member {}", status.id);
        Ok(Some(Self::new(name.as_bytes(), status.incarnation.boot.nonce)))
    }

    fn new(name: &[u8], process: u64) -> Self {
        let digest = Sha256::digest(name);
        let prefix = digest.first_chunk().expect("a digest has 32 bytes");
        Self { hash: format!("{:016x}", u64::from_be_bytes(*prefix)), process }
    }
}

/// Returns the name of this machine or container. A remote client has no other stable identity.
///
/// The name ends with a newline, as the line in `/proc` on Linux does. Removing that would change
/// the identities of running instances.
fn host_name() -> Vec<u8> {
    (crate::sys::platform::system::host_name() + "\n").into_bytes()
}

/// The time for which a failure is remembered. It outlasts the up to 5 minutes by which Kubernetes
/// delays a restart in a crash loop.
const PRESENCE_TTL: Duration = Duration::from_secs(600);
/// The time between two rewrites of a presence. The znode survives two that fail.
const REFRESH_INTERVAL: Duration = Duration::from_secs(180);
/// The time after a write that ends a probation, after which its effect is checked.
const RECHECK_DELAY: Duration = Duration::from_millis(100);

/// The delay of the next check if only a change of the members can bring more work.
const UNTIL_MEMBERS_CHANGE: Duration = Duration::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_presence_of_another_service_of_the_same_process_is_no_failure() {
        // `earlier` is the stored data: the failures, the process and the service. The call that
        // reads it belongs to service 1 of `process`.
        for (process, earlier, expected) in [
            (7, "2 7 1", Some(2)),
            (7, "2 7 5", None),
            (7, "2 8 5", Some(2)),
            // An identity that the application has chosen names no process.
            (0, "2 0 5", Some(2)),
        ] {
            let znode = PresenceZnode { path: Path::root(), failures: 0, process, service: 1 };
            assert_eq!(znode.earlier_failures(earlier.as_bytes()), expected, "{earlier}");
        }
    }
}

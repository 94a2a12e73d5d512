//! The identity of an instance, and its probation after a failure (docs/design/recipes.md,
//! "Probation").
//!
//! Both affect only the plan. No claim ends because of them.

use std::{convert::Infallible, str, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::{
    Partitioning,
    roster::{MEMBER_SUFFIX, Member, PROBATION_SUFFIX, Probation, identity_of, roster},
};
use crate::{
    client::Error,
    mutant::Mutant,
    op::{Check, CreateMode, Guard, Op, Relation, Txn},
    path::Path,
    service::{
        Followed, Service, Term, recipes::Attempt, recovery::Recovery, snapshots::Znodes,
        writes::Origin,
    },
    task::Until,
};

/// The znode that an instance keeps while it is in a group, and deletes only if it leaves in order.
/// An instance that finds its own has therefore failed.
#[derive(Default)]
pub(super) struct Presence(Mutex<Option<Entry>>);

/// The content of that znode.
#[derive(Clone)]
struct Entry {
    path: Path,
    /// The number of failures that have followed each other closely.
    failures: u32,
    process: u64,
    service: u64,
}

struct Identity {
    hash: String,
    /// Tells the processes of a member apart, if the identity is that member's. Otherwise 0.
    process: u64,
}

impl Presence {
    /// Returns the transaction that joins the group. It creates the member's znode last.
    pub(super) async fn join(
        &self,
        attempt: &Attempt,
        members: &Path,
        options: &Partitioning,
    ) -> Result<Txn, Error> {
        let call = attempt.unique_name();
        let create = |name: String| {
            Ok::<Op, Error>(attempt.create(members.join(&name)?, CreateMode::Ephemeral))
        };
        let Some(Identity { hash, process }) = Identity::of(&attempt.service, options).await?
        else {
            return Ok(Txn::all([create(format!("{call}{MEMBER_SUFFIX}"))?]));
        };
        let path = members.join(&format!("{hash}-instance"))?;
        let found = attempt.inner().read(path.clone()).await?;
        let mut entry = Entry { path, failures: 0, process, service: attempt.inner().id };
        let earlier = found.as_ref().and_then(|(data, _)| entry.earlier_failures(data));
        let earlier = earlier.filter(|_| !Mutant::TrustsRestarts.active());
        entry.failures = earlier.map_or(0, |failures| failures.saturating_add(1));
        let mut ops = vec![if found.is_some() { entry.set() } else { entry.create() }];
        if let Some(earlier) = earlier {
            let probation =
                if earlier == 0 { Probation::FirstFailure } else { Probation::RepeatedFailure };
            ops.push(Op::Create {
                path: members.join(&format!("{call}{PROBATION_SUFFIX}"))?.into(),
                data: probation.data(),
                mode: CreateMode::Ephemeral,
                acl: None,
            });
        }
        ops.push(create(format!("{call}-{hash}{MEMBER_SUFFIX}"))?);
        *self.0.lock() = Some(entry);
        Ok(Txn::all(ops))
    }

    /// Keeps the znode from expiring. An instance that has run for this long starts afresh.
    pub(super) async fn maintain(
        &self,
        service: &Service,
        term: &Term,
    ) -> Result<Infallible, Error> {
        loop {
            service.sleep(REFRESH_INTERVAL).await?;
            let Some(entry) = self.0.lock().clone() else { continue };
            let entry = Entry { failures: 0, ..entry };
            let exists = Guard { path: entry.path.clone(), check: Check::Exists(true) };
            // A failure only makes the group forget this instance.
            drop(term.txn(Txn::all([entry.set()]).guard(exists).or_else([entry.create()])));
            *self.0.lock() = Some(entry);
        }
    }

    /// Leaves the znode in place, so that the next call of this instance starts on probation.
    pub(super) fn fail(&self) {
        self.0.lock().take();
    }

    /// Deletes the znode, unless another instance with the same identity has taken it over.
    pub(super) fn leave(&self, service: &Service) {
        let Some(entry) = self.0.lock().take() else { return };
        let check = Check::Value { is: Relation::Equal, to: entry.data() };
        let delete = Txn::new(Op::Delete { path: entry.path.clone(), version: None });
        // If this fails, the next call of this instance only starts on probation.
        drop(service.inner.txn(Origin::Service, delete.guard(Guard { path: entry.path, check })));
    }
}

/// Ends the probation of this member when it has lasted long enough, and at once that of newer
/// members with the same identity: this one runs, so they are not its successors.
pub(super) async fn end_probations(
    service: &Service,
    recovery: &Recovery,
    term: &Term,
    members: Followed<Znodes>,
) -> Result<Infallible, Error> {
    let own = term.fence().path;
    let joined_at = service.now();
    let mut znodes = members.changed().await?;
    loop {
        let roster = roster(&znodes);
        let is_twin = |member: &&Member<'_>| identity_of(member.name) == identity_of(own.name());
        // The oldest speaks for all of them.
        let is_oldest = roster.iter().find(is_twin).is_some_and(|twin| twin.name == own.name());
        let mut wait = Duration::MAX;
        let mut ended = Vec::new();
        for member in roster.iter().filter(is_twin).filter(|member| !member.is_proven()) {
            let Some((path, probation)) = member.probation else { continue };
            let is_over = if member.name == own.name() {
                // Both outlast the session of the predecessor, so that an instance never has two
                // shares.
                let ttls = if probation == Probation::FirstFailure { 2 } else { 4 };
                wait = (joined_at + term.ttl() * ttls).saturating_sub(service.now());
                wait.is_zero()
            } else {
                is_oldest
            };
            if is_over {
                let data = Probation::Over.data();
                ended.push(term.txn(Op::Set { path: path.clone(), data, version: None }.into()));
            }
        }
        for write in ended {
            match write.await {
                Err(error) if !error.is_no_node() => recovery.retry(error).await?,
                // A znode that is gone belonged to a member that has left, or is proven.
                _ => {}
            }
            wait = RECHECK_DELAY;
        }
        if wait == Duration::MAX {
            members.changed().await?;
        } else if let Ok(changed) = members.changed().until(service.client().sleep(wait)).await {
            changed?;
        }
        znodes = members.get();
    }
}

impl Entry {
    /// Returns the failures in the data of an earlier call, or `None` if that call belongs to
    /// another service of this process, and so says nothing about this one.
    fn earlier_failures(&self, data: &[u8]) -> Option<u32> {
        let mut words = str::from_utf8(data).ok()?.split(' ');
        let failures = words.next()?.parse().ok()?;
        let process: u64 = words.next()?.parse().ok()?;
        let service: u64 = words.next()?.parse().ok()?;
        let is_sibling = self.process != 0 && process == self.process && service != self.service;
        (!is_sibling).then_some(failures)
    }

    fn data(&self) -> Bytes {
        format!("{} {} {}", self.failures, self.process, self.service).into()
    }

    fn create(&self) -> Op {
        let mode = CreateMode::Ttl(MEMORY);
        Op::Create { path: self.path.clone().into(), data: self.data(), mode, acl: None }
    }

    fn set(&self) -> Op {
        Op::Set { path: self.path.clone(), data: self.data(), version: None }
    }
}

impl Identity {
    async fn of(service: &Service, options: &Partitioning) -> Result<Option<Self>, Error> {
        let client = service.client();
        let mut given = [&options.identity, &options.address].into_iter();
        if let Some(name) = given.find(|name| !name.is_empty()) {
            return Ok(Some(Self::new(name, 0)));
        }
        if client.is_remote() {
            let name = (!client.signal().is_simulated()).then(host_name);
            return Ok(name.map(|name| Self::new(&name, 0)));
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

/// Returns the name of this machine or container, as the line that Linux shows in `/proc`. A remote
/// client has no other stable identity.
fn host_name() -> Vec<u8> {
    (crate::platform::system::host_name() + "\n").into_bytes()
}

/// The time for which a failure is remembered. Supervisors delay a restart by up to 5 minutes.
const MEMORY: Duration = Duration::from_secs(600);
const REFRESH_INTERVAL: Duration = Duration::from_secs(180);
const RECHECK_DELAY: Duration = Duration::from_millis(100);

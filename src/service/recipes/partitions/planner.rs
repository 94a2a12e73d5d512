//! The task with which each member keeps the plan up to date.
//!
//! Every member runs a planner, but normally only the oldest one writes. A write is guarded by the
//! plan that it replaces, so two planners that act at once cannot overwrite each other.
//!
//! The oldest member may be stuck, so any other member writes the plan after waiting
//! `TAKEOVER_DELAY` for each member that is older.
//!
//! Each member receives every change of the plan, and reads through its whole local copy
//! afterwards. A remote client receives only the changed lines.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::TryFutureExt;

use super::{
    Partitioning, Paths,
    groups::Groups,
    parse_count,
    plan::{PartitionPlan, Placement},
    roster::{Probation, RosterEntry, roster},
};
use crate::{
    base::op::{Check, Guard, Op, Relation, Txn},
    client::Error,
    service::{
        Followed, RETRY_DELAY, Service, Term, recipes::definition::conflict, retry::Retrier,
        snapshots::Znodes,
    },
    sys::task::Until,
};

/// One member's planner, with the local copies of the znodes from which it plans.
pub(super) struct Planner<'a> {
    pub(super) service: &'a Service,
    pub(super) retrier: &'a Retrier,
    pub(super) paths: &'a Paths,
    pub(super) options: &'a Partitioning,
    /// The term of this member's claim in the group. Its fence has the path of the member's znode.
    pub(super) term: &'a Term,
    pub(super) plan: Followed<Option<Bytes>>,
    /// The data of the znode `owners`, which has the number of partitions.
    pub(super) count: Followed<Option<Bytes>>,
    pub(super) members: Followed<Znodes>,
}

impl Planner<'_> {
    /// Revises the plan when it is outdated. Returns if the group's znodes were deleted.
    ///
    /// The oldest member does so at once. Each of the others waits longer, and so acts only if all
    /// older ones have stopped working.
    pub(super) async fn run(self) -> Result<(), Error> {
        // The first change of each is its initial value. While a `wait` exists, the service warns
        // if the cluster keeps the planner waiting for too long.
        let loading = self.retrier.wait();
        self.plan.changed().await?;
        self.count.changed().await?;
        self.members.changed().await?;
        drop(loading);

        let own_znode = self.term.fence().path;
        loop {
            let Some((old_plan, count_data)) = self.plan.get().zip(self.count.get()) else {
                // The group was deleted. The member joins again, which creates it anew.
                return self.service.sleep(RETRY_DELAY).await;
            };
            let count = parse_count(&self.paths.owners, &count_data)?.value;
            // The planners of this service's other groups compute the loads from the plans that are
            // recorded in `groups`.
            self.groups().set_plan(&self.paths.root, &old_plan);

            let znodes = self.members.get();
            let members = roster(&znodes);
            let Some(rank) = members.iter().position(|member| member.name == own_znode.name())
            else {
                // The followed list does not show this member's own znode yet, or no longer, so it
                // is no basis for a plan.
                let _wait = self.retrier.wait();
                self.changed().await?;
                continue;
            };
            // `rank` is the number of older members. Any change restarts the wait, because it may
            // be the revision by one of them.
            let takeover = self.service.sleep(TAKEOVER_DELAY * rank as u32);
            if let Err(changed) = takeover.until(self.changed()).await {
                changed?;
                continue;
            }

            // Only the oldest member moves partitions to even out the loads across groups. Members
            // take part in different groups, so they could disagree and undo each other's moves. A
            // strategy of the application does not consider loads.
            let balances_groups = rank == 0 && self.options.strategy.is_none();
            // Subscribe before planning, so that no later change of a load is missed.
            let loads_changed = self.groups().loads_changed();
            if let Some(txn) = self.revise(&old_plan, &members, count, balances_groups)? {
                self.write(txn).await?;
                continue;
            }

            let reconsider = async {
                if !balances_groups {
                    return pending().await;
                }
                loads_changed.await;
                // An instance joins or leaves all its groups at about the same time, so wait for
                // the loads to settle.
                self.service.client().sleep(SETTLE_DELAY).await;
            };
            // The plan is up to date. Wait until there is a reason to look at it again.
            if let Ok(changed) = self.changed().until(reconsider).await {
                changed?;
            }
        }
    }

    /// Returns the transaction that replaces the plan `old`, if that is outdated. The transaction
    /// also deletes the znodes of the probations that are over. `balances_groups` says whether a
    /// change of the loads alone is a reason to revise the plan.
    fn revise(
        &self,
        old: &Bytes,
        members: &[RosterEntry<'_>],
        count: u32,
        balances_groups: bool,
    ) -> Result<Option<Txn>, Error> {
        let Paths { root, plan: path, .. } = self.paths;
        let plan =
            PartitionPlan::parse(old).ok_or_else(|| conflict(path, old, "a plan of partitions"))?;
        let probations = members.iter().filter_map(|member| member.probation);
        let deletions: Vec<_> = probations
            .filter(|(_, probation)| *probation == Probation::Over)
            .map(|(path, _)| Op::Delete { path: path.clone(), version: None })
            .take(DELETES_MAX)
            .collect();
        // The end of a probation, or a change of the loads, can change a plan that still has the
        // right members and partitions.
        if deletions.is_empty() && !balances_groups && plan.covers(members, count) {
            return Ok(None);
        }

        let data = if let Some(strategy) = &self.options.strategy {
            plan.revise(members, count, &Placement::Custom(&**strategy))?
        } else {
            // The planners of one service take turns, so that each sees the loads that the previous
            // one has assigned.
            let _planning = self.groups().lock_planning();
            let load_elsewhere = |name: &str| self.groups().load_elsewhere(root, name);
            let data = plan.revise(members, count, &Placement::Balanced(&load_elsewhere))?;
            // Record the new loads before the write, so that this service's next planner sees them.
            self.groups().set_plan(root, &data);
            data
        };
        if deletions.is_empty() && data == old {
            return Ok(None);
        }

        let check = Check::Value { is: Relation::Equal, to: old.clone() };
        let set = Op::Set { path: path.clone(), data, version: None };
        Ok(Some(
            Txn::all([set].into_iter().chain(deletions)).guard(Guard { path: path.clone(), check }),
        ))
    }

    /// Writes a revised plan. Returns `Ok` after a failure too, if planning again can help.
    async fn write(&self, txn: Txn) -> Result<(), Error> {
        let _wait = self.retrier.wait();
        match self.term.txn(txn.for_recipe()).await {
            Ok(_) => Ok(()),
            // Another planner was faster, or the group was deleted. The followers will show it.
            Err(error) if error.failed_guard().is_some() || error.is_no_node() => {
                self.service.sleep(RETRY_DELAY).await
            }
            Err(error) => self.retrier.retry(error).await,
        }
    }

    /// Waits for a change of the plan, the count or the members.
    async fn changed(&self) -> Result<(), Error> {
        let plan = self.plan.changed().map_ok(drop);
        let count = self.count.changed().map_ok(drop);
        let members = self.members.changed().map_ok(drop);
        plan.or(count).or(members).await
    }

    fn groups(&self) -> &Groups {
        &self.service.inner.groups
    }
}

impl Drop for Planner<'_> {
    fn drop(&mut self) {
        // This service no longer sees the group's plan, so its loads must not count.
        self.groups().set_plan(&self.paths.root, &[]);
    }
}

/// The time that a member leaves to each older one to revise the plan.
const TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// The time for which the oldest member waits after the loads in other groups have changed.
const SETTLE_DELAY: Duration = Duration::from_millis(500);
/// The most probations that one revision ends, which bounds the size of its transaction. The next
/// revision ends the rest.
const DELETES_MAX: usize = 32;

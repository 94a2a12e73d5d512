//! One instance's membership in a group: it follows the plan, and writes it if it is the oldest.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    future::pending,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};

use super::{
    COUNT_MARKER, COUNT_MAX, Partitioning, Paths,
    owner::{Owner, own},
    parse_count,
    plan::{MEMBER_SUFFIX, Plan, is_member, share_of},
};
use crate::{
    client::{Error, notify::unless, state::followed::Scope},
    op::{Check, CreateMode, Guard, Op, Relation, Txn},
    path::Path,
    service::{
        Followed, RETRY_DELAY, Service, Term,
        inner::Latch,
        job::JobGuard,
        recipes::{
            Attempt, Claim, Recipe, Request, check_range,
            definition::{Definition, conflict},
        },
        snapshots::Znodes,
    },
};

#[derive(Clone)]
pub(super) struct GroupMember {
    service: Service,
    paths: Paths,
    options: Partitioning,
}

/// The tasks of the partitions that this instance owns, waits for, or is giving up.
struct Tasks<F> {
    running: FuturesUnordered<F>,
    /// The signal that ends the task, for each partition that the plan gives this instance.
    assigned: BTreeMap<u32, Latch<()>>,
}

impl GroupMember {
    pub(super) fn new(
        service: &Service,
        path: impl AsRef<str>,
        options: Partitioning,
    ) -> Result<Self, Error> {
        check_range("number of partitions", options.count, COUNT_MAX)?;
        Ok(Self { service: service.clone(), paths: Paths::new(path)?, options })
    }

    /// Takes part in the group until a job returns or an error occurs. `start` begins a job, which
    /// may keep the guard to delay the release.
    pub(super) async fn run<T, S, J>(self, start: S) -> Result<T, Error>
    where
        S: FnOnce(u32, Arc<JobGuard>) -> J + Clone,
        J: Future<Output = Result<T, Error>>,
    {
        let mut tasks = Tasks { running: FuturesUnordered::new(), assigned: BTreeMap::new() };
        let notice = self.options.notice;
        let mut task = move |request, partition, revoked| {
            own(request, partition, revoked, notice, start.clone())
        };
        let service = &self.service.inner;
        let _running = service.delay_closing()?;
        loop {
            let ended = unless(service.draining.wait(), self.take_part(&mut tasks, &mut task));
            let ended = ended.await.unwrap_or_else(Err);
            tasks.revoke(|_| true);
            if let Some(result) = ended.transpose() {
                while tasks.running.next().await.is_some() {}
                return result;
            }
        }
    }

    /// Joins the group, and follows the plan. Returns a job's output, or `None` if the membership
    /// is lost.
    async fn take_part<T, F>(
        &self,
        tasks: &mut Tasks<F>,
        task: &mut impl FnMut(Request, u32, Latch<()>) -> F,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = Result<Option<T>, Error>>,
    {
        let join = self.request(self.clone()).acquire();
        let membership = match unless(tasks.first_result(), join).await {
            Ok(membership) => membership?,
            Err(result) => return result.map(Some),
        };
        let term = membership.term();
        let fence = term.fence();
        let plan = Followed::value(self.service.client(), self.paths.plan.clone());
        let mut ended = pin!(unless(term.states().lost(), self.maintain_plan(term, plan.clone())));
        loop {
            let data = match unless(tasks.first_result(), unless(&mut ended, plan.changed())).await
            {
                Ok(Ok(data)) => data?.unwrap_or_default(),
                Ok(Err(ended)) => return ended.unwrap_or(Ok(())).map(|()| None),
                Err(result) => return result.map(Some),
            };
            let share = share_of(&data, fence.path.name());
            tasks.revoke(|partition| !share.contains(&partition));
            for partition in share {
                if let Entry::Vacant(entry) = tasks.assigned.entry(partition) {
                    let path = self.paths.owners.join(&partition.to_string())?;
                    let request = self.request(Owner { path, membership: fence.clone() });
                    tasks.running.push(task(
                        request,
                        partition,
                        entry.insert(Latch::new()).clone(),
                    ));
                }
            }
        }
    }

    /// Revises the plan when it is outdated. Returns if the group's znodes were deleted.
    ///
    /// The oldest member does so at once. Each of the others waits longer, and so acts only if all
    /// older ones have stalled.
    async fn maintain_plan(&self, term: &Term, plan: Followed<Option<Bytes>>) -> Result<(), Error> {
        let client = self.service.client();
        let own = term.fence().path;
        let count = Followed::value(client, self.paths.owners.clone());
        let scope = Scope::EphemeralChildren;
        let members =
            Followed::<Znodes>::start(client, self.paths.members.clone(), scope, Arc::clone);
        // The first change of each is its initial value.
        plan.changed().await?;
        count.changed().await?;
        members.changed().await?;
        let changed = || async {
            match unless(members.changed(), unless(plan.changed(), count.changed())).await {
                Ok(Ok(changed) | Err(changed)) => changed.map(drop),
                Err(changed) => changed.map(drop),
            }
        };
        loop {
            let (Some(old), Some(stored)) = (plan.get(), count.get()) else {
                return self.service.sleep(RETRY_DELAY).await;
            };
            let count = parse_count(&self.paths.owners, &stored)?.value;
            let znodes = members.get();
            let names = znodes.iter().map(|(path, address)| (path.name(), address));
            let names: BTreeMap<_, _> = names.filter(|(name, _)| is_member(name)).collect();
            let rank = names.keys().take_while(|name| **name != own.name()).count() as u32;
            if let Err(changed) = unless(changed(), self.service.sleep(TAKEOVER_DELAY * rank)).await
            {
                changed?;
                continue;
            }
            let parsed = Plan::parse(&old)
                .ok_or_else(|| conflict(&self.paths.plan, &old, "a plan of partitions"))?;
            let is_listed = names.contains_key(own.name());
            let revised = is_listed.then(|| parsed.revise(&names, count, &*self.options.strategy));
            let Some(data) = revised.transpose()?.flatten() else {
                changed().await?;
                continue;
            };
            let path = self.paths.plan.clone();
            let is_current = Guard {
                path: path.clone(),
                check: Check::Value { is: Relation::Equal, to: old.clone() },
            };
            match term.txn(Txn::new(Op::Set { path, data, version: None }).guard(is_current)).await
            {
                Ok(_) => {}
                Err(error) if error.failed_guard().is_some() => {
                    self.service.sleep(RETRY_DELAY).await?
                }
                Err(error) => self.service.inner.back_off(error).await?,
            }
        }
    }

    fn request(&self, recipe: impl Recipe + 'static) -> Request {
        Request { data: self.options.address.clone(), ..Request::new(&self.service, Ok(recipe)) }
    }

    async fn join(&self, attempt: &Attempt) -> Result<Claim, Error> {
        let Paths { root, members, plan, owners } = self.paths.clone();
        let count = self.options.count;
        let definition = Definition {
            path: root,
            marker: "quorate:partitions",
            size: None,
            is_container: false,
            is_shared: false,
            parts: vec![
                (members.clone(), Bytes::new()),
                (plan, Bytes::new()),
                (owners.clone(), format!("{COUNT_MARKER}{count}").into()),
            ],
        };
        definition.ensure(attempt.inner()).await?;
        let (stored, _) = attempt.inner().read(owners.clone()).await?.ok_or(Error::PlaceLost)?;
        let stored = parse_count(&owners, &stored)?;
        if count != stored.value && !(stored.is_set && count < stored.value) {
            return Err(Error::Conflict {
                path: definition.path,
                found: format!("{} partitions", stored.value),
                expected: format!("{count} (`grow_partitions` raises the number)"),
            });
        }
        let znode = members.join(&format!("{}{MEMBER_SUFFIX}", attempt.unique_name()))?;
        match attempt.claim(Txn::all([attempt.create(znode, CreateMode::Ephemeral)])).await {
            Err(error) if error.is_no_node() => Err(Error::PlaceLost),
            claimed => claimed?.1.ok_or(Error::PlaceLost),
        }
    }
}

impl Recipe for GroupMember {
    fn path(&self) -> &Path {
        &self.paths.root
    }

    fn acquire<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Result<Claim, Error>> {
        Box::pin(self.join(attempt))
    }
}

impl<T, F: Future<Output = Result<Option<T>, Error>>> Tasks<F> {
    /// Runs the tasks until one has a job's output or an error. This is cancel safe.
    async fn first_result(&mut self) -> Result<T, Error> {
        while let Some(ended) = self.running.next().await {
            if let Some(result) = ended.transpose() {
                return result;
            }
        }
        pending().await
    }

    fn revoke(&mut self, is_revoked: impl Fn(u32) -> bool) {
        self.assigned.retain(|partition, revoked| !(is_revoked(*partition) && revoked.set(())));
    }
}

/// The time that a member leaves to each older one to revise the plan.
const TAKEOVER_DELAY: Duration = Duration::from_secs(2);

//! A workload on the calls of a bare node, which it makes on the node inside its host.
//!
//! It shares the registers, the queue, the lock and the election with the workloads on handles, so
//! `Journal` compares both kinds of client with each other. This file checks that calls take effect
//! in order (`call order`), and that the events of each call are in sequence (`call events`).

use std::{collections::BTreeMap, mem, time::Duration};

use super::{
    contender::Resource,
    journal::{Journal, QUEUE},
    worker::{REGISTERS, RESOURCES, seen},
};
use crate::{
    base::{
        id::{Lineage, Zxid},
        op::{self, CreateMode, Op, Outcome},
        path::Path,
    },
    client::{Changes, Error},
    core::node::{CallId, Event, Fence, Node},
    sim::{
        Instance, Rng,
        check::{Operation, Seen},
    },
};

#[derive(Debug, Default)]
pub(super) struct NodeCalls {
    /// The name of this workload in the journal.
    name: String,
    /// The reads and writes without a result.
    pending: BTreeMap<CallId, Request>,
    lasting: BTreeMap<CallId, Lasting>,
    /// The position from which the next watch resumes.
    position: Option<(Lineage, Zxid)>,
    /// The fence of an earlier holder, whose writes must not follow those of a later one.
    stale: Option<(Resource, Fence)>,
    /// The latest call among the writes that have succeeded, and the zxid after it.
    last_write: Option<(CallId, Zxid)>,
    /// The token of the last leader that was reported.
    leader_token: Zxid,
    next_at: Duration,
}

#[derive(Debug)]
enum Request {
    /// An operation on a register, with its id in the history.
    Register(usize),
    /// An item of the queue, with its name.
    Item(String),
    Fenced(Resource, Zxid),
    /// A put of this value, which only this workload writes.
    OwnPut,
    /// A read of that znode, which must not see this value, because its put was called later.
    OwnRead(u64),
}

#[derive(Debug)]
struct Lasting {
    kind: Kind,
    is_held: bool,
    fence: Option<Fence>,
    /// The time of the release, or `None` once that was called.
    release_at: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// The index in `RESOURCES`.
    Claim(usize),
    Ephemeral,
    Lease,
    Watch,
    Leader,
}

impl NodeCalls {
    pub(super) fn awaited(&self) -> Option<&'static str> {
        (self.pending.len() + self.lasting.len() > 0).then_some("a call on its node")
    }

    pub(super) fn poll(&mut self, journal: &mut Journal, at: &mut Instance<'_>) {
        let Some(host) = at.host.take() else { return };
        let events = mem::take(&mut host.call_events);
        let node = host.node_mut();
        // This succeeds only before the first call. A member that heals gets another node, and the
        // outcomes of the calls on the previous one stay unknown.
        if node.set_session_ttl(journal.ttl()).is_ok() {
            let name = format!("calls-{}-{}", at.node, next_value(journal));
            *self = Self { name, ..Self::default() };
        } else if let Err((check, why)) =
            events.into_iter().try_for_each(|it| self.handle(it, journal))
        {
            journal.broken(check, format!("{}: {why}", self.name));
        }

        for (&call, lasting) in &mut self.lasting {
            journal.contested |= lasting.is_held;
            if lasting.release_at.take_if(|due| journal.over || at.now >= *due).is_some() {
                node.release(call);
            }
        }
        if at.now >= self.next_at && !journal.over {
            self.next_at = at.now + at.rng.exponential(2 * journal.pace);
            // A call fails at once only on a node that has ended.
            let _ = if at.rng.chance(300_000) {
                self.start_lasting(node, journal, at)
            } else {
                self.request(node, journal, at.rng)
            };
        }
        at.host = Some(host);
    }

    fn start_lasting(
        &mut self,
        node: &mut Node,
        journal: &mut Journal,
        at: &mut Instance<'_>,
    ) -> Result<(), Error> {
        let kinds = [
            Kind::Claim(0),
            Kind::Claim(1),
            Kind::Ephemeral,
            Kind::Lease,
            Kind::Watch,
            Kind::Leader,
        ];
        let kind = kinds[at.rng.below(kinds.len() as u64) as usize];
        if self.lasting.values().any(|lasting| lasting.kind == kind) {
            return Ok(());
        }
        let call = match kind {
            Kind::Claim(index) => {
                let Resource { path, election, .. } = RESOURCES[index];
                let call = if election {
                    node.join_election(path, self.name.clone())?
                } else {
                    node.lock(path)?
                };
                journal.add_call(path, at.node, call);
                call
            }
            Kind::Ephemeral => {
                let call = node.create_ephemeral(EPHEMERAL, self.name.clone())?;
                journal.add_call(EPHEMERAL, at.node, call);
                call
            }
            Kind::Lease => {
                let call = node.grant_lease(journal.ttl())?;
                journal.lease_calls.insert(at.node, call);
                call
            }
            Kind::Watch => match self.position {
                Some(position) => {
                    journal.watches.armed(&self.name, position.1);
                    node.resume_watch("/", position)?
                }
                None => node.watch_tree("/")?,
            },
            Kind::Leader => node.follow_leader(RESOURCES[1].path)?,
        };
        let release_at = Some(at.now + at.rng.between(Duration::ZERO, Duration::from_secs(5)));
        self.lasting.insert(call, Lasting { kind, is_held: false, fence: None, release_at });
        Ok(())
    }

    fn request(
        &mut self,
        node: &mut Node,
        journal: &mut Journal,
        rng: &mut Rng,
    ) -> Result<(), Error> {
        if self.pending.len() >= PENDING_MAX {
            return Ok(());
        }
        let value = next_value(journal);
        let data = value.to_string().into();
        let register = rng.below(REGISTERS);
        let path: Path = format!("/register-{register}").parse()?;
        let (call, request) = match rng.below(6) {
            0 => (
                node.get(path)?,
                Request::Register(journal.linear.begin(register, Operation::Read)),
            ),
            1 => {
                let call = node.txn(Op::Set { path, data, version: None }.into())?;
                let operation = Operation::Set { value, expected: None };
                (call, Request::Register(journal.linear.begin(register, operation)))
            }
            2 => {
                // Each item counts as a writer of its own, because a failure leaves a gap.
                let name = format!("{}-{value}", self.name);
                let path = Path::sequential_prefix(&format!("{QUEUE}/i-"))?;
                let (data, mode) = (format!("{name} 1").into(), CreateMode::PersistentSequential);
                (node.txn(Op::Create { path, data, mode, acl: None }.into())?, Request::Item(name))
            }
            3 => {
                let own = format!("/by-calls/{}", self.name);
                self.pending.insert(node.get(&own)?, Request::OwnRead(value));
                (node.put(own, data)?, Request::OwnPut)
            }
            _ => {
                let mut held = self.lasting.values().filter_map(|lasting| {
                    match (lasting.kind, &lasting.fence) {
                        (Kind::Claim(index), Some(fence)) => {
                            Some((RESOURCES[index], fence.clone()))
                        }
                        _ => None,
                    }
                });
                let Some((resource, fence)) = self.stale.take().or(held.next_back()) else {
                    return Ok(());
                };
                let set = Op::Set { path: resource.written.parse()?, data, version: None };
                (node.txn_fenced(&fence, set.into())?, Request::Fenced(resource, fence.token()))
            }
        };
        self.pending.insert(call, request);
        Ok(())
    }

    fn handle(
        &mut self,
        event: Event,
        journal: &mut Journal,
    ) -> Result<(), (&'static str, String)> {
        let unexpected = |event: &Event| Err(("call events", format!("unexpected {event:?}")));
        let Some(call) = event.call() else { return Ok(()) };
        if let Some(request) = self.pending.remove(&call) {
            journal.answered += 1;
            return self.finish(request, event, journal).map_err(|why| ("call order", why));
        }
        let Some(lasting) = self.lasting.get_mut(&call) else { return unexpected(&event) };
        match (lasting.kind, event) {
            (Kind::Claim(_) | Kind::Ephemeral, Event::Acquired { fence, .. })
                if !lasting.is_held =>
            {
                (lasting.is_held, lasting.fence) = (true, Some(fence));
            }
            (Kind::Lease, Event::Granted { .. }) if !lasting.is_held => lasting.is_held = true,
            (kind, Event::Lost { .. }) if lasting.is_held => {
                lasting.is_held = false;
                if let (Kind::Claim(index), Some(fence)) = (kind, lasting.fence.take()) {
                    self.stale = Some((RESOURCES[index], fence));
                }
                if kind != Kind::Claim(1) {
                    self.lasting.remove(&call);
                }
            }
            (Kind::Watch, Event::Loaded { view, .. }) => {
                journal.watches.armed(&self.name, view.zxid());
                self.position = Some((view.lineage(), view.zxid()));
            }
            (Kind::Watch, Event::Changed { position, changes, .. }) => {
                self.position = Some(position);
                // The watches of the handles ask for no data.
                let events =
                    changes.into_iter().map(|it| op::Event { after: None, ..it }).collect();
                let told = journal.watches.told(&self.name, &Changes { zxid: position.1, events });
                told.map_err(|why| ("watches", why))?;
            }
            (Kind::Leader, Event::Leader { leader: None, .. }) => {}
            (Kind::Leader, Event::Leader { leader: Some((_, token)), .. })
                if token >= self.leader_token =>
            {
                self.leader_token = token;
            }
            (_, Event::Released { .. } | Event::Failed { .. }) if lasting.release_at.is_none() => {
                _ = self.lasting.remove(&call)
            }
            (Kind::Ephemeral, Event::Failed { .. })
            | (_, Event::Failed { error: Error::Closed { .. }, .. })
                if !lasting.is_held =>
            {
                self.lasting.remove(&call);
            }
            (_, event) => return unexpected(&event),
        }
        Ok(())
    }

    /// Records the result of a read or a write.
    fn finish(
        &mut self,
        request: Request,
        event: Event,
        journal: &mut Journal,
    ) -> Result<(), String> {
        if let Event::Written { call, zxid, .. } = event {
            if let Some(last) =
                self.last_write.replace((call, zxid)).filter(|it| it.0 > call || it.1 > zxid)
            {
                return Err(format!("{call:?} was written at {zxid}, after {last:?}"));
            }
            journal.watches.acknowledged(zxid);
        }
        let number = |data: &[u8]| String::from_utf8_lossy(data).parse().unwrap_or(u64::MAX);
        match (request, event) {
            (Request::Register(entry), Event::Value { znode, .. }) => {
                let found = znode.map(|(data, stat)| Seen::Found(number(&data), stat.version));
                journal.linear.end(entry, found.unwrap_or(Seen::NoNode));
            }
            (Request::Register(entry), Event::Written { outcome: Outcome::Set { stat }, .. }) => {
                journal.linear.end(entry, Seen::Set(stat.version));
            }
            (Request::Register(entry), Event::Failed { error, .. }) => match seen(Err(&error)) {
                Some(seen) => journal.linear.end(entry, seen),
                None => journal.linear.refused(entry),
            },
            (Request::Item(name), Event::Written { .. }) => journal.queued.acknowledged(&name, 1),
            (Request::Item(name), Event::Failed { error, .. }) if !error.outcome_unknown() => {
                journal.queued.refused(&name, 1);
            }
            (Request::Fenced(resource, token), Event::Written { zxid, .. }) => {
                journal.wrote(resource.path, zxid, token)
            }
            (Request::OwnRead(later), Event::Value { znode: Some((data, _)), .. })
                if number(&data) >= later =>
            {
                return Err(format!("a read has seen {data:?}, which was put after it"));
            }
            (Request::OwnRead(_), Event::Value { .. })
            | (Request::OwnPut, Event::Written { .. })
            | (_, Event::Failed { .. }) => {}
            (request, event) => return Err(format!("{request:?} has ended with {event:?}")),
        }
        Ok(())
    }
}

fn next_value(journal: &mut Journal) -> u64 {
    journal.next_value += 1;
    journal.next_value
}

/// The ephemeral znode that all nodes try to create.
const EPHEMERAL: &str = "/by-calls/ephemeral";
/// The limit on the reads and writes without a result.
const PENDING_MAX: usize = 6;

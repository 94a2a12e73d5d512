//! Drives a bare `Node`, without a host, threads or handles.
//!
//! Three members run an election in virtual time. Its winner fails, and another takes over.
//! A `Host` does the work of `Member` below for you; see docs/embedding.md.
//!
//! `cargo run -p quorate --example embed --no-default-features --features wal`

use std::{
    collections::BTreeMap, error::Error, hash::BuildHasher, path::Path, process::ExitCode,
    time::Duration,
};

use quorate::{
    ClusterId, Config, NodeId, Now, Zxid,
    error::{Detach, SubmitError},
    node::{
        Message, Node, Output, Request, Seq, WatchId,
        recipes::{Action, Election, Failure, Input, Layout, State},
    },
    tree::{Filter, Identities, List, Secret, Txn, Watch},
    wal::Wal,
};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const TICK: Duration = Duration::from_millis(50);
const TTL: Duration = Duration::from_secs(2);

/// A node, its log, and a candidate that campaigns through it.
struct Member {
    node: Node,
    wal: Wal,
    election: Election,
    session: Session,
    watches: BTreeMap<WatchId, Filter>,
    /// The response to an action that the node has refused. It waits for the next tick, because the
    /// election would repeat the action immediately.
    refusal: Option<Input>,
    outbox: Vec<Message>,
}

enum Session {
    None,
    Opening,
    Open { last_write: Seq, renew_at: Duration },
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Result {
    let ids: Vec<NodeId> = (1..=3).filter_map(NodeId::new).collect();
    let data = tempfile::tempdir()?;
    let mut members = BTreeMap::new();
    for &id in &ids {
        members.insert(id, Member::open(data.path(), id, &ids)?);
    }
    for step in 1..4_000 {
        let now = Now { mono: TICK * step, wall_ms: 0 };
        let mut network = Vec::new();
        for (&id, member) in &mut members {
            member.tick(now)?;
            network.extend(member.outbox.drain(..).map(|message| (id, message)));
        }
        for (from, message) in network {
            if let Some(member) = members.get_mut(&message.to) {
                member.receive(from, message)?;
            }
        }
        let leader = members.iter().find_map(|(&id, it)| match it.election.state(now.mono) {
            State::Held { token, .. } => Some((id, token)),
            _ => None,
        });
        if let Some((id, token)) = leader {
            println!("after {:?} member {id} is the leader, with fencing token {token}", now.mono);
            if members.len() < ids.len() {
                return Ok(());
            }
            // The leader crashes. The others take over once its session has expired.
            members.remove(&id);
        }
    }
    Err("no leader was elected".into())
}

impl Member {
    fn open(data: &Path, id: NodeId, ids: &[NodeId]) -> Result<Self> {
        let cluster = ClusterId::named("embed");
        let config = Config::founding(cluster, id, ids.iter().copied()).tick_interval(TICK);
        let (wal, restored) = Wal::open(&data.join(id.to_string()), cluster, id)?;
        let mut node = Node::open(config.build()?, restored)?;
        // In production, make this request only once, when an operator asks for a new cluster.
        node.found();
        Ok(Self {
            node,
            wal,
            election: Election::new(Layout::Curator, "/app/leader".parse()?),
            session: Session::None,
            watches: BTreeMap::new(),
            refusal: None,
            outbox: Vec::new(),
        })
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Result {
        // The node counts the frames that it rejects.
        let _ = self.node.step(from, message.bytes);
        self.drain()
    }

    fn tick(&mut self, now: Now) -> Result {
        self.drain()?;
        self.node.tick(now)?;
        self.maintain_session(now)?;
        if let Some(refusal) = self.refusal.take() {
            self.election.handle(refusal);
        }
        // Without these, the log never frees disk space. They may run on another thread.
        while let Some(chore) = self.wal.chore() {
            self.wal.chore_done(chore.run())?;
        }
        self.drain()
    }

    fn maintain_session(&mut self, now: Now) -> Result {
        match &mut self.session {
            Session::None => {
                let secret = Secret::from_bytes(random_bytes());
                let identities = Identities::none();
                self.node.submit(Request::OpenSession { secret, ttl: TTL, identities })?;
                self.session = Session::Opening;
            }
            Session::Open { last_write, renew_at } if now.mono >= *renew_at => {
                let Seq { session, epoch, acked, .. } = *last_write;
                self.node.submit(Request::KeepAlive { session, epoch, acked })?;
                *renew_at = now.mono + TTL / 3;
            }
            Session::Opening | Session::Open { .. } => {}
        }
        Ok(())
    }

    /// Processes the output of the node and the actions of the election, until neither has any.
    fn drain(&mut self) -> Result {
        loop {
            if let Some(ready) = self.node.ready() {
                self.outbox.extend(ready.messages);
                if let Some((write, token)) = ready.write {
                    self.wal.persist(&write)?;
                    self.node.confirm(token)?;
                }
                ready.outputs.into_iter().for_each(|output| self.deliver(output));
            } else if let Some(action) = self.election.action() {
                self.perform(action)?;
            } else if !self.node.has_more() {
                return self.node.ended().map_or(Ok(()), |ended| Err(ended.clone().into()));
            }
        }
    }

    /// Passes an output of the node to the election.
    fn deliver(&mut self, output: Output) {
        match output {
            Output::Session { result: Ok(attached), .. } => {
                let (session, epoch, seq) = (attached.session, attached.epoch, attached.last_seq);
                let last_write = Seq { session, epoch, seq, acked: seq };
                self.session = Session::Open { last_write, renew_at: Duration::ZERO };
                self.election.handle(Input::Renewed(attached.until));
                self.election.campaign(random_bytes(), "my address".into());
            }
            Output::Session { result: Err(_), .. } => self.session = Session::None,
            Output::Renewed { until, .. } => self.election.handle(Input::Renewed(until)),
            Output::Detached { cause, .. } => {
                self.session = Session::None;
                self.election.handle(Input::SessionOver { moved: cause == Detach::Moved });
            }
            Output::Reply { zxid, result, .. } => {
                // The election has one write in flight. After a timeout, that write is still open.
                let is_answered = !result.as_ref().is_err_and(|error| error.outcome_unknown());
                if let (Session::Open { last_write, .. }, true) = (&mut self.session, is_answered) {
                    last_write.acked = last_write.seq;
                }
                if let Some(result) = result.map_err(Failure::from).transpose() {
                    self.election.handle(Input::Replied { zxid, result });
                }
            }
            Output::Events { watch, events, .. } => {
                self.node.credit(watch, events.len() as u32);
                events.into_iter().for_each(|event| self.election.handle(Input::Event(event)));
            }
            Output::WatchEnded { watch, .. } => {
                if let Some(filter) = self.watches.remove(&watch) {
                    self.election.handle(Input::WatchEnded(filter));
                }
            }
            _ => {}
        }
    }

    /// Performs an action of the election. It has seen only this node's outputs, so the node's own
    /// tree is recent enough for its reads.
    fn perform(&mut self, action: Action) -> Result {
        let zxid = self.node.zxid();
        match action {
            Action::Submit(txn) => {
                let result = self.submit(txn).err().map(Err);
                self.refusal = result.map(|result| Input::Replied { zxid, result });
            }
            Action::List { path, after, .. } => {
                let list = after.into_iter().fold(List::of(path), List::after);
                let result = self.node.view().list(&list).map_err(Failure::Op).map(|page| {
                    let names = page.children.into_iter().map(|child| child.name).collect();
                    (names, page.resume.is_some())
                });
                self.election.handle(Input::Listed { zxid, result });
            }
            Action::Get { path, .. } => {
                let result = self.node.view().read(&path).map(Some).map_err(Failure::Op);
                self.election.handle(Input::Read { zxid, result });
            }
            Action::Watch { filter, from } => self.watch(filter, from)?,
            Action::Unwatch(filter) => {
                if let Some((&watch, _)) = self.watches.iter().find(|(_, it)| **it == filter) {
                    self.watches.remove(&watch);
                    self.node.unwatch(watch);
                }
            }
            other => return Err(format!("unsupported action {other:?}").into()),
        }
        Ok(())
    }

    fn submit(&mut self, txn: Txn) -> std::result::Result<(), Failure> {
        let Session::Open { last_write, .. } = &mut self.session else {
            return Err(Failure::NotDone);
        };
        let seq = Seq { seq: last_write.seq + 1, ..*last_write };
        self.node.submit(Request::SessionTxn { seq, txn })?;
        // A refused write does not use up its sequence number.
        *last_write = seq;
        Ok(())
    }

    fn watch(&mut self, filter: Filter, from: Zxid) -> Result {
        match self.node.watch(Watch { from: Some(from), ..Watch::of(filter.clone(), 16) }) {
            Ok(armed) => drop(self.watches.insert(armed.id, filter)),
            Err(SubmitError::Compacted { .. }) => self.election.handle(Input::WatchEnded(filter)),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// Returns bytes derived from the random keys of the standard library's hasher. An application
/// would use the `getrandom` crate.
fn random_bytes() -> [u8; 16] {
    let random = || u128::from(std::hash::RandomState::new().hash_one(0));
    (random() << 64 | random()).to_le_bytes()
}

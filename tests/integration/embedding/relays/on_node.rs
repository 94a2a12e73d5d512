//! The coordination of a relay on the bare node.

use quorate::{
    Path,
    disk::Disk,
    driver::SystemClock,
    node::{CallId, Event, Fence, Node},
    tree::Op,
};

use super::*;

pub(super) struct OnNode {
    node: Node,
    disk: Disk,
    clock: SystemClock,
    election: CallId,
    lease: CallId,
    announcement: Option<CallId>,
    lock: Option<CallId>,
    values: BTreeMap<Path, Bytes>,
}

impl Coordination for OnNode {
    fn open(config: Config, directory: &Directory, _: Waker) -> Result<Self> {
        let (mut node, disk) = Disk::open(config, directory)?;
        node.set_session_ttl(TTL)?;
        let election = node.join_election("/leader", node.id().to_string())?;
        let lease = node.grant_lease(LEASE_TTL)?;
        node.watch_tree("/fleet")?;
        let (clock, values) = (SystemClock::start(), BTreeMap::new());
        Ok(Self { node, disk, clock, election, lease, announcement: None, lock: None, values })
    }

    fn receive(&mut self, from: NodeId, bytes: Bytes) -> Result {
        let _ = self.node.step(from, bytes); // the node counts the frames that it rejects
        Ok(())
    }

    fn drive(&mut self, send: &mut dyn FnMut(NodeId, Bytes)) -> Result<Duration> {
        self.node.tick(self.clock.now())?;
        while let Some(ready) = self.node.ready() {
            ready.messages.into_iter().for_each(|message| send(message.to, message.bytes));
            self.disk.persist(&mut self.node, ready.write);
            ready.events.into_iter().try_for_each(|event| self.handle(event))?;
        }
        Ok(self.node.timeout(self.clock.now())?)
    }

    fn value(&self, path: &str) -> Option<Bytes> {
        self.values.get(path).cloned()
    }

    fn leader_token(&self) -> Option<u64> {
        Some(self.held(self.election)?.token().as_u64())
    }

    fn put_as_leader(&mut self, path: &str, value: String) -> Result {
        self.put_fenced(self.election, path, value)
    }

    fn request_lock(&mut self) {
        self.lock = self.lock.or_else(|| self.node.lock("/lock").ok());
    }

    fn lock_token(&self) -> Option<u64> {
        Some(self.held(self.lock?)?.token().as_u64())
    }

    fn put_and_unlock(&mut self, path: &str, value: String) -> Result {
        if let Some(lock) = self.lock.take() {
            self.put_fenced(lock, path, value)?;
            self.node.release(lock);
        }
        Ok(())
    }
}

impl OnNode {
    fn held(&self, call: CallId) -> Option<Fence> {
        self.node.held(call, self.clock.now())
    }

    fn put_fenced(&mut self, call: CallId, path: &str, value: String) -> Result {
        if let Some(fence) = self.held(call) {
            self.node.put_fenced(&fence, path, value)?;
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result {
        match event {
            Event::Granted { .. } => self.announce()?,
            Event::Failed { call, .. } if Some(call) == self.announcement => self.announce()?,
            Event::Lost { call } if call == self.lease => {
                self.lease = self.node.grant_lease(LEASE_TTL)?
            }
            Event::Lost { call } if Some(call) == self.lock => self.lock = None,
            Event::Loaded { view, .. } => {
                let znodes = view.subtree(&"/fleet".parse()?)?;
                self.values = znodes.map(|(path, data, _)| (path, data)).collect();
            }
            Event::Changed { changes, .. } => {
                for change in changes {
                    match change.after {
                        Some(after) => self.values.insert(change.path, after.data),
                        None => self.values.remove(&change.path),
                    };
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn announce(&mut self) -> Result {
        if let lease @ Some(_) = self.node.held_lease(self.lease, self.clock.now()) {
            let path = format!("/fleet/relays/{}", self.node.id()).parse()?;
            let put = Op::PutLeased { path, data: "up".into(), lease };
            self.announcement = Some(self.node.txn(put.into())?);
        }
        Ok(())
    }
}

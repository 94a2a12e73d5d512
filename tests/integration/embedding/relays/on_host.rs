//! The coordination of a relay on a host.

use quorate::{
    Error, Host, Service,
    client::{Completion, Lease, LeaseState, Written},
    service::{Candidate, HeldLock, Mirror},
    tree::Op,
};

use super::*;

pub(super) struct OnHost {
    host: Host,
    service: Service,
    candidate: Slot<Candidate>,
    mirror: Slot<Mirror>,
    lease: Slot<Lease>,
    announcement: Option<Completion<Written>>,
    lock: Slot<HeldLock>,
}

/// A handle that is missing, on its way, or there.
enum Slot<T> {
    Empty,
    Pending(Box<dyn FnMut() -> Option<std::result::Result<T, Error>>>),
    Full(T),
}

impl<T> Slot<T> {
    fn request<F>(&mut self, service: &Service, call: impl FnOnce(&Service) -> F)
    where
        F: Future<Output = std::result::Result<T, Error>> + 'static,
    {
        if let Self::Empty = self {
            let (mut call, client) = (Box::pin(call(service)), service.client().clone());
            *self = Self::Pending(Box::new(move || client.poll(call.as_mut())));
        }
    }

    fn poll(&mut self) -> Result {
        let Self::Pending(call) = self else { return Ok(()) };
        match call() {
            Some(Ok(handle)) => *self = Self::Full(handle),
            Some(Err(error)) if error.is_transient() => *self = Self::Empty,
            Some(Err(error)) => return Err(error.into()),
            None => {}
        }
        Ok(())
    }

    fn get(&self) -> Option<&T> {
        if let Self::Full(handle) = self { Some(handle) } else { None }
    }
}

impl Coordination for OnHost {
    fn open(config: Config, directory: &Directory, waker: Waker) -> Result<Self> {
        let mut host = Host::builder(config).open(directory)?;
        host.set_waker(waker);
        let service = Service::with_ttl(host.client(), TTL);
        let (candidate, mirror, lease, lock) = (Slot::Empty, Slot::Empty, Slot::Empty, Slot::Empty);
        Ok(Self { host, service, candidate, mirror, lease, announcement: None, lock })
    }

    fn receive(&mut self, from: NodeId, bytes: Bytes) -> Result {
        self.host.inbox().deliver(from, bytes);
        Ok(())
    }

    fn drive(&mut self, send: &mut dyn FnMut(NodeId, Bytes)) -> Result<Duration> {
        let turn = self.host.turn(self.host.now());
        turn.messages.into_iter().for_each(|message| send(message.to, message.bytes));
        if let Some(ended) = turn.ended {
            return Err(ended.into());
        }
        let name = self.host.id().to_string();
        self.candidate.request(&self.service, |it| it.join_election("/leader", name));
        self.candidate.poll()?;
        self.mirror.request(&self.service, |it| it.mirror("/fleet"));
        self.mirror.poll()?;
        if let Slot::Full(mirror) = &mut self.mirror {
            mirror.next_timeout(Duration::ZERO).transpose()?;
        }
        self.keep_lease()?;
        self.lock.poll()?;
        // A guard never gets its lock back, and blocks the others until it is dropped.
        if self.lock.get().is_some_and(|lock| !lock.term().is_held()) {
            self.lock = Slot::Empty;
        }
        Ok(turn.timeout)
    }

    fn value(&self, path: &str) -> Option<Bytes> {
        Some(self.mirror.get()?.znodes().get(path)?.data.clone())
    }

    fn leader_token(&self) -> Option<u64> {
        Some(self.candidate.get()?.term()?.token().as_u64())
    }

    fn put_as_leader(&mut self, path: &str, value: String) -> Result {
        if let Some(term) = self.candidate.get().and_then(Candidate::term) {
            drop(term.put(path, value));
        }
        Ok(())
    }

    fn request_lock(&mut self) {
        self.lock.request(&self.service, |it| it.lock("/lock").acquire());
    }

    fn lock_token(&self) -> Option<u64> {
        let term = self.lock.get()?.term();
        term.is_held().then(|| term.token().as_u64())
    }

    fn put_and_unlock(&mut self, path: &str, value: String) -> Result {
        if let Slot::Full(lock) = std::mem::replace(&mut self.lock, Slot::Empty) {
            drop(lock.term().put(path, value));
        }
        Ok(())
    }
}

impl OnHost {
    /// `Service::register` does this, but not for a znode whose name the caller chooses.
    fn keep_lease(&mut self) -> Result {
        let has_failed =
            matches!(self.announcement.as_mut().and_then(Completion::try_take), Some(Err(_)));
        if has_failed || self.lease.get().is_some_and(|lease| lease.state() == LeaseState::Lost) {
            (self.lease, self.announcement) = (Slot::Empty, None);
        }
        self.lease.request(&self.service, |it| it.grant_lease(LEASE_TTL));
        self.lease.poll()?;
        if let (Some(lease), None) = (self.lease.get(), &self.announcement) {
            let path = format!("/fleet/relays/{}", self.host.id()).parse()?;
            let put = Op::PutLeased { path, data: "up".into(), lease: Some(lease.id()) };
            self.announcement = Some(self.service.txn(put.into()));
        }
        Ok(())
    }
}

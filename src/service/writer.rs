//! The writes that a [`Service`](super::Service) and a [`Term`] have in common.
//!
//! Both reach the queue only through this type, so each write of a term has its fence. The
//! [`WriteOrigin`] of a write selects the session and the fence.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    Term, inner::Inner, recipes::Additions, registry::Registry, with_path, writes::WriteOrigin,
};
use crate::{
    base::{
        mutant::Mutant,
        op::{ChildRange, Op, Txn},
    },
    client::{Client, Completion, Deletion, Error, Written},
};

/// The handle through which a write is made.
#[derive(Clone)]
pub(super) enum Writer {
    Service(Arc<Inner>),
    /// The writes are fenced by this term.
    Term(Term),
}

impl Writer {
    pub(super) fn put(&self, path: &str, data: Bytes) -> Completion<()> {
        with_path(path, |path| self.write(Txn::new(Op::Put { path, data }).lasting()))
    }

    pub(super) fn put_with_ttl(&self, path: &str, data: Bytes, ttl: Duration) -> Completion<()> {
        with_path(path, |path| self.write(Op::PutWithTtl { path, data, ttl }.into()))
    }

    pub(super) fn delete(&self, path: &str) -> Completion<()> {
        with_path(path, |path| self.write(Op::DeleteIfPresent { path }.into()))
    }

    pub(super) fn txn(&self, txn: Txn) -> Completion<Written> {
        self.queue(|service, origin| service.txn(origin, txn))
    }

    pub(super) fn delete_tree(&self, path: &str) -> Completion<Deletion> {
        // `Service::delete_tree` promises to go on if its result is dropped, whereas
        // `Service::delete_in_steps` promises to cancel the remaining steps.
        with_path(path, |path| self.client().run(Deletion::of_tree(path, self.submitter())))
    }

    pub(super) fn delete_in_steps(&self, range: ChildRange) -> Completion<Deletion> {
        Deletion::of_range(self.client(), range, self.submitter())
    }

    /// Returns the function that submits the steps of a deletion.
    pub(super) fn submitter(&self) -> impl Fn(Txn) -> Completion<Written> + Send + Sync + use<> {
        // Each step must pass through this writer, so that the steps of a term are fenced.
        let writer = if Mutant::DeletionUnfenced.active() {
            self.service().map_or_else(|_| self.clone(), Self::Service)
        } else {
            self.clone()
        };
        move |txn| writer.txn(txn)
    }

    /// Returns the waiting additions to counters. A term has its own, because a write has only one
    /// fence.
    pub(super) fn additions(&self) -> &Registry<Mutex<Additions>> {
        match self {
            Self::Service(service) => &service.additions,
            Self::Term(term) => term.additions(),
        }
    }

    /// Returns the service, unless this is a term that has ended.
    pub(super) fn service(&self) -> Result<Arc<Inner>, Error> {
        match self {
            Self::Service(service) => Ok(Arc::clone(service)),
            Self::Term(term) => term.service(),
        }
    }

    pub(super) fn client(&self) -> &Client {
        match self {
            Self::Service(service) => &service.client,
            Self::Term(term) => term.client(),
        }
    }

    /// Queues a write whose result has no value.
    fn write(&self, txn: Txn) -> Completion<()> {
        self.queue(|service, origin| service.write(origin, txn))
    }

    /// Calls `push` with the service and the origin of a write. A term that has ended fails at once
    /// instead.
    fn queue<T>(
        &self,
        push: impl FnOnce(&Arc<Inner>, WriteOrigin) -> Completion<T>,
    ) -> Completion<T> {
        match self {
            Self::Service(service) => push(service, WriteOrigin::Service),
            Self::Term(term) => match term.service() {
                Ok(service) => push(&service, WriteOrigin::Term(term.clone())),
                Err(lost) => Completion::ready(Err(lost)),
            },
        }
    }
}

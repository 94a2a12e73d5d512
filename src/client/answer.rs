//! The result of a read, and its conversion to the type that the caller expects.

use std::task::Waker;

use bytes::Bytes;

use crate::{
    client::{Error, NodeGone, completion::Promise},
    id::Zxid,
    op::{Acl, LeaseStat, Owned, Page, Quota, Stat, Usage},
    request::ReadOutcome,
    task::wake,
};

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Answer {
    /// The zxid at which the tree was read.
    pub zxid: Zxid,
    /// The value that was read.
    pub outcome: ReadOutcome,
}

/// The promise of a read's answer.
#[derive(Debug)]
pub(crate) enum ReadPromise {
    Any(Promise<Answer>),
    Get(Promise<(Bytes, Stat)>),
    Exists(Promise<Option<Stat>>),
    List(Promise<Page>),
    Acl(Promise<(Acl, Stat)>),
    Quota(Promise<Option<(Quota, Usage)>>),
    Lease(Promise<LeaseStat>),
    Owned(Promise<Owned>),
    Descendants(Promise<(u64, bool)>),
}

impl ReadPromise {
    /// Fills the promise, and adds its waker to `wakers` to be woken in a batch.
    pub(crate) fn fill_quietly(self, answer: Result<Answer, Error>, wakers: &mut Vec<Waker>) {
        use ReadOutcome as Found;
        match self {
            Self::Any(it) => it.fill_quietly(answer, wakers),
            Self::Get(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Node { data, stat } => Some((data, stat)),
                    _ => None,
                }),
                wakers,
            ),
            Self::Exists(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Exists(stat) => Some(stat),
                    _ => None,
                }),
                wakers,
            ),
            Self::List(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Listed(page) => Some(page),
                    _ => None,
                }),
                wakers,
            ),
            Self::Acl(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Acl { acl, stat } => Some((acl, stat)),
                    _ => None,
                }),
                wakers,
            ),
            Self::Quota(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Quota(quota) => Some(quota),
                    _ => None,
                }),
                wakers,
            ),
            Self::Lease(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Lease(stat) => Some(stat),
                    _ => None,
                }),
                wakers,
            ),
            Self::Owned(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Owned(owned) => Some(owned),
                    _ => None,
                }),
                wakers,
            ),
            Self::Descendants(it) => it.fill_quietly(
                picked(answer, |found| match found {
                    Found::Descendants { nodes, more } => Some((nodes, more)),
                    _ => None,
                }),
                wakers,
            ),
        }
    }

    pub(crate) fn refuse(self, error: Error) {
        let mut wakers = Vec::new();
        self.fill_quietly(Err(error), &mut wakers);
        wakers.into_iter().for_each(wake);
    }

    /// Fails the read because the node has stopped.
    pub(crate) fn close(self, gone: &NodeGone) {
        self.refuse(gone.error(false));
    }
}

fn picked<T>(
    answer: Result<Answer, Error>,
    pick: impl FnOnce(ReadOutcome) -> Option<T>,
) -> Result<T, Error> {
    pick(answer?.outcome).ok_or(Error::Taken)
}

//! The reads of a service that wait for its earlier writes.
//!
//! A read has no session, so the cluster would not order it behind those writes.

use std::{collections::VecDeque, task::Waker, time::Duration};

use super::{Arrival, QUEUED_MAX};
use crate::{
    client::{Client, Completion, Error, answer::Reply, call::Call, completion::Decode},
    core::request::{Output, Read, RequestError},
    service::inner::Inner,
};

/// The waiting reads, in call order.
#[derive(Default)]
pub(super) struct WaitingReads(VecDeque<WaitingRead>);

struct WaitingRead {
    /// The read waits for the writes at lower positions.
    position: u64,
    /// The time from which the timeout counts, here and after the read is sent.
    since: Duration,
    request: Box<ReadRequest>,
}

pub(super) struct ReadRequest {
    read: Read,
    reply: Reply,
}

impl Inner {
    /// Makes a read after the earlier writes of this service. One timeout covers both.
    pub(in crate::service) fn read_after_writes<T: Send + 'static>(
        &self,
        read: Read,
        decode: impl Decode<Output, T>,
    ) -> Completion<T> {
        let (completion, reply) = self.client.decoding(decode);
        let intake = self.writes.intake.lock();
        if intake.is_registered {
            self.push(intake, Arrival::Read(Box::new(ReadRequest { read, reply })));
        } else {
            drop(intake);
            self.client.call(Call::Read { read, reply });
        }
        completion
    }
}

impl WaitingReads {
    pub(super) fn push(&mut self, position: u64, request: Box<ReadRequest>, now: Duration) {
        if self.0.len() >= QUEUED_MAX {
            return request.reply.fill(Err(Error::Full { max: QUEUED_MAX }));
        }
        self.0.push_back(WaitingRead { position, since: now, request });
    }

    /// Sends the reads that precede the oldest unresolved write, unless they are cancelled.
    pub(super) fn send_before(&mut self, oldest_write: u64, client: &Client) {
        let count = self.0.partition_point(|waiting| waiting.position < oldest_write);
        for WaitingRead { since, request, .. } in self.0.drain(..count) {
            let ReadRequest { read, reply } = *request;
            if !reply.is_abandoned() {
                client.shared().mailbox.call_since(Some(since), Call::Read { read, reply });
            }
        }
    }

    /// Fails the reads whose deadline has passed. A write of a term can take longer than that.
    pub(super) fn time_out(&mut self, client: &Client, now: Duration, wakers: &mut Vec<Waker>) {
        while self.next_deadline(client).is_some_and(|deadline| deadline <= now) {
            let oldest = self.0.pop_front().expect("it has the deadline");
            let error = client.shared().start.timeout_error(RequestError::TimedOut);
            oldest.request.reply.fill_quietly(Err(error), wakers);
        }
    }

    pub(super) fn next_deadline(&self, client: &Client) -> Option<Duration> {
        self.0.front().map(|oldest| client.call_deadline(oldest.since))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

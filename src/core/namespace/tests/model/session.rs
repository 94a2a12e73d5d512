//! The model's sessions: opening, attaching, sequence numbers, closing and expiry.
//!
//! Every deadline counts from `base_us`, which is the clock plus a margin of one tick.

use std::collections::BTreeMap;

use super::{Lease, Model, reply_bytes};
use crate::{
    base::{
        id::{LeaseId, NodeId, Origin, SecretHash, SessionId, Zxid},
        op::{Identities, LimitName, OpError, Reply, Txn},
    },
    core::{
        command::KeepAlive,
        namespace::{Applied, SessionState},
    },
};

impl Model {
    pub(in crate::core::namespace) fn session(&self, id: SessionId) -> Option<SessionState> {
        let lease = self.sessions.get(&id)?;
        Some(SessionState {
            id,
            epoch: lease.epoch,
            ttl_us: lease.ttl_us,
            deadline_us: lease.deadline_us,
            last_seq: lease.last_seq,
            acked: lease.acked,
            keep_alive: lease.keep_alive,
            window_count: lease.replies.len() as u64,
            window_bytes: lease.replies.values().map(reply_bytes).sum(),
        })
    }

    /// Decides whether the command `seq` of a session is applied now. Otherwise returns its reply:
    /// a refusal, or the cached reply to a retry.
    ///
    /// `keeps` is the acknowledged number and the transaction of a command whose reply will be
    /// cached. It is `None` for a close, which needs no room in the reply window.
    #[expect(clippy::result_large_err, reason = "a reply is what there is to tell")]
    pub(super) fn admit(
        &mut self,
        id: SessionId,
        epoch: u64,
        seq: u64,
        keeps: Option<(u64, &Txn)>,
    ) -> Result<(), Reply> {
        let zxid = Zxid::new(self.zxid);
        let refuse = |error| Err(Reply { zxid, result: Err(error) });
        let Some(lease) = self.sessions.get_mut(&id) else {
            return refuse(OpError::SessionEnded { session: id });
        };
        if lease.epoch != epoch {
            return refuse(OpError::Moved { session: id, epoch: lease.epoch });
        }
        let expected = lease.last_seq + 1;
        if seq > expected {
            return refuse(OpError::Gap { expected, actual: seq });
        }
        lease.acknowledge(keeps.map_or(0, |it| it.0));
        if seq < expected {
            return match lease.replies.get(&seq) {
                Some(reply) => Err(reply.clone()),
                None => refuse(OpError::AlreadyAcknowledged { seq }),
            };
        }
        let Some((_, txn)) = keeps else {
            return Ok(());
        };
        // The reply window must have room for the largest reply that the transaction can have. That
        // is a fixed 192 bytes, plus the largest of these: half of the window if there are results
        // of reads or of several operations, the size of the paths, and 4,096 bytes.
        let results = match txn.may_have_large_result() {
            true => self.parameters.window_bytes_max / 2,
            false => 0,
        };
        let count = lease.replies.len() as u64 + 1;
        let bytes = lease.replies.values().map(reply_bytes).sum::<u64>() + 192;
        let bytes = bytes + results.max(4096).max(txn.path_bytes() as u64);
        for (limit, value, max) in [
            (LimitName::WindowCount, count, self.parameters.window_count_max),
            (LimitName::WindowBytes, bytes, self.parameters.window_bytes_max),
        ] {
            if value > max {
                return refuse(OpError::Limit { limit, value, max });
            }
        }
        Ok(())
    }

    /// Opens a session, or repeats the opening of the one with this secret. Also returns the epoch
    /// of the attachment that this has replaced, if any.
    pub(super) fn open(
        &mut self,
        origin: &Origin,
        (secret, identities): (SecretHash, Identities),
        ttl_us: u64,
    ) -> (Result<SessionState, OpError>, Option<u64>) {
        let opener = Some((origin.node, origin.boot_nonce));
        let base_us = self.clock_us + self.parameters.tick_us;
        let known = self.sessions.iter_mut().find(|it| it.1.secret == secret);
        let Some((&id, lease)) = known else {
            return (self.open_new(opener, (secret, identities), ttl_us), None);
        };
        // A repeat from the opener's boot is a retry, and must have the same identities. One from
        // elsewhere takes the session over with the epoch 2, but only if the session still has its
        // first attachment. Any other is a late duplicate.
        let moved_from = match (lease.opener, lease.epoch) {
            (same, _) if same == opener && lease.identities != identities => {
                return (Err(OpError::OtherIdentities { session: id }), None);
            }
            (same, _) if same == opener => None,
            (Some(_), 1) => {
                (lease.epoch, lease.opener, lease.keep_alive) = (2, opener, 0);
                lease.identities = identities;
                Some(1)
            }
            (_, epoch) => return (Err(OpError::Moved { session: id, epoch }), None),
        };
        lease.deadline_us = base_us + lease.ttl_us;
        (Ok(self.session(id).unwrap()), moved_from)
    }

    fn open_new(
        &mut self,
        opener: Option<(NodeId, u64)>,
        (secret, identities): (SecretHash, Identities),
        ttl_us: u64,
    ) -> Result<SessionState, OpError> {
        let base_us = self.clock_us + self.parameters.tick_us;
        let value = self.sessions.len() as u64 + 1;
        if value > self.parameters.sessions_max {
            return Err(OpError::Limit {
                limit: LimitName::Sessions,
                value,
                max: self.parameters.sessions_max,
            });
        }
        let ttl_us = ttl_us.clamp(self.parameters.ttl_us_min, self.parameters.ttl_us_max);
        let id = SessionId::new(self.next_session).unwrap();
        self.next_session += 1;
        let lease = Lease {
            secret,
            ttl_us,
            deadline_us: base_us + ttl_us,
            epoch: 1,
            opener,
            last_seq: 0,
            acked: 0,
            keep_alive: 0,
            identities,
            replies: BTreeMap::new(),
        };
        self.sessions.insert(id, lease);
        // Opening a session takes a zxid.
        self.commit(Vec::new());
        Ok(self.session(id).unwrap())
    }

    pub(super) fn attach(
        &mut self,
        id: SessionId,
        secret: SecretHash,
        epoch: u64,
        identities: Identities,
    ) -> Result<SessionState, OpError> {
        let base_us = self.clock_us + self.parameters.tick_us;
        let Some(lease) = self.sessions.get_mut(&id) else {
            return Err(OpError::SessionEnded { session: id });
        };
        if lease.secret != secret {
            return Err(OpError::BadSecret { session: id });
        }
        if lease.epoch >= epoch {
            return Err(OpError::Moved { session: id, epoch: lease.epoch });
        }
        (lease.epoch, lease.opener) = (epoch, None);
        lease.identities = identities;
        lease.keep_alive = 0;
        lease.deadline_us = base_us + lease.ttl_us;
        Ok(self.session(id).unwrap())
    }

    pub(super) fn expire(&mut self, id: LeaseId) -> Applied {
        // Sessions and additional leases take their ids from one sequence, so `id` names at most
        // one.
        let session = SessionId::new(id.as_u64()).unwrap();
        match (self.sessions.get(&session), self.granted.get(&id)) {
            (Some(lease), _) if lease.deadline_us <= self.clock_us => {
                let epoch = lease.epoch;
                self.end(session);
                Applied::Expired { session, epoch }
            }
            (_, Some(granted)) if granted.deadline_us <= self.clock_us => {
                let session = granted.session;
                let events = self.end_lease(id);
                self.commit(events);
                Applied::LeaseExpired { lease: id, session }
            }
            _ => Applied::NotExpired { lease: id },
        }
    }

    /// Applies a keep-alive, and returns whether it has renewed its session or lease.
    pub(super) fn keep_alive(&mut self, item: &KeepAlive) -> bool {
        let base_us = self.clock_us + self.parameters.tick_us;
        if let Some(id) = item.lease {
            let session = self.sessions.get(&item.session);
            let attached = session.is_some_and(|it| it.epoch == item.epoch);
            // `heard` is the epoch and the number of the lease's latest keep-alive. Only a newer
            // one from the current attachment of the lease's own session renews it.
            return match self.granted.get_mut(&id) {
                Some(change)
                    if attached
                        && change.session == item.session
                        && change.heard < (item.epoch, item.number) =>
                {
                    change.heard = (item.epoch, item.number);
                    change.deadline_us = base_us + change.ttl_us;
                    true
                }
                _ => false,
            };
        }
        match self.sessions.get_mut(&item.session) {
            Some(lease) if lease.epoch == item.epoch && lease.keep_alive < item.number => {
                lease.keep_alive = item.number;
                lease.deadline_us = base_us + lease.ttl_us;
                lease.acknowledge(item.acked);
                true
            }
            _ => false,
        }
    }

    /// Removes a session, its leases and all their znodes, in one transaction.
    pub(super) fn end(&mut self, id: SessionId) {
        let owned = self.owned(id);
        let events = owned.iter().map(|path| self.unlink(path)).collect();
        self.sessions.remove(&id);
        self.granted.retain(|_, it| it.session != id);
        self.commit(events);
    }
}

impl Lease {
    /// Drops the cached replies up to `acked`. A client cannot acknowledge a command that has not
    /// been applied, or take an acknowledgement back.
    fn acknowledge(&mut self, acked: u64) {
        self.acked = self.acked.max(acked.min(self.last_seq));
        self.replies.retain(|seq, _| *seq > self.acked);
    }
}

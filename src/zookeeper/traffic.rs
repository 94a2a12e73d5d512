//! Packet counts and request latencies of connections.

use std::time::Duration;

use crate::zookeeper::{code::OpCode, record::RequestHeader};

/// Traffic statistics of a connection over an interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub(crate) struct Traffic {
    /// The number of packets received. A four-letter word counts as one.
    pub received: u64,
    /// The number of bytes received.
    pub received_bytes: u64,
    /// The number of responses and events that were sent or queued.
    pub sent: u64,
    /// The latency of all requests.
    pub latency: Latency,
    /// The latency of reads, and of all other requests that are not writes, such as pings.
    pub reads: Latency,
    /// The latency of writes.
    pub updates: Latency,
    pub(super) last: Option<LastAnswer>,
}

/// Request latency statistics, in whole milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub(crate) struct Latency {
    /// The number of responses.
    pub count: u64,
    /// The sum of all latencies.
    pub sum_ms: u64,
    /// The minimum latency, or 0 if there were no responses.
    pub min_ms: u64,
    /// The maximum latency.
    pub max_ms: u64,
}

/// The last response of a connection, which ZooKeeper's command `cons` reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LastAnswer {
    /// ZooKeeper's abbreviation of the operation.
    pub(super) op: &'static str,
    /// The last xid (request id) that the client has chosen. Pings and other special requests have
    /// fixed negative ids, which are not recorded.
    pub(super) xid: Option<i32>,
    pub(super) zxid: i64,
    /// The time of the response, on the listener's clock.
    pub(super) at: Duration,
    pub(super) latency_ms: u64,
}

impl Traffic {
    /// Adds the statistics of a later interval.
    pub(crate) fn absorb(&mut self, later: &Self) {
        self.received += later.received;
        self.received_bytes += later.received_bytes;
        self.sent += later.sent;
        self.latency.absorb(&later.latency);
        self.reads.absorb(&later.reads);
        self.updates.absorb(&later.updates);
        if let Some(last) = later.last {
            // An interval that had only pings has no xid, and keeps the earlier one.
            let xid = last.xid.or(self.last.and_then(|previous| previous.xid));
            self.last = Some(LastAnswer { xid, ..last });
        }
    }

    /// Records a request that arrived at `since` and was answered at `now`.
    pub(super) fn answered(
        &mut self,
        header: &RequestHeader,
        (since, now): (Duration, Duration),
        zxid: i64,
    ) {
        let latency_ms = u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        let op = OpCode::from_number(header.op);
        let sample =
            Latency { count: 1, sum_ms: latency_ms, min_ms: latency_ms, max_ms: latency_ms };
        let is_write = op.is_some_and(OpCode::is_write);
        let of_kind = if is_write { &mut self.updates } else { &mut self.reads };
        of_kind.absorb(&sample);
        self.latency.absorb(&sample);
        self.sent += 1;
        // Negative xids are reserved by the protocol.
        let xid = Some(header.xid)
            .filter(|xid| *xid >= 0)
            .or(self.last.and_then(|previous| previous.xid));
        let op = op.map_or("NA", abbreviation);
        self.last = Some(LastAnswer { op, xid, zxid, at: now, latency_ms });
    }
}

impl Latency {
    /// Returns the mean latency, rounded to four decimal places as in ZooKeeper.
    pub(crate) fn average_ms(&self) -> f64 {
        if self.count == 0 {
            return 0.0;
        }
        (self.sum_ms as f64 / self.count as f64 * 10_000.0).round() / 10_000.0
    }

    fn absorb(&mut self, later: &Self) {
        if later.count == 0 {
            return;
        }
        let is_first = self.count == 0;
        // Without samples, the minimum is 0, which must not count as a sample.
        self.min_ms = if is_first { later.min_ms } else { self.min_ms.min(later.min_ms) };
        self.max_ms = self.max_ms.max(later.max_ms);
        self.count += later.count;
        self.sum_ms = self.sum_ms.saturating_add(later.sum_ms);
    }
}

/// Returns the abbreviation that ZooKeeper's `FinalRequestProcessor` uses.
fn abbreviation(op: OpCode) -> &'static str {
    match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => "CREA",
        OpCode::Delete | OpCode::DeleteContainer => "DELE",
        OpCode::Exists => "EXIS",
        OpCode::GetData => "GETD",
        OpCode::SetData => "SETD",
        OpCode::GetAcl => "GETA",
        OpCode::SetAcl => "SETA",
        OpCode::GetChildren | OpCode::GetChildren2 => "GETC",
        OpCode::Sync => "SYNC",
        OpCode::Ping => "PING",
        OpCode::Check => "CHEC",
        OpCode::Multi => "MULT",
        OpCode::MultiRead => "MLTR",
        OpCode::Reconfig => "RECO",
        OpCode::CheckWatches => "CHKW",
        OpCode::RemoveWatches => "REMW",
        OpCode::SetWatches => "SETW",
        OpCode::SetWatches2 => "STW2",
        OpCode::GetEphemerals => "GETE",
        OpCode::GetAllChildrenNumber => "GETACN",
        OpCode::AddWatch => "ADDW",
        OpCode::WhoAmI => "HOMI",
        OpCode::CreateSession => "SESS",
        OpCode::CloseSession => "CLOS",
        OpCode::Auth | OpCode::Sasl | OpCode::Error => "NA",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_add_up_to_the_statistics_of_all_their_requests() {
        let mut total = Traffic::default();
        for (op, ms) in [(OpCode::GetData, 4), (OpCode::SetData, 9), (OpCode::GetData, 2)] {
            let mut interval = Traffic { received: 1, received_bytes: 30, ..Traffic::default() };
            let header = RequestHeader { xid: 1, op: op.number() };
            interval.answered(&header, (Duration::ZERO, Duration::from_millis(ms)), 0);
            total.absorb(&interval);
            // An empty interval must not lower the minimum to 0.
            total.absorb(&Traffic::default());
        }
        assert_eq!((total.received, total.received_bytes, total.sent), (3, 90, 3));
        assert_eq!(total.latency, Latency { count: 3, sum_ms: 15, min_ms: 2, max_ms: 9 });
        assert_eq!(total.reads, Latency { count: 2, sum_ms: 6, min_ms: 2, max_ms: 4 });
        assert_eq!(total.updates, Latency { count: 1, sum_ms: 9, min_ms: 9, max_ms: 9 });
    }
}

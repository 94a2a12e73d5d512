//! Clusters without founders, whose instances find each other through an external record
//! (docs/design/anchor.md).
//!
//! - `record.rs` has the content of the anchor, and its text format.
//! - `register.rs` schedules the reads and writes, and keeps their latest result.
//! - `protocol.rs` decides whether to join, found, renew or stop. `facts.rs` has its inputs and
//!   outputs, and `rescue.rs` its handling of an operator's rescue.
//! - `protocol/founding.rs` has the waits before a founding, and the founder's write.
//! - `protocol/renewal.rs` and `protocol/recovery.rs` add the rules of automatic recovery, for the
//!   leader and for the other instances.
//! - `protocol/outage.rs` lets a leader serve through an outage of the anchor, while its voters
//!   promise not to start a recovery. It also reports on such outages.
//! - `protocol/restart.rs` keeps a restarted member from reviving a cluster that was replaced.
//! - `protocol/invitation.rs` keeps the writes of other instances out of the way of the renewals.
//! - `protocol/tie_break.rs` makes and claims the offer with which one of two voters goes on alone.
//! - `protocol/departure.rs` has the times of an orderly stop, and `protocol/idling.rs` shortens
//!   the wait for a new cluster if the last voter is killed while it waits for a successor.
//! - `protocol/positions.rs` and `activity.rs` carry the schedules to the next cluster.
//! - `votes.rs` chooses the voters.
//! - `task.rs` makes the calls to the application's [`Anchor`]. No other file here does I/O.

mod activity;
mod facts;
#[cfg(any(test, fuzzing))]
#[path = "../../../fuzz/harness/anchor.rs"]
pub(crate) mod fuzzing;
mod protocol;
mod record;
mod register;
mod rescue;
mod task;
#[cfg(test)]
mod tests;
mod votes;

use std::{future::Future, io};

pub(super) use self::{
    facts::{Facts, InstanceStanding, KeptData, MemberFacts, Step, Successor, UnstartedStore},
    protocol::{OUTAGE_MARGIN, Protocol, SpaceShortage, running_record},
    task::{AnchorTask, OnReply, UnspawnedTask},
    votes::{ClusterView, MemberView},
};
pub(crate) use self::{
    protocol::Patience,
    record::{Record, State},
    register::{AnchorCall, AnchorReply, AnchorRequest},
    votes::{PROBATION, VOTERS},
};

/// One small record with compare-and-set, through which instances without disks or stable names
/// find their cluster. Pass it to [`Builder::anchor`](super::Builder::anchor).
///
/// The crate `quorate-anchors` has anchors for a Kubernetes Lease, a PostgreSQL row and an object
/// in a bucket, and a conformance test for other implementations.
///
/// # Requirements
///
/// - The record is text of several lines and less than 16 KiB. It must be stored unchanged.
/// - [`replace`](Self::replace) must be atomic, and must compare with the latest value.
/// - The record must never return to an earlier value, as it can after a failover to an
///   asynchronous replica.
/// - A member makes one call at a time, and drops a call that has not finished after 5 s. The next
///   call must work regardless, on a new connection if necessary.
///
/// No value is ever written twice, so the text of the record can serve as its version.
///
/// # Examples
///
/// An anchor for the members of one process:
///
/// ```
/// use std::{io, sync::{Arc, Mutex}};
///
/// #[derive(Clone, Default)]
/// struct InMemory(Arc<Mutex<Option<String>>>);
///
/// impl quorate::member::Anchor for InMemory {
///     async fn read(&mut self) -> io::Result<Option<String>> {
///         Ok(self.0.lock().unwrap().clone())
///     }
///
///     async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
///         let mut record = self.0.lock().unwrap();
///         if record.as_deref() != old {
///             return Ok(false);
///         }
///         *record = Some(new.to_owned());
///         Ok(true)
///     }
/// }
/// ```
pub trait Anchor: Send + 'static {
    /// Returns the record, or `None` if there is none. The result may be stale.
    ///
    /// # Errors
    ///
    /// The member tries again after an error, and shows its message to the operator.
    fn read(&mut self) -> impl Future<Output = io::Result<Option<String>>> + Send;

    /// Stores `new` only if the record is exactly `old`, where `None` means that there is no
    /// record. Returns `true` only if it is known to have done so.
    ///
    /// # Errors
    ///
    /// After an error or `false`, the write may still take effect. The member finds that out with
    /// its next read.
    fn replace(
        &mut self,
        old: Option<&str>,
        new: &str,
    ) -> impl Future<Output = io::Result<bool>> + Send;
}

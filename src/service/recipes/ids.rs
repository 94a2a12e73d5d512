//! Unique ids, reserved in blocks.
//!
//! The znode stores the first id that no source has reserved. A source raises that number by a
//! block, and then hands out the ids of the block from memory.
//!
//! A cluster with an anchor can be replaced by one with an empty tree, which has forgotten that
//! number. Each such cluster therefore has an *allotment*, a range of ids that no other cluster
//! uses. Any other cluster loses reservations only in a restore or a rescue, after which the number
//! jumps as far as the zxids have.

use std::{
    fmt,
    ops::Range,
    str,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    check_range,
    definition::{check_unused, conflict},
};
use crate::{
    base::{id::Zxid, mutant::Mutant, op::reserved, path::Path},
    client::Error,
    core::{
        namespace::{RESTORE_JUMP, may_have_been_restored},
        request::{Consistency, ReadOp},
    },
    service::{
        Operation, Service,
        inner::{Inner, Latch},
        parse_path,
        writer::Writer,
    },
    sys::task::Until,
};

/// # Unique ids
impl Service {
    /// Returns a source of unique ids, which reserves `block` of them with each write to `path`.
    /// If more callers than that are waiting, one write reserves as many blocks as they need.
    /// Instances may use different block sizes.
    #[doc(alias = "sequence", alias = "allocator", alias = "unique_id")]
    pub fn ids(&self, path: impl AsRef<str>, block: u32) -> Ids {
        // An invalid argument is kept in place of the path, and `next` reports it.
        let path = check_range("block size", block, u32::MAX).and(parse_path(path));
        Ids {
            service: Arc::clone(&self.inner),
            path,
            block,
            first: 1,
            state: Arc::default(),
            lacks_anchor: Arc::default(),
        }
    }
}

/// A source of ids that are unique in the cluster. Clones share one block.
///
/// The ids of one source grow. Those of different sources interleave, and the rest of a block is
/// lost when its source is dropped, so keep the source.
///
/// After a restore or a rescue, the ids skip those that the lost cluster may have issued. They jump
/// as far as the fencing tokens: by 2^40 plus the Unix time in microseconds, about 1.8 * 10^15. Two
/// restores of one backup are thus a million ids apart for each second between them. A path that is
/// first used in such a cluster starts at its current token. Ids repeat if the znode is deleted.
///
/// In a cluster with an [anchor](crate::member::Builder::anchor), ids do not repeat after a rescue
/// or in an empty tree either. They start at the first fencing token of the cluster, which is at
/// least 2^40, and each cluster has 2^39 of them for each path.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let orders = service.ids("/ids/orders", 1_000);
/// let id = orders.next().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Ids {
    service: Arc<Inner>,
    path: Result<Path, Error>,
    /// The number of ids in a block.
    block: u32,
    /// The lowest id that this source may hand out.
    first: u64,
    state: Arc<Mutex<State>>,
    /// Whether the cluster is known to have no anchor. It can never gain one.
    lacks_anchor: Arc<AtomicBool>,
}

/// The state that the clones of a source share.
#[derive(Default)]
struct State {
    /// The ids of the current block that have not been handed out.
    reserved: Range<u64>,
    /// The result of the reservation in progress, which all callers wait for.
    reserving: Option<Latch<Result<(), Error>>>,
    /// The number of callers that wait for that reservation, including any that were cancelled.
    waiting: u64,
}

impl Ids {
    /// Returns a source whose ids are at least `first`, for example to continue the numbering of
    /// another system. The default is 1.
    #[must_use]
    pub fn starting_at(self, first: u64) -> Self {
        // The new source must not share the current block, which may have lower ids.
        Self { first, state: Arc::default(), ..self }
    }

    /// Returns the next id. This sends no request until the block is used up.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Conflict`] if the path has another use, and otherwise as
    /// [`Service::update`] does. It is always safe to call this again.
    pub fn next(&self) -> Operation<'static, u64> {
        let ids = self.clone();
        Operation::new(&self.service.client, async move {
            // The parent has the same block.
            if ids.service.client.is_forked() {
                return Err(Error::Forked);
            }
            loop {
                let reserving = {
                    let mut state = ids.state.lock();
                    if let Some(id) = state.reserved.next() {
                        return Ok(id);
                    }
                    state.waiting += 1;
                    state.reserving.get_or_insert_with(|| ids.start_reserving()).clone()
                };

                // This sleep ends only if the host stops, and with it the task that reserves.
                let stopped = ids.service.client.sleep(Duration::MAX);
                match reserving.wait().until(stopped).await {
                    Ok(reserved) => reserved?,
                    Err(()) => {
                        // A reservation that was applied only wastes its ids, so its outcome does
                        // not matter to the caller.
                        return Err(Error::stopped_without_effect());
                    }
                }
            }
        })
    }

    /// Reserves a block on the host, so that a caller that is cancelled does not hold up the
    /// others.
    fn start_reserving(&self) -> Latch<Result<(), Error>> {
        let ids = self.clone();
        let done = Latch::new();
        let result = done.clone();
        self.service.client.spawn(async move {
            let reserved = ids.reserve().await;
            // After an error there are no ids, and the next caller starts another reservation.
            *ids.state.lock() =
                State { reserved: reserved.clone().unwrap_or_default(), ..State::default() };
            done.set(reserved.map(drop));
        });
        result
    }

    /// Reserves a block from the ids that the current cluster may issue.
    async fn reserve(&self) -> Result<Range<u64>, Error> {
        let mut allotment = self.allotment().await?;
        loop {
            let block = self.reserve_within(&allotment).await;
            // If the cluster was replaced meanwhile, the block may come from the allotment of its
            // predecessor, whose reservations are forgotten.
            let current = self.allotment().await?;
            if current == allotment {
                return block;
            }
            allotment = current;
        }
    }

    /// Returns the ids that this cluster may issue. With an anchor, they lie between the first zxid
    /// of this cluster and that of any cluster that replaces it.
    async fn allotment(&self) -> Result<Range<u64>, Error> {
        if !self.lacks_anchor.load(Ordering::Relaxed) {
            // Only a cluster with an anchor has this znode, which is written at its founding.
            let founded = Path::new(reserved::FOUNDED).expect("reserved paths are valid");
            match self.service.client.exists(&founded, Consistency::Linearizable).await? {
                Some(stat) => {
                    let first = stat.mzxid.as_u64();
                    // The next cluster starts `RESTORE_JUMP` (2^40) above the highest zxid that its
                    // founder knows of. Using only half of that keeps the allotments far apart.
                    return Ok(first..first.saturating_add(RESTORE_JUMP / 2));
                }
                None => self.lacks_anchor.store(true, Ordering::Relaxed),
            }
        }
        Ok(0..u64::MAX)
    }

    /// Raises the stored number by a block within `allotment`, and returns that block.
    async fn reserve_within(&self, allotment: &Range<u64>) -> Result<Range<u64>, Error> {
        let path = self.path.clone()?;
        let (stored, stat) = self.service.read(path.clone()).await?.unzip();
        let zxid = self.service.client.read(ReadOp::Barrier, Consistency::Linearizable).await?.zxid;
        // An empty znode has no `MARKER` yet, but may be the path of a lock or an election.
        // `check_unused` takes the marker only to name the expected use in its error.
        if let Some(stat) = stat.filter(|stat| stat.data_length == 0) {
            check_unused(&self.service, &path, &stat, MARKER.trim_end().as_bytes()).await?;
        }

        let written_at = stat.filter(|stat| stat.data_length > 0).map(|stat| stat.mzxid);
        let jump = self.jump_after_restore(written_at, zxid).await?;

        // The reads may have waited for a quorum. If this task has the only reference to the state,
        // the source and all its callers have gone since, and nobody could use the block.
        if Arc::strong_count(&self.state) == 1 {
            return Ok(0..0);
        }

        let writer = Writer::Service(Arc::clone(&self.service));
        let next_block = |old: Option<Bytes>| {
            // A source that has written since the read has made the jump.
            let is_first =
                old.as_deref().unwrap_or_default() == stored.as_deref().unwrap_or_default();
            self.next_block(&path, old, allotment, if is_first { jump } else { 0 })
        };
        writer.modify_for_recipe(&path, next_block).await?
    }

    /// Returns the number of ids to skip because a restore or a rescue may have lost reservations.
    /// `written_at` is the zxid of the last one that the tree has, and `zxid` that of the tree.
    async fn jump_after_restore(&self, written_at: Option<Zxid>, zxid: Zxid) -> Result<u64, Error> {
        // With an anchor, the allotment skips those ids.
        let is_restored = self.lacks_anchor.load(Ordering::Relaxed)
            && match written_at {
                Some(written_at) => may_have_been_restored(written_at, zxid),
                // The lost cluster may have created the znode after its backup.
                None => !self.service.client.status().await?.predecessors.is_empty(),
            };
        Ok(if is_restored { zxid.as_u64() - written_at.unwrap_or_default().as_u64() } else { 0 })
    }

    /// Chooses the block that follows the stored value `old` at a distance of `jump`. Returns the
    /// data to store, and the block.
    fn next_block(
        &self,
        path: &Path,
        old: Option<Bytes>,
        allotment: &Range<u64>,
        jump: u64,
    ) -> Result<(Bytes, Range<u64>), Error> {
        let start = match old.filter(|old| !old.is_empty()) {
            Some(old) => parse(&old).ok_or_else(|| conflict(path, &old, "a source of ids"))?,
            None => 0,
        };
        let start = start.max(self.first).max(allotment.start).saturating_add(jump);
        if self.first > allotment.end {
            let limit = format!("below {}, in this cluster with an anchor", allotment.end);
            return Err(Error::invalid("first id", self.first, limit));
        }

        let left = allotment.end.saturating_sub(start);
        let size = u64::from(self.block);
        if size > left {
            let limit = format!("at most the {left} ids that are left");
            return Err(Error::invalid("block size", self.block, limit));
        }

        // One write serves all waiting callers, even if they need several blocks.
        let needed = self.state.lock().waiting.next_multiple_of(size).max(size);
        // Near the end of the allotment, reserve a single block, which is known to fit.
        let end = start + if needed <= left { needed } else { size };
        let block = if Mutant::BlocksOverlap.active() { start..end + 1 } else { start..end };
        Ok((format!("{MARKER}{end}").into(), block))
    }
}

impl fmt::Debug for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ids").field("path", &self.path).field("block", &self.block).finish()
    }
}

/// Returns the first id that has not been reserved.
fn parse(data: &[u8]) -> Option<u64> {
    str::from_utf8(data).ok()?.strip_prefix(MARKER)?.parse().ok()
}

/// The start of the data of the znode. The first id that is not reserved follows it.
const MARKER: &str = "quorate:ids ";

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::{
        base::{
            config::AnchoredStart,
            id::{Lineage, Zxid},
        },
        service::tests::{sole_member, sole_member_with},
    };

    #[test]
    fn a_block_follows_the_stored_value_and_stays_within_the_allotment() {
        let testbed = sole_member();
        let service = Service::new(testbed.client(1));
        // The columns are the stored number, the source's lowest id, the number of waiting callers,
        // and the block or the name of the invalid argument. A block has 10 ids, and the allotment
        // is `100..200`.
        for (stored, first, waiting, expected) in [
            (5, 1, 1, Ok(100..110)),
            (120, 1, 1, Ok(120..130)),
            (120, 150, 1, Ok(150..160)),
            (120, 1, 11, Ok(120..140)),
            (180, 1, 11, Ok(180..200)),
            (185, 1, 11, Ok(185..195)),
            (190, 1, 1, Ok(190..200)),
            (191, 1, 1, Err("block size")),
            (120, 201, 1, Err("first id")),
        ] {
            let ids = service.ids("/ids", 10).starting_at(first);
            ids.state.lock().waiting = waiting;
            let old = Some(format!("{MARKER}{stored}").into());
            let block = match ids.next_block(&Path::root(), old, &(100..200), 0) {
                Ok((data, block)) => {
                    assert_eq!(parse(&data), Some(block.end));
                    Ok(block)
                }
                Err(Error::InvalidArgument { name, .. }) => Err(name),
                Err(error) => panic!("{error}"),
            };
            assert_eq!(block, expected, "after {stored}, from {first}, for {waiting} callers");
        }
    }

    #[test]
    fn a_block_is_reserved_again_if_the_allotment_has_changed_meanwhile() {
        // This is the first zxid of a cluster with an anchor, and so the start of its allotment.
        let first = 1 << 40;
        let mut testbed = sole_member_with(Some(AnchoredStart {
            positions: Vec::new(),
            lineage: Lineage::from_bytes([1; 16]),
            predecessors: Arc::default(),
            zxid: Zxid::new(first),
            recovery: None,
            inherited: 0,
            downtime: None,
        }));
        let ids = Service::new(testbed.client(1)).ids("/ids", 10);
        // The source first sees the allotment of another cluster, as if this one had replaced it.
        ids.lacks_anchor.store(true, Ordering::Relaxed);
        // Without a second reference to its state, the source would count as dropped, and reserve
        // nothing.
        let _application = ids.clone();
        let mut reserve = Box::pin(ids.reserve());
        assert!(reserve.as_mut().now_or_never().is_none());
        ids.lacks_anchor.store(false, Ordering::Relaxed);
        let block = testbed.until("a block", |_| reserve.as_mut().now_or_never()).unwrap();
        assert!(block.start >= first, "{block:?}");
    }

    #[test]
    fn one_write_reserves_the_blocks_of_all_waiting_callers() {
        let mut testbed = sole_member();
        let service = Service::new(testbed.client(1));
        let ids = service.ids("/ids", 10);
        let mut calls = Vec::from_iter((0..25).map(|_| ids.next()));
        for call in &mut calls {
            assert!(call.now_or_never().is_none());
        }
        testbed.until("an id", |_| (&mut calls[0]).now_or_never()).unwrap();
        // The 25 callers need three blocks of 10, and the ids start at 1.
        assert_eq!(testbed.wait(service.get("/ids")), Ok(Some("quorate:ids 31".into())));
    }
}

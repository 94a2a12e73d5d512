//! Executes the reads that are ready, and produces their responses.
//!
//! `Reads` decides when a read is ready. Pages are charged to the budget of the turn, and the page
//! of a scan can pause and continue in a later turn (docs/design/flow-control.md, "The budget of a
//! turn").
//!
//! A write needs several turns from its submission to its response, and would be slow if each of
//! those turns read a whole page of a concurrent scan. A drain therefore examines only a part of a
//! scan's page (`SCAN_PART_ZNODES`), and leaves the rest to the next drain.

use std::time::Duration;

use crate::{
    base::{
        flow::Stage,
        id::{SessionId, Zxid},
        op::{List, OpError},
    },
    core::{
        namespace::{PageReader, page_work},
        node::{Node, View, requests::reads::PendingRead},
        recipes::listing::trim_page,
        request::{Caller, Output, ReadOp, ReadOutcome, RequestError},
    },
};

impl Node {
    /// Answers the reads that the current tree can satisfy, as far as the budget allows.
    pub(in crate::core::node) fn answer_reads(&mut self) {
        self.answer_reads_before(None);
    }

    /// Like [`answer_reads`](Self::answer_reads), but also answers the reads that must precede the
    /// next write of the session `writer`, even if the budget is used up.
    pub(in crate::core::node) fn answer_reads_before(&mut self, writer: Option<SessionId>) {
        if self.is_stopped_or_quarantined() || self.reads.len() == 0 {
            return;
        }
        let zxid = self.namespace.zxid();
        // All reads share one view, which is created only if a read is ready.
        let mut view = None;
        loop {
            // This loop charges each read at once.
            let uncharged = Duration::ZERO;
            let has_budget = self.drain.budget.allows(Stage::Reads, uncharged);
            let Some(mut pending) =
                self.reads.next_ready(self.log.applied, zxid, has_budget, writer)
            else {
                break;
            };
            let view = view.get_or_insert_with(|| self.namespace.view());
            let visits_max = if writer.is_some() {
                // The page must be complete before the write is applied.
                usize::MAX
            } else {
                // A scan reads its page in parts. They grow with the number of reads that wait for
                // budget, so that many scans do not each take many drains.
                SCAN_PART_ZNODES * (1 + self.reads.deferred_len())
            };
            let result = self.execute_read(view, &mut pending, visits_max);
            self.drain.budget.charge(Stage::Reads, page_time(self.scans.take_read_bytes()));

            match result.transpose() {
                Some(result) => self.respond_to_read(&pending, zxid, result),
                None => {
                    // Let writes in before the next part of the page.
                    self.drain.budget.close(Stage::Reads);
                    self.reads.pause(pending);
                }
            }
        }
        // Dropping the view of a finished scan can be slow, so the caller of the node does it.
        self.drain.garbage.add(self.scans.take_dropped());
    }

    /// Executes a read on `view` with the permissions of its caller. Returns `None` if the read is
    /// a scan that has examined `visits_max` znodes without completing its page.
    fn execute_read(
        &mut self,
        view: &mut View,
        pending: &mut PendingRead,
        visits_max: usize,
    ) -> Result<Option<ReadOutcome>, OpError> {
        let identities = match &pending.read.caller {
            Caller::Plain(identities) => identities,
            // This fails if the session has ended, or was attached again after the read arrived.
            Caller::Session(id) => self.namespace.identities(*id, pending.position.epoch)?,
        };
        // The view then enforces the ACLs for these identities.
        view.show_to(identities.clone());

        let outcome = match &pending.read.op {
            ReadOp::Get(path) => {
                let (data, stat) = view.read(path)?;
                ReadOutcome::Node { data, stat }
            }
            ReadOp::Exists(path) => ReadOutcome::Exists(view.stat(path)?),
            ReadOp::List(list) => ReadOutcome::Listed(view.list(list)?),
            ReadOp::GetAcl(path) => {
                let (acl, stat) = view.acl(path)?;
                ReadOutcome::Acl { acl, stat }
            }
            ReadOp::Quota(path) => ReadOutcome::Quota(view.quota(path)?),
            ReadOp::Lease(lease) => {
                // A session sees only its own leases. A client that asks for a handle to an
                // existing lease (`keep_lease`) relies on this to check that the lease belongs to
                // its session.
                let session = pending.session();
                let stat =
                    view.lease(*lease).filter(|stat| session.is_none_or(|own| own == stat.session));
                ReadOutcome::Lease(stat.ok_or(OpError::NoLease { lease: *lease })?)
            }
            ReadOp::Owned { lease, after } => {
                let (owned, hidden) = view.owned_and_hidden(*lease, after.as_ref())?;
                // The outcome does not show this work, with which a caller could fill every turn.
                self.drain.budget.charge(Stage::Reads, page_time(hidden * VISITED_BYTES));
                ReadOutcome::Owned(owned)
            }
            ReadOp::Descendants { path, max } => {
                let (nodes, more) = view.descendants(path, (*max).min(ReadOp::DESCENDANTS_MAX))?;
                ReadOutcome::Descendants { nodes, more }
            }
            ReadOp::View => ReadOutcome::View(Box::new(view.clone())),
            ReadOp::Barrier => ReadOutcome::Barrier,
            ReadOp::Scan { list, snapshot } => {
                let reader = pending
                    .reader
                    .get_or_insert_with(|| Box::new(PageReader::new(List::clone(list), *snapshot)));
                let now = self.clock.now.mono;
                match self.scans.read(&self.namespace, identities, reader, visits_max, now)? {
                    Some((page, snapshot)) => ReadOutcome::Scanned { page, snapshot },
                    None => return Ok(None),
                }
            }
        };
        Ok(Some(outcome))
    }

    /// Charges a completed read to the budget, queues its response, and starts the reads of its
    /// session that have waited for it.
    fn respond_to_read(
        &mut self,
        pending: &PendingRead,
        zxid: Zxid,
        result: Result<ReadOutcome, OpError>,
    ) {
        let op = &pending.read.op;
        let bytes = result.as_ref().map_or(0, |outcome| read_bytes(op, outcome));
        self.drain.budget.charge(Stage::Reads, page_time(bytes));

        // The page is trimmed only after the charge, because all of it has been read.
        let mut result = result.map_err(RequestError::Op);
        // A contender for a lock lists the queue only to find its own position, so it is sent only
        // the names that decide that position.
        let contender = op.list().and_then(|list| list.range.contender());
        if let (Some(contender), Ok(ReadOutcome::Listed(page))) = (contender, &mut result) {
            trim_page(page, contender);
        }

        self.drain.outputs.push(Output::Read { ticket: pending.ticket, zxid, result });
        if let Some(session) = pending.session() {
            self.unblock(session);
        }
    }
}

/// Returns the work of a completed read, expressed as the size of a page that takes equally long.
/// Returns 0 for a scan, whose work `Scans` counts.
fn read_bytes(op: &ReadOp, outcome: &ReadOutcome) -> usize {
    match (op.list(), outcome) {
        (Some(list), ReadOutcome::Listed(page)) => page_work(list, page),
        (_, ReadOutcome::Owned(owned)) => owned.paths.len() * VISITED_BYTES,
        (_, ReadOutcome::Descendants { nodes, .. }) => *nodes as usize * VISITED_BYTES,
        _ => 0,
    }
}

/// Returns the time to build a page of `bytes`, and to encode it for a client.
fn page_time(bytes: usize) -> Duration {
    Duration::from_nanos(PAGE_BYTE_NANOS * bytes as u64)
}

/// The number of znodes of a scan's page that a drain examines, if no other page waits.
const SCAN_PART_ZNODES: usize = 512;
/// The number of bytes in a page that take about as long as visiting one znode.
const VISITED_BYTES: usize = 64;
/// The estimated time to build and encode one byte of a page.
const PAGE_BYTE_NANOS: u64 = 8;

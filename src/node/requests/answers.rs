//! Executing the reads that the applied state satisfies.

use std::time::Duration;

use crate::{
    flow::Stage,
    id::{Lineage, SessionId, Zxid},
    namespace::{PageReader, page_work},
    node::Node,
    op::{LeaseStat, List, OpError},
    recipes::listing::trim_page,
    request::{Caller, Output, ReadOp, ReadOutcome, RequestError},
};

impl Node {
    /// Answers the reads that the current tree can satisfy, as far as the budget allows.
    pub(in crate::node) fn answer_reads(&mut self) {
        self.answer_reads_before(None);
    }

    /// Also answers, whatever the budget, the reads that precede the next write of `writer`.
    pub(in crate::node) fn answer_reads_before(&mut self, writer: Option<SessionId>) {
        if self.is_out() || self.reads.len() == 0 {
            return;
        }
        let zxid = self.namespace.zxid();
        let mut view = None;
        loop {
            let has_budget = self.drain.budget.allows(Stage::Reads, Duration::ZERO);
            let Some(mut waiting) =
                self.reads.next_ready(self.log.applied, zxid, has_budget, writer)
            else {
                return self.drain.garbage.add(self.scans.take_dropped());
            };
            let view = view.get_or_insert_with(|| self.namespace.view());
            let who = match &waiting.read.caller {
                Caller::Plain(identities) => Ok(identities),
                Caller::Session(id) => self.namespace.identities(*id, waiting.position.epoch),
            };
            let session = waiting.session();
            // The parts grow with the backlog, so that many scans do not each take many drains.
            let looks = PART_LOOKS * (1 + self.reads.deferred_len());
            let looks = if writer.is_some() { usize::MAX } else { looks };
            let result = who.and_then(|who| {
                view.show_to(who.clone());
                let scan = |list: &List, at| {
                    let begin = || Box::new(PageReader::new(list.clone(), at));
                    let reader = waiting.reader.get_or_insert_with(begin);
                    let now = self.clock.now.mono;
                    let page = self.scans.read(&self.namespace, who, reader, looks, now)?;
                    Ok(page.map(|(page, snapshot)| ReadOutcome::Scanned { page, snapshot }))
                };
                look(view, session, &waiting.read.op, scan)
            });
            self.drain.budget.charge(Stage::Reads, page_time(self.scans.take_read_bytes()));
            let Some(result) = result.transpose() else {
                // Let writes in before the next part of the page.
                self.drain.budget.close(Stage::Reads);
                self.reads.pause(waiting);
                continue;
            };
            let bytes = result.as_ref().map_or(0, |outcome| read_bytes(&waiting.read.op, outcome));
            self.drain.budget.charge(Stage::Reads, page_time(bytes));
            let mut result = result.map_err(RequestError::Op);
            // This follows the charge, because the whole page has been read.
            let contender = waiting.read.op.list().and_then(|list| list.range.contender());
            if let (Some(contender), Ok(ReadOutcome::Listed(page))) = (contender, &mut result) {
                trim_page(page, contender);
            }
            self.drain.outputs.push(Output::Read { ticket: waiting.ticket, zxid, result });
            session.into_iter().for_each(|session| self.unblock(session));
        }
    }
}

/// Executes a read with the permissions of `view`. Returns `None` if `scan` has paused.
fn look(
    view: &crate::node::View,
    session: Option<SessionId>,
    op: &ReadOp,
    scan: impl FnOnce(&List, Option<(Lineage, Zxid)>) -> Result<Option<ReadOutcome>, OpError>,
) -> Result<Option<ReadOutcome>, OpError> {
    Ok(Some(match op {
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
            // A session that takes over a lease relies on this to check that the lease is its own.
            let is_visible = |stat: &LeaseStat| session.is_none_or(|own| own == stat.session);
            let stat = view.lease(*lease).filter(is_visible);
            ReadOutcome::Lease(stat.ok_or(OpError::NoLease { lease: *lease })?)
        }
        ReadOp::Owned { lease, after } => ReadOutcome::Owned(view.owned(*lease, after.as_ref())?),
        ReadOp::Descendants { path, max } => {
            let (nodes, more) = view.descendants(path, (*max).min(ReadOp::DESCENDANTS_MAX))?;
            ReadOutcome::Descendants { nodes, more }
        }
        ReadOp::View => ReadOutcome::View(Box::new(view.clone())),
        ReadOp::Barrier => ReadOutcome::Barrier,
        ReadOp::Scan { list, snapshot } => return scan(list, *snapshot),
    }))
}

/// Returns the size of a page that takes as long as a read has. Scans count their own.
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
    Duration::from_nanos(8 * bytes as u64)
}

/// The number of znodes of a scan's page that a drain examines, if no other page waits.
const PART_LOOKS: usize = 512;
/// The size of a page that takes about as long as visiting one znode.
const VISITED_BYTES: usize = 64;

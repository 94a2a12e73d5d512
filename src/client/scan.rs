//! The stream of a scan's znodes (docs/design/watches.md, "Scans").
//!
//! Each page after the first is read from the snapshot that the member keeps, which the lineage and
//! the zxid identify. From the second page on, the next one is requested while the reader consumes
//! the current one.
//!
//! A scan fails with `ScanExpired` if access to a znode is revoked just before or while the scan
//! reads its descendants. Going on would return some of those descendants as if they were all.

use std::{
    fmt,
    future::{Future, poll_fn},
    mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use crate::{
    base::{
        id::{Lineage, Zxid},
        op::{Child, List, Stat},
    },
    client::{
        Client, Completion, Error, answer::found, call::Call, completion::Decode,
        streams::impl_stream,
    },
    core::{
        namespace::ScanPage,
        request::{Caller, Consistency, Output, Read, ReadOp, ReadOutcome},
    },
};

/// The znodes that a [`List`] selects, all from one snapshot. See [`Client::scan`].
///
/// Await [`next`](Self::next), use the scan as a `Stream`, or iterate over
/// [`blocking`](Self::blocking). Pages are requested as they are needed, and each waits for at most
/// the request timeout. The scan ends after an error.
///
/// The member keeps the snapshot until no page was read for 60 s, or the scan is dropped before its
/// last page. A member keeps at most 1,024 snapshots, which together hold at most about one copy of
/// the tree plus 64 MiB. Beyond that, it drops those of finished scans, and then those whose next
/// page is due first: 2 s after a first page, or 10 s after a later one. A member without the
/// snapshot, such as the next one after a failover, rebuilds it from its history.
///
/// The scan fails with [`OpError::ScanExpired`](crate::base::op::OpError::ScanExpired) in these
/// cases:
///
/// - Its snapshot must be rebuilt, and more than 10,000 changes have followed it, or the history no
///   longer reaches back to it.
/// - The caller loses the permission to read a descendant whose children are being scanned or come
///   next.
pub struct Scan {
    source: Arc<PageSource>,
    /// The number of children within the bounds, if the list has asked for it.
    total: Option<u64>,
    /// The number of znodes that may still be yielded, if there is a limit.
    left: Option<u32>,
    /// The rest of the current page, which is decoded while the member reads the next.
    page: Option<ScanPage>,
    next_page: NextPage,
}

/// The requests for the pages of a scan after its first.
struct PageSource {
    client: Client,
    caller: Caller,
    list: List,
    snapshot: (Lineage, Zxid),
    /// Whether the reader is waiting for the page in flight. The host's thread, which receives that
    /// page, then requests the next one at once.
    is_awaited: AtomicBool,
    /// Whether the member keeps the snapshot for a further page.
    is_open: AtomicBool,
}

enum NextPage {
    /// The page after this name has not been requested yet. The second one is requested only when
    /// it is needed, because many callers stop earlier.
    Deferred(String),
    /// The page is in flight. Its result includes the state of the page that follows it.
    Requested(Box<Completion<(ScanPage, Self)>>),
    /// There is no further page.
    None,
}

impl Scan {
    /// Requests the first page.
    pub(crate) fn start(
        client: &Client,
        caller: Caller,
        list: List,
        consistency: Consistency,
    ) -> Completion<Self> {
        let (read, decode) = Self::first_page(client, caller, list, consistency, None);
        client.request(decode, |reply| Call::Read { read, reply })
    }

    /// Returns the read of the first page, and the function that makes the scan from its output.
    /// Without a `snapshot`, the member takes a new one.
    pub(crate) fn first_page(
        client: &Client,
        caller: Caller,
        mut list: List,
        consistency: Consistency,
        snapshot: Option<(Lineage, Zxid)>,
    ) -> (Read, impl Decode<Output, Self> + use<>) {
        // `scan_limit` bounds the whole scan, where `u32::MAX` stands for no limit. `limit` is the
        // requested size of a page, and `limit_in_force` the size that the member uses.
        let has_limit = list.scan_limit < u32::MAX;
        let left = has_limit.then_some(list.scan_limit);
        // A page need not be larger than the whole scan.
        if has_limit && (list.scan_limit as usize) < list.limit_in_force() {
            // A page limit of 0 would select the largest page size.
            list.limit = list.scan_limit.max(1);
        }

        let op = ReadOp::Scan { list: Box::new(list.clone()), snapshot };
        let read = Read { caller: caller.clone(), op, consistency };
        let handle = client.clone();
        let decode = move |output| {
            let (mut page, snapshot) = scanned(output)?;
            let source = Arc::new(PageSource {
                client: handle.clone(),
                caller: caller.clone(),
                // The first page has already brought the count.
                list: List { with_count: false, ..list.clone() },
                snapshot,
                is_awaited: AtomicBool::new(false),
                is_open: AtomicBool::new(false),
            });
            let next_page = source.page_after(&mut page);
            let mut scan =
                Self { source, total: page.head.count, left, page: Some(page), next_page };
            scan.end_at_limit();
            Ok(scan)
        };
        (read, decode)
    }

    /// Waits for the next znode. Returns `None` after the last one, and after an error.
    #[expect(clippy::should_implement_trait, reason = "an iterator would block async code")]
    pub fn next(&mut self) -> impl Future<Output = Option<Result<Child, Error>>> + '_ {
        poll_fn(|cx| self.poll_next(cx))
    }

    /// Returns the zxid of the snapshot. A [watch](Client::watch) from it reports every later
    /// change, provided that the history still has them.
    ///
    /// For a long scan, open that watch before you read the pages, and keep reading it meanwhile:
    /// an unread watch buffers only its credit. Apply its events after the last page.
    #[doc(alias = "revision")]
    pub fn zxid(&self) -> Zxid {
        self.source.snapshot.1
    }

    /// Returns the lineage of [`zxid`](Self::zxid), for
    /// [`Watch::lineage`](crate::tree::Watch::lineage).
    pub fn lineage(&self) -> Lineage {
        self.source.snapshot.0
    }

    /// Returns the number of children within the bounds, if [`List::with_count`] requested it.
    pub fn total(&self) -> Option<u64> {
        self.total
    }

    /// Returns the stat of the listed znode, or the default if it is absent or the scan has ended.
    pub(crate) fn parent_stat(&self) -> Stat {
        self.page.as_ref().map(|page| page.head.stat).unwrap_or_default()
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Child, Error>>> {
        loop {
            if let Some(child) = self.next_in_page() {
                return Poll::Ready(Some(child));
            }
            self.request_page();
            let NextPage::Requested(page) = &mut self.next_page else { return Poll::Ready(None) };
            self.source.is_awaited.store(true, Ordering::Relaxed);
            let result = ready!(Pin::new(page).poll(cx));
            self.source.is_awaited.store(false, Ordering::Relaxed);
            self.next_page = NextPage::None;
            // An error is yielded once. `next_page` is now `None`, so the stream then ends.
            let (page, next_page) = result?;
            self.page = Some(page);
            self.next_page = next_page;
            // Read ahead, so that the member works while the reader consumes this page.
            self.request_page();
        }
    }

    /// Decodes the next znode of the current page. Returns `None` if that page is used up.
    fn next_in_page(&mut self) -> Option<Result<Child, Error>> {
        let page = self.page.as_mut().filter(|page| page.children_bytes() > 0)?;
        // Bytes are left, so a failure to decode them means that the page is malformed.
        let Some(child) = page.take_child() else {
            self.page = None;
            self.next_page = NextPage::None;
            return Some(Err(Error::unexpected_read_response()));
        };
        self.left = self.left.map(|left| left - 1);
        self.end_at_limit();
        Some(Ok(child))
    }

    /// Ends the scan if it has yielded as many znodes as its limit allows.
    fn end_at_limit(&mut self) {
        if self.left == Some(0) {
            self.page = None;
            // With a page in flight, only its response tells whether the member still keeps the
            // snapshot. `PageSource` then releases it when it is dropped.
            if let NextPage::Deferred(_) = mem::replace(&mut self.next_page, NextPage::None) {
                self.source.release();
            }
        }
    }

    /// Requests the next page, if there is one and it is not in flight yet.
    fn request_page(&mut self) {
        if let NextPage::Deferred(after) = &mut self.next_page {
            self.next_page = self.source.request(mem::take(after));
        }
    }
}

impl PageSource {
    /// Determines the page that follows `page`, which has just arrived. If the reader is waiting,
    /// this requests that page at once, so that the request does not wait for the reader's thread.
    fn page_after(self: &Arc<Self>, page: &mut ScanPage) -> NextPage {
        // `resume` is the name after which the next page starts. The last page has none. When it
        // serves that page, the member counts the scan as finished, so no `EndScan` is needed.
        self.is_open.store(page.head.resume.is_some(), Ordering::Relaxed);
        match page.head.resume.take() {
            Some(after) if self.is_awaited.swap(false, Ordering::Relaxed) => self.request(after),
            Some(after) => NextPage::Deferred(after),
            None => NextPage::None,
        }
    }

    /// Requests the page that starts after the name `after`.
    fn request(self: &Arc<Self>, after: String) -> NextPage {
        let (_, zxid) = self.snapshot;
        let list = List { after: Some(after), ..self.list.clone() };
        let read = Read {
            caller: self.caller.clone(),
            op: ReadOp::Scan { list: Box::new(list), snapshot: Some(self.snapshot) },
            // After a failover, the new member must have reached the snapshot before it can rebuild
            // it.
            consistency: Consistency::AtLeast(zxid),
        };
        let source = Arc::clone(self);
        let decode = move |output| {
            let (mut page, _) = scanned(output)?;
            let next_page = source.page_after(&mut page);
            Ok((page, next_page))
        };
        let page = self.client.request(decode, |reply| Call::Read { read, reply });
        NextPage::Requested(Box::new(page))
    }

    /// Tells the member to drop the snapshot, if the member still keeps it for this scan.
    fn release(&self) {
        if self.is_open.swap(false, Ordering::Relaxed) {
            self.client.call(Call::EndScan(self.snapshot.1));
        }
    }
}

/// The request of a page in flight holds a reference to the source, so the snapshot is released
/// only after the member has served that page.
impl Drop for PageSource {
    fn drop(&mut self) {
        self.release();
    }
}

impl Scan {
    /// Blocks until the next znode. Panics in a simulation if that needs another page.
    fn next_blocking(&mut self) -> Option<Result<Child, Error>> {
        self.next_in_page().or_else(|| self.source.client.clone().block_on(self.next()))
    }
}

// Implements `Stream` with this type of item, through the method `poll_next`.
impl_stream!(Scan, Result<Child, Error>, poll_next);

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut scan = f.debug_struct("Scan");
        scan.field("path", &self.source.list.path);
        scan.field("zxid", &self.zxid()).finish_non_exhaustive()
    }
}

/// Decodes the output of a scan into a page and the position of its snapshot.
fn scanned(output: Result<Output, Error>) -> Result<(ScanPage, (Lineage, Zxid)), Error> {
    match found(output)?.outcome {
        ReadOutcome::Scanned { page, snapshot } => Ok((page, snapshot)),
        // Only a faulty member sends another outcome.
        _ => Err(Error::unexpected_read_response()),
    }
}

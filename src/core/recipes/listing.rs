//! Finds a contender's position in the pages of a listing of its queue (docs/design/service.md,
//! "Long queues").
//!
//! The predecessor can be on any page, so a [`Listing`] keeps the best candidate so far, and a
//! count.

use crate::{
    base::{id::Zxid, mutant::Mutant, op::Page},
    core::recipes::layout::{is_curator_writer, is_reader, sequence},
};

/// A contender's position in its queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QueuePosition {
    /// The number of earlier contenders that this one must wait for.
    pub(crate) ahead: usize,
    /// The name of the contender to wait for, or `None` for the holder.
    pub(crate) predecessor: Option<String>,
    /// The zxid after which the predecessor may have been deleted. The watch on it starts there.
    pub(crate) as_of: Zxid,
}

/// A listing in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Listing {
    /// The zxid that the member must have applied before it serves a page.
    pub(super) at_least: Zxid,
    /// The name after which the next page starts.
    pub(super) after: Option<String>,
    /// The number of contenders that were ahead in the previous listing, which the contender
    /// reports until this listing is complete.
    pub(super) previously_ahead: Option<usize>,
    /// The zxid of the oldest page. Later changes may be missing.
    as_of: Option<Zxid>,
    /// The number of pages so far.
    pages: usize,
    /// Whether this is the repetition of a listing that had several pages and showed no contender
    /// ahead (see `restart_to_confirm`).
    is_confirming: bool,
    /// Whether a page has contained the contender's own znode.
    own_seen: bool,
    /// The number of earlier contenders so far that this one must wait for.
    ahead: usize,
    /// The sequence number and name of the nearest earlier contender so far. An `i128` holds any
    /// `u64`, and also the negative numbers to which ZooKeeper's counter wraps.
    predecessor: Option<(i128, String)>,
}

impl Listing {
    pub(super) fn new(at_least: Zxid, previously_ahead: Option<usize>) -> Self {
        Self {
            at_least,
            after: None,
            previously_ahead,
            as_of: None,
            pages: 0,
            is_confirming: false,
            own_seen: false,
            ahead: 0,
            predecessor: None,
        }
    }

    /// Adds a page that was read at `zxid`. `own` is the name of the contender's znode.
    pub(super) fn add_page(&mut self, own: &str, zxid: Zxid, names: &[String]) {
        self.as_of = Some(self.as_of.map_or(zxid, |as_of| as_of.min(zxid)));
        self.after = names.last().cloned();
        self.pages += 1;
        self.add_names(own, names.iter());
    }

    /// Counts contenders that are ahead, and that [`trim_page`] has removed from a page.
    pub(super) fn add_omitted(&mut self, count: u64) {
        // The count comes from another process, and no page has more children than this.
        self.ahead += count.min(crate::base::op::List::LIMIT_MAX.into()) as usize;
    }

    fn add_names<'a>(&mut self, own: &str, names: impl Iterator<Item = &'a String>) {
        // A reader does not wait for other readers.
        let ignores_readers =
            is_reader(own) || (Mutant::WriterJoinsReaders.active() && is_curator_writer(own));
        let Some(own_number) = sequence(own) else { return };
        for name in names {
            self.own_seen |= name == own;
            if ignores_readers && is_reader(name) {
                continue;
            }

            let Some(number) = sequence(name) else { continue };
            let is_ahead = if Mutant::OrderOfNames.active() {
                name.as_str() < own
            } else {
                number < own_number
            };
            if !is_ahead {
                continue;
            }
            self.ahead += 1;
            if self.predecessor.as_ref().is_none_or(|(highest, _)| *highest < number) {
                self.predecessor = Some((number, name.clone()));
            }
        }
    }

    /// Starts over after the last page, if the listing may have missed a downgrade. Returns whether
    /// it did.
    ///
    /// A Curator writer downgrades by creating a reader with its own number, and then deleting its
    /// znode. Pages from before and after that may show neither znode, but a later listing has the
    /// reader. This matters only to another writer that sees no contender ahead, and would wrongly
    /// take the lock.
    pub(super) fn restart_to_confirm(&mut self, own: &str) -> bool {
        let is_unsure = self.pages > 1 && self.ahead == 0 && !self.is_confirming;
        let restarts = is_unsure && is_curator_writer(own);
        if restarts {
            *self = Self { is_confirming: true, ..Self::new(self.at_least, self.previously_ahead) };
        }
        restarts
    }

    /// Returns the position after the last page, or `None` if the contender's znode is gone.
    pub(super) fn position(&self) -> Option<QueuePosition> {
        if !self.own_seen {
            return None;
        }
        let as_of = self.as_of?;
        let predecessor = self.predecessor.as_ref().map(|(_, name)| name.clone());
        Some(QueuePosition { ahead: self.ahead, predecessor, as_of })
    }
}

/// Reduces a page to the names that decide the position of the contender `own`, and sets its count
/// to the number of removed contenders that are ahead. A member thus need not send a long queue to
/// each remote contender (docs/design/service.md, "Long queues").
pub(crate) fn trim_page(page: &mut Page, own: &str) {
    let whole = summarize(page, own);
    let predecessor = whole.predecessor.as_ref().map(|(_, name)| name.as_str());
    // A contender asks for the next page after the last name that it has got.
    let needed = [Some(own), predecessor, page.resume.as_deref()];
    page.children.retain(|child| needed.contains(&Some(&child.name)));
    page.count = Some((whole.ahead - summarize(page, own).ahead) as u64);
}

/// Returns the listing that the contender `own` would get from this page alone.
fn summarize(page: &Page, own: &str) -> Listing {
    let mut listing = Listing::new(Zxid::ZERO, None);
    listing.add_names(own, page.children.iter().map(|child| &child.name));
    listing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::{Child, Stat};

    const WRITER_1: &str = "a-__WRIT__0000000001";
    const READER_2: &str = "b-__READ__0000000002";

    #[test]
    fn trimmed_pages_give_each_contender_the_same_position_as_whole_ones() {
        // The mark before a number tells the kind of contender. `-other-` marks no contender.
        let marks = ["-lock-", "-__READ__", "-__WRIT__", "__rlock__", "__lock__", "-other-"];
        // Multiplying by 7 makes the order of the numbers differ from that of the names. With 30
        // names and 23 numbers, some numbers occur twice, as during a downgrade.
        let name = |index: usize| format!("{index:02}{}{:010}", marks[index % 6], index * 7 % 23);
        let names: Vec<String> = (0..30).map(name).collect();
        // The last contender has no znode.
        for own in (0..=30).map(name) {
            // Each name on its own page, a short last page, and all names on one page.
            for page_size in [1, 7, 30] {
                let mut whole = Listing::new(Zxid::ZERO, None);
                let mut trimmed = whole.clone();
                for chunk in names.chunks(page_size) {
                    whole.add_page(&own, Zxid::ZERO, chunk);
                    let mut page = page_of(chunk);
                    trim_page(&mut page, &own);
                    let kept = Vec::from_iter(page.children.into_iter().map(|child| child.name));
                    // At most the own name, the predecessor and the last name of the page remain.
                    assert!(kept.len() <= 3);
                    trimmed.add_omitted(page.count.unwrap());
                    trimmed.add_page(&own, Zxid::ZERO, &kept);
                    assert_eq!(trimmed, whole, "{own} with pages of {page_size}");
                }
            }
        }
    }

    fn listing_of(own: &str, pages: &[&[&str]]) -> Listing {
        let mut listing = Listing::new(Zxid::ZERO, None);
        add_pages(&mut listing, own, pages);
        listing
    }

    fn add_pages(listing: &mut Listing, own: &str, pages: &[&[&str]]) {
        for page in pages {
            let names: Vec<String> = page.iter().map(ToString::to_string).collect();
            listing.add_page(own, Zxid::ZERO, &names);
        }
    }

    #[test]
    fn a_reader_waits_only_for_writers_and_a_contender_without_a_znode_has_no_position() {
        let names = [WRITER_1, READER_2, "c-__READ__0000000003", "d-__WRIT__0000000004"];
        for (own, ahead, predecessor) in [(names[2], 1, WRITER_1), (names[3], 3, names[2])] {
            let position = listing_of(own, &[&names]).position().unwrap();
            assert_eq!(position.ahead, ahead);
            assert_eq!(position.predecessor.as_deref(), Some(predecessor));
        }
        assert_eq!(listing_of(WRITER_1, &[&names[1..]]).position(), None);
    }

    #[test]
    fn only_a_writer_that_is_first_in_several_pages_lists_again_and_only_once() {
        let last = "c-__WRIT__0000000003";
        // The columns are the own name, the pages, and whether the listing starts over.
        let cases: [(&str, &[&[&str]], bool); 4] = [
            (WRITER_1, &[&[WRITER_1], &[last]], true),
            (WRITER_1, &[&[WRITER_1, last]], false),
            (last, &[&[WRITER_1], &[last]], false),
            (READER_2, &[&[READER_2], &[last]], false),
        ];
        for (own, pages, restarts) in cases {
            let mut listing = listing_of(own, pages);
            assert_eq!(listing.restart_to_confirm(own), restarts, "{own} in {pages:?}");
            if restarts {
                assert_eq!(listing.after, None);
                add_pages(&mut listing, own, pages);
                assert!(!listing.restart_to_confirm(own));
            }
        }
    }

    fn page_of(names: &[String]) -> Page {
        let child = |name: &String| Child { name: name.clone(), stat: None, data: None, acl: None };
        let children = names.iter().map(child).collect();
        Page { children, resume: names.last().cloned(), stat: Stat::default(), count: None }
    }
}

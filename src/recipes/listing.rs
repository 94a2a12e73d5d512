//! Finds a contender's position in the pages of a listing of its queue.

use crate::{
    id::Zxid,
    mutant::Mutant,
    recipes::layout::{is_curator_writer, is_reader, sequence},
};

/// A contender's position in its queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Position {
    pub(crate) ahead: usize,
    /// The name of the contender to wait for, or `None` for the holder.
    pub(crate) predecessor: Option<String>,
    /// The predecessor may have been deleted after this zxid.
    pub(crate) as_of: Zxid,
}

/// A listing in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Listing {
    pub(super) at_least: Zxid,
    /// The name after which the next page starts.
    pub(super) after: Option<String>,
    /// The number of contenders that were ahead in the previous listing.
    pub(super) before: Option<usize>,
    /// The zxid of the oldest page. Later changes may be missing.
    as_of: Option<Zxid>,
    pages: usize,
    /// Whether an earlier listing of several pages showed no contender ahead.
    is_confirming: bool,
    own_seen: bool,
    ahead: usize,
    predecessor: Option<(i128, String)>,
}

impl Listing {
    pub(super) fn new(at_least: Zxid, before: Option<usize>) -> Self {
        Self {
            at_least,
            after: None,
            before,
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
        let shares =
            is_reader(own) || (Mutant::WriterJoinsReaders.active() && is_curator_writer(own));
        let Some(own_number) = sequence(own) else { return };
        for name in names {
            self.own_seen |= name == own;
            if shares && is_reader(name) {
                continue;
            }
            let is_ahead = |number: &i128| {
                if Mutant::OrderOfNames.active() {
                    name.as_str() < own
                } else {
                    *number < own_number
                }
            };
            let Some(number) = sequence(name).filter(is_ahead) else { continue };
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
    /// znode. Pages from before and after that may show neither, but a later listing has the
    /// reader.
    pub(super) fn restart_to_confirm(&mut self, own: &str) -> bool {
        let is_unsure = self.pages > 1 && self.ahead == 0 && !self.is_confirming;
        let restarts = is_unsure && is_curator_writer(own);
        if restarts {
            *self = Self { is_confirming: true, ..Self::new(self.at_least, self.before) };
        }
        restarts
    }

    /// Returns the position after the last page, or `None` if the contender's znode is gone.
    pub(super) fn position(&self) -> Option<Position> {
        let as_of = self.as_of.filter(|_| self.own_seen)?;
        let predecessor = self.predecessor.as_ref().map(|(_, name)| name.clone());
        Some(Position { ahead: self.ahead, predecessor, as_of })
    }
}

//! The connections that were accepted beyond the budget of file descriptors.
//!
//! Such a connection cannot open a session, but may send a four-letter word, so that a full server
//! still passes its probes. Only a few are kept, and idle ones give way to new ones.

use std::{collections::BTreeSet, time::Duration};

use super::Server;

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// The connections that have not sent a word. Ids are in order of age.
    silent: BTreeSet<u64>,
    probes: BTreeSet<u64>,
}

impl Overflow {
    pub(super) fn insert(&mut self, id: u64) {
        self.silent.insert(id);
    }

    /// Records that a connection has sent a four-letter word.
    pub(super) fn word_received(&mut self, id: u64) {
        if self.silent.remove(&id) {
            self.probes.insert(id);
        }
    }

    /// Forgets a closed connection. Returns whether it counts as rejected.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        self.probes.remove(&id);
        self.silent.remove(&id)
    }

    fn len(&self) -> usize {
        self.silent.len() + self.probes.len()
    }
}

impl Server {
    /// Closes connections until fewer than `max` are beyond the budget.
    pub(super) fn make_room_in_overflow(&mut self, max: usize, now: Duration) {
        while self.overflow.len() >= max {
            if let Some(&id) = self.overflow.silent.first() {
                // During a burst of accepts, a word may have arrived without being read.
                self.read(id, now);
                if self.overflow.silent.contains(&id) {
                    self.close(id);
                }
            } else if let Some(&id) = self.overflow.probes.first() {
                self.write(id, now);
                self.close(id);
            } else {
                return;
            }
        }
    }
}

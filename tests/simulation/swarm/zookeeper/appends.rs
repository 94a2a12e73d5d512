//! The appends of a ZooKeeper session take effect at most once, and in the order of their requests,
//! also across its connections.
//!
//! An *append* creates a sequential child of `APPENDED`. Like ZooKeeper's own client, the simulated
//! one sends some right behind its handshake. If a server resumes the session on a connection that
//! the client has already closed, those may take effect late. No server can prevent that, so they
//! are *excused* from the order.

use std::{cell::Cell, collections::BTreeMap, rc::Rc};

use crate::{sim::check::ExactlyOnce, zookeeper::ErrorCode};

/// The appends of all clients. Each has the name of its session, and a growing number.
#[derive(Debug, Default)]
pub(in crate::sim::swarm) struct Appends {
    results: ExactlyOnce,
    /// The appends that were sent behind a handshake, each with the flag that excuses it.
    early: BTreeMap<(String, u64), Rc<Cell<bool>>>,
}

impl Appends {
    /// Records an append that was sent before the handshake was answered. `is_excused` is set
    /// later, if the server resumes the session after the client has closed that connection.
    pub(super) fn sent_early(&mut self, name: &str, number: u64, is_excused: Rc<Cell<bool>>) {
        self.early.insert((name.to_owned(), number), is_excused);
    }

    /// Records a response. Any error code means that the append had no effect.
    pub(super) fn answered(&mut self, name: &str, number: u64, code: ErrorCode) {
        if code == ErrorCode::Ok {
            self.results.acknowledged(name, number);
        } else {
            self.results.refused(name, number);
        }
    }

    /// Checks the appends that have taken effect, in that order.
    pub(in crate::sim::swarm) fn check(&self, effects: &[(String, u64)]) -> Result<(), String> {
        self.results.check(effects.iter().map(|(name, number)| (name.as_str(), *number)))?;
        let mut highest = BTreeMap::new();
        for effect @ (name, number) in effects {
            let last = highest.entry(name).or_insert(0);
            let is_excused = self.early.get(effect).is_some_and(|flag| flag.get());
            if number < last && !is_excused {
                return Err(format!("append {number} of {name} took effect after append {last}"));
            }
            *last = (*last).max(*number);
        }
        Ok(())
    }
}

/// The parent of the appended znodes.
pub(in crate::sim::swarm) const APPENDED: &str = "/appended";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_append_is_detected_unless_its_connection_excuses_it() {
        // Append 2 of the session "a" takes effect after append 3.
        let effects = [1, 3, 2].map(|number| ("a".to_owned(), number));
        let mut appends = Appends::default();
        assert!(appends.check(&effects[..2]).is_ok(), "an unanswered one may be lost");
        let is_excused = Rc::new(Cell::new(false));
        appends.sent_early("a", 2, Rc::clone(&is_excused));
        assert!(appends.check(&effects).is_err());
        is_excused.set(true);
        assert!(appends.check(&effects).is_ok());
        appends.answered("a", 4, ErrorCode::Ok);
        assert!(appends.check(&effects).is_err(), "an acknowledged one is lost");
    }
}

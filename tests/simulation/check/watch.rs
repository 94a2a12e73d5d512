//! Watches deliver every transaction once, whole and in order, and before any response that
//! reflects it. A progress notification follows all events up to its zxid.
//!
//! A *stream* is the log of one registration of a watch, and a *mark* is a progress
//! notification. A watch that is registered again under the same name starts a new stream.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use crate::{
    base::{id::Zxid, op::Event},
    client::Changes,
};

/// A checker for the events of watches that have the same filter.
#[derive(Debug, Default)]
pub struct Watches {
    /// The events of each transaction, as first delivered by any watch.
    known: BTreeMap<Zxid, Vec<Event>>,
    /// The acknowledged transactions that every watch may see.
    acknowledged: BTreeSet<Zxid>,
    /// The current stream of each watch, by its name.
    streams: BTreeMap<String, Stream>,
    /// The streams that have ended.
    ended: Vec<Stream>,
    /// The number of progress notifications of all watches.
    marks: u64,
}

#[derive(Clone, Debug)]
struct Stream {
    name: String,
    /// The zxid after which the watch starts.
    from: Zxid,
    /// The zxid of its last delivery, or `from` if there was none.
    last: Zxid,
    /// The transactions that it has delivered, without the progress notifications.
    told: Vec<Zxid>,
}

impl Watches {
    /// Creates a checker without watches.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that the watch `name` was registered, and delivers the transactions after `from`.
    pub fn armed(&mut self, name: &str, from: Zxid) {
        let stream = Stream { name: name.to_owned(), from, last: from, told: Vec::new() };
        self.ended.extend(self.streams.insert(name.to_owned(), stream));
    }

    /// Records a delivery: a transaction, or a progress notification if it has no events.
    ///
    /// # Errors
    ///
    /// Fails if the delivery is out of order or duplicated, or differs from another watch's
    /// delivery of the same transaction.
    pub fn told(&mut self, name: &str, changes: &Changes) -> Result<(), String> {
        let Some(stream) = self.streams.get_mut(name) else {
            return Err(format!("{name} delivered before it was registered"));
        };
        let zxid = changes.zxid;
        let last = stream.last;
        // A progress notification may repeat the last zxid. One that goes back fails below.
        if changes.events.is_empty() && zxid >= last {
            // `check` finds omissions up to this point, and `told` finds late deliveries.
            stream.last = zxid;
            self.marks += 1;
            return Ok(());
        }
        if zxid <= last {
            return Err(format!("{name} delivered {zxid} after {last}"));
        }
        stream.last = zxid;
        stream.told.push(zxid);
        let known = self.known.entry(zxid).or_insert_with(|| changes.events.clone());
        if *known != changes.events {
            return Err(format!("{name} delivered {:?} at {zxid}, not {known:?}", changes.events));
        }
        Ok(())
    }

    /// Checks that the watch has delivered transaction `zxid`, which a response from the same
    /// member reflects.
    ///
    /// # Errors
    ///
    /// Fails if the watch has not delivered it yet.
    pub fn shown(&self, name: &str, zxid: Zxid) -> Result<(), String> {
        match self.streams.get(name) {
            Some(watch) if watch.from < zxid && watch.last < zxid => {
                Err(format!("{name} is at {}, but a response reflects {zxid}", watch.last))
            }
            _ => Ok(()),
        }
    }

    /// Records an acknowledged transaction that is visible to every watch.
    pub fn acknowledged(&mut self, zxid: Zxid) {
        self.acknowledged.insert(zxid);
    }

    /// Returns the latest known transaction that every watch must deliver.
    pub fn newest(&self) -> Zxid {
        let known = self.known.last_key_value().map(|(zxid, _)| *zxid);
        known.max(self.acknowledged.last().copied()).unwrap_or(Zxid::ZERO)
    }

    /// Returns whether a watch has delivered everything from its start up to `zxid`.
    pub fn has_told(&self, name: &str, zxid: Zxid) -> bool {
        self.streams.get(name).is_some_and(|stream| stream.last >= zxid)
    }

    /// Returns the number of known transactions that the watch has yet to deliver.
    pub(in crate::sim) fn backlog(&self, name: &str) -> usize {
        let last = self.streams.get(name).map_or(Zxid::ZERO, |stream| stream.last);
        self.known.keys().rev().take_while(|zxid| **zxid > last).count()
    }

    /// Returns the number of progress notifications of all watches.
    pub fn marks(&self) -> u64 {
        self.marks
    }

    /// Returns the number of transactions that any watch has delivered.
    pub fn known(&self) -> usize {
        self.known.len()
    }

    /// Checks that no watch skipped a transaction that was acknowledged, or delivered by another.
    ///
    /// # Errors
    ///
    /// Names the watch and the skipped transaction.
    pub fn check(&self) -> Result<(), String> {
        for stream in self.ended.iter().chain(self.streams.values()) {
            let expected = self.known.range(..=stream.last);
            let expected = expected.map(|(zxid, _)| *zxid).filter(|zxid| *zxid > stream.from);
            // Acknowledgements reveal the transactions that all watches skipped.
            let after = (Bound::Excluded(stream.from), Bound::Included(stream.last));
            let mut acknowledged = self.acknowledged.range(after);
            if let Some(zxid) = acknowledged.find(|zxid| !self.known.contains_key(zxid)) {
                return Err(format!(
                    "{}, from {} to {}, skipped {zxid}, which was acknowledged",
                    stream.name, stream.from, stream.last
                ));
            }
            let mut told = stream.told.iter();
            for zxid in expected {
                if told.next() != Some(&zxid) {
                    return Err(format!(
                        "{}, from {} to {}, skipped {zxid}: {:?}",
                        stream.name,
                        stream.from,
                        stream.last,
                        self.known.get(&zxid)
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::EventKind;

    /// Returns the delivery of a transaction with one event.
    fn changes(zxid: u64) -> Changes {
        let zxid = Zxid::new(zxid);
        let path = "/a".parse().unwrap();
        let event = Event {
            zxid,
            kind: EventKind::DataChanged,
            path,
            czxid: zxid,
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        };
        Changes { zxid, events: vec![event] }
    }

    #[test]
    fn invalid_streams_are_detected() {
        let mut watches = Watches::new();
        watches.armed("a", Zxid::ZERO);
        watches.armed("b", Zxid::new(1));
        for zxid in [1, 2, 5] {
            assert!(watches.told("a", &changes(zxid)).is_ok());
        }
        assert!(watches.told("a", &changes(5)).is_err(), "twice");
        assert!(watches.told("a", &changes(4)).is_err(), "out of order");
        let mut torn = changes(5);
        torn.events.push(torn.events[0].clone());
        assert!(watches.told("b", &changes(2)).is_ok());
        assert!(watches.check().is_ok(), "it may lag");
        assert!(watches.shown("b", Zxid::new(2)).is_ok());
        assert!(watches.shown("b", Zxid::new(5)).is_err(), "a reply overtakes it");
        assert!(watches.told("b", &torn).is_err(), "another content");
        watches.armed("c", Zxid::ZERO);
        assert!(watches.told("c", &changes(5)).is_ok());
        assert!(watches.check().is_err(), "a gap");
    }

    #[test]
    fn an_early_progress_notification_is_detected() {
        let mark = |zxid| Changes { zxid: Zxid::new(zxid), events: Vec::new() };
        let mut watches = Watches::new();
        watches.armed("a", Zxid::ZERO);
        watches.armed("b", Zxid::ZERO);
        for changes in [changes(1), mark(1), mark(3), changes(4), mark(6)] {
            assert!(watches.told("a", &changes).is_ok());
        }
        assert!(watches.told("a", &mark(5)).is_err(), "it goes back");
        assert!(watches.told("a", &changes(6)).is_err(), "it had told all of this");
        assert!(watches.check().is_ok());
        assert!(watches.told("b", &changes(1)).is_ok());
        assert!(watches.told("b", &mark(4)).is_ok());
        assert!(watches.check().is_err(), "it has left out 4");
        assert_eq!(watches.marks(), 4);
    }

    #[test]
    fn an_acknowledged_write_that_all_watches_omit_is_detected() {
        let mut watches = Watches::new();
        watches.armed("a", Zxid::new(1));
        for zxid in [2, 5] {
            assert!(watches.told("a", &changes(zxid)).is_ok());
        }
        for zxid in [1, 2, 5, 6] {
            watches.acknowledged(Zxid::new(zxid));
        }
        assert!(watches.check().is_ok(), "before it was armed, told, and not told yet");
        assert_eq!(watches.newest(), Zxid::new(6));
        assert!(watches.has_told("a", Zxid::new(5)) && !watches.has_told("a", watches.newest()));
        assert!(!watches.has_told("b", Zxid::ZERO), "there is no such watch");
        watches.acknowledged(Zxid::new(4));
        assert!(watches.check().is_err());
    }
}

//! An observer whose listing takes several pages, while the tree changes between any two.
//!
//! The bound of 30 requests is far above what a few listings take, and only stops an endless loop.

use bytes::Bytes;
use testkit::random::XorShift;

use super::model::{Client, Faults, Model};
use crate::{
    id::Zxid,
    op::{CreateMode, Op},
    path::Path,
    recipes::{Action, Input, Observer},
};

/// An election in a busy cluster, which is listed one name at a time.
struct BusyElection {
    model: Model,
    client: Client,
    observer: Observer,
}

impl BusyElection {
    fn new() -> Self {
        let observer = Observer::new(Path::new("/e").unwrap());
        let mut election = Self { model: Model::new(), client: Client::new(1), observer };
        // With these children, even an election without candidates has several pages.
        for path in ["/other", "/e", "/e/b", "/e/c", "/e/d", "/e/z"] {
            election.create(path, CreateMode::Persistent);
        }
        election
    }

    fn apply(&mut self, op: Op) {
        self.model.apply(self.client.session, &op.into()).unwrap();
    }

    fn create(&mut self, path: &str, mode: CreateMode) {
        let path = Path::new(path).unwrap().into();
        self.apply(Op::Create { path, data: Bytes::new(), mode, acl: None });
    }

    /// Lets the candidate with this prefix resign if it has a znode, and campaign otherwise.
    fn toggle(&mut self, prefix: &str) {
        match self.model.nodes.keys().find(|path| path.starts_with(prefix)) {
            Some(path) => self.apply(Op::Delete { path: path.parse().unwrap(), version: None }),
            None => self.create(prefix, CreateMode::EphemeralSequential),
        }
    }

    /// Returns the token of the oldest candidate.
    fn leader(&self) -> Option<Zxid> {
        let candidates = self.model.nodes.values().filter(|znode| znode.stat.owner.is_some());
        candidates.map(|znode| znode.stat.czxid).min()
    }

    /// Commits an unrelated write, delivers all events, and answers one request. Returns whether
    /// the observer had a request.
    fn step(&mut self) -> bool {
        let path = Path::new("/other").unwrap();
        self.apply(Op::Set { path, data: Bytes::new(), version: None });
        // A client that has seen all events gets no stale response, whatever the random numbers.
        let mut rng = XorShift(1);
        self.client.events_seen = self.model.events.len();
        self.client.watch(&self.model, &mut rng, Faults::Off);
        self.deliver();

        match self.client.out.clone() {
            None => return false,
            Some(Action::List { path, after, .. }) => {
                self.client.out = None;
                let mut names = self.model.children(self.model.zxid, &path).unwrap();
                names.retain(|name| Some(name) > after.as_ref());
                let more = names.len() > 1;
                names.truncate(1);
                let zxid = Zxid::new(self.model.zxid);
                self.client.inputs.push_back(Input::Listed { zxid, result: Ok((names, more)) });
            }
            Some(_) => self.client.answer(&mut self.model, &mut rng, Faults::Off),
        }
        self.deliver();
        true
    }

    /// Passes the queued inputs to the observer, checks each leader that it reports, and takes its
    /// actions.
    fn deliver(&mut self) {
        while let Some(input) = self.client.inputs.pop_front() {
            if let Some(leadership) = self.observer.handle(input) {
                assert_eq!(Some(leadership.token), self.leader(), "a waiter was reported");
            }
        }
        while let Some(action) = self.observer.action() {
            self.client.take(action);
        }
    }

    /// Checks that the observer comes to rest, and then knows the leader.
    fn settle(&mut self) {
        let mut requests = 0;
        while self.step() {
            requests += 1;
            assert!(requests < 30, "the observer lists the election again and again");
        }
        let known = self.observer.leadership().map(|leadership| leadership.token);
        assert_eq!(known, self.leader());
        assert_eq!(self.client.watches.len(), 1, "a replaced watch must be cancelled");
    }
}

#[test]
fn an_observer_finds_the_leader_whatever_changes_between_two_pages() {
    // One candidate sorts before the other children, and one after most of them.
    const CHANGES: [Option<&str>; 3] = [None, Some("/e/a-latch-"), Some("/e/y-latch-")];
    const STEPS: u32 = 5;

    // With `has_watch`, the observer has already listed the election once, and watches it.
    for has_watch in [false, true] {
        // Each digit of `case`, in base 3, selects the change before one step.
        for case in 0..CHANGES.len().pow(STEPS) {
            println!("has_watch: {has_watch}, case: {case}");
            let mut election = BusyElection::new();
            if has_watch {
                election.settle();
            }
            for step in 0..STEPS {
                if let Some(prefix) = CHANGES[case / CHANGES.len().pow(step) % CHANGES.len()] {
                    election.toggle(prefix);
                }
                election.step();
            }
            election.settle();
        }
    }
}

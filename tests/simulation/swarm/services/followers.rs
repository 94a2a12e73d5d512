//! Reads followed values, and compares them with the history.
//!
//! A follower is a handle from `follow`, `follow_tree` or `living`. A `Reader` records each value
//! that it shows, and at the end `check` finds a version of the `History` for each. Those versions
//! must be in order, and none may be older than a write that the process had seen acknowledged.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::Poll,
};

use bytes::Bytes;

use super::{
    Failure, REGISTRY,
    calls::Positions,
    history::{Moment, Version},
    log::{CallId, Log},
};
use crate::{
    base::path::Path,
    client::Completion,
    service::{Followed, Service},
};

/// The log of one followed value.
pub(super) struct Follower {
    /// The call that has created the follower.
    pub(super) call: CallId,
    target: Target,
    readings: Vec<Reading>,
}

/// What a follower follows: a znode, a subtree, or the registrations.
#[derive(Clone, Debug)]
pub(super) enum Target {
    Value(Path),
    Tree(Path),
    Living,
}

/// The value of each kind of `Target`.
#[derive(PartialEq, Eq, Debug)]
enum Value {
    Single(Option<Bytes>),
    Tree(BTreeMap<Path, Bytes>),
    Living(Vec<Bytes>),
}

/// One value that a follower has shown.
struct Reading {
    at: Moment,
    /// The number of writes that the process knew to be acknowledged.
    acknowledged: usize,
    value: Value,
}

/// The task that reads one follower.
pub(super) struct Reader {
    log: Rc<RefCell<Log>>,
    call: CallId,
    /// An index into [`Log::followers`].
    index: usize,
    /// Whether each value is kept until the next one. The follower must then copy its value to
    /// change it, instead of updating it in place.
    keeps_values: bool,
}

impl Reader {
    /// Starts to follow `target`, and returns the future that records its values.
    pub(super) fn start(
        log: &Rc<RefCell<Log>>,
        service: &Service,
        call: CallId,
        target: Target,
        keeps_values: bool,
    ) -> Pin<Box<dyn Future<Output = ()>>> {
        let index = log.borrow().followers.len();
        let follower = Follower { call, target: target.clone(), readings: Vec::new() };
        log.borrow_mut().followers.push(follower);
        let reader = Self { log: Rc::clone(log), call, index, keeps_values };
        match target {
            Target::Value(path) => {
                Box::pin(reader.run(service.follow(path), |value| Value::Single(value.clone())))
            }
            Target::Tree(path) => Box::pin(
                reader.run(service.follow_tree(path), |tree| Value::Tree((**tree).clone())),
            ),
            Target::Living => Box::pin(
                reader.run(service.living(REGISTRY), |living| Value::Living(living.clone())),
            ),
        }
    }

    /// Records the value after each change, and after each acknowledged write of the process.
    async fn run<T>(self, started: Completion<Followed<T>>, convert: fn(&T) -> Value) {
        let started = started.await;
        // The log takes the data that a call has read, and the start of a follower has none.
        let result = started.as_ref().map(|_| None).map_err(Clone::clone);
        self.log.borrow_mut().answer(self.call, result);
        let Ok(followed) = started else { return };
        let mut value = followed.get();
        loop {
            let at = self.log.borrow().history.now();
            let acknowledged = self.acknowledged();
            let reading = Reading { at, acknowledged, value: convert(&value) };
            self.log.borrow_mut().followers[self.index].readings.push(reading);
            // Hold the old value while the next one arrives, or drop it now.
            let _kept = self.keeps_values.then_some(value);
            let mut changed = pin!(followed.changed());
            // An acknowledged write must show at once, even if `changed` is not ready. The process
            // wakes all readers after each acknowledgment.
            let next = poll_fn(|cx| match changed.as_mut().poll(cx) {
                Poll::Pending if self.acknowledged() > acknowledged => {
                    Poll::Ready(Ok(followed.latest()))
                }
                poll => poll,
            });
            value = match next.await {
                Ok(value) => value,
                Err(error) => {
                    let mut log = self.log.borrow_mut();
                    let message = format!("{} ended with {error:?}", log.calls[self.call.0]);
                    return log.fail("service followers", message);
                }
            };
        }
    }

    /// Returns the number of writes that the reader's process knows to be acknowledged.
    fn acknowledged(&self) -> usize {
        self.log.borrow().process_of(self.call).acknowledged.len()
    }
}

impl Follower {
    /// Returns whether the last value that was read is the one in `version`.
    pub(super) fn shows(&self, version: &Version) -> bool {
        self.readings.last().is_some_and(|reading| reading.value == self.target.value_in(version))
    }
}

impl Target {
    /// Returns the value that a follower must show for `version`.
    fn value_in(&self, version: &Version) -> Value {
        match self {
            Self::Value(path) => Value::Single(version.value(path).cloned()),
            Self::Tree(root) => {
                let znodes = version.znodes.iter().filter(|(path, _)| root.contains(path));
                Value::Tree(
                    znodes.map(|(path, znode)| (path.clone(), znode.data.clone())).collect(),
                )
            }
            Self::Living => {
                let znodes = version.children(REGISTRY).filter(|znode| znode.is_ephemeral);
                Value::Living(znodes.map(|znode| znode.data.clone()).collect())
            }
        }
    }
}

/// Checks that each follower shows states of the history, in order, and none that is too old.
pub(super) fn check(log: &Log, positions: &Positions) -> Result<(), Failure> {
    let history = &log.history;
    for follower in &log.followers {
        let call = &log.calls[follower.call.0];
        let process = log.process_of(follower.call);
        // A follower starts from a state that is no older than its call, unless faults are possible
        // and it runs on a member. A member that has caught up and then lost the quorum may start
        // from its local tree, which is only as new as the start of its process.
        let is_fresh = log.options.is_reliable || log.options.is_remote;
        let mut position = history.before(if is_fresh { call.called } else { process.started });
        let mut acknowledged = 0;
        for (index, reading) in follower.readings.iter().enumerate() {
            // These writes were acknowledged since the previous reading, so this reading must
            // include them.
            let writes = &process.acknowledged[acknowledged..reading.acknowledged];
            acknowledged = reading.acknowledged;
            let written = writes.iter().filter_map(|write| positions.of(*write)).max();
            let oldest = position.max(written.unwrap_or(0));
            let shows = |version: &Version| follower.target.value_in(version) == reading.value;
            position = history.find(oldest..=history.after(reading.at), shows).ok_or_else(|| {
                let version = &history.versions()[oldest];
                let reason = match index {
                    _ if oldest > position => "an acknowledged write",
                    0 => "its start",
                    _ => "its previous value",
                };
                let message = format!(
                    "{call} of {:?} shows {:?} at {}, but {reason} requires the state of {} or a \
                     later one: {:?}",
                    follower.target,
                    reading.value,
                    reading.at,
                    version.applied,
                    follower.target.value_in(version),
                );
                Failure::new("service followers", message)
            })?;
        }
    }
    Ok(())
}

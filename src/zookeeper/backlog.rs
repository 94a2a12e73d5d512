//! The notifications that do not fit into one turn of the listener's event loop
//! (docs/design/zookeeper.md, "The backlog").
//!
//! Invariant: each connection gets its notifications and responses in the member's order. Only the
//! confirmation of a keep-alive, which the client does not see, passes them.
//!
//! A connection that gets many notifications after half of a turn's budget is used begins to lag,
//! unless it has only a few watches left, all of them one-shot. The lag ends when the backlog is
//! empty. While the backlog holds over half a turn's notifications from one connection's writes,
//! the next write of that connection waits, for at most a third of its session timeout. A lagging
//! connection has at most one listing in flight, which takes none of the places for listings, so
//! that it does not block those of other clients.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    time::Duration,
};

use crate::{
    base::{
        cost::{self, Unit},
        id::Zxid,
        op::Event,
    },
    client::{Changes, GatewayAnswer},
    core::node::ReadOutcome,
    zookeeper::{
        Connection,
        watches::{Lane, Watches},
    },
};

/// The open connections of a listener, or of its counterpart in the simulator.
pub(crate) trait Connections {
    /// Looks up a connection, unless it was closed. The implementation must serve that connection
    /// later in the turn, because the caller may give it output.
    fn open(&mut self, id: u64) -> Option<&mut Connection>;
}

/// The changes and responses that lagging connections have yet to get. All other connections are
/// *current*.
///
/// In each turn, pass the member's events to [`notify`](Self::notify) and [`answer`](Self::answer),
/// and then call [`catch_up`](Self::catch_up).
#[derive(Debug)]
pub(crate) struct NotificationBacklog {
    queue: VecDeque<Entry>,
    /// The estimated memory of `queue`.
    bytes: usize,
    bytes_max: usize,
    /// The number of notifications above which a turn is busy. A turn has time for twice as many.
    ///
    /// It also limits writers: a connection whose writes have more notifications than this in the
    /// queue is *held*, which means that its next write waits.
    busy_threshold: usize,
    /// The number of notifications that connections without lag have received in this turn.
    notified: usize,
    /// The number of notifications for each connection since this turn became busy.
    notified_while_busy: BTreeMap<u64, usize>,
    /// The zxid of the last transaction, and the number of notifications that it has left in the
    /// queue. The response to the transaction follows, and shows which connection has written it.
    /// That writer is then *charged* for the notifications, in `queued_by_writer`.
    last_transaction: (Zxid, usize),
    /// The notifications in the queue, by the connection whose writes have caused them.
    queued_by_writer: BTreeMap<u64, usize>,
    /// The connections whose writes are held, each with the latest time at which it is released.
    held_until: BTreeMap<u64, Duration>,
}

#[derive(Debug)]
enum Entry {
    /// A change that the watches of the lagging connections have yet to see.
    Change(Event),
    /// A response for the lagging connection with this id.
    Answer(u64, Box<GatewayAnswer>),
    /// The point at which the connection with this id began to lag. It was notified of the earlier
    /// changes directly, so its watches ignore the queue up to this entry, and resume here.
    Resume(u64),
    /// The id of a connection that wrote earlier changes in the queue, and the number of
    /// notifications that they cause. The connection is charged for them until this entry.
    Written(u64, usize),
}

impl NotificationBacklog {
    /// Creates a backlog that closes the lagging connections when it exceeds `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            queue: VecDeque::new(),
            bytes: 0,
            bytes_max,
            busy_threshold: BUSY_NOTIFICATIONS,
            notified: 0,
            notified_while_busy: BTreeMap::new(),
            last_transaction: (Zxid::ZERO, 0),
            queued_by_writer: BTreeMap::new(),
            held_until: BTreeMap::new(),
        }
    }

    /// Scales the turns down, so that a test needs few notifications.
    #[cfg(test)]
    pub(super) fn busy_at(self, busy_threshold: usize) -> Self {
        Self { busy_threshold, ..self }
    }

    /// Notifies the current connections of a transaction, and queues it for the lagging ones.
    pub(crate) fn notify(
        &mut self,
        changes: Changes,
        connections: &mut impl Connections,
        watches: &mut Watches,
    ) {
        let mut queued = 0;
        for event in changes.events {
            let mut lag_candidates = Vec::new();
            watches.fire(&event, |id, kind, path| {
                cost::count(Unit::Event, 1);
                if let Some(connection) = connections.open(id) {
                    connection.event((kind, path), &event);
                }
                self.notified += 1;
                if self.notified > self.busy_threshold {
                    let count = self.notified_while_busy.entry(id).or_default();
                    *count += 1;
                    // Testing for equality lists each connection at most once in a turn.
                    if *count == FEW_NOTIFICATIONS {
                        lag_candidates.push(id);
                    }
                }
            });
            if watches.has_lagging() {
                queued += watches.count_lagging(&event);
                self.push(Entry::Change(event));
            }
            for id in lag_candidates {
                // A connection with only a few one-shot watches does not lag. That would save
                // little work, and its reads would wait for the whole queue.
                if watches.can_fire_only_a_few_times(id) {
                    continue;
                }
                if let Some(connection) = connections.open(id) {
                    connection.set_lags(true);
                    watches.begin_lag(id);
                    self.push(Entry::Resume(id));
                }
            }
        }
        self.last_transaction = (changes.zxid, queued);
    }

    /// Passes a response to a current connection, or queues it for a lagging one.
    pub(crate) fn answer(
        &mut self,
        id: u64,
        answer: GatewayAnswer,
        connections: &mut impl Connections,
        watches: &mut Watches,
        now: Duration,
    ) {
        let Some(connection) = connections.open(id) else { return };
        if let GatewayAnswer::Reply { zxid, result: Ok(_) } = &answer {
            self.charge_writer(id, *zxid, connection, now);
        }
        // `Renewed` confirms a keep-alive. If it waited, the connection would be closed as if the
        // member were partitioned. `Replaceable` says that, with automatic recovery, the client
        // must not trust its session beyond the last renewal. It qualifies the renewals, so it
        // bypasses the queue with them.
        let is_renewal =
            matches!(answer, GatewayAnswer::Renewed(_) | GatewayAnswer::Replaceable(_));
        if connection.lags() && !is_renewal {
            self.push(Entry::Answer(id, Box::new(answer)));
        } else {
            connection.answer(answer, watches, now);
        }
    }

    /// Ends a turn by serving the lagging connections with the rest of its budget.
    ///
    /// The budget counts notifications. A response that is built from a view of the tree can take
    /// much longer than one, so `has_time` is asked after each such response.
    pub(crate) fn catch_up(
        &mut self,
        connections: &mut impl Connections,
        watches: &mut Watches,
        now: Duration,
        has_time: impl Fn() -> bool,
    ) {
        // At most half of the budget counts as used, so that the queue drains even if the current
        // connections keep every turn busy.
        let mut work = mem::take(&mut self.notified).min(self.busy_threshold);
        self.notified_while_busy.clear();
        if self.queue.is_empty() {
            return;
        }
        while work < 2 * self.busy_threshold && watches.has_lagging() {
            let Some(entry) = self.queue.pop_front() else { break };
            self.bytes -= entry.bytes();
            let is_slow = matches!(&entry, Entry::Answer(_, answer) if reads_view(answer));
            work += 1 + self.deliver(entry, connections, watches, now);
            if is_slow && !has_time() {
                break;
            }
        }
        // The lag ends if all connections have caught up, if all lagging ones have closed, or if
        // the queue is too large. In the last case, `end_lag` closes them.
        if self.queue.is_empty() || !watches.has_lagging() || self.bytes > self.bytes_max {
            self.end_lag(connections, watches);
        }
        self.release_writers(connections, watches, now);
    }

    /// Releases the held writers whose queued notifications are within the threshold again, or that
    /// have been held for the longest time allowed.
    fn release_writers(
        &mut self,
        connections: &mut impl Connections,
        watches: &mut Watches,
        now: Duration,
    ) {
        self.held_until.retain(|&id, until| {
            let has_backlog =
                self.queued_by_writer.get(&id).is_some_and(|count| *count > self.busy_threshold);
            let stays_held = has_backlog && now < *until;
            if !stays_held {
                if let Some(connection) = connections.open(id) {
                    connection.release_writes(watches, now);
                }
            }
            stays_held
        });
    }

    /// Returns whether no further turn is needed.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the estimated memory of the queue.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
    }

    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.queue.push_back(entry);
    }

    /// Attributes the queued notifications of the transaction `zxid` to its writer. The responses
    /// to a current writer do not wait for the queue, so nothing else would keep that writer from
    /// filling the queue faster than it drains.
    fn charge_writer(&mut self, id: u64, zxid: Zxid, connection: &mut Connection, now: Duration) {
        let (last, notifications) = self.last_transaction;
        // This response is not that of the last transaction, or no lagging connection watches its
        // changes.
        if zxid != last || notifications == 0 {
            return;
        }
        // Charge only once, because the response to a later transaction without changes has the
        // same zxid.
        self.last_transaction = (last, 0);
        self.push(Entry::Written(id, notifications));
        let total = self.queued_by_writer.entry(id).or_default();
        *total += notifications;
        if *total > self.busy_threshold {
            let hold_max = connection.hold_writes();
            self.held_until.entry(id).or_insert(now.saturating_add(hold_max));
        }
    }

    /// Processes an entry of the queue. Returns the number of notifications.
    fn deliver(
        &mut self,
        entry: Entry,
        connections: &mut impl Connections,
        watches: &mut Watches,
        now: Duration,
    ) -> usize {
        let mut notified = 0;
        match entry {
            Entry::Change(event) => watches.fire_in(Lane::Lagging, &event, |id, kind, path| {
                notified += 1;
                if let Some(connection) = connections.open(id) {
                    connection.event((kind, path), &event);
                }
            }),
            Entry::Answer(id, answer) => {
                if let Some(connection) = connections.open(id) {
                    connection.answer(*answer, watches, now);
                }
            }
            Entry::Resume(id) => watches.resume(id),
            Entry::Written(id, notifications) => {
                let total = self.queued_by_writer.get_mut(&id).expect("it was charged");
                *total -= notifications;
                if *total == 0 {
                    self.queued_by_writer.remove(&id);
                }
            }
        }
        cost::count(Unit::Event, 1 + notified);
        notified
    }

    /// Makes all connections current. If entries remain, they are discarded, and the lagging
    /// connections are closed so that they miss none silently.
    fn end_lag(&mut self, connections: &mut impl Connections, watches: &mut Watches) {
        let has_gap = !mem::take(&mut self.queue).is_empty();
        self.bytes = 0;
        self.queued_by_writer.clear();
        self.last_transaction.1 = 0;
        for id in watches.end_lag() {
            if let Some(connection) = connections.open(id) {
                connection.set_lags(false);
                if has_gap {
                    connection.abort();
                }
            }
        }
    }
}

impl Entry {
    /// Estimates the memory of the entry. The content of a response is not counted, because the
    /// limit on requests in flight already bounds it.
    fn bytes(&self) -> usize {
        match self {
            Self::Change(event) => size_of::<Self>() + event.path.as_str().len(),
            Self::Answer(..) | Self::Resume(_) | Self::Written(..) => size_of::<Self>(),
        }
    }
}

/// Returns whether the member's response carries a view of the tree, from which the connection
/// builds its own response. That may be slow.
pub(super) fn reads_view(answer: &GatewayAnswer) -> bool {
    matches!(answer, GatewayAnswer::Read { result: Ok(ReadOutcome::View(_)), .. })
}

/// The default of `busy_threshold`: half of the notifications that the listener can pass to
/// connections within `STAGE_TIME_MAX`, the time that a turn has for the member's responses.
const BUSY_NOTIFICATIONS: usize = 1 << 16;
/// The number of notifications in a busy turn at which a connection begins to lag. A client that
/// only waits for a lock or a setting gets fewer.
const FEW_NOTIFICATIONS: usize = 32;

//! The search for a linearization: an order of operations that explains all responses.
//!
//! This is the algorithm of Wing and Gong, with Lowe's memoization. An operation with an unknown
//! outcome may have taken effect at any time after its request, or never.
//!
//! The search walks through the requests in time order, and *linearizes* (appends to the order) the
//! first operation that the current state allows. It must not pass the response of an operation
//! that is not linearized yet, and backtracks there. Operations with unknown outcomes are tried
//! only after all others, because most orders do not need them.

use std::{collections::HashSet, hash::Hash};

/// The request and response times of an operation. An unknown outcome has no response time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) began: u64,
    pub(super) ended: Option<u64>,
}

/// The result of the search.
#[derive(Debug)]
pub(super) enum Order {
    Found,
    /// There are too many orders to try.
    Undecided,
    /// No order exists. Has the number of responses that the best order explains, and the
    /// operations around that point.
    None {
        best: usize,
        near: Vec<usize>,
    },
}

/// Searches for a linearization. `after` returns the state after an operation, if the operation can
/// produce its response from the given state.
pub(super) fn order<S: Clone + Eq + Hash>(
    spans: &[Span],
    start: S,
    after: impl Fn(usize, &S) -> Option<S>,
) -> Order {
    Search::new(spans).run(start, after)
}

/// A list of requests and responses in time order, from which linearized operations are removed.
struct Search<'a> {
    spans: &'a [Span],
    /// The requests and responses. The first element is a sentinel.
    places: Vec<Event>,
    /// The number of remaining responses.
    ends: usize,
    /// The highest number of responses that any order has explained so far.
    best: usize,
}

/// A request or a response, as an element of a doubly linked list. `next` and `before` are indexes
/// into `Search::places`.
#[derive(Clone, Copy)]
struct Event {
    /// An index into the spans.
    operation: usize,
    /// Whether this is the request, and not the response.
    begins: bool,
    /// For a request, the position of its response.
    end: Option<usize>,
    next: usize,
    before: usize,
}

impl<'a> Search<'a> {
    fn new(spans: &'a [Span]) -> Self {
        // Each element has a time, an operation, and whether it is the request.
        let mut moments = Vec::new();
        for (at, span) in spans.iter().enumerate() {
            moments.push((span.began, at, true));
            moments.extend(span.ended.map(|ended| (ended, at, false)));
        }
        moments.sort_unstable();
        let mark = Event { operation: usize::MAX, begins: false, end: None, next: 1, before: 0 };
        let mut places = vec![mark];
        // The position of each operation's request in `places`.
        let mut began = vec![0; spans.len()];
        for (_, operation, begins) in moments {
            let at = places.len();
            places.push(Event { operation, begins, end: None, next: at + 1, before: at - 1 });
            if begins {
                began[operation] = at;
            } else {
                places[began[operation]].end = Some(at);
            }
        }
        let ends = spans.iter().filter(|span| span.ended.is_some()).count();
        Self { spans, places, ends, best: 0 }
    }

    fn run<S: Clone + Eq + Hash>(
        &mut self,
        start: S,
        after: impl Fn(usize, &S) -> Option<S>,
    ) -> Order {
        let all = self.ends;
        let mut state = start;
        // One bit for each operation that is linearized.
        let mut placed = vec![0u64; self.spans.len().div_ceil(64)];
        // The pairs of `placed` and a state that were reached before, and need no second search.
        let mut known = HashSet::new();
        // The place of each linearized request, with the state before it.
        let mut order: Vec<(usize, S)> = Vec::new();
        let mut at = self.places[0].next;
        // Each choice takes up to two passes over the list. The first tries only the operations
        // with a response, and the second, in which this is set, only those with unknown outcomes.
        let mut lost = false;
        while self.ends > 0 {
            if known.len() > KNOWN_MAX {
                // An undecided history is not a violation.
                return Order::Undecided;
            }
            let here = self.places.get(at).copied();
            if let Some(place) = here.filter(|place| place.begins) {
                let next = Some(place).filter(|place| place.end.is_none() == lost);
                if let Some(next) = next.and_then(|place| after(place.operation, &state)) {
                    placed[place.operation / 64] ^= 1 << (place.operation % 64);
                    if known.insert((placed.clone(), next.clone())) {
                        order.push((at, std::mem::replace(&mut state, next)));
                        self.take_out(at);
                        self.best = self.best.max(all - self.ends);
                        at = self.places[0].next;
                        lost = false;
                        continue;
                    }
                    placed[place.operation / 64] ^= 1 << (place.operation % 64);
                }
                at = place.next;
                continue;
            }
            // A response whose request is not linearized yet. Either an operation with an unknown
            // outcome came before it, or the last choice was wrong.
            if !lost {
                at = self.places[0].next;
                lost = true;
                continue;
            }
            // Undo the last choice, and continue the pass in which it was made.
            let Some((last, before)) = order.pop() else {
                return Order::None { best: self.best, near: self.near() };
            };
            state = before;
            let operation = self.places[last].operation;
            placed[operation / 64] ^= 1 << (operation % 64);
            self.put_back(last);
            at = self.places[last].next;
            lost = self.places[last].end.is_none();
        }
        Order::Found
    }

    /// Unlinks the request at `begin` and its response. Both keep their own links.
    fn take_out(&mut self, begin: usize) {
        for at in [Some(begin), self.places[begin].end].into_iter().flatten() {
            let Event { next, before, .. } = self.places[at];
            self.places[before].next = next;
            if let Some(next) = self.places.get_mut(next) {
                next.before = before;
            }
        }
        self.ends -= usize::from(self.places[begin].end.is_some());
    }

    /// Undoes the last `take_out`, in reverse order, with the links that the elements have kept.
    fn put_back(&mut self, begin: usize) {
        for at in [self.places[begin].end, Some(begin)].into_iter().flatten() {
            let Event { next, before, .. } = self.places[at];
            self.places[before].next = at;
            if let Some(next) = self.places.get_mut(next) {
                next.before = at;
            }
        }
        self.ends += usize::from(self.places[begin].end.is_some());
    }

    /// Returns a few operations that completed around the point where the best order fails.
    fn near(&self) -> Vec<usize> {
        let ended = |at: &usize| self.spans[*at].ended;
        let mut answered: Vec<usize> =
            (0..self.spans.len()).filter(|at| ended(at).is_some()).collect();
        answered.sort_by_key(ended);
        answered.into_iter().skip(self.best.saturating_sub(2)).take(6).collect()
    }
}

/// The maximum number of states to memoize before the search gives up.
const KNOWN_MAX: usize = 1 << 19;

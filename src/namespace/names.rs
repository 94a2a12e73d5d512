//! The names of a node's children, in byte order.
//!
//! Persistent, and hardly larger than the names: they stand one after the other in runs of text,
//! each with a slash behind it, which no name has. A change copies one run. Runs that have become
//! short stay apart until they are empty: what they take is little beside the nodes that they name.

use std::{cmp::Ordering, ops::Bound, sync::Arc};

use imbl::OrdMap;

/// An ordered set of names; a clone is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    count: usize,
    /// All names before the first key of `rest`.
    first: Arc<str>,
    /// The others. Invariant: no run is empty, and its names are at or after its key, and before
    /// the next one.
    rest: OrdMap<Arc<str>, Arc<str>>,
}

impl Names {
    /// Adds a name, if it is not there.
    pub(super) fn insert(&mut self, name: &str) {
        let (key, run) = self.home(name);
        let Err(at) = search(run, name) else {
            return;
        };
        let text = [&run[..at], name, "/", &run[at..]].concat();
        let (key, end) = (key.cloned(), at + name.len() + 1);
        self.count += 1;
        if text.len() <= RUN_BYTES_MAX || text.len() == name.len() + 1 {
            return self.put(key, &text);
        }
        // Names that come in order leave full runs behind them.
        let cut = if end == text.len() { at } else { middle(&text) };
        let (left, right) = text.split_at(cut);
        self.put(key, left);
        let first = right.split('/').next().unwrap_or_default();
        self.rest.insert(Arc::from(first), Arc::from(right));
    }

    /// Takes a name away, if it is there.
    pub(super) fn remove(&mut self, name: &str) {
        let (key, run) = self.home(name);
        if let Ok(at) = search(run, name) {
            let text = [&run[..at], &run[at + name.len() + 1..]].concat();
            let key = key.cloned();
            self.count -= 1;
            self.put(key, &text);
        }
    }

    /// How many there are.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// The last one.
    pub(super) fn last(&self) -> Option<&str> {
        let run = self.rest.get_max().map_or(&self.first, |(_, run)| run);
        run.split_terminator('/').next_back()
    }

    /// Those from a place on, in order.
    pub(super) fn from(&self, start: Bound<&str>) -> impl Iterator<Item = &str> {
        let name = match start {
            Bound::Included(name) | Bound::Excluded(name) => name,
            Bound::Unbounded => "",
        };
        let (key, run) = self.home(name);
        let at = match search(run, name) {
            Ok(at) if start == Bound::Excluded(name) => at + name.len() + 1,
            Ok(at) | Err(at) => at,
        };
        let next = key.map_or(Bound::Unbounded, |key| Bound::Excluded(&**key));
        let rest = self.rest.range::<_, str>((next, Bound::Unbounded));
        run[at..].split_terminator('/').chain(rest.flat_map(|(_, run)| run.split_terminator('/')))
    }

    /// The first run, which may be empty though there are others.
    pub(super) fn first_run(&self) -> &Arc<str> {
        &self.first
    }

    /// The run after the one that ends with this name.
    pub(super) fn run_after(&self, last: &str) -> Option<&Arc<str>> {
        let after = (Bound::Excluded(last), Bound::Unbounded);
        self.rest.range::<_, str>(after).next().map(|(_, run)| run)
    }

    /// The run where a name is or would be, and its key unless it is the first.
    fn home(&self, name: &str) -> (Option<&Arc<str>>, &Arc<str>) {
        match self.rest.get_prev(name) {
            Some((key, run)) => (Some(key), run),
            None => (None, &self.first),
        }
    }

    fn put(&mut self, key: Option<Arc<str>>, text: &str) {
        match key {
            None if text.is_empty() => self.first = Arc::default(),
            None => self.first = Arc::from(text),
            Some(key) if text.is_empty() => drop(self.rest.remove(&key)),
            Some(key) => drop(self.rest.insert(key, Arc::from(text))),
        }
    }
}

/// Where a name begins in a run, or would.
fn search(run: &str, name: &str) -> Result<usize, usize> {
    let (run, name) = (run.as_bytes(), name.as_bytes());
    // Both are where a name begins, or the end.
    let (mut low, mut high) = (0, run.len());
    while low < high {
        let middle = low + (high - low) / 2;
        let slash = |byte: &u8| *byte == b'/';
        let start = run[low..middle].iter().rposition(slash).map_or(low, |at| low + at + 1);
        let end = run[middle..].iter().position(slash).map_or(high, |at| middle + at);
        match run[start..end].cmp(name) {
            Ordering::Less => low = end + 1,
            Ordering::Greater => high = start,
            Ordering::Equal => return Ok(start),
        }
    }
    Err(low)
}

/// Where the name begins that lies across the middle of a run of several, or the one after it: not
/// at the start.
fn middle(run: &str) -> usize {
    let bytes = run.as_bytes();
    let half = bytes.len() / 2;
    let before = bytes[..half].iter().rposition(|&byte| byte == b'/').map(|at| at + 1);
    let after = || bytes[half..].iter().position(|&byte| byte == b'/').map(|at| half + at + 1);
    before.or_else(after).unwrap_or(half)
}

/// Bytes of a run of several names; with its counts it is one of the small pieces that allocators
/// keep at hand.
const RUN_BYTES_MAX: usize = 960;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn same(names: &Names, model: &BTreeSet<String>) {
        assert_eq!(names.len(), model.len());
        assert_eq!(names.last(), model.last().map(String::as_str));
        let all: Vec<&str> = names.from(Bound::Unbounded).collect();
        assert_eq!(all, model.iter().map(String::as_str).collect::<Vec<_>>());
        // As a walk goes through them.
        let (mut run, mut seen) = (Some(names.first_run()), Vec::new());
        while let Some(text) = run {
            seen.extend(text.split_terminator('/'));
            run = names.run_after(seen.last().copied().unwrap_or_default());
        }
        assert_eq!(seen, all);
    }

    /// Names of all lengths that come and go in any order, looked at from everywhere.
    #[test]
    fn it_is_an_ordered_set() {
        let mut draw = 1u64;
        let mut next = |below: u64| {
            draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (draw >> 33) % below
        };
        for round in 0..20 {
            let (mut names, mut model) = (Names::default(), BTreeSet::new());
            for step in 0..2_000 {
                let number = next(1_500);
                let name = match round % 4 {
                    0 => format!("n{number:010}"),
                    1 => format!("{number}"),
                    2 => "\u{e9}".repeat(1 + number as usize % 700),
                    _ => format!("{number}{}", "x".repeat(number as usize % 9 * 200)),
                };
                // First it grows, then it shrinks.
                if next(2_000) >= step {
                    names.insert(&name);
                    model.insert(name);
                } else {
                    names.remove(&name);
                    model.remove(&name);
                }
                if step % 50 == 0 {
                    same(&names, &model);
                    let from = format!("{}", next(1_500));
                    for start in [Bound::Included(&*from), Bound::Excluded(&*from)] {
                        let found: Vec<&str> = names.from(start).collect();
                        let range = model.range::<str, _>((start, Bound::Unbounded));
                        assert_eq!(found, range.map(String::as_str).collect::<Vec<_>>());
                    }
                }
            }
            for name in model.clone() {
                names.remove(&name);
            }
            same(&names, &BTreeSet::new());
        }
    }

    #[test]
    fn names_in_order_take_little_more_than_their_text() {
        let mut names = Names::default();
        (0..10_000).for_each(|number| names.insert(&format!("node-{number:05}")));
        let runs = 1 + names.rest.len();
        assert!(runs <= 10_000 * 11 / (RUN_BYTES_MAX - 11) + 1, "{runs} runs");
    }
}

//! The names of a znode's children, in byte order.
//!
//! A persistent set that is barely larger than the names. They are concatenated into *runs*, each
//! name followed by a slash, which cannot occur in a name. A change copies one run. Short runs are
//! not merged, only removed when empty, because their overhead is small compared with the znodes.

use std::{cmp::Ordering, iter, ops::Bound, sync::Arc};

use imbl::OrdMap;

use crate::base::op::NameBounds;

/// A sorted set of names. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    count: usize,
    /// All names before the first key of `rest`.
    first: Arc<str>,
    /// The other runs. Invariant: no run is empty, and its names sort at or after its key and
    /// before the next key.
    rest: OrdMap<Arc<str>, Arc<str>>,
}

impl Names {
    /// Inserts a name if it is absent.
    pub(super) fn insert(&mut self, name: &str) {
        debug_assert!(!name.contains('/'), "a name must not contain the separator");
        let (key, run) = self.home(name);
        let Err(at) = search(run, name) else {
            return;
        };
        let text = [&run[..at], name, "/", &run[at..]].concat();
        let key = key.cloned();
        let end = at + name.len() + 1;
        self.count += 1;
        // A run of a single name cannot be split, however long it is.
        if text.len() <= RUN_BYTES_MAX || text.len() == name.len() + 1 {
            return self.put(key, &text);
        }
        // When appending, split before the new name, so that sorted inserts leave full runs.
        let cut = if end == text.len() { at } else { middle(&text) };
        let (left, right) = text.split_at(cut);
        self.put(key, left);
        // `rest` maps the first name of the new run to that run.
        let first = right.split('/').next().unwrap_or_default();
        self.rest.insert(Arc::from(first), Arc::from(right));
    }

    /// Removes a name if it is present.
    pub(super) fn remove(&mut self, name: &str) {
        let (key, run) = self.home(name);
        if let Ok(at) = search(run, name) {
            let text = [&run[..at], &run[at + name.len() + 1..]].concat();
            let key = key.cloned();
            self.count -= 1;
            self.put(key, &text);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns the names from `start`, in order.
    pub(super) fn from(&self, start: Bound<&str>) -> impl Iterator<Item = &str> {
        self.runs_from(start).flat_map(|run| run.split_terminator('/'))
    }

    /// Counts the names within `bounds`. Only the run in which the bounds end is split into names.
    pub(super) fn count(&self, bounds: NameBounds<'_>) -> usize {
        if bounds == NameBounds::default() {
            return self.count;
        }
        let mut count = 0;
        for run in self.runs_from(bounds.lower()) {
            let names = || run.split_terminator('/');
            if names().next_back().is_some_and(|last| !bounds.contains(last)) {
                return count + names().take_while(|name| bounds.contains(name)).count();
            }
            // Each name ends with a slash. The compiler vectorizes a sum in `u8`, and the count for
            // a chunk of 128 bytes cannot overflow that type.
            let slashes = |part: &[u8]| part.iter().map(|&byte| u8::from(byte == b'/')).sum::<u8>();
            count += run.as_bytes().chunks(128).map(slashes).map(usize::from).sum::<usize>();
        }
        count
    }

    /// Returns the runs from `start`, the first without the names before it.
    fn runs_from(&self, start: Bound<&str>) -> impl Iterator<Item = &str> {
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
        iter::once(&run[at..]).chain(rest.map(|(_, run)| &**run))
    }

    /// Returns the first run, which may be empty even if there are others.
    pub(super) fn first_run(&self) -> &Arc<str> {
        &self.first
    }

    /// Returns the run after the one that ends with `last`.
    pub(super) fn run_after(&self, last: &str) -> Option<&Arc<str>> {
        let after = (Bound::Excluded(last), Bound::Unbounded);
        self.rest.range::<_, str>(after).next().map(|(_, run)| run)
    }

    /// Returns the run in which `name` belongs, and its key unless it is the first run.
    fn home(&self, name: &str) -> (Option<&Arc<str>>, &Arc<str>) {
        // Most parents have one run, and even the search of an empty map builds an iterator.
        if self.rest.is_empty() {
            return (None, &self.first);
        }
        match self.rest.get_prev(name) {
            Some((key, run)) => (Some(key), run),
            None => (None, &self.first),
        }
    }

    /// Replaces the run at `key`, or the first run if that is `None`. An empty run is removed.
    fn put(&mut self, key: Option<Arc<str>>, text: &str) {
        match key {
            None if text.is_empty() => self.first = Arc::default(),
            None => self.first = Arc::from(text),
            Some(key) if text.is_empty() => drop(self.rest.remove(&key)),
            Some(key) => drop(self.rest.insert(key, Arc::from(text))),
        }
    }
}

/// Builds [`Names`] from names in ascending order, without copying a run for each.
#[derive(Default)]
pub(super) struct NamesBuilder {
    names: Names,
    /// The run that has the latest name.
    run: String,
    /// The offset of that name.
    last: usize,
}

impl NamesBuilder {
    /// Appends a name. Returns `false` if it does not sort after the previous one.
    pub(super) fn push(&mut self, name: &str) -> bool {
        if let Some(last) = self.run[self.last..].strip_suffix('/') {
            if last >= name {
                return false;
            }
            if self.run.len() + name.len() >= RUN_BYTES_MAX {
                self.end_run();
            }
        }
        self.last = self.run.len();
        self.run.extend([name, "/"]);
        self.names.count += 1;
        true
    }

    pub(super) fn finish(mut self) -> Names {
        self.end_run();
        self.names
    }

    fn end_run(&mut self) {
        let first = self.run.split('/').next().unwrap_or_default();
        let key = (!self.names.first.is_empty()).then(|| Arc::from(first));
        self.names.put(key, &self.run);
        self.run.clear();
    }
}

/// Returns the offset of `name` in `run`, or the offset at which to insert it as an error.
fn search(run: &str, name: &str) -> Result<usize, usize> {
    let run = run.as_bytes();
    let name = name.as_bytes();
    // Both bounds are at the start of a name or at the end of the run.
    let mut low = 0;
    let mut high = run.len();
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

/// Returns a nonzero offset at which to split a run of several names: the start of the name that
/// spans the middle, or of the next one.
fn middle(run: &str) -> usize {
    let bytes = run.as_bytes();
    let half = bytes.len() / 2;
    let before = bytes[..half].iter().rposition(|&byte| byte == b'/').map(|at| at + 1);
    let after = || bytes[half..].iter().position(|&byte| byte == b'/').map(|at| half + at + 1);
    before.or_else(after).unwrap_or(half)
}

/// The maximum size of a run of several names. With its reference counts, it fits the small size
/// classes that allocators cache.
const RUN_BYTES_MAX: usize = 960;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use testkit::random::SplitMix;

    use super::*;

    /// Asserts that `names` has the same contents as `model`, by each way of reading it.
    fn same(names: &Names, model: &BTreeSet<String>) {
        assert_eq!(names.len(), model.len());
        let all: Vec<&str> = names.from(Bound::Unbounded).collect();
        assert_eq!(all, model.iter().map(String::as_str).collect::<Vec<_>>());
        // Iterate run by run, as `Walk`, the traversal of a subtree, does.
        let (mut run, mut seen) = (Some(names.first_run()), Vec::new());
        while let Some(text) = run {
            seen.extend(text.split_terminator('/'));
            run = names.run_after(seen.last().copied().unwrap_or_default());
        }
        assert_eq!(seen, all);
    }

    #[test]
    fn a_builder_takes_only_ascending_names_and_makes_a_set_that_can_change() {
        let long = "z".repeat(2 * RUN_BYTES_MAX);
        let mut model: BTreeSet<String> = (0..1_000).map(|n| n.to_string()).collect();
        model.extend([format!("0{long}"), long]);
        let mut builder = NamesBuilder::default();
        for name in &model {
            assert!(builder.push(name));
            assert!(!builder.push(name) && !builder.push("0"));
        }
        let mut names = builder.finish();
        same(&names, &model);
        assert!(names.rest.values().all(|run| run.len() <= RUN_BYTES_MAX || run.contains('z')));
        for n in (0..1_000).step_by(3) {
            names.remove(&n.to_string());
            model.remove(&n.to_string());
            names.insert(&format!("{n}-"));
            model.insert(format!("{n}-"));
        }
        same(&names, &model);
    }

    /// Inserts and removes names of all lengths in random order, and iterates from any position.
    #[test]
    #[ignore = "slow"]
    fn it_is_an_ordered_set() {
        let mut random = SplitMix(1);
        for round in 0..20 {
            let (mut names, mut model) = (Names::default(), BTreeSet::new());
            for step in 0..2_000 {
                let number = random.below(1_500);
                // The names have a fixed length, are short, consist of characters of two bytes, or
                // can be longer than a run.
                let name = match round % 4 {
                    0 => format!("n{number:010}"),
                    1 => format!("{number}"),
                    2 => "\u{e9}".repeat(1 + number as usize % 700),
                    _ => format!("{number}{}", "x".repeat(number as usize % 9 * 200)),
                };
                // First it grows, then it shrinks.
                if random.below(2_000) >= step {
                    names.insert(&name);
                    model.insert(name);
                } else {
                    names.remove(&name);
                    model.remove(&name);
                }
                if step % 50 == 0 {
                    same(&names, &model);
                    let from = format!("{}", random.below(1_500));
                    for start in [Bound::Included(&*from), Bound::Excluded(&*from)] {
                        let found: Vec<&str> = names.from(start).collect();
                        let range = model.range::<str, _>((start, Bound::Unbounded));
                        assert_eq!(found, range.map(String::as_str).collect::<Vec<_>>());
                    }
                    let end = format!("{}", random.below(1_500));
                    let bounds =
                        NameBounds { start: Some(&from), end: Some(&end), ..NameBounds::default() };
                    let within = model.iter().filter(|name| (&from..&end).contains(name));
                    assert_eq!(names.count(bounds), within.count());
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
        for number in 0..10_000 {
            names.insert(&format!("node-{number:05}"));
        }
        let runs = 1 + names.rest.len();
        // Each name takes 11 bytes with its slash, so a full run wastes fewer than 11.
        assert!(runs <= 10_000 * 11 / (RUN_BYTES_MAX - 11) + 1, "{runs} runs");
    }
}

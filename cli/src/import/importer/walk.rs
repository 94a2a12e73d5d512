//! Concurrent tree traversal that visits parents before their children.
//!
//! The source's client pipelines requests, so visiting many znodes at once hides the round trips.

use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError, RwLock},
    thread,
    time::{Duration, Instant},
};

use quorate::internal::zookeeper::ErrorCode;

use super::{
    answer::Error,
    progress::{REPORT_INTERVAL, say},
};

/// Visits every znode from `root` down, at most `concurrency` at a time. `visit` returns the names
/// of the children to visit next, and may be called again for a znode after a lost connection. If a
/// znode cannot be visited, `give_up` gets its path and the last error, and its descendants are
/// skipped.
///
/// At most one list of children is held per level and per visit in flight, so the tree may be
/// larger than memory as long as each list fits.
pub(crate) fn walk(
    verb: &str,
    (root, concurrency): (&str, usize),
    visit: impl Fn(&str) -> Result<Vec<String>, Error> + Sync,
    give_up: impl Fn(&str, Error) + Sync,
) {
    let walk = Walk::new(verb, root);
    // First attempts share this lock. A retry holds it alone, and so does `give_up`, which may test
    // the server's limit on packets and thereby close the connection.
    let exclusion = RwLock::new(());
    thread::scope(|scope| {
        for _ in 0..concurrency {
            scope.spawn(|| {
                while let Some(path) = walk.next() {
                    let children =
                        visit_with_retries(&path, &visit, &exclusion).unwrap_or_else(|error| {
                            let _alone = exclusion.write();
                            give_up(&path, error);
                            Vec::new()
                        });
                    walk.visited(path, children);
                }
            });
        }
    });
}

/// The work queue that the threads share.
struct Walk<'a> {
    /// The first word of each progress report, such as `copied`.
    verb: &'a str,
    begun: Instant,
    nodes: Mutex<Nodes>,
    changed: Condvar,
}

struct Nodes {
    /// Parents, each with the names of the children that no thread has taken yet.
    waiting: Vec<(String, Vec<String>)>,
    in_flight: usize,
    done: usize,
    last_report: Instant,
}

impl<'a> Walk<'a> {
    fn new(verb: &'a str, root: &str) -> Self {
        // The root is entered as the child of an empty path, to which `join` adds the slash again.
        let waiting = vec![(String::new(), vec![root[1..].to_owned()])];
        let begun = Instant::now();
        let nodes = Nodes { waiting, in_flight: 0, done: 0, last_report: begun };
        Self { verb, begun, nodes: Mutex::new(nodes), changed: Condvar::new() }
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next znode to visit. Returns `None` when all have been visited.
    fn next(&self) -> Option<String> {
        let mut nodes = self.nodes();
        loop {
            while let Some((parent, names)) = nodes.waiting.last_mut() {
                if let Some(path) = names.pop().map(|name| join(parent, &name)) {
                    nodes.in_flight += 1;
                    return Some(path);
                }
                nodes.waiting.pop();
            }
            // Otherwise, a visit in flight may still find children.
            if nodes.in_flight == 0 {
                return None;
            }
            nodes = self.changed.wait(nodes).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn visited(&self, path: String, children: Vec<String>) {
        let mut nodes = self.nodes();
        nodes.in_flight -= 1;
        nodes.done += 1;
        if !children.is_empty() {
            nodes.waiting.push((path, children));
            self.changed.notify_all();
        }
        let left =
            nodes.in_flight + nodes.waiting.iter().map(|(_, names)| names.len()).sum::<usize>();
        if left == 0 {
            self.changed.notify_all();
        }
        if left == 0 || nodes.last_report.elapsed() > REPORT_INTERVAL {
            nodes.last_report = Instant::now();
            let verb = self.verb;
            let done = nodes.done;
            let rate = done as f64 / self.begun.elapsed().as_secs_f64();
            let found = done + left;
            say(format_args!("{verb} {done} nodes of {found} found so far, {rate:.0} per second"));
        }
    }
}

/// Visits a znode, and retries with backoff after a lost connection or throttling.
///
/// A retry holds `exclusion` alone. A server closes the shared connection when a request is too
/// large, which would otherwise fail the retries of the other znodes too.
fn visit_with_retries(
    path: &str,
    visit: impl Fn(&str) -> Result<Vec<String>, Error>,
    exclusion: &RwLock<()>,
) -> Result<Vec<String>, Error> {
    let shared = exclusion.read();
    let mut result = visit(path);
    drop(shared);
    for attempt in 1..=RETRIES {
        if !matches!(result, Err(error) if error == Error::Lost || error.is(ErrorCode::ThrottledOp))
        {
            break;
        }
        thread::sleep(RETRY_DELAY_STEP * attempt);
        let _alone = exclusion.write();
        result = visit(path);
    }
    result
}

pub(crate) fn join(parent: &str, name: &str) -> String {
    match parent {
        "/" => format!("/{name}"),
        parent => format!("{parent}/{name}"),
    }
}

/// The amount by which the delay grows with each retry.
const RETRY_DELAY_STEP: Duration = Duration::from_millis(200);
/// The delays of this many retries add up to 27 s, which is about the client's session timeout.
const RETRIES: u32 = 16;

//! The commands that this program's console reads from standard input, one on each line.

use std::sync::Arc;

use quorate::{
    Consistency::Linearizable,
    Path,
    client::{Client, Completion, Session, Written},
    tree::{
        CreateMode::{Ephemeral, Persistent, PersistentSequential},
        Filter, List, Op, Txn,
    },
};

use crate::{Console, Failure};

/// A closure that waits for a response. It runs on a separate thread.
pub(crate) type Wait = Box<dyn FnOnce() -> Result<String, Failure> + Send>;

impl Console {
    /// Submits a request, and returns a closure that waits for its response. `id` is the request's
    /// tag and a space, or empty without a tag. A watch starts the lines of its events with it.
    pub(crate) fn submit(&mut self, id: &str, words: &[&str]) -> Result<Wait, Failure> {
        // The commands that have data have it as their third word.
        let data = words.get(2).copied().unwrap_or_default().to_owned();
        Ok(match *words {
            ["create", path, _] => {
                written(self.session()?.create(&path.parse()?, data, Persistent))
            }
            ["create", path, _, "ephemeral"] => {
                written(self.session()?.create(&path.parse()?, data, Ephemeral))
            }
            ["create", path, _, "sequential"] => {
                let prefix = Path::sequential_prefix(path)?;
                written(self.session()?.create_sequential(prefix, data, PersistentSequential))
            }
            ["set", path, _] => written(self.session()?.set(&path.parse()?, data, None)),
            ["set", path, _, version] => {
                written(self.session()?.set(&path.parse()?, data, Some(version.parse()?)))
            }
            ["delete", path] => written(self.session()?.delete(&path.parse()?, None)),
            ["delete", path, version] => {
                written(self.session()?.delete(&path.parse()?, Some(version.parse()?)))
            }
            // Write outside the session, like a third party that was given the fencing token. The
            // write applies only while the lock that was acquired here is still held.
            ["fenced", path, _, lock] => {
                let op = Op::Set { path: path.parse()?, data: data.into(), version: None };
                let fence = self
                    .locks
                    .lock()
                    .map_err(|_| "poisoned")?
                    .get(lock)
                    .map(|it| it.term().fence());
                let fence = fence.ok_or("the lock is not held here")?;
                written(self.client.txn(Txn::new(op).guard(fence)))
            }
            ["get", path] => {
                let got = self.session()?.get(&path.parse()?, Linearizable);
                answered(got, |(data, stat)| {
                    let (data, version) = (String::from_utf8_lossy(&data), stat.version);
                    format!("{data} version={version} czxid={} mzxid={}", stat.czxid, stat.mzxid)
                })
            }
            ["ls", path] => list(self.session()?.clone(), List::of(path.parse()?)),
            ["watch", path] => watch(&self.client, path.parse()?, id.to_owned()),
            ["lock", path] => {
                let turn = self.service.lock(path).acquire();
                let (locks, path) = (Arc::clone(&self.locks), path.to_owned());
                Box::new(move || {
                    let guard = turn.wait()?;
                    let token = guard.term().token();
                    locks.lock().map_err(|_| "poisoned")?.insert(path, guard);
                    Ok(format!("token={token}"))
                })
            }
            ["unlock", path] => {
                let guard = self.locks.lock().map_err(|_| "poisoned")?.remove(path);
                let released = guard.ok_or("the lock is not held here")?.release();
                answered(released, |()| "released".into())
            }
            ["status"] => answered(self.client.status(), |status| {
                let leader = status.leader.map_or("none".into(), |it| it.to_string());
                let (role, term, applied, zxid) =
                    (status.role, status.term, status.applied, status.zxid);
                format!("{role:?} leader={leader} term={term} applied={applied} zxid={zxid}")
            }),
            // The checksum is equal on all members that have applied the log up to the same index.
            ["checksum"] => answered(self.client.image(), |image| {
                format!("{} {:08x}", image.index(), image.checksum())
            }),
            _ => return Err(HELP.into()),
        })
    }
}

/// Returns a closure that waits for `answer`, and formats its value with `tell`.
fn answered<T: Send + 'static>(
    answer: Completion<T>,
    tell: impl FnOnce(T) -> String + Send + 'static,
) -> Wait {
    Box::new(move || Ok(tell(answer.wait()?)))
}

/// Like `answered`, for a write. The text starts with the created path, or else with `done`.
fn written(answer: Completion<Written>) -> Wait {
    answered(answer, |answer| {
        let path = answer.path().map_or("done", |it| it.as_str());
        let version = answer.stat().map_or(0, |stat| stat.version);
        format!("{path} zxid={} version={version}", answer.zxid)
    })
}

/// Lists all pages. The text has the number of names, and then the names.
fn list(session: Session, list: List) -> Wait {
    let (mut names, mut next) = (Vec::new(), session.list(list.clone(), Linearizable));
    Box::new(move || {
        loop {
            let page = next.wait()?;
            names.extend(page.children.into_iter().map(|child| child.name));
            match page.resume {
                Some(resume) => next = session.list(list.clone().after(resume), Linearizable),
                None => return Ok(format!("{} {}", names.len(), names.join(" "))),
            }
        }
    })
}

fn watch(client: &Client, path: Path, id: String) -> Wait {
    let watch = client.watch(Filter::Subtree(path), None);
    Box::new(move || {
        for changes in watch.wait()?.without_view().blocking() {
            for event in changes?.events {
                println!("{id}event {:?} {} zxid={}", event.kind, event.path, event.zxid);
            }
        }
        Ok("the watch is over".into())
    })
}

const HELP: &str = "usage: create PATH DATA [ephemeral|sequential] | set PATH DATA [VERSION] | \
    get PATH | delete PATH [VERSION] | ls PATH | watch PATH | lock PATH | unlock PATH | \
    fenced PATH DATA LOCK | status | checksum | quit";

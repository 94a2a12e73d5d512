//! A workload for ACLs: znodes whose ACLs change, and readers that may see only some versions.
//!
//! The readers of a version are a function of the znode and the version. The ACL, the data and the
//! name of the only child are replaced together, conditional on the version. Every disclosure can
//! therefore be checked against the readers of its version.
//!
//! A protected znode is `/vault-N`. At version V, its data is the number V, and so are the name and
//! the data of its child. Each worker acts as one of the `READERS`, none of which may write, and
//! also makes the owner's replacements, as the superuser.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use crate::{
    base::{
        op::{
            Acl, CreateMode, Detail, DigestId, Event, Filter, Grant, Identities, Identity, List,
            Op, Principal, Rights, Stat, Txn,
        },
        path::Path,
    },
    client::{Changes, Client, Completion, Session, Watcher, Written},
    core::{
        namespace::View,
        node::{Caller, ReadOp, ReadOutcome},
        request::{Consistency, Watch},
    },
    sim::{Rng, check::Leaks, rng::mix},
};

use super::journal::Journal;

/// One reader on one member.
#[derive(Debug)]
pub(super) struct AclReader {
    name: &'static str,
    /// Pending reads, each with the protected znode that it reads.
    reads: Vec<(Path, Completion<crate::client::Answer>)>,
    /// Pending writes that the ACL must deny.
    denied_writes: Vec<Completion<Written>>,
    /// Pending replacements by the owner.
    writes: Vec<Completion<Written>>,
    /// The watched znode, and its watch. That is `Err` while the registration is pending.
    watch: Option<(Path, Result<Watcher, Completion<Watcher>>)>,
}

impl AclReader {
    /// Creates the reader with this number.
    pub(super) fn new(number: u64) -> Self {
        let name = READERS[(number % READERS.len() as u64) as usize];
        Self { name, reads: Vec::new(), denied_writes: Vec::new(), writes: Vec::new(), watch: None }
    }

    /// Returns the reader's identities.
    pub(super) fn identities(&self) -> Identities {
        // The reader and the ACLs use the same placeholder as the hash of a password.
        let id = DigestId::new(self.name, "hash").expect("short");
        Identities::new([Identity::Digest(id)]).expect("one")
    }

    /// Makes a random request. A read uses either the reader's identities directly, or the worker's
    /// current `session`.
    pub(super) fn submit(
        &mut self,
        client: &Client,
        session: Option<&Session>,
        journal: &mut Journal,
        rng: &mut Rng,
    ) {
        if client.is_remote() {
            // A remote client cannot act as several identities at once.
            return;
        }
        let number = rng.below(PROTECTED_ZNODES);
        let as_reader = client.with_identities(self.identities());
        let protected_path = protected_path(number);
        match rng.below(10) {
            // The owner replaces a version.
            0..3 if self.writes.len() < IN_FLIGHT_MAX => {
                let owner = client.with_identities(Identities::superuser());
                self.writes.push(owner.txn(self.replace(number, journal, rng)));
            }
            // The reader tries to write: directly, inside a transaction, or by creating a child.
            3 if self.denied_writes.len() < IN_FLIGHT_MAX => {
                self.denied_writes.push(match rng.below(3) {
                    0 => as_reader.set(&protected_path, STOLEN, None),
                    1 => as_reader.txn(Txn::all([
                        Op::Exists { path: Path::root() },
                        Op::Set { path: protected_path, data: STOLEN.into(), version: None },
                    ])),
                    _ => {
                        let path = child(&protected_path, STOLEN);
                        as_reader.create(&path, STOLEN, CreateMode::Persistent)
                    }
                })
            }
            // The reader reads, which the ACL of the current version may or may not allow.
            4..10 if self.reads.len() < IN_FLIGHT_MAX => {
                let consistency = if rng.chance(500_000) {
                    Consistency::Local
                } else {
                    Consistency::Linearizable
                };
                let op = match rng.below(4) {
                    0 => ReadOp::Exists(protected_path.clone()),
                    1 => ReadOp::List(List::of(protected_path.clone()).with_data().with_stat()),
                    2 => ReadOp::GetAcl(protected_path.clone()),
                    _ => ReadOp::Get(protected_path.clone()),
                };
                let read = match session.filter(|_| rng.chance(500_000)) {
                    Some(session) => session.read(op, consistency),
                    None => as_reader.read(op, consistency),
                };
                self.reads.push((protected_path, read));
            }
            _ => {}
        }
        // The reader also watches one znode, with the contents of each change and an arbitrary
        // credit of 64.
        if self.watch.is_none() {
            let watch = Watch {
                caller: Caller::Plain(self.identities()),
                detail: Detail::BeforeAndAfter,
                ..Watch::of(Filter::Subtree(self::protected_path(number)), 64)
            };
            self.watch = Some((self::protected_path(number), Err(as_reader.watch_with(watch))));
        }
    }

    /// Returns whether any request, or the registration of the watch, is still unanswered.
    pub(super) fn is_waiting(&self) -> bool {
        let watch = matches!(self.watch, Some((_, Err(_))));
        watch || !(self.reads.is_empty() && self.denied_writes.is_empty() && self.writes.is_empty())
    }

    /// Returns the owner's transaction for the next version of a znode, usually based on the
    /// current one.
    fn replace(&self, number: u64, journal: &mut Journal, rng: &mut Rng) -> Txn {
        let protected_path = protected_path(number);
        // One in ten guesses the version, and is usually refused.
        let version = if rng.chance(100_000) {
            rng.below(3)
        } else {
            journal.protected_versions.get(&number).copied().unwrap_or(0)
        };
        let next = version + 1;
        // The transaction may take effect without a response, so record its readers first.
        journal.leaks.allowed(protected_path.as_str(), next, readers(number, next));
        // No reader has seen a later version, so the znode may not exist yet. Some of these
        // transactions therefore create it.
        if version == 0 && rng.chance(300_000) {
            journal.leaks.allowed(protected_path.as_str(), 0, readers(number, 0));
            return Txn::all([
                Op::Create {
                    path: protected_path.clone().into(),
                    data: "0".into(),
                    mode: CreateMode::Persistent,
                    acl: Some(acl(number, 0)),
                },
                create_op(&child(&protected_path, "0")),
            ]);
        }
        let data = Bytes::from(next.to_string());
        let gone = child(&protected_path, &version.to_string());
        Txn::all([
            Op::Set { path: protected_path.clone(), data, version: Some(version) },
            Op::Delete { path: gone, version: None },
            Op::SetAcl { path: protected_path.clone(), acl: acl(number, next), version: None },
            create_op(&child(&protected_path, &next.to_string())),
        ])
    }

    /// Collects and checks responses and events.
    pub(super) fn poll(&mut self, journal: &mut Journal) -> Result<(), String> {
        self.writes.retain_mut(|write| match write.try_take() {
            None => true,
            Some(Ok(_)) => {
                journal.answered += 1;
                false
            }
            Some(Err(_)) => false,
        });
        let mut wrong = None;
        self.denied_writes.retain_mut(|denied_write| match denied_write.try_take() {
            None => true,
            Some(Ok(written)) => {
                wrong = Some(format!("{} was not denied a write: {written:?}", self.name));
                false
            }
            Some(Err(_)) => false,
        });
        wrong.map_or(Ok(()), Err)?;
        let mut reads = std::mem::take(&mut self.reads);
        let mut told = Ok(());
        reads.retain_mut(|(protected_path, read)| {
            let Some(answer) = read.try_take() else {
                return true;
            };
            journal.answered += 1;
            if let (Ok(answer), Ok(())) = (answer, &told) {
                told = self.read(protected_path, &answer.outcome, journal);
            }
            false
        });
        self.reads = reads;
        told?;
        self.watch(journal)
    }

    /// Checks the versions that the response to a read reveals, and remembers the newest.
    fn read(
        &self,
        protected_path: &Path,
        told: &ReadOutcome,
        journal: &mut Journal,
    ) -> Result<(), String> {
        let mut versions = Vec::new();
        match told {
            ReadOutcome::Node { data, stat } => versions.extend([version_of(data), stat.version]),
            ReadOutcome::Exists(Some(stat)) | ReadOutcome::Acl { stat, .. } => {
                versions.push(stat.version);
            }
            ReadOutcome::Listed(page) => {
                versions
                    .extend(page.children.iter().map(|child| version_of(child.name.as_bytes())));
                let data = page.children.iter().filter_map(|child| child.data.as_ref());
                versions.extend(data.map(|data| version_of(data)));
            }
            _ => {}
        }
        // The owner bases its next replacement on the newest version that a reader has seen.
        if let ReadOutcome::Node { .. } | ReadOutcome::Exists(Some(_)) = told {
            let newest = journal.protected_versions.entry(number_of(protected_path)).or_default();
            *newest = versions.iter().copied().max().unwrap_or(0).max(*newest);
        }
        check_disclosure(&mut journal.leaks, self.name, protected_path, versions)
    }

    /// Checks the events of the watch. If it has ended, the next `submit` registers another.
    fn watch(&mut self, journal: &mut Journal) -> Result<(), String> {
        let Some((protected_path, watch)) = &mut self.watch else {
            return Ok(());
        };
        if let Err(arming) = watch {
            match arming.try_take() {
                None => return Ok(()),
                Some(Ok(watcher)) => *watch = Ok(watcher),
                Some(Err(_)) => {}
            }
        }
        let mut context = Context::from_waker(Waker::noop());
        while let Ok(watcher) = watch {
            match watcher.poll_next(&mut context) {
                Poll::Ready(Some(Ok(Changes { events, .. }))) => {
                    let versions = events.iter().flat_map(versions_of).collect();
                    check_disclosure(&mut journal.leaks, self.name, protected_path, versions)?;
                }
                Poll::Ready(_) => break,
                Poll::Pending => return Ok(()),
            }
        }
        self.watch = None;
        Ok(())
    }
}

/// Returns the versions that an event reveals: those of a znode, or the one in a child's name.
fn versions_of(event: &Event) -> Vec<u64> {
    let contents = [&event.before, &event.after];
    let contents = contents.into_iter().flatten();
    match event.path.name() {
        name if !name.starts_with("vault-") => vec![version_of(name.as_bytes())],
        _ => {
            contents.flat_map(|content| [version_of(&content.data), content.stat.version]).collect()
        }
    }
}

fn check_disclosure(
    leaks: &mut Leaks,
    who: &str,
    protected_path: &Path,
    versions: Vec<u64>,
) -> Result<(), String> {
    versions.into_iter().try_for_each(|version| leaks.told(who, protected_path.as_str(), version))
}

/// Checks at the end of the run that denied writes left no trace.
pub(super) fn check_denied_writes(view: &View) -> Result<(), String> {
    for number in 0..PROTECTED_ZNODES {
        let protected_path = protected_path(number);
        let Ok((data, Stat { version, .. })) = view.read(&protected_path) else {
            continue;
        };
        let page = view.list(&List::of(protected_path.clone()));
        let names = page.map(|page| page.children).unwrap_or_default();
        let whole = names.len() == 1 && names[0].name == version.to_string();
        if version_of(&data) != version || !whole {
            return Err(format!(
                "{protected_path} at version {version} has {data:?} and {names:?}"
            ));
        }
    }
    Ok(())
}

/// Returns the readers of a version. Each bit of a hash selects one, so each reader may see about
/// half of the versions.
fn readers(number: u64, version: u64) -> impl Iterator<Item = &'static str> {
    let draw = mix(mix(number) ^ version);
    READERS
        .into_iter()
        .enumerate()
        .filter(move |(at, _)| (draw >> at) & 1 == 1)
        .map(|(_, reader)| reader)
}

/// Returns the ACL of a version: the right to read for its readers, and all rights for a user that
/// no client acts as. The owner needs no grant, because it is the superuser.
fn acl(number: u64, version: u64) -> Acl {
    let user = |name: &str| Principal::Digest(DigestId::new(name, "hash").expect("short"));
    let owner = Grant { principal: user("keeper"), rights: Rights::ALL };
    let read = |name| Grant { principal: user(name), rights: Rights::READ };
    Acl::new([owner].into_iter().chain(readers(number, version).map(read))).expect("few")
}

/// Returns the creation of a child whose data is its name.
fn create_op(path: &Path) -> Op {
    let data = path.name().to_owned();
    let mode = CreateMode::Persistent;
    Op::Create { path: path.clone().into(), data: data.into(), mode, acl: None }
}

fn protected_path(number: u64) -> Path {
    format!("/vault-{number}").parse().expect("valid")
}

fn number_of(protected_path: &Path) -> u64 {
    protected_path.as_str().trim_start_matches("/vault-").parse().unwrap_or(0)
}

fn child(protected_path: &Path, name: &str) -> Path {
    format!("{protected_path}/{name}").parse().expect("valid")
}

/// Parses a version. Anything else gives `u64::MAX`, which no reader may see.
fn version_of(data: &[u8]) -> u64 {
    String::from_utf8_lossy(data).parse().unwrap_or(u64::MAX)
}

const READERS: [&str; 3] = ["ann", "bob", "eve"];
const PROTECTED_ZNODES: u64 = 3;
/// The data, or the name of the child, in the writes that must be denied.
const STOLEN: &str = "stolen";
/// The maximum number of pending requests of each kind.
const IN_FLIGHT_MAX: usize = 3;

//! Creates the znodes that a recipe needs, and detects conflicting uses of its path.
//!
//! The data of a recipe's znode is a *marker* that names the kind of recipe, and may be followed by
//! a size, as in `quorate:barrier 12`. The fixed znodes that belong to it are its *parts*. A caller
//! that finds another marker or size fails with [`Error::Conflict`] (docs/design/recipes.md,
//! "Znodes").

use std::{fmt, str, sync::Arc};

use bytes::Bytes;

use crate::{
    base::{
        op::{Check, CreateMode, Guard, List, Op, OpError, Stat, Txn},
        path::Path,
    },
    client::{Completion, Error},
    core::{recipes::layout::sequence, request::Consistency},
    service::{inner::Inner, writer::Writer, writes::unchanged},
};

/// The znodes that a recipe needs.
#[derive(Clone)]
pub(super) struct Definition {
    pub(super) path: Path,
    /// The start of the data at `path`.
    pub(super) marker: &'static str,
    /// The size that the caller expects. It follows the marker.
    pub(super) size: Option<u32>,
    /// Whether the znodes are containers, which the cluster deletes when they are unused.
    pub(super) is_container: bool,
    /// Whether clients of other libraries, such as Curator, use the same znodes. They create the
    /// `parts` without the marker, which is then no conflict.
    pub(super) is_shared: bool,
    /// The other znodes, with their initial data.
    pub(super) parts: Vec<(Path, Bytes)>,
    /// Further znodes with their data. They are created in one transaction with missing `parts`,
    /// but their absence alone does not make `ensure` create them. An example is the znode that
    /// pauses a schedule, which must be created again in a cluster that has replaced another and
    /// lost its tree.
    pub(super) companions: Vec<(Path, Bytes)>,
}

/// The state in which the znodes of a [`Definition`] were found.
struct Found {
    /// The data and stat of the recipe's own znode.
    own: Option<(Bytes, Stat)>,
    /// The path of each existing part, and its stat.
    present: Vec<(Path, Stat)>,
    /// The parts that do not exist, with their initial data.
    missing: Vec<(Path, Bytes)>,
}

impl Definition {
    /// Creates the missing znodes, and returns the data at `path`. Fails if they serve another use.
    ///
    /// This runs on the host. Dropping the result cancels it only until the cluster has answered
    /// its first reads. Stopping halfway could leave a container that has never had a child, which
    /// the cluster would never delete.
    pub(super) fn ensure(&self, service: &Arc<Inner>) -> Completion<Bytes> {
        self.ensure_with(Writer::Service(Arc::clone(service)))
    }

    /// Like [`ensure`](Self::ensure), with the fence of `writer` if it has one.
    pub(super) fn ensure_with(&self, writer: Writer) -> Completion<Bytes> {
        let definition = self.clone();
        // The outer task is cancelled when its result is dropped. The inner one, which writes, runs
        // to its end. If the host stops first, `run_cancellable_write` reports an unknown outcome.
        writer.client().clone().run_cancellable_write(async move {
            let mut found = definition.read(&writer).await?;
            let creating = writer.client().clone().run(async move {
                loop {
                    if let Some(data) = definition.create_missing(found, &writer).await? {
                        return Ok(data);
                    }
                    found = definition.read(&writer).await?;
                }
            });
            creating.await
        })
    }

    /// Returns whether [`ensure`](Self::ensure) would find nothing to do.
    pub(super) fn exists(&self, service: &Arc<Inner>) -> Completion<bool> {
        let definition = self.clone();
        let writer = Writer::Service(Arc::clone(service));
        service.client.clone().run_cancellable_write(async move {
            let Found { own, missing, .. } = definition.read(&writer).await?;
            Ok(missing.is_empty() && own.is_some_and(|(data, _)| definition.accepts(&data)))
        })
    }

    /// Returns the data of a new znode at `path`.
    pub(super) fn data(&self) -> Bytes {
        match self.size {
            Some(size) => format!("{}{size}", self.marker).into(),
            None => self.marker.to_owned().into(),
        }
    }

    /// Returns the transaction that creates all znodes, and fails if any of them exists.
    pub(super) fn creation(&self) -> Result<Txn, Error> {
        // `Put` creates a persistent znode, with its missing parents.
        let write_marker = if self.is_container {
            create(&self.path, self.data(), CreateMode::Container)
        } else {
            Op::Put { path: self.path.clone(), data: self.data() }
        };
        let mut ops = vec![write_marker];
        ops.extend(self.create_parts(&self.parts)?);
        let is_absent = Guard { path: self.path.clone(), check: Check::Exists(false) };
        // `with_parents` makes a create add its missing parents, as containers.
        Ok(Txn::all(ops).guard(is_absent).with_parents(self.is_container))
    }

    /// Creates the znodes that were not `found`. Returns the data at `path`, or `None` if the
    /// znodes must be read again.
    async fn create_missing(&self, found: Found, writer: &Writer) -> Result<Option<Bytes>, Error> {
        let service = &writer.service()?;
        let Found { own, present, missing } = found;
        let (stored, stat) = own.unzip();

        // `data` is the marker that `path` has afterwards, and `txn` writes it if that is
        // necessary.
        let (data, txn) = match stored.filter(|data| !data.is_empty()) {
            Some(data) if !self.accepts(&data) => {
                return Err(conflict(&self.path, &data, describe(&self.data())));
            }
            Some(data) if missing.is_empty() => return Ok(Some(data)),
            // The marker is there, and only parts are missing.
            Some(data) => (data, Txn::all([])),
            // The znode is absent, or is empty because it was created as a parent.
            None => {
                // Without a marker, an existing part was not created by this recipe.
                if !self.is_shared {
                    if let Some((part, before)) = present.first() {
                        // Read the part again, because the whole recipe may have been deleted
                        // between the reads of the part and of the marker.
                        let after = service.client.exists(part, Consistency::Linearizable).await?;
                        if after.is_none_or(|after| after.czxid != before.czxid) {
                            return Ok(None);
                        }
                        return Err(foreign(part, &self.data()));
                    }
                }
                if let Some(stat) = &stat {
                    check_unused(service, &self.path, stat, &self.data()).await?;
                }
                let path = self.path.clone();
                let data = self.data();
                let write_marker = match (self.is_container, stat) {
                    // A persistent znode gets its marker in a write of its own, which also creates
                    // its parents, even under rules without `Put`. `None` makes the caller read
                    // again, and then create the parts.
                    (false, _) if self.companions.is_empty() => {
                        return writer
                            .compare_and_put(path, stat, data, Txn::for_recipe)
                            .await
                            .map(|_| None);
                    }
                    // An operator's command is accepted as soon as the marker exists. A resumption
                    // that came before the inherited pause would succeed without an effect.
                    (false, _) => {
                        let guard = unchanged(&path, stat.map(|stat| stat.mzxid));
                        Txn::all([Op::Put { path, data }]).guard(guard)
                    }
                    (true, None) => Txn::all([create(&path, data, CreateMode::Container)]),
                    (true, Some(stat)) => {
                        Txn::all([Op::Set { path, data, version: Some(stat.version) }])
                    }
                };
                (self.data(), write_marker)
            }
        };

        let mut ops = self.create_parts(&missing)?;
        for (path, data) in &self.companions {
            // A companion that an operator has already created must not make this transaction fail
            // for ever.
            if service.client.exists(path, Consistency::Linearizable).await?.is_none() {
                ops.push(create(path, data.clone(), CreateMode::Persistent));
            }
        }
        for (part, stat) in &present {
            // An empty container could expire before the caller uses it. Over a slow network, one
            // part could then expire each time that the caller creates another, for ever.
            if self.is_container && stat.children == 0 {
                ops.extend(restart_grace(part)?);
            }
        }
        let txn = ops.into_iter().fold(txn, Txn::then).with_parents(self.is_container);
        let Err(error) = writer.txn(txn.for_recipe()).await else { return Ok(Some(data)) };

        match (error.op_cause(), self.path.parent()) {
            // The parent of a new recipe is missing too. Create it, and then start again.
            (Some(OpError::NoNode { .. }), Some(parent)) if stat.is_none() => {
                writer.create_all(parent, Bytes::new(), CreateMode::Container).await.map(|_| None)
            }
            // The znodes have changed since they were read.
            (
                Some(
                    OpError::NodeExists { .. }
                    | OpError::NoNode { .. }
                    | OpError::BadVersion { .. }
                    | OpError::GuardFailed { .. },
                ),
                _,
            ) => Ok(None),
            _ => Err(error),
        }
    }

    /// Reads the znodes. The reads of all parts are sent before the first is awaited.
    async fn read(&self, writer: &Writer) -> Result<Found, Error> {
        let service = writer.service()?;
        let mut reads = Vec::with_capacity(self.parts.len());
        for (path, _) in &self.parts {
            reads.push(service.client.exists(path, Consistency::Linearizable));
        }

        let mut present = Vec::new();
        let mut missing = Vec::new();
        for (part, read) in self.parts.iter().zip(reads) {
            match read.await? {
                Some(stat) => present.push((part.0.clone(), stat)),
                None => missing.push(part.clone()),
            }
        }
        // The marker is written before the parts, so it must be read after them. Otherwise the
        // parts of a recipe that is just being created would look like foreign znodes.
        let own = service.read(self.path.clone()).await?;
        Ok(Found { own, present, missing })
    }

    /// Returns whether `data` is that of this recipe, with a size that the caller accepts.
    pub(super) fn accepts(&self, data: &[u8]) -> bool {
        match self.size {
            Some(size) => Size::parse(self.marker, data)
                .is_some_and(|stored| stored.is_set || stored.value == size),
            None => data == self.marker.as_bytes(),
        }
    }

    /// Returns the operations that create `parts`.
    fn create_parts(&self, parts: &[(Path, Bytes)]) -> Result<Vec<Op>, Error> {
        let mut ops = Vec::new();
        for (path, data) in parts {
            if self.is_container {
                ops.push(create(path, data.clone(), CreateMode::Container));
                // A container that has never had a child would never be deleted.
                ops.extend(restart_grace(path)?);
            } else {
                ops.push(create(path, data.clone(), CreateMode::Persistent));
            }
        }
        Ok(ops)
    }
}

/// Returns the operations that create and delete a child of `container`. The cluster deletes an
/// empty container a grace period after its last child, so this starts that period anew.
fn restart_grace(container: &Path) -> Result<[Op; 2], Error> {
    // The name does not matter, because no client ever sees this child.
    let child = container.join("first")?;
    Ok([
        create(&child, Bytes::new(), CreateMode::Persistent),
        Op::Delete { path: child, version: None },
    ])
}

/// The stored limit of a semaphore, or number of partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::service) struct Size {
    pub(in crate::service) value: u32,
    /// Whether a call such as `set_semaphore_limit` has set it. It then overrides the number that
    /// each caller names, and is stored with the suffix ` set`.
    pub(super) is_set: bool,
}

impl Size {
    /// Parses the text that follows `marker`.
    pub(in crate::service) fn parse(marker: &str, data: &[u8]) -> Option<Self> {
        let text = str::from_utf8(data).ok()?.strip_prefix(marker)?;
        let explicit = text.strip_suffix(" set");
        Some(Self { value: explicit.unwrap_or(text).parse().ok()?, is_set: explicit.is_some() })
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.value, if self.is_set { " set" } else { "" })
    }
}

fn create(path: &Path, data: Bytes, mode: CreateMode) -> Op {
    Op::Create { path: path.clone().into(), data, mode, acl: None }
}

/// Fails if the empty znode at `path`, where the caller wants to write `marker`, is ephemeral or is
/// in use by a lock or an election.
pub(super) async fn check_unused(
    service: &Inner,
    path: &Path,
    stat: &Stat,
    marker: &[u8],
) -> Result<(), Error> {
    if stat.owner.is_some() {
        return Err(foreign(path, marker));
    }
    let page = match service.client.list(List::of(path.clone()), Consistency::Linearizable).await {
        Err(error) if error.is_no_node() => return Ok(()),
        page => page?,
    };
    // Locks and elections have no marker, but their contenders have sequence numbers.
    if page.children.iter().any(|child| sequence(&child.name).is_some()) {
        let found = "a lock or an election".into();
        return Err(Error::Conflict { path: path.clone(), found, expected: describe(marker) });
    }
    Ok(())
}

/// Returns whether `data` marks the znode of a recipe.
pub(super) fn is_marker(data: &[u8]) -> bool {
    data.starts_with(b"quorate:")
}

/// Returns the error for a znode whose data is not what the recipe expects.
pub(super) fn conflict(path: &Path, data: &[u8], expected: impl Into<String>) -> Error {
    Error::Conflict { path: path.clone(), found: describe(data), expected: expected.into() }
}

/// Returns the error for a znode that is in the way of the recipe that `marker` describes.
pub(super) fn foreign(path: &Path, marker: &[u8]) -> Error {
    let found = "a znode with another use".into();
    Error::Conflict {
        path: path.clone(),
        found,
        expected: format!("to use it for {}", describe(marker)),
    }
}

/// Describes `data` for an error. Only a marker or a number is quoted, because other data may be
/// large or secret.
fn describe(data: &[u8]) -> String {
    match str::from_utf8(data) {
        Ok(text)
            if (is_marker(data) && data.len() < QUOTED_BYTES_LIMIT)
                || text.parse::<i32>().is_ok() =>
        {
            format!("{text:?}")
        }
        _ => format!("a value of {} bytes", data.len()),
    }
}

/// An error does not quote a marker of this length or more, which no recipe has written.
const QUOTED_BYTES_LIMIT: usize = 256;

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use futures_util::FutureExt as _;

    use super::*;
    use crate::{
        base::op::{Acl, Grant, Principal, Quota, Rights},
        service::{Service, tests::sole_member},
    };

    #[test]
    fn an_error_quotes_only_a_short_marker_or_a_number() {
        let long = format!("quorate:{}", "x".repeat(300));
        for (data, expected) in [
            ("quorate:barrier 12", r#""quorate:barrier 12""#),
            ("12", r#""12""#),
            ("a secret", "a value of 8 bytes"),
            (&long, "a value of 308 bytes"),
        ] {
            assert_eq!(describe(data.as_bytes()), expected);
        }
    }

    #[test]
    fn a_recipe_that_is_deleted_while_its_znodes_are_read_is_no_conflict() {
        let mut testbed = sole_member();
        let service = Service::new(testbed.client(1));
        let path = Path::new("/gate").unwrap();
        let parts = vec![(path.join("part").unwrap(), Bytes::new())];
        let marker = "quorate:test";
        let definition = Definition {
            path,
            marker,
            size: None,
            is_container: false,
            is_shared: false,
            parts,
            companions: Vec::new(),
        };
        let writer = Writer::Service(Arc::clone(&service.inner));

        // The attempt finds the part, and then no marker, because the recipe is deleted between
        // those reads. It must ask for another read (`None`), even if the part exists again by
        // then.
        for is_created_again in [false, true] {
            testbed.wait(definition.ensure(&service.inner)).unwrap();
            let mut attempt = pin!(async {
                definition.create_missing(definition.read(&writer).await?, &writer).await
            });
            // Each poll sends the next read: that of the parts, and then that of the marker.
            assert_eq!(attempt.as_mut().now_or_never(), None);
            testbed.run(Duration::from_millis(50));
            testbed.wait(service.delete_tree("/gate")).unwrap();
            assert_eq!(attempt.as_mut().now_or_never(), None);
            testbed.run(Duration::from_millis(50));
            if is_created_again {
                testbed.wait(definition.ensure(&service.inner)).unwrap();
            }
            assert_eq!(testbed.until("its end", |_| attempt.as_mut().now_or_never()), Ok(None));
        }
    }

    fn with_companion(path: &Path) -> (Definition, Path) {
        let companion = path.join("paused").unwrap();
        let definition = Definition {
            path: path.clone(),
            marker: "quorate:test",
            size: None,
            is_container: false,
            is_shared: false,
            parts: vec![(path.join("part").unwrap(), Bytes::new())],
            companions: vec![(companion.clone(), Bytes::new())],
        };
        (definition, companion)
    }

    #[test]
    fn a_refused_companion_leaves_no_marker_and_a_later_call_creates_both() {
        let mut testbed = sole_member();
        let service = Service::new(testbed.client(1));
        let [root, path] = ["/jobs", "/jobs/report"].map(|text| Path::new(text).unwrap());
        let (definition, companion) = with_companion(&path);
        let limit_znodes = |nodes_hard| {
            let quota = Some(Quota { nodes_hard: Some(nodes_hard), ..Quota::default() });
            service.txn(Txn::all([Op::SetQuota { path: root.clone(), quota }]))
        };
        testbed.wait(service.put("/jobs", "")).unwrap();

        // The root, the marker and the part fit, and the companion does not.
        testbed.wait(limit_znodes(3)).unwrap();
        let error = testbed.wait(definition.ensure(&service.inner)).unwrap_err();
        assert!(matches!(error.op_cause(), Some(OpError::Quota { .. })), "{error}");
        let marker = testbed.wait(service.client().exists(&path, Consistency::Linearizable));
        assert_eq!(marker, Ok(None));

        testbed.wait(limit_znodes(4)).unwrap();
        assert_eq!(testbed.wait(definition.ensure(&service.inner)), Ok(definition.data()));
        let found = testbed.wait(service.client().exists(&companion, Consistency::Linearizable));
        assert!(found.unwrap().is_some());
    }

    #[test]
    fn a_marker_never_exists_without_its_companions() {
        let mut testbed = sole_member();
        let service = Service::new(testbed.client(1));
        testbed.wait(service.put("/parent/child", "")).unwrap();
        for path in ["/absent/with/its/parents", "/parent"] {
            let path = Path::new(path).unwrap();
            let (definition, companion) = with_companion(&path);
            // Two callers race, and the loser finds the znodes of the winner.
            let callers = [(); 2].map(|()| definition.ensure(&service.inner));
            for caller in callers {
                assert_eq!(testbed.wait(caller), Ok(definition.data()));
            }
            let [own, companion] = [path, companion].map(|path| {
                testbed.wait(service.client().exists(&path, Consistency::Linearizable))
            });
            assert_eq!(own.unwrap().unwrap().mzxid, companion.unwrap().unwrap().czxid);
        }
    }

    #[test]
    fn an_empty_znode_is_unused_unless_it_is_ephemeral_or_may_have_contenders() {
        let mut testbed = sole_member();
        let service = Service::new(testbed.client(1));
        let [parent, lock, ephemeral, hidden, deleted] =
            ["/parent", "/lock", "/ephemeral", "/hidden", "/deleted"]
                .map(|text| Path::new(text).unwrap());
        // This ACL denies the listing of `/hidden`, so contenders there cannot be ruled out.
        let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).unwrap();
        let setup = Txn::all([
            Op::Put { path: parent.join("child").unwrap(), data: Bytes::new() },
            Op::Put { path: lock.join("a-lock-0000000001").unwrap(), data: Bytes::new() },
            create(&ephemeral, Bytes::new(), CreateMode::Ephemeral),
            create(&hidden, Bytes::new(), CreateMode::Persistent),
            Op::SetAcl { path: hidden.clone(), acl, version: None },
        ]);
        testbed.wait(service.txn(setup)).unwrap();

        let mut check = |path: Path| {
            // `/deleted` has no stat. The default stands in for one that was read before the znode
            // was deleted.
            let stat = testbed.wait(service.client().exists(&path, Consistency::Local));
            let stat = stat.ok().flatten().unwrap_or_default();
            let inner = Arc::clone(&service.inner);
            testbed.wait(
                service.client().run(async move { check_unused(&inner, &path, &stat, b"").await }),
            )
        };
        assert_eq!(check(parent), Ok(()));
        assert_eq!(check(deleted), Ok(()));
        assert!(matches!(check(lock), Err(Error::Conflict { .. })));
        assert!(matches!(check(ephemeral), Err(Error::Conflict { .. })));
        assert!(matches!(check(hidden).unwrap_err().op(), Some(OpError::NoAuth { .. })));
    }
}

//! Creates the store of a new cluster from a tree of ZooKeeper (docs/design/zookeeper.md,
//! "Importing").
//!
//! A temporary member restores a backup with an empty tree and ZooKeeper's last zxid, which yields
//! the rest of a valid state. Its state is then saved with the imported znodes in place of the
//! empty tree. Restoring the whole tree would take more than twice as long, because the member
//! would decode the tree and encode it again.

use std::{io, time::Duration};

use bytes::Bytes;
use thiserror::Error;

use crate::{
    base::{
        config::{Config, Parameters},
        id::{Lineage, Zxid},
        op::{AccessError, Acl, CreateMode, Grant, Lifetime, Principal, Rights, Stat, reserved},
        path::Path,
    },
    core::{
        namespace::{Assembler, ForeignZnode},
        node::{HardState, Image, SnapshotWrite, Write},
        request::Consistency,
    },
    driver::{Driver, Host, Inbox, MemoryNetwork},
    storage::wal::Wal,
    zookeeper::{
        acl::{grant_of, stat_of},
        record::{AclEntry, StatRecord},
    },
};

/// A builder of a member's store from the persistent znodes of Apache ZooKeeper. It is only for
/// `quorate import`, and not part of the API: any release may change it.
///
/// It keeps the versions, sequence counters, zxids and times, which no write can set. The member is
/// the only voter of a cluster that counts as [restored](Config::restoring), and issues higher
/// zxids. TTLs and the grace period of empty containers start again.
///
/// ```no_run
/// use quorate::{
///     ClusterId, Config, NodeId, Path,
///     tree::{Acl, Lifetime},
/// };
/// use quorate::internal::zookeeper::{StatRecord, StoreBuilder};
///
/// let id = NodeId::new(1).expect("1 is a valid id");
/// let config = Config::founding(ClusterId::named("orders"), id, [id]).build()?;
/// let mut builder = StoreBuilder::new(config);
/// let open = Acl::open();
/// builder.add(&Path::root(), None, &open, Lifetime::Unlimited, &StatRecord::default())?;
/// let stat = StatRecord { czxid: 7, mzxid: 90_000, version: 20_000, ..StatRecord::default() };
/// builder.add(&"/epoch".parse()?, Some(b"x"), &open, Lifetime::Unlimited, &stat)?;
/// builder.finish(90_000, "orders.tmp".as_ref())?;
/// std::fs::rename("orders.tmp", "orders")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct StoreBuilder {
    /// Encodes the znodes as the items of a snapshot.
    assembler: Assembler,
    config: Config,
    parameters: Parameters,
    /// Whether the *system znodes*, `/zookeeper` and its children `config` and `quota`, have been
    /// added.
    has_system_znodes: bool,
}

/// The reason that a znode cannot be imported. Like [`StoreBuilder`], it is not part of the API.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum ImportError {
    /// An ACL entry has an unsupported scheme, or an id that is invalid in its scheme.
    #[error(
        "the ACL entry {scheme}:{id} is not supported: it must be world:anyone, or a valid id of \
         the scheme digest, ip or x509, with at most {} bytes in each part",
        Acl::TEXT_BYTES_MAX
    )]
    AclEntry {
        /// The scheme of the entry.
        scheme: String,
        /// The id of the entry, without any password hash.
        id: String,
    },
    /// The ACL is empty or has too many entries.
    #[error("the ACL is not valid: {0}")]
    Acl(#[from] AccessError),
    /// The data exceeds [`Limits::payload_bytes_max`](crate::options::Limits::payload_bytes_max).
    #[error("the data has {bytes} bytes, and the limit is {max}")]
    DataTooLarge {
        /// The size of the data.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The tree would exceed [`Limits::nodes_max`](crate::options::Limits::nodes_max).
    #[error("the tree has more than {max} znodes")]
    TooManyZnodes {
        /// The limit.
        max: u64,
    },
    /// The znode is in `/zookeeper`, or would interfere with the znodes of the members in
    /// `/quorate`.
    #[error("the path is reserved for the cluster's own use")]
    Reserved,
    /// The parent was not added, or the znode is out of order.
    #[error("the parent is missing, or the znode is not in depth-first order")]
    OutOfOrder,
    /// The TTL is out of range, or the root has a limited lifetime.
    #[error("the znode cannot have the lifetime {0:?}")]
    Lifetime(Lifetime),
    /// A zxid is negative, or leaves no room for later ones.
    #[error("zxid {0:#x} is out of range: it must be from 0 to {ZXID_MAX:#x}")]
    Zxid(i64),
}

impl StoreBuilder {
    /// Creates a builder for the member of `config`, whose intervals and limits the cluster gets.
    pub fn new(config: Config) -> Self {
        Self {
            assembler: Assembler::new(),
            parameters: config.parameters(),
            config,
            has_system_znodes: false,
        }
    }

    /// Converts an ACL that ZooKeeper has stored. Duplicate entries are kept, unless there are more
    /// than [`Acl::GRANTS_MAX`] entries.
    ///
    /// # Errors
    ///
    /// Returns [`ImportError::AclEntry`] or [`ImportError::Acl`].
    pub fn convert_acl(entries: &[AclEntry<'_>]) -> Result<Acl, ImportError> {
        let mut grants = Vec::new();
        for entry in entries {
            // An `auth` entry stands for the client that sets the ACL, so a stored ACL cannot have
            // one.
            let grant = grant_of(entry).filter(|grant| grant.principal != Principal::Auth);
            let grant = grant.ok_or_else(|| unsupported(entry))?;
            // Duplicates are dropped only from an ACL that is too long, which may then fit.
            if entries.len() <= Acl::GRANTS_MAX || !grants.contains(&grant) {
                grants.push(grant);
            }
            if grants.len() > Acl::GRANTS_MAX {
                let value = entries.len();
                Err(AccessError::TooMany { what: "entries", value, max: Acl::GRANTS_MAX })?;
            }
        }
        Ok(Acl::new(grants)?)
    }

    /// Adds a znode. The root must come first, and the others depth-first, with siblings in the
    /// byte order of their names. The builder adds `/zookeeper` itself.
    ///
    /// `data` is `None` for null data. `stat` is as in ZooKeeper's files, where `cversion` is the
    /// number of children ever created, and thus the next sequence number. Its owner, data length
    /// and number of children are ignored. The `czxid` of the root becomes 0, that of any other
    /// znode at least 1, and `mzxid` and `pzxid` at least `czxid`.
    ///
    /// # Errors
    ///
    /// After an [`ImportError`], the builder can continue without this znode and its descendants.
    pub fn add(
        &mut self,
        path: &Path,
        data: Option<&[u8]>,
        acl: &Acl,
        lifetime: Lifetime,
        stat: &StatRecord,
    ) -> Result<(), ImportError> {
        check_kind(path, lifetime)?;
        if acl.grants().iter().any(|grant| grant.principal == Principal::Auth) {
            return Err(ImportError::AclEntry { scheme: "auth".to_owned(), id: String::new() });
        }
        let bytes = data.map_or(0, <[u8]>::len) as u64;
        let Parameters { payload_bytes_max, nodes_max, .. } = self.parameters;
        if bytes > payload_bytes_max {
            return Err(ImportError::DataTooLarge { bytes, max: payload_bytes_max });
        }
        // Leave room for the system znodes that have yet to be added.
        let system_znodes = if self.has_system_znodes { 0 } else { reserved::ZOOKEEPER.len() };
        if self.assembler.znodes() + system_znodes as u64 >= nodes_max {
            return Err(ImportError::TooManyZnodes { max: nodes_max });
        }
        let znode = ForeignZnode {
            path: path.clone(),
            data: Bytes::copy_from_slice(data.unwrap_or_default()),
            acl: acl.clone(),
            stat: Stat {
                lifetime,
                data_length: bytes,
                null: data.is_none(),
                ..convert(path, stat)?
            },
            next_sequence: stat.cversion as u32,
        };
        if !self.assembler.is_next(path) {
            return Err(ImportError::OutOfOrder);
        }
        // Siblings must be added in byte order, so `/zookeeper` must precede a child of the root
        // that sorts after it.
        if path.parent_str() == Some("/") && path.as_str() > SYSTEM_ROOT {
            self.add_system_znodes();
        }
        self.assembler.add(znode);
        Ok(())
    }

    /// Writes the store to `dir`. `last_zxid` is that of ZooKeeper's last transaction.
    ///
    /// After an error or a crash, `dir` may hold a store with an empty tree. Use a temporary
    /// directory, and move it into place after this has succeeded.
    ///
    /// # Errors
    ///
    /// Fails if the root was not added, if `last_zxid` is out of range, if `dir` already holds a
    /// cluster, or if it cannot be written.
    pub fn finish(mut self, last_zxid: i64, dir: &std::path::Path) -> io::Result<()> {
        if self.assembler.znodes() == 0 {
            return Err(io::Error::other("the root was not added"));
        }
        self.add_system_znodes();
        let last_zxid = zxid_of(last_zxid).map_err(io::Error::other)?;
        let Self { assembler, config, .. } = self;
        // This lineage becomes the cluster's predecessor, so the cluster counts as restored.
        let backup = assembler.empty_backup(&config, Lineage::of_import(last_zxid), last_zxid);
        let image = restore(&config, backup, dir).map_err(io::Error::other)?;
        // The member's image supplies all of the state other than the tree, such as the membership.
        let snapshot = assembler.finish(config.cluster(), image.chunks());
        replace_state(&config, image.index(), snapshot, dir).map_err(io::Error::other)
    }

    /// Adds the system znodes, unless they have been added. A listener would otherwise create them,
    /// which would change the imported stat and sequence counter of the root.
    fn add_system_znodes(&mut self) {
        if std::mem::replace(&mut self.has_system_znodes, true) {
            return;
        }
        let read = Grant { principal: Principal::World, rights: Rights::READ };
        let readable = Acl::new([read]).expect("one entry is a valid ACL");
        // Zxid 0 is reserved for the root. See `convert`.
        let first_zxid = Zxid::new(1);
        // `/zookeeper` has had two children, so its next sequence number is 2. As in ZooKeeper,
        // clients may only read `/zookeeper/config`.
        let [root, config, quota] = reserved::ZOOKEEPER;
        for (path, acl, next_sequence) in
            [(root, Acl::open(), 2), (config, readable, 0), (quota, Acl::open(), 0)]
        {
            self.assembler.add(ForeignZnode {
                path: Path::new(path).expect("reserved paths are valid"),
                data: Bytes::new(),
                acl,
                stat: Stat {
                    czxid: first_zxid,
                    mzxid: first_zxid,
                    pzxid: first_zxid,
                    ..Stat::default()
                },
                next_sequence,
            });
        }
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Runs a sole member in `dir` until it has restored `backup`, and returns its state.
fn restore(config: &Config, backup: Vec<Bytes>, dir: &std::path::Path) -> Result<Image, Failure> {
    let id = config.id();
    let opened = Wal::open(dir, config.cluster(), id)?;
    if opened.1.has_state() {
        return Err(format!("{} already holds a cluster", dir.display()).into());
    }
    // Take the settings that make a sole founder restore the backup, and keep the caller's other
    // settings. `found_at_once` skips the wait for signs of an existing cluster, because there is
    // no peer that could give one.
    let Config { founders, backup, configured_voters, configured_members, .. } =
        Config::restoring(config.cluster(), id, [id], backup).build()?;
    let config = Config {
        founders,
        backup,
        configured_voters,
        configured_members,
        found_at_once: true,
        ..config.clone()
    };
    let inbox = Inbox::new();
    let network = MemoryNetwork::new().connect(id, inbox.clone());
    let driver = Driver::spawn(Host::builder(config).transport(network, inbox).open(opened)?)?;
    // A linearizable read completes only once the member leads, and so has restored the backup.
    let read = driver.client().exists(&Path::root(), Consistency::Linearizable).wait();
    let image = read.and_then(|_| driver.client().image().wait());
    // A full disk makes the requests fail with errors that do not name it.
    let is_full = || driver.client().status().wait().is_ok_and(|status| status.disk.is_full);
    let lacks_space = image.is_err() && is_full();
    // `stop` returns the reason if the member has failed, which explains more than the request's
    // error.
    match driver.stop() {
        Some(why) => Err(why.into()),
        None if lacks_space => Err(format!("the disk of {} is full", dir.display()).into()),
        None => Ok(image?),
    }
}

/// Installs `snapshot` at `index` of the stopped member in `dir`.
fn replace_state(
    config: &Config,
    index: u64,
    snapshot: Vec<Bytes>,
    dir: &std::path::Path,
) -> Result<(), Failure> {
    let (mut wal, restored) = Wal::open(dir, config.cluster(), config.id())?;
    let entry = restored.entries.iter().find(|entry| entry.index == index);
    let term = entry.ok_or("the log lacks an entry that the member has applied")?.term;
    let mut steps = vec![SnapshotWrite::Begin { index, term }];
    let mut length = 0;
    let mut crc = 0;
    let mut chunks = snapshot.into_iter().peekable();
    while chunks.peek().is_some() {
        // Join the chunks, because each step is a system call and most chunks are small. The last
        // chunk of a step takes it beyond `STEP_BYTES`.
        let mut bytes = Vec::with_capacity(2 * STEP_BYTES);
        while let Some(chunk) = chunks.next_if(|_| bytes.len() < STEP_BYTES) {
            bytes.extend_from_slice(&chunk);
        }
        let offset = length;
        length += bytes.len() as u64;
        crc = crc32c::crc32c_append(crc, &bytes);
        steps.push(SnapshotWrite::Chunk { offset, bytes: bytes.into() });
        wal.persist(&Write { snapshot: std::mem::take(&mut steps), ..Write::default() })?;
    }
    steps.push(SnapshotWrite::Finish { length, crc });
    // Replaying the old log would yield the empty tree, so it is discarded. A restart and a joining
    // member must then use the snapshot.
    steps.push(SnapshotWrite::Install { index, term, reset_log: true });
    // The commit index must not be below the index of the snapshot.
    let committed = |old: HardState| HardState::new(old.term, old.vote, old.commit.max(index));
    let hard_state = restored.hard_state.map(committed);
    // The entries after the snapshot are written again, so that the reset does not lose them.
    let entries = restored.entries.into_iter().filter(|entry| entry.index > index).collect();
    Ok(wal.persist(&Write { snapshot: steps, entries, hard_state, ..Write::default() })?)
}

/// The stat of a new tree's root, in which every field is 0.
impl Default for StatRecord {
    fn default() -> Self {
        stat_of(&Stat::default())
    }
}

/// Checks that a znode with this lifetime may exist at `path`.
fn check_kind(path: &Path, lifetime: Lifetime) -> Result<(), ImportError> {
    let text = path.as_str();
    let is_limited = lifetime != Lifetime::Unlimited;
    let rest = text.strip_prefix(SYSTEM_ROOT);
    let is_system = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    if is_system || reserved::contains(text) || (text == reserved::ROOT && is_limited) {
        return Err(ImportError::Reserved);
    }
    let ttls = Duration::from_millis(1)..=CreateMode::TTL_MAX;
    // A TTL is stored in whole milliseconds.
    let has_invalid_ttl = matches!(lifetime, Lifetime::Ttl(ttl)
        if !ttls.contains(&ttl) || ttl.subsec_nanos() % 1_000_000 != 0);
    if has_invalid_ttl || (path.is_root() && is_limited) {
        return Err(ImportError::Lifetime(lifetime));
    }
    Ok(())
}

/// Converts the zxids, times and versions of a znode. A negative version has wrapped around.
fn convert(path: &Path, stat: &StatRecord) -> Result<Stat, ImportError> {
    // Zxid 0 is the time before the first transaction, when only the root exists.
    let czxid = if path.is_root() { Zxid::ZERO } else { zxid_of(stat.czxid)?.max(Zxid::new(1)) };
    Ok(Stat {
        czxid,
        mzxid: zxid_of(stat.mzxid)?.max(czxid),
        pzxid: zxid_of(stat.pzxid)?.max(czxid),
        ctime_ms: u64::try_from(stat.ctime).unwrap_or(0),
        mtime_ms: u64::try_from(stat.mtime).unwrap_or(0),
        version: (stat.version as u32).into(),
        aversion: (stat.aversion as u32).into(),
        ..Stat::default()
    })
}

fn zxid_of(zxid: i64) -> Result<Zxid, ImportError> {
    match u64::try_from(zxid) {
        Ok(number) if zxid <= ZXID_MAX => Ok(Zxid::new(number)),
        _ => Err(ImportError::Zxid(zxid)),
    }
}

/// Returns the error for an ACL entry, without the password hash that its id may contain.
fn unsupported(entry: &AclEntry<'_>) -> ImportError {
    let scheme = entry.id.scheme;
    let id = match entry.id.id.split_once(':') {
        Some((user, _hash)) if scheme == "digest" => user,
        _ => entry.id.id,
    };
    ImportError::AclEntry { scheme: scheme.to_owned(), id: id.to_owned() }
}

/// The size of one write to the snapshot file.
const STEP_BYTES: usize = 1 << 20;
/// The path `/zookeeper`.
const SYSTEM_ROOT: &str = reserved::ZOOKEEPER[0];
/// The highest zxid that can be imported, which leaves room for the later ones. ZooKeeper counts
/// its elections in the upper 32 bits, so it gets there after 2^29 of them.
const ZXID_MAX: i64 = 1 << 61;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            config::Limits,
            id::{ClusterId, NodeId},
        },
        core::namespace::{Decoder, View},
        zookeeper::record::Id,
    };

    fn builder(limits: Limits) -> StoreBuilder {
        let id = NodeId::new(1).unwrap();
        let config = Config::founding(ClusterId::named("test"), id, [id]).limits(limits);
        StoreBuilder::new(config.build().unwrap())
    }

    /// Adds a persistent znode whose version has wrapped to -2, and that has had 9 children.
    fn add(builder: &mut StoreBuilder, path: &str, data: &[u8]) -> Result<(), ImportError> {
        let stat = StatRecord { version: -2, cversion: 9, ..StatRecord::default() };
        builder.add(&path.parse().unwrap(), Some(data), &Acl::open(), Lifetime::Unlimited, &stat)
    }

    /// Writes the store with 5 as the last zxid, and returns the tree in its snapshot.
    fn decode(builder: StoreBuilder) -> View {
        let dir = tempfile::tempdir().unwrap();
        let config = builder.config.clone();
        builder.finish(5, dir.path()).unwrap();
        let mut again = StoreBuilder::new(config.clone());
        add(&mut again, "/", b"").unwrap();
        assert!(again.finish(5, dir.path()).is_err(), "a store must not be overwritten");
        let (_, restored) = Wal::open(dir.path(), config.cluster(), config.id()).unwrap();
        let mut decoder = Decoder::of_backup();
        for chunk in restored.snapshot.unwrap().chunks {
            decoder.feed(chunk).unwrap();
        }
        decoder.finish().unwrap().0.view()
    }

    #[test]
    fn a_store_decodes_wherever_the_system_znodes_fall_among_the_others() {
        let all = ["/", "/a", "/a/b", "/a/b/c", "/a/c", "/a-", "/zookeeper-", "/zz", "/zz/a"];
        // With the first two counts, the system znodes come last. With the others, they come before
        // `/zookeeper-`.
        for count in [1, 5, 7, all.len()] {
            let mut builder = builder(Limits::default());
            for path in &all[..count] {
                // The data is large, so that the larger snapshots take several writes.
                add(&mut builder, path, &vec![7; 400_000]).unwrap();
            }
            let view = decode(builder);
            // The root is not counted, and the three system znodes are. 100 only caps the count.
            assert_eq!(view.descendants(&Path::root(), 100).unwrap().0, count as u64 + 2);
            let stat = view.stat(&Path::root()).unwrap().unwrap();
            // The version is -2 in 32 bits. `cversion` counts creations and deletions of children:
            // 9 were created, and `9 - stat.children` of them count as deleted.
            assert_eq!((stat.version, stat.cversion), (0xffff_fffe, 18 - stat.children));
            assert!(view.zxid() > Zxid::new(5));
        }
    }

    #[test]
    fn a_refused_znode_leaves_the_builder_usable() {
        let mut builder =
            builder(Limits { payload_bytes_max: 3, nodes_max: 6, ..Limits::default() });
        assert_eq!(add(&mut builder, "/a", b""), Err(ImportError::OutOfOrder));
        add(&mut builder, "/", b"").unwrap();
        add(&mut builder, "/b", b"").unwrap();
        // `/` and `/b` were added already, `/a` sorts before `/b`, and `/c/d` has no parent.
        for path in ["/", "/a", "/b", "/c/d"] {
            assert_eq!(add(&mut builder, path, b""), Err(ImportError::OutOfOrder), "{path}");
        }
        for path in ["/zookeeper", "/zookeeper/quota", "/quorate/stopping"] {
            assert_eq!(add(&mut builder, path, b""), Err(ImportError::Reserved), "{path}");
        }
        let too_large = ImportError::DataTooLarge { bytes: 4, max: 3 };
        assert_eq!(add(&mut builder, "/zz", b"four"), Err(too_large));
        add(&mut builder, "/b/c", b"").unwrap();
        // The root, `/b`, `/b/c` and the three system znodes reach the limit.
        assert_eq!(add(&mut builder, "/d", b""), Err(ImportError::TooManyZnodes { max: 6 }));
        assert_eq!(decode(builder).descendants(&Path::root(), 100).unwrap().0, 5);
    }

    #[test]
    fn duplicate_acl_entries_are_kept_if_they_fit() {
        let entry = |scheme, id| AclEntry { perms: 1, id: Id { scheme, id } };
        let entries = |count| {
            let converted = StoreBuilder::convert_acl(&vec![entry("world", "anyone"); count]);
            converted.map(|acl| acl.grants().len())
        };
        // 65 is one more than `Acl::GRANTS_MAX`.
        assert_eq!([entries(2), entries(65)], [Ok(2), Ok(1)]);
        assert!(entries(0).is_err());
        // A hash must not contain a colon. The error names the user, but not the hash.
        let refused = StoreBuilder::convert_acl(&[entry("digest", "ann:sec:ret")]).unwrap_err();
        assert!(refused.to_string().contains("digest:ann is not supported"), "{refused}");
    }

    #[test]
    fn lifetimes_and_zxids_are_accepted_only_within_their_ranges() {
        let import = |path: &str, lifetime, czxid| {
            let mut builder = builder(Limits::default());
            add(&mut builder, "/", b"").unwrap();
            let stat = StatRecord { czxid, ..StatRecord::default() };
            builder.add(&path.parse().unwrap(), None, &Acl::open(), lifetime, &stat)
        };
        let millisecond = Duration::from_millis(1);
        for ttl in [millisecond, CreateMode::TTL_MAX] {
            assert_eq!(import("/a", Lifetime::Ttl(ttl), ZXID_MAX), Ok(()));
        }
        // Too short, not a whole number of milliseconds, and too long.
        for ttl in [Duration::ZERO, millisecond * 3 / 2, CreateMode::TTL_MAX + millisecond] {
            let lifetime = Lifetime::Ttl(ttl);
            assert_eq!(import("/a", lifetime, 1), Err(ImportError::Lifetime(lifetime)));
        }
        assert_eq!(import("/quorate", Lifetime::Container, 1), Err(ImportError::Reserved));
        for zxid in [-1, ZXID_MAX + 1] {
            assert_eq!(import("/a", Lifetime::Unlimited, zxid), Err(ImportError::Zxid(zxid)));
        }
    }

    #[test]
    fn a_store_without_a_root_is_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let refused = builder(Limits::default()).finish(5, dir.path()).unwrap_err();
        assert_eq!(refused.to_string(), "the root was not added");
    }

    #[test]
    fn an_acl_may_have_as_many_entries_as_the_limit() {
        let addresses: Vec<_> =
            (0..=Acl::GRANTS_MAX).map(|host| format!("10.0.0.{host}")).collect();
        let entries: Vec<_> =
            addresses.iter().map(|id| AclEntry { perms: 1, id: Id { scheme: "ip", id } }).collect();
        let largest = StoreBuilder::convert_acl(&entries[1..]).unwrap();
        assert_eq!(largest.grants().len(), Acl::GRANTS_MAX);
        assert!(StoreBuilder::convert_acl(&entries).is_err());
    }

    #[test]
    fn a_persistent_znode_with_the_name_of_the_reserved_root_is_imported() {
        let mut builder = builder(Limits::default());
        add(&mut builder, "/", b"").unwrap();
        assert_eq!(add(&mut builder, reserved::ROOT, b""), Ok(()));
    }
}

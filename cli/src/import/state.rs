//! Converts a tree of ZooKeeper to the initial state of a cluster, and compares the two.

use std::{collections::HashMap, num::NonZero, thread, time::Duration};

use quorate::{
    Acl, Bytes, Config, Lifetime, Path, View,
    zookeeper::{BackupBuilder, BackupError, StatRecord},
};

use super::importer::{
    Failure,
    node::Kind,
    policy::{Policy, contains},
    rights::{self, AclItem},
    tally::{Outcome, Tally},
    tree::{Tree, Znode},
};

/// The znodes that were encoded, and what became of the others.
pub(super) struct State<'a> {
    policy: &'a Policy,
    tally: &'a Tally,
    copied: Vec<Copied<'a>>,
    /// The converted ACLs, by the address of the original, which many znodes share.
    acls: HashMap<usize, Result<Acl, String>>,
}

struct Copied<'a> {
    path: Path,
    source: &'a Znode,
    acl: Acl,
    lifetime: Lifetime,
}

impl<'a> State<'a> {
    pub(super) fn new(policy: &'a Policy, tally: &'a Tally) -> Self {
        Self { policy, tally, copied: Vec::new(), acls: HashMap::new() }
    }

    /// Returns a backup with the subtree `below`, for a cluster with the limits of `config`. The
    /// tally gets the znodes that cannot be copied.
    pub(super) fn encode(
        &mut self,
        tree: &'a Tree,
        below: &str,
        config: &Config,
    ) -> Result<Vec<Bytes>, Failure> {
        if contains(SYSTEM_ROOT, below) {
            return Err(format!("--below {below}: {SYSTEM_ROOT} is not copied").into());
        }
        let mut builder = BackupBuilder::new(config);
        let mut left_out: Option<String> = None;
        for (path, znode) in tree.iter() {
            let is_left_out = left_out.as_ref().is_some_and(|top| contains(top, &path));
            if is_left_out || contains(SYSTEM_ROOT, &path) {
                continue;
            }
            if !contains(below, &path) {
                if contains(&path, below) {
                    add_ancestor(&mut builder, &path).map_err(|why| format!("{path}: {why}"))?;
                }
                continue;
            }
            if self.policy.skips(&path) {
                self.tally.count(Outcome::Skipped);
                left_out = Some(path);
                continue;
            }
            let lifetime = match tree.kind(znode) {
                Kind::Persistent => Lifetime::Unlimited,
                Kind::Container => Lifetime::Container,
                Kind::Ttl { ms } => Lifetime::Ttl(Duration::from_millis(ms.unsigned_abs())),
                Kind::Ephemeral => {
                    self.tally.count(Outcome::Ephemeral);
                    continue;
                }
            };
            match self.add(&mut builder, &path, znode, lifetime) {
                Ok(()) => self.tally.count(Outcome::Made),
                Err(cause) if path == "/" => return Err(format!("/: {cause}").into()),
                Err(cause) => {
                    self.tally.abandon(self.policy, &path, &cause);
                    left_out = Some(path);
                }
            }
        }
        Ok(builder.finish(tree.zxid)?)
    }

    /// Compares the encoded znodes with the tree of the member that has restored them.
    pub(super) fn compare(&self, view: &View) {
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        thread::scope(|scope| {
            for part in self.copied.chunks(self.copied.len().div_ceil(threads).max(1)) {
                scope
                    .spawn(move || part.iter().for_each(|copied| copied.compare(view, self.tally)));
            }
        });
    }

    /// Adds a znode. The error gives the cause and the remedy.
    fn add(
        &mut self,
        builder: &mut BackupBuilder,
        path: &str,
        source: &'a Znode,
        lifetime: Lifetime,
    ) -> Result<(), String> {
        let path = Path::new(path).map_err(|error| error.to_string())?;
        let address = <[AclItem]>::as_ptr(&source.acl).addr();
        let convert = || rights::convert(&self.policy.map_acl(&source.acl));
        let acl = self.acls.entry(address).or_insert_with(convert).clone()?;
        let stat = StatRecord {
            czxid: source.stat.czxid,
            mzxid: source.stat.mzxid,
            pzxid: source.stat.pzxid,
            ctime: source.stat.ctime,
            mtime: source.stat.mtime,
            version: source.stat.version,
            cversion: source.stat.children_made,
            aversion: source.stat.aversion,
            ..StatRecord::default()
        };
        match builder.add(&path, source.data.as_deref(), &acl, lifetime, &stat) {
            Ok(()) => {}
            Err(error @ BackupError::DataTooLarge { .. }) => {
                return Err(format!("{error}: raise jute.maxbuffer in zoo.cfg"));
            }
            Err(error) => return Err(error.to_string()),
        }
        self.copied.push(Copied { path, source, acl, lifetime });
        Ok(())
    }
}

impl Copied<'_> {
    fn compare(&self, view: &View, tally: &Tally) {
        let differs = |what| tally.report(Outcome::Differing, self.path.as_str(), what);
        let (Ok((data, stat)), Ok((acl, _))) = (view.read(&self.path), view.acl(&self.path)) else {
            if self.lifetime == Lifetime::Unlimited {
                return differs("missing in the target");
            }
            return tally.count(Outcome::Expired);
        };
        // ZooKeeper's clients see the low 32 bits.
        let found = [stat.version, stat.aversion, stat.cversion + stat.children];
        let wanted = &self.source.stat;
        let wanted = [wanted.version, wanted.aversion, wanted.children_made.wrapping_mul(2)];
        if self.source.data.as_deref() != (!stat.null).then_some(&data) {
            differs("its data differs");
        } else if acl != self.acl {
            differs("its ACL differs");
        } else if stat.lifetime != self.lifetime {
            differs("its kind differs");
        } else if found.map(|counter| counter as i32) != wanted {
            differs("its counters differ");
        } else {
            tally.count(Outcome::Equal);
        }
    }
}

/// Adds an empty, open znode above the subtree that is copied.
fn add_ancestor(builder: &mut BackupBuilder, path: &str) -> Result<(), Failure> {
    let stat = StatRecord { cversion: if path == "/" { 2 } else { 1 }, ..StatRecord::default() };
    Ok(builder.add(&Path::new(path)?, Some(&[]), &Acl::open(), Lifetime::Unlimited, &stat)?)
}

/// The subtree that each cluster maintains itself.
const SYSTEM_ROOT: &str = "/zookeeper";

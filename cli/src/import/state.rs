//! Selects the znodes of a tree for a new store, and reports those that cannot be copied.

use std::{collections::HashMap, time::Duration};

use quorate::{
    Path,
    internal::zookeeper::{ImportError, StatRecord, StoreBuilder},
    tree::{Acl, Lifetime},
};

use super::importer::{
    Failure,
    node::{Kind, SYSTEM_ROOT},
    policy::{Policy, contains},
    rights::{self, AclItem},
    tally::{Outcome, Tally},
    tree::{Tree, Znode},
};

/// A store that is being filled with znodes.
pub(super) struct State<'a> {
    builder: &'a mut StoreBuilder,
    policy: &'a Policy,
    tally: &'a Tally,
    /// The converted ACLs, by the memory address of the original, which all znodes with that ACL
    /// share. The tree outlives this map, so no address is reused.
    acls: HashMap<usize, Result<Acl, String>>,
}

impl<'a> State<'a> {
    pub(super) fn new(builder: &'a mut StoreBuilder, policy: &'a Policy, tally: &'a Tally) -> Self {
        Self { builder, policy, tally, acls: HashMap::new() }
    }

    /// Adds the subtree `below`. The tally gets the znodes that cannot be copied.
    pub(super) fn add_tree(mut self, tree: &Tree, below: &str) -> Result<(), Failure> {
        if contains(SYSTEM_ROOT, below) {
            return Err(format!("--below {below}: {SYSTEM_ROOT} is not copied").into());
        }
        // The top of the last subtree that is not copied. The order is depth first, so one is
        // enough.
        let mut left_out: Option<String> = None;
        for (path, znode) in tree.iter() {
            let is_left_out = left_out.as_ref().is_some_and(|top| contains(top, &path));
            if is_left_out || contains(SYSTEM_ROOT, &path) {
                continue;
            }
            if !contains(below, &path) {
                if contains(&path, below) {
                    add_ancestor(self.builder, &path).map_err(|why| format!("{path}: {why}"))?;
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
            match self.add(&path, znode, lifetime) {
                Ok(()) => self.tally.count(Outcome::Made),
                // The user can accept the loss of other znodes, but a store needs its root.
                Err(cause) if path == "/" => return Err(format!("/: {cause}").into()),
                Err(cause) => {
                    // This reports the znode, which is left out with its descendants. The import
                    // fails in the end, unless the user has accepted such losses.
                    self.tally.abandon(self.policy, &path, &cause, || tree.descendants(&path));
                    left_out = Some(path);
                }
            }
        }
        Ok(())
    }

    /// Adds a znode. The error gives the cause and the remedy.
    fn add(&mut self, path: &str, source: &Znode, lifetime: Lifetime) -> Result<(), String> {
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
            // As in ZooKeeper's files, the builder takes this for the number of children ever
            // created.
            cversion: source.stat.children_made,
            aversion: source.stat.aversion,
            ..StatRecord::default()
        };
        let added = self.builder.add(&path, source.data.as_deref(), &acl, lifetime, &stat);
        added.map_err(|error| match error {
            ImportError::DataTooLarge { .. } => format!("{error}: raise jute.maxbuffer in zoo.cfg"),
            _ => error.to_string(),
        })
    }
}

/// Adds an empty, open znode above the subtree that is copied.
fn add_ancestor(builder: &mut StoreBuilder, path: &str) -> Result<(), Failure> {
    // `cversion` is the number of children ever created: the next znode on the way to the subtree,
    // and for the root also `/zookeeper`.
    let stat = StatRecord { cversion: if path == "/" { 2 } else { 1 }, ..StatRecord::default() };
    Ok(builder.add(&Path::new(path)?, Some(&[]), &Acl::open(), Lifetime::Unlimited, &stat)?)
}

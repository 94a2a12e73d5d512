//! The reads of a transaction, which all see one snapshot, and the guards that they become.
//!
//! The first read that completes is linearizable, and sets the snapshot. The later ones name it,
//! and so need no quorum.
//!
//! The member answers a later read from the current tree if the znode has not changed since, and
//! otherwise from the history. It keeps no state for the attempt, which therefore survives a
//! failover. A list is a scan of the current tree, repeated at the snapshot only if something in it
//! has changed. If the history no longer reaches back, the attempt counts as a conflict. Guards
//! beyond the limit of a `Txn` become checks among its operations. The size of their results bounds
//! the number of reads.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Transaction;
use crate::{
    base::{
        collections::SlabMap,
        id::{Lineage, Zxid},
        mutant::Mutant,
        op::{Check, Child, Field, Guard, List, OpError, Relation, Rights, Stat},
        path::Path,
    },
    client::{Completion, Error, Scan, call::Call},
    core::request::{Consistency, RequestError, SubmitError},
    service::writes::unchanged,
};

type Snapshot = (Lineage, Zxid);

#[derive(Default)]
pub(super) struct Reads {
    snapshot: Option<Snapshot>,
    /// `None` stands for an absent znode.
    znodes: SlabMap<Path, Option<Stored>>,
    /// The pzxid of each listed znode, or `None` if it has no children.
    listed: SlabMap<Path, Option<Zxid>>,
    /// The czxid of each znode that must exist, whatever its value.
    required: SlabMap<Path, Zxid>,
    /// A path that could no longer be read from the snapshot.
    pub(super) expired: Option<Path>,
}

/// A znode in the snapshot.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) data: Bytes,
    czxid: Zxid,
    mzxid: Zxid,
}

/// The result of one scan of a znode's children.
struct Listing {
    snapshot: Snapshot,
    /// The default if the znode is absent.
    parent: Stat,
    children: Vec<(Path, Stored)>,
}

impl Reads {
    /// Returns the conditions under which all reads would have the same results.
    pub(super) fn guards(self) -> Vec<Guard> {
        let is_checked = |znode: &Option<_>| znode.is_some() || !Mutant::AbsenceUnchecked.active();
        let znodes = self.znodes.into_iter().filter(|(_, znode)| is_checked(znode));
        let znodes = znodes.map(|(path, znode)| unchanged(&path, znode.map(|znode| znode.mzxid)));
        let listed = if Mutant::ListUnchecked.active() { SlabMap::new() } else { self.listed };
        let lists = listed.into_iter().map(|(path, pzxid)| {
            let equals = |field, to| Check::Compare { field, is: Relation::Equal, to };
            let check = match pzxid {
                Some(pzxid) => equals(Field::Pzxid, pzxid.as_u64()),
                None => Check::AbsentOr(Box::new(equals(Field::Children, 0))),
            };
            Guard { path, check }
        });
        let required = self.required.into_iter();
        let required = required.map(|(path, czxid)| Guard { path, check: Check::Czxid(czxid) });
        required.chain(lists).chain(znodes).collect()
    }

    /// Makes `snapshot` that of the transaction, unless it has one. Returns the one that it has.
    fn adopt(&mut self, snapshot: Snapshot) -> Snapshot {
        if Mutant::ReadsLatest.active() {
            return snapshot;
        }
        *self.snapshot.get_or_insert(snapshot)
    }

    fn record(&mut self, path: Path, znode: Option<Stored>) -> Result<(), Error> {
        if !self.znodes.contains_key(&path) {
            check_count(self.znodes.len() + self.listed.len() + 1)?;
        }
        self.znodes.insert(path, znode);
        Ok(())
    }

    fn record_list(&mut self, path: &Path, listing: &Listing) -> Result<(), Error> {
        if !self.listed.contains_key(path) {
            check_count(self.znodes.len() + self.listed.len() + 1)?;
        }
        let pzxid = (!listing.children.is_empty()).then_some(listing.parent.pzxid);
        self.listed.insert(path.clone(), pzxid);
        let mut children = listing.children.iter();
        children.try_for_each(|(path, znode)| self.record(path.clone(), Some(znode.clone())))
    }
}

impl Transaction {
    /// Reads a znode from the snapshot.
    pub(super) async fn stored(&self, path: &Path) -> Result<Option<Stored>, Error> {
        if let Some(znode) = self.state()?.reads.znodes.get(path) {
            return Ok(znode.clone());
        }
        let znode = self.read_znode(path).await?;
        self.state()?.reads.record(path.clone(), znode.clone())?;
        Ok(znode)
    }

    /// Checks that the znode at `path` has this `czxid`, in the snapshot and at the commit.
    pub(super) async fn require_znode(&self, path: Path, czxid: Zxid) -> Result<(), Error> {
        let found = self.read_znode(&path).await?;
        let reads = &mut self.state()?.reads;
        if reads.snapshot.is_some_and(|(_, zxid)| zxid < czxid) {
            // The next run sees the znode.
            reads.expired = Some(path.clone());
        }
        match found {
            Some(znode) if znode.czxid == czxid => {
                reads.required.insert(path, czxid);
                Ok(())
            }
            // The closure may go on, and its writes then depend on this result.
            Some(znode) => {
                reads.record(path.clone(), Some(znode)).and(Err(Error::NameTaken { path }))
            }
            None => {
                reads.record(path.clone(), None)?;
                Err(RequestError::Op(OpError::NoNode { path }).into())
            }
        }
    }

    async fn read_znode(&self, path: &Path) -> Result<Option<Stored>, Error> {
        // A second round is needed only if a concurrent read has set the snapshot meanwhile.
        loop {
            let snapshot = self.state()?.reads.snapshot;
            let scan = self.scan(List::of_znode(path.clone()), snapshot)?.await;
            let mut scan = scan.inspect_err(|error| self.note_expiry(path, error))?;
            let why = "a transaction needs a member of release 0.10: upgrade the members";
            let too_old = || SubmitError::Refused { why: why.to_owned() };
            let znode = Stored::of(scan.next().await.ok_or_else(too_old)??);

            let read = (scan.lineage(), scan.zxid());
            if self.state()?.reads.adopt(read) == read {
                return Ok(znode);
            }
        }
    }

    /// Reads the children of a znode from the snapshot.
    pub(super) async fn stored_children(
        &self,
        path: &Path,
    ) -> Result<BTreeMap<String, Bytes>, Error> {
        // The present children are mostly those of the snapshot. They cost the member less, and can
        // be read however much was written elsewhere.
        let mut listing = self.listing(path, None).await?;
        let snapshot = self.state()?.reads.adopt(listing.snapshot);
        let is_valid = if listing.snapshot == snapshot {
            true
        } else if listing.parent == Stat::default() {
            self.stored(path).await?.is_none()
        } else {
            listing.is_unchanged_since(snapshot)
        };
        if !is_valid {
            listing = self.listing(path, Some(snapshot)).await?;
        }
        self.state()?.reads.record_list(path, &listing)?;
        let children = listing.children.into_iter();
        Ok(children.map(|(path, znode)| (path.name().to_owned(), znode.data)).collect())
    }

    async fn listing(&self, path: &Path, snapshot: Option<Snapshot>) -> Result<Listing, Error> {
        let list = List::of(path.clone()).with_stat().with_data();
        let listing = async {
            let mut scan = self.scan(list, snapshot)?.await?;
            let parent = scan.parent_stat();
            check_count(parent.children.try_into().unwrap_or(usize::MAX))?;
            let mut children = Vec::new();
            while let Some(child) = scan.next().await {
                let child = child?;
                let path = child.path(path)?;
                // A rule over the children would be wrong without one that an ACL hides.
                let Some(znode) = Stored::of(child) else {
                    let denial = OpError::NoAuth { path, right: Rights::READ };
                    return Err(RequestError::Op(denial).into());
                };
                children.push((path, znode));
            }
            Ok(Listing { snapshot: (scan.lineage(), scan.zxid()), parent, children })
        };
        listing.await.inspect_err(|error| self.note_expiry(path, error))
    }

    /// Starts a scan of `snapshot`, or of a state that is not older than the transaction's.
    fn scan(&self, list: List, snapshot: Option<Snapshot>) -> Result<Completion<Scan>, Error> {
        let client = self.client();
        let known = self.state()?.reads.snapshot;
        let consistency =
            known.map_or(Consistency::Linearizable, |(_, zxid)| Consistency::AtLeast(zxid));
        let (read, decode) = Scan::first_page(client, client.caller(), list, consistency, snapshot);
        Ok(match known {
            None => self.service.read_after_writes(read, decode),
            Some(_) => client.request(decode, |reply| Call::Read { read, reply }),
        })
    }

    fn note_expiry(&self, path: &Path, error: &Error) {
        if let Some(OpError::ScanExpired { .. }) = error.op() {
            self.state.lock().reads.expired = Some(path.clone());
        }
    }
}

impl Stored {
    fn of(child: Child) -> Option<Self> {
        let Stat { czxid, mzxid, .. } = child.stat?;
        Some(Self { data: child.data?, czxid, mzxid })
    }
}

impl Listing {
    fn is_unchanged_since(&self, (lineage, zxid): Snapshot) -> bool {
        self.snapshot.0 == lineage
            && self.snapshot.1 >= zxid
            && self.parent.pzxid <= zxid
            && self.children.iter().all(|(_, znode)| znode.mzxid <= zxid)
    }
}

fn check_count(znodes: usize) -> Result<(), Error> {
    let max = Transaction::READS_MAX;
    if znodes <= max {
        return Ok(());
    }
    let allowed = format!("at most {max}: split the transaction, or read with `Service::scan`");
    Err(Error::invalid("number of znodes that a transaction reads", znodes, allowed))
}

//! The source and the target of an import, which copies in a first pass and verifies in a second.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate::internal::zookeeper::ErrorCode;

use super::{
    answer::Error,
    client::Client,
    node::{Kind, Node, SYSTEM_ROOT, is_copied},
    policy::{Policy, contains},
    rights,
    tally::{Outcome, Tally},
    tree::Tree,
    walk::join,
};

/// The state that both passes of an import into a running cluster share.
pub(crate) struct Endpoints<'a> {
    pub(crate) from: Source,
    pub(crate) to: &'a Client,
    pub(crate) policy: &'a Policy,
    /// The most writes to spend on raising one version or sequence number to that of the source. A
    /// client cannot set such a counter, but only increase it by repeated writes. One that is
    /// further behind is not raised.
    pub(crate) counters_max: usize,
    pub(crate) tally: Tally,
    /// The znodes that have been reported as failed, which the second pass skips.
    pub(crate) given_up: Mutex<HashSet<String>>,
}

pub(crate) enum Source {
    Server(Client),
    /// An immutable tree that was read from ZooKeeper's files.
    Files(Tree),
}

impl Endpoints<'_> {
    /// Ensures that later reads on both sides see every write acknowledged before this call.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.from.sync()?;
        self.to.sync().map(drop)
    }

    /// Reads a znode of the source, with the ACL that its copy must have.
    pub(crate) fn source(&self, path: &str) -> Result<Option<Node>, Error> {
        let mut node = self.from.node(path, self.policy)?;
        if let Some(Node { znode, .. }) = &mut node {
            znode.acl = self.policy.map_acl(&znode.acl);
        }
        Ok(node)
    }

    /// Reports a znode whose visit has failed with `error`.
    pub(crate) fn give_up(&self, path: &str, error: Error) {
        self.given_up().insert(path.to_owned());
        // If the znode itself is the cause, `abandon` leaves it out with its descendants, provided
        // that the user accepts that loss. Any other failure always fails the import.
        match self.cause(path, error) {
            Some(cause) => {
                self.tally.abandon(self.policy, path, &cause, || self.from.descendants(path));
            }
            None => self.tally.report(Outcome::Failed, path, &error.to_string()),
        }
    }

    pub(crate) fn given_up(&self) -> MutexGuard<'_, HashSet<String>> {
        self.given_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Explains why a znode cannot be copied. Returns `None` if the error is not the znode's fault.
    fn cause(&self, path: &str, error: Error) -> Option<String> {
        if error.is_about_znode() {
            return Some(error.to_string());
        }
        // The target's error code does not say why, so look for the cause in the znode itself.
        let source = self.source(path).ok()??;
        if error.is(ErrorCode::InvalidAcl) {
            return Some(rights::convert(&source.znode.acl).err().unwrap_or(error.to_string()));
        }
        // A path that quorate does not allow explains any refusal.
        if let Err(error) = quorate::Path::new(path) {
            return Some(error.to_string());
        }
        let bytes = source.data().len();
        // A server rejects data that is too large with `BadArguments`, or closes the connection. To
        // rule out a network failure, `refuses_size` tests whether a read of that size closes it
        // too.
        let is_refused = || {
            error.is(ErrorCode::BadArguments)
                || (error == Error::Lost && self.to.refuses_size(bytes + OVERHEAD_BYTES))
        };
        (bytes >= LARGE_BYTES_MIN && is_refused()).then(|| {
            format!("the target refuses its {bytes} bytes of data: raise jute.maxbuffer there")
        })
    }
}

impl Source {
    /// Ensures that later reads see every write that was acknowledged before this call. Returns a
    /// zxid up to which they see all.
    pub(crate) fn sync(&self) -> Result<i64, Error> {
        match self {
            Self::Server(client) => client.sync(),
            Self::Files(tree) => Ok(tree.zxid),
        }
    }

    /// Reads a znode. Fails if the server has masked the password hashes in its ACL, unless
    /// `--map-acl` replaces those entries. The ACL of an ephemeral znode does not matter: it is not
    /// copied.
    pub(crate) fn node(&self, path: &str, policy: &Policy) -> Result<Option<Node>, Error> {
        let node = match self {
            Self::Server(client) => Node::read(client, path)?,
            Self::Files(tree) => tree.node(path),
        };
        let Some(node) = node else { return Ok(None) };
        // A server hides password hashes from a client without the admin permission. It also
        // accepts a wrong password silently, so a login does not rule this out.
        if matches!(self, Self::Server(_))
            && node.kind != Kind::Ephemeral
            && rights::is_masked(&node.znode.acl, &policy.map_acl(&node.znode.acl))
        {
            return Err(Error::MaskedAcl);
        }
        Ok(Some(node))
    }

    /// Returns the names of a znode's children.
    pub(crate) fn children(&self, node: &Node, path: &str) -> Result<Vec<String>, Error> {
        match self {
            Self::Server(client) => node.children(client, path),
            Self::Files(tree) => {
                let names = tree.children(path).into_iter();
                // This leaves out `/zookeeper`, as `Node::children` does.
                Ok(names.filter(|name| is_copied(path, name)).collect())
            }
        }
    }

    /// Counts the descendants of a znode, as far as they can be listed.
    pub(crate) fn descendants(&self, path: &str) -> usize {
        let client = match self {
            Self::Server(client) => client,
            Self::Files(tree) => return tree.descendants(path),
        };
        let mut count = 0;
        let mut parents = vec![path.to_owned()];
        while let Some(parent) = parents.pop() {
            let names = Node::list(client, &parent).unwrap_or_default();
            count += names.len();
            parents.extend(names.iter().map(|name| join(&parent, name)));
        }
        count
    }

    /// Fails if `path` is an application's znode, but its `destination` is in `/zookeeper`, which
    /// the target maintains itself.
    pub(crate) fn check_destination(&self, path: &str, destination: &str) -> Result<(), Error> {
        let is_system = match self {
            Self::Server(client) => contains(SYSTEM_ROOT, &client.with_chroot(path)),
            Self::Files(_) => contains(SYSTEM_ROOT, path),
        };
        if contains(SYSTEM_ROOT, destination) && !is_system {
            return Err(Error::SystemTarget);
        }
        Ok(())
    }

    /// Returns `true` if the `copy` is certainly of another kind than its source.
    ///
    /// A ZooKeeper server reports container and TTL znodes as persistent, and only its files
    /// distinguish them. So `Persistent` proves nothing if it comes from a server.
    pub(crate) fn differs(&self, kind: Kind, copy: Kind) -> bool {
        let source_may_hide_kind =
            kind == Kind::Persistent && copy.expires() && matches!(self, Self::Server(_));
        kind != copy && copy != Kind::Persistent && !source_may_hide_kind
    }
}

/// Data below this size is never blamed for a refusal, because it is far below ZooKeeper's default
/// limit of about 1 MiB.
const LARGE_BYTES_MIN: usize = 1_024;
/// An allowance for the path, the ACL and the other operations of the request that has the data.
const OVERHEAD_BYTES: usize = 16 << 10;

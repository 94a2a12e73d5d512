//! The source and the target of an import.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate::zookeeper::ErrorCode;

use super::{
    answer::Error,
    client::Client,
    node::{Kind, Node, is_copied},
    policy::Policy,
    rights,
    tally::{Outcome, Tally},
    tree::Tree,
};

pub(crate) struct Endpoints<'a> {
    pub(crate) from: Source,
    pub(crate) to: &'a Client,
    pub(crate) policy: &'a Policy,
    /// Counters that are behind by more than this are not raised.
    pub(crate) counters_max: usize,
    pub(crate) tally: Tally,
    /// The znodes that have been reported as failed.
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
        self.to.sync()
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
        match self.cause(path, error) {
            Some(cause) => self.tally.abandon(self.policy, path, &cause),
            None => self.tally.report(Outcome::Failed, path, &error.to_string()),
        }
    }

    pub(crate) fn given_up(&self) -> MutexGuard<'_, HashSet<String>> {
        self.given_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Explains why a znode cannot be copied. Returns `None` if the error is not the znode's fault.
    fn cause(&self, path: &str, error: Error) -> Option<String> {
        if error == Error::MaskedAcl || error.is(ErrorCode::NoAuth) {
            return Some(error.to_string());
        }
        let source = self.source(path).ok()??;
        if error.is(ErrorCode::InvalidAcl) {
            return Some(rights::convert(&source.znode.acl).err().unwrap_or(error.to_string()));
        }
        if let Err(error) = quorate::Path::new(path) {
            return Some(error.to_string());
        }
        // The first request may still go to the connection that the target has closed.
        let is_up = || self.to.sync().or_else(|_| self.to.sync()).is_ok();
        let is_refused = error.is(ErrorCode::BadArguments) || (error == Error::Lost && is_up());
        let bytes = source.data().len();
        (is_refused && bytes > 0).then(|| {
            format!("the target refuses its {bytes} bytes of data: raise jute.maxbuffer there")
        })
    }
}

impl Source {
    /// Ensures that later reads see every write that was acknowledged before this call.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        match self {
            Self::Server(client) => client.sync(),
            Self::Files(_) => Ok(()),
        }
    }

    /// Reads a znode. Fails if its ACL is masked, unless `policy` replaces the masked entries.
    pub(crate) fn node(&self, path: &str, policy: &Policy) -> Result<Option<Node>, Error> {
        let node = match self {
            Self::Server(client) => Node::read(client, path)?,
            Self::Files(tree) => tree.node(path),
        };
        let Some(node) = node else { return Ok(None) };
        let may_mask = matches!(self, Self::Server(client) if !client.is_super());
        if may_mask
            && node.kind != Kind::Ephemeral
            && rights::is_masked(&policy.map_acl(&node.znode.acl))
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
                Ok(names.filter(|name| is_copied(path, name)).collect())
            }
        }
    }

    /// Returns `true` if a copy is certainly of a different kind. ZooKeeper's servers report
    /// container and TTL znodes as persistent, but its files distinguish them.
    pub(crate) fn differs(&self, kind: Kind, copy: Kind) -> bool {
        let hidden = kind == Kind::Persistent && matches!(self, Self::Server(_));
        kind != copy && copy != Kind::Persistent && !hidden
    }
}

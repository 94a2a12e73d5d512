//! The source and the target of an import.

use super::{
    answer::Error,
    client::Client,
    node::{Kind, Node, is_copied},
    tally::Tally,
    tree::Tree,
};

pub(crate) struct Endpoints<'a> {
    pub(crate) from: Source,
    pub(crate) to: &'a Client,
    /// Counters that are behind by more than this are not raised.
    pub(crate) counters_max: usize,
    pub(crate) tally: Tally,
}

pub(crate) enum Source {
    Server(Client),
    /// An immutable tree that was read from ZooKeeper's files.
    Files(Tree),
}

impl Endpoints<'_> {
    /// Ensures that later reads on both sides see every write acknowledged before this call.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        if let Source::Server(client) = &self.from {
            client.sync()?;
        }
        self.to.sync()
    }
}

impl Source {
    pub(crate) fn node(&self, path: &str) -> Result<Option<Node>, Error> {
        match self {
            Self::Server(client) => Node::read(client, path),
            Self::Files(tree) => Ok(tree.node(path)),
        }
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

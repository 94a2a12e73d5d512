//! Reads a znode through the ZooKeeper protocol.

use quorate::zookeeper::{ErrorCode, PathRecord, Request, Response, WatchedRequest};

use super::{answer::Error, client::Client, rights::AclItem};

/// The properties of a znode that are copied.
pub(crate) struct Node {
    pub(crate) data: Vec<u8>,
    pub(crate) acl: Vec<AclItem>,
    pub(crate) kind: Kind,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    pub(crate) has_children: bool,
    /// The number of children ever created, which is the next sequence number.
    pub(crate) children_made: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Also a container or TTL znode, if the server does not distinguish them.
    Persistent,
    Container,
    Ttl {
        ms: i64,
    },
    Ephemeral,
}

impl Node {
    /// Reads the znode at `path`. Returns `None` if it does not exist.
    pub(crate) fn read(client: &Client, path: &str) -> Result<Option<Self>, Error> {
        let path = &*client.at(path);
        // Pipeline the two requests.
        let data = client.send_request(&Request::GetData(WatchedRequest { path, watch: false }))?;
        let acl = client.send_request(&Request::GetAcl(PathRecord { path }))?;
        let data = data.take(|response| match response {
            Response::Node(it) => Some((it.data.unwrap_or_default().to_vec(), it.stat)),
            _ => None,
        });
        let acl = acl.take(|response| match response {
            Response::Acl(it) => Some(it.acl.iter().map(AclItem::new).collect()),
            _ => None,
        });
        match (data, acl) {
            (Ok((data, stat)), Ok(acl)) => Ok(Some(Self {
                data,
                acl,
                kind: Kind::of(stat.ephemeral_owner),
                version: stat.version,
                aversion: stat.aversion,
                has_children: stat.num_children != 0,
                children_made: (i64::from(stat.cversion) + i64::from(stat.num_children)) / 2,
            })),
            (Err(error), _) | (_, Err(error)) if error.is(ErrorCode::NoNode) => Ok(None),
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    }

    /// Returns the names of the children. The protocol has no paging, so they arrive in one packet.
    pub(crate) fn children(&self, client: &Client, path: &str) -> Result<Vec<String>, Error> {
        if !self.has_children {
            return Ok(Vec::new());
        }
        let at = client.at(path);
        let list = Request::GetChildren(WatchedRequest { path: &at, watch: false });
        let listed = client.send_request(&list)?.take(|response| match response {
            Response::Names(it) => {
                Some(it.names.into_iter().map(str::to_owned).collect::<Vec<_>>())
            }
            _ => None,
        });
        match listed {
            Err(error) if error.is(ErrorCode::NoNode) => Ok(Vec::new()),
            listed => Ok(listed?.into_iter().filter(|name| is_copied(path, name)).collect()),
        }
    }
}

impl Kind {
    /// Decodes the kind from the `ephemeralOwner` field (ZooKeeper's `EphemeralType`).
    pub(crate) fn of(owner: i64) -> Self {
        match owner {
            0 => Self::Persistent,
            i64::MIN => Self::Container,
            owner if (owner as u64) >> 56 == 0xff => Self::Ttl { ms: owner & TTL_MASK },
            _ => Self::Ephemeral,
        }
    }
}

/// Returns `false` for `/zookeeper`, which each cluster maintains itself.
pub(crate) fn is_copied(parent: &str, name: &str) -> bool {
    (parent, name) != ("/", "zookeeper")
}

const TTL_MASK: i64 = 0xff_ffff_ffff;

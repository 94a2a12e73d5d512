//! Reads a znode through the ZooKeeper protocol.

use quorate::internal::zookeeper::{
    ErrorCode, PathRecord, Request, Response, StatRecord, WatchedRequest,
};

use super::{
    answer::Error,
    client::Client,
    rights::AclItem,
    tree::{Stat, Znode},
};

/// A znode of the source or the target.
pub(crate) struct Node {
    pub(crate) znode: Znode,
    pub(crate) kind: Kind,
    pub(crate) has_children: bool,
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
        let path = &*client.with_chroot(path);
        // Pipeline the two requests.
        let data = client.send_request(&Request::GetData(WatchedRequest { path, watch: false }))?;
        let acl = client.send_request(&Request::GetAcl(PathRecord { path }))?;
        let data = data.take(|response| match response {
            Response::Node(node) => Some((node.data.map(<[u8]>::to_vec), node.stat)),
            _ => None,
        });
        let acl = acl.take(|response| match response {
            Response::Acl(response) => Some(response.acl.iter().map(AclItem::new).collect()),
            _ => None,
        });
        match (data, acl) {
            (Ok((data, stat)), Ok(acl)) => Ok(Some(Self {
                znode: Znode { data, acl, stat: stored(&stat) },
                kind: Kind::reported(stat.ephemeral_owner),
                has_children: stat.num_children != 0,
            })),
            (Err(error), _) | (_, Err(error)) if error.is(ErrorCode::NoNode) => Ok(None),
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    }

    /// Returns the data. Null data is empty.
    pub(crate) fn data(&self) -> &[u8] {
        self.znode.data.as_deref().unwrap_or_default()
    }

    /// Returns `true` if `error`, from a write to this znode's copy in the target, means that the
    /// copy has expired.
    pub(crate) fn has_expired(&self, error: Error) -> bool {
        self.kind.expires() && error.is(ErrorCode::NoNode)
    }

    /// Returns the names of the children. The protocol has no paging, so they arrive in one packet.
    pub(crate) fn children(&self, client: &Client, path: &str) -> Result<Vec<String>, Error> {
        if self.has_children { Self::list(client, path) } else { Ok(Vec::new()) }
    }

    /// Like [`children`](Self::children), for a znode that has not been read.
    pub(crate) fn list(client: &Client, path: &str) -> Result<Vec<String>, Error> {
        let full_path = client.with_chroot(path);
        let list = Request::GetChildren(WatchedRequest { path: &full_path, watch: false });
        let listed = client.send_request(&list)?.take(|response| match response {
            Response::Names(children) => {
                Some(children.names.into_iter().map(str::to_owned).collect::<Vec<_>>())
            }
            _ => None,
        });
        match listed {
            Err(error) if error.is(ErrorCode::NoNode) => Ok(Vec::new()),
            listed => Ok(listed?.into_iter().filter(|name| is_copied(&full_path, name)).collect()),
        }
    }
}

impl Kind {
    /// The value of a container's owner field. A persistent znode has 0 there, and an ephemeral one
    /// the id of its session.
    pub(crate) const CONTAINER_OWNER: i64 = i64::MIN;
    /// The marker in the owner field of a TTL znode. The low bits hold the TTL in milliseconds.
    pub(crate) const TTL_OWNER: i64 = 0xff << 56;

    /// Decodes the owner field in ZooKeeper's files. Its release 3.5.3 marked a TTL znode with
    /// `CONTAINER_OWNER` in place of `TTL_OWNER`.
    ///
    /// A session id starts with the id of its server and the uptime of its machine, so a session id
    /// from server 255 or 128 can look like the owner field of a TTL znode. `Tree::kind` corrects
    /// that, because it knows the sessions.
    pub(crate) fn in_files(owner: i64) -> Self {
        let ms = owner & TTL_MASK;
        if ms > 0 && [Self::TTL_OWNER, Self::CONTAINER_OWNER].contains(&(owner & !TTL_MASK)) {
            return Self::Ttl { ms };
        }
        Self::reported(owner)
    }

    /// Decodes the owner field in a response, which never has the marker of a TTL.
    fn reported(owner: i64) -> Self {
        match owner {
            0 => Self::Persistent,
            Self::CONTAINER_OWNER => Self::Container,
            _ => Self::Ephemeral,
        }
    }

    /// Returns `true` if a server deletes such a znode after some time without children.
    pub(crate) fn expires(self) -> bool {
        matches!(self, Self::Container | Self::Ttl { .. })
    }
}

/// Converts the stat in a response to the form in ZooKeeper's files.
fn stored(stat: &StatRecord) -> Stat {
    // A response's `cversion` is creations plus deletions, and the number of children is creations
    // minus deletions. The files have the number of creations, `children_made`. The sum overflows
    // an `i32` before that number does, so it is read as unsigned.
    let twice_creations = stat.cversion.wrapping_add(stat.num_children) as u32;
    Stat {
        czxid: stat.czxid,
        mzxid: stat.mzxid,
        pzxid: stat.pzxid,
        ctime: stat.ctime,
        mtime: stat.mtime,
        version: stat.version,
        aversion: stat.aversion,
        children_made: (twice_creations / 2) as i32,
        owner: stat.ephemeral_owner,
    }
}

/// Returns `false` for `/zookeeper`, which each cluster maintains itself. `parent` includes any
/// chroot.
pub(crate) fn is_copied(parent: &str, name: &str) -> bool {
    (parent, name) != ("/", "zookeeper")
}

/// The subtree that each cluster maintains itself.
pub(crate) const SYSTEM_ROOT: &str = "/zookeeper";
/// The 40 bits of the owner field that hold a TTL.
const TTL_MASK: i64 = 0xff_ffff_ffff;

//! Encoding and decoding of requests.
//!
//! A packet starts with its xid and an operation code. A *multi* is a request that contains further
//! requests, its *parts*.

use crate::{
    base::config::TXN_OPS_MAX,
    zookeeper::{
        code::OpCode,
        jute::{Jute, JuteError, Reader},
        record::{
            AuthPacket, ConnectRequest, CreateRequest, CreateTtlRequest, MultiHeader, PathRecord,
            ReconfigRequest, RequestHeader, SaslRecord, SetAclRequest, SetDataRequest,
            SetWatches2Request, SetWatchesRequest, VersionRequest, WatchRequest, WatchedRequest,
        },
    },
};

/// A client request. Strings and buffers borrow from the packet.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Request<'a> {
    /// Creates a znode with [`OpCode::Create`], [`OpCode::Create2`] or [`OpCode::CreateContainer`].
    Create(OpCode, CreateRequest<'a>),
    /// Creates a znode with a TTL.
    CreateTtl(CreateTtlRequest<'a>),
    /// Deletes a znode.
    Delete(VersionRequest<'a>),
    /// Reads a znode's stat.
    Exists(WatchedRequest<'a>),
    /// Reads a znode's data and stat.
    GetData(WatchedRequest<'a>),
    /// Replaces a znode's data.
    SetData(SetDataRequest<'a>),
    /// Reads a znode's ACL.
    GetAcl(PathRecord<'a>),
    /// Replaces a znode's ACL.
    SetAcl(SetAclRequest<'a>),
    /// Lists a znode's children.
    GetChildren(WatchedRequest<'a>),
    /// Waits until the server has applied all writes that any member has acknowledged.
    Sync(PathRecord<'a>),
    /// Keeps the session alive.
    Ping,
    /// Lists a znode's children and reads its stat.
    GetChildren2(WatchedRequest<'a>),
    /// Fails unless a znode has the given version.
    Check(VersionRequest<'a>),
    /// Applies several writes atomically.
    Multi(Vec<Request<'a>>),
    /// Changes the membership.
    Reconfig(ReconfigRequest<'a>),
    /// Checks whether the client has a watch.
    CheckWatches(WatchRequest<'a>),
    /// Removes watches.
    RemoveWatches(WatchRequest<'a>),
    /// Performs several reads at the same point in time.
    MultiRead(Vec<Request<'a>>),
    /// Authenticates an additional identity.
    Auth(AuthPacket<'a>),
    /// Restores the watches of an earlier connection.
    SetWatches(SetWatchesRequest<'a>),
    /// Performs one step of a SASL exchange.
    Sasl(SaslRecord<'a>),
    /// Lists the session's ephemeral znodes.
    GetEphemerals(PathRecord<'a>),
    /// Counts a znode's descendants.
    GetAllChildrenNumber(PathRecord<'a>),
    /// Restores the watches of an earlier connection, including persistent watches.
    SetWatches2(SetWatches2Request<'a>),
    /// Adds a persistent watch.
    AddWatch(WatchRequest<'a>),
    /// Lists the client's identities.
    WhoAmI,
    /// Closes the session.
    CloseSession,
}

impl<'a> Request<'a> {
    /// Decodes a packet into its xid and request.
    ///
    /// # Errors
    ///
    /// Returns [`JuteError::Operation`] for an unknown operation, and another [`JuteError`] for a
    /// malformed packet. [`header`](Self::header) may still be able to decode the header.
    pub fn decode(packet: &'a [u8]) -> Result<(i32, Self), JuteError> {
        let mut from = Reader::new(packet);
        let RequestHeader { xid, op } = from.get()?;
        let op = OpCode::from_number(op).ok_or(JuteError::Operation(op))?;
        // Trailing bytes are ignored, as in ZooKeeper.
        Ok((xid, Self::read(op, &mut from)?))
    }

    /// Decodes only the header of a packet.
    ///
    /// # Errors
    ///
    /// Returns [`JuteError::Short`] if the packet is shorter than a header.
    pub fn header(packet: &'a [u8]) -> Result<RequestHeader, JuteError> {
        Reader::new(packet).get()
    }

    /// Appends the packet to `out`, without a length prefix.
    pub fn encode(&self, xid: i32, out: &mut Vec<u8>) {
        RequestHeader { xid, op: self.op().number() }.write(out);
        self.write(out);
    }

    /// Returns the operation code.
    pub fn op(&self) -> OpCode {
        match self {
            Self::Create(op, _) => *op,
            Self::CreateTtl(_) => OpCode::CreateTtl,
            Self::Delete(_) => OpCode::Delete,
            Self::Exists(_) => OpCode::Exists,
            Self::GetData(_) => OpCode::GetData,
            Self::SetData(_) => OpCode::SetData,
            Self::GetAcl(_) => OpCode::GetAcl,
            Self::SetAcl(_) => OpCode::SetAcl,
            Self::GetChildren(_) => OpCode::GetChildren,
            Self::Sync(_) => OpCode::Sync,
            Self::Ping => OpCode::Ping,
            Self::GetChildren2(_) => OpCode::GetChildren2,
            Self::Check(_) => OpCode::Check,
            Self::Multi(_) => OpCode::Multi,
            Self::Reconfig(_) => OpCode::Reconfig,
            Self::CheckWatches(_) => OpCode::CheckWatches,
            Self::RemoveWatches(_) => OpCode::RemoveWatches,
            Self::MultiRead(_) => OpCode::MultiRead,
            Self::Auth(_) => OpCode::Auth,
            Self::SetWatches(_) => OpCode::SetWatches,
            Self::Sasl(_) => OpCode::Sasl,
            Self::GetEphemerals(_) => OpCode::GetEphemerals,
            Self::GetAllChildrenNumber(_) => OpCode::GetAllChildrenNumber,
            Self::SetWatches2(_) => OpCode::SetWatches2,
            Self::AddWatch(_) => OpCode::AddWatch,
            Self::WhoAmI => OpCode::WhoAmI,
            Self::CloseSession => OpCode::CloseSession,
        }
    }

    fn read(op: OpCode, from: &mut Reader<'a>) -> Result<Self, JuteError> {
        Ok(match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => {
                Self::Create(op, from.get()?)
            }
            OpCode::CreateTtl => Self::CreateTtl(from.get()?),
            OpCode::Delete => Self::Delete(from.get()?),
            OpCode::Exists => Self::Exists(from.get()?),
            OpCode::GetData => Self::GetData(from.get()?),
            OpCode::SetData => Self::SetData(from.get()?),
            OpCode::GetAcl => Self::GetAcl(from.get()?),
            OpCode::SetAcl => Self::SetAcl(from.get()?),
            OpCode::GetChildren => Self::GetChildren(from.get()?),
            OpCode::Sync => Self::Sync(from.get()?),
            OpCode::Ping => Self::Ping,
            OpCode::GetChildren2 => Self::GetChildren2(from.get()?),
            OpCode::Check => Self::Check(from.get()?),
            OpCode::Multi => Self::Multi(read_parts(from, is_allowed_in_multi)?),
            OpCode::Reconfig => Self::Reconfig(from.get()?),
            OpCode::CheckWatches => Self::CheckWatches(from.get()?),
            OpCode::RemoveWatches => Self::RemoveWatches(from.get()?),
            OpCode::MultiRead => Self::MultiRead(read_parts(from, is_allowed_in_multi_read)?),
            OpCode::Auth => Self::Auth(from.get()?),
            OpCode::SetWatches => Self::SetWatches(from.get()?),
            OpCode::Sasl => Self::Sasl(from.get()?),
            OpCode::GetEphemerals => Self::GetEphemerals(from.get()?),
            OpCode::GetAllChildrenNumber => Self::GetAllChildrenNumber(from.get()?),
            OpCode::SetWatches2 => Self::SetWatches2(from.get()?),
            OpCode::AddWatch => Self::AddWatch(from.get()?),
            OpCode::WhoAmI => Self::WhoAmI,
            OpCode::CloseSession => Self::CloseSession,
            // No client may send these.
            OpCode::DeleteContainer | OpCode::CreateSession | OpCode::Error => {
                return Err(JuteError::Operation(op.number()));
            }
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Create(_, create) => create.write(out),
            Self::CreateTtl(create) => create.write(out),
            Self::Delete(versioned) | Self::Check(versioned) => versioned.write(out),
            Self::Exists(read)
            | Self::GetData(read)
            | Self::GetChildren(read)
            | Self::GetChildren2(read) => read.write(out),
            Self::SetData(set_data) => set_data.write(out),
            Self::GetAcl(target)
            | Self::Sync(target)
            | Self::GetEphemerals(target)
            | Self::GetAllChildrenNumber(target) => target.write(out),
            Self::SetAcl(set_acl) => set_acl.write(out),
            Self::Multi(parts) | Self::MultiRead(parts) => {
                // Each part has a header, and a further header ends the list. Requests set `err` to
                // -1.
                for part in parts {
                    MultiHeader { op: part.op().number(), done: false, err: -1 }.write(out);
                    part.write(out);
                }
                MultiHeader { op: OpCode::Error.number(), done: true, err: -1 }.write(out);
            }
            Self::Reconfig(reconfig) => reconfig.write(out),
            Self::CheckWatches(watch) | Self::RemoveWatches(watch) | Self::AddWatch(watch) => {
                watch.write(out)
            }
            Self::Auth(auth) => auth.write(out),
            Self::SetWatches(watches) => watches.write(out),
            Self::SetWatches2(watches) => watches.write(out),
            Self::Sasl(sasl) => sasl.write(out),
            Self::Ping | Self::WhoAmI | Self::CloseSession => {}
        }
    }
}

impl<'a> ConnectRequest<'a> {
    /// Decodes the first packet from a client.
    ///
    /// # Errors
    ///
    /// Returns a [`JuteError`] if the packet is malformed.
    pub fn decode(packet: &'a [u8]) -> Result<Self, JuteError> {
        Reader::new(packet).get()
    }

    /// Appends the packet to `out`, without a length prefix.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.write(out);
    }
}

/// Decodes the operations of a multi. Their number is capped at the most that any cluster allows,
/// because they take more memory decoded than encoded. `allowed` selects the operations that this
/// kind of multi may contain.
fn read_parts<'a>(
    from: &mut Reader<'a>,
    allowed: fn(OpCode) -> bool,
) -> Result<Vec<Request<'a>>, JuteError> {
    let mut parts = Vec::new();
    loop {
        let header: MultiHeader = from.get().map_err(|_| JuteError::Unended)?;
        if header.done {
            return Ok(parts);
        }
        if parts.len() >= PARTS_MAX {
            return Err(JuteError::Parts { max: PARTS_MAX });
        }
        let op = OpCode::from_number(header.op).filter(|op| allowed(*op));
        let op = op.ok_or(JuteError::Operation(header.op))?;
        parts.push(Request::read(op, from)?);
    }
}

fn is_allowed_in_multi(op: OpCode) -> bool {
    matches!(
        op,
        OpCode::Create
            | OpCode::Create2
            | OpCode::CreateContainer
            | OpCode::CreateTtl
            | OpCode::Delete
            | OpCode::SetData
            | OpCode::Check
    )
}

fn is_allowed_in_multi_read(op: OpCode) -> bool {
    matches!(op, OpCode::GetData | OpCode::GetChildren)
}

/// The maximum number of operations in a multi.
const PARTS_MAX: usize = TXN_OPS_MAX as usize;

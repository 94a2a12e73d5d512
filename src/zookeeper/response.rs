//! Encoding and decoding of responses.
//!
//! In the response to a multi, each part has a header, and a further header ends the list.

use crate::zookeeper::{
    code::{ErrorCode, OpCode},
    jute::{Jute, JuteError, Reader},
    record::{
        ConnectResponse, Create2Response, GetAclResponse, GetChildren2Response, GetDataResponse,
        MultiHeader, NamesResponse, NumberResponse, PathRecord, ReplyHeader, SaslRecord,
        StatRecord, WatcherEvent, WhoAmIResponse,
    },
};

/// The body of a response or watch event.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Response<'a> {
    /// No body. Used for `delete`, `ping`, `auth`, `closeSession`, setting or removing watches, and
    /// all errors.
    Empty,
    /// The response to `create` or `sync`.
    Path(PathRecord<'a>),
    /// The response to `create2`, `createContainer` or `createTTL`.
    Created(Create2Response<'a>),
    /// The response to `exists`, `setData` or `setACL`.
    Stat(StatRecord),
    /// The response to `getData`, `getConfig` or `reconfig`.
    Node(GetDataResponse<'a>),
    /// The response to `getACL`.
    Acl(GetAclResponse<'a>),
    /// The response to `getChildren` or `getEphemerals`.
    Names(NamesResponse<'a>),
    /// The response to `getChildren2`.
    Children(GetChildren2Response<'a>),
    /// The response to `getAllChildrenNumber`, or to `addWatch`, for which the number is 0.
    Number(NumberResponse),
    /// The response to `multi` or `multiRead`, in the order of the operations.
    Multi(Vec<PartResponse<'a>>),
    /// The response to `sasl`.
    Sasl(SaslRecord<'a>),
    /// The response to `whoAmI`.
    WhoAmI(WhoAmIResponse<'a>),
    /// A watch event, which belongs to no request.
    Event(WatcherEvent<'a>),
}

/// The result of one operation of a multi.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PartResponse<'a> {
    /// The operation succeeded.
    Done(OpCode, Response<'a>),
    /// The operation failed with this error code. 0 means that another operation caused the
    /// failure.
    Failed(i32),
}

impl<'a> Response<'a> {
    /// Decodes the response to a request of type `op`, or a watch event if `op` is `None`.
    ///
    /// # Errors
    ///
    /// Returns a [`JuteError`] if the packet is malformed.
    pub fn decode(op: Option<OpCode>, packet: &'a [u8]) -> Result<(ReplyHeader, Self), JuteError> {
        let mut from = Reader::new(packet);
        let header: ReplyHeader = from.get()?;
        let response = match op {
            None => Self::Event(from.get()?),
            // A response with an error has no body.
            Some(_) if header.err != ErrorCode::Ok.number() => Self::Empty,
            Some(op) => Self::read(op, &mut from)?,
        };
        from.end()?;
        Ok((header, response))
    }

    /// Appends the packet to `out`, without a length prefix.
    pub fn encode(&self, header: &ReplyHeader, out: &mut Vec<u8>) {
        header.write(out);
        self.write(out);
    }

    fn read(op: OpCode, from: &mut Reader<'a>) -> Result<Self, JuteError> {
        Ok(match op {
            OpCode::Create | OpCode::Sync => Self::Path(from.get()?),
            OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => {
                Self::Created(from.get()?)
            }
            OpCode::Exists | OpCode::SetData | OpCode::SetAcl => Self::Stat(from.get()?),
            OpCode::GetData | OpCode::Reconfig => Self::Node(from.get()?),
            OpCode::GetAcl => Self::Acl(from.get()?),
            OpCode::GetChildren | OpCode::GetEphemerals => Self::Names(from.get()?),
            OpCode::GetChildren2 => Self::Children(from.get()?),
            OpCode::GetAllChildrenNumber | OpCode::AddWatch => Self::Number(from.get()?),
            OpCode::Multi | OpCode::MultiRead => Self::Multi(read_parts(from)?),
            OpCode::Sasl => Self::Sasl(from.get()?),
            OpCode::WhoAmI => Self::WhoAmI(from.get()?),
            OpCode::Delete
            | OpCode::Ping
            | OpCode::Check
            | OpCode::CheckWatches
            | OpCode::RemoveWatches
            | OpCode::Auth
            | OpCode::SetWatches
            | OpCode::SetWatches2
            | OpCode::CloseSession => Self::Empty,
            // No client may send these, so they have no response.
            OpCode::DeleteContainer | OpCode::CreateSession | OpCode::Error => {
                return Err(JuteError::Operation(op.number()));
            }
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Empty => {}
            Self::Path(path) => path.write(out),
            Self::Created(created) => created.write(out),
            Self::Stat(stat) => stat.write(out),
            Self::Node(node) => node.write(out),
            Self::Acl(acl) => acl.write(out),
            Self::Names(names) => names.write(out),
            Self::Children(children) => children.write(out),
            Self::Number(number) => number.write(out),
            Self::Multi(parts) => {
                for part in parts {
                    part.write(out);
                }
                end_parts(out);
            }
            Self::Sasl(sasl) => sasl.write(out),
            Self::WhoAmI(identities) => identities.write(out),
            Self::Event(event) => event.write(out),
        }
    }
}

impl PartResponse<'_> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done(op, response) => {
                MultiHeader { op: op.number(), done: false, err: 0 }.write(out);
                response.write(out);
            }
            Self::Failed(err) => {
                let op = OpCode::Error.number();
                MultiHeader { op, done: false, err: *err }.write(out);
                // The protocol repeats the error code as the body of the part.
                NumberResponse { number: *err }.write(out);
            }
        }
    }
}

impl<'a> ConnectResponse<'a> {
    /// Decodes the first packet from a server.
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

/// Writes the terminating header of a multi. As in ZooKeeper, its operation and its error are both
/// -1.
pub(crate) fn end_parts(out: &mut Vec<u8>) {
    MultiHeader { op: OpCode::Error.number(), done: true, err: -1 }.write(out);
}

fn read_parts<'a>(from: &mut Reader<'a>) -> Result<Vec<PartResponse<'a>>, JuteError> {
    let mut parts = Vec::new();
    loop {
        let header: MultiHeader = from.get().map_err(|_| JuteError::Unended)?;
        if header.done {
            return Ok(parts);
        }
        parts.push(match OpCode::from_number(header.op) {
            Some(OpCode::Error) => PartResponse::Failed(from.get::<NumberResponse>()?.number),
            // Multis cannot be nested, which also bounds the recursion.
            Some(OpCode::Multi | OpCode::MultiRead) | None => {
                return Err(JuteError::Operation(header.op));
            }
            Some(op) => PartResponse::Done(op, Response::read(op, from)?),
        });
    }
}

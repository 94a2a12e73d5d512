//! The pending responses of the import's ZooKeeper client, and the errors of copying a znode from
//! the *source* to the *target*.

use std::{fmt, sync::mpsc::Receiver};

use quorate::internal::zookeeper::{ErrorCode, OpCode, Response};

/// The pending response to a request in flight.
pub(crate) struct PendingResponse {
    op: OpCode,
    packet: Receiver<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Error {
    /// The connection closed before the response arrived. The request may have been applied.
    Lost,
    /// The server rejected the request with this [`ErrorCode`] number.
    Refused(i32),
    /// The response cannot be decoded, or does not match the request.
    Malformed,
    /// The source has hidden the password hashes of an ACL, so a copy would lock their users out.
    MaskedAcl,
    /// The target has an ephemeral znode at the path of a persistent one.
    EphemeralTarget,
    /// A chroot would put an application's znode in the place of the target's `/zookeeper`.
    SystemTarget,
}

impl PendingResponse {
    /// Creates the pending response to an `op` request, which will arrive on `packet`.
    pub(crate) fn new(op: OpCode, packet: Receiver<Vec<u8>>) -> Self {
        Self { op, packet }
    }

    /// Waits for the response, and returns the value that `extract` finds in it. `extract` returns
    /// `None` for a response of the wrong type.
    pub(crate) fn take<T>(
        self,
        extract: impl FnOnce(Response<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        self.take_with_zxid(|_, response| extract(response))
    }

    /// Like [`take`](Self::take), but `extract` also gets the server's last zxid.
    pub(crate) fn take_with_zxid<T>(
        self,
        extract: impl FnOnce(i64, Response<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        let packet = self.packet.recv().map_err(|_| Error::Lost)?;
        match Response::decode(Some(self.op), &packet) {
            Ok((header, response)) if header.err == 0 => {
                extract(header.zxid, response).ok_or(Error::Malformed)
            }
            Ok((header, _)) => Err(Error::Refused(header.err)),
            Err(_) => Err(Error::Malformed),
        }
    }
}

impl Error {
    pub(crate) fn is(self, code: ErrorCode) -> bool {
        self == Self::Refused(code.number())
    }

    /// Returns `true` if the error says why this particular znode cannot be copied. The user may
    /// accept the loss of such a znode, but not a failure of the connection.
    pub(crate) fn is_about_znode(self) -> bool {
        matches!(self, Self::MaskedAcl | Self::EphemeralTarget | Self::SystemTarget)
            || self.is(ErrorCode::NoAuth)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost => f.write_str("the connection was lost"),
            Self::Refused(_) if self.is(ErrorCode::NoAuth) => f.write_str(
                "permission denied (NoAuth): authenticate as a superuser with --user and \
                 --password-file",
            ),
            Self::Refused(code) => match ErrorCode::from_number(*code) {
                Some(name) => write!(f, "the request failed with {name:?}"),
                None => write!(f, "the request failed with error {code}"),
            },
            Self::Malformed => f.write_str("malformed response"),
            Self::MaskedAcl => f.write_str(
                "the source hides the password hashes in its ACL: authenticate as its superuser \
                 with --from-user and the right password, or replace the entry with --map-acl",
            ),
            Self::EphemeralTarget => f.write_str(
                "it is an ephemeral znode in the target: stop the client that owns it there",
            ),
            Self::SystemTarget => f.write_str(
                "the target keeps /zookeeper for itself: import below a chroot with --to",
            ),
        }
    }
}

impl std::error::Error for Error {}

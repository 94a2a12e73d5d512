//! The result of a read, and the decoders that turn an endpoint's `Output` into a typed result.

pub(crate) use crate::core::session::written::written;
use crate::{
    base::id::Zxid,
    client::{Error, completion::Promise},
    core::request::{Output, ReadOutcome},
};

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Answer {
    /// The zxid at which the tree was read.
    pub zxid: Zxid,
    /// The value that was read.
    pub outcome: ReadOutcome,
}

/// The promise of a request that the host answers with the endpoint's raw output. One of the
/// functions below converts that output when the promise is filled.
pub(crate) type Reply = Promise<Output>;

/// Decodes the output of a read.
pub(crate) fn found(output: Result<Output, Error>) -> Result<Answer, Error> {
    match output? {
        Output::Read { zxid, result, .. } => Ok(Answer { zxid, outcome: result? }),
        _ => Err(Error::unexpected_read_response()),
    }
}

/// Decodes the output of a command that has no outcome.
pub(crate) fn done(output: Result<Output, Error>) -> Result<(), Error> {
    match output? {
        Output::Reply { result, .. } => result.map(drop).map_err(Error::from),
        _ => Err(Error::unexpected_write_response()),
    }
}

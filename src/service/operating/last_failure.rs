//! The znode with the last error of a leader's or a partition's job (docs/design/operating.md,
//! "The last failure").

use std::{str, time::Duration};

use bytes::Bytes;

use crate::{
    client::Client,
    op::{Check, CreateMode, Guard, Op, Txn},
    path::Path,
    service::{failure::RECOVERY, name},
};

/// The last failure of one job, on any instance. Its time is that of its znode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastFailure {
    /// The name of the instance.
    pub instance: String,
    /// The number of consecutive failures on that instance.
    pub count: u32,
    /// The start of the error message.
    pub message: String,
}

/// The job that a [`LastFailure`] is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FailedJob {
    /// The leader of an election.
    Leader,
    /// One partition of a group.
    Partition(u32),
}

impl LastFailure {
    /// The time for which the znode outlasts the restart. A job that runs this long has recovered.
    pub const RETENTION: Duration = RECOVERY;

    /// Describes a failure on the instance that `client` belongs to.
    pub fn new(client: &Client, count: u32, message: &str) -> Self {
        Self { instance: name::of(client), count, message: shortened(message) }
    }

    /// Reads the data of the znode.
    pub fn parse(data: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(data).ok()?.strip_prefix(MARKER)?.splitn(3, '\n');
        Some(Self {
            instance: shortened(lines.next()?),
            count: lines.next()?.parse().ok()?,
            message: shortened(lines.next()?),
        })
    }

    /// Stores this below `recipe`, for a job that may restart after `delay`.
    pub fn publish(&self, client: &Client, recipe: &Path, job: FailedJob, delay: Duration) {
        let Ok(path) = recipe.join(&job.znode_name()) else { return };
        let mode = CreateMode::Ttl(delay.min(DELAY_MAX) + Self::RETENTION);
        let create = Op::Create { path: path.clone().into(), data: self.encode(), mode, acl: None };
        // Setting the data would keep the old TTL, and needs a permission that a leader may lack.
        let replace = Txn::all([Op::Delete { path: path.clone(), version: None }, create.clone()]);
        let exists = Guard { path, check: Check::Exists(true) };
        // A retry could hold up the writes of jobs. The log has the error in any case.
        drop(client.txn(replace.guard(exists).or_else([create])));
    }

    fn encode(&self) -> Bytes {
        let Self { instance, count, message } = self;
        format!("{MARKER}{instance}\n{count}\n{message}").into()
    }
}

impl FailedJob {
    /// Returns the job whose last failure is in a znode with this name.
    pub fn parse(name: &str) -> Option<Self> {
        match name.strip_prefix(NAME)? {
            "" => Some(Self::Leader),
            suffix => suffix.strip_prefix('-')?.parse().ok().map(Self::Partition),
        }
    }

    /// Returns the partition, if the job is that of one.
    pub fn partition(self) -> Option<u32> {
        match self {
            Self::Leader => None,
            Self::Partition(partition) => Some(partition),
        }
    }

    fn znode_name(self) -> String {
        match self {
            Self::Leader => NAME.to_owned(),
            Self::Partition(partition) => format!("{NAME}-{partition}"),
        }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// It starts with a letter, so that Curator sorts it after all candidates.
const NAME: &str = "quorate-failure";
const MARKER: &str = "quorate:failure\n";
const TEXT_CHARS_MAX: usize = 200;
/// A policy may have any delay, but a TTL has a limit.
const DELAY_MAX: Duration = Duration::from_secs(86_400);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::operating::Contender;

    #[test]
    fn the_format_is_stable_and_the_znode_is_no_contender() {
        let text = "quorate:failure\nweb 1\n3\nno\ndisk";
        let failure = LastFailure::parse(text.as_bytes()).unwrap();
        assert_eq!(
            (&*failure.instance, failure.count, &*failure.message),
            ("web 1", 3, "no\ndisk")
        );
        assert_eq!(failure.encode(), text);
        for job in [FailedJob::Leader, FailedJob::Partition(u32::MAX)] {
            assert_eq!(FailedJob::parse(&job.znode_name()), Some(job));
            assert_eq!(Contender::parse(&job.znode_name()), None);
        }
    }
}

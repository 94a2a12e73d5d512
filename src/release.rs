//! Release numbers of this crate, as exchanged between members and recorded in the log
//! (docs/design/releases.md).

use std::fmt;

/// A release of this crate, identified by its major and minor version.
///
/// Releases that differ only in the patch version apply the log identically. A release that changes
/// nothing in the replicated state has no rules of its own, and uses those of its predecessor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Release {
    /// The major version.
    pub major: u16,
    /// The minor version.
    pub minor: u16,
}

impl Release {
    /// Release 0.1, which does not announce its version.
    pub(crate) const FIRST: Self = Self { major: 0, minor: 1 };

    /// Adds paths and transactions above the limits of 0.1 (see below), and changeable limits.
    pub(crate) const V0_2: Self = Self { major: 0, minor: 2 };

    /// Adds [`Op::Put`](crate::Op::Put), [`Op::DeleteIfPresent`](crate::Op::DeleteIfPresent) and
    /// the list of a restored cluster's predecessors.
    pub(crate) const V0_3: Self = Self { major: 0, minor: 3 };

    /// Adds lists and deletions of a range of children, reads and guards that accept a missing
    /// znode, puts under a lease, and more than 64 guards in a transaction.
    pub(crate) const V0_4: Self = Self { major: 0, minor: 4 };

    /// Adds `Op::PutWithTtl` and `Check::Unwritten`. A znode that a put moves to another lease
    /// keeps counting its versions.
    pub(crate) const V0_5: Self = Self { major: 0, minor: 5 };

    /// Deletes TTL znodes and containers one tick after they are due, which is the safety margin
    /// that sessions and leases have too. A lock creates its parents together with its znode.
    pub(crate) const V0_6: Self = Self { major: 0, minor: 6 };

    /// Adds the automatic recovery of a cluster with an anchor.
    pub(crate) const V0_7: Self = Self { major: 0, minor: 7 };

    /// Adds the entry that names the processes which may win a tie-break. The reply that a session
    /// retains, in case a write is repeated, has a hash of the transaction. That hash tells a retry
    /// from another use of its sequence number.
    pub(crate) const V0_8: Self = Self { major: 0, minor: 8 };

    /// Gives the containers of recipes a grace period again, which 0.8 had taken from them, and
    /// adds the command that ends it early when there are too many. The deletion of a schedule also
    /// deletes its inherited position.
    pub(crate) const V0_9: Self = Self { major: 0, minor: 9 };

    /// The oldest release that can be a peer or a client, and the oldest rules under which a member
    /// serves.
    pub(crate) const FLOOR: Self = Self::V0_9;

    /// The last release that changed the replicated state. Later ones have the same rules.
    pub(crate) const NEWEST_RULES: Self = Self::V0_9;

    /// The release of this build. Code that depends on a rule must name the release that introduced
    /// the rule, and never this constant, which changes with each release.
    pub(crate) const OWN: Self = Self {
        major: parse_decimal(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: parse_decimal(env!("CARGO_PKG_VERSION_MINOR")),
    };

    /// The maximum path length that release 0.1 accepts.
    pub(crate) const FIRST_PATH_BYTES_MAX: usize = 4096;

    /// The maximum number of operations per transaction that release 0.1 accepts.
    pub(crate) const FIRST_TXN_OPS_MAX: usize = 4096;

    /// The maximum number of guards per transaction that releases before 0.4 accept.
    pub(crate) const FIRST_GUARDS_MAX: usize = 64;

    /// Returns the newest rules that both this release and this build can apply.
    pub(crate) fn rules(self) -> Self {
        self.min(Self::NEWEST_RULES)
    }

    /// Encodes the release, with the major version in the upper half.
    pub(crate) fn to_u32(self) -> u32 {
        (u32::from(self.major) << 16) | u32::from(self.minor)
    }

    /// Encodes the release for a field that release 0.1 does not set, so that 0.1 is encoded as 0.
    pub(crate) fn to_field(self) -> u32 {
        match self {
            Self::FIRST => 0,
            later => later.to_u32(),
        }
    }

    /// Decodes a field that release 0.1 does not set, so that 0 stands for 0.1.
    pub(crate) fn from_field(number: u32) -> Self {
        Self::from_u32(number).unwrap_or(Self::FIRST)
    }

    /// Decodes a release. Returns `None` for 0.
    pub(crate) fn from_u32(number: u32) -> Option<Self> {
        let [a, b, c, d] = number.to_be_bytes();
        let major = u16::from_be_bytes([a, b]);
        let minor = u16::from_be_bytes([c, d]);
        (number > 0).then_some(Self { major, minor })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Parses a decimal number, which `str::parse` cannot do in a constant.
const fn parse_decimal(digits: &str) -> u16 {
    let digits = digits.as_bytes();
    let mut at = 0;
    let mut number = 0;
    while at < digits.len() {
        number = number * 10 + (digits[at] - b'0') as u16;
        at += 1;
    }
    number
}

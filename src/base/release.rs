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
    /// Release 0.1, whose rules the initial state of a new cluster has.
    pub(crate) const FIRST: Self = Self { major: 0, minor: 1 };

    /// The oldest release that can be a peer or a client, and the oldest rules under which a member
    /// serves. Earlier rules only replay what earlier releases have stored.
    pub(crate) const FLOOR: Self = Self { major: 0, minor: 10 };

    /// Release 0.11.
    pub(crate) const V0_11: Self = Self { major: 0, minor: 11 };

    /// The last release that changed the replicated state. Later ones have the same rules.
    pub(crate) const NEWEST_RULES: Self = Self::V0_11;

    /// The release of this build. Code that depends on a rule must name the release that introduced
    /// the rule, and never this constant, which changes with each release.
    pub(crate) const OWN: Self = Self {
        major: parse_decimal(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: parse_decimal(env!("CARGO_PKG_VERSION_MINOR")),
    };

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

//! The password of a user.

use std::fmt;

/// A password. It has no `Display`, and its `Debug` output hides it.
#[derive(Clone, PartialEq)]
pub(crate) struct Password(String);

impl Password {
    pub(crate) fn new(text: String) -> Self {
        Self(text)
    }

    /// Returns the text, which must only be hashed or sent to a member.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

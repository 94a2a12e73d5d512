//! The methods of [`Service`], on a member.

use std::ops::Deref;

use super::Member;
use crate::service::Service;

impl Deref for Member {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// # Coordination
///
/// Every method of [`Service`] works on a member.
impl Member {
    /// Returns the service that this member dereferences to. Clone it for other threads and tasks.
    pub fn service(&self) -> &Service {
        &self.service
    }
}

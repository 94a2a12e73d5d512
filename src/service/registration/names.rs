//! The paths that the named registrations of a service have reserved.
//!
//! After an unknown outcome, a registration recognizes its znode by the owner. All registrations of
//! a service have the same owner, so only one of them at a time may write to a path.

use std::sync::Arc;

use super::{Entry, EntryState};
use crate::{
    base::path::Path,
    client::Error,
    service::registry::{Registered, Registry},
};

/// The registration that has reserved each path.
#[derive(Clone, Default)]
pub(in crate::service) struct ReservedNames(Registry<Arc<Entry>>);

/// Dropping this frees the path.
pub(super) type Reservation = Registered<Arc<Entry>>;

impl ReservedNames {
    /// Reserves `path` for `entry`. Waits while another registration is creating or deleting its
    /// znode there. Must run on the host, where no other reconciler comes between its steps.
    pub(super) async fn reserve(
        &self,
        path: &Path,
        entry: &Arc<Entry>,
    ) -> Result<Reservation, Error> {
        loop {
            let reservation = self.0.get_or_create(path, || Arc::clone(entry));
            let holder = Arc::clone(&reservation);
            if Arc::ptr_eq(&holder, entry) {
                return Ok(reservation);
            }
            drop(reservation);
            // A holder whose deletion has succeeded has already freed the path.
            if is_settled(&holder.state.lock()) {
                return Err(Error::NameTaken { path: path.clone() });
            }
            holder.wait_until(is_settled).await;
        }
    }
}

/// Returns whether a registration is neither creating its first znode, nor deleting its last.
fn is_settled(state: &EntryState) -> bool {
    let is_ending = state.is_dropped || state.failure.is_some();
    state.deletion.is_some() || (state.written.is_some() && !is_ending)
}

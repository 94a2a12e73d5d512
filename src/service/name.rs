//! The name under which an operator knows an instance.
//!
//! It is stored with the client, so all services of one member or remote client share it.

use super::{Service, operating::drain_marker};
use crate::{
    client::{Client, Error},
    core::request::ClientLoad,
    sys::platform::system::host_name,
};

/// # The name of the instance
impl Service {
    /// Sets the name under which `quorate jobs` and `quorate clients` show this instance, and by
    /// which `quorate drain` selects it. The default is the machine's host name.
    ///
    /// The name applies to all services of the same member or remote client. Set it before the
    /// first job starts, so that a drained instance takes on no work.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::InvalidArgument`] unless `name` has up to 128 bytes and is a valid name
    /// for a znode.
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// service.set_name("orders-2")
    /// # }
    /// ```
    pub fn set_name(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        if !is_valid(&name) {
            // One character beyond the limit shows that the name is too long, and keeps the error
            // short.
            let quoted: String = name.chars().take(BYTES_MAX + 1).collect();
            let allowed = format!("1 to {BYTES_MAX} bytes, without `/` or control characters");
            return Err(Error::invalid("name", format!("{quoted:?}"), allowed));
        }
        let shared = self.client().shared();
        *shared.name.lock() = Some(name);
        shared.name_changed.notify_all();
        Ok(())
    }
}

/// Returns the name of the instance that `client` belongs to.
pub(super) fn of(client: &Client) -> String {
    client.shared().name.lock().get_or_insert_with(|| host(client)).clone()
}

/// Returns the name of this machine, or `unnamed` if that is not a valid name for an instance.
pub(super) fn host(client: &Client) -> String {
    // A simulation must not depend on the machine that runs it.
    if !client.signal().is_simulated() {
        let name = host_name();
        if is_valid(&name) {
            return name;
        }
    }
    "unnamed".to_owned()
}

/// Returns whether `name` can name an instance. It becomes the last component of a drain marker's
/// path, and a line in the znode in which a session describes itself to operators.
fn is_valid(name: &str) -> bool {
    name.len() <= BYTES_MAX
        && !name.contains(char::is_control)
        // This rejects an empty name, and one with a `/`, which would add a level to the path.
        && drain_marker(name).is_ok_and(|marker| marker.name() == name)
}

/// The longest name. A remote client also sends it to its member, which has this limit.
const BYTES_MAX: usize = ClientLoad::NAME_BYTES_MAX;

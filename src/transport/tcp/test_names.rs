//! Host names whose addresses a test chooses.

use std::{collections::BTreeMap, net::SocketAddr};

use parking_lot::Mutex;

/// The names that dials resolve here instead of through DNS. All tests of the process share them.
static NAMES: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

/// Returns a new `host:port` that resolves to `addresses`.
pub(crate) fn name_of(addresses: &[String]) -> String {
    // No socket uses the number from `port()`. It only makes the host name unique.
    let name = format!("name-{}.invalid:1", testkit::ports::port());
    point(&name, addresses);
    name
}

/// Replaces the addresses of a name.
pub(crate) fn point(name: &str, addresses: &[String]) {
    let sockets = addresses.iter().map(|address| address.parse().expect("a socket address"));
    NAMES.lock().insert(name.to_owned(), sockets.collect());
}

pub(super) fn resolve(name: &str) -> Option<Vec<SocketAddr>> {
    NAMES.lock().get(name).cloned()
}

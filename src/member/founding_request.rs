//! A request for a new cluster, from [`Member::found`](super::Member::found) or `quorate init`.

use std::time::Duration;

use parking_lot::Mutex;

use super::controller::Controller;
use crate::{client::Client, driver::probes::RESPONSE_TIMEOUT};

/// Passes a request that counts for `lifetime` to the controller, unless the node has data. Returns
/// whether it is taken.
pub(super) fn ask_to_found(
    client: &Client,
    controller: &Mutex<Controller>,
    lifetime: Duration,
    now: Duration,
) -> bool {
    // The controller learns of the end of a bootstrap only after the node has begun to serve.
    let status = client.status().wait_timeout(RESPONSE_TIMEOUT);
    let has_data = matches!(status, Some(Ok(status)) if status.belongs);
    !has_data && controller.lock().ask_to_found(lifetime, now)
}

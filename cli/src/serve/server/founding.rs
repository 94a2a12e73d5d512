//! The requests that let an empty ensemble start (docs/design/identity.md, "The request").

use std::{io, time::Duration};

use quorate::driver::Driver;

use super::{Options, numbered::take_founding_request};

/// Passes any request for a new cluster to the member of `driver`.
pub(super) fn pass_requests(options: &Options, driver: &Driver) -> io::Result<()> {
    let found = || driver.found().wait_timeout(RESPONSE_TIMEOUT) == Some(Ok(true));
    let Some(data) = &options.data else { return Ok(()) };
    // ZooKeeper's marker has the name of a request, but lies in `dataDir`.
    for dir in options.zoo_cfg.data_dir.iter().chain([data]) {
        take_founding_request(dir, found)?;
    }
    Ok(())
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

//! The requests that let an empty ensemble start (docs/design/identity.md, "The request").

use std::{fs, io, time::Duration};

use quorate::driver::Driver;

use super::{
    Options,
    numbered::{FOUNDING_REQUEST, take_founding_request},
};

/// Passes any request for a new cluster to the member of `driver`.
pub(super) fn pass_requests(options: &Options, driver: &Driver) -> io::Result<()> {
    let found = || driver.found().wait_timeout(RESPONSE_TIMEOUT) == Some(Ok(true));
    let Some(data) = &options.data else { return Ok(()) };
    // ZooKeeper's marker, which is empty, is made when a machine is set up, and counts at any age.
    let marker = options.zoo_cfg.data_dir.as_ref().map(|dir| dir.join(FOUNDING_REQUEST));
    if let Some(marker) = marker.filter(|file| file.metadata().is_ok_and(|it| it.len() == 0)) {
        fs::remove_file(marker)?;
        found();
    }
    options
        .zoo_cfg
        .data_dir
        .iter()
        .chain([data])
        .try_for_each(|dir| take_founding_request(dir, found))
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

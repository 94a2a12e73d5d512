//! The requests that let an empty ensemble start (docs/design/identity.md, "The request").

use super::{Options, numbered::FoundingRequests};

/// Returns the requests for a new cluster in each directory in which one can be made.
pub(super) fn requests(options: &Options) -> Vec<FoundingRequests> {
    let Some(data) = &options.data else { return Vec::new() };
    // ZooKeeper's marker has the name of a request, but lies in `dataDir`.
    let dirs = options.zoo_cfg.data_dir.iter().chain([data]);
    dirs.cloned().map(FoundingRequests::new).collect()
}

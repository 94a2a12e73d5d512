//! Tells a cluster that is down from one that is slow to respond, so that `quorate lock --wait` can
//! give up on time in the first case.

use std::time::Duration;

use quorate::{
    Error,
    client::{Client, Completion},
    error::SubmitError,
    status::Status,
};

use crate::cluster::Cluster;

/// A client of its own that asks for the status, which needs no leader. It connects on first use.
pub(super) struct OutageProbe<'a> {
    /// Taken by the first use.
    cluster: Option<&'a Cluster>,
    request: Option<(Client, Completion<Status>)>,
}

impl<'a> OutageProbe<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self { cluster: Some(cluster), request: None }
    }

    /// Returns whether an outage is certain: every address has refused the client, or a member has
    /// no leader. It never blocks, so call it repeatedly.
    pub(super) fn is_certain(&mut self) -> bool {
        if let Some(cluster) = self.cluster.take() {
            let connect = cluster.connector(&cluster.addresses()).ok();
            let client = connect.and_then(|connect| connect.request_timeout(TIMEOUT).start().ok());
            self.request = client.map(|client| (client.clone(), client.status()));
        }
        let Some((client, request)) = &mut self.request else { return false };
        let Some(response) = request.try_take() else { return false };
        // The state may change, so the next call needs a new answer.
        *request = client.status();
        match response {
            Ok(status) => status.leader.is_none(),
            Err(error) => matches!(error, Error::Submit(SubmitError::Unreachable { .. })),
        }
    }
}

/// The timeout of the probe's requests. It is short, because a client reports refused connections
/// only when a request times out.
const TIMEOUT: Duration = Duration::from_millis(200);

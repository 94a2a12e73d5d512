//! The services of a host, which are closed before it stops.

use std::{collections::BTreeMap, sync::Arc, sync::Weak, time::Duration};

use parking_lot::Mutex;

use crate::client::{Client, Completion, Error};

/// A service, as the layers below it see it.
pub(crate) trait Shutdown: Send + Sync {
    /// Starts to close the service. Later calls to it fail with `reason`.
    fn shut_down(self: Arc<Self>, reason: Error) -> Closing;
}

/// The two stages of closing a service.
#[derive(Debug)]
pub(crate) struct Closing {
    /// Completes when all jobs have ended, or after [`JOB_GRACE`].
    pub(crate) jobs: Completion<()>,
    /// Completes when the session has been closed, or left to expire.
    pub(crate) session: Completion<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Services(Mutex<BTreeMap<u64, Weak<dyn Shutdown>>>);

impl Services {
    pub(crate) fn insert(&self, id: u64, service: Weak<dyn Shutdown>) {
        self.0.lock().insert(id, service);
    }

    pub(crate) fn remove(&self, id: u64) {
        self.0.lock().remove(&id);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Client {
    /// Closes every service of this host. Blocks for at most [`JOB_GRACE`] plus [`CLOSE_WAIT`], and
    /// must not be called on the host's thread.
    pub(crate) fn close_services(&self) {
        let services = std::mem::take(&mut *self.shared.services.0.lock());
        let services = services.values().filter_map(Weak::upgrade);
        let mut closing: Vec<_> = services.map(|it| it.shut_down(Error::stopped(false))).collect();
        // The results do not matter: a session that could not be closed expires.
        self.block_on(Some(JOB_GRACE), async {
            for service in &mut closing {
                let _ = (&mut service.jobs).await;
            }
        });
        self.block_on(Some(CLOSE_WAIT), async {
            for service in closing {
                let _ = service.session.await;
            }
        });
    }
}

/// How long a closing service waits for its jobs to end.
pub(crate) const JOB_GRACE: Duration = Duration::from_secs(5);
/// How long a stopping host waits for the cluster to commit the closing of its sessions.
pub(crate) const CLOSE_WAIT: Duration = Duration::from_secs(1);

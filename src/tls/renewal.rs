//! Reloading certificates at run time, and warning before they expire.

use std::time::{Duration, SystemTime};

use slog::{Logger, info, warn};

use super::{Certificates, TlsError};
use crate::{
    net::{BlockingTask, ServiceWaker},
    time::Now,
};

/// A periodic task that reloads changed certificate files on a background thread.
#[derive(Debug)]
pub(crate) struct Renewal {
    certificates: Certificates,
    logger: Logger,
    looks_at: Duration,
    look: Option<BlockingTask<Result<bool, TlsError>>>,
    warns_at: Duration,
}

impl Renewal {
    pub(crate) fn new(certificates: Certificates, logger: Logger) -> Self {
        let (looks_at, warns_at) = (Duration::ZERO, Duration::ZERO);
        Self { certificates, logger, looks_at, look: None, warns_at }
    }

    /// Runs any reload or expiry check that is due, and returns the time of the next reload check.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        wall: Now,
        service_waker: &ServiceWaker,
    ) -> Duration {
        let logger = &self.logger;
        match self.look.as_mut().and_then(|look| look.poll(service_waker)) {
            Some(Ok(true)) => info!(logger, "reloaded the certificates"),
            Some(Err(error)) => {
                warn!(logger, "failed to reload the certificates, keeping the old ones: fix the \
                    files";
                    "why" => %error);
            }
            Some(Ok(false)) | None => {}
        }
        if now >= self.looks_at {
            self.looks_at = now.saturating_add(LOOK_INTERVAL);
            let certificates = self.certificates.clone();
            self.look = BlockingTask::start(service_waker, move || certificates.reload()).ok();
        }
        let wall = SystemTime::UNIX_EPOCH + Duration::from_millis(wall.wall_ms);
        let left = self.certificates.ends_at().map(|end| end.duration_since(wall));
        if let (Some(left), true) = (left, now >= self.warns_at) {
            let left = left.unwrap_or_default();
            if left < SOON {
                self.warns_at = now.saturating_add(DAY);
                warn!(logger, "the certificate ends soon: replace its file with a renewed one";
                    "days" => left.as_secs() / DAY.as_secs());
            }
        }
        self.looks_at
    }
}

const LOOK_INTERVAL: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(24 * 3600);
const SOON: Duration = Duration::from_secs(30 * 24 * 3600);

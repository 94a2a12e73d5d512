//! Reloading certificates at run time, and warning before they expire.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use slog::{Logger, info, warn};

use super::{Certificates, TlsError};
use crate::{
    client::mailbox::Mailbox,
    net::{BlockingTask, ServiceWaker},
    node::CertificateExpiry,
    time::Now,
};

/// A periodic task that reloads changed certificate files on a background thread.
#[derive(Debug)]
pub(crate) struct Renewal {
    certificates: Certificates,
    logger: Logger,
    looks_at: Duration,
    look: Option<BlockingTask<Result<bool, TlsError>>>,
    /// The name of the port, and the mailbox of its member.
    port: Option<(&'static str, Arc<Mailbox>)>,
    /// The warning that was last logged.
    warning: Option<String>,
}

impl Renewal {
    pub(crate) fn new(certificates: Certificates, logger: Logger) -> Self {
        Self {
            certificates,
            logger,
            looks_at: Duration::ZERO,
            look: None,
            port: None,
            warning: None,
        }
    }

    /// Reports the expiry to the member that has this `mailbox`, as that of its `port`.
    pub(crate) fn of_port(self, port: &'static str, mailbox: &Arc<Mailbox>) -> Self {
        Self { port: Some((port, Arc::clone(mailbox))), ..self }
    }

    fn check_expiry(&mut self, now: Duration) {
        let Some(period) = self.certificates.validity() else { return };
        let since_epoch = |time: &SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let ends_at = since_epoch(period.end());
        // Short-lived certificates are usually renewed with a third of their life left.
        let notice = SOON.min(ends_at.saturating_sub(since_epoch(period.start())) / 4);
        let port = self.port.as_ref().map_or("client", |(port, _)| port);
        let expiry = CertificateExpiry { port, ends_at, renew_by: ends_at.saturating_sub(notice) };
        if let Some((_, mailbox)) = &self.port {
            mailbox.set_certificate(expiry);
        }
        let warning = expiry.warning(now);
        if warning != self.warning {
            if let Some(warning) = &warning {
                warn!(self.logger, "{}", warning);
            }
        }
        self.warning = warning;
    }

    /// Runs any reload or expiry check that is due, and returns the time of the next reload check.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        wall: Now,
        service_waker: &ServiceWaker,
    ) -> Duration {
        let logger = &self.logger;
        let reloaded = self.look.as_mut().and_then(|look| look.poll(service_waker));
        let has_looked = reloaded.is_some() || now >= self.looks_at;
        match reloaded {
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
        if has_looked {
            self.check_expiry(Duration::from_millis(wall.wall_ms));
        }
        self.looks_at
    }
}

const LOOK_INTERVAL: Duration = Duration::from_secs(30);
const SOON: Duration = Duration::from_secs(30 * 24 * 3600);

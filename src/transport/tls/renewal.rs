//! Reloading certificates at run time, and warning before they expire.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use slog::{Logger, info, warn};

use super::{Certificates, TlsError};
use crate::{
    base::time::Now,
    client::mailbox::Mailbox,
    core::node::CertificateExpiry,
    sys::{
        net::{BlockingTask, ServiceWaker},
        task::guarded_logger,
    },
};

/// A periodic task that reloads changed certificate files on a background thread.
#[derive(Debug)]
pub(crate) struct CertificateReloader {
    certificates: Certificates,
    logger: Logger,
    /// The monotonic time at which the files are next checked for changes.
    next_reload_at: Duration,
    /// The latest check. Its result is whether the files have changed and were reloaded.
    reload: Option<BlockingTask<Result<bool, TlsError>>>,
    /// The name of the port, and the mailbox through which its member learns of the expiry. `None`
    /// on a remote client.
    port: Option<(&'static str, Arc<Mailbox>)>,
    /// The warning that was last logged.
    warning: Option<String>,
}

impl CertificateReloader {
    pub(crate) fn new(certificates: Certificates, logger: Logger) -> Self {
        Self {
            certificates,
            logger: guarded_logger(logger),
            next_reload_at: Duration::ZERO,
            reload: None,
            port: None,
            warning: None,
        }
    }

    /// Makes each check report the expiry to a member's `mailbox`, for its status. `port` names the
    /// port that presents the certificate.
    pub(crate) fn of_port(self, port: &'static str, mailbox: &Arc<Mailbox>) -> Self {
        Self { port: Some((port, Arc::clone(mailbox))), ..self }
    }

    /// Reports the expiry to the member, and logs each new warning once. `now` is the time since
    /// the Unix epoch.
    fn check_expiry(&mut self, now: Duration) {
        let Some(period) = self.certificates.validity() else { return };
        let since_epoch = |time: &SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let ends_at = since_epoch(period.end());
        // `notice` is the time from the first warning to the expiry. Short-lived certificates are
        // usually renewed with a third of their life left, so a warning at a quarter means that the
        // renewal is overdue.
        let notice = NOTICE_MAX.min(ends_at.saturating_sub(since_epoch(period.start())) / 4);
        let port = self.port.as_ref().map_or("client", |(port, _)| port);
        let expiry = CertificateExpiry { port, ends_at, renew_by: ends_at.saturating_sub(notice) };
        if let Some((_, mailbox)) = &self.port {
            mailbox.set_certificate(expiry);
        }
        // This is `None` before `renew_by`.
        let warning = expiry.warning(now);
        if warning != self.warning {
            if let Some(warning) = &warning {
                warn!(self.logger, "{}", warning);
            }
        }
        self.warning = warning;
    }

    /// Runs any reload or expiry check that is due, and returns the time of the next reload check.
    /// `now` and the result are on the caller's monotonic clock. `wall` only supplies the date for
    /// the expiry check. `service_waker` wakes the caller when a reload has finished.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        wall: Now,
        service_waker: &ServiceWaker,
    ) -> Duration {
        let logger = &self.logger;
        let reloaded = self.reload.as_mut().and_then(|reload| reload.poll(service_waker));
        // Check the expiry at each interval, and again after a reload, which may have replaced the
        // certificate.
        let checks_expiry = reloaded.is_some() || now >= self.next_reload_at;
        match reloaded {
            Some(Ok(true)) => info!(logger, "reloaded the certificates"),
            Some(Err(error)) => {
                warn!(logger, "failed to reload the certificates, keeping the old ones: fix the \
                    files";
                    "why" => %error);
            }
            Some(Ok(false)) | None => {}
        }
        if now >= self.next_reload_at {
            self.next_reload_at = now.saturating_add(RELOAD_INTERVAL);
            let certificates = self.certificates.clone();
            // If no thread can be started, the next interval tries again.
            self.reload = BlockingTask::start(service_waker, move || certificates.reload()).ok();
        }
        if checks_expiry {
            self.check_expiry(Duration::from_millis(wall.wall_ms));
        }
        self.next_reload_at
    }
}

/// The interval between checks of the files. The documentation promises a reload within a minute.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// The longest time before its expiry at which a certificate causes a warning.
const NOTICE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

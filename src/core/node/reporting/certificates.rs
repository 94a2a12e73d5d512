//! The expiry of a member's certificates, for its status, its probes and its metrics.

use std::time::Duration;

/// The certificate that one port presents. Times are since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CertificateExpiry {
    /// `member` or `zookeeper`.
    pub(crate) port: &'static str,
    /// The time at which the certificate expires.
    pub(crate) ends_at: Duration,
    /// The time by which the certificate should have been renewed, and from which there is a
    /// warning.
    pub(crate) renew_by: Duration,
}

impl CertificateExpiry {
    /// Returns the warning that applies at `now`. Its text changes at most once a day.
    pub(crate) fn warning(&self, now: Duration) -> Option<String> {
        if now < self.renew_by {
            return None;
        }
        let days_left = self.ends_at.checked_sub(now).map(|left| left.as_secs() / DAY_SECONDS);
        let state = match days_left {
            None => "has expired, so a connection that breaks cannot be made again".to_owned(),
            Some(0) => "expires within a day".to_owned(),
            // `days` is rounded down, so the upper bound is one more.
            Some(days) => format!("expires within {} days", days + 1),
        };
        let port = self.port;
        Some(format!(
            "the certificate of the {port} port {state}: replace its file with a renewed one"
        ))
    }
}

const DAY_SECONDS: u64 = 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_when_the_renewal_is_due_and_changes_at_the_expiry() {
        let day = Duration::from_secs(DAY_SECONDS);
        let second = Duration::from_secs(1);
        let expiry = CertificateExpiry { port: "member", ends_at: 90 * day, renew_by: 70 * day };
        assert_eq!(expiry.warning(70 * day - second), None);
        assert!(expiry.warning(70 * day + second).unwrap().contains("within 20 days"));
        assert!(expiry.warning(90 * day).unwrap().contains("within a day"));
        assert!(expiry.warning(90 * day + second).unwrap().contains("has expired"));
    }
}

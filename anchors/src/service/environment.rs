//! Reads environment variables, with errors that name them.

use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use super::error::SetupError;

/// A copy of the environment. Tests supply their own, because they cannot safely change that of
/// their process.
pub(super) struct Environment(BTreeMap<OsString, OsString>);

impl Environment {
    pub(super) fn of_process() -> Self {
        Self(env::vars_os().collect())
    }

    #[cfg(test)]
    pub(super) fn of(pairs: &[(&str, &str)]) -> Self {
        Self(pairs.iter().map(|(name, value)| (name.into(), value.into())).collect())
    }

    /// Returns whether a variable that other software reads has a value.
    #[cfg(feature = "kubernetes")]
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.get(OsStr::new(name)).is_some_and(|value| !value.is_empty())
    }

    pub(super) fn optional(&self, name: &str) -> Result<Option<&str>, SetupError> {
        let Some(value) = self.0.get(OsStr::new(name)) else { return Ok(None) };
        // An empty value usually comes from a template whose input is missing. If it counted as
        // unset, that mistake would select a default, or leave out a secret.
        if value.is_empty() {
            return Err(self.invalid(name, "must not be empty"));
        }
        value.to_str().map(Some).ok_or_else(|| self.invalid(name, "must be UTF-8"))
    }

    pub(super) fn required(&self, name: &str, remedy: &'static str) -> Result<&str, SetupError> {
        let missing = || SetupError::Missing { variable: name.to_owned(), remedy };
        self.optional(name)?.ok_or_else(missing)
    }

    /// Returns the address of the pod, if this process runs in one.
    pub(super) fn pod_ip(&self) -> Result<Option<IpAddr>, SetupError> {
        let Some(text) = self.optional(POD_IP)? else { return Ok(None) };
        match text.parse::<IpAddr>() {
            // With the address of all interfaces, each peer would dial itself.
            Ok(ip) if !ip.is_unspecified() => Ok(Some(ip)),
            Ok(_) | Err(_) => {
                Err(self.invalid(POD_IP, "must be the pod's one IPv4 or IPv6 address"))
            }
        }
    }

    /// Returns the port in the variable `PORT_{name}`, or else `default`.
    ///
    /// It is not `{name}_PORT`, because Kubernetes sets that to a URL if a Service has that name.
    pub(super) fn port(&self, name: &str, default: u16) -> Result<u16, SetupError> {
        let variable = format!("PORT_{name}");
        let Some(text) = self.optional(&variable)? else { return Ok(default) };
        match text.parse() {
            // With 0, the system would choose a port that no peer or probe knows.
            Ok(0) | Err(_) => Err(self.invalid(&variable, "must be a port from 1 to 65535")),
            Ok(port) => Ok(port),
        }
    }

    /// Returns the error for the variable `name`, which quotes its value.
    pub(super) fn invalid(&self, name: &str, why: impl ToString) -> SetupError {
        let value = self.0.get(OsStr::new(name)).map(|value| value.to_string_lossy());
        SetupError::Invalid {
            variable: name.to_owned(),
            value: value.unwrap_or_default().into_owned(),
            why: why.to_string(),
        }
    }
}

/// Returns the address that stands for all interfaces in the family of `ip`.
pub(super) fn all_interfaces(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

pub(super) const POD_IP: &str = "POD_IP";

/// The value that turns off an option which is otherwise on.
pub(super) const OFF: &str = "off";

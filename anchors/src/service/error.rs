//! The error of the functions that set up a service.

use std::io;

/// The reason why a service cannot be set up. Each message includes its cause.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// A required environment variable is not set. Set it as the message says.
    #[error("the environment variable {variable} is not set: {remedy}")]
    #[non_exhaustive]
    Missing {
        /// The name of the variable.
        variable: String,
        /// The value that it needs.
        remedy: &'static str,
    },
    /// An environment variable, or the file that it names, cannot be used. Correct it as the
    /// message says.
    #[error("invalid environment variable {variable}={value:?}: {why}")]
    #[non_exhaustive]
    Invalid {
        /// The name of the variable.
        variable: String,
        /// Its value, which is never a secret.
        value: String,
        /// The requirement that the value does not meet.
        why: String,
    },
    /// A port cannot be opened. Stop the process that uses it, or choose another address.
    #[error("cannot listen on {address}: {cause}; set {variable} to another host:port")]
    #[non_exhaustive]
    Listen {
        /// The variable that selects another address.
        variable: String,
        /// The address that could not be bound.
        address: String,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// There is no usable configuration for the Kubernetes API. Mount the token of the pod's
    /// service account, or set `KUBECONFIG`.
    #[error(
        "cannot create a client of the Kubernetes API: {why}; a pod needs the token of its \
         service account, and any other process needs KUBECONFIG"
    )]
    #[non_exhaustive]
    Kubernetes {
        /// The error of the client.
        why: String,
    },
    /// The exporter of the metrics cannot be installed. A process can have only one, so remove
    /// either this one or the other.
    #[error("cannot install the Prometheus exporter: {why}; a process can have only one recorder")]
    #[non_exhaustive]
    Metrics {
        /// The error of the exporter.
        why: String,
    },
}

#[cfg(feature = "kubernetes")]
impl SetupError {
    pub(super) fn kubernetes(error: &dyn std::error::Error) -> Self {
        Self::Kubernetes { why: crate::report::with_causes(error) }
    }
}

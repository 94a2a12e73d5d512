//! The parts of a deployed service around its jobs and HTTP routes: its configuration, its health
//! probes and its stop.

#[cfg(feature = "kubernetes")]
mod api_server;
mod environment;
pub(crate) mod error;
pub(crate) mod lifecycle;
pub(crate) mod listener;
#[cfg(feature = "prometheus")]
pub(crate) mod metrics;
#[cfg(feature = "kubernetes")]
pub(crate) mod pod;
#[cfg(feature = "axum")]
pub(crate) mod probes;
pub(crate) mod secrets;

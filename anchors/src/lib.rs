//! Anchors for [`quorate`], with which a cluster needs no volumes and no stable names.
//!
//! An [`Anchor`](quorate::member::Anchor) is one small record with compare-and-set. It tells new
//! instances where their cluster is, and lets exactly one of them found it.
//!
//! | feature | anchor | keeps the record in |
//! |---|---|---|
//! | `kubernetes` | `KubernetesLease` | an annotation of a Lease |
//! | `object-store` | `BucketObject` | an object in S3, Google Cloud Storage or Azure |
//! | `postgres` | `PostgresRow` | a row of a PostgreSQL table |
//!
//! [`check`] tests an anchor of your own, and needs no feature. It needs a tokio runtime, as do all
//! three anchors.
//!
//! # The parts of a service
//!
//! Each of these works without the others. All except `pod_builder` work with any anchor, and also
//! with a cluster that has a list of founders instead.
//!
//! | item | feature | purpose |
//! |---|---|---|
//! | `pod_builder` | `kubernetes` | configures the member of a pod from its environment |
//! | [`secrets_from_env`] | | gives any other builder its secrets |
//! | [`listen`] | | opens a port on the interfaces of a pod, or on loopback |
//! | `probes` | `axum` | answers the liveness and readiness probes |
//! | `prometheus` | `prometheus` | exports the metrics |
//! | [`Lifecycle`] | | runs jobs and servers until SIGTERM, and stops them in order |

#[cfg(feature = "object-store")]
mod bucket;
mod conformance;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(any(feature = "kubernetes", feature = "object-store", feature = "postgres"))]
mod link;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(any(feature = "kubernetes", feature = "object-store", feature = "postgres"))]
mod refusals;
mod report;
mod service;

#[cfg(feature = "object-store")]
pub use bucket::BucketObject;
pub use conformance::{CheckError, check};
#[cfg(feature = "kubernetes")]
pub use kubernetes::KubernetesLease;
#[cfg(feature = "postgres")]
pub use postgres::PostgresRow;
#[cfg(feature = "prometheus")]
pub use service::metrics::prometheus;
#[cfg(feature = "kubernetes")]
pub use service::pod::pod_builder;
#[cfg(feature = "axum")]
pub use service::probes::probes;
pub use service::{
    error::SetupError,
    lifecycle::{Lifecycle, RunError},
    listener::listen,
    secrets::secrets_from_env,
};

/// The README, so that its examples are tested.
#[cfg(all(doctest, feature = "kubernetes", feature = "postgres"))]
#[doc = include_str!("../README.md")]
mod readme {}

/// The page of quorate's manual whose examples need this crate.
#[cfg(all(doctest, unix, feature = "kubernetes", feature = "object-store", feature = "postgres"))]
#[doc = include_str!("../../docs/anchors.md")]
mod manual {}

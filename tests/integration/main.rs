//! Tests of the public API and of the examples.
//!
//! They share one binary, so that they are linked once and wait for their timeouts in parallel. A
//! test that changes process-wide state needs a binary of its own.

// It needs a shell.
#[cfg(unix)]
mod benchmarks;
mod cost;
mod embedding;
mod executor;
mod hidden_paths;
mod known_bugs;
// Its cases have Unix paths.
#[cfg(all(unix, feature = "zookeeper"))]
mod options;
mod ports;
mod power_cut;
mod remote;
mod remote_relay;
#[cfg(feature = "sim")]
mod service;
mod storage;
#[cfg(feature = "zookeeper")]
mod zookeeper_listener;
// It stops servers with signals.
#[cfg(all(unix, feature = "zookeeper"))]
mod zookeeper_server;

//! Tests of the public API and of the examples.
//!
//! They share one binary, so that they are linked once and wait for their timeouts in parallel. A
//! test that changes process-wide state needs a binary of its own.

// These tests need a Unix shell.
#[cfg(unix)]
mod benchmarks;
mod cost;
mod embedding;
mod executor;
mod known_bugs;
mod ports;
mod power_cut;
mod remote;
mod remote_relay;
#[cfg(feature = "sim")]
mod service;
mod storage;
#[cfg(feature = "zookeeper")]
mod zookeeper_listener;

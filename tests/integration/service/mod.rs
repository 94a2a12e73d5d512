//! Tests of `Service` through the public API, on members and on remote clients.
//!
//! Most run in the simulator. Those that need threads, sockets or processes use real members on
//! loopback, and wait for conditions rather than for fixed times.
//!
//! A simulated test uses `Sim`, three voters on virtual time. It usually runs its service on
//! `sim.local`, and a rival or an observer on `sim.peer`, the first Raft leader.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "some of these tests use real time, threads and sockets"
)]

mod broker;
mod client;
mod directories;
mod distance;
mod embedding;
mod fenced;
mod fixture;
mod followers;
mod in_process;
mod invoices;
mod jobs;
mod lifetimes;
mod locks;
mod log_escaping;
mod members;
mod memory;
mod names;
mod panics;
mod rebuildable;
mod recipes;
mod remote;
mod scans;
mod shutdown;
mod transactions;
mod views;
mod voters;
mod watches;
mod writes;

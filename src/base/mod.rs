//! The types and helpers that all other folders share. Like `core`, this folder does no I/O.

pub(crate) mod collections;
pub(crate) mod config;
pub(crate) mod cost;
pub(crate) mod flow;
pub(crate) mod id;
pub(crate) mod invariant;
pub(crate) mod item;
pub(crate) mod mutant;
pub(crate) mod op;
pub(crate) mod path;
#[allow(missing_docs, unreachable_pub, clippy::all, rustdoc::all)] // generated code
#[cfg_attr(not(feature = "tcp"), allow(dead_code))] // only `tcp` uses some messages
pub(crate) mod proto;
pub(crate) mod release;
pub(crate) mod time;

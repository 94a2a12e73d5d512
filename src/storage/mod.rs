//! The durable state of a node, in files or in a store of the application.

pub mod disk;
pub mod store;
pub mod wal;

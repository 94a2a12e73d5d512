mod backlog;
mod codec;
mod connection;
mod listener;
mod listings;
mod nodes;
mod reconfig;
mod rights;
#[cfg(feature = "tls")]
mod secure;
mod skipped_acls;
mod trouble;
mod watches;
mod words;
mod world;

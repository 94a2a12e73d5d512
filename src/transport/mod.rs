//! The ready-made connections between members, and those of remote clients.

pub mod tcp;
#[cfg(feature = "tls-no-provider")]
pub mod tls;

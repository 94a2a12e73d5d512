//! The users to whom the TCP sockets of this machine belong. Only Linux names them.

#[cfg(any(target_os = "linux", target_os = "android"))]
mod linux;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
mod unnamed;

#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) use self::linux::SocketOwners;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) use self::unnamed::SocketOwners;

/// The owner of a socket, as this process sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(
    not(any(target_os = "linux", target_os = "android")),
    expect(dead_code, reason = "the system names no owner")
)]
pub(crate) enum SocketOwner {
    /// The user of this process, or root.
    Trusted,
    /// Another user, with this id.
    Other(u32),
    /// No process has the socket open any longer.
    Closed,
    /// The user has no id in this process's namespace, or there is no such socket, as when a
    /// firewall has translated the address.
    Unknown,
}

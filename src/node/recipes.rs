//! Leader election and a fair lock, as state machines for an application that runs a
//! [`Node`](super::Node) on its own loop.
//!
//! Other applications use the locks and elections of a `Service` or a `Session`, which run these
//! state machines for them.
//!
//! The recipes are sans-IO: they consume the node's responses and produce the next [`Action`], and
//! have no access to a handle, a clock or a node. `examples/embed.rs` runs an [`Election`].
//!
//! **After each [`Input`], take actions until there are none left.** At most one action that
//! expects a response is in flight at a time.
//!
//! A contender watches only its predecessor, which avoids the herd effect. Its fencing token is the
//! czxid of its znode, and increases with each holder. A lost token is never held again. The names
//! and the order of the znodes follow the ZooKeeper recipes; see [`Layout`].

#[doc(inline)]
pub use crate::recipes::{
    Action, Election, Failure, Input, Layout, Leadership, Lock, Observer, State,
};

//! No-op meters for builds without the `metrics` feature.
//!
//! Each type has the methods of its counterpart in `meter`, which documents them. `Meter::drain`
//! and `DiskTimer::time` would measure their closure, and here only call it.

use std::time::Duration;

use crate::{
    base::id::NodeId,
    client::mailbox::Mailbox,
    core::{
        node::{Node, Ready, Write},
        request::SubmitError,
    },
    driver::Transport,
    sys::task::Clock,
};

#[derive(Debug)]
pub(super) struct Meter;

impl Meter {
    pub(super) fn new(_: NodeId, _: &dyn Transport) -> Self {
        Self
    }

    pub(super) fn drain(
        &self,
        node: &mut Node,
        _: &Clock,
        drain: impl FnOnce(&mut Node) -> Option<Ready>,
    ) -> Option<Ready> {
        drain(node)
    }

    pub(super) fn count_blocked_refusals(&self, _: &SubmitError, _: usize) {}

    pub(super) fn publish(&self, _: Duration, _: &Node, _: &dyn Transport, _: &Mailbox) {}

    pub(super) fn end(&self, _: &Node, _: &dyn Transport, _: &Mailbox) {}

    #[cfg(feature = "tcp")]
    pub(super) fn take_gauges(&self) -> Gauges {
        Gauges
    }
}

#[cfg(feature = "tcp")]
#[derive(Debug)]
pub(super) struct Gauges;

#[cfg(feature = "tcp")]
#[derive(Debug)]
pub(super) struct PlaceholderMeter;

#[cfg(feature = "tcp")]
impl PlaceholderMeter {
    pub(super) fn new(_: Duration, _: Option<Gauges>) -> Self {
        Self
    }

    pub(super) fn publish(&mut self, _: Duration) {}

    pub(super) fn retire_previous(&mut self) {}
}

#[derive(Debug)]
pub(super) struct DiskTimer;

impl DiskTimer {
    pub(super) fn new(_: NodeId) -> Self {
        Self
    }

    pub(super) fn time<E>(
        &mut self,
        _: &Write,
        persist: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        persist()
    }
}

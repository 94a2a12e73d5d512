//! The waker of an application's loop that sleeps on something other than its host.

use std::{task::Waker, time::Duration};

use super::Turn;
use crate::sys::task::HostSignal;

/// The waker that is armed between two turns, if the application has set one.
#[derive(Debug, Default)]
pub(super) struct LoopWaker(Option<Waker>);

impl LoopWaker {
    /// Sets the waker, and wakes it if the host already has work.
    pub(super) fn set(&mut self, waker: Waker, signal: &HostSignal, is_blocked: bool) {
        if signal.poll_work(is_blocked, &waker).is_ready() {
            waker.wake_by_ref();
        }
        self.0 = Some(waker);
    }

    /// Keeps the work that arrives during a turn from waking a loop that is awake.
    pub(super) fn begin_turn(&self, signal: &HostSignal) {
        if self.0.is_some() {
            signal.begin_turn();
        }
    }

    /// Arms the waker, or asks for another turn if work has arrived during this one.
    pub(super) fn end_turn(&self, turn: &mut Turn, signal: &HostSignal, is_blocked: bool) {
        let Some(waker) = &self.0 else { return };
        if turn.ended.is_none() && signal.poll_work(is_blocked, waker).is_ready() {
            turn.timeout = Duration::ZERO;
        }
    }
}

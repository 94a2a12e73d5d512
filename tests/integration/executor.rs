//! The executor of `testkit` does not hide a lost wakeup.
//!
//! A *stalled* task stands for a runtime that is too busy to poll it.

use std::{cell::Cell, future::poll_fn, rc::Rc, task::Poll};

use testkit::executor::Executor;
use tokio::sync::oneshot;

#[test]
fn a_task_that_could_complete_is_not_polled_until_it_is_woken() {
    let is_ready = Rc::new(Cell::new(false));
    let waker = Rc::new(Cell::new(None));
    let mut executor = Executor::default();
    let task = executor.spawn({
        let is_ready = Rc::clone(&is_ready);
        let waker = Rc::clone(&waker);
        poll_fn(move |context| {
            waker.set(Some(context.waker().clone()));
            if is_ready.get() { Poll::Ready(()) } else { Poll::Pending }
        })
    });
    executor.poll_woken();
    is_ready.set(true);
    let other = executor.spawn(async {});
    executor.poll_woken();
    assert!(other.is_finished());
    assert!(!task.is_finished(), "it was polled without a wakeup");

    waker.take().unwrap().wake();
    executor.poll_woken();
    assert!(task.is_finished());
}

#[test]
fn a_stalled_task_keeps_its_wakeup() {
    let (sender, receiver) = oneshot::channel();
    let mut executor = Executor::default();
    let task = executor.spawn(receiver);
    executor.poll_woken();
    let stalled = executor.stall_all();
    sender.send(7).unwrap();
    executor.poll_woken();
    assert!(!task.is_finished());

    executor.resume(stalled);
    executor.poll_woken();
    assert_eq!(task.take(), Ok(7));
}

//! The future that runs the calls to an [`Anchor`] on the application's runtime.

use std::{
    future::{Future, poll_fn},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    sync::Arc,
    task::{Poll, Waker},
};

use futures_lite::future::or;
use parking_lot::Mutex;

use super::{Anchor, Call, Reply, Request};

/// Receives the number and the reply of each call that finishes.
pub(in crate::member) type OnReply = Box<dyn Fn(u64, Reply) + Send + Sync>;

/// An anchor whose future has not been spawned yet.
pub(in crate::member) struct Unspawned {
    /// The mutex only keeps the `Builder` that holds this `Sync`.
    spawn: Mutex<Box<dyn FnOnce(OnReply) -> AnchorTask + Send>>,
}

impl Unspawned {
    pub(in crate::member) fn new<T>(
        anchor: impl Anchor,
        spawn: impl FnOnce(Pin<Box<dyn Future<Output = ()> + Send>>) -> T + Send + 'static,
    ) -> Self {
        Self {
            spawn: Mutex::new(Box::new(move |on_reply| {
                let mailbox = Arc::default();
                spawn(Box::pin(run(anchor, Arc::clone(&mailbox), on_reply)));
                AnchorTask { mailbox }
            })),
        }
    }

    pub(in crate::member) fn spawn(self, on_reply: OnReply) -> AnchorTask {
        self.spawn.into_inner()(on_reply)
    }
}

/// The handle of the spawned future, which ends when this is dropped.
#[derive(Debug)]
pub(in crate::member) struct AnchorTask {
    mailbox: Arc<Mutex<Mailbox>>,
}

#[derive(Debug, Default)]
struct Mailbox {
    order: Option<Order>,
    waker: Option<Waker>,
}

#[derive(Debug)]
enum Order {
    Call(Call),
    Stop,
}

impl AnchorTask {
    /// Starts `call`, and drops the previous one if that is still running.
    pub(in crate::member) fn call(&self, call: Call) {
        self.send(Order::Call(call));
    }

    fn send(&self, order: Order) {
        let mut mailbox = self.mailbox.lock();
        mailbox.order = Some(order);
        let waker = mailbox.waker.take();
        // An executor may poll the future from within `wake`.
        drop(mailbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Drop for AnchorTask {
    fn drop(&mut self) {
        self.send(Order::Stop);
    }
}

async fn run(mut anchor: impl Anchor, mailbox: Arc<Mutex<Mailbox>>, on_reply: OnReply) {
    let mut order = next_order(&mailbox).await;
    while let Order::Call(call) = order {
        let request = async {
            match &call.request {
                Request::Read => anchor.read().await.map(Reply::Read),
                Request::Replace { old, new } => {
                    anchor.replace(old.as_deref(), new).await.map(Reply::Replaced)
                }
            }
        };
        let work = async {
            let result = without_panic(request).await;
            on_reply(call.number, result.unwrap_or_else(|error| Reply::Failed(error.to_string())));
            std::future::pending().await
        };
        order = or(next_order(&mailbox), work).await;
    }
}

/// Turns a panic into an error, because the member could otherwise never reach its anchor again. An
/// anchor has to survive an unfinished call in any case.
async fn without_panic(call: impl Future<Output = io::Result<Reply>>) -> io::Result<Reply> {
    let mut call = pin!(call);
    poll_fn(|context| {
        catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(context)))
            .unwrap_or_else(|_| Poll::Ready(Err(io::Error::other("the call has panicked"))))
    })
    .await
}

async fn next_order(mailbox: &Mutex<Mailbox>) -> Order {
    poll_fn(|context| {
        let mut mailbox = mailbox.lock();
        mailbox.waker = Some(context.waker().clone());
        mailbox.order.take().map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

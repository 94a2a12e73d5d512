//! The future that runs the calls to an [`Anchor`] on the application's runtime.
//!
//! The controller's thread leaves each call in a mailbox through an [`AnchorTask`]. The future
//! makes the call, and passes the reply to a callback. A new call cancels the one that is running.
//!
//! The anchor's methods are async and may need the application's runtime, so the member's own
//! threads cannot run them.

use std::{
    future::{Future, poll_fn},
    io,
    pin::Pin,
    sync::Arc,
    task::{Poll, Waker},
};

use futures_lite::future::or;
use parking_lot::Mutex;

use super::{Anchor, AnchorCall, AnchorReply, AnchorRequest};
use crate::sys::task::{Guarded, HostSignal, guarded, wake};

/// Receives the number and the reply of each call that finishes.
pub(in crate::member) type OnReply = Box<dyn Fn(u64, AnchorReply) + Send + Sync>;

/// An anchor whose future has not been spawned yet.
pub(in crate::member) struct UnspawnedTask {
    /// The mutex is never locked. It makes this type `Sync`, which the `Builder` must be.
    spawn: Mutex<Spawn>,
}

type Spawn = Box<dyn FnOnce(OnReply, Arc<HostSignal>) -> AnchorTask + Send>;

impl UnspawnedTask {
    pub(in crate::member) fn new<T>(
        anchor: impl Anchor,
        spawn: impl FnOnce(Pin<Box<dyn Future<Output = ()> + Send>>) -> T + Send + 'static,
    ) -> Self {
        Self {
            spawn: Mutex::new(Box::new(move |on_reply, signal| {
                let mailbox = Arc::default();
                let mut calls = Box::pin(run(Guarded::new(anchor), Arc::clone(&mailbox), on_reply));
                spawn(Box::pin(poll_fn(move |context| {
                    // The guard covers only the poll. The runtime may also drop the future during
                    // an unrelated panic of the application, which must not stop the member.
                    let _guard = signal.panic_guard();
                    calls.as_mut().poll(context)
                })));
                AnchorTask { mailbox }
            })),
        }
    }

    /// Spawns the future with the application's function. A panic that ends it is reported to
    /// `signal`.
    pub(in crate::member) fn spawn(self, on_reply: OnReply, signal: Arc<HostSignal>) -> AnchorTask {
        self.spawn.into_inner()(on_reply, signal)
    }
}

/// The handle of the spawned future, which ends when this is dropped.
#[derive(Debug)]
pub(in crate::member) struct AnchorTask {
    mailbox: Arc<Mutex<Mailbox>>,
}

/// The latest command for the future. A new command replaces one that has not been taken yet.
#[derive(Debug, Default)]
struct Mailbox {
    command: Option<TaskCommand>,
    waker: Option<Waker>,
}

#[derive(Debug)]
enum TaskCommand {
    Call(AnchorCall),
    Stop,
}

impl AnchorTask {
    /// Starts `call`, and drops the previous one if that is still running.
    pub(in crate::member) fn call(&self, call: AnchorCall) {
        self.send(TaskCommand::Call(call));
    }

    fn send(&self, command: TaskCommand) {
        let mut mailbox = self.mailbox.lock();
        mailbox.command = Some(command);
        let waker = mailbox.waker.take();
        // An executor may poll the future from within `wake`.
        drop(mailbox);
        if let Some(waker) = waker {
            wake(waker);
        }
    }
}

impl Drop for AnchorTask {
    fn drop(&mut self) {
        self.send(TaskCommand::Stop);
    }
}

/// Makes the calls that arrive in the mailbox, until it is told to stop.
async fn run(mut anchor: Guarded<impl Anchor>, mailbox: Arc<Mutex<Mailbox>>, on_reply: OnReply) {
    let mut command = next_command(&mailbox).await;
    while let TaskCommand::Call(call) = command {
        let request = async {
            match &call.request {
                AnchorRequest::Read => anchor.read().await.map(AnchorReply::Read),
                AnchorRequest::Replace { old, new } => {
                    anchor.replace(old.as_deref(), new).await.map(AnchorReply::Replaced)
                }
            }
        };
        let work = async {
            let result = without_panic(request).await;
            let result = result.map_err(Guarded::new);
            on_reply(
                call.number,
                result.unwrap_or_else(|error| AnchorReply::Failed(error.to_string())),
            );
            // `work` never completes, so only the next command ends the `or` below.
            std::future::pending().await
        };
        // `or` polls the mailbox first, and a new command drops the unfinished call.
        command = or(next_command(&mailbox), work).await;
    }
}

/// Turns a panic into an error, because the member could otherwise never reach its anchor again.
/// Using the anchor after a panic is sound, because it has to cope with a call that is dropped
/// halfway in any case.
async fn without_panic(
    call: impl Future<Output = io::Result<AnchorReply>>,
) -> io::Result<AnchorReply> {
    let mut call = Guarded::new(Box::pin(call));
    poll_fn(|context| {
        let mut poll = None;
        guarded(|| poll = Some(call.as_mut().poll(context)));
        poll.unwrap_or_else(|| Poll::Ready(Err(io::Error::other("the call has panicked"))))
    })
    .await
}

/// Waits for a command, and takes it from the mailbox.
async fn next_command(mailbox: &Mutex<Mailbox>) -> TaskCommand {
    poll_fn(|context| {
        let mut mailbox = mailbox.lock();
        mailbox.waker = Some(context.waker().clone());
        match mailbox.command.take() {
            Some(command) => Poll::Ready(command),
            None => Poll::Pending,
        }
    })
    .await
}

//! Support for `async` applications.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use crate::{
    client::Client,
    sim::{Application, Instance},
};

/// An adapter that runs an unmodified `async` application on a simulated member.
///
/// The application is a future that owns a client of its member, and is polled repeatedly. Its time
/// must come from the simulation, so use [`Service::sleep`](crate::Service::sleep). It is dropped
/// when its process dies, and created again on restart. Share any state that outlives a process,
/// such as the application's own files, with the test (`Rc<RefCell<..>>`).
///
/// ```
/// use std::{cell::Cell, rc::Rc, time::Duration};
/// use quorate::{
///     Error, Service,
///     sim::{Cluster, Program},
/// };
///
/// /// Production code.
/// async fn greet(service: Service) -> Result<(), Error> {
///     while service.put("/hello", "world").await.is_err() {
///         service.sleep(Duration::from_millis(100)).await?;
///     }
///     Ok(())
/// }
///
/// let greeted = Rc::new(Cell::new(false));
/// let seen = Rc::clone(&greeted);
/// let program = move |_| {
///     let greeted = Rc::clone(&greeted);
///     Program::new(async move |client| greeted.set(greet(Service::new(client)).await.is_ok()))
/// };
/// let mut cluster = Cluster::builder().nodes(1).application(program).build()?;
/// cluster.run_until(Duration::from_secs(30), |_| seen.get().then_some(()))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Program {
    state: State,
}

enum State {
    New(Box<dyn FnOnce(Client) -> Running>),
    Running(Running),
    Over,
}

struct Running(Pin<Box<dyn Future<Output = ()>>>);

impl Program {
    /// Creates a program that calls `begin` with a client of its member, and runs the returned
    /// future. After that completes, the member has no application until its process restarts.
    pub fn new<F>(begin: impl FnOnce(Client) -> F + 'static) -> Self
    where
        F: Future<Output = ()> + 'static,
    {
        Self { state: State::New(Box::new(|client| Running(Box::pin(begin(client))))) }
    }
}

impl Application for Program {
    fn poll(&mut self, at: &mut Instance<'_>) {
        let mut running = match std::mem::replace(&mut self.state, State::Over) {
            State::New(begin) => begin(at.client.clone()),
            State::Running(running) => running,
            State::Over => return,
        };
        // The future is polled again whether or not it was woken.
        if running.0.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.state = State::Running(running);
        }
    }
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            State::New(_) => "new",
            State::Running(_) => "running",
            State::Over => "over",
        };
        write!(f, "Program({state})")
    }
}

/// Waits until `time` has passed on the clock of the client's member.
///
/// This is intended for a [`Program`], which is polled continually. On another executor it
/// busy-waits.
pub(crate) fn sleep(client: &Client, time: Duration) -> impl Future<Output = ()> + use<> {
    let clock = client.clone();
    let until = client.now().saturating_add(time);
    std::future::poll_fn(move |cx| {
        if clock.now() >= until {
            return Poll::Ready(());
        }
        // Combinators such as `FuturesUnordered` poll only the futures that were woken.
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

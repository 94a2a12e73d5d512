//! The private runtime: tasks, timers and waits. A host runs it in its turns, so it needs no
//! thread, and follows the virtual time of a simulation. It knows nothing of znodes.

mod clock;
mod executor;
mod notify;
mod parker;
mod signal;
mod timers;
mod wake;

pub use clock::Clock;
pub(crate) use clock::Pauses;
pub(crate) use executor::Tasks;
pub(crate) use notify::{Notify, Subscription, unless};
pub(crate) use parker::Parker;
pub(crate) use signal::{HostSignal, Work};
pub(crate) use timers::{HOST_SLEEP_MAX, Timer, Timers};
pub(crate) use wake::{guarded, refuse_to_wait, wake};

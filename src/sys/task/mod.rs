//! The private runtime: tasks, timers and waits. A host runs it in its turns, so it needs no
//! thread, and follows the virtual time of a simulation. It knows nothing of znodes.

mod clock;
mod executor;
mod guarded;
mod notify;
mod signal;
mod timers;
mod wait;

pub use clock::Clock;
pub(crate) use clock::Pauses;
pub(crate) use executor::{Executor, Task, spawn_inline};
pub(crate) use guarded::{Guarded, guarded, guarded_bytes, guarded_logger};
pub(crate) use notify::{Notify, Subscription};
pub(crate) use signal::{HostSignal, Work};
pub(crate) use timers::{HOST_SLEEP_MAX, Timer, Timers};
pub(crate) use wait::{LoopThread, Until, WakeOnDrop, block_on, wake};

//! Flushing of remote clients at process exit.
//!
//! Dropping a session or a guard does not block: the client's thread sends the request. A process
//! that returns from `main` would exit before that, and its locks would be held until the session
//! expires. So the main thread waits briefly in a thread-local destructor, on the platforms that
//! run those. Sessions that still have handles stay open, because other threads may be using them.
//! To *flush* a client is to wait until it has sent its pending requests.
//!
//! Windows ends all other threads before it runs such destructors. The wait would be in vain, or
//! would block on a mutex that an ended thread holds, so on Windows the process exits without it.

use std::{
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{Completion, Shared, call::Call},
    sys::platform::system::THREADS_RUN_AT_EXIT,
};

/// The remote clients of this process. Some may have been dropped.
static CLIENTS: Mutex<Vec<Weak<Shared>>> = Mutex::new(Vec::new());

thread_local! {
    /// The value whose destructor flushes the clients. Only the main thread has one, because only
    /// the end of that thread is the end of the process. `then_some` would create and drop an
    /// `ExitHook` on every other thread too, and so flush there.
    static HOOK: Option<ExitHook> = (thread::current().name() == Some("main")).then(|| ExitHook);
}

/// Adds a client to those that are flushed at exit.
pub(crate) fn register(shared: &Arc<Shared>) {
    let mut clients = CLIENTS.lock();
    // Pruning only before the list grows keeps the amortized cost constant.
    if clients.len() == clients.capacity() {
        clients.retain(|client| client.strong_count() > 0);
    }
    clients.push(Arc::downgrade(shared));
    install();
}

/// Installs the hook if this is the main thread. Dropping a handle calls this too, because the
/// client may have been created on another thread.
pub(super) fn install() {
    // Where other threads do not run during the exit, the client's thread is killed before the hook
    // runs. The hook would wait in vain for that thread, or for a lock that it held.
    if THREADS_RUN_AT_EXIT {
        // The first access initializes the thread-local. It fails only if the thread is already
        // exiting.
        let _ = HOOK.try_with(|_| ());
    }
}

/// Waits, when it is dropped, until each client has sent its pending requests.
struct ExitHook;

impl Drop for ExitHook {
    fn drop(&mut self) {
        let clients: Vec<_> = CLIENTS.lock().iter().filter_map(Weak::upgrade).collect();
        // The clients share one time limit (`close_wait`, about the time of a commit plus a
        // second), so that the delay of the exit does not grow with their number.
        let mut waited = Duration::ZERO;
        // The child of a `fork` has none of their threads.
        for shared in clients.iter().filter(|shared| !shared.signal.loop_thread().is_forked()) {
            let start = shared.clock.now();
            let (mut flushed, promise) = Completion::pair();
            shared.mailbox.call(Call::Flush(promise));
            flushed.wait_timeout(shared.close_wait().saturating_sub(waited));
            waited += shared.clock.now().saturating_sub(start);
        }
    }
}

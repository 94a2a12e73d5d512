//! Flushing of remote clients at process exit.
//!
//! Dropping a session or a guard does not block: the client's thread sends the request. A process
//! that returns from `main` would exit before that, and its locks would be held until the session
//! expires. So the main thread waits briefly in a thread-local destructor, on the platforms that
//! run those. Sessions that still have handles stay open, because other threads may be using them.

use std::{
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{Completion, Shared, call::Call},
    platform::system::THREADS_RUN_AT_EXIT,
};

static CLIENTS: Mutex<Vec<Weak<Shared>>> = Mutex::new(Vec::new());

thread_local! {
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

/// Installs the hook if this is the main thread.
pub(super) fn install() {
    // Otherwise the hook would wait for a thread that is gone, or for a lock that it held.
    if THREADS_RUN_AT_EXIT {
        let _ = HOOK.try_with(|_| ());
    }
}

struct ExitHook;

impl Drop for ExitHook {
    fn drop(&mut self) {
        let clients: Vec<_> = CLIENTS.lock().iter().filter_map(Weak::upgrade).collect();
        let mut waited = Duration::ZERO;
        for shared in clients {
            let start = shared.clock.now();
            let (mut flushed, promise) = Completion::pair();
            shared.mailbox.call(Call::Flush(promise));
            flushed.wait_timeout(shared.close_wait().saturating_sub(waited));
            waited += shared.clock.now().saturating_sub(start);
        }
    }
}

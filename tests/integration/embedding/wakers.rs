//! A host on a loop that sleeps elsewhere, and polls its calls without an executor.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    task::Wake,
    thread,
};

use quorate::{ClusterId, Config, Host, NodeId, Service, store::MemoryStore};

#[derive(Default)]
struct Bell(AtomicU32);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

/// A host that is turned only when it rings or asks for that, and so never for a tick.
struct Sleeper {
    host: Host,
    bell: Arc<Bell>,
    service: Service,
}

impl Sleeper {
    fn start() -> Self {
        let id = NodeId::new(1).unwrap();
        let config = Config::founding(ClusterId::named("relays"), id, [id]).found_at_once(true);
        let mut host = Host::builder(config.build().unwrap()).open(MemoryStore::new()).unwrap();
        let (bell, service) = (Arc::<Bell>::default(), Service::new(host.client()));
        host.set_waker(Arc::clone(&bell).into());
        let mut first = service.put("/first", "");
        while first.try_take().is_none() {
            thread::sleep(host.turn(host.now()).timeout);
        }
        let mut sleeper = Self { host, bell, service };
        sleeper.settle();
        sleeper
    }

    fn settle(&mut self) {
        self.bell.0.store(0, SeqCst);
        while self.host.turn(self.host.now()).timeout.is_zero() {}
    }

    /// Polls after each turn. Panics if the loop would sleep without a result.
    fn finish<T>(&mut self, mut poll: impl FnMut() -> Option<T>) -> T {
        loop {
            if let Some(result) = poll() {
                return result;
            }
            assert_eq!(self.bell.0.swap(0, SeqCst), 1, "the call has not woken the loop once");
            while self.host.turn(self.host.now()).timeout.is_zero() {}
        }
    }
}

#[test]
fn an_idle_host_does_not_wake_its_loop_and_calls_wake_it_once() {
    let mut sleeper = Sleeper::start();
    for _ in 0..10 {
        sleeper.settle();
        assert_eq!(sleeper.bell.0.load(SeqCst), 0);
    }
    let service = sleeper.service.clone();
    let calls = thread::spawn(move || [service.put("/a", ""), service.put("/b", "")]);
    let [_, mut last] = calls.join().unwrap();
    sleeper.finish(|| last.try_take()).unwrap();
}

#[test]
fn a_lock_an_election_a_job_and_an_async_block_are_polled_without_an_executor() {
    let mut sleeper = Sleeper::start();
    let service = sleeper.service.clone();

    let mut lock = service.lock("/lock").acquire();
    let guard = sleeper.finish(|| lock.try_take()).unwrap();
    assert!(guard.term().is_held() && lock.try_take().is_none());

    let mut election = service.join_election("/leader", "me");
    let _candidate = sleeper.finish(|| election.try_take()).unwrap();

    let mut job = service.with_lock("/job", |term| term.put("/a", "done"));
    sleeper.finish(|| job.try_take()).unwrap().unwrap();
    assert!(job.try_take().is_none());

    let mut read = pin!(async { service.get("/a").await });
    let value = sleeper.finish(|| service.client().poll(read.as_mut()));
    assert_eq!(value.unwrap().unwrap(), "done");
}

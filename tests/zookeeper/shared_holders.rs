//! kazoo and Curator contend with services of this crate for a semaphore and a read-write lock.
//!
//! *Foreign* contenders are processes of the other library, and *own* ones are services. `hold`
//! takes a kind of claim, a path and a closure that runs while the claim is held, so nested calls
//! are simultaneous holders. `is_refused` asserts that a claim is not granted within
//! `REFUSAL_TIME`.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, ChildStdout, Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::{Consistency, Error, Service, options::Limits, service::Layout, tree::CreateMode};
use testkit::wait::{self, DEADLINE};

use crate::{
    cluster::{Cluster, MEMBERS, path},
    contenders::ROUNDS,
    curator, kazoo,
};

#[test]
fn kazoo_shares_a_semaphore_and_a_read_write_lock() {
    let contenders = Contenders::start(Layout::Kazoo, &kazoo());
    contenders.check_all();
    // Unlike Curator, kazoo names the znodes of its plain lock and of its write lock alike, so our
    // plain lock and kazoo's read-write lock exclude each other.
    contenders.check_exclusive(Claim::Plain, Claim::Write, "/mixed/write");
    contenders.check_exclusive(Claim::Plain, Claim::Read, "/mixed/read");
}

#[test]
fn curator_shares_a_semaphore_and_a_read_write_lock() {
    let contenders = Contenders::start(Layout::Curator, &curator());
    contenders.check_all();
    contenders.check_downgrade();
    contenders.check_downgrade_with_waiters();
    contenders.check_leader_selector();
}

#[test]
fn kazoo_shares_each_recipe_after_unused_containers_are_deleted() {
    Contenders::start(Layout::Kazoo, &kazoo()).check_quiet_period();
}

#[test]
fn curator_shares_each_recipe_after_unused_containers_are_deleted() {
    Contenders::start(Layout::Curator, &curator()).check_quiet_period();
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Claim {
    Permit,
    Read,
    Write,
    /// The lock that is not part of a read-write lock.
    Plain,
    Leader,
    /// A reader whose znode has the sequence number of the same client's write lock, and so keeps
    /// its place ahead of later writers. Newer releases of Curator downgrade in this way.
    Downgraded,
}

/// Two processes of the other library, and a service on each member.
struct Contenders {
    foreign: [Program; 2],
    own: [Service; MEMBERS],
    layout: Layout,
    cluster: Cluster,
}

impl Contenders {
    fn start(layout: Layout, program: &[String]) -> Self {
        let cluster = Cluster::start();
        let service =
            |at| Service::with_ttl(cluster.handle(at).clone(), wait::NEVER).with_layout(layout);
        let foreign = [(); 2].map(|()| Program::start(program, &cluster.all()));
        Self { foreign, own: std::array::from_fn(service), layout, cluster }
    }

    fn check_all(&self) {
        self.check_limit();
        self.check_exclusion();
        self.check_order();
        self.check_plain_locks();
        self.check_mutex_is_respected();
        self.contend("/busy/permits", &[Claim::Permit]);
        self.contend("/busy/shared", &[Claim::Read, Claim::Write, Claim::Read]);
    }

    /// Each recipe that `Layout` lists works after a quiet period, whichever library has created
    /// its znodes, and whichever is the first to use it again.
    fn check_quiet_period(&self) {
        // `creator` and `returner` are indexes into this array.
        let sides: [&dyn Contender; 2] = [&self.own[0], &self.foreign[0]];
        let mut cases = Vec::new();
        for claim in [Claim::Plain, Claim::Leader, Claim::Permit, Claim::Read, Claim::Write] {
            for (creator, returner) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
                let at = format!("/{claim:?}-{creator}-{returner}/recipe");
                sides[creator].hold(claim, &at, &|| {});
                sides[1 - creator].hold(claim, &at, &|| {});
                cases.push((claim, at, returner));
            }
        }

        // These containers are the last to become unused, and so the last to be deleted. They are
        // created here, because those of a lock would not wait for the grace period.
        let control = &self.own[0];
        for container in ["/control", "/control/a", "/control/a/b", "/control/a/b/c"] {
            let created = control.client().create(&path(container), "", CreateMode::Container);
            created.wait().expect("created");
        }
        control.hold(Claim::Plain, "/control/a/b/c", &|| {});
        let mut limits = Limits::default();
        limits.container_grace = Duration::from_millis(500);
        control.client().set_limits(limits).wait().expect("set");
        wait::until("the deletion", || control.get("/control").wait().expect("read").is_none());

        // Permits and read locks admit a second holder, and the other claims exclude it.
        for (claim, at, returner) in &cases {
            let second = sides[1 - returner];
            sides[*returner].hold(*claim, at, &|| match claim {
                Claim::Permit | Claim::Read => second.hold(*claim, at, &|| {}),
                _ => second.is_refused(*claim, at),
            });
            second.hold(*claim, at, &|| {});
        }
    }

    /// Each library counts the permits of the other, whichever has created the semaphore.
    fn check_limit(&self) {
        let ([foreign, foreign_too], [own, own_too, _]) = (&self.foreign, &self.own);
        let orders: [[&dyn Contender; LIMIT + 1]; 4] = [
            [foreign, foreign_too, own],
            [own, own_too, foreign],
            [foreign, own, foreign_too],
            [own, foreign, own_too],
        ];
        for (number, [first, second, third]) in orders.into_iter().enumerate() {
            let at = &format!("/limit/{number}");
            first.hold(Claim::Permit, at, &|| {
                second.hold(Claim::Permit, at, &|| third.is_refused(Claim::Permit, at));
                third.hold(Claim::Permit, at, &|| {});
            });
        }
    }

    fn check_exclusion(&self) {
        let (foreign, own): (&dyn Contender, &dyn Contender) = (&self.foreign[0], &self.own[0]);
        let at = "/exclusion";
        for (first, second) in [(foreign, own), (own, foreign)] {
            first.hold(Claim::Read, at, &|| {
                second.hold(Claim::Read, at, &|| {});
                second.is_refused(Claim::Write, at);
            });
            first.hold(Claim::Write, at, &|| {
                second.is_refused(Claim::Read, at);
                second.is_refused(Claim::Write, at);
            });
        }
    }

    /// Our claim `own` and the other library's claim `foreign` exclude each other.
    fn check_exclusive(&self, own: Claim, foreign: Claim, at: &str) {
        self.own[0].hold(own, at, &|| self.foreign[0].is_refused(foreign, at));
        self.foreign[0].hold(foreign, at, &|| self.own[0].is_refused(own, at));
    }

    /// The plain locks exclude each other, and ours also excludes our readers and writers.
    fn check_plain_locks(&self) {
        self.check_exclusive(Claim::Plain, Claim::Plain, "/plain");
        for side in [Claim::Read, Claim::Write] {
            self.own[0].hold(Claim::Plain, "/plain", &|| self.own[1].is_refused(side, "/plain"));
            self.own[0].hold(side, "/plain", &|| self.own[1].is_refused(Claim::Plain, "/plain"));
        }
    }

    /// The other library's waiter is served between ours, in order of arrival. Waiters for a permit
    /// queue at a lock, the *mutex*, whose path depends on the layout.
    fn check_mutex_is_respected(&self) {
        let at = "/respected";
        let mutex =
            if self.layout == Layout::Kazoo { "/respected-__lock__" } else { "/respected/locks" };
        let order = Mutex::new(Vec::new());
        // `own[0]` takes both permits, and releases one when all three waiters have queued.
        let waiters: [&dyn Contender; 3] = [&self.own[1], &self.foreign[0], &self.own[2]];
        self.own[0].hold(Claim::Permit, at, &|| {
            thread::scope(|scope| {
                self.own[0].hold(Claim::Permit, at, &|| {
                    for (number, waiter) in (1..).zip(waiters) {
                        let order = &order;
                        let work = move || order.lock().expect("no check has failed").push(number);
                        scope.spawn(move || waiter.hold(Claim::Permit, at, &work));
                        self.wait_for_queue(mutex, number);
                    }
                });
            });
        });
        assert_eq!(*order.lock().expect("no check has failed"), [1, 2, 3]);
    }

    /// Curator's `LeaderSelector` is a plain lock, and not an election.
    fn check_leader_selector(&self) {
        let at = "/selector";
        // The selector prints a line when it leads, and leads until `/selected` exists.
        let program = curator();
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).args([&self.cluster.all(), "select", at, "/selected"]);
        let held = self.own[0].lock(at).run_blocking(|_| {
            let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
            let mut output = BufReader::new(child.stdout.take().expect("piped"));
            let leads = thread::spawn(move || output.read_line(&mut String::new()));
            self.wait_for_queue(at, 2);
            thread::sleep(REFUSAL_TIME);
            assert!(!leads.is_finished(), "the selector leads beside the holder of the lock");
            (child, leads)
        });
        let (mut child, leads) = held.expect("the lock is free");
        assert!(leads.join().expect("it reads").is_ok_and(|bytes| bytes > 0));
        self.own[0].is_refused(Claim::Plain, at);
        self.own[0].put("/selected", "").wait().expect("written");
        assert!(child.wait().expect("it ends").success());
        self.own[0].hold(Claim::Plain, at, &|| {});
    }

    /// A reader does not overtake a waiting writer of the other library.
    fn check_order(&self) {
        let (foreign, own): (&dyn Contender, &dyn Contender) = (&self.foreign[0], &self.own[0]);
        for (at, writer, reader) in [("/order/0", foreign, own), ("/order/1", own, foreign)] {
            thread::scope(|scope| {
                self.own[1].hold(Claim::Read, at, &|| {
                    scope.spawn(move || writer.hold(Claim::Write, at, &|| {}));
                    self.wait_for_queue(at, 2);
                    reader.is_refused(Claim::Read, at);
                });
            });
        }
    }

    /// Curator's writer becomes a reader, which admits other readers but no writer.
    fn check_downgrade(&self) {
        let (curator, own, at) = (&self.foreign[0], &self.own[0], "/downgrade/alone");
        assert!(curator.acquire(Claim::Write, at, DEADLINE));
        curator.hold(Claim::Read, at, &|| {
            own.is_refused(Claim::Read, at);
            curator.release(Claim::Write, at);
            own.hold(Claim::Read, at, &|| {});
            own.is_refused(Claim::Write, at);
        });
        own.hold(Claim::Write, at, &|| {});
    }

    /// A downgrade also admits a reader and excludes a writer that are already waiting, if the new
    /// reader keeps the sequence number of its write lock.
    fn check_downgrade_with_waiters(&self) {
        let (curator, at) = (&self.foreign[0], "/downgrade/waiters");
        let has_written = AtomicBool::new(false);
        assert!(curator.acquire(Claim::Write, at, DEADLINE));
        thread::scope(|scope| {
            let reader = scope.spawn(|| self.own[0].hold(Claim::Read, at, &|| {}));
            self.wait_for_queue(at, 2);
            scope.spawn(|| {
                self.own[1].hold(Claim::Write, at, &|| has_written.store(true, Ordering::SeqCst));
            });
            self.wait_for_queue(at, 3);
            assert!(curator.acquire(Claim::Downgraded, at, DEADLINE));
            curator.release(Claim::Write, at);
            reader.join().expect("the reader holds beside Curator");
            thread::sleep(REFUSAL_TIME);
            assert!(!has_written.load(Ordering::SeqCst), "a writer held beside Curator's reader");
            curator.release(Claim::Downgraded, at);
        });
        assert!(has_written.load(Ordering::SeqCst));
    }

    /// All contenders cycle through `claims`, and each checks which others hold with it.
    fn contend(&self, at: &str, claims: &[Claim]) {
        let holders = Mutex::new(Vec::new());
        let work = |claim| {
            let mut current = holders.lock().expect("no check has failed");
            current.push(claim);
            let max = match claim {
                Claim::Permit => LIMIT,
                _ if current.contains(&Claim::Write) => 1,
                _ => usize::MAX,
            };
            assert!(current.len() <= max, "{at} is held by {current:?}");
            drop(current);
            thread::sleep(HOLD_TIME);
            let mut current = holders.lock().expect("no check has failed");
            let own = current.iter().position(|it| *it == claim).expect("it was added");
            current.remove(own);
        };
        let foreign = self.foreign.iter().map(|it| it as &dyn Contender);
        let all = foreign.chain(self.own.iter().map(|it| it as &dyn Contender));
        thread::scope(|scope| {
            for (number, contender) in all.enumerate() {
                scope.spawn(move || {
                    for &claim in claims.iter().cycle().skip(number).take(2 * ROUNDS) {
                        contender.hold(claim, at, &|| work(claim));
                    }
                });
            }
        });
    }

    /// Waits until the znode `at` has exactly `length` children.
    fn wait_for_queue(&self, at: &str, length: u64) {
        wait::until("the queue", || {
            let stat = self.cluster.handle(0).exists(&path(at), Consistency::Linearizable);
            stat.wait().expect("read").is_some_and(|it| it.children == length)
        });
    }
}

trait Contender: Sync {
    /// Runs `work` while it holds the claim. Returns `false` if it was not granted in time.
    fn try_hold(&self, claim: Claim, at: &str, timeout: Duration, work: &dyn Fn()) -> bool;

    #[track_caller]
    fn hold(&self, claim: Claim, at: &str, work: &dyn Fn()) {
        assert!(self.try_hold(claim, at, DEADLINE, work), "{claim:?} at {at} was not granted");
    }

    #[track_caller]
    fn is_refused(&self, claim: Claim, at: &str) {
        assert!(!self.try_hold(claim, at, REFUSAL_TIME, &|| {}), "{claim:?} at {at} was granted");
    }
}

impl Contender for Service {
    fn try_hold(&self, claim: Claim, at: &str, timeout: Duration, work: &dyn Fn()) -> bool {
        let lock = match claim {
            Claim::Permit => self.semaphore(at, LIMIT as u32),
            Claim::Read => self.read_lock(at),
            Claim::Write => self.write_lock(at),
            Claim::Plain => self.lock(at),
            Claim::Leader => {
                let candidate = self.join_election(at, "").wait().expect("it joins");
                // Only a caller that expects to lead waits for it.
                if timeout > REFUSAL_TIME {
                    wait::until("the leadership", || candidate.is_leader());
                }
                let leads = candidate.is_leader();
                if leads {
                    work();
                }
                candidate.resign().wait().expect("it resigns");
                return leads;
            }
            Claim::Downgraded => unreachable!("only Curator downgrades"),
        };
        match lock.timeout(timeout).run_blocking(|_| work()) {
            Ok(()) => true,
            Err(Error::NotAcquired { .. }) => false,
            Err(error) => panic!("{claim:?} at {at}: {error}"),
        }
    }
}

/// A process that acquires and releases on command; see `tests/interop/contend.py`.
struct Program(Mutex<(Child, BufReader<ChildStdout>)>);

impl Program {
    fn start(program: &[String], hosts: &str) -> Self {
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).args([hosts, "commands", &LIMIT.to_string()]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("it starts");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        Self(Mutex::new((child, output)))
    }

    fn acquire(&self, claim: Claim, at: &str, timeout: Duration) -> bool {
        self.request(&format!("acquire {claim:?} {at} {}", timeout.as_millis()))
    }

    fn release(&self, claim: Claim, at: &str) {
        assert!(self.request(&format!("release {claim:?} {at}")));
    }

    fn request(&self, command: &str) -> bool {
        let (child, output) = &mut *self.0.lock().expect("no request has failed");
        writeln!(child.stdin.as_ref().expect("piped"), "{command}").expect("it runs");
        let mut response = String::new();
        output.read_line(&mut response).expect("it runs");
        response.trim().parse().unwrap_or_else(|_| panic!("{command}: response {response:?}"))
    }
}

impl Contender for Program {
    fn try_hold(&self, claim: Claim, at: &str, timeout: Duration, work: &dyn Fn()) -> bool {
        let is_granted = self.acquire(claim, at, timeout);
        if is_granted {
            work();
            self.release(claim, at);
        }
        is_granted
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let (child, _) = self.0.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner());
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// The number of permits of every semaphore.
const LIMIT: usize = 2;
/// The time for which a claim that must not be granted is waited for.
const REFUSAL_TIME: Duration = Duration::from_millis(500);
/// The time for which `contend` holds each claim, so that a wrong overlap would be seen.
const HOLD_TIME: Duration = Duration::from_millis(20);

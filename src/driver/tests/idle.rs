//! Idle hosts, turned as a driver does: on input and at their requested wakeup time
//! (docs/design/run-loop.md, "Idle members").

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    task::{Context, Wake, Waker},
};

use super::*;

const MS: Duration = Duration::from_millis(1);
/// The tick of a testbed's hosts.
const TICK: Duration = Duration::from_millis(10);

/// Turns the hosts of a testbed only when a driver would, in steps of 1 ms.
struct IdleHosts {
    testbed: Testbed,
    /// The time until which each host sleeps unless it gets input.
    wake_at: [Duration; 3],
    /// The number of wakeups of each host.
    wakes: [u32; 3],
}

impl IdleHosts {
    fn new(testbed: Testbed) -> Self {
        Self { testbed, wake_at: [Duration::ZERO; 3], wakes: [0; 3] }
    }

    /// Runs for `ms` steps. All turns of a host within a step count as one wakeup.
    fn run(&mut self, ms: u32) {
        for _ in 0..ms {
            *self.testbed.now.lock().unwrap() += MS;
            let mut woke = [false; 3];
            // Eight rounds over the three hosts, so that messages are answered within the step.
            for at in (0..3).cycle().take(24) {
                woke[at] |= self.turn(at);
            }
            self.wakes.iter_mut().zip(woke).for_each(|(sum, woke)| *sum += u32::from(woke));
        }
    }

    /// Turns the host at index `at` if it would be awake, and returns whether it was.
    fn turn(&mut self, at: usize) -> bool {
        let mono = *self.testbed.now.lock().unwrap();
        let Some(host) = &mut self.testbed.hosts[at] else { return false };
        // `false` says that the host is not blocked by its disk, so any input wakes it.
        if mono < self.wake_at[at] && !host.client().signal().has_work(false) {
            return false;
        }
        // As in a driver, this clears the request for a turn.
        host.client().signal().poll_stopped();
        let turn = host.turn(Now { mono, wall_ms: 7 });
        self.wake_at[at] = if turn.has_more { mono } else { host.sleep_until(turn.next_tick) };
        true
    }

    /// Runs until the condition holds, and returns the elapsed milliseconds.
    fn until(&mut self, mut is_so: impl FnMut(&mut Testbed) -> bool) -> u32 {
        let found = (1..10_000).find(|_| {
            self.run(1);
            is_so(&mut self.testbed)
        });
        found.expect("within ten seconds")
    }
}

fn host_of(testbed: &mut Testbed, n: u64) -> &mut Host {
    testbed.hosts[n as usize - 1].as_mut().expect("it runs")
}

#[test]
fn an_idle_member_wakes_once_for_each_heartbeat() {
    let mut all = IdleHosts::new(Testbed::new());
    all.run(100);
    all.wakes = [0; 3];
    all.run(1_000);
    // A heartbeat is sent every two ticks, which is 20 ms.
    assert_eq!(all.wakes, [50; 3]);
}

#[test]
fn members_that_sleep_miss_their_leader_as_soon_as_those_that_do_not() {
    // Each result is the time in milliseconds until a follower notices the crash of its leader.
    let [awake, asleep] = [true, false].map(|is_kept_awake| {
        let mut all = IdleHosts::new(Testbed::new());
        let leader = all.testbed.leader();
        all.run(100);
        all.testbed.hosts[leader as usize - 1] = None;
        all.until(|testbed| {
            let hosts = || testbed.hosts.iter().flatten();
            hosts().filter(|_| is_kept_awake).for_each(|it| it.client().signal().request_turn());
            hosts().any(|it| it.node().status().leader != Some(id(leader)))
        })
    });
    assert_eq!(asleep, awake);
}

#[test]
#[ignore = "slow"]
fn a_session_ends_at_the_same_moment_whenever_its_leader_wakes() {
    // The result is the time in milliseconds until the session's znode is deleted. Its TTL is 3 s.
    let lives = [1, 7, 17, u32::MAX].map(|woken_each_ms| {
        let mut testbed = Testbed::new();
        let leader = testbed.leader();
        let other = leader % 3 + 1;
        let (session, mine) = (testbed.session(other), path("/mine"));
        testbed.wait(session.create(&mine, "", CreateMode::Ephemeral)).expect("made");
        testbed.hosts[other as usize - 1] = None;
        let (zxid, mut ms) = (host_of(&mut testbed, leader).node().zxid(), 0);
        IdleHosts::new(testbed).until(|testbed| {
            ms += 1;
            if ms % woken_each_ms == 0 {
                testbed.client(leader).signal().request_turn();
            }
            host_of(testbed, leader).node().zxid() > zxid
        })
    });
    // The range is the TTL with a tolerance. The four results must be exactly equal.
    assert!((2_980..3_150).contains(&lives[0]), "{lives:?}");
    assert_eq!(lives, [lives[0]; 4]);
}

/// A tick that the host has slept through gets its due time. The first tick after an entry needs
/// the actual time instead, because the thread may have been suspended between reading the clock
/// and proposing the entry.
#[test]
#[ignore = "slow"]
fn the_first_tick_after_an_entry_has_the_true_time() {
    // The range covers every phase of the heartbeat interval of 20 ms.
    for ms in 100..120 {
        let mut all = IdleHosts::new(Testbed::new());
        let leader = all.testbed.leader();
        all.run(ms);
        let write =
            all.testbed.client(leader % 3 + 1).create(&path("/a"), "", CreateMode::Persistent);
        all.until(|_| write.is_done());
        let host = host_of(&mut all.testbed, leader);
        let mono = host.next_due() + TICK / 2;
        host.turn(Now { mono, wall_ms: 7 });
        assert_eq!(host.node().now(), mono, "at {ms} ms");
    }
}

#[test]
fn an_alarm_that_is_set_while_the_member_sleeps_is_a_tick_late_at_most() {
    struct WakeFlag(AtomicBool);
    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let mut all = IdleHosts::new(Testbed::new());
    for ms in 1..50 {
        // The pause varies the phase within the heartbeat interval at which the alarm is set.
        all.run(60 + ms * 7 % 20);
        let rung = Arc::new(WakeFlag(AtomicBool::new(false)));
        let waker = Waker::from(Arc::clone(&rung));
        let mut sleep = pin!(all.testbed.client(1).sleep(MS * ms));
        assert!(sleep.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        // An alarm of less than a tick may take up to the whole tick of 10 ms. A longer one rings
        // on time.
        let took = all.until(|_| rung.0.load(Ordering::SeqCst));
        assert!((ms..=ms.max(10)).contains(&took), "{took} ms for {ms}");
    }
}

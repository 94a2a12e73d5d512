//! Tests of manually injected faults.
//!
//! The file also tests the effects of some scheduled faults, and has helpers for its siblings.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

use testkit::length;

use super::*;
use crate::{
    base::{op::CreateMode, path::Path},
    client::{Completion, Error},
    core::request::Consistency,
    storage::wal::Keep,
};

/// The limit of a wait that should end much earlier.
pub(super) const LONG: Duration = Duration::from_secs(30);

pub(super) fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

/// Runs the cluster until a call has its result.
pub(super) fn answer<T>(cluster: &mut Cluster, mut of: Completion<T>) -> Result<T, Error> {
    cluster.run_until(LONG, |_| of.try_take()).expect("it is answered")
}

/// The power of all members fails at once, at an arbitrary time. No acknowledged write may be lost.
#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_a_power_cut_of_all_members() {
    let seeds = length::pick(6, 20);
    for seed in 0..seeds {
        let mut cluster = Cluster::builder().seed(seed).build().expect("possible");
        let mut made = Vec::new();
        for round in 0..4 {
            let leader = cluster.run_until(LONG, |it| it.leader()).expect("one is elected");
            let at = cluster.nodes()[(seed + round) as usize % 3];
            let client = cluster.client(at).expect("it runs");
            let mut writes: Vec<_> = (0..50)
                .map(|n| path(&format!("/{round}-{n}")))
                .map(|path| (client.create(&path, "", CreateMode::Persistent), path))
                .collect();
            // The power fails after 0.2 to 4 ms, while some of the writes are in flight.
            let time = Duration::from_micros(200 * (seed + 1));
            cluster.run_for(time).expect("nothing breaks");
            writes.retain_mut(|(write, _)| matches!(write.try_take(), Some(Ok(_))));
            made.extend(writes.into_iter().map(|(_, path)| path));
            for (n, node) in cluster.nodes().into_iter().enumerate() {
                let keep = match (seed + n as u64) % 3 {
                    0 => Keep::Nothing,
                    1 => Keep::Everything,
                    _ => Keep::Random { seed },
                };
                cluster.crash(node, Some(keep), Duration::from_millis(100));
                assert!(!cluster.is_up(node));
            }
            assert_eq!(cluster.leader(), None, "{leader} led");
        }
        let leader = cluster.run_until(LONG, |it| it.leader()).expect("one is elected");
        let client = cluster.client(leader).expect("it runs");
        for path in made {
            let found = answer(&mut cluster, client.exists(&path, Consistency::Linearizable));
            assert!(found.expect("a leader is there").is_some(), "{path} is lost");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_is_cut_off_answers_nothing_linearizable_until_it_heals() {
    let mut cluster = Cluster::builder().seed(3).build().expect("possible");
    let leader = cluster.run_until(LONG, |it| it.leader()).expect("one is elected");
    let others: Vec<_> = cluster.nodes().into_iter().filter(|id| *id != leader).collect();
    for other in &others {
        cluster.cut(leader, *other);
    }
    let client = cluster.client(leader).expect("it runs");
    let mut read = client.exists(&Path::root(), Consistency::Linearizable);
    cluster.run_for(Duration::from_secs(3)).expect("nothing breaks");
    assert!(!matches!(read.try_take(), Some(Ok(_))), "nobody confirmed it");
    let next = cluster.leader().expect("the others elect one");
    assert_ne!(next, leader);
    let away = cluster.client(next).expect("it runs");
    let write = away.create(&path("/a"), "", CreateMode::Persistent);
    answer(&mut cluster, write).expect("it has a majority");
    cluster.run_until(LONG, |it| it.agree(&others).then_some(())).expect("both apply the write");
    assert!(!cluster.agree(&cluster.nodes()));
    cluster.heal();
    let nodes = cluster.nodes();
    cluster.run_until(LONG, |it| it.agree(&nodes).then_some(())).expect("it catches up");
    cluster.kill(leader);
    assert_eq!(cluster.is_dead(leader), Some("killed"));
    // The injected faults are the cuts of two links in both directions, and the kill. No seed
    // reproduces them, so the report of a violation lists them.
    assert_eq!(cluster.by_hand().len(), 5);
    let told = cluster.violation("any", "a promise").to_string();
    assert!(told.contains(&format!("{leader} killed at")), "{told}");
}

/// An application that counts its polls, and records its clock.
struct Counter(Rc<Cell<u64>>, Rc<Cell<Duration>>);

impl Application for Counter {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.0.set(self.0.get() + 1);
        assert_eq!(at.client.now(), at.now, "handles have the clock of their member");
        self.1.set(self.1.get().max(at.now));
    }
}

#[test]
#[ignore = "slow"]
fn an_application_is_polled_regularly_and_restarts_with_its_process() {
    let (polls, latest, starts) =
        (Rc::new(Cell::new(0)), Rc::new(Cell::new(Duration::ZERO)), Rc::new(Cell::new(0)));
    let seen = (Rc::clone(&polls), Rc::clone(&latest), Rc::clone(&starts));
    let mut cluster = Cluster::builder()
        .nodes(1)
        .polled_application(move |_| {
            seen.2.set(seen.2.get() + 1);
            Counter(Rc::clone(&seen.0), Rc::clone(&seen.1))
        })
        .build()
        .expect("possible");
    cluster.run_for(Duration::from_secs(1)).expect("nothing breaks");
    // An application is polled at least every 10 ms. The upper bound only rules out a busy loop.
    assert!((100..300).contains(&polls.get()), "{}", polls.get());
    assert_eq!(starts.get(), 1);
    let node = cluster.nodes()[0];
    cluster.crash(node, None, Duration::from_millis(500));
    cluster.run_for(Duration::from_secs(1)).expect("nothing breaks");
    // `clock` returns the number of the member's starts, and its monotonic time.
    assert_eq!((starts.get(), cluster.clock(node).map(|it| it.0)), (2, Some(2)));
    assert!(latest.get() <= Duration::from_secs(1), "the clock starts again, too");
}

#[test]
#[ignore = "slow"]
fn a_founder_is_replaced_under_load_even_if_it_is_the_only_one() {
    let sizes = length::pick(2, 3);
    for (seed, nodes) in [(0, 1), (1, 3), (2, 5)].into_iter().take(sizes) {
        // Each `Churn` adds a new voter, and removes another member.
        let faults = Faults::none().every(FaultKind::Churn, Duration::from_secs(1));
        let mut cluster = Cluster::builder()
            .seed(seed)
            .nodes(nodes)
            .faults(faults)
            .polled_application(|_| Writer::default())
            .build()
            .expect("possible");
        let founders = cluster.nodes();
        let stays = |it: &Cluster| founders.iter().filter(|id| it.members().contains(id)).count();
        let most = founders.len();
        cluster
            .run_until(Duration::from_secs(120), |it| (stays(it) < most).then_some(()))
            .expect("one of them goes");
        let gone = founders.iter().find(|id| !cluster.members().contains(id));
        assert!(cluster.is_leaving(*gone.expect("one is gone")));
        assert!(cluster.changes() >= 1, "{}", cluster.changes());
        cluster.heal();
        cluster
            .run_until(LONG, |it| it.agree(&it.members()).then_some(()))
            .expect("those that are there agree");
    }
}

/// An application that writes continuously, at most 50 times per second.
#[derive(Default)]
pub(super) struct Writer {
    write: Option<Completion<crate::client::Written>>,
    next: Duration,
}

impl Application for Writer {
    fn poll(&mut self, at: &mut Instance<'_>) {
        let path = path("/written");
        let create = || at.client.create(&path, "", CreateMode::Persistent);
        let write = self.write.get_or_insert_with(create);
        if at.now >= self.next && write.try_take().is_some() {
            self.write = Some(at.client.set(&path, "again", None));
            self.next = at.now + Duration::from_millis(20);
        }
    }
}

/// The guarantees depend on honest syncs. A disk that lies must lead to a violation, to a damaged
/// store, or to a rollback that the peers detect.
#[test]
#[ignore = "slow"]
fn a_disk_that_lies_is_detected() {
    let seeds = length::pick(2, 10);
    let mut found_out = 0;
    for seed in 0..seeds {
        let faults = Faults::none().every(FaultKind::LyingSync, Duration::from_secs(3));
        let mut cluster = Cluster::builder()
            .seed(seed)
            .faults(faults)
            .polled_application(|_| Writer::default())
            .build()
            .expect("possible");
        let held = cluster.run_for(Duration::from_secs(30));
        // Destructive faults affect only the victims, a minority, which here is one member.
        let why = cluster.is_dead(cluster.victims()[0]).unwrap_or_default();
        let told = ["older copy", "were lost", "is corrupt"].iter().any(|it| why.contains(it));
        found_out += u64::from(held.is_err() || told);
    }
    // The lie must be detected for at least 80% of the seeds.
    assert!(found_out >= seeds * 8 / 10, "{found_out}");
}

/// Measures the latency of sequential writes under one fault. Returns `None` if they get no
/// response.
fn write_under(kind: FaultKind, nodes: u64, strengths: &Strengths) -> Option<Duration> {
    let (id, lasts) = (FaultId { kind, number: 0 }, Duration::from_secs(60));
    // The fault lasts for the whole measurement. `draw` is the random value that selects its
    // members.
    let event = FaultEvent { id, at: Duration::ZERO, lasts, draw: 1 };
    let faults = Faults::scripted(vec![event]).strengths(strengths.clone());
    let mut cluster = Cluster::builder().nodes(nodes).faults(faults).build().expect("possible");
    cluster.run_for(Duration::from_secs(5)).expect("nothing breaks");
    let (began, client) = (cluster.now(), cluster.client(cluster.leader()?)?);
    for number in 0..WRITES {
        let path = path(&format!("/{number}"));
        let mut write = client.create(&path, "", CreateMode::Persistent);
        cluster.run_until(Duration::from_secs(10), |_| write.try_take()?.ok()).ok()?;
    }
    Some((cluster.now() - began) / WRITES)
}

/// The number of writes over which `write_under` averages.
const WRITES: u32 = 20;

#[test]
#[ignore = "slow"]
fn faults_are_as_strong_as_they_are_set() {
    let ms = Duration::from_millis;
    // Each range has one value, so that the effect of each fault is known. `loss_ppm` is in parts
    // per million, so all frames are lost.
    let strengths = Strengths {
        distribution: Some(Distribution::Constant),
        delay: ms(40)..=ms(40),
        loss_ppm: u32::MAX..=u32::MAX,
        io_time: ms(20)..=ms(20),
        sync_time: ms(70)..=ms(70),
        ..Strengths::default()
    };
    // A round trip takes twice 40 ms, and a write with its sync about 20 + 70 ms.
    let delayed = write_under(FaultKind::Delay, 3, &strengths).expect("it arrives");
    assert!((ms(80)..ms(100)).contains(&delayed), "there and back: {delayed:?}");
    let slow = write_under(FaultKind::SlowDisk, 1, &strengths).expect("it is written");
    assert!((ms(85)..ms(190)).contains(&slow), "a write and a sync: {slow:?}");
    assert_eq!(write_under(FaultKind::Loss, 3, &strengths), None);
}

/// The members still know a client's connections from before its restart, and must not respond on
/// those. Each of the three machines runs one client, which restarts with the member on that
/// machine and reads once per start.
#[test]
#[ignore = "slow"]
fn a_remote_client_is_answered_at_once_after_each_restart() {
    let answered = Rc::new(Cell::new(0));
    let count = Rc::clone(&answered);
    let builder = Cluster::builder().outside(true).application(move |_| {
        let count = Rc::clone(&count);
        Program::new(move |client| async move {
            let read = client.exists(&Path::root(), Consistency::Linearizable).await;
            count.set(count.get() + u32::from(read.is_ok()));
        })
    });
    let mut cluster = builder.build().expect("possible");
    cluster.run_until(LONG, |_| (answered.get() == 3).then_some(())).expect("all are answered");
    let follower = cluster.nodes().into_iter().find(|it| Some(*it) != cluster.leader());
    for restart in 1..=10 {
        cluster.crash(follower.expect("two follow"), None, Duration::from_millis(1));
        cluster.run_for(Duration::from_secs(2)).expect("nothing breaks");
        assert_eq!(answered.get(), 3 + restart, "restart {restart}");
    }
}

#[test]
#[ignore = "slow"]
fn an_idle_remote_client_renews_a_short_lease_of_a_long_session_on_time() {
    let ttl = Duration::from_secs(2);
    let granted = Rc::new(RefCell::new(None));
    let slot = Rc::clone(&granted);
    let builder = Cluster::builder().nodes(1).outside(true).application(move |_| {
        let slot = Rc::clone(&slot);
        Program::new(move |client| async move {
            let session = client.open_session(2 * LONG).await.expect("it is opened");
            let lease = session.grant_lease(ttl).await.expect("it is granted");
            *slot.borrow_mut() = Some((session, lease));
        })
    });
    let mut cluster = builder.build().expect("possible");
    let (_session, lease) = cluster.run_until(LONG, |_| granted.take()).expect("it is granted");
    let mut deadlines = BTreeSet::new();
    let renewed = cluster.run_until(LONG, |_| {
        deadlines.insert(lease.until());
        (deadlines.len() > 10).then_some(())
    });
    renewed.expect("it is renewed");
    let deadlines = Vec::from_iter(deadlines);
    // Keep-alives are due every third of the TTL, so a gap of over two fifths is late. The
    // simulator breaks the connections of remote clients at random.
    let late = deadlines.windows(2).filter(|it| it[1] - it[0] > ttl * 2 / 5);
    assert!(late.count() <= 1, "only a broken connection may delay one: {deadlines:?}");
}

//! The column "cost" of docs/jobs.md. Each entry is rebuilt from the requests of workers.
//!
//! For each row, the test runs the recipe that the first column names, counts the requests that the
//! member receives, and formats the counts in the words of the manual. Where a cost has a fixed and
//! a variable part, it measures two sizes and takes the difference.

use std::time::Duration;

use futures_util::future::{join, try_join_all};
use quorate::{Error, Service, service::Lock, tree::List};

use super::{
    schedules::writes_of_runs,
    world::{Cost, Count, World},
};

#[test]
fn every_cost_in_the_manual_is_the_measured_one() {
    let manual = include_str!("../../../docs/jobs.md");
    let table = manual.lines().skip_while(|line| !line.ends_with("| cost |"));
    // Skip the heading and the line below it. In a row, cell 1 is the need, and cell 4 the cost.
    let rows: Vec<_> = table.skip(2).take_while(|line| line.starts_with('|')).collect();
    assert!(!rows.is_empty());
    let mut wrong = Vec::new();
    for row in rows {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let measured = Scene::new().measure(cells[1]);
        if measured != cells[4] {
            wrong.push(format!("{}: {measured}", cells[1]));
        }
    }
    assert!(wrong.is_empty(), "the manual differs from {wrong:#?}");
}

/// A new world for one row, with services on two workers: the measured one, and its rival.
struct Scene {
    world: World,
    service: Service,
    other: Service,
}

impl Scene {
    fn new() -> Self {
        let mut world = World::new();
        world.set_step_ms(100);
        let [_, service] = world.warm_services();
        let [_, other] = world.warm_services();
        // A service looks up the znode that describes its session to operators every 5 s, which
        // would count as a read. After this wait, each measurement ends before the next lookup.
        world.run(6);
        world.set_step_ms(1);
        Self { world, service, other }
    }

    /// Returns the text that the column "cost" must have in the row for `need`.
    fn measure(&mut self, need: &str) -> String {
        let service = self.service.clone();
        match need {
            "one instance runs a job" => {
                let lead = self.writes(|| service.lead("/a", |_| async {}));
                assert_eq!(self.writes(|| service.lead_with("/b", "x", |_| async {})), lead);
                format!("{lead} writes per term")
            }
            "ask whether this instance leads" => self.candidate(),
            "find the leader" => {
                let leader = self.wait(service.follow_leader("/a"));
                self.assert_local(|| leader.get());
                "local reads".into()
            }
            "one at a time" => {
                let writes = self.locks([service.lock("/a"), service.try_lock("/b")]);
                assert_eq!(self.writes(|| service.with_lock("/c", |_| async {})), writes);
                format!("{writes} writes")
            }
            "many readers or one writer" => {
                let writes = self.locks([service.read_lock("/a"), service.write_lock("/b")]);
                format!("{writes} writes")
            }
            "at most N at a time" => self.semaphore(),
            "share work" => {
                // The larger join moves ten more partitions. What the moves do not explain is the
                // fixed cost of a join.
                let few = Self::new().join_group(10);
                let each = (self.join_group(20) - few) / 10;
                format!("{each} writes per move, and {} per join", few - 10 * each)
            }
            "a periodic job" => {
                let run = writes_of_runs(1, 1);
                // Among several instances, the leader of a schedule resigns after 32 runs, so these
                // runs include one handover.
                let handover = writes_of_runs(5, 32) - 32 * run;
                format!("{run} writes per run; up to {handover} per [handover]({TURNS})")
            }
            "wait for N instances" => self.barrier(),
            "change several znodes" => {
                let swap = async |tx: quorate::service::Transaction| {
                    let [a, b] = [tx.get("/a").await?, tx.get("/b").await?];
                    tx.put("/a", b.unwrap_or_default())?;
                    tx.put("/b", a.unwrap_or_default())
                };
                let cost = self.cost(|| service.transact(swap));
                format!(
                    "{} reads and {} write per attempt, for two znodes",
                    cost.reads, cost.writes
                )
            }
            "read, modify and write" => {
                // Both znodes are created first, so that only their updates are measured.
                self.wait(service.put("/a", "x"));
                self.wait(service.counter("/b").add(1));
                let update = self.cost(|| service.update("/a", |_| "y"));
                assert_eq!(self.cost(|| service.counter("/b").add(1)), update);
                format!("{} reads and {} write per attempt", update.reads, update.writes)
            }
            "create if absent" => format!("{} write", self.writes(|| service.create("/a/b", "x"))),
            "a value that expires" => {
                let put = || service.put_with_ttl("/a/b", "x", Duration::from_secs(60));
                format!("{} write", self.writes(put))
            }
            "unique numbers" => {
                let ids = service.ids("/a", 10);
                // 30 ids are three blocks of ten.
                let writes: u64 = (0..30).map(|_| self.writes(|| ids.next())).sum();
                format!("{} write per block", writes.div_ceil(3))
            }
            "discover instances" => {
                let _first = self.wait(self.other.register("/a", "x"));
                let living = self.wait(service.living("/a"));
                self.assert_local(|| living.get());
                format!("{} write, and local reads", self.writes(|| service.register("/a", "y")))
            }
            "share a setting" => {
                let value = self.wait(service.follow("/a/b"));
                let tree = self.wait(service.follow_tree("/a"));
                let writes = self.writes(|| service.put("/a/b", "x"));
                self.assert_local(|| (value.get(), tree.get()));
                format!("{writes} write, and local reads")
            }
            "keep a copy of a subtree" => {
                let mut mirror = self.wait(service.mirror("/a"));
                self.wait(service.put("/a/b", "x"));
                assert!(mirror.next_timeout(Duration::ZERO).is_some());
                self.assert_local(|| mirror.znodes().len());
                "local reads".into()
            }
            "read or delete many values" => self.subtree(),
            _ => panic!("the cost of {need:?} has no test"),
        }
    }

    fn candidate(&mut self) -> String {
        let service = self.service.clone();
        let writes = self.writes(async || {
            let candidate = service.join_election("/a", "x").await?;
            candidate.elected().await?;
            candidate.resign().await
        });
        let candidate = self.wait(service.join_election("/a", "x"));
        self.wait(candidate.elected());
        self.assert_local(|| assert!(candidate.is_leader()));
        format!("{writes} writes per term; asking is local")
    }

    /// Returns the writes that each of `locks` takes, with a closure and with a guard.
    fn locks(&mut self, locks: [Lock; 2]) -> u64 {
        let mut writes = Vec::new();
        for lock in locks {
            writes.push(self.writes(|| lock.run(|_| async {})));
            writes.push(self.writes(async || lock.acquire().await?.release().await));
        }
        assert_eq!(writes, [writes[0]; 4]);
        writes[0]
    }

    fn semaphore(&mut self) -> String {
        let lock = self.service.semaphore("/a", 1);
        // `permits` takes the semaphore's limit, and the number of permits to acquire.
        let free = self.locks([lock.clone(), self.service.permits("/b", 3, 1)]);
        let permits = self.service.permits("/c", 3, 2);
        let further = self.writes(|| permits.run(|_| async {})) - free;
        let other = self.other.clone();
        let held = self.wait(other.semaphore("/a", 1).acquire());
        let release = async {
            other.sleep(Duration::from_millis(50)).await.unwrap();
            held.release().await.unwrap();
        };
        // One write is the release by the other holder.
        let waited = self.writes(async || join(lock.run(|_| async {}), release).await.0) - 1;
        format!("{free} writes; {waited} after a wait; {further} more per further permit")
    }

    /// Returns the writes with which a second instance joins a group and takes `moves` partitions.
    fn join_group(&mut self, moves: u32) -> u64 {
        self.world.set_step_ms(10);
        let starts = Count::default();
        let [_, second] = [&self.service, &self.other].map(|service| {
            let starts = starts.clone();
            self.world.cost(|world| {
                world.spawn(service.partitions("/a", 2 * moves, move |_, term| async move {
                    starts.add(1);
                    term.stopping().await;
                }));
                world.run(2)
            })
        });
        // The first instance has started all partitions, and the second has restarted half.
        assert_eq!(starts.get(), 3 * u64::from(moves));
        second.writes
    }

    /// Returns the cost of a further participant. The last to arrive needs fewer reads.
    fn barrier(&mut self) -> String {
        let service = self.service.clone();
        let [two, three] = [2, 3].map(|size| {
            let round =
                || try_join_all((0..size).map(|_| service.barrier(format!("/{size}"), size)));
            // The first round is not measured, so that the creation of the path does not count.
            self.wait(round());
            self.cost(round)
        });
        format!("{} write and {} reads each", three.writes - two.writes, three.reads - two.reads)
    }

    /// Returns the cost of the most expensive of a list, a scan and a deletion of 2,000 znodes.
    fn subtree(&mut self) -> String {
        let service = self.service.clone();
        let puts = Vec::from_iter((0..2_000).map(|name| service.put(format!("/a/{name}"), "")));
        for put in puts {
            self.wait(put);
        }
        let list = self.cost(|| service.list("/a"));
        let scan = self.cost(async || {
            let mut scan = service.scan(List::of("/a".parse().unwrap())).await?;
            while scan.next().await.transpose()?.is_some() {}
            Ok(())
        });
        let delete = self.cost(|| service.delete_tree("/a"));
        let requests = [list, scan, delete].map(|cost| cost.reads + cost.writes);
        // The tree has 2,000 znodes.
        format!("{} request per 1,000 znodes", requests.iter().max().unwrap().div_ceil(2))
    }

    /// Checks that `read` sends no request.
    fn assert_local<T>(&mut self, read: impl FnOnce() -> T) {
        assert_eq!(self.world.cost(|_| read()), Cost { writes: 0, reads: 0 });
    }

    fn writes<T, F: Future<Output = Result<T, Error>>>(&mut self, call: impl FnOnce() -> F) -> u64 {
        self.cost(call).writes
    }

    fn cost<T, F: Future<Output = Result<T, Error>>>(&mut self, call: impl FnOnce() -> F) -> Cost {
        self.world.cost(|world| world.wait(call()).unwrap())
    }

    fn wait<T>(&mut self, call: impl Future<Output = Result<T, Error>>) -> T {
        self.world.wait(call).unwrap()
    }
}

/// The target of the link in the manual's row for schedules.
const TURNS: &str = "design/schedules.md#terms-and-turns";

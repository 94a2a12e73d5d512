//! A cluster that starts on the stores or the backup of an earlier release raises its rules to
//! those of 0.10, the *floor*, and then serves: also across crashes, and with a member absent.
//!
//! The members run on virtual time, and their disks are in memory. The stored logs end beyond their
//! commit indexes, so the members must apply those ends under the old rules before they change.

#![expect(clippy::disallowed_methods, reason = "the stores are real files")]

use std::{collections::BTreeMap, fs, path::Path as Dir, sync::Arc, time::Duration};

use fixtures::world::{World, numbers};
use quorate::{
    Bytes, ClusterId, Config, Host, NodeId, Path, Service,
    client::{Completion, Written},
    internal::{Fault, Fs as _, Keep, MemoryFs},
    options::{ConfigBuilder, Release},
    tree::{List, Op},
    wal::WalOptions,
};
use testkit::length;

use super::releases::{FLOOR, NEWEST_RULES, first_host, listing, path, stores};

for_releases!(V0_1.., stores_serve_under_the_floor_until_the_upgrade_is_finished);

fn stores_serve_under_the_floor_until_the_upgrade_is_finished(release: Release) {
    let mut cluster = Cluster::new(release, Source::Stores, |config| config);
    cluster.start_all();
    cluster.await_ready();
    cluster.write_everywhere();
    cluster.world.run_for(Duration::from_secs(5));
    assert_eq!(cluster.check_converged(), FLOOR);

    let client = first_host(&cluster.world).client();
    cluster.world.finish(client.finish_upgrade()).expect("all members run this release");
    assert_eq!(cluster.check_converged(), NEWEST_RULES);
}

for_releases!(V0_1.., two_members_serve_under_the_floor_until_the_third_returns);

fn two_members_serve_under_the_floor_until_the_third_returns(release: Release) {
    // The stores of the members differ in their snapshots and commit indexes.
    for absent in numbers() {
        let mut cluster =
            Cluster::new(release, Source::Stores, |config| config.upgrade_delay(DELAY));
        for id in numbers().into_iter().filter(|id| *id != absent) {
            cluster.start(id);
        }
        cluster.await_ready();
        cluster.write_everywhere();
        let client = first_host(&cluster.world).client();
        cluster.world.finish(client.finish_upgrade()).expect_err("a member may still run 0.10");
        cluster.world.run_for(2 * DELAY);
        assert_eq!(cluster.check_converged(), FLOOR, "without member {absent}");

        cluster.start(absent);
        cluster.await_ready();
        cluster.write_everywhere();
        cluster.world.run_for(2 * DELAY);
        assert_eq!(cluster.check_converged(), NEWEST_RULES, "after member {absent} has returned");
    }
}

for_releases!(V0_1.., a_restored_cluster_serves_until_a_lost_founder_returns);

/// A restore needs all founders, so one is lost only once there is a leader.
fn a_restored_cluster_serves_until_a_lost_founder_returns(release: Release) {
    let mut cluster = Cluster::new(release, Source::Backup, |config| config);
    cluster.start_all();
    cluster.world.until(has_leader);
    let [.., absent] = cluster.world.roles();
    cluster.crash(absent, Keep::Nothing);
    cluster.await_ready();
    cluster.write_everywhere();

    cluster.start(absent);
    cluster.await_ready();
    cluster.write_everywhere();
    assert!(cluster.check_converged() >= FLOOR);
}

for_releases!(V0_1.., stores_survive_a_power_cut_around_the_raise);

fn stores_survive_a_power_cut_around_the_raise(release: Release) {
    sweep_power_cuts(release, Source::Stores);
}

for_releases!(V0_1.., a_restore_survives_a_power_cut_around_the_raise);

fn a_restore_survives_a_power_cut_around_the_raise(release: Release) {
    sweep_power_cuts(release, Source::Backup);
}

for_releases!(V0_1.., stores_allow_short_sessions_after_the_raise);

/// The rules before 0.5 ignore the command that allows them.
fn stores_allow_short_sessions_after_the_raise(release: Release) {
    const TTL: Duration = Duration::from_millis(700);
    let mut cluster = Cluster::new(release, Source::Stores, |config| config.fast_takeover(TTL));
    cluster.start_all();
    let service = Service::new(first_host(&cluster.world).client());
    let holding = service.with_lock("/short", |_| std::future::pending::<()>());
    let _task = cluster.world.executor.spawn(holding);
    cluster.world.until(|world| {
        let view = first_host(world).node().view();
        let claims = view.list(&List::of(path("/short"))).map(|page| page.children);
        claims.unwrap_or_default().iter().any(|claim| {
            let (_, stat) = view.read(&path(&format!("/short/{}", claim.name))).expect("a claim");
            stat.owner.and_then(|owner| view.lease(owner)).is_some_and(|lease| lease.ttl == TTL)
        })
    });
}

/// Cuts the power at one disk operation after another, from the election until a write has been
/// acknowledged before the cut. The cut stops either the first member to reach it, or all members.
fn sweep_power_cuts(release: Release, source: Source) {
    let mut cuts_below_floor = 0;
    for operation in 1.. {
        // A short run alternates between the two kinds of cut.
        let kinds = length::pick(vec![operation % 2 == 0], vec![false, true]);
        let cuts =
            kinds.into_iter().map(|stops_all| cut_power(release, source, operation, stops_all));
        let cuts: Vec<Cut> = cuts.collect();
        cuts_below_floor += cuts.iter().filter(|cut| cut.is_below_floor).count();
        if cuts.iter().any(|cut| cut.follows_write) {
            println!("{operation} operations, {cuts_below_floor} cuts below the floor");
            break;
        }
    }
    assert_eq!(cuts_below_floor > 0, release < FLOOR);
}

/// The moment of a power cut.
struct Cut {
    /// Whether a member had not applied the raise yet.
    is_below_floor: bool,
    /// Whether a write had been acknowledged.
    follows_write: bool,
}

fn cut_power(release: Release, source: Source, operation: u64, stops_all: bool) -> Cut {
    println!("a cut at operation {operation}; it stops all members: {stops_all}");
    let mut cluster = Cluster::new(release, source, |config| config);
    cluster.start_all();
    cluster.world.until(has_leader);
    for disk in cluster.disks.values() {
        disk.arm(&[Fault::PowerCut(operation)]);
    }
    let deadline = cluster.world.now() + Duration::from_secs(10);
    while cluster.world.servers.values().all(|server| server.ended.is_none()) {
        assert!(cluster.world.now() < deadline, "no member has reached the cut");
        cluster.submit_writes();
        cluster.world.step();
    }
    cluster.collect_writes();
    let cut = Cut {
        is_below_floor: numbers().iter().any(|id| cluster.world.status(*id).release < FLOOR),
        follows_write: !cluster.acknowledged.is_empty(),
    };

    for id in numbers() {
        if stops_all || cluster.world.server(id).ended.is_some() {
            cluster.crash(id, Keep::Random { seed: operation * 3 + id.as_u64() });
            cluster.start(id);
        } else {
            cluster.disks[&id].arm(&[]);
        }
    }
    cluster.submit_writes();
    cluster.await_ready();
    cluster.write_everywhere();
    let rules = cluster.check_converged();
    match source {
        Source::Stores => assert_eq!(rules, FLOOR),
        // Its first leader takes a restored cluster to the newest rules, unless the cut stops it.
        Source::Backup => assert!(rules >= FLOOR),
    }
    cut
}

fn has_leader(world: &World) -> bool {
    world.servers.values().any(|server| server.host.node().is_leader())
}

/// The data on which a cluster starts.
#[derive(Clone, Copy)]
enum Source {
    /// The log directories of the three founders.
    Stores,
    /// The backup of that cluster, which three new founders restore.
    Backup,
}

/// Three members, their disks, and the writes that were made through them.
struct Cluster {
    world: World,
    configs: BTreeMap<NodeId, Config>,
    disks: BTreeMap<NodeId, MemoryFs>,
    /// The znodes that the earlier release listed after a restore.
    stored_znodes: String,
    pending: Vec<(Path, Completion<Written>)>,
    acknowledged: Vec<Path>,
    submitted: u64,
}

impl Cluster {
    /// Prepares the disks, and starts no member.
    fn new(
        release: Release,
        source: Source,
        configure: fn(ConfigBuilder) -> ConfigBuilder,
    ) -> Self {
        let stored = stores(release);
        let mut configs = BTreeMap::new();
        let mut disks = BTreeMap::new();
        for id in numbers() {
            let disk = MemoryFs::new();
            let config = match source {
                Source::Stores => {
                    load(&stored.join(id.to_string()), &disk);
                    Config::founding(ClusterId::named("stores"), id, numbers())
                }
                Source::Backup => {
                    let backup = Bytes::from(fs::read(stored.join("backup")).expect("the backup"));
                    Config::restoring(ClusterId::named("restored"), id, numbers(), [backup])
                }
            };
            configs.insert(id, configure(config).seed(id.as_u64()).build().expect("in range"));
            disks.insert(id, disk);
        }

        let mut world = World::default();
        // With one turn in each step, a message takes a step, so the members pass the raise apart.
        world.step_time = Duration::from_millis(25);
        world.wall_ms = Some(1_800_000_000_000);
        Self {
            world,
            configs,
            disks,
            stored_znodes: fs::read_to_string(stored.join("backup.expected")).expect("the listing"),
            pending: Vec::new(),
            acknowledged: Vec::new(),
            submitted: 0,
        }
    }

    fn start_all(&mut self) {
        for id in numbers() {
            self.start(id);
        }
    }

    fn start(&mut self, id: NodeId) {
        let config = self.configs[&id].clone();
        let mut options = WalOptions::default();
        // Preallocating the default size would take most of a test's time.
        options.segment_bytes = 64 << 10;
        let mut draw = self.world.entropy();
        options.entropy = Some([draw(), draw()].concat().try_into().expect("32 bytes"));
        let disk = Arc::new(self.disks[&id].clone());
        let opened =
            quorate::internal::open_wal(disk, Dir::new(DATA), config.cluster(), id, options);
        self.world.add(Host::builder(config), opened.expect("the log opens"));
    }

    fn crash(&mut self, id: NodeId, keep: Keep) {
        // The crash comes first, so that the drop of the host cannot write.
        self.disks[&id].crash(keep);
        self.world.servers.remove(&id);
    }

    /// Runs until all running members are ready, which none may be below the floor.
    fn await_ready(&mut self) {
        self.world.until(|world| {
            let mut are_ready = true;
            for (id, server) in &world.servers {
                assert_eq!(server.ended, None, "member {id}");
                let status = world.status(*id);
                let is_ready = status.check_ready().is_ok();
                assert!(!is_ready || status.release >= FLOOR, "{status:?}");
                are_ready &= is_ready;
            }
            are_ready
        });
    }

    /// Starts a put through each running member. The rules before 0.3 lack that operation.
    fn submit_writes(&mut self) {
        for server in self.world.servers.values() {
            self.submitted += 1;
            let path = path(&format!("/new/{}", self.submitted));
            let put = Op::Put { path: path.clone(), data: "new".into() };
            self.pending.push((path, server.host.client().txn(put.into())));
        }
    }

    fn collect_writes(&mut self) {
        self.pending.retain_mut(|(path, write)| {
            let Some(result) = write.try_take() else { return true };
            if result.is_ok() {
                self.acknowledged.push(path.clone());
            }
            false
        });
    }

    /// Writes through each running member, which must succeed.
    fn write_everywhere(&mut self) {
        let earlier = self.pending.len();
        self.submit_writes();
        for (path, write) in self.pending.split_off(earlier) {
            self.world.finish(write).expect("a ready member accepts a write");
            self.acknowledged.push(path);
        }
    }

    /// Checks that the running members reach the same state, with the stored znodes and all
    /// acknowledged writes. Returns the rules of that state.
    fn check_converged(&mut self) -> Release {
        // Sessions cause entries all the time, so each step must complete its entry everywhere.
        self.world.turns_per_step = 8;
        self.world.until(|world| {
            let status = first_host(world).node().status();
            let mut all = world.servers.keys().map(|id| world.status(*id));
            all.all(|other| other.applied == status.applied && other.last_index == status.applied)
        });
        self.world.turns_per_step = 1;
        self.collect_writes();

        let first = first_host(&self.world).node().status();
        for (id, server) in &self.world.servers {
            let status = self.world.status(*id);
            assert_eq!((status.digest, status.release), (first.digest, first.release), "{id}");
            assert_eq!(status.divergence, None, "member {id}");
            let view = server.host.node().view();
            for path in &self.acknowledged {
                assert!(view.read(path).is_ok(), "member {id} has lost {path}");
            }
            // `/last` is the writer's last znode, which only its log has.
            for subtree in ["/a", "/quota", "/last"] {
                let znodes = listing(&view, &path(subtree));
                assert!(self.stored_znodes.contains(&znodes), "member {id} has {znodes}");
            }
        }
        first.release
    }
}

/// Copies the files of a store to `disk`.
fn load(store: &Dir, disk: &MemoryFs) {
    let data = Dir::new(DATA);
    disk.create_dir(data).expect("a working disk");
    for entry in fs::read_dir(store).expect("a store") {
        let entry = entry.expect("a file");
        disk.put(&data.join(entry.file_name()), &fs::read(entry.path()).expect("a readable file"));
    }
}

/// The directory of a member on its disk.
const DATA: &str = "data";
/// The `upgrade_delay` of the test that waits for its end.
const DELAY: Duration = Duration::from_secs(1);

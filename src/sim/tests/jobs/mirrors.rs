//! Mirrors on members and on remote clients, whose every batch is compared with the tree.

use testkit::length;

use super::{
    fixtures::{add_remote_client, everyone, sole_member},
    operating::path,
    *,
};
use crate::{
    config::Limits,
    cost::Spent,
    op::{Acl, Identities, Op, Rights, Txn},
    sim::{
        check::mirror::{CheckedMirror, SubtreeStates},
        rng::Rng,
    },
};

const ROOT: &str = "/t";

struct Scene {
    fleet: Fleet,
    rng: Rng,
    states: SubtreeStates,
    /// Each mirror with the index of its machine.
    mirrors: Vec<(usize, CheckedMirror)>,
    changes_acls: bool,
}

impl Scene {
    /// Starts three servers with a short history and a short log, and a remote client. They are
    /// `Member`s if the seed is odd, and otherwise `Host`s.
    fn new(seed: u64, changes_acls: bool) -> Self {
        let limits =
            Limits { history_count_max: 30, log_tail_bytes_max: 1 << 10, ..Limits::default() };
        let builder = if seed % 2 == 1 { Fleet::members() } else { Cluster::builder() }.seed(seed);
        let mut fleet = Fleet::of(builder.config(move |config| config.limits(limits.clone())));
        add_remote_client(&mut fleet);
        let states = SubtreeStates::new(ROOT);
        let mut scene = Self { fleet, rng: Rng::new(seed), states, mirrors: vec![], changes_acls };
        for machine in [0, 2, 3] {
            scene.add_mirror(machine);
        }
        scene
    }

    fn add_mirror(&mut self, machine: usize) {
        let call = self.fleet.spawn(self.fleet.service(machine).mirror(ROOT));
        while !call.is_finished() {
            self.run(10 * MS);
        }
        self.mirrors.push((machine, CheckedMirror::new(call.take().unwrap())));
    }

    /// Lets time pass, and reads each mirror now and then.
    fn run(&mut self, time: Duration) {
        let end = self.fleet.cluster.now() + time;
        let Self { fleet, states, .. } = self;
        let members = fleet.nodes[..3].to_vec();
        fleet.run(time, |cluster| {
            for node in members.iter().filter_map(|member| cluster.node(*member)) {
                states.record(&node.past());
            }
            cluster.now() >= end
        });
        for (index, (_, mirror)) in (0..).zip(&mut self.mirrors) {
            if self.rng.below(1 + 4 * (index % 3)) == 0 {
                mirror.poll(&self.states);
            }
        }
    }

    /// Submits random transactions through the member `via`, without waiting for them.
    fn write(&mut self, via: usize, count: usize) {
        for _ in 0..count {
            let ops = Vec::from_iter((0..1 + self.rng.below(2)).map(|_| self.random_op()));
            let admin = self.fleet.client(via).with_identities(Identities::superuser());
            drop(admin.txn(Txn::all(ops)));
            self.run(30 * MS);
        }
    }

    fn random_op(&mut self) -> Op {
        let names = ["/t/a", "/t/b", "/t/a/x", "/t/a/y", "/t/b/x", "/t/c", "/other", ROOT];
        let path = path(self.rng.pick(&names).unwrap());
        match self.rng.below(16) {
            0 => Op::DeleteTree { path },
            1..5 => Op::DeleteIfPresent { path },
            5 if self.changes_acls => {
                Op::SetAcl { path, acl: everyone(Rights::WRITE), version: None }
            }
            6..9 if self.changes_acls => Op::SetAcl { path, acl: Acl::open(), version: None },
            _ => Op::Put { path, data: self.rng.below(3).to_string().into() },
        }
    }

    /// Makes the root readable, and checks that all mirrors reach the newest state.
    fn settle(&mut self) {
        self.fleet.cluster.heal();
        self.run(3 * SECOND);
        let root = Op::Put { path: path(ROOT), data: "settled".into() };
        let open = Op::SetAcl { path: path(ROOT), acl: Acl::open(), version: None };
        let admin = self.fleet.client(1).with_identities(Identities::superuser());
        let call = self.fleet.spawn(admin.txn(Txn::all([root, open])));
        self.run(8 * SECOND);
        call.take().unwrap();
        for (machine, checked) in &mut self.mirrors {
            checked.poll(&self.states);
            assert_eq!(checked.mirror.znodes(), self.states.newest(), "on machine {machine}");
            assert_eq!(checked.mirror.error(), None);
        }
    }
}

#[test]
fn each_batch_leads_to_a_state_of_the_tree_through_partitions_compactions_and_acls() {
    for seed in 0..length::pick(2, 60) {
        let mut scene = Scene::new(seed, seed % 2 == 0);
        scene.write(1, 30);
        for isolated in [0, 3, 2] {
            // A further mirror shares the watch of an earlier one, or tries to.
            scene.add_mirror(isolated);
            scene.fleet.isolate(isolated);
            // A short partition is bridged by the history, and a long one is not.
            let count = [10, 90][scene.rng.below(2) as usize];
            scene.write(1, count);
            scene.fleet.cluster.heal();
            scene.write(1, 40);
            scene.settle();
        }
        assert!(scene.mirrors[0].1.batches > 10, "seed {seed}");
    }
}

#[test]
fn a_mirror_reports_the_difference_to_a_cluster_that_was_restored_from_a_backup() {
    let mut scene = Scene::new(1, false);
    scene.mirrors.retain(|(machine, _)| *machine == 3);
    scene.write(1, 20);
    let backup = scene.fleet.backup();
    scene.write(1, 20);
    scene.settle();

    let now = scene.fleet.cluster.now();
    for machine in &mut scene.fleet.cluster.machines[..3] {
        machine.kill(now + SECOND);
        machine.empty_disk();
    }
    scene.fleet.cluster.histories.may_be_several = true;
    scene.fleet.cluster.machines[0].restore(&backup, now).unwrap();
    let before = scene.mirrors[0].1.mirror.zxid();
    for _ in 0..30 {
        scene.run(SECOND);
    }
    let mirror = &scene.mirrors[0].1.mirror;
    assert!(mirror.zxid() > before);
    assert_eq!(mirror.znodes(), scene.states.newest());
}

#[test]
fn a_batch_has_the_own_writes_merged_and_a_cancelled_call_loses_nothing() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    for machine in [0, remote] {
        let service = fleet.service(machine);
        let root = format!("/{machine}");
        let mut mirror = fleet.wait(service.mirror(&root)).unwrap();
        assert_eq!(mirror.next_timeout(Duration::ZERO), Some(Ok(Vec::new())));
        assert!(Polled::new(mirror.changed()).poll().is_pending());

        for data in ["1", "2"] {
            fleet.wait(service.put(format!("{root}/kept"), data)).unwrap();
            fleet.wait(service.put(format!("{root}/brief"), data)).unwrap();
            fleet.wait(service.delete(format!("{root}/brief"))).unwrap();
        }
        let batch = mirror.next_timeout(Duration::ZERO).unwrap().unwrap();
        let paths = Vec::from_iter(batch.iter().map(|change| change.path.to_string()));
        assert_eq!(paths, [root.clone(), format!("{root}/kept")]);
        let kept = batch[1].after.as_ref().unwrap();
        assert_eq!((&kept.data[..], kept.stat.version), (&b"2"[..], 1));

        // A transaction that leaves no difference is no batch.
        fleet.wait(service.put(format!("{root}/brief"), "")).unwrap();
        fleet.wait(service.delete(format!("{root}/brief"))).unwrap();
        assert_eq!(mirror.next_timeout(Duration::ZERO), None);
    }
}

#[test]
fn an_unreadable_root_is_an_error_and_the_end_of_the_member_ends_the_batches() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    fleet.wait(service.put("/t/a", "")).unwrap();
    let mut mirror = fleet.wait(service.mirror(ROOT)).unwrap();
    assert_eq!(mirror.next_timeout(Duration::ZERO).unwrap().unwrap().len(), 2);
    let acl = everyone(Rights::WRITE);
    fleet.wait(fleet.client(0).set_acl(&path(ROOT), acl, None)).unwrap();
    fleet.wait(service.put("/t/a", "new")).unwrap();
    assert!(mirror.error().unwrap().to_string().contains(ROOT));
    assert_eq!(mirror.next_timeout(Duration::ZERO), None);

    fleet.restart(0);
    assert!(matches!(mirror.next_timeout(Duration::ZERO), Some(Err(Error::Closed { .. }))));
    assert_eq!(mirror.next_timeout(Duration::ZERO), None);
}

#[test]
fn the_work_of_a_write_depends_neither_on_the_subtree_nor_on_the_number_of_mirrors() {
    let work = |znodes: usize, count: usize| {
        let mut fleet = sole_member();
        let service = fleet.service(0);
        let puts = (0..znodes).map(|n| Op::Put { path: path(&format!("/t/{n}")), data: "".into() });
        fleet.wait(service.txn(Txn::all(puts))).unwrap();
        let calls = Vec::from_iter((0..count).map(|_| service.mirror(ROOT)));
        let _mirrors = fleet.wait(futures_util::future::try_join_all(calls)).unwrap();
        // The first writes merge the watches.
        for _ in 0..2 {
            fleet.wait(service.put("/t/0", "1")).unwrap();
        }
        let before = Spent::now();
        fleet.wait(service.put("/t/0", "2")).unwrap();
        let reopen = fleet.client(0).set_acl(&path("/t/0"), Acl::open(), None);
        fleet.wait(reopen).unwrap();
        fleet.run_for(SECOND);
        Spent::now().since(before)
    };
    let small = work(1, 1);
    for large in [work(200, 1), work(1, 200)] {
        assert!(large < small * 3 / 2, "{small:?} became {large:?}");
    }
}

//! Mirrors on members and on remote clients, whose every batch is compared with the tree.

use testkit::length;

use super::{
    fixtures::{add_remote_client, everyone, sole_member},
    operating::path,
    *,
};
use crate::{
    base::{
        config::Limits,
        cost::{Spent, Unit},
        op::{Acl, Identities, Op, Rights, Txn},
        path::Path,
    },
    core::request::SubmitError,
    service::Mirror,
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
        let mut scene = Self::without_mirrors(seed, |builder| builder);
        scene.changes_acls = changes_acls;
        for machine in [0, 2, 3] {
            scene.add_mirror(machine);
        }
        scene
    }

    /// Starts those machines on links of 10 Mbit/s, with a subtree whose load takes two seconds.
    fn slow(seed: u64) -> Self {
        let slow_down =
            |builder: Builder| builder.bandwidth(10_000_000).round_trips(|_, _| 20 * MS);
        let mut scene = Self::without_mirrors(seed, slow_down);
        for number in 0..24 {
            let put = scene.fleet.service(2).put(format!("/t/large/{number}"), vec![1; 100_000]);
            scene.fleet.wait(put).unwrap();
        }
        scene
    }

    fn without_mirrors(seed: u64, configure: fn(Builder) -> Builder) -> Self {
        let limits =
            Limits { history_count_max: 30, log_tail_bytes_max: 1 << 10, ..Limits::default() };
        let builder = if seed % 2 == 1 { Fleet::members() } else { Cluster::builder() }.seed(seed);
        let mut fleet =
            Fleet::of(configure(builder).config(move |config| config.limits(limits.clone())));
        add_remote_client(&mut fleet);
        let states = SubtreeStates::new(ROOT);
        Self { fleet, rng: Rng::new(seed), states, mirrors: vec![], changes_acls: false }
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
            0 if path.as_str() != ROOT || !self.is_large() => Op::DeleteTree { path },
            1..5 => Op::DeleteIfPresent { path },
            5 if self.changes_acls => {
                Op::SetAcl { path, acl: everyone(Rights::WRITE), version: None }
            }
            6..9 if self.changes_acls => Op::SetAcl { path, acl: Acl::open(), version: None },
            _ => Op::Put { path, data: self.rng.below(3).to_string().into() },
        }
    }

    fn is_large(&self) -> bool {
        fixtures::children(&self.fleet, "/t/large") > 0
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
        // A reload can lead to reads, then to an error, and only then to a batch.
        for _ in 0..3 {
            for (_, checked) in &mut self.mirrors {
                checked.poll(&self.states);
            }
            self.run(PROMPT);
        }
        for (machine, checked) in &mut self.mirrors {
            assert!(checked.readable() == *self.states.newest(), "on machine {machine}");
            let error = checked.mirror.error();
            assert!(matches!(error, None | Some(Error::Hidden { .. })), "{error:?}");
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
fn a_load_that_outlasts_the_history_completes_and_hides_no_acknowledged_write() {
    for seed in 0..length::pick(1, 20) {
        let mut scene = Scene::slow(seed);
        let service = scene.fleet.service(3);
        let mirror = scene.fleet.spawn(service.mirror(ROOT));
        let followed = scene.fleet.spawn(service.follow_tree(ROOT));
        // The history has the last second.
        scene.write(1, 300);
        assert!(mirror.is_finished() && followed.is_finished(), "seed {seed}: nothing is loaded");
        let mut checked = CheckedMirror::new(mirror.take().unwrap());
        let followed = followed.take().unwrap();

        // The partition outlasts the connection.
        scene.fleet.isolate(3);
        scene.write(1, 400);
        scene.fleet.cluster.heal();
        let mut writes_while_behind = 0;
        for number in 0..40 {
            let data = number.to_string();
            let put = scene.fleet.spawn(service.put("/t/own", data.clone()));
            while !put.is_finished() {
                scene.write(1, 1);
            }
            scene.write(1, 3);
            if put.take().is_err() {
                continue;
            }
            if checked.poll(&scene.states) {
                assert_eq!(checked.mirror.znodes()["/t/own"].data, data, "seed {seed}");
            }
            match followed.error() {
                Some(_) => writes_while_behind += 1,
                None => assert!(followed.latest().get("/t/own") == Some(&data.into()), "{seed}"),
            }
        }
        assert!(writes_while_behind > 0, "seed {seed}: the writes have waited for the reload");
        scene.mirrors.push((3, checked));
        scene.settle();
    }
}

#[test]
fn a_subtree_that_changes_faster_than_the_link_carries_is_an_error() {
    let mut fleet = Fleet::of(Cluster::builder().nodes(1).bandwidth(10_000_000));
    let remote = add_remote_client(&mut fleet);
    let writer = fleet.service(0);
    for number in 0..24 {
        fleet.wait(writer.put(format!("/t/{number}"), vec![1; 100_000])).unwrap();
    }
    let call = fleet.spawn(fleet.service(remote).mirror(ROOT));
    let mut reads = Vec::new();
    for _ in 0..600 {
        if !call.is_finished() {
            drop(writer.put("/t/0", vec![2; 400_000]));
            fleet.run_for(100 * MS);
            reads.push(fleet.spawn(fleet.service(remote).get("/other")));
        }
    }
    fleet.run_for(2 * SECOND);
    assert!(reads.iter().all(|read| read.is_finished()), "other calls wait behind the changes");
    assert!(reads.into_iter().all(|read| read.take() == Ok(None)));
    assert_eq!(call.take().unwrap_err(), Error::ChangesTooFast { path: path(ROOT) });
}

#[test]
fn a_reload_that_is_always_outdated_by_an_acl_is_an_error_once() {
    let mut fleet = Fleet::of(Cluster::builder().nodes(1).bandwidth(10_000_000));
    let remote = add_remote_client(&mut fleet);
    let admin = fleet.client(0).with_identities(Identities::superuser());
    let znode = |number: usize| path(&format!("/t/{number}"));
    for number in 0..100 {
        fleet.wait(fleet.service(0).put(znode(number), vec![1; 30_000])).unwrap();
    }
    let mut mirror = fleet.wait(fleet.service(remote).mirror(ROOT)).unwrap();
    next(&mut fleet, &mut mirror).unwrap();
    let mut results = Vec::new();
    for number in 0..60 {
        fleet.wait(admin.set_acl(&znode(number), everyone(Rights::WRITE), None)).unwrap();
        fleet.run_for(SECOND / 2);
        results.extend(mirror.next_timeout(Duration::ZERO));
    }
    assert_eq!(results, [Err(Error::ChangesTooFast { path: path(ROOT) })]);

    fleet.run_for(15 * SECOND);
    let hidden = next(&mut fleet, &mut mirror);
    assert!(matches!(&hidden, Err(Error::Hidden { paths }) if paths.len() == 60), "{hidden:?}");
}

#[test]
fn a_followed_tree_that_lacks_its_own_write_to_a_hidden_znode_names_it() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    for machine in [0, remote] {
        let service = fleet.service(machine);
        let znode = path(&format!("/t/{machine}"));
        fleet.wait(service.put(&znode, "old")).unwrap();
        let tree = fleet.wait(service.follow_tree(ROOT)).unwrap();
        tree.get();
        fleet.wait(service.client().set_acl(&znode, everyone(Rights::WRITE), None)).unwrap();
        fleet.wait(service.put(&znode, "new")).unwrap();
        let hidden = Some(Error::Hidden { paths: vec![znode.clone()] });
        fleet.expect(Duration::ZERO..=6 * SECOND, || Some(tree.error().unwrap()) == hidden);
        assert_eq!(tree.latest()[&znode], "old");
    }
}

#[test]
fn a_hidden_znode_stays_until_it_is_deleted_and_only_the_mirror_that_has_shown_it_names_it() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    let admin = fleet.client(0).with_identities(Identities::superuser());
    for machine in [0, remote] {
        let service = fleet.service(machine);
        let [root, hidden, gone] =
            ["", "/hidden", "/gone"].map(|end| path(&format!("/{machine}{end}")));
        for znode in [&hidden, &gone] {
            fleet.wait(service.put(znode, "value")).unwrap();
        }
        let mut mirror = fleet.wait(service.mirror(&root)).unwrap();
        let followed = fleet.wait(service.follow_tree(&root)).unwrap();
        assert_eq!(next(&mut fleet, &mut mirror).unwrap().len(), 3);
        assert_eq!(followed.get().len(), 3);

        // The mirror records neither deletion, because it waits for its reload.
        for znode in [&hidden, &gone] {
            fleet.wait(admin.set_acl(znode, everyone(Rights::WRITE), None)).unwrap();
        }
        fleet.wait(admin.delete(&gone, None)).unwrap();
        assert_eq!(mirror.error(), Some(Error::Behind { path: root.clone() }));
        let error = Error::Hidden { paths: vec![hidden.clone()] };
        assert_eq!(next(&mut fleet, &mut mirror), Err(error.clone()));
        assert_eq!(next(&mut fleet, &mut mirror), Ok(vec![gone.clone()]));
        assert_eq!(mirror.znodes()[&hidden].data, "value");
        assert_eq!(mirror.error(), Some(error.clone()));
        fleet.until(|| followed.error().as_ref() == Some(&error));
        assert!(followed.latest().keys().eq([&root, &hidden]));

        let mut later = fleet.wait(service.mirror(&root)).unwrap();
        assert_eq!(next(&mut fleet, &mut later), Ok(vec![root.clone()]));
        assert_eq!(later.error(), None);

        // Several checks find that the znode still exists.
        fleet.run_for(12 * SECOND);
        fleet.wait(admin.delete(&hidden, None)).unwrap();
        assert_eq!(next(&mut fleet, &mut mirror), Ok(vec![hidden.clone()]));
        assert_eq!(mirror.error(), None);
        fleet.until(|| followed.latest().len() == 1);
    }
}

/// Waits for the next batch, and returns its paths.
fn next(fleet: &mut Fleet, mirror: &mut Mirror) -> Result<Vec<Path>, Error> {
    let mut batch = None;
    fleet.until(|| {
        batch = mirror.next_timeout(Duration::ZERO);
        batch.is_some()
    });
    Ok(batch.unwrap()?.into_iter().map(|change| change.path).collect())
}

#[test]
fn the_copies_on_a_member_that_is_cut_off_say_so() {
    let mut fleet = Fleet::new();
    for machine in [0, 2] {
        let service = fleet.service(machine);
        let mirror = fleet.wait(service.mirror(ROOT)).unwrap();
        let followed = fleet.wait(service.follow(ROOT)).unwrap();
        fleet.run_for(10 * SECOND);
        assert_eq!((mirror.error(), followed.error()), (None, None));
        fleet.isolate(machine);
        fleet.expect(2 * SECOND..=6 * SECOND, || mirror.error().is_some());
        assert_eq!(followed.error(), Some(SubmitError::NoLeader.into()));
        fleet.cluster.heal();
        fleet.until(|| mirror.error().is_none());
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
    assert_eq!(mirror.next_timeout(Duration::ZERO), mirror.error().map(Err));
    assert_eq!(mirror.next_timeout(Duration::ZERO), None);

    fleet.restart(0);
    assert!(matches!(mirror.next_timeout(Duration::ZERO), Some(Err(Error::Closed { .. }))));
    assert_eq!(mirror.next_timeout(Duration::ZERO), None);
}

#[test]
fn the_host_copies_the_subtree_of_an_unread_mirror_in_steps() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    let puts = (0..1_000).map(|n| Op::Put { path: path(&format!("/t/{n}")), data: "old".into() });
    fleet.wait(service.txn(Txn::all(puts))).unwrap();
    fleet.run_for(SECOND);
    let mut mirror = fleet.wait(service.mirror(ROOT)).unwrap();
    let [first_second, at_rest] = [(); 2].map(|()| {
        let before = Spent::now();
        fleet.run_for(SECOND);
        Spent::now().since(before)
    });
    assert!(first_second >= at_rest + Unit::Event.time(500), "it holds a view of the tree");

    fleet.wait(service.put("/t/999", "new")).unwrap();
    assert_eq!(next(&mut fleet, &mut mirror).unwrap().len(), 1_001);
    assert_eq!(mirror.znodes()["/t/998"].data, "old");
    assert_eq!(mirror.znodes()["/t/999"].data, "new");
}

#[test]
fn mirrors_that_share_an_unfinished_snapshot_each_get_all_of_it() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    let znode = |number: usize| path(&format!("/t/{number}"));
    for start in (0..9_000).step_by(1_000) {
        let puts = (start..start + 1_000).map(|n| Op::Put { path: znode(n), data: "".into() });
        fleet.wait(service.txn(Txn::all(puts))).unwrap();
    }
    let mut mirrors = [(); 2].map(|()| fleet.wait(service.mirror(ROOT)).unwrap());
    // These writes merge the watches.
    for _ in 0..2 {
        fleet.wait(service.put("/t/1", "1")).unwrap();
    }
    for mirror in &mut mirrors {
        assert_eq!(next(&mut fleet, mirror).unwrap().len(), 9_001);
    }

    let set_acl = |acl| service.client().set_acl(&znode(0), acl, None);
    fleet.wait(set_acl(everyone(Rights::ADMIN))).unwrap();
    for mirror in &mut mirrors {
        assert_eq!(next(&mut fleet, mirror), Err(Error::Hidden { paths: vec![znode(0)] }));
    }
    fleet.wait(set_acl(Acl::open())).unwrap();
    for mirror in &mut mirrors {
        assert_eq!(next(&mut fleet, mirror), Ok(vec![znode(0)]));
        assert_eq!(mirror.error(), None);
    }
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

//! Imports with `--to`, which copy a tree into a running member through ZooKeeper's protocol.
//!
//! A client cannot set a *counter* (a version, an ACL version or the next sequence number), so the
//! import raises it by repeating writes, at most `--counters-max` times for each.

use quorate::tree::CreateMode;

use super::*;

#[test]
fn a_counter_that_is_out_of_reach_fails_the_import_unless_the_loss_is_accepted() {
    // One more than the default of `--counters-max`. The negative counters have wrapped around.
    let high = 10_001;
    for (znode, name) in [
        (Znode { version: high, ..znode("/a") }, "version"),
        (Znode { version: -1, ..znode("/a") }, "version"),
        (Znode { aversion: high, ..znode("/a") }, "ACL version"),
        (Znode { children_made: high, ..znode("/a") }, "sequence number"),
        (Znode { children_made: i32::MIN, ..znode("/a") }, "sequence number"),
    ] {
        let migration = Migration::of(&Snapshot { znodes: &[znode], ..Snapshot::default() });
        let member = migration.start();
        let output = migration.import_to(&member, &[]).unwrap_err();
        assert_contains(&output, &format!("/a: its {name} is 0 instead of"));
        // A limit below the default implies `--accept-loss counters`.
        for options in [["--accept-loss", "counters"], ["--counters-max", "0"]] {
            let output = migration.import_to(&member, &options).unwrap();
            assert_contains(&output, "the trees differ only by the accepted losses");
        }
    }
}

#[test]
fn a_higher_limit_restores_a_counter_but_accepts_no_loss() {
    let znodes = &[Znode { version: 10_002, ..znode("/a") }];
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    let member = migration.start();
    let output = migration.import_to(&member, &["--counters-max", "10001"]).unwrap_err();
    assert_contains(&output, "raise --counters-max to 10002");
    migration.import_to(&member, &["--counters-max", "10002"]).unwrap();
    assert_eq!(member.stat("/a").unwrap().version, 10_002);
}

#[test]
fn duplicate_acl_entries_and_expired_ttl_znodes_are_no_differences() {
    // Raising the ACL version to 100 takes so many writes that a `brief` znode expires in the
    // target before its children are copied.
    let brief = |path| Znode { owner: TTL | 1, aversion: 100, ..znode(path) };
    let twice = Znode { acl: Some(0), ..znode("/twice") };
    let znodes =
        &[brief("/leaf"), brief("/a"), brief("/a/b"), znode("/a/b/c"), znode("/a/d"), twice];
    let migration = Migration::of(&Snapshot { acls: &[DUPLICATES], znodes, sessions: &[] });
    let member = migration.start();
    assert_contains(&migration.import_to(&member, &[]).unwrap(), "the trees are equal");
    assert!(member.stat("/a/b/c").is_some() && member.stat("/a/d").is_some());
    assert_eq!(member.stat("/a/b").unwrap().aversion, 100);
}

#[test]
fn an_unsupported_acl_is_named_and_can_be_skipped_or_mapped() {
    let znodes = &[Znode { acl: Some(0), ..znode("/kafka") }, znode("/kafka/ids")];
    let migration = Migration::of(&Snapshot { acls: &[SASL], znodes, sessions: &[] });
    let member = migration.start();
    let output = migration.import_to(&member, &[]).unwrap_err();
    assert_contains(&output, "/kafka: the ACL entry sasl:kafka is not supported");
    migration.import_to(&member, &["--skip", "/kafka"]).unwrap();
    migration.import_to(&member, &["--accept-loss", "znodes"]).unwrap();
    assert_eq!(member.stat("/kafka"), None);
    migration.import_to(&member, &["--map-acl", "sasl", "ip:10.0.0.0/8"]).unwrap();
    assert!(member.stat("/kafka/ids").is_some());
}

/// Starts a member with these znodes. The migration owns its directory, and so must outlive it.
fn source_with(znodes: &[Znode<'_>]) -> (Member, Migration) {
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    migration.import(&[]).unwrap();
    (migration.start(), migration)
}

/// Copies the tree of the server at `from` to the one at `to`. An address may end in a chroot.
fn copy(from: &str, to: &str) -> Result<String, String> {
    run(quorate().args(["import", "--from", from, "--to", to]))
}

#[test]
fn an_ephemeral_znode_is_no_copy_of_a_persistent_one() {
    let (persistent, _dir) = source_with(&[Znode { data: Some(b"new"), ..znode("/owner") }]);
    let (ephemeral, _other_dir) = source_with(&[]);
    let session = ephemeral.driver.client().open_session(testkit::wait::NEVER).wait().unwrap();
    session.create(&path("/owner"), "old", CreateMode::Ephemeral).wait().unwrap();
    let output = copy(&persistent.address(), &ephemeral.address()).unwrap_err();
    assert_contains(&output, "/owner: it is an ephemeral znode in the target");
    assert_eq!(ephemeral.data("/owner"), "old");
    // An ephemeral znode is not copied, so this source counts as lacking `/owner`.
    let output = copy(&ephemeral.address(), &persistent.address()).unwrap_err();
    assert_contains(&output, "/owner: it is in the target only");
}

#[test]
fn a_znode_named_zookeeper_below_a_chroot_is_copied_or_reported() {
    let (source, _dir) = source_with(&["/app", "/app/zookeeper", "/app/zookeeper/a"].map(znode));
    let (target, _other_dir) = source_with(&[znode("/new")]);
    let from = source.address() + "/app";
    copy(&from, &(target.address() + "/new")).unwrap();
    assert!(target.stat("/new/zookeeper/a").is_some());
    let reserved = "/zookeeper: the target keeps /zookeeper for itself";
    assert_contains(&copy(&from, &target.address()).unwrap_err(), reserved);
    // An import from the same server into a new store is refused too.
    assert_contains(&Migration::new().import_from(&["--from", &from], &[]).unwrap_err(), reserved);
}

#[test]
fn a_refusal_of_small_data_is_not_blamed_on_its_size() {
    // The cluster reserves this path, and refuses the import's write to it.
    let reserved = Znode { data: Some(b"x"), ..znode("/quorate/stopping") };
    let znodes = &[znode("/quorate"), reserved];
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    let output = migration.import_to(&migration.start(), &[]).unwrap_err();
    // If large data is refused, the import advises raising this size limit of ZooKeeper.
    assert!(!output.contains("jute.maxbuffer"), "{output}");
}

//! Imports with `--to`.

use super::*;

#[test]
fn a_counter_that_is_out_of_reach_fails_the_import_unless_the_loss_is_accepted() {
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
    // The ACL version takes so many writes that the parent expires before it gets its child.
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

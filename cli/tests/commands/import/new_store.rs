//! The tree that an import into a new store builds.
//!
//! Each test writes a snapshot or a log for a `Migration`, imports it, and reads the result from a
//! member that it starts on the store. `Migration::of` writes its snapshot at zxid 1, so the logs
//! of the tests start at 2.

use std::time::Duration;

use quorate::tree::{Lifetime, Principal, Rights};

use super::{files::TIME_MS, *};

#[test]
fn counters_zxids_and_times_are_kept_at_any_size() {
    let zxid = 0x7fff_0000_0005;
    // `--counters-max` limits the writes with which an import into a running cluster raises a
    // counter, and must not apply to a new store. The version -5 has wrapped around 32 bits.
    let queue = Znode { zxid, children_made: 2_000_000_000, ..znode("/queue") };
    let wrapped = Znode { data: None, version: -5, aversion: 70_000, ..znode("/wrapped") };
    let migration = Migration::of(&Snapshot { znodes: &[queue, wrapped], ..Snapshot::default() });
    assert_contains(&migration.import(&["--counters-max", "5"]).unwrap(), "the trees are equal");

    let member = migration.start();
    let stat = member.stat("/wrapped").unwrap();
    assert_eq!((stat.version as i32, stat.aversion, stat.null), (-5, 70_000, true));
    assert_eq!([stat.ctime_ms, stat.mtime_ms], [TIME_MS as u64, TIME_MS as u64 + 1]);
    assert_eq!(member.stat("/queue").unwrap().czxid.as_u64(), zxid as u64);
    assert_eq!(member.create_next("/queue/n-"), "/queue/n-2000000000");
    assert!(member.stat("/queue").unwrap().pzxid.as_u64() > zxid as u64);
    assert_eq!(member.create_next("/n-"), "/n-0000000000", "/zookeeper does not count");
}

#[test]
fn a_znode_that_replaced_an_ephemeral_one_during_the_snapshot_keeps_its_data() {
    // The snapshot already has the znode of transaction 4. The replay of the write to its ephemeral
    // predecessor and of the end of session 7 must leave no trace on it.
    for paths in [Some(&["/owner"][..]), None] {
        let znodes = &[Znode { data: Some(b"final"), zxid: 4, ..znode("/owner") }];
        let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
        let create = Txn::create("/owner", "final", OPEN, None);
        let txns = [Txn::set("/owner", "stale", 1), Txn::close(7, paths), create];
        write_log(migration.dir(), 2, &txns);
        migration.import(&[]).unwrap();
        let member = migration.start();
        assert_eq!(member.data("/owner"), "final");
        assert_eq!(member.stat("/owner").unwrap().version, 0);
    }
}

#[test]
fn ephemeral_znodes_are_told_from_ttl_znodes_whatever_their_server() {
    let hour = 3_600_000;
    // A session id starts with its server's id, so those of server 255 look like TTLs. The three
    // are recognized as sessions by, in turn, the snapshot's list of sessions, the logged creation
    // of an ephemeral znode, and bits that are zero in a TTL.
    let [listed, logged, unlisted] = [TTL | 0x1234_0001, TTL | 0x1234_0002, TTL | 0x12 << 40];
    let owned = |path, owner| Znode { owner, ..znode(path) };
    let znodes = &[
        owned("/listed", listed),
        owned("/unlisted", unlisted),
        owned("/ttl", TTL | hour),
        // ZooKeeper 3.5.3 marked a TTL with only the highest bit.
        owned("/ttl-of-3.5.3", i64::MIN | hour),
        owned("/container", i64::MIN),
    ];
    let migration = Migration::of(&Snapshot { sessions: &[listed], znodes, acls: &[] });
    write_log(migration.dir(), 2, &[Txn::create("/logged", "", OPEN, Some(logged))]);
    migration.import(&[]).unwrap();
    let member = migration.start();
    let lifetime = |path| member.stat(path).map(|stat| stat.lifetime);
    // Ephemeral znodes are not imported.
    assert_eq!(["/listed", "/logged", "/unlisted"].map(lifetime), [None; 3]);
    let ttl = Some(Lifetime::Ttl(Duration::from_secs(3_600)));
    assert_eq!(["/ttl", "/ttl-of-3.5.3"].map(lifetime), [ttl; 2]);
    assert_eq!(lifetime("/container"), Some(Lifetime::Container));
}

#[test]
fn an_acl_that_is_newer_than_the_snapshot_comes_from_the_log_or_is_reported() {
    // The snapshot's table of ACLs has no entry 9.
    let znodes = &[Znode { acl: Some(9), zxid: 2, ..znode("/new") }];
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    assert_contains(&migration.import(&[]).unwrap_err(), "/new: neither the snapshot nor the log");
    write_log(migration.dir(), 2, &[Txn::create("/new", "", DUPLICATES, None)]);
    migration.import(&[]).unwrap();
    assert_eq!(migration.start().acl("/new").len(), 2);
}

#[test]
fn a_ttl_may_be_shorter_than_the_import() {
    let brief = |path| Znode { owner: TTL | 1, ..znode(path) };
    let znodes = &[brief("/leaf"), brief("/parent"), znode("/parent/child")];
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    migration.import(&[]).unwrap();
    let member = migration.start();
    testkit::wait::until("the expiry", || member.stat("/leaf").is_none());
    assert!(member.stat("/parent/child").is_some());
}

#[test]
fn logs_without_a_snapshot_need_the_override_after_the_first_epoch() {
    let migration = Migration::new();
    write_log(migration.dir(), 0x3_0000_0001, &[Txn::create("/a", "one", OPEN, None)]);
    assert_contains(&migration.import(&[]).unwrap_err(), "--trust-empty-snapshot");
    let config = migration.dir().join("zoo.cfg");
    fs::write(&config, "secureClientPort=2281\nsnapshot.trust.empty=true\n").unwrap();
    migration.import(&["--config", config.to_str().unwrap()]).unwrap();
    assert_eq!(migration.start().data("/a"), "one");

    // This log starts in the middle of its epoch, which the override does not excuse.
    let purged = Migration::new();
    write_log(purged.dir(), 0x3_0000_0007, &[Txn::create("/a", "one", OPEN, None)]);
    assert_contains(&purged.import(&["--trust-empty-snapshot"]).unwrap_err(), "are missing");
}

#[test]
fn each_znode_that_cannot_be_copied_is_reported_with_its_cause_and_can_be_left_out() {
    let large = Znode { data: Some(&[0; 2_000]), ..znode("/large") };
    let kafka = Znode { acl: Some(0), ..znode("/kafka") };
    // `/large-enough` shows that `--skip` matches whole names, not prefixes.
    let znodes = &[kafka, znode("/kafka/ids"), large, znode("/large-enough")];
    let migration = Migration::of(&Snapshot { acls: &[SASL], znodes, sessions: &[] });
    let output = migration.import(&[]).unwrap_err();
    assert_contains(&output, "/kafka: the ACL entry sasl:kafka is not supported");
    assert!(!output.contains("jute.maxbuffer"), "{output}");
    let output = migration.import(&["--skip", "/kafka", "--jute-maxbuffer", "1000"]).unwrap_err();
    assert_contains(&output, "/large: the data has 2000 bytes, and the limit is 1000: raise jute");

    for options in [&["--skip", "/kafka", "--skip", "/large/"][..], &["--accept-loss", "znodes"]] {
        let output = migration.import(&[options, &["--jute-maxbuffer", "1000"]].concat()).unwrap();
        assert_contains(&output, "the trees differ only by the accepted losses");
        let member = migration.start();
        let exists = ["/kafka", "/large", "/large-enough"].map(|path| member.stat(path).is_some());
        assert_eq!(exists, [false, false, true]);
    }
}

#[test]
fn acl_entries_can_be_replaced_or_removed_but_an_empty_acl_is_refused() {
    let znodes = &[Znode { acl: Some(0), ..znode("/kafka") }];
    let migration = Migration::of(&Snapshot { acls: &[SASL], znodes, sessions: &[] });
    migration.import(&["--map-acl", "sasl:kafka", "x509:CN=kafka"]).unwrap();
    let acl = migration.start().acl("/kafka");
    assert!(matches!(&acl[0].principal, Principal::X509(name) if name.as_str() == "CN=kafka"));
    assert_eq!([acl[0].rights, acl[1].rights], [Rights::ALL, Rights::READ]);
    migration.import(&["--map-acl", "sasl", "none"]).unwrap();
    assert_eq!(migration.start().acl("/kafka").len(), 1);
    let all = ["--below", "/kafka", "--map-acl", "sasl", "none", "--map-acl", "world", "none"];
    assert_contains(&migration.import(&all).unwrap_err(), "removes every entry");
}

#[test]
fn a_subtree_is_imported_from_files_or_from_a_server() {
    // `/a/b-` only shares a prefix with `/a/b`, and is not part of that subtree.
    let private = Znode { acl: Some(0), version: 50_000, ..znode("/a/b/private") };
    let znodes = &[znode("/a"), znode("/a/b"), private, znode("/a/b-"), znode("/z")];
    let old = Migration::of(&Snapshot { acls: &[DUPLICATES], znodes, sessions: &[] });
    assert_contains(&old.import(&["--below", "/y"]).unwrap_err(), "/y does not exist");
    old.import(&["--below", "/a"]).unwrap();
    let source = old.start();
    assert_eq!(source.stat("/z"), None);

    let new = Migration::new();
    let from = ["--from", &source.address(), "--below", "/a/b"];
    assert_contains(&new.import_from(&from, &[]).unwrap_err(), "/a/b/private: permission denied");
    new.import_from(&from, &["--user", "super", "--password-file", &new.password_file("test")])
        .unwrap();
    let member = new.start();
    assert_eq!(member.stat("/a/b/private"), source.stat("/a/b/private"));
    assert_eq!(member.stat("/a/b-"), None);
}

#[test]
fn an_acl_whose_hashes_the_source_hides_is_not_copied() {
    let acls = &[&[(1, "world", "anyone"), (31, "digest", "ann:hash"), (31, "ip", "10.0.0.1")][..]];
    let znodes = &[Znode { acl: Some(0), ..znode("/readable") }];
    let old = Migration::of(&Snapshot { acls, znodes, sessions: &[] });
    old.import(&[]).unwrap();
    let source = old.start();
    let import =
        |options: &[&str]| Migration::new().import_from(&["--from", &source.address()], options);
    // ZooKeeper's protocol hides the hashes from a client that lacks the admin permission.
    let [right, wrong] = ["test", "wrong"].map(|password| old.password_file(password));
    let login = |file| ["--from-user", "super", "--from-password-file", file];
    let wrong_password = login(&wrong);
    // The last options give everyone that permission in the copy, but not at the source.
    for options in [&[][..], &wrong_password, &["--map-acl", "ip", "world:anyone"]] {
        let output = import(options).unwrap_err();
        assert_contains(&output, "/readable: the source hides the password hashes");
    }
    import(&[&login(&right)[..], &["--user", "super", "--password-file", &wrong]].concat())
        .unwrap();
    import(&["--map-acl", "digest", "none"]).unwrap();
}

#[test]
fn the_report_counts_lost_descendants_and_warns_of_rules_without_effect() {
    let znodes = &[Znode { acl: Some(0), ..znode("/a") }, znode("/a/b"), znode("/a/b/c")];
    let migration = Migration::of(&Snapshot { acls: &[SASL], znodes, sessions: &[] });
    let options = ["--accept-loss", "znodes", "--skip", "/typo", "--map-acl", "sasl:x", "none"];
    let output = migration.import(&options).unwrap();
    assert_contains(&output, "warning: --skip /typo matches no znode");
    assert_contains(&output, "warning: --map-acl sasl:x matches no ACL entry");
    // `/a` is lost with its two descendants, so only the root is verified. The format is that of a
    // row of the report.
    for (row, count) in [("skipped: their known descendants", 2), ("verified: equal", 1)] {
        assert_contains(&output, &format!("{row:<44} {count:>10}"));
    }
    let id = format!("digest:ann:{}", DigestId::of_password("ann", "pw").unwrap().hash());
    let output = migration.import(&["--skip", "/a/b", "--map-acl", "sasl", &id]).unwrap();
    assert!(!output.contains("warning"), "{output}");
    let refused = quorate().args(["import", "--map-acl", "sasl", "digest:ann:pw"]).output();
    crate::processes::assert_exit(&refused.unwrap(), 2, "must be USER:HASH");
}

#[test]
#[cfg(unix)] // Windows has inherited ACLs in place of owners and modes.
fn the_store_is_closed_to_others_and_another_owner_causes_a_warning() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    let migration = Migration::of(&Snapshot::default());
    // Only root can give a directory away, and not in a user namespace without other users. If
    // `chown` fails, the test uses a directory of the system that belongs to another user.
    let _ = chown(migration.dir(), Some(1), None);
    let user = rustix::process::geteuid().as_raw();
    let is_foreign = |dir: &&Path| fs::metadata(dir).is_ok_and(|found| found.uid() != user);
    let candidates = [migration.dir(), Path::new("/"), Path::new("/proc")];
    let data_dir = candidates.into_iter().find(is_foreign).expect("a directory of another user");
    let config = migration.dir().join("zoo.cfg");
    fs::write(&config, format!("secureClientPort=2281\ndataDir={}\n", data_dir.display())).unwrap();
    let output = migration.import(&["--config", config.to_str().unwrap()]).unwrap();
    assert_contains(&output, "but the import runs as user");
    // The group may not write, and other users have no permission at all.
    assert_eq!(fs::metadata(migration.dir().join("store")).unwrap().mode() & 0o027, 0);
}

#[test]
fn a_missing_secret_is_reported_while_zookeeper_still_runs() {
    let migration = Migration::of(&Snapshot::default());
    assert_contains(&migration.import(&[]).unwrap(), "need a secret or certificates");

    let running = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let file = migration.dir().join("zoo.cfg");
    let lines = format!(
        "dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={}\nserver.1=0.0.0.0:2888:3888\n",
        migration.dir().display().to_string().replace('\\', "/"),
        running.local_addr().unwrap().port()
    );
    fs::write(&file, &lines).unwrap();
    let config = ["--config", file.to_str().unwrap()];
    assert_contains(&migration.import(&config).unwrap_err(), "quorate.secretFile");
    assert_contains(&migration.import_from(&config, &[]).unwrap_err(), "quorate.secretFile");

    fs::write(&file, lines + "quorate.secretFile=secret\n").unwrap();
    migration.import(&config).unwrap();
    assert_contains(&migration.import_from(&config, &[]).unwrap_err(), "stop the server first");
}

#[test]
fn the_key_for_anonymous_clients_is_named_while_zookeeper_still_runs() {
    const KEY: &str = "quorate.allowAnonymousClients=true";
    let migration = Migration::of(&Snapshot::default());
    assert_contains(&migration.import(&[]).unwrap(), KEY);

    let running = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let file = migration.dir().join("zoo.cfg");
    let port = running.local_addr().unwrap().port();
    let lines = format!("dataDir={}\nclientPort={port}\n", crate::property(migration.dir()));
    fs::write(&file, &lines).unwrap();
    let config = ["--config", file.to_str().unwrap()];
    assert_contains(&migration.import(&config).unwrap_err(), KEY);
    assert_contains(&migration.import_from(&config, &[]).unwrap_err(), KEY);
    migration
        .import_from(
            &config,
            &["--allow-anonymous-clients", "--from-data", migration.dir().to_str().unwrap()],
        )
        .unwrap();

    fs::write(&file, lines + KEY).unwrap();
    assert!(!migration.import(&config).unwrap().contains(KEY));
}

//! Views, backups, and the values that describe paths, permissions and refusals.
//!
//! The tests use standalone members, which need no directory or socket.

use quorate::{
    Consistency, Member, Path,
    node::Image,
    service::partition_of,
    tcp::ClusterSecret,
    tree::{Acl, CreateMode, Identities, Rights},
};

use super::fixture::SECOND;

#[test]
fn a_view_shows_permissions_and_leases_and_a_backup_has_its_lineage() {
    let member = Member::standalone().start().unwrap();
    member.put("/value", "1").wait().unwrap();
    let path = Path::new("/value").unwrap();
    let admin = member.client().with_identities(Identities::superuser());

    let view = member.client().view().wait().unwrap();
    let (acl, _): (Acl, _) = view.acl(&path).unwrap();
    // The default ACL has one grant, of all rights to everyone.
    assert_eq!(acl.grants().len(), 1);
    assert!(view.allows(&path, Rights::WRITE));
    assert!(view.leases(None).is_err(), "only a superuser may list them");
    // The one lease is that of the service's session.
    assert_eq!(admin.view().wait().unwrap().leases(None).unwrap().len(), 1);

    let image = admin.image().wait().unwrap();
    assert_eq!(image.lineage(), view.lineage());
    let backup = image.chunks().collect::<Vec<_>>().concat();
    assert_eq!(Image::read_backup(&backup[..]).unwrap().concat(), backup);
    assert!(Image::read_backup(&backup[..backup.len() - 1]).is_err());
}

#[test]
fn any_key_becomes_the_name_of_one_znode_and_has_a_partition() {
    let member = Member::standalone().start().unwrap();
    for key in ["", "..", "a/b", "\0\u{e9}"] {
        let path = Path::new(&format!("/{}", Path::encode_key(key))).unwrap();
        member.client().create(&path, "", CreateMode::Persistent).wait().unwrap();
        assert!(path.parent().unwrap().is_root());
        assert_eq!(Path::decode_key(path.name()).unwrap(), key.as_bytes());
        assert!(partition_of(key, 3) < 3);
    }
}

/// The rate is one operation per second, with a burst of one.
#[test]
fn a_session_above_its_rate_learns_when_to_retry() {
    let member =
        Member::standalone().configure(|config| config.session_rate(1, 1)).start().unwrap();
    let session = member.client().open_session(60 * SECOND).wait().unwrap();
    let refusal = testkit::wait::until_some("a refusal", || {
        session.exists(&Path::root(), Consistency::Local).wait().err()
    });
    assert!(refusal.retry_after().is_some_and(|wait| !wait.is_zero()), "{refusal}");
}

#[test]
fn modes_and_rights_convert_as_in_zookeeper() {
    let mode = CreateMode::Ephemeral.sequential();
    assert!(mode.is_ephemeral() && mode.is_sequential());
    // These are ZooKeeper's permission bits. It has five, so 32 is none of them.
    assert_eq!([Rights::READ.bits(), Rights::ADMIN.bits()], [1, 16]);
    assert_eq!([2, 32].map(Rights::from_bits), [Some(Rights::WRITE), None]);
}

#[test]
fn a_secret_is_read_from_a_file_unless_that_is_blank() {
    use std::io::Write as _;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    // The spaces would be long enough for a secret, but trailing whitespace is ignored.
    writeln!(file, "{}", " ".repeat(40)).unwrap();
    assert!(ClusterSecret::from_file(file.path()).is_err());
    writeln!(file, "0123456789abcdefghijklmnopqrstuvwxyz").unwrap();
    assert!(ClusterSecret::from_file(file.path()).is_ok());
}

//! Secrets stay out of `Debug` output, and away from the other users of the machine.
//!
//! The hash of a password counts as a secret too.

use std::{fmt::Debug, sync::Arc};

use bytes::Bytes;

use super::*;
use crate::{
    Client, Service,
    base::{
        id::Secret,
        op::{Acl, DigestId, Grant, Identities, Identity, Op, Principal, Rights, Txn},
    },
    core::{
        node::{Node, Request},
        remote::{ClientPayload, Password},
        wire::{EntryKind, LogEntry},
    },
    driver::{Driver, MemoryNetwork, Storage},
    storage::{
        store::{Change, MemoryStore},
        wal::{MemoryFs, Wal},
    },
    transport::tcp::{ClusterSecret, TcpOptions},
};

/// Fails if the output has one of the secrets, as text or as a list of bytes.
#[track_caller]
fn assert_hides(value: &dyn Debug) {
    let output = format!("{value:?}");
    for secret in [PASSWORD, SHARED_SECRET, SESSION_SECRET, user().hash()] {
        let bytes = format!("{:?}", secret.as_bytes());
        let is_shown = output.contains(secret) || output.contains(bytes.trim_matches(['[', ']']));
        assert!(!is_shown, "{secret} is in {output:.2000}");
    }
}

fn user() -> DigestId {
    DigestId::of_password("ann", PASSWORD).unwrap()
}

fn acl() -> Acl {
    Acl::new([Grant { principal: Principal::Digest(user()), rights: Rights::ALL }]).unwrap()
}

fn session_secret() -> Secret {
    Secret::from_bytes(SESSION_SECRET.as_bytes().try_into().unwrap())
}

#[test]
fn the_handles_and_options_of_a_secured_cluster_hide_its_secrets() {
    let at: [String; 1] = addresses();
    let world = World::new(&at);
    let secret = ClusterSecret::new(SHARED_SECRET).unwrap();
    let identity = Identity::Digest(user());
    let options = TcpOptions {
        secret: Some(secret.clone()),
        client_secrets: vec![secret.clone()],
        ..TcpOptions::default()
    };
    let builder = world.builder("1", &at[0]).secret(secret.clone()).superuser(identity.clone());
    let connect = Client::connect(&at).secret(secret.clone()).user("ann", PASSWORD);
    for value in [&secret as &dyn Debug, &identity, &options, &builder, &connect] {
        assert_hides(value);
    }

    let member = builder.start().unwrap();
    ready(&[&member]);
    let client = connect.request_timeout(DEADLINE).start().unwrap();
    let session = client.open_session_with(session_secret(), NEVER).wait().unwrap();
    let root = crate::Path::root();
    session.set_acl(&root, acl(), None).wait().unwrap();
    let local = member.client().with_identities(Identities::new([identity]).unwrap());
    let service = Service::with_ttl(client.clone(), NEVER);
    for value in [
        &member as &dyn Debug,
        &service,
        &service.lock("/lock").acquire().wait().unwrap(),
        &service.join_election("/leader", "").wait().unwrap(),
        &service.schedule_control("/schedule"),
        member.transport(),
        member.service(),
        &client,
        &local,
        &session,
        &session.key(),
        &session.get_acl(&root, Consistency::Linearizable).wait().unwrap(),
        &client.image().wait().unwrap(),
        &member.client().image().wait().unwrap(),
        &local.view().wait().unwrap(),
        &local.past().wait().unwrap(),
        &local.status().wait().unwrap(),
    ] {
        assert_hides(value);
    }
}

#[test]
fn requests_and_storage_hide_secrets() {
    let identities = Identities::new([Identity::Digest(user())]).unwrap();
    let txn = Txn::new(Op::SetAcl { path: crate::Path::root(), acl: acl(), version: None });
    assert_hides(&Request::OpenSession {
        secret: session_secret(),
        ttl: NEVER,
        identities: identities.clone(),
    });
    assert_hides(&Request::Txn { identities, txn });
    assert_hides(&ClientPayload::Login {
        user: "ann".into(),
        password: Password::new(PASSWORD.into()),
    });

    // The log has the hashes of passwords, and the frames of workers have their sessions' secrets.
    let encoded = Bytes::from(user().hash().to_owned());
    let id = NodeId::new(1).unwrap();
    let inbox = Inbox::new();
    assert!(inbox.deliver(id, Bytes::from(SESSION_SECRET)));
    assert_hides(&inbox);
    assert_hides(&Change::Put { key: 1, record: encoded.clone() });
    let entry = LogEntry::new(1, 1, EntryKind::Normal, encoded);
    assert_hides(&entry);

    let config = || {
        Config::founding(ClusterId::named("tests"), id, [id]).found_at_once(true).build().unwrap()
    };
    let fs = MemoryFs::default();
    let open = || {
        Wal::open_on(
            Arc::new(fs.clone()),
            "/data".as_ref(),
            config().cluster(),
            id,
            Default::default(),
        )
        .unwrap()
    };
    let store = MemoryStore::default();
    for storage in [Storage::from(open()), store.clone().into()] {
        let inbox = Inbox::new();
        let transport = MemoryNetwork::default().connect(id, inbox.clone());
        let host = Host::builder(config()).transport(transport, inbox).open(storage).unwrap();
        let driver = Driver::spawn(host).unwrap();
        driver.client().set_acl(&crate::Path::root(), acl(), None).wait().unwrap();
        assert_hides(&driver);
        // `stop` returns a cause only if the node had already ended.
        assert!(driver.stop().is_none());
    }
    let (wal, restored) = open();
    for value in [&fs as &dyn Debug, &store, &wal, &restored] {
        assert_hides(value);
    }
    assert_hides(&Node::open(config(), restored).unwrap());
}

#[test]
#[cfg(feature = "tls")]
fn certificates_hide_their_key() {
    use crate::transport::tls::{Certificates, MemberCertificates};

    let authority = testkit::certificates::Authority::new();
    // The certificate is for the cluster `tests`, has the subject `member`, and expires in 2090.
    let [certificate, key, authorities] = authority.write(&["member.tests"], "member", 2090);
    let certificates = Certificates::from_files(certificate, &key, authorities).unwrap();
    let output = format!("{:?}", MemberCertificates::new(certificates, "tests").unwrap());
    let pem = std::fs::read_to_string(key).unwrap();
    // The last line of the key may be so short that the output contains it by chance.
    assert!(pem.lines().filter(|line| line.len() > 16).all(|line| !output.contains(line)));
    // A key in binary form would be printed as a list of at least 32 numbers.
    assert!(output.matches(", ").count() < 32, "{output}");
}

#[test]
#[cfg(feature = "zookeeper")]
fn the_records_and_connections_of_zookeeper_hide_secrets() {
    use crate::zookeeper::{
        self, AclEntry, AuthPacket, ConnectRequest, ConnectResponse, Connection, ConnectionOptions,
        Id, Listener, ListenerOptions, SaslRecord, Watches,
    };

    let credentials = format!("ann:{PASSWORD}");
    let digest = format!("ann:{}", user().hash());
    let auth = zookeeper::Request::Auth(AuthPacket {
        kind: 0,
        scheme: "digest",
        auth: Some(credentials.as_bytes()),
    });
    let password = Some(SESSION_SECRET.as_bytes());
    let connection = ConnectionOptions { super_digest: Some(digest.clone()), ..Default::default() };
    for value in [
        &auth as &dyn Debug,
        &connection,
        &SaslRecord { token: Some(PASSWORD.as_bytes()) },
        &AclEntry { perms: 1, id: Id { scheme: "digest", id: &digest } },
        &AclEntry { perms: 1, id: Id { scheme: "auth", id: &credentials } },
        &ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout: 0,
            session: 1,
            password,
            read_only: None,
        },
        &ConnectResponse { protocol_version: 0, timeout: 0, session: 1, password, read_only: None },
    ] {
        assert_hides(value);
    }

    // The length prefix announces 1,000 bytes, so the packet is incomplete and stays in the buffer.
    let mut bytes = 1_000_u32.to_be_bytes().to_vec();
    auth.encode(1, &mut bytes);
    // This is the id of the connection and the address of its client.
    let peer = (1, [127, 0, 0, 1].into());
    let mut open =
        Connection::new(Arc::new(connection.clone()), peer, session_secret(), Duration::ZERO);
    open.receive(&bytes, &mut Watches::default(), Duration::ZERO);
    assert_hides(&open);

    let options = ListenerOptions { connection, ..ListenerOptions::default() };
    assert_hides(&options);
    let member = Member::standalone().start().unwrap();
    assert_hides(&Listener::spawn(member.client(), ([127, 0, 0, 1], 0).into(), options).unwrap());
}

#[test]
#[cfg(unix)]
fn a_data_directory_is_closed_to_others_and_an_exposed_file_is_reported() {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt as _,
        path::Path,
    };

    use testkit::log::LogCapture;

    let at: [String; 1] = addresses();
    // Other users must be able to reach the directory, which a private `TMPDIR` would prevent.
    let world = World { data: TempDir::new_in("/tmp").unwrap(), ..World::new(&at) };
    let set_mode =
        |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let is_closed = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o007 == 0;
    let warnings_of_a_start = || {
        let log = LogCapture::default();
        let member = world.builder("new/data", &at[0]).logger(log.logger()).start().unwrap();
        member.put("/a", "1").wait().unwrap();
        member.stop().unwrap();
        log.text().matches("can read the data directory").count()
    };
    let data = world.data.path().join("new/data");
    set_mode(world.data.path(), 0o755);
    assert_eq!(warnings_of_a_start(), 0);
    assert!(is_closed(&data) && is_closed(&world.data.path().join("new")));

    // A mounted volume is open to all, and has no files yet.
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    set_mode(&data, 0o755);
    set_mode(&world.data.path().join("new"), 0o755);
    assert_eq!(warnings_of_a_start(), 0);
    let files: Vec<_> = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(files.len() > 3 && files.iter().all(|file| is_closed(file)), "{files:?}");

    // The directory may be shared with files that have no secrets.
    fs::write(data.join("myid"), "1").unwrap();
    set_mode(&data.join("myid"), 0o644);
    assert_eq!(warnings_of_a_start(), 0);

    // The warning needs both readable files and a directory that other users can enter.
    for file in &files {
        set_mode(file, 0o644);
    }
    assert_eq!(warnings_of_a_start(), 1);
    set_mode(&data, 0o750);
    assert_eq!(warnings_of_a_start(), 0);
}

const PASSWORD: &str = "correct-horse-battery";
const SHARED_SECRET: &str = "5f1d0c7e9b3a4d6c8e2f7a1b0c9d8e7f";
/// The secret of a session, which has exactly 16 bytes.
const SESSION_SECRET: &str = "sixteen-letters!";

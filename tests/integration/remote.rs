//! Tests of remote clients over real sockets, while members stop and restart.
//!
//! Sessions have the TTL `wait::NEVER`, which outlasts any test, so a session that ends was lost or
//! closed and has not expired. The later tests cover secrets, passwords and certificates.

#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

use std::time::Duration;

use fixtures::{
    cluster::{Founders, patient_client},
    restarts::Fleet,
};
use quorate::{
    Consistency, Member,
    client::{Client, Error, LeaseState},
    error::RequestError,
    service::Service,
    tcp::{ClusterSecret, TcpOptions},
    tree::{Acl, CreateMode, DigestId, Identity, List, OpError},
};
use testkit::{length, ports, wait};

/// Three instances, each on its own port.
struct Cluster {
    founders: Founders,
    members: Vec<Option<Member>>,
    options: TcpOptions,
    _data: tempfile::TempDir,
}

impl Cluster {
    fn start(options: TcpOptions) -> Self {
        let data = tempfile::tempdir().unwrap();
        let founders = Founders::new("remote", 3, data.path());
        let mut cluster = Self { founders, members: vec![], options, _data: data };
        cluster.members = (0..3).map(|at| Some(cluster.member(at))).collect();
        // On a slow machine, the bootstrap can take longer than the timeout of a request.
        for member in cluster.members.iter().flatten() {
            wait::until_ok("a ready member", || member.ready().wait());
        }
        cluster
    }

    /// Starts the member with the index `at`, or restarts it on its directory.
    fn member(&self, at: usize) -> Member {
        self.founders.founder(at).transport(self.options.clone()).start().unwrap()
    }

    /// Returns the member that reports a connected client.
    fn serving(&self) -> Option<usize> {
        let serves = |it: &Member| it.transport().status().inbound.clients > 0;
        self.members.iter().position(|it| it.as_ref().is_some_and(serves))
    }
}

fn path(text: &str) -> quorate::Path {
    text.parse().unwrap()
}

/// The client starts with one address. The member that it is connected to is restarted, three
/// times. The simulator checks how long the writes pause.
#[test]
fn writes_continue_exactly_once_and_in_order_while_each_member_is_restarted() {
    let mut cluster = Cluster::start(TcpOptions::default());
    let client = patient_client([&cluster.founders.addresses()[0]]).start().unwrap();
    let session = client.open_session(wait::NEVER).wait().unwrap();
    session.create(&path("/q"), "", CreateMode::Persistent).wait().unwrap();
    let service = Service::with_ttl(client.clone(), wait::NEVER);
    let lock = service.lock("/lock").acquire().wait().unwrap();
    let last = service.follow("/last").wait().unwrap();
    let prefix = quorate::Path::sequential_prefix("/q/n-").unwrap();
    let mut count = 0;
    // The sequence number in each name would reveal a write that was lost or applied twice.
    let mut write = || {
        for _ in 0..50 {
            let made = session
                .create_sequential(prefix.clone(), count.to_string(), CreateMode::Persistent)
                .wait()
                .unwrap();
            assert_eq!(made.path().unwrap().as_str(), format!("/q/n-{count:010}"));
            count += 1;
            assert!(matches!(session.state(), LeaseState::Held { .. }));
        }
    };
    write();
    for _ in 0..3 {
        let at = wait::until_some("a connection", || cluster.serving());
        let stopped = cluster.members[at].take();
        stopped.unwrap().stop().unwrap();
        write();
        let restarted = cluster.member(at);
        write();
        wait::until_ok("the member is back", || restarted.health().ready);
        cluster.members[at] = Some(restarted);
    }
    let list = List::of(path("/q")).limit(1_024);
    let listed = client.list(list, Consistency::Linearizable).wait().unwrap();
    assert_eq!(listed.stat.children, count);
    session.create(&path("/last"), "done", CreateMode::Persistent).wait().unwrap();
    wait::until("the last write", || last.get() == Some("done".into()));
    assert!(lock.term().is_held());
}

#[test]
fn the_clients_of_a_member_that_stops_keep_their_sessions_and_spread_over_the_others() {
    let mut cluster = Cluster::start(TcpOptions::default());
    let clients: Vec<Client> = (0..client_count())
        .map(|_| patient_client([&cluster.founders.addresses()[0]]).start().unwrap())
        .collect();
    let opened: Vec<_> = clients.iter().map(|client| client.open_session(wait::NEVER)).collect();
    let sessions: Vec<_> = opened.into_iter().map(|it| it.wait().unwrap()).collect();
    let count =
        |it: &Option<Member>| it.as_ref().map_or(0, |it| it.transport().status().inbound.clients);
    // All clients were given the first member, but some may have moved on before a leader was
    // elected. The member with the most clients has at least a third of them.
    let most = (0..3).max_by_key(|at| count(&cluster.members[*at])).unwrap();
    assert!(count(&cluster.members[most]) >= client_count() / 3);
    cluster.members[most].take().unwrap().stop().unwrap();
    let reads = sessions.iter().map(|it| it.exists(&path("/"), Consistency::Linearizable));
    for read in reads.collect::<Vec<_>>() {
        read.wait().unwrap();
    }
    assert!(sessions.iter().all(|it| matches!(it.state(), LeaseState::Held { .. })));
    let counts: Vec<_> = cluster.members.iter().filter(|it| it.is_some()).map(count).collect();
    // An even split would be half each, but a tenth is enough: if handshakes are slow, a client
    // dials both members and stays with the quicker one. Unit tests check that the member which a
    // client dials first is chosen evenly.
    assert!(counts.iter().all(|count| *count > client_count() / 10), "{counts:?}");
}

fn client_count() -> usize {
    length::pick(100, 400)
}

/// Unit tests and the benchmark `remote` check that sessions with a short TTL survive this too.
#[test]
#[ignore = "slow"]
fn sessions_outlive_restarts_of_the_members_after_learners_have_left() {
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("restarts", 3, data.path());
    // The fleet has 30 clients with a session each. They connect while 8 temporary learners are
    // members, and so learn addresses that are silent afterwards. `lost` counts the sessions that
    // have ended or lost their znode.
    let mut fleet = Fleet::start(founders, wait::NEVER, 30, 8);
    assert_eq!(fleet.restart_in_turn().lost, 0);
    assert_eq!(fleet.restart_all(Duration::from_secs(1)).lost, 0);
}

#[test]
fn the_connection_ends_with_the_last_handle() {
    let cluster = Cluster::start(TcpOptions::default());
    let client = patient_client(cluster.founders.addresses()).start().unwrap();
    // The session cannot expire while the test waits.
    let session = client.open_session(wait::NEVER).wait().unwrap();
    session.create(&path("/here"), "", CreateMode::Ephemeral).wait().unwrap();
    assert!(cluster.serving().is_some());
    drop(client);
    session.exists(&path("/here"), Consistency::Local).wait().unwrap().unwrap();
    drop(session);
    wait::until("the connection to end", || cluster.serving().is_none());
    let inside = cluster.members[0].as_ref().unwrap().client();
    let left = inside.exists(&path("/here"), Consistency::Linearizable).wait();
    assert_eq!(left.unwrap(), None, "its session was closed");
}

#[test]
fn only_clients_with_the_secret_are_served_and_others_get_the_reason() {
    let secret = |text: &str| ClusterSecret::new(text).unwrap();
    let mut options = TcpOptions::default();
    options.secret = Some(secret("0123456789abcdef"));
    let cluster = Cluster::start(options);
    let good = patient_client(cluster.founders.addresses())
        .secret(secret("0123456789abcdef"))
        .start()
        .unwrap();
    good.create(&path("/a"), "", CreateMode::Persistent).wait().unwrap();
    for client in [
        Client::connect(cluster.founders.addresses()),
        Client::connect(cluster.founders.addresses()).secret(secret("another secret..")),
    ] {
        let refused = client.start().unwrap().exists(&path("/a"), Consistency::Local).wait();
        let Err(error) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains("secret"), "{error}");
    }
}

#[test]
fn a_wrong_address_is_refused_and_a_silent_one_named() {
    for wrong in ["", "10.0.0.1", "a b:1"] {
        assert!(Client::connect([wrong]).start().is_err(), "{wrong}");
    }
    let none: [&str; 0] = [];
    assert!(Client::connect(none).start().is_err());
    let free = ports::socket_address();
    let client = Client::connect([free]).start().unwrap();
    let read = client.exists(&path("/a"), Consistency::Local).wait();
    let Err(error) = read else { panic!("{read:?}") };
    assert!(error.to_string().contains(&free.to_string()), "{error}");
    // The error must blame the connection, and not a cluster that the client has never reached.
    assert!(!matches!(error, Error::Request(RequestError::NoLeader)) && error.is_retryable());
}

#[test]
fn credentials_on_the_builder_survive_transport_options() {
    // These are the members' secret, a second one that is accepted during a rotation, and the
    // secret of clients.
    let [own, accepted, of_clients] = [1, 2, 3].map(|it| ClusterSecret::new([it; 16]).unwrap());
    let data = tempfile::tempdir().unwrap();
    let address = ports::socket_address();
    let _member = Member::builder("remote")
        .data(data.path())
        .listen(address)
        .founders([address])
        .found_at_once(true)
        .secret(own)
        .accept_secret(accepted.clone())
        .client_secret(of_clients.clone())
        .superuser(Identity::Digest(DigestId::of_password("admin", "pw").unwrap()))
        .transport(TcpOptions::default())
        .start()
        .unwrap();
    let connect = |secret| Client::connect([address]).secret(secret);
    let admin = connect(of_clients.clone()).user("admin", "pw").start().unwrap();
    admin.create(&path("/a"), "", CreateMode::Persistent).wait().unwrap();
    // An image needs a superuser or a secret of the members.
    admin.image().wait().unwrap();
    let owner = connect(accepted).start().unwrap();
    owner.image().wait().unwrap();
    let refused = connect(of_clients).start().unwrap().image().wait().unwrap_err();
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused:?}");
    // That secret gives no access to znodes.
    admin.set_acl(&path("/a"), quorate::tree::Acl::creator(), None).wait().unwrap();
    let refused = owner.get(&path("/a"), quorate::Consistency::Linearizable).wait().unwrap_err();
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused:?}");
}

/// A user without permission is refused. An authenticated superuser can change the membership.
#[test]
fn acls_apply_to_users() {
    use quorate::error::{MembershipError, RequestError};

    let (ann, chief) = (("ann", "pw"), ("chief", "secret"));
    let mut options = TcpOptions::default();
    options.superusers = vec![Identity::Digest(DigestId::of_password(chief.0, chief.1).unwrap())];
    let cluster = Cluster::start(options);
    let connect = |(user, password): (&str, &str)| {
        patient_client(cluster.founders.addresses()).user(user, password).start().unwrap()
    };
    let (ann, other, chief) = (connect(ann), connect(("ann", "guessed")), connect(chief));
    let node = path("/ann");
    ann.create(&node, "hers", CreateMode::Persistent).wait().unwrap();
    ann.set_acl(&node, Acl::creator(), None).wait().unwrap();
    assert_eq!(ann.get(&node, Consistency::Linearizable).wait().unwrap().0, "hers");
    let refused = other.get(&node, Consistency::Linearizable).wait().unwrap_err();
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused:?}");
    assert_eq!(chief.get(&node, Consistency::Linearizable).wait().unwrap().0, "hers");
    // No process has this id, and none is needed to change the membership.
    let learner = quorate::NodeId::new(99).unwrap();
    let refused = ann.add_learner(learner).wait().unwrap_err();
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused:?}");
    chief.add_learner(learner).wait().unwrap();
    // The leader may not have finished the first change when it is acknowledged.
    let under_way = RequestError::Membership(MembershipError::UnderWay);
    let removed =
        wait::until_some("the first change ends", || match chief.remove(learner).wait() {
            Err(quorate::Error::Request(error)) if error == under_way => None,
            result => Some(result),
        });
    removed.unwrap();
}

#[cfg(feature = "tls")]
#[test]
fn a_certificate_identifies_a_client_and_is_required() {
    use quorate::tls::{Certificates, MemberCertificates};
    use testkit::certificates::Authority;

    let authority = Authority::new();
    let certificates = |names: &[&str], subject: &str| {
        // 2100 is the last year in which the certificate is valid.
        let [certificate, key, authorities] = authority.write(names, subject, 2100);
        let files = Certificates::from_files(certificate, key, authorities).unwrap();
        MemberCertificates::new(files, "remote").unwrap()
    };
    let mut options = TcpOptions::default();
    // A member's certificate must have the DNS name `member.` followed by the name of the cluster.
    options.certificates = Some(certificates(&["member.remote", "localhost"], "member"));
    let cluster = Cluster::start(options);
    let ann = patient_client(cluster.founders.addresses())
        .tls(certificates(&["ann"], "ann"))
        .start()
        .unwrap();
    let bob = patient_client(cluster.founders.addresses())
        .tls(certificates(&["bob"], "bob"))
        .start()
        .unwrap();
    let node = path("/ann");
    ann.create(&node, "hers", CreateMode::Persistent).wait().unwrap();
    ann.set_acl(&node, Acl::creator(), None).wait().unwrap();
    let (acl, _) = ann.get_acl(&node, Consistency::Linearizable).wait().unwrap();
    assert!(format!("{acl:?}").contains("CN=ann"), "{acl:?}");
    let refused = bob.get(&node, Consistency::Linearizable).wait().unwrap_err();
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused:?}");
    let clear = Client::connect(cluster.founders.addresses()).start().unwrap();
    let refused = clear.exists(&node, Consistency::Local).wait().unwrap_err().to_string();
    assert!(refused.contains("only TLS is taken"), "{refused}");
    // This client trusts the members, but its own certificate is from another authority.
    let foreign = Authority::new();
    let [certificate, key, _] = foreign.write(&["ann"], "ann", 2100);
    let [_, _, authorities] = authority.write(&["x"], "x", 2100);
    let files = Certificates::from_files(certificate, key, authorities).unwrap();
    let stranger = MemberCertificates::new(files, "remote").unwrap();
    let stranger = Client::connect(cluster.founders.addresses()).tls(stranger).start().unwrap();
    stranger.exists(&node, Consistency::Local).wait().unwrap_err();
}

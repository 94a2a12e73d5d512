//! Authentication with secrets and certificates, and the migration to them.
//!
//! `Certificates::sample` takes the authority, the names in the certificate, a subject, and the
//! year of expiry. A member of the cluster `tests` needs the name `member.tests`.

use testkit::log::LogCapture;

use super::*;
use crate::{
    base::op::Identities,
    client::{call::Call, mailbox::Calls},
    core::remote::{ClientMessage, ClientPayload, ConnectionEvent, Password},
};

/// Returns the options of a member that requires the secret `text`.
pub(super) fn secret(text: &str) -> TcpOptions {
    let secret = Some(ClusterSecret::new(text).expect("long enough"));
    TcpOptions { secret, ..patient() }
}

/// Returns the options of a member during a migration, which still accepts unauthenticated peers.
fn changing(options: TcpOptions) -> TcpOptions {
    TcpOptions { accept_unproven: true, ..options }
}

/// Asserts that frames are delivered in both directions.
fn assert_talk(what: &str, one: TcpOptions, other: TcpOptions) {
    let (mut a, mut b) = (member(1, one), member(2, other));
    a.dial(&b);
    b.dial(&a);
    // Frames that are sent during a failed connection attempt are dropped.
    until(what, || {
        a.send(2, "to b");
        b.arrived.try_recv().is_some_and(|it| it == (node(1), "to b".into()))
    });
    until(what, || {
        b.send(1, "to a");
        a.arrived.try_recv().is_some_and(|it| it == (node(2), "to a".into()))
    });
}

/// Asserts that no frame is delivered, and returns the reason that the connecting side sees. `one`
/// dials `other`, which must have counted `refusal` if that is given.
fn assert_refused(one: TcpOptions, other: TcpOptions, refusal: Option<TcpRefusal>) -> String {
    let (mut a, b) = (member(1, one), member(2, other));
    a.dial(&b);
    until("some attempts", || {
        a.send(2, "never");
        a.peer(2).failures > 3
    });
    assert!(b.arrived.try_recv().is_none());
    if let Some(refusal) = refusal {
        assert!(b.inbound().refused.contains_key(&refusal), "{:?}", b.inbound());
    }
    a.peer(2).last_failure.expect("it failed")
}

#[test]
fn members_prove_that_they_know_the_secret_to_each_other() {
    let (ours, other) = ("0123456789abcdef", "0123456789abcdeg");
    assert_talk("with one secret", secret(ours), secret(ours));
    let unproven = Some(TcpRefusal::Unproven);
    let why = assert_refused(secret(other), secret(ours), unproven);
    assert!(why.contains("secret"), "{why}");
    let why = assert_refused(patient(), secret(ours), unproven);
    assert!(why.contains("secret"), "{why}");
    // The listening side must authenticate too.
    let why = assert_refused(secret(ours), patient(), None);
    assert!(why.contains("authenticate"), "{why}");
}

#[test]
fn the_refusal_of_a_secret_names_what_an_editor_has_added() {
    let ours = "0123456789abcdef";
    let utf_16 = format!("\u{feff}{ours}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (saved, cause) in [
        (format!("\u{feff}{ours}").into_bytes(), "byte order mark"),
        (format!("'{ours}'").into_bytes(), "in quotes"),
        (format!(" {ours}").into_bytes(), "white space"),
        (utf_16, "UTF-16"),
    ] {
        let odd = TcpOptions { secret: ClusterSecret::new(saved).ok(), ..patient() };
        let why = assert_refused(odd, secret(ours), Some(TcpRefusal::Unproven));
        assert!(why.contains(cause), "{why}");
    }
}

#[test]
fn a_cluster_changes_over_to_a_secret_one_by_one() {
    let ours = || secret("0123456789abcdef");
    assert_talk("old and new", patient(), changing(ours()));
    assert_talk("new and new", changing(ours()), changing(ours()));
    assert_talk("new and strict", changing(ours()), ours());
    let other = changing(secret("0123456789abcdeg"));
    assert_refused(other, changing(ours()), Some(TcpRefusal::Unproven));
}

#[test]
fn a_secret_is_rotated_without_accepting_unauthenticated_peers() {
    let (old, new) = ("0123456789abcdef", "0123456789abcdeg");
    // Returns options that prove the secret `own`, and also accept `accepted`.
    let both = |own, accepted| {
        let accepted_secrets = vec![ClusterSecret::new(accepted).unwrap()];
        TcpOptions { accepted_secrets, ..secret(own) }
    };
    // The steps of a rotation. A rolling restart has members at two consecutive steps.
    let steps = [secret(old), both(old, new), both(new, old), secret(new)];
    for pair in steps.windows(2) {
        assert_talk("consecutive steps", pair[0].clone(), pair[1].clone());
    }
    for stranger in [patient(), secret("0123456789abcdeh")] {
        assert_refused(stranger, both(old, new), Some(TcpRefusal::Unproven));
    }
    assert_refused(secret(old), secret(new), Some(TcpRefusal::Unproven));
}

#[test]
fn a_client_secret_admits_clients_but_neither_members_nor_discovery_requests() {
    let [own, accepted, first, second, wrong] =
        [1, 2, 3, 4, 5].map(|it| ClusterSecret::new([it; 16]).unwrap());
    let options = TcpOptions {
        secret: Some(own.clone()),
        accepted_secrets: vec![accepted.clone()],
        client_secrets: vec![first.clone(), second.clone()],
        ..patient()
    };
    let b = member(2, options);
    answer_requests(&b);
    let verdict = |admits| if admits { Ok(()) } else { Err(TcpRefusal::Unproven) };
    for (secret, as_client, as_member) in [
        // The secret, and whether it admits a client and a member.
        (own, true, true),
        (accepted, true, true),
        (first, true, false),
        (second, true, false),
        (wrong, false, false),
    ] {
        assert_eq!(Initiator::client(&b).finish(&secret), verdict(as_client));
        for to in [node(2), discovery::ANY_NODE] {
            assert_eq!(Initiator::start(&b, to, true).finish(&secret), verdict(as_member));
        }
    }
}

#[test]
fn secrets_that_would_not_protect_the_members_are_refused() {
    let [own, other] = [1, 2].map(|it| ClusterSecret::new([it; 16]).unwrap());
    let check =
        |secret: Option<&ClusterSecret>, accepted: &[ClusterSecret], clients: &[ClusterSecret]| {
            let (accepted_secrets, client_secrets) = (accepted.to_vec(), clients.to_vec());
            TcpOptions { secret: secret.cloned(), accepted_secrets, client_secrets, ..patient() }
                .check()
        };
    // The arguments of `check` are the member's own secret, the further ones that it accepts from
    // members, and those of clients.
    let (owns, others) = ([own.clone()], [other]);
    assert!(matches!(check(None, &others, &[]), Err(TcpError::NoMemberSecret)));
    assert!(matches!(check(None, &[], &others), Err(TcpError::NoMemberSecret)));
    assert!(matches!(check(Some(&own), &[], &owns), Err(TcpError::SharedClientSecret)));
    assert!(matches!(check(Some(&own), &others, &others), Err(TcpError::SharedClientSecret)));
    assert!(check(Some(&own), &owns, &others).is_ok());
}

#[test]
fn only_a_port_that_no_other_machine_reaches_may_lack_credentials() {
    let ours = || secret("0123456789abcdef");
    let streamed = |options| TcpOptions { streams: Some(Streams::new(|_, _| {})), ..options };
    // These addresses are only passed to the check, and are never bound.
    let check = |options: TcpOptions, address: &str| {
        options.check_protection(address.parse().unwrap()).map_err(|error| error.to_string())
    };
    for address in ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
        assert_eq!(check(patient(), address), Ok(()));
        assert!(check(streamed(patient()), address).unwrap_err().contains("`Streams`"));
    }
    for address in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1"] {
        assert_eq!((check(ours(), address), check(streamed(ours()), address)), (Ok(()), Ok(())));
        for options in [patient(), changing(patient())] {
            let why = check(options, address).unwrap_err();
            assert!(why.contains(address) && why.contains("openssl rand -hex 32"), "{why}");
        }
    }
    let bound = TcpTransport::bind(node(1), cluster(), "0.0.0.0:0", Inbox::new());
    assert!(matches!(bound, Err(TcpError::Unprotected { address: Some(_) })), "{bound:?}");
}

#[test]
fn refused_peers_are_logged() {
    let logged = LogCapture::default();
    let ours = TcpOptions { logger: logged.logger(), ..secret("0123456789abcdef") };
    assert_refused(patient(), ours, Some(TcpRefusal::Unproven));
    let text = logged.text();
    let transcript: Vec<_> = text.lines().filter(|it| it.contains("connection refused")).collect();
    let [once] = transcript[..] else { panic!("once a minute, for all attempts: {transcript:?}") };
    // `claimed` is the identity that the refused side has stated, without proof.
    assert!(once.contains("address=127.0.0.1:") && once.contains("claimed"), "{once}");
}

#[cfg(feature = "tls")]
mod certificates {
    use super::*;
    use testkit::certificates::Authority;

    use crate::transport::tls::{Certificates, MemberCertificates};

    fn with(certificates: Certificates) -> TcpOptions {
        let certificates = MemberCertificates::new(certificates, "tests").expect("a plain name");
        TcpOptions { certificates: Some(certificates), ..patient() }
    }

    #[test]
    fn certificates_protect_a_port_without_a_secret() {
        let options = with(Certificates::sample(&Authority::new(), &["member.tests"], "one", 2040));
        assert!(options.check_protection("0.0.0.0:1".parse().unwrap()).is_ok());
    }

    #[test]
    #[allow(deprecated, reason = "only some releases of rustls deprecate this provider")]
    fn custom_configurations_admit_only_members_too() {
        use rustls::{ClientConfig, RootCertStore, ServerConfig, server::WebPkiClientVerifier};
        use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

        let authority = Authority::new();
        let custom = |name| {
            let [certificate, key, root] = authority.write(&[name], name, 2040);
            let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
            let key = PrivateKeyDer::from_pem_file(key).unwrap();
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from_pem_file(root).unwrap()).unwrap();
            let provider = || rustls::crypto::ring::default_provider().into();
            let clients =
                WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider());
            let server = ServerConfig::builder_with_provider(provider());
            let server = server.with_safe_default_protocol_versions().unwrap();
            let server = server.with_client_cert_verifier(clients.build().unwrap());
            let server = server.with_single_cert(chain.clone(), key.clone_key()).unwrap();
            let client = ClientConfig::builder_with_provider(provider());
            let client = client.with_safe_default_protocol_versions().unwrap();
            let client = client.with_root_certificates(roots);
            let client = client.with_client_auth_cert(chain, key).unwrap();
            with(Certificates::from_configs(client.into(), server.into()))
        };
        let from_files = with(Certificates::sample(&authority, &["member.tests"], "files", 2040));
        assert_talk("beside files", custom("member.tests"), from_files);
        assert_refused(custom("client.tests"), custom("member.tests"), None);
        assert_refused(custom("member.tests"), custom("client.tests"), None);
    }

    #[test]
    fn only_members_of_the_cluster_have_its_certificates() {
        let (authority, foreign) = (Authority::new(), Authority::new());
        let member = |n: &str| with(Certificates::sample(&authority, &["member.tests"], n, 2040));
        assert_talk("certificates", member("one"), member("two"));
        for (what, wrong) in [
            ("a client's", Certificates::sample(&authority, &["client.tests"], "client", 2040)),
            (
                "another cluster's",
                Certificates::sample(&authority, &["member.other"], "other", 2040),
            ),
            ("an expired one", Certificates::sample(&authority, &["member.tests"], "old", 2021)),
            (
                "of another authority",
                Certificates::sample(&foreign, &["member.tests"], "foreign", 2040),
            ),
        ] {
            println!("{what}: {}", assert_refused(with(wrong.clone()), member("one"), None));
            println!("{what} listens: {}", assert_refused(member("one"), with(wrong), None));
        }
        let client = with(Certificates::sample(&authority, &["client.tests"], "client", 2040));
        let why = assert_refused(client, member("one"), None);
        assert!(why.contains("certificate"), "{why}");
        let why = assert_refused(patient(), member("one"), Some(TcpRefusal::Clear));
        assert!(why.contains("unencrypted"), "{why}");
        assert_refused(member("one"), patient(), None);
    }

    #[test]
    fn a_discovery_request_is_repeated_without_tls_during_the_change() {
        let certificates = Certificates::sample(&Authority::new(), &["member.tests"], "new", 2040);
        let new = member(1, changing(with(certificates)));
        let old = member(2, patient());
        answer_requests(&old);
        let (results, received) = std::sync::mpsc::channel();
        new.transport.handle().set_discovery_handler(DiscoveryHandler {
            receiver: ANY_NODE,
            answer: Box::new(|_, _| Vec::new()),
            on_response: Box::new(move |_, outcome| drop(results.send(outcome.result))),
        });
        new.transport.handle().probe(old.transport.local_addr().to_string(), vec![7]);
        assert_eq!(received.recv_timeout(testkit::wait::DEADLINE).unwrap().unwrap().bytes, [1]);
    }

    #[test]
    fn a_cluster_changes_over_to_certificates_one_by_one() {
        let authority = Authority::new();
        let member = |n: &str| with(Certificates::sample(&authority, &["member.tests"], n, 2040));
        assert_talk("old and new", patient(), changing(member("one")));
        assert_talk("new and new", changing(member("one")), changing(member("two")));
        assert_talk("new and strict", changing(member("one")), member("two"));
    }

    #[test]
    fn a_cluster_changes_over_from_a_secret_to_certificates_by_way_of_both() {
        let authority = Authority::new();
        let new = |n: &str| with(Certificates::sample(&authority, &["member.tests"], n, 2040));
        let old = || secret("0123456789abcdef");
        let both = |n| changing(TcpOptions { secret: old().secret, ..new(n) });
        assert_talk("old and both", old(), both("one"));
        assert_talk("both and both", both("one"), both("two"));
        assert_talk("both and new", both("one"), new("two"));
    }

    #[test]
    fn two_members_with_certificates_use_them_after_an_attempt_has_failed() {
        let authority = Authority::new();
        let own =
            |n: &str| changing(with(Certificates::sample(&authority, &["member.tests"], n, 2040)));
        let (a, b) = (member(1, own("one")), member(2, own("two")));
        // A proxy closes the first attempt, as it does while the member behind it restarts.
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        a.transport.connect(node(2), proxy.local_addr().unwrap()).unwrap();
        drop(proxy.accept().unwrap());
        until("the attempt has failed", || a.peer(2).failures > 0);
        let (near, _) = proxy.accept().unwrap();
        let far = TcpStream::connect(b.transport.local_addr()).unwrap();
        encryption::forward(&near, &far);
        encryption::forward(&far, &near);
        until("the next has ended", || a.peer(2).connected || a.peer(2).failures > 1);
        assert!(!a.peer(2).connected, "in plain text");

        a.dial(&b);
        until("connected", || a.peer(2).connected);
        assert_eq!(a.transport.warnings().len(), 1, "only that of the option");
    }

    #[test]
    fn members_whose_credentials_do_not_match_stay_apart_rather_than_talk_in_plain_text() {
        let certified = || {
            changing(with(Certificates::sample(&Authority::new(), &["member.tests"], "one", 2040)))
        };
        let with_secret = || changing(secret("0123456789abcdef"));
        let why = assert_refused(certified(), certified(), None);
        assert!(why.contains("certificate"), "{why}");
        assert_refused(with_secret(), certified(), Some(TcpRefusal::Clear));
        assert_refused(certified(), with_secret(), Some(TcpRefusal::Unproven));
    }

    #[test]
    fn large_frames_pass_in_order_through_tls() {
        let authority = Authority::new();
        let member_with = |id, n: &str| {
            let options = with(Certificates::sample(&authority, &["member.tests"], n, 2040));
            member(id, options)
        };
        let (mut a, b) = (member_with(1, "one"), member_with(2, "two"));
        a.dial(&b);
        until("connected", || a.peer(2).connected);
        let sizes = [1, 100, 16 << 10, 3 << 20, 5, 700 << 10, 2];
        for (at, size) in sizes.into_iter().enumerate() {
            a.send(2, vec![at as u8; size]);
        }
        for (at, size) in sizes.into_iter().enumerate() {
            assert_eq!(b.next(), vec![at as u8; size], "{at}");
        }
    }

    #[test]
    fn a_turn_that_is_out_of_time_leaves_new_and_late_handshakes_to_the_next() {
        let own = Certificates::sample(&Authority::new(), &["member.tests"], "two", 2040);
        // The test turns its own `Handshakes`, and needs the member only for `local`: its options,
        // clock and event loop. Holding the lock keeps the member's loop from the sockets.
        let handshake_timeout = short_handshakes().handshake_timeout;
        let b = member(2, TcpOptions { handshake_timeout, ..with(own) });
        let network = b.transport.network.lock();
        let local = network.local();
        let listener = listener::Listener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut handshakes = handshakes::Handshakes::new(listener, &local.options).unwrap();
        let _silent: Vec<_> = (0..4).map(|_| TcpStream::connect(address).unwrap()).collect();
        // A turn that began in the past has used up its time, which is at most 10 ms. The turns
        // below begin at `start` or `late`, and the margin of 100 ms puts both far enough back.
        let start = local.clock.now();
        let late = start + handshake_timeout;
        until("that is long ago", || local.clock.now() > late + Duration::from_millis(100));
        until("all are accepted", || {
            let before = handshakes.status().accepted;
            handshakes.connection_arrived();
            handshakes.turn(local, start);
            // Such a turn takes only one step, because the same thread must send the heartbeats.
            assert!(handshakes.status().accepted <= before + 1, "heartbeats wait for this turn");
            handshakes.status().accepted == 4
        });
        // All four have timed out at `late`, but each turn that is out of time closes only one.
        let mut closed = Vec::new();
        while handshakes.next_turn(&local.options) <= late {
            handshakes.turn(local, late);
            closed.push(handshakes.status().refused[&TcpRefusal::Late]);
        }
        assert_eq!(closed, [1, 2, 3, 4]);
    }

    /// No frame between two members may be lost during the handshakes. The previous test checks
    /// that handshakes cannot delay a frame for long either.
    #[test]
    fn a_thousand_handshakes_at_once_cost_no_heartbeat() {
        let authority = Authority::new();
        let own = |n: &str| Certificates::sample(&authority, &["member.tests"], n, 2040);
        let mut a = member(1, with(own("one")));
        let b = member(2, with(own("two")));
        a.dial(&b);
        until("connected", || a.peer(2).connected);
        // For each of these, the other side must send its certificate and compute a signature.
        let mut handshake = Vec::new();
        let name = "member.tests".try_into().expect("a plain name");
        let mut client = own("three").connect(name).expect("sound certificates");
        client.write_tls(&mut handshake).expect("a vector takes all");
        let address = b.transport.local_addr();
        // Under Wine, one poll of 500 sockets takes more than half a second.
        let count = if cfg!(windows) { 250 } else { 1000 };
        let crowd = thread::spawn(move || {
            let connect = |_| TcpStream::connect(address).expect("it listens");
            let mut all: Vec<_> = (0..count).map(connect).collect();
            all.iter_mut().map(|it| it.write_all(&handshake)).filter(Result::is_ok).count()
        });
        let mut beats = 0;
        while !crowd.is_finished() || beats < 100 {
            a.send(2, "beat");
            assert_eq!(b.next(), "beat");
            beats += 1;
            thread::sleep(Duration::from_millis(1));
        }
        let greeted = crowd.join().expect("it has ended");
        println!("{greeted} greeted; {beats} beats");
        assert_eq!(a.peer(2).failures, 0);
    }
}

#[test]
fn logins_beyond_the_limit_add_no_identity_and_remove_none() {
    const LOGINS: usize = 2 * Identities::MAX;
    let secret = ClusterSecret::new("0123456789abcdef").unwrap();
    let b = member(2, TcpOptions { secret: Some(secret.clone()), ..patient() });
    let mut client = Initiator::client(&b);
    assert_eq!(client.finish(&secret), Ok(()));
    let mut frame = Vec::new();
    for number in 0..LOGINS {
        let user = format!("user{number}");
        let what = ClientPayload::Login { user, password: Password::new("pw".into()) };
        ClientMessage { number: 0, what }.put(&mut frame);
    }
    client.send(&frame);

    let mut counts = Vec::new();
    until("every login has been passed on", || {
        let mut calls = Calls::new();
        b.arrived.inbox.mailbox.take(&mut calls);
        for (_, call) in calls {
            let Call::Remote { connection_events, .. } = call else { continue };
            for (_, event) in connection_events {
                if let ConnectionEvent::Authenticated(who) = event {
                    counts.push(who.as_slice().len());
                }
            }
        }
        counts.len() >= LOGINS
    });
    // `counts` has the number of the connection's identities after each login. Logins stop one
    // short of the limit, to leave room for the superuser identity.
    assert!(counts.is_sorted(), "{counts:?}");
    assert!(counts[LOGINS - 1] >= Identities::MAX - 1, "{counts:?}");
}

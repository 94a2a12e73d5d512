//! Options of the `Builder` that overlap, where one must not erase another.

use super::*;
use crate::{
    base::op::{DigestId, Identity},
    member::tests::anchored::InMemory,
};

#[test]
fn options_of_the_transport_replace_only_the_client_secrets_and_superusers_that_they_set() {
    // The repetition gives the secret the 16 bytes that it must have.
    let secret = |text: &str| ClusterSecret::new(text.repeat(16)).unwrap();
    let user = |name| Identity::Digest(DigestId::of_password(name, "password").unwrap());
    let builder = Member::builder("a").client_secret(secret("a")).superuser(user("ann"));

    let builder = builder.transport(TcpOptions::default());
    assert_eq!(builder.transport.client_secrets.len(), 1);
    assert_eq!(builder.transport.superusers, [user("ann")]);

    let builder = builder.transport(TcpOptions {
        client_secrets: vec![secret("b"), secret("c")],
        superusers: vec![user("bob")],
        ..TcpOptions::default()
    });
    assert_eq!(builder.transport.client_secrets.len(), 2);
    assert_eq!(builder.transport.superusers, [user("bob")]);
}

#[test]
fn the_last_instance_waits_for_a_successor_unless_that_is_turned_off() {
    let anchored = || Member::builder("a").anchor(InMemory::default(), drop, &["/"]);
    let waits = |builder: Builder| {
        let settings = builder.anchor_settings("127.0.0.1:1".parse().unwrap()).unwrap();
        settings.expect("it has an anchor").waits_for_successor
    };
    assert!(waits(anchored()));
    assert!(!waits(anchored().wait_for_successor(false)));
    assert!(waits(anchored().wait_for_successor(false).wait_for_successor(true)));
}

#[test]
fn an_address_to_listen_on_is_kept_beside_the_streams_of_the_application() {
    // *Streams* are connections that the application supplies in place of sockets. A standalone
    // member is only a convenient source of them.
    let streams = Member::standalone().with_implied_options().unwrap().transport.streams.unwrap();
    // With streams and `advertise`, `listen` is optional, and `with_implied_options` fills in a
    // placeholder if it is missing.
    let builder = Member::builder("a").streams(streams).advertise("a:1").listen("127.0.0.1:0");
    assert_eq!(builder.with_implied_options().unwrap().listen, "127.0.0.1:0");
}

//! Remote clients that know their cluster by a name with several addresses.
#![expect(clippy::disallowed_types, reason = "a listener stands for a frozen process")]

use std::net::TcpListener;

use super::*;
use crate::{
    Client,
    transport::tcp::{Connect, test_names::name_of},
};

/// Starts a sole founder, and reads from it through a name whose `first` address leads elsewhere.
/// `secure_member` and `secure_client` add the options for TLS, if any.
fn read_past(
    first: String,
    secure_member: impl FnOnce(Builder) -> Builder,
    secure_client: impl FnOnce(Connect) -> Connect,
) {
    let [address] = addresses();
    let world = World::new(std::slice::from_ref(&address));
    let member = secure_member(world.builder("data", &address)).start().unwrap();
    ready(&[&member]);

    let client = secure_client(Client::connect([name_of(&[first, address])])).start().unwrap();
    until_ok("a read", || client.exists(&crate::Path::root(), Consistency::Linearizable).wait());
}

#[test]
fn a_client_gets_past_a_frozen_process_at_the_first_address() {
    // The kernel accepts connections, and nothing reads them.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    read_past(frozen.local_addr().unwrap().to_string(), |member| member, |client| client);
}

#[cfg(feature = "tls")]
#[test]
fn a_client_with_tls_gets_past_a_frozen_process_at_the_first_address() {
    use testkit::certificates::Authority;

    use crate::transport::tls::{Certificates, MemberCertificates};

    // The certificate has the DNS name of a member of the cluster `tests`, has the subject `one`,
    // and expires in 2040.
    let own = Certificates::sample(&Authority::new(), &["member.tests"], "one", 2040);
    let certificates = MemberCertificates::new(own, "tests").unwrap();
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let first = frozen.local_addr().unwrap().to_string();
    let of_member = certificates.clone();
    read_past(first, |member| member.certificates(of_member), |client| client.tls(certificates));
}

#[test]
fn a_client_gets_past_a_member_without_a_leader_at_the_first_address() {
    let at: [String; 2] = addresses();
    let other = World::new(&at);
    // The second founder never starts, so this member gets no leader.
    let _without_quorum = other.start("data", &at[0]);
    read_past(at[0].clone(), |member| member, |client| client);
}

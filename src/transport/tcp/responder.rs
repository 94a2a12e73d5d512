//! The accepting side of one handshake: TLS, the hello, and the proof of a secret
//! (docs/design/frames.md, "Over TCP").
//!
//! The socket is non-blocking, so each step returns `None` until its message has arrived. A peer is
//! *unproven* if it has shown no secret or certificate.

use std::io::{self, Write as _};

use super::{
    dialing::fill,
    hello::{HELLO_BYTES, Hello, TcpRefusal, Welcome},
    local_users::Stranger,
    network::LocalContext,
    noise::{OFFER_BYTES, Prologue},
    options::TcpOptions,
    secret::{CHALLENGE_BYTES, challenge},
};
use crate::{
    base::release::Release,
    sys::net::{Sealed, Stream},
};

/// The state of an incoming handshake.
#[derive(Debug, Default)]
pub(super) struct Responder {
    /// The bytes of the hello that have arrived so far.
    hello: Vec<u8>,
    /// The challenge, once it has been sent.
    challenge: Option<[u8; CHALLENGE_BYTES]>,
    /// The bytes of the offer that have arrived so far.
    offer: Vec<u8>,
}

/// A handshake that ends with a welcome, if the connection is admitted.
#[derive(Debug)]
pub(super) struct Acceptance {
    /// The welcome, and this side's proof of the secret.
    reply: Vec<u8>,
    sealed: Option<Sealed>,
    /// Whether the initiator has shown the credentials of a member, and no weaker ones.
    pub(super) has_member_credentials: bool,
}

impl Acceptance {
    /// Completes the handshake.
    pub(super) fn send(self, stream: &mut Stream) -> io::Result<()> {
        // This cannot block, because the send buffer of a new socket has room for the handshake.
        stream.write_all(&self.reply)?;
        if let Some(sealed) = self.sealed {
            stream.seal(sealed);
        }
        Ok(())
    }
}

/// The reason for which a handshake is refused.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) refusal: TcpRefusal,
    /// The identity that the initiator claimed, or the TLS error. Empty if there is neither.
    pub(super) claimed: String,
    /// The hello, if the refusal was caused by its ids, its secret or a limit.
    pub(super) hello: Option<Hello>,
}

impl Responder {
    /// Reads and checks the hello. Returns `None` until all of it has arrived.
    pub(super) fn read_hello(
        &mut self,
        stream: &mut Stream,
        local: &LocalContext,
    ) -> Result<Option<Hello>, Rejection> {
        #[cfg(feature = "tls-no-provider")]
        if let Some(certificates) = &local.options.certificates {
            // TLS and plain text share the port, and the first byte tells them apart.
            if self.hello.is_empty() && !stream.is_tls() {
                match stream.first_byte()? {
                    None => return Ok(None),
                    Some(TLS_HANDSHAKE) => {
                        let is_certificate_optional = false;
                        stream.secure(certificates.certificates().accept(is_certificate_optional)?)
                    }
                    // During a migration to TLS, peers without certificates are still accepted.
                    Some(_) if local.options.accept_unproven => {}
                    // `Clear` means that the initiator has sent clear text where TLS is required.
                    Some(_) => return Err(TcpRefusal::Clear.into()),
                }
            }
        }
        fill(stream, &mut self.hello, HELLO_BYTES)?;
        let Some(bytes) = self.hello.first_chunk() else { return Ok(None) };
        let hello = Hello::decode(bytes).map_err(|refusal| match refusal {
            TcpRefusal::Unproven => {
                let claimed =
                    format!("a release before {0}: upgrade it to {0} first", Release::FLOOR);
                Rejection { claimed, ..refusal.into() }
            }
            _ => refusal.into(),
        })?;
        // The hello must be meant for this cluster and this member, unless it is a discovery
        // request, which has a placeholder as its receiver, or comes from a client.
        let checked = hello.check(local.cluster, local.id, local.discovery_receiver());
        checked.map_err(|refusal| Rejection::of(&hello, refusal))?;
        #[cfg(feature = "tls-no-provider")]
        if hello.is_member && has_member_certificate(stream, &local.options) == Some(false) {
            let subject =
                stream.certificate().and_then(crate::transport::tls::subject).unwrap_or_default();
            let claimed = format!("{hello}, as {subject}");
            return Err(Rejection { claimed, ..TcpRefusal::Untrusted.into() });
        }
        Ok(Some(hello))
    }

    /// Challenges the sender of `hello` if a secret is required. Returns `None` until the sender is
    /// authenticated.
    pub(super) fn authenticate(
        &mut self,
        hello: &Hello,
        stream: &mut Stream,
        local: &LocalContext,
    ) -> Result<Option<Acceptance>, Rejection> {
        let options = &local.options;
        check_no_downgrade(hello, stream, options)?;
        let welcome = Welcome { from: local.id, verdict: Ok(()) }.encode();
        // No proof is needed if this member has no secret, or accepts peers that have none yet
        // while the cluster introduces one.
        if options.secret.is_none() || (!hello.has_secret && options.accept_unproven) {
            local.users.check(stream)?;
            check_unproven_client(hello, stream, options)?;
            let has_member_credentials = has_member_certificate(stream, options) == Some(true);
            let reply = welcome.to_vec();
            return Ok(Some(Acceptance { reply, sealed: None, has_member_credentials }));
        }
        if !hello.has_secret {
            return Err(Rejection::of(hello, TcpRefusal::Unproven));
        }
        let challenge = match self.challenge {
            Some(challenge) => challenge,
            None => {
                let challenge = challenge()?;
                // This cannot block, because the send buffer of a new socket has room for the
                // challenge.
                stream.write_all(&challenge)?;
                *self.challenge.insert(challenge)
            }
        };
        fill(stream, &mut self.offer, OFFER_BYTES)?;
        let Some(offer) = self.offer.first_chunk() else { return Ok(None) };

        let encoded = *self.hello.first_chunk().expect("the hello has been read");
        let prologue = Prologue { hello: encoded, challenge };
        // Several secrets are accepted during a rotation, and for clients. The proof covers the
        // hello, so that of a client cannot be reused for a member.
        for secret in options.secrets_for(hello) {
            if let Some((answer, sealed)) = prologue.answer(secret, offer, &welcome)? {
                let has_member_credentials = options.is_member_secret(secret)
                    && has_member_certificate(stream, options) != Some(false);
                let reply = [&welcome[..], &answer].concat();
                return Ok(Some(Acceptance {
                    reply,
                    sealed: Some(sealed),
                    has_member_credentials,
                }));
            }
        }
        Err(Rejection::of(hello, TcpRefusal::Unproven))
    }
}

/// Refuses a connection that does without the credentials which both ends have. `accept_unproven`
/// is only for an end that has none yet.
fn check_no_downgrade(
    hello: &Hello,
    stream: &Stream,
    options: &TcpOptions,
) -> Result<(), Rejection> {
    if stream.is_encrypted() {
        return Ok(());
    }
    let shares_secret = hello.has_secret && options.secret.is_some();
    if options.has_certificates()
        && (hello.has_certificates || (hello.has_secret && !shares_secret))
    {
        return Err(Rejection::of(hello, TcpRefusal::Clear));
    }
    if options.secret.is_some() && hello.has_certificates && !shares_secret {
        return Err(Rejection::of(hello, TcpRefusal::Unproven));
    }
    Ok(())
}

/// Returns whether the initiator's certificate is that of a member, or `None` without TLS. TLS has
/// verified only the issuer, which may have signed the certificates of clients too.
fn has_member_certificate(stream: &Stream, options: &TcpOptions) -> Option<bool> {
    #[cfg(feature = "tls-no-provider")]
    if let (Some(certificates), true) = (&options.certificates, stream.is_tls()) {
        return Some(stream.certificate().is_some_and(|shown| certificates.is_member(shown)));
    }
    let _ = (stream, options);
    None
}

/// Refuses a client that has no credentials and has connected to an address that requires them.
/// `unproven_clients_at` lists the local addresses that do not, and a wildcard address in that list
/// matches all. The option does not apply to members.
fn check_unproven_client(
    hello: &Hello,
    stream: &Stream,
    options: &TcpOptions,
) -> Result<(), Rejection> {
    let Some(allowed) = &options.unproven_clients_at else { return Ok(()) };
    #[cfg(feature = "tls-no-provider")]
    if stream.certificate().is_some() {
        return Ok(());
    }
    // A dual-stack socket reports an IPv4 address in its IPv6 form.
    let local = stream.local_ip().map(|ip| ip.to_canonical());
    let mut addresses = allowed.iter().map(|ip| ip.to_canonical());
    if hello.is_member || addresses.any(|ip| ip.is_unspecified() || Some(ip) == local) {
        return Ok(());
    }
    let claimed = format!("a client without credentials, which may connect only to {allowed:?}");
    Err(Rejection { claimed, ..TcpRefusal::Unproven.into() })
}

impl Rejection {
    /// Refuses the sender of `hello`.
    pub(super) fn of(hello: &Hello, refusal: TcpRefusal) -> Self {
        Self { refusal, claimed: hello.to_string(), hello: Some(*hello) }
    }
}

impl From<TcpRefusal> for Rejection {
    fn from(refusal: TcpRefusal) -> Self {
        Self { refusal, claimed: String::new(), hello: None }
    }
}

impl From<Stranger> for Rejection {
    fn from(stranger: Stranger) -> Self {
        match stranger {
            Stranger::Gone => TcpRefusal::Late.into(),
            Stranger::OtherUser(_) | Stranger::UnknownUser => {
                Self { claimed: stranger.to_string(), ..TcpRefusal::OtherUser.into() }
            }
        }
    }
}

impl From<io::Error> for Rejection {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // `Stream` reports TLS errors as invalid data.
            #[cfg(feature = "tls-no-provider")]
            io::ErrorKind::InvalidData => Self {
                claimed: crate::transport::tls::explain(error),
                ..TcpRefusal::Untrusted.into()
            },
            // The initiator has closed or reset the connection, which counts like a timeout.
            _ => TcpRefusal::Late.into(),
        }
    }
}

/// The first byte of a TLS handshake. No hello starts with it.
#[cfg(feature = "tls-no-provider")]
const TLS_HANDSHAKE: u8 = 0x16;

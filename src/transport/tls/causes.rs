//! Explanations for the errors of `rustls`, which often consist of an identifier only.

use std::fmt::Display;

use rustls::pki_types::PrivateKeyDer;

/// Returns the text of a TLS error, followed by its usual cause if one is known.
pub(crate) fn explain(error: impl Display) -> String {
    // `rustls` exposes most certificate errors of its verifier only as text.
    let text = error.to_string();
    match CAUSES.iter().find(|(identifier, _)| text.contains(identifier)) {
        Some((_, cause)) => format!("{text} ({cause})"),
        None => text,
    }
}

/// Returns the reason why the crypto provider has rejected `key`.
pub(super) fn explain_key(key: &PrivateKeyDer<'_>, error: impl Display) -> String {
    // The provider does not say why it has failed, so the key's DER encoding is searched for the
    // object identifier (OID) of its curve.
    let contains_oid = |oid: &[u8]| key.secret_der().windows(oid.len()).any(|window| window == oid);
    let cause = match UNSUPPORTED_CURVES.iter().find(|(oid, _)| contains_oid(oid)) {
        Some((_, curve)) => format!("the curve {curve} is not supported"),
        // The curve is supported, so the usual cause is a key that was exported from a Java key
        // store.
        None if SUPPORTED_CURVES.into_iter().any(contains_oid) => {
            return format!(
                "{error}: an ECDSA key must include its public half, which Java omits: add it with \
                 `openssl ec -in FILE -out ecdsa.pem`, and append the certificates"
            );
        }
        None => error.to_string(),
    };
    format!(
        "{cause}: use ECDSA with the curve P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits"
    )
}

/// Identifiers that occur in the errors of `rustls`, each with its usual cause.
const CAUSES: [(&str, &str); 5] = [
    (
        "UnsupportedCertVersion",
        "X.509 version 1 certificates are not supported: issue one with an extension such as \
         subjectAltName",
    ),
    (
        "UnknownIssuer",
        "the issuer is not a trusted CA, or an intermediate certificate is missing from the chain",
    ),
    ("CaUsedAsEndEntity", "a CA certificate cannot identify a peer: issue a certificate with it"),
    (
        "UnsupportedSignatureAlgorithm",
        "a certificate is signed with an unsupported algorithm or curve, such as SHA-1 or P-521",
    ),
    ("KeyMismatch", "the private key belongs to another certificate"),
];

/// The DER encodings of the object identifiers of curves that the crypto provider `ring` lacks. The
/// entry for Brainpool is only the prefix that the curves of that family share.
const UNSUPPORTED_CURVES: [(&[u8], &str); 5] = [
    (&[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23], "P-521"),
    (&[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x21], "P-224"),
    (&[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x0a], "secp256k1"),
    (&[0x06, 0x09, 0x2b, 0x24, 0x03, 0x03, 0x02, 0x08], "Brainpool"),
    (&[0x06, 0x03, 0x2b, 0x65, 0x71], "Ed448"),
];
/// The DER encodings of the object identifiers of P-256 and P-384.
const SUPPORTED_CURVES: [&[u8]; 2] = [
    &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07],
    &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22],
];

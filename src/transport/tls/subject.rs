//! Parsing of a certificate's subject and validity. The parser borrows its input, so a length field
//! from a peer cannot trigger an allocation.
//!
//! The subject is formatted like Java's `X500Principal.getName()`, so that ACLs written for Apache
//! ZooKeeper match.
//!
//! The crate `x509-cert` refuses some certificates that rustls accepts, such as those with a long
//! serial number.

use std::{
    fmt::Write as _,
    ops::RangeInclusive,
    time::{Duration, SystemTime},
};

use der::{
    Decode, Encode, Reader as _, SliceReader, Tag, Tagged,
    asn1::{AnyRef, GeneralizedTime, ObjectIdentifier, UtcTime},
};
use rustls::pki_types::CertificateDer;

/// Returns the subject of a certificate, or `None` if it cannot be parsed.
pub(crate) fn subject(certificate: &CertificateDer<'_>) -> Option<String> {
    let [_, _, subject] = fields(certificate)?;
    // The subject is a sequence of names, each of which is a set of attributes.
    let names: Option<Vec<String>> = parts(subject)
        .map(|name| {
            let parts: Option<Vec<String>> = parts(name?).map(|part| attribute(part?)).collect();
            Some(parts?.join("+"))
        })
        .collect();
    let mut names = names?;
    // RFC 2253 lists the names from the last to the first.
    names.reverse();
    Some(names.join(","))
}

/// Returns the period in which a certificate is valid.
pub(super) fn validity(certificate: &CertificateDer<'_>) -> Option<RangeInclusive<SystemTime>> {
    let [_, validity, _] = fields(certificate)?;
    let mut times = parts(validity).map(|time| {
        let time = time?;
        let since: Duration = match time.tag() {
            Tag::UtcTime => time.decode_as::<UtcTime>().ok()?.to_unix_duration(),
            _ => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
        };
        SystemTime::UNIX_EPOCH.checked_add(since)
    });
    // The start may lie before 1970, which cannot be decoded.
    let start = times.next()?.unwrap_or(SystemTime::UNIX_EPOCH);
    Some(start..=times.next()??)
}

/// Returns whether a certificate names itself as its issuer, as a root does.
pub(super) fn is_self_issued(certificate: &CertificateDer<'_>) -> bool {
    fields(certificate).is_some_and(|[issuer, _, subject]| issuer == subject)
}

/// Returns the issuer, the validity and the subject.
fn fields<'a>(certificate: &'a CertificateDer<'_>) -> Option<[AnyRef<'a>; 3]> {
    // The first element of a certificate is its signed part, the `TBSCertificate` of RFC 5280.
    let signed = parts(AnyRef::from_der(certificate).ok()?).next()??;
    // Skip the optional version, then the serial number and the signature algorithm.
    let has_version = parts(signed).next()??.tag().is_context_specific();
    let mut parts = parts(signed).skip(usize::from(has_version) + 2);
    Some([parts.next()??, parts.next()??, parts.next()??])
}

/// Iterates over the elements of a DER sequence or set. Yields `None` for a malformed element, and
/// then stops.
fn parts(value: AnyRef<'_>) -> impl Iterator<Item = Option<AnyRef<'_>>> {
    let mut reader = SliceReader::new(value.value()).ok();
    std::iter::from_fn(move || {
        let part = reader.as_mut().filter(|reader| !reader.is_finished()).map(AnyRef::decode)?;
        if part.is_err() {
            reader = None;
        }
        Some(part.ok())
    })
}

/// Formats one attribute as `KEYWORD=text`. If its type has no keyword or its value is not text,
/// RFC 2253 has `#` and the value's encoding in hexadecimal instead.
fn attribute(attribute: AnyRef<'_>) -> Option<String> {
    let mut parts = parts(attribute);
    let oid = parts.next()??;
    let value = parts.next()??;
    let oid = oid.decode_as::<ObjectIdentifier>().ok()?.to_string();
    let known = KEYWORDS.iter().find(|(known, _)| *known == oid);
    let text = match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
            String::from_utf8(value.value().to_vec()).ok()
        }
        // Read as Latin-1, like Java does.
        Tag::TeletexString => Some(value.value().iter().copied().map(char::from).collect()),
        // UTF-16, big-endian.
        Tag::BmpString => {
            let units =
                value.value().chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        _ => None,
    };
    match (known, text) {
        (Some((_, keyword)), Some(text)) => Some(format!("{keyword}={}", escaped(&text))),
        (known, _) => {
            let mut name = known.map_or(oid, |(_, keyword)| (*keyword).to_owned());
            name.push_str("=#");
            for byte in value.to_der().ok()? {
                write!(name, "{byte:02x}").ok()?;
            }
            Some(name)
        }
    }
}

/// Escapes the special characters of RFC 2253, and leading and trailing spaces.
fn escaped(text: &str) -> String {
    let text_start = text.len() - text.trim_start_matches(' ').len();
    let text_end = text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        let is_outer_space = character == ' ' && (at < text_start || at >= text_end);
        match character {
            '\0' => escaped.push_str("\\00"),
            _ if is_outer_space || ",=+<>#;\"\\".contains(character) => {
                escaped.extend(['\\', character])
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

/// The attribute types that have a keyword in RFC 2253.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

//! Reading certificates and keys from PEM files.

use std::path::Path;

use rustls_pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject},
};

use super::TlsError;
use crate::sys::small_file::path_to_show;

/// Reads all certificates in a file, which must have at least one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |why: String| TlsError::File { path: path_to_show(path), what: "certificate", why };
    let text = read(path).map_err(wrong)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found = found.map_err(|error| wrong(explain(&error)))?;
    if found.is_empty() {
        let why = explain_absence(&text).unwrap_or("no PEM certificate section found");
        return Err(wrong(why.to_owned()));
    }
    Ok(found)
}

/// Reads the first private key in a file.
pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let wrong = |why: String| TlsError::File { path: path_to_show(path), what: "private key", why };
    let text = read(path).map_err(wrong)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        let is_encrypted = ENCRYPTION_MARKERS.iter().any(|marker| text.contains(marker));
        let known = if is_encrypted { Some(ENCRYPTED) } else { explain_absence(&text) };
        wrong(known.map_or_else(|| explain(&error), str::to_owned))
    })
}

/// Returns the reason why the parser skips the sections that `text` seems to have.
fn explain_absence(text: &str) -> Option<&'static str> {
    let is_indented = |line: &str| {
        line.starts_with(char::is_whitespace) && line.trim_start().starts_with("-----BEGIN")
    };
    if text.lines().any(is_indented) {
        return Some(INDENTED);
    }
    text.contains("-----BEGIN TRUSTED CERTIFICATE").then_some(TRUSTED)
}

/// Describes an error of the parser, whose own text can quote a line, and so a whole key.
fn explain(error: &pem::Error) -> String {
    let why = match error {
        pem::Error::NoItemsFound => "the file has no such PEM section",
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "a PEM section has lost its line breaks or its end: BEGIN and END each need a line of \
             their own, so quote the variable in `echo \"$KEY\"`, and use `|` in YAML"
        }
        _ => "a PEM section is not valid Base64: copy the file again",
    };
    why.to_owned()
}

/// Reads a file as PEM text. The error is a description, with a remedy if the file has a known
/// binary format.
fn read(path: &Path) -> Result<String, String> {
    let bytes = crate::sys::small_file::read(path).map_err(|error| error.to_string())?;
    // In concatenated files, a section can start with a byte order mark, or on the same line as the
    // end of the previous section. The parser would skip such a section.
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    match bytes[..] {
        _ if text.contains("-----BEGIN") => Ok(text),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err(UTF_16.to_owned()),
        // The magic number of a Java key store.
        [0xfe, 0xed, 0xfe, 0xed, ..] => Err(JKS.to_owned()),
        // A DER sequence with a long or indefinite length.
        [0x30, 0x80..=0x84, ..] => Err(DER.to_owned()),
        // The PEM parser reports that it finds no section.
        _ => Ok(text),
    }
}

/// The markers of an encrypted key, in PKCS #8 and in OpenSSL's traditional format.
const ENCRYPTION_MARKERS: [&str; 2] = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];
const ENCRYPTED: &str = "the key is encrypted with a password, which is not supported: decrypt it \
    with `openssl pkey -in FILE -out plain.key`";
const INDENTED: &str = "the PEM sections are indented, as in a copy from YAML: remove the spaces \
    at the start of each line";
const TRUSTED: &str = "the file has sections TRUSTED CERTIFICATE, whose trust settings only \
    OpenSSL obeys: use the plain bundle, or convert a certificate with `openssl x509 -in FILE -out \
    plain.pem`";
const UTF_16: &str = "the file is in UTF-16: save it as ASCII or UTF-8";
const JKS: &str = "the file is a Java key store, but must be PEM: convert it with `(umask 077; \
    keytool -importkeystore -srckeystore FILE -destkeystore store.p12 -deststoretype PKCS12)` and \
    `openssl pkcs12 -in store.p12 -nodes -out store.pem`";
const DER: &str = "the file is PKCS #12 or DER, but must be PEM: convert it with `openssl pkcs12 \
    -in FILE -nodes -out store.pem` or `openssl x509 -inform DER -in FILE -out certificate.pem`";

//! Fuzzes the handshake between members, and the parsing of names in certificates.

use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use super::readers::{Reader, Reading};

/// The decoders of the handshake and of certificates, for the test that measures allocations.
///
/// They may allocate `times` bytes for each byte of input, and `beside` bytes in addition. `dense`
/// builds the input of a given size with the most elements: it repeats 0x30, the DER tag of a
/// sequence.
pub(super) const GREETING: Reader = Reader {
    name: "greeting",
    target: "greeting",
    times: 16,
    beside: 64 << 10,
    seeds,
    read: |data| {
        let data = data.to_vec();
        Reading::new(data.len(), move || greeting(&data))
    },
    dense: |bytes| vec![Reading::new(bytes, move || greeting(&vec![0x30; bytes]))],
};

/// Checks that arbitrary bytes never authenticate, and that a parsed name is not much longer than
/// its certificate.
pub(super) fn greeting(data: &[u8]) {
    // This panics if the bytes pass as a proof of the cluster's secret.
    crate::transport::tcp::read_handshake(data);
    let subject = crate::transport::tls::subject(&CertificateDer::from(data));
    // Escapes and the names of attributes make the text longer than its encoding. The factor is a
    // loose bound on that growth.
    assert!(subject.is_none_or(|it| it.len() <= 16 * data.len()));
}

/// Returns real certificates, and handshakes whose proofs are for another secret.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let certificates =
        CertificateDer::pem_slice_iter(include_bytes!("../../src/transport/tls/subjects.pem"));
    let certificates = certificates.filter_map(Result::ok).map(|it| it.to_vec());
    certificates.chain(crate::transport::tcp::handshake_seeds()).collect()
}

//! Tests of loading and reloading certificate files, and of the errors for unusable ones.
//!
//! `authority.write(dns_names, subject, last_year)` issues a certificate that is valid until that
//! year, and returns the paths of the certificate, its key and the authority's certificate. The
//! files are named after the subject, so a second call with the same subject replaces them. The
//! members of the cluster `a` need the DNS name `member.a`.
#![expect(clippy::disallowed_methods, reason = "files have times of their own")]

use std::time::{Duration, SystemTime};

use rustls_pki_types::pem::PemObject as _;
use testkit::certificates::Authority;

use super::*;

impl Certificates {
    /// Issues and loads a certificate for these DNS names, with `subject` as its common name.
    pub(crate) fn sample(
        authority: &Authority,
        names: &[&str],
        subject: &str,
        last_year: i32,
    ) -> Self {
        let [certificate, key, authorities] = authority.write(names, subject, last_year);
        Self::from_files(certificate, key, authorities).expect("they fit")
    }
}

#[test]
fn new_files_are_taken_up_and_bad_ones_leave_the_old_certificate_in_use() {
    let authority = Authority::new();
    let certificates = Certificates::sample(&authority, &["member.a"], "one", 2030);
    // Returns the year of the expiry, which is on 1 January. Four years have 1,461 days, and the
    // added day makes up for the rounding of leap days.
    let year = |it: &Certificates| {
        let since = it.ends_at().expect("known").duration_since(SystemTime::UNIX_EPOCH);
        1970 + (since.expect("later").as_secs() / (24 * 3600) + 1) * 4 / 1461
    };
    assert_eq!(year(&certificates), 2030);
    assert!(!certificates.reload().expect("nothing is new"));
    // A reload notices a change by the time and length of a file, so the new time must differ.
    std::thread::sleep(Duration::from_millis(20));
    let [_, key, _] = authority.write(&["member.a"], "one", 2040);
    assert!(certificates.reload().expect("they fit"));
    assert_eq!(year(&certificates), 2040);
    std::fs::write(key, "-----BEGIN PRIVATE").expect("written");
    let refused = certificates.reload().expect_err("no key").to_string();
    assert!(refused.contains("load a private key") && refused.contains("one.key"), "{refused}");
    assert_eq!(year(&certificates), 2040, "what was read before stays in use");
}

#[test]
fn an_intermediate_certificate_counts_for_the_expiry_and_a_root_does_not() {
    let authority = Authority::new();
    // The loop appends first the root, which expires in 4096, and then the intermediate to the
    // leaf's file. Both expire before the leaf. `validity` is that of the chain, and `ends_at` the
    // expiry of the leaf alone.
    let [leaf, key, root] = authority.write(&["member.a"], "leaf", 5000);
    let [intermediate, ..] = authority.write(&[], "intermediate", 2030);
    for (appended, expires_with_leaf) in [(&root, true), (&intermediate, false)] {
        let chain = [&leaf, appended].map(|file| std::fs::read(file).expect("it exists"));
        std::fs::write(&leaf, chain.concat()).expect("written");
        let certificates = Certificates::from_files(&leaf, &key, &root).expect("they fit");
        let end = certificates.validity().map(|period| *period.end());
        assert_eq!(end == certificates.ends_at(), expires_with_leaf, "{appended:?}");
    }
}

/// In `subjects.pem`, each certificate follows a line with its subject as Java 17 prints it.
#[test]
fn subjects_are_written_as_java_writes_them() {
    let (mut expected, mut certificate, mut count) = ("", String::new(), 0);
    for line in include_str!("subjects.pem").lines() {
        if certificate.is_empty() && !line.starts_with("-----BEGIN") {
            expected = line;
            continue;
        }
        certificate += &format!("{line}\n");
        if line.starts_with("-----END") {
            let der = CertificateDer::from_pem_slice(certificate.as_bytes()).expect("PEM");
            assert_eq!(subject(&der).as_deref(), Some(expected));
            count += 1;
            certificate.clear();
        }
    }
    assert_eq!(count, 6);
}

#[test]
fn a_cluster_whose_name_no_certificate_can_have_is_refused() {
    let authority = Authority::new();
    let files = Certificates::sample(&authority, &["member.a"], "one", 2030);
    for name in ["orders", "orders-2.eu"] {
        assert!(MemberCertificates::new(files.clone(), name).is_ok(), "{name}");
    }
    for name in ["", "my orders", "a/b"] {
        let refused = MemberCertificates::new(files.clone(), name);
        assert!(matches!(refused, Err(TlsError::Name { cluster }) if cluster == name), "{name}");
    }
}

#[test]
fn a_failed_reload_is_retried_although_the_files_look_unchanged() {
    let authority = Authority::new();
    let certificates = Certificates::sample(&authority, &["member.a"], "one", 2030);
    let before = certificates.ends_at();
    let [_, key, _] = authority.write(&["member.a"], "one", 2040);
    let valid = std::fs::read(&key).unwrap();
    // As with a permission error, the repair changes neither the length nor the time of the file.
    let write_key = |bytes: &[u8]| {
        std::fs::write(&key, bytes).unwrap();
        let file = std::fs::File::options().write(true).open(&key).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    };
    write_key(&vec![b'x'; valid.len()]);
    assert!(certificates.reload().is_err());
    write_key(&valid);
    assert!(certificates.reload().unwrap());
    assert!(certificates.ends_at() > before);
    assert!(!certificates.reload().unwrap());
}

#[test]
fn a_reload_keeps_the_old_certificate_if_members_would_refuse_the_new_one() {
    let (authority, foreign) = (Authority::new(), Authority::new());
    let certificates = Certificates::sample(&authority, &["member.a"], "one", 2040);
    // This makes each later reload check the new certificate as that of a member of the cluster
    // `a`.
    MemberCertificates::new(certificates.clone(), "a").unwrap().check_as_member().unwrap();
    let before = certificates.ends_at();
    let refused = |part: &str| {
        let error = certificates.reload().unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
        assert_eq!(certificates.ends_at(), before);
    };
    authority.write(&["another-and-longer-name"], "one", 2041);
    refused("must contain the DNS name member.a");
    let own = authority.write(&["member.a"], "one", 2021);
    refused("has expired");
    // The certificate and the key are replaced, and the trusted authority stays.
    for (from, to) in foreign.write(&["member.a"], "one", 2041).iter().zip(&own).take(2) {
        std::fs::copy(from, to).unwrap();
    }
    refused("cannot be verified");
    authority.write(&["member.a"], "one", 2041);
    assert!(certificates.reload().unwrap());
}

#[test]
fn byte_order_marks_are_skipped() {
    let authority = Authority::new();
    let files = authority.write(&["member.a"], "one", 2040);
    for file in &files {
        let text = std::fs::read_to_string(file).unwrap();
        std::fs::write(file, format!("\u{feff}{text}")).unwrap();
    }
    Certificates::from_files(&files[0], &files[1], &files[2]).unwrap();
}

#[test]
fn sections_without_a_line_break_between_them_are_read() {
    let authority = Authority::new();
    let [certificate, key, authorities] = authority.write(&["member.a"], "one", 2040);
    let both =
        [&certificate, &key].map(|it| std::fs::read_to_string(it).unwrap().trim().to_owned());
    std::fs::write(&key, both.concat()).unwrap();
    Certificates::from_files(&key, &key, authorities).unwrap();
}

#[test]
fn no_error_quotes_a_key_that_is_flattened_cut_or_given_in_place_of_its_path() {
    let authority = Authority::new();
    let [certificate, key, authorities] = authority.write(&["member.a"], "one", 2040);
    let text = std::fs::read_to_string(&key).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let check = |certificate: &Path, key: &Path, cause: &str| {
        let error = Certificates::from_files(certificate, key, &authorities).unwrap_err();
        let shown = format!("{error} {error:?}");
        let as_numbers = format!("{:?}", &lines[1].as_bytes()[40..48]).replace(['[', ']'], "");
        assert!(!shown.contains(&lines[1][40..48]) && !shown.contains(&as_numbers), "{shown}");
        assert!(shown.contains(cause), "{shown}");
    };
    check(&certificate, Path::new(&text), "looks like a secret");
    for damaged in [lines.join(" "), lines.join("\\n"), lines[..2].join(""), lines[..2].join("\n")]
    {
        std::fs::write(&key, damaged).unwrap();
        check(&certificate, &key, "line breaks");
        check(&key, &key, "line breaks");
    }
}

#[test]
fn errors_name_encrypted_keys_unsupported_curves_and_version_1() {
    let authority = Authority::new();
    let [certificate, key, authorities] = authority.write(&["member.a"], "one", 2040);
    let refused = |file: &Path, text: &str, part: &str| {
        authority.write(&["member.a"], "one", 2040);
        std::fs::write(file, text).unwrap();
        let error = Certificates::from_files(&certificate, &key, &authorities).unwrap_err();
        assert!(error.to_string().contains(part), "{error}");
    };
    let pem = |label, body| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
    refused(&key, &pem("ENCRYPTED PRIVATE KEY", "AAAA"), "encrypted");
    refused(&certificate, &format!("  {}", pem("CERTIFICATE", "AAAA")), "indented");
    refused(&key, &format!("  {}", pem("PRIVATE KEY", "AAAA")), "indented");
    let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA";
    refused(&key, &pem("RSA PRIVATE KEY", traditional), "encrypted");
    // These keys hold only the object identifier of a curve: P-521, which is not supported, and
    // then P-256. For an unusable key on a supported curve, the error names the usual cause: an
    // export from Java, which omits the public half.
    refused(&key, &pem("EC PRIVATE KEY", "BgUrgQQAIw=="), "P-521");
    refused(&key, &pem("EC PRIVATE KEY", "BggqhkjOPQMBBw=="), "public half");
    refused(&certificate, include_str!("version-1.pem"), "version 1");
    refused(&authorities, &pem("TRUSTED CERTIFICATE", "AAAA"), "TRUSTED CERTIFICATE");
}

#[test]
fn restricted_versions_and_cipher_suites_are_enforced() {
    let authority = Authority::new();
    let [certificate, key, authorities] = authority.write(&["localhost"], "one", 2040);
    let builder = || Certificates::builder(&certificate, &key).authorities(&authorities);
    // Returns whether the server accepts the client's first handshake message. The argument of
    // `accept` is whether a client certificate is optional.
    let agree = |client: CertificatesBuilder, server: CertificatesBuilder| {
        let mut client = client.load().unwrap().connect("localhost".try_into().unwrap()).unwrap();
        let (mut server, mut hello) = (server.load().unwrap().accept(false).unwrap(), Vec::new());
        client.write_tls(&mut hello).unwrap();
        server.read_tls(&mut &hello[..]).unwrap();
        server.process_new_packets().is_ok()
    };
    let only = |version| builder().versions([version]);
    assert!(agree(only(TlsVersion::Tls12), builder()));
    assert!(!agree(only(TlsVersion::Tls12), only(TlsVersion::Tls13)));
    // An unknown name is skipped, as long as a known one remains.
    let suite = |name| builder().cipher_suites([name, "UNKNOWN"]);
    assert!(agree(builder(), suite("TLS_AES_256_GCM_SHA384")));
    assert!(!agree(suite("TLS_AES_128_GCM_SHA256"), suite("TLS_AES_256_GCM_SHA384")));
    assert!(matches!(suite("OTHER").load(), Err(TlsError::NoCipherSuite { .. })));
}

/// A member is also the client of its peers, which would refuse such a certificate.
#[test]
fn a_member_refuses_a_certificate_that_is_only_for_servers() {
    let authority = Authority::new();
    let [certificate, key, authorities] = authority.write_for_server(&["member.a"], "one", 2040);
    let certificates = Certificates::from_files(certificate, key, authorities).unwrap();
    let error = MemberCertificates::new(certificates, "a").unwrap().check_as_member().unwrap_err();
    assert!(error.to_string().contains("cannot be verified"), "{error}");
}

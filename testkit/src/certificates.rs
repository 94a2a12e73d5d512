//! Generation of CA and certificate files for tests.

use std::{fs, path::PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, date_time_ymd,
};
use tempfile::TempDir;

/// A certificate authority for tests.
#[derive(Debug)]
pub struct Authority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Generates a CA in a temporary directory.
    #[expect(clippy::new_without_default, reason = "it writes files")]
    pub fn new() -> Self {
        let key = KeyPair::generate().expect("random numbers");
        let mut params = CertificateParams::new([]).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let dir = TempDir::new().expect("a directory");
        let own = params.self_signed(&key).expect("signed").pem();
        fs::write(dir.path().join("authority"), own).expect("written");
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for the DNS names or IP addresses in `names`, with `subject` as its
    /// common name. It is valid from 2020 until 1 January of `last_year`.
    ///
    /// Returns the paths of the certificate, its key and the CA certificate. The first two are
    /// named after `subject`, so a second call with the same subject replaces them.
    pub fn write(&self, names: &[&str], subject: &str, last_year: i32) -> [PathBuf; 3] {
        self.issue(names, subject, last_year, Vec::new())
    }

    /// Like [`write`](Self::write), but the certificate cannot authenticate a client.
    pub fn write_for_server(&self, names: &[&str], subject: &str, last_year: i32) -> [PathBuf; 3] {
        self.issue(names, subject, last_year, vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// Issues and writes a certificate. Without `purposes`, it is valid for all of them.
    fn issue(
        &self,
        names: &[&str],
        subject: &str,
        last_year: i32,
        purposes: Vec<ExtendedKeyUsagePurpose>,
    ) -> [PathBuf; 3] {
        let names: Vec<String> = names.iter().map(|it| (*it).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("sound names");
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, subject);
        params.extended_key_usages = purposes;
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate().expect("random numbers");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let files = [format!("{subject}.pem"), format!("{subject}.key"), "authority".to_owned()];
        let files = files.map(|name| self.dir.path().join(name));
        fs::write(&files[0], certificate.pem()).expect("written");
        fs::write(&files[1], key.serialize_pem()).expect("written");
        files
    }
}

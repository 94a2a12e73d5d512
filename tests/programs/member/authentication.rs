//! Options for authentication between members.

use std::collections::BTreeMap;

use quorate::tcp::{ClusterSecret, TcpOptions};

use crate::Failure;

/// Returns the transport options with the secret and the certificates that the command line names.
/// `given` has the value of each option by its name.
pub(crate) fn options(given: &BTreeMap<&str, &str>) -> Result<TcpOptions, Failure> {
    let mut options = TcpOptions::default();
    options.secret = given.get("--secret-file").map(ClusterSecret::from_file).transpose()?;
    options.accept_unproven = given.get("--accept-unproven") == Some(&"yes");
    #[cfg(feature = "tls")]
    {
        let files = ["--certificate", "--key", "--authorities"].map(|it| given.get(it));
        options.certificates = match files {
            [None, None, None] => None,
            [Some(certificate), Some(key), Some(authorities)] => {
                let own = quorate::tls::Certificates::from_files(certificate, key, authorities)?;
                // A member's certificate needs the DNS name `member.CLUSTER`. This cluster is named
                // `member`, so that name is `member.member`.
                Some(quorate::tls::MemberCertificates::new(own, "member")?)
            }
            _ => return Err("--certificate, --key and --authorities must be given together".into()),
        };
    }
    Ok(options)
}

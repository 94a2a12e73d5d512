//! Creates a kube `Client`, whichever crypto providers rustls has.
//!
//! kube takes rustls's default provider. If none is installed, rustls installs the only one that is
//! compiled in, and panics if there are two, as after `cargo add reqwest`. This file therefore
//! installs one first. Programs rely on that default for TLS connections of their own.

use std::any::TypeId;

use kube::{Client, Config};
use rustls::crypto::CryptoProvider;

/// Returns a client for `config`, which does not retry requests. This reads files, and may run a
/// credential plugin.
pub(super) fn create(mut config: Config) -> kube::Result<Client> {
    if kube_uses_rustls() && CryptoProvider::get_default().is_none() {
        let provider =
            compiled_provider().ok_or_else(|| kube::Error::Service(NO_PROVIDER.into()))?;
        // If another thread has just installed a provider, that one serves as well.
        let _ = provider.install_default();
    }
    config.default_retry = false;
    Client::try_from(config)
}

// Cargo has no `cfg` for the features of a dependency, and enabling a provider here could give the
// application a second one. The next two functions instead rely on the lookup of names: a glob
// import in the inner block hides a stand-in only if the dependency has the real item.

/// Returns `aws-lc-rs`, which kube prefers too, or else `ring`, if the build has either.
#[allow(dead_code, unused_imports, deprecated, reason = "they depend on rustls's features")]
#[allow(clippy::useless_conversion, reason = "only a stand-in returns an `Option`")]
fn compiled_provider() -> Option<CryptoProvider> {
    mod absent {
        pub(super) fn default_provider() -> Option<super::CryptoProvider> {
            None
        }
    }
    use absent as aws_lc_rs;
    use absent as ring;
    {
        use rustls::crypto::*;
        let preferred: Option<CryptoProvider> = aws_lc_rs::default_provider().into();
        preferred.or_else(|| ring::default_provider().into())
    }
}

/// Returns `false` if the application has selected OpenSSL for kube, or no TLS.
#[allow(dead_code, unused_imports, reason = "they depend on kube's features")]
fn kube_uses_rustls() -> bool {
    type RustlsTlsError = ();
    {
        use kube::client::*;
        TypeId::of::<RustlsTlsError>() != TypeId::of::<()>()
    }
}

const NO_PROVIDER: &str = "rustls has no crypto provider: enable the feature `ring` or `aws-lc-rs` \
    of kube, or call `CryptoProvider::install_default` before the anchor is created";

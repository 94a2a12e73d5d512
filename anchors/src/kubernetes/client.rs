//! Creates a kube `Client` without choosing the crypto provider of the process.
//!
//! kube takes rustls's default provider. If none is installed, rustls installs the only one that is
//! compiled in, and panics if there are two, as after `cargo add reqwest`. Installing one here
//! would make the application's own `install_default` fail, and only in a pod. Until the
//! application has installed one, this file therefore gives kube a connector with a provider of its
//! own.

use std::{any::TypeId, sync::Arc};

use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use kube::{Client, Config, client::ConfigExt as _};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use tower::{BoxError, ServiceBuilder};

/// Returns a client for `config`, which does not retry requests. This reads files, and may run a
/// credential plugin.
pub(super) fn create(mut config: Config) -> kube::Result<Client> {
    config.default_retry = false;
    if CryptoProvider::get_default().is_some() || !kube_uses_rustls() {
        return Client::try_from(config);
    }
    let Some(provider) = compiled_provider() else {
        return Err(kube::Error::Service(NO_PROVIDER.into()));
    };
    if !is_like_a_pod(&config) {
        // Only kube's connector supports this configuration. If another thread has just installed a
        // provider, that one serves as well.
        let _ = provider.install_default();
        return Client::try_from(config);
    }

    let connector = connector(&config, provider).map_err(kube::Error::Service)?;
    let mut connector = TimeoutConnector::new(connector);
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    connector.set_reset_reader_on_write(config.reset_reader_on_write);
    let http =
        legacy::Builder::new(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(http);
    Ok(Client::new(service, config.default_namespace))
}

/// Returns whether `config` needs no more than a pod's: a direct connection, a given CA, and no
/// client certificate or plugin.
fn is_like_a_pod(config: &Config) -> bool {
    let user = &config.auth_info;
    let has_certificate =
        user.client_certificate.is_some() || user.client_certificate_data.is_some();
    let has_plugin = user.exec.is_some() || user.auth_provider.is_some();
    let is_plain = config.cluster_url.scheme_str() == Some("http");
    let has_authority = config.root_cert.is_some() && !config.accept_invalid_certs;
    (is_plain || has_authority) && config.proxy_url.is_none() && !has_certificate && !has_plugin
}

fn connector(
    config: &Config,
    provider: CryptoProvider,
) -> Result<HttpsConnector<HttpConnector>, BoxError> {
    let tls = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(authorities(config)?)
        .with_no_client_auth();
    let mut builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = config.tls_server_name.clone() {
        builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name.try_into()?));
    }
    Ok(builder.enable_http1().build())
}

/// Returns the trusted CAs. A failed handshake replaces the client, so reading their file for each
/// client follows a rotation of the CA.
fn authorities(config: &Config) -> Result<RootCertStore, BoxError> {
    let certificates: Vec<CertificateDer<'_>> = match &config.root_cert_file {
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| format!("cannot read the CA in {}: {error}", path.display()))?,
        None => config.root_cert.iter().flatten().map(|der| der.as_slice().into()).collect(),
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| format!("invalid CA certificate: {error}"))?;
    }
    Ok(roots)
}

// Cargo has no `cfg` for the features of a dependency, and enabling a provider here could give the
// application a second one. The next two functions instead rely on the lookup of names: a glob
// import in the inner block hides a stand-in only if the dependency has the real item.

/// Returns `aws-lc-rs`, which rustls prefers, or else `ring`, if the build has either.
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

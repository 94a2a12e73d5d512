//! The anchor of tests/deploy/bucket_scenarios.py, which `S3_ENDPOINT` selects.

use std::{env, io, time::Duration};

use object_store::{ClientOptions, RetryConfig, aws::AmazonS3Builder};
use quorate_anchors::BucketObject;
use rustls::crypto::CryptoProvider;

pub(super) fn anchor(endpoint: String) -> io::Result<BucketObject> {
    // reqwest needs a provider even without TLS. The Lease may have installed this one already.
    if CryptoProvider::get_default().is_none() {
        #[expect(deprecated, reason = "kube uses ring, and a second provider takes long to build")]
        let provider = rustls::crypto::ring::default_provider();
        provider.install_default().map_err(|_| io::Error::other("a provider is installed"))?;
    }
    // The pods of the tests have no certificates.
    let options = ClientOptions::new().with_allow_http(true).with_no_system_certificates(true);
    // Both keys are required, because the client would otherwise ask the machine's cloud for some.
    let store = AmazonS3Builder::new()
        .with_access_key_id(env::var("S3_ACCESS_KEY").map_err(io::Error::other)?)
        .with_secret_access_key(env::var("S3_SECRET_KEY").map_err(io::Error::other)?)
        .with_endpoint(endpoint)
        .with_client_options(options)
        .with_bucket_name("anchors")
        .with_retry(RetryConfig { retry_timeout: Duration::from_secs(2), ..Default::default() })
        .build()?;
    BucketObject::new(store, "orders")
}

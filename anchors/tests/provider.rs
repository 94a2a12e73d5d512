//! `KubernetesLease` in a process without a default crypto provider, against the API server that
//! tests/deploy/test_anchors.py starts. In `kubernetes.rs`, the tests' own clients install one.
//!
//! This build has only `ring`. .ci/providers.sh tests the other builds.
#![cfg(test)]

use std::{env, fs};

use kube::{Config, config::Kubeconfig};
use quorate::member::Anchor;
use quorate_anchors::KubernetesLease;
use rustls::crypto::CryptoProvider;

#[tokio::test]
async fn it_works_and_leaves_the_default_provider_to_the_application() {
    let mut anchor = anchor(config().await, "without-provider");
    assert!(anchor.replace(None, "first").await.unwrap());
    assert_eq!(anchor.read().await.unwrap().unwrap(), "first");
    assert!(CryptoProvider::get_default().is_none());
}

#[tokio::test]
async fn it_trusts_the_authority_that_is_in_the_file_now() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.crt");
    let mut config = config().await;
    config.root_cert_file = Some(file.clone());
    let error = KubernetesLease::from_config(config.clone(), "unused").unwrap_err();
    assert!(error.to_string().contains("cannot read the CA"), "{error}");

    fs::write(&file, "").unwrap();
    let mut anchor = anchor(config, "unused");
    let error = anchor.read().await.unwrap_err();
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    fs::copy(variable("TEST_KUBERNETES_CA"), file).unwrap();
    assert_eq!(anchor.read().await.unwrap(), None);
}

#[tokio::test]
async fn it_checks_the_name_of_the_server() {
    for (name, is_trusted) in [("kubernetes.default", true), ("another.example", false)] {
        let mut config = config().await;
        config.tls_server_name = Some(name.to_owned());
        assert_eq!(anchor(config, "unused").read().await.is_ok(), is_trusted, "{name}");
    }
}

#[tokio::test]
async fn it_sends_the_headers_of_its_configuration() {
    let mut config = config().await;
    config.auth_info.impersonate = Some("without-a-role".to_owned());
    let error = anchor(config, "unused").read().await.unwrap_err();
    assert!(error.to_string().contains("without-a-role"), "{error}");
}

fn anchor(config: Config, name: &str) -> KubernetesLease {
    KubernetesLease::from_config(config, name).unwrap().create_if_missing(true)
}

async fn config() -> Config {
    let file = Kubeconfig::read_from(variable("TEST_KUBECONFIG")).unwrap();
    let mut config = Config::from_custom_kubeconfig(file, &Default::default()).await.unwrap();
    // The API server is local, so an HTTP proxy from the environment must not be used.
    config.proxy_url = None;
    config
}

fn variable(name: &str) -> String {
    env::var(name).expect("run this through tests/deploy/test_anchors.py")
}

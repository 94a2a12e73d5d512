//! `KubernetesLease` in a process without a default crypto provider, against the API server that
//! tests/deploy/test_anchors.py starts. In `kubernetes.rs`, the tests' own clients install one.
//!
//! This build has only `ring`. .ci/providers.sh tests the other builds.
#![cfg(test)]

use std::env;

use kube::{Config, config::Kubeconfig};
use quorate::member::Anchor;
use quorate_anchors::KubernetesLease;
use rustls::crypto::CryptoProvider;

#[tokio::test]
async fn it_installs_a_default_provider_for_the_rest_of_the_program() {
    let path = env::var("TEST_KUBECONFIG").expect("run this through tests/deploy/test_anchors.py");
    let file = Kubeconfig::read_from(path).unwrap();
    let mut config = Config::from_custom_kubeconfig(file, &Default::default()).await.unwrap();
    // The API server is local, so an HTTP proxy from the environment must not be used.
    config.proxy_url = None;

    assert!(CryptoProvider::get_default().is_none());
    let anchor = KubernetesLease::from_config(config, "without-provider").unwrap();
    assert!(CryptoProvider::get_default().is_some());
    assert!(anchor.create_if_missing(true).replace(None, "first").await.unwrap());
}

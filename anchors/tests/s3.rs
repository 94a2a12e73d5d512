//! `BucketObject` against the S3 server that tests/deploy/test_anchors.py starts.
#![cfg(test)]

mod proxy;

use std::{
    env,
    io::{self, ErrorKind},
    sync::{Arc, Once},
    time::Duration,
};

use object_store::{
    ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, S3ConditionalPut},
    limit::LimitStore,
};
use quorate::{Member, member::Anchor};
use quorate_anchors::{BucketObject, check};
use testkit::wait::DEADLINE;
use tokio::time::{sleep, timeout};

use self::proxy::{CALL_TIMEOUT, Proxy, SLOW, read_until};

#[tokio::test]
async fn it_conforms_with_any_name() {
    let path = "a folder/it's 100% ?odd#&+";
    // SeaweedFS admits one racing write at a time, and the others back off together. The last of
    // eight could wait for over 30 s, so only two race at once.
    let limited: Arc<dyn ObjectStore> = Arc::new(LimitStore::new(store(port()), 2));
    let open = async || BucketObject::new(Arc::clone(&limited), path);
    let delete = async || store(port()).delete(&path.into()).await.map_err(io::Error::other);
    check(open, delete).await.unwrap();
}

#[tokio::test]
async fn each_call_is_one_round_trip() {
    let proxy = Proxy::start(port(), Duration::ZERO).await;
    let mut anchor = BucketObject::new(store(proxy.port), "round-trips").unwrap();
    // The first call includes the test of the server, so its round trips are not counted.
    anchor.read().await.unwrap();
    proxy.take_round_trips();
    assert!(anchor.replace(None, "first").await.unwrap());
    assert!(anchor.replace(Some("first"), "second").await.unwrap());
    assert_eq!(anchor.read().await.unwrap().unwrap(), "second");
    assert_eq!(proxy.take_round_trips(), 3);
}

#[tokio::test]
async fn a_slow_server_is_tested_although_that_outlasts_a_call() {
    let proxy = Proxy::start(port(), SLOW).await;
    let mut anchor = BucketObject::new(store(proxy.port), "slow").unwrap();
    read_until(&mut anchor, Result::is_ok).await;
}

#[tokio::test]
async fn it_gets_past_connections_that_have_died_silently() {
    let proxy = Proxy::start(port(), Duration::ZERO).await;
    let mut anchor = BucketObject::new(store(proxy.port), "silent").unwrap();
    assert!(anchor.replace(None, "first").await.unwrap());
    proxy.freeze();
    assert!(timeout(CALL_TIMEOUT, anchor.read()).await.is_err());
    proxy.thaw();
    read_until(&mut anchor, |result| matches!(result, Ok(Some(text)) if text == "first")).await;
}

#[tokio::test]
async fn an_emptied_object_is_replaced_and_a_huge_one_is_left_alone() {
    let mut anchor = BucketObject::new(store(port()), "edited").unwrap();
    store(port()).put(&"edited".into(), "".into()).await.unwrap();
    assert_eq!(anchor.read().await.unwrap().unwrap(), "");
    assert!(anchor.replace(Some(""), "first").await.unwrap());

    // A record has at most 16 KiB, so this object is not one. The anchor must neither read nor
    // overwrite it.
    store(port()).put(&"edited".into(), vec![b'x'; 4 << 20].into()).await.unwrap();
    let error = anchor.read().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.to_string().contains("it has 4194304 bytes"), "{error}");
    assert!(!anchor.replace(Some("first"), "second").await.unwrap());
}

#[tokio::test]
async fn a_wrong_configuration_is_an_error_with_a_remedy() {
    let valid = || builder(port());
    // `remedy` is a part of the advice in the error. The last one continues with "store that
    // enforces conditional writes".
    for (builder, kind, remedy) in [
        (valid().with_secret_access_key("wrong"), ErrorKind::PermissionDenied, "must allow"),
        (valid().with_bucket_name("missing"), ErrorKind::PermissionDenied, "bucket must exist"),
        (valid().with_conditional_put(S3ConditionalPut::Disabled), ErrorKind::Unsupported, "use a"),
    ] {
        let mut anchor = BucketObject::new(builder.build().unwrap(), "misconfigured").unwrap();
        let error = anchor.read().await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(remedy), "{error}");
    }
}

#[tokio::test]
async fn a_member_behind_a_proxy_that_drops_conditions_says_why_it_does_not_start() {
    // The script runs a proxy at this port that removes the conditions from writes. That works only
    // for the bucket `public`, which also accepts unsigned requests.
    let careless = variable("TEST_S3_CARELESS_PORT").parse().unwrap();
    let bucket = |port| builder(port).with_bucket_name("public").build().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let member = Member::builder("orders")
        .data(directory.path())
        .listen("127.0.0.1:0")
        .anchor(BucketObject::new(bucket(careless), "careless").unwrap(), tokio::spawn, &[])
        .start()
        .unwrap();
    let reason = async {
        while !format!("{:?}", member.health_async().await)
            .contains("the store ignores the conditions")
        {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(DEADLINE, reason).await.unwrap();
    // The member must not have written a record to a store that it cannot trust.
    let record = bucket(port()).head(&"careless".into()).await;
    assert!(matches!(record, Err(object_store::Error::NotFound { .. })), "{record:?}");
}

fn store(port: u16) -> AmazonS3 {
    builder(port).build().unwrap()
}

/// Sets both keys, because the client would otherwise ask the machine's cloud for some.
fn builder(port: u16) -> AmazonS3Builder {
    // reqwest needs a crypto provider for rustls even without TLS.
    static INSTALL: Once = Once::new();
    #[expect(deprecated, reason = "kube uses ring, and a second provider takes long to build")]
    INSTALL.call_once(|| rustls::crypto::ring::default_provider().install_default().unwrap());
    AmazonS3Builder::new()
        .with_access_key_id(variable("TEST_S3_ACCESS_KEY"))
        .with_secret_access_key(variable("TEST_S3_SECRET_KEY"))
        .with_endpoint(format!("http://127.0.0.1:{port}"))
        .with_allow_http(true)
        .with_bucket_name("anchors")
        // `BucketObject` recommends this time, so that a failing call ends before it is dropped.
        .with_retry(RetryConfig { retry_timeout: Duration::from_secs(2), ..Default::default() })
}

fn port() -> u16 {
    variable("TEST_S3_PORT").parse().unwrap()
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("{name} is not set: run tests/deploy/test_anchors.py"))
}

//! `KubernetesLease` against the API server that tests/deploy/test_anchors.py starts.
//!
//! Each test uses a Lease with a name of its own. The manifest is docs/deploy/anchored.yaml, whose
//! role allows only the Lease `orders`.
#![cfg(test)]

mod proxy;

use std::{env, io::ErrorKind, time::Duration};

use axum::{
    Router,
    http::{Method, Request, Response, StatusCode},
};
use futures_util::future::join_all;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use kube::{Api, Client, Config, ResourceExt as _, client::Body, config::Kubeconfig};
use quorate::member::Anchor;
use quorate_anchors::{KubernetesLease, check};
use testkit::wait::DEADLINE;
use tokio::{net::TcpListener, time::timeout};

use self::proxy::{Proxy, SLOW, read_until};

#[tokio::test]
async fn it_conforms() {
    let leases = Api::default_namespaced(client().await);
    create(&leases, "conforms").await;
    let open = async || Ok(KubernetesLease::from_config(config().await, "conforms").unwrap());
    let delete = async || {
        // This anchor does not create its Lease, so a new one without a record takes its place.
        leases.delete("conforms", &Default::default()).await.unwrap();
        create(&leases, "conforms").await;
        Ok(())
    };
    check(open, delete).await.unwrap();
}

#[tokio::test]
async fn a_lease_that_is_deleted_just_before_the_update_stays_deleted() {
    let leases = Api::default_namespaced(client().await);
    // This client deletes the Lease between the anchor's read and its write.
    let deleting = tower::service_fn(|request: Request<Body>| async move {
        let client = client().await;
        if request.method() == Method::PUT {
            let leases = Api::<Lease>::default_namespaced(client.clone());
            leases.delete("deleted", &Default::default()).await.unwrap();
        }
        client.send(request).await
    });
    for creates in [false, true] {
        create(&leases, "deleted").await;
        let anchor = KubernetesLease::new(Client::new(deleting, "default"), "deleted");
        assert!(!anchor.create_if_missing(creates).replace(None, "first").await.unwrap());
        assert_eq!(leases.get_opt("deleted").await.unwrap(), None);
    }
}

#[tokio::test]
async fn it_conforms_if_it_creates_its_lease_under_the_role_of_the_manifest() {
    let leases = Api::<Lease>::default_namespaced(client().await);
    let open = async || Ok(with_role_of_manifest("orders").await);
    let delete = async || {
        if leases.get_opt("orders").await.unwrap().is_some() {
            leases.delete("orders", &Default::default()).await.unwrap();
        }
        Ok(())
    };
    check(open, delete).await.unwrap();
}

#[tokio::test]
async fn the_role_of_the_manifest_refuses_a_mistyped_name() {
    let error = with_role_of_manifest("odrers").await.replace(None, "first").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(error.to_string().contains("must allow get, update and create"), "{error}");
}

#[tokio::test]
async fn the_second_of_two_creators_is_refused() {
    // This client lets another anchor create the Lease just before its own write.
    let overtaken = tower::service_fn(|request: Request<Body>| async move {
        let client = client().await;
        if request.method() == Method::PUT {
            let mut first = KubernetesLease::new(client.clone(), "raced").create_if_missing(true);
            assert!(first.replace(None, "first").await.unwrap());
        }
        client.send(request).await
    });
    let client = Client::new(overtaken, "default");
    let mut second = KubernetesLease::new(client, "raced").create_if_missing(true);
    assert!(!second.replace(None, "second").await.unwrap());
    assert_eq!(second.read().await.unwrap().unwrap(), "first");
}

#[tokio::test]
async fn a_write_keeps_the_other_fields() {
    let leases = Api::default_namespaced(client().await);
    let before = create(&leases, "fields").await;
    let mut anchor = KubernetesLease::new(client().await, "fields");
    assert!(anchor.replace(None, "first").await.unwrap());
    let mut after = leases.get("fields").await.unwrap();
    assert_eq!(after.annotations_mut().remove("quorate/record").unwrap(), "first");
    assert_eq!(after.annotations(), before.annotations());
    assert_eq!(after.spec, before.spec);
}

#[tokio::test]
async fn a_write_after_a_read_or_a_write_is_one_request() {
    let (proxy, anchor) = through_proxy("requests", Duration::ZERO).await;
    let mut anchor = anchor.create_if_missing(true);
    // The first read also connects, so its round trips are not counted.
    assert_eq!(anchor.read().await.unwrap(), None);
    proxy.take_round_trips();
    assert!(anchor.replace(None, "first").await.unwrap());
    assert_eq!(proxy.take_round_trips(), 1);
    assert!(anchor.replace(Some("first"), "second").await.unwrap());
    assert_eq!(proxy.take_round_trips(), 1);

    let mut other = KubernetesLease::new(client().await, "requests");
    assert!(other.replace(Some("second"), "third").await.unwrap());
    assert!(!anchor.replace(Some("second"), "too late").await.unwrap());
    assert_eq!(proxy.take_round_trips(), 1);
    assert_eq!(anchor.read().await.unwrap().unwrap(), "third");
    assert!(anchor.replace(Some("third"), "fourth").await.unwrap());
    // One is the read, and the other the write.
    assert_eq!(proxy.take_round_trips(), 2);
}

#[tokio::test]
async fn a_record_that_the_anchor_has_not_seen_can_be_replaced() {
    create(&Api::default_namespaced(client().await), "unseen").await;
    let mut anchor = KubernetesLease::new(client().await, "unseen");
    let mut other = anchor.clone();
    assert!(anchor.replace(None, "first").await.unwrap());
    assert!(other.replace(Some("first"), "second").await.unwrap());
    assert!(anchor.replace(Some("second"), "third").await.unwrap());
}

#[tokio::test]
async fn a_new_label_costs_at_most_one_write_and_is_kept() {
    let leases = Api::default_namespaced(client().await);
    create(&leases, "labelled").await;
    let mut anchor = KubernetesLease::new(client().await, "labelled");
    assert!(anchor.replace(None, "first").await.unwrap());
    let mut lease = leases.get("labelled").await.unwrap();
    lease.labels_mut().insert("backup".to_owned(), "no".to_owned());
    leases.replace("labelled", &Default::default(), &lease).await.unwrap();

    // The label has changed the version of the Lease, so the first attempt may be refused.
    let mut write = async || anchor.replace(Some("first"), "second").await.unwrap();
    assert!(write().await || write().await);
    assert_eq!(leases.get("labelled").await.unwrap().labels(), lease.labels());
}

#[tokio::test]
async fn conflicts_over_an_unchanged_lease_are_reported_with_their_message() {
    create(&Api::default_namespaced(client().await), "held").await;
    // An admission webhook can refuse a write with any status.
    let refusing = tower::service_fn(|request: Request<Body>| async move {
        if request.method() != Method::PUT {
            return client().await.send(request).await;
        }
        let status = r#"{"status": "Failure", "code": 409, "reason": "Conflict",
            "message": "denied during the freeze"}"#;
        let response = Response::builder().status(StatusCode::CONFLICT);
        Ok(response.body(Body::from(status.as_bytes().to_vec())).unwrap())
    });
    // The second Lease is missing.
    for name in ["held", "never-created"] {
        let anchor = KubernetesLease::new(Client::new(refusing, "default"), name);
        let mut anchor = anchor.create_if_missing(true);
        assert!(!anchor.replace(None, "first").await.unwrap());
        let error = anchor.replace(None, "first").await.unwrap_err().to_string();
        assert!(error.contains("although the record has not changed"), "{error}");
        assert!(error.contains("denied during the freeze"), "{error}");
    }
}

#[tokio::test]
async fn silent_connections_cost_one_call() {
    create(&Api::default_namespaced(client().await), "silent").await;
    let (proxy, mut anchor) = through_proxy("silent", Duration::from_millis(100)).await;
    // If the clones shared a client, these concurrent calls would fill its pool with connections,
    // each of which would cost a call once it is silent. The proxy's delay makes the calls overlap.
    let mut clones = vec![anchor.clone(); 4];
    join_all(clones.iter_mut().map(Anchor::read)).await;
    anchor.read().await.unwrap();

    proxy.freeze();
    proxy.thaw();
    // The first call hangs on the silent connection, and is dropped. The next must use a new one.
    assert!(timeout(Duration::from_millis(100), anchor.read()).await.is_err());
    timeout(DEADLINE, anchor.read()).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_connection_is_established_even_if_that_outlasts_a_call() {
    create(&Api::default_namespaced(client().await), "slow").await;
    let (_proxy, mut anchor) = through_proxy("slow", SLOW).await;
    // This repeats the read as a member does, and drops each call after 5 s.
    read_until(&mut anchor, Result::is_ok).await;
}

#[tokio::test]
async fn throttling_is_reported_and_not_retried() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let response = (StatusCode::TOO_MANY_REQUESTS, [("Retry-After", "3600")], "try again later");
    tokio::spawn(axum::serve(listener, Router::new().fallback(response)).into_future());

    let mut anchor =
        KubernetesLease::from_config(Config::new(url.parse().unwrap()), "any").unwrap();
    let error = timeout(DEADLINE, anchor.read()).await.unwrap().unwrap_err().to_string();
    assert!(error.contains("(status 429); the API server is throttling"), "{error}");
}

#[tokio::test]
async fn a_missing_lease_is_an_error_and_is_not_created() {
    let mut anchor = KubernetesLease::new(client().await, "missing");
    assert_eq!(anchor.replace(None, "first").await.unwrap_err().kind(), ErrorKind::NotFound);
    let error = anchor.read().await.unwrap_err();
    assert!(error.to_string().contains("default/missing: it does not exist"), "{error}");
}

#[tokio::test]
async fn a_missing_permission_names_its_remedy() {
    let mut config = config().await;
    config.auth_info.impersonate = Some("without-a-role".to_owned());
    let error = KubernetesLease::new(config.try_into().unwrap(), "any").read().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(error.to_string().contains("must allow get and update"), "{error}");
}

#[tokio::test]
async fn a_failed_connection_names_its_cause() {
    let mut config = config().await;
    // Nothing listens at this address.
    config.cluster_url = format!("https://{}", testkit::ports::socket_address()).parse().unwrap();
    let error = KubernetesLease::from_config(config, "any").unwrap().read().await.unwrap_err();
    assert!(error.to_string().contains("Connection refused"), "{error}");
}

/// Returns the configuration of the test's API server. It ignores `KUBECONFIG`, which may lead to a
/// cluster that is in use.
async fn config() -> Config {
    let path = env::var("TEST_KUBECONFIG").expect("run this through tests/deploy/test_anchors.py");
    let file = Kubeconfig::read_from(path).unwrap();
    let mut config = Config::from_custom_kubeconfig(file, &Default::default()).await.unwrap();
    // The API server is local, so an HTTP proxy from the environment must not be used.
    config.proxy_url = None;
    config
}

async fn client() -> Client {
    config().await.try_into().unwrap()
}

/// Returns an anchor for the Lease `name` that acts as the service account of the manifest.
async fn with_role_of_manifest(name: &str) -> KubernetesLease {
    let mut config = config().await;
    config.auth_info.impersonate = Some("system:serviceaccount:default:orders".to_owned());
    KubernetesLease::from_config(config, name).unwrap().create_if_missing(true)
}

/// Returns an anchor for the Lease `name`, behind a proxy that adds `delay` to each round trip.
async fn through_proxy(name: &str, delay: Duration) -> (Proxy, KubernetesLease) {
    let mut config = config().await;
    let proxy = Proxy::start(config.cluster_url.port_u16().unwrap(), delay).await;
    config.cluster_url = format!("https://127.0.0.1:{}", proxy.port).parse().unwrap();
    (proxy, KubernetesLease::from_config(config, name).unwrap())
}

/// Creates a Lease without a record. It has a holder and an annotation that the anchor must keep.
async fn create(leases: &Api<Lease>, name: &str) -> Lease {
    let spec = LeaseSpec { holder_identity: Some("other".to_owned()), ..Default::default() };
    let mut lease = Lease { spec: Some(spec), ..Default::default() };
    lease.metadata.name = Some(name.to_owned());
    lease.annotations_mut().insert("team".to_owned(), "orders".to_owned());
    leases.create(&Default::default(), &lease).await.unwrap()
}

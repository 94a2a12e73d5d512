//! The routes of the probes and of the metrics.
//!
//! `/alive` fails once the member has stopped. `/ready` stays successful while a member that has
//! been ready lacks a quorum, and `/quorum` does not. `/may_stop` reserves the right to stop, which
//! one voter at a time can have. A failure has the status 503, with the reason as its body.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use quorate::{Member, member::TestCluster};
use quorate_anchors::{SetupError, probes, prometheus};
use testkit::wait::DEADLINE;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

#[tokio::test]
async fn a_member_without_a_quorum_stays_alive_and_ready() {
    // The three members have the indexes 0 to 2.
    let cluster = TestCluster::start(3).await.unwrap();
    let routes = probes(&cluster.member(0));
    until(&routes, "/ready", |status, _| status == 200).await;
    assert_eq!(request(&routes, "GET", "/alive").await, (200, "yes\n".to_owned()));

    cluster.stop(1).await.unwrap();
    cluster.stop(2).await.unwrap();
    // The body must give a reason, and not consist only of the final line break.
    until(&routes, "/quorum", |status, reason| status == 503 && reason.len() > 1).await;
    assert_eq!(request(&routes, "GET", "/alive").await.0, 200);
    assert_eq!(request(&routes, "GET", "/ready").await.0, 200);
    assert_eq!(request(&routes, "POST", "/may_stop").await.0, 503);
}

#[tokio::test]
async fn a_stopped_member_fails_its_probes() {
    let member = Arc::new(Member::standalone().start().unwrap());
    let routes = probes(&member);
    until(&routes, "/quorum", |status, _| status == 200).await;
    // A crawler or a health check must not make a reservation.
    assert_eq!(request(&routes, "GET", "/may_stop").await.0, 405);

    member.shutdown().await.unwrap();
    for path in ["/alive", "/ready", "/quorum"] {
        assert_eq!(request(&routes, "GET", path).await.0, 503, "{path}");
    }
}

#[tokio::test]
async fn the_exporter_has_the_buckets_of_the_alerts_and_is_installed_once() {
    let routes = prometheus().unwrap();
    let member = Member::standalone().start().unwrap();
    member.put("/price", "3").await.unwrap();
    // quorate's alert rules (examples/monitoring/alerts.yaml) need histograms with buckets, such as
    // this one of 0.1 s, and not summaries.
    let is_bucket =
        |line: &str| line.starts_with("quorate_apply_seconds_bucket") && line.contains("\"0.1\"");
    until(&routes, "/metrics", |_, text| text.lines().any(is_bucket)).await;
    assert!(matches!(prometheus(), Err(SetupError::Metrics { .. })));
}

/// Repeats a GET of `path` until `is_expected` accepts the status and the body.
async fn until(routes: &Router, path: &str, is_expected: impl Fn(u16, &str) -> bool) {
    let poll = async {
        loop {
            let (status, body) = request(routes, "GET", path).await;
            if is_expected(status, &body) {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, poll).await.expect("the route gives the expected response");
}

async fn request(routes: &Router, method: &str, path: &str) -> (u16, String) {
    let request = Request::builder().method(method).uri(path).body(Body::empty());
    let response = routes.clone().oneshot(request.expect("it is valid")).await;
    let (head, body) = response.expect("a router never fails").into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("the body is in memory");
    (head.status.as_u16(), String::from_utf8_lossy(&body).into_owned())
}

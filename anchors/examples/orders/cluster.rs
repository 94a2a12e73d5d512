//! The builder of the member, which is all that differs between the ways to deploy the service.

use std::{
    env, fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use quorate::{
    Member,
    member::Builder,
    tcp::ClusterSecret,
    tree::{DigestId, Identity},
};
use quorate_anchors::KubernetesLease;

use crate::BoxError;

pub(crate) async fn builder() -> Result<Builder, BoxError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    // A pod that lacks one of these must fail. If it ran alone, every pod would be the leader.
    let is_deployed = ["LEASE", "DATA", "POD_IP"].iter().any(|name| env::var_os(name).is_some());
    let builder = match &arguments[..] {
        [] if is_deployed => with_anchor().await?,
        [] => Member::standalone(),
        [listen, data, founders] => with_founders(listen, data, founders),
        [listen, data, founders, last] if last == "leave" => {
            with_founders(listen, data, founders).leave_on_stop(Duration::from_secs(30))
        }
        _ => return Err("usage: orders [HOST:PORT DIRECTORY FOUNDER,FOUNDER,.. [leave]]".into()),
    };
    with_credentials(builder)
}

async fn with_anchor() -> Result<Builder, BoxError> {
    let name = variable("LEASE")?;
    let lease = KubernetesLease::from_config(kube::Config::infer().await?, name)?;
    let mut builder = Member::builder(cluster_name())
        .data(variable("DATA")?)
        .listen(SocketAddr::new(interface()?, 7001))
        .advertise(SocketAddr::new(variable("POD_IP")?.parse()?, 7001))
        .anchor(lease.create_if_missing(true), tokio::spawn);
    if let Some(wait) = seconds("RECOVER_AFTER_SECONDS")? {
        builder = builder.recover_after(wait);
    }
    if let Some(outage) = seconds("OUTLAST_OUTAGE_SECONDS")? {
        builder = builder.outlast_anchor_outage(outage);
    }
    Ok(builder)
}

fn with_founders(listen: &str, data: &str, founders: &str) -> Builder {
    let mut builder = Member::builder(cluster_name())
        .data(data)
        .listen(listen)
        .founders(founders.split(','))
        // Any value but "no" forbids a bootstrap, so that a typing error is on the safe side.
        .never_found(env::var_os("NEVER_FOUND").is_some_and(|value| value != "no"));
    if let Ok(address) = env::var("ADVERTISE") {
        builder = builder.advertise(address);
    }
    builder
}

fn with_credentials(mut builder: Builder) -> Result<Builder, BoxError> {
    if let Some(file) = env::var_os("SECRET_FILE") {
        builder = builder.secret(ClusterSecret::from_file(file)?);
    }
    if let Some(file) = env::var_os("ACCEPT_SECRET_FILE") {
        builder = builder.accept_secret(ClusterSecret::from_file(file)?);
    }
    if let Some(file) = env::var_os("CLIENT_SECRET_FILE") {
        builder = builder.client_secret(ClusterSecret::from_file(file)?);
    }
    if let Some(file) = env::var_os("ADMIN_PASSWORD_FILE") {
        let invalid = |why: &str| format!("ADMIN_PASSWORD_FILE {file:?}: {why}");
        let text = fs::read_to_string(&file).map_err(|error| invalid(&error.to_string()))?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Err(invalid("the password must not be empty").into());
        }
        builder = builder.superuser(Identity::Digest(DigestId::of_password("admin", password)?));
    }
    Ok(builder)
}

/// Returns the address to listen on: all IPv4 or IPv6 interfaces of a pod, and otherwise loopback.
pub(crate) fn interface() -> Result<IpAddr, String> {
    let Ok(text) = env::var("POD_IP") else { return Ok(Ipv4Addr::LOCALHOST.into()) };
    match text.parse() {
        Ok(IpAddr::V4(_)) => Ok(Ipv4Addr::UNSPECIFIED.into()),
        Ok(IpAddr::V6(_)) => Ok(Ipv6Addr::UNSPECIFIED.into()),
        Err(_) => Err(format!("invalid POD_IP {text:?}: must be an IP address")),
    }
}

fn cluster_name() -> String {
    env::var("CLUSTER_NAME").unwrap_or_else(|_| "orders".to_owned())
}

fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

pub(crate) fn seconds(name: &str) -> Result<Option<Duration>, String> {
    let Ok(text) = env::var(name) else { return Ok(None) };
    match text.parse().map(Duration::try_from_secs_f64) {
        Ok(Ok(time)) => Ok(Some(time)),
        _ => Err(format!("invalid {name} {text:?}: must be a number of seconds")),
    }
}

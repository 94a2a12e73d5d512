//! The builder of a member that runs in a Kubernetes pod.

use std::{net::SocketAddr, ops::RangeInclusive, time::Duration};

use quorate::{Member, member::Builder};

use super::{
    api_server::ApiServer,
    environment::{Environment, OFF, POD_IP, all_interfaces},
    error::SetupError,
    secrets::with_secrets,
};
use crate::KubernetesLease;

/// Returns the builder of this pod's member of the cluster `cluster`, with a [`KubernetesLease`] as
/// its anchor. Call its methods to change or add options, and then [`Builder::start`].
///
/// The pods can lose their tree, so they refuse values, ACLs and quotas outside the subtrees in
/// `rebuildable`. Locks, leaders and the other recipes need no entry: see [`Builder::rebuildable`].
///
/// It reads the environment variables that quorate's Helm chart sets. The first four are required:
///
/// - `LEASE` is the name of the Lease, which is created if it is missing.
/// - `DATA` is a scratch directory that outlives a restart of the container.
/// - `POD_IP` is the pod's IPv4 or IPv6 address.
/// - [`SECRET_FILE`](crate::secrets_from_env) names the members' secret.
/// - `PORT_MEMBERS` is the port for other members and remote clients. Default: 7001.
/// - `CLUSTER_NAME` overrides `cluster`, and the cluster's name must never change.
///
/// The Lease is in the pod's own Kubernetes cluster, or, outside a pod, in that of the kubeconfig.
/// A pod that has a kubeconfig must choose, with `LEASE_API=service-account` or `kubeconfig`.
///
/// `RECOVER_AFTER_SECONDS` sets [`Builder::recover_after`]: 20 to 3600, or `off`. Default: 20.
/// `OUTLAST_OUTAGE_SECONDS` sets [`Builder::outlast_anchor_outage`]: 0 to 3600. Default: 60.
///
/// With the defaults, a cluster that has lost its quorum recovers by itself, possibly without the
/// values in `rebuildable`. Two or more replicas serve through `OUTLAST_OUTAGE_SECONDS` without the
/// API server. In return, if all voters are lost at once, no new pod is ready for [longer than
/// that](Builder::outlast_anchor_outage). `RECOVER_AFTER_SECONDS` also limits TTLs, so raise it
/// before you raise [`Builder::session_ttl`].
///
/// For development, `STANDALONE=yes` selects [`Member::standalone`], which needs no other variable.
/// It is refused beside `LEASE` or `POD_IP`, because every pod would then be the leader. Such a
/// member refuses the same writes. It has no port and no anchor, so its start fails if you add an
/// address or `recover_after`.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let builder = quorate_anchors::pod_builder("orders", &["/cache"]).await?;
/// let member = builder.session_ttl(std::time::Duration::from_secs(5)).start()?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Fails if a variable is missing or invalid, or if there is no configuration for the Kubernetes
/// API. It sends no request, so a missing permission shows only later, in [`Member::waiting`].
///
/// # Panics
///
/// Panics outside a tokio runtime, and so does `start`.
pub async fn pod_builder(cluster: &str, rebuildable: &[&str]) -> Result<Builder, SetupError> {
    let environment = Environment::of_process();
    if is_standalone(&environment)? {
        return Ok(Member::standalone().rebuildable(rebuildable));
    }
    let pod = Pod::read(&environment, cluster)?;
    let mut builder = Member::builder(pod.cluster)
        .data(pod.data)
        .listen(SocketAddr::new(all_interfaces(pod.address.ip()), pod.address.port()))
        .advertise(pod.address)
        .outlast_anchor_outage(pod.outage);
    if let Some(wait) = pod.recover_after {
        builder = builder.recover_after(wait);
    }
    builder = with_secrets(&environment, builder)?;

    let config = ApiServer::choose(&environment)?.config().await?;
    let lease = KubernetesLease::from_config(config, pod.lease)
        .map_err(|error| SetupError::kubernetes(&error))?;
    Ok(builder.anchor(lease.create_if_missing(true), tokio::spawn, rebuildable))
}

/// The checked variables of a pod, other than its secrets.
#[derive(Debug, PartialEq)]
struct Pod<'a> {
    cluster: &'a str,
    lease: &'a str,
    data: &'a str,
    address: SocketAddr,
    recover_after: Option<Duration>,
    /// The value for [`Builder::outlast_anchor_outage`].
    outage: Duration,
}

impl<'a> Pod<'a> {
    fn read(environment: &'a Environment, cluster: &'a str) -> Result<Self, SetupError> {
        let remedy = "set it to the name of the cluster's Lease, or set STANDALONE=yes to run \
            alone for development";
        let lease = environment.required("LEASE", remedy)?;
        let data = environment.required("DATA", "set it to the mount path of an emptyDir")?;
        let Some(ip) = environment.pod_ip()? else {
            let remedy = "set it from the pod's field status.podIP";
            return Err(SetupError::Missing { variable: POD_IP.to_owned(), remedy });
        };

        let variable = "RECOVER_AFTER_SECONDS";
        let recover_after = match environment.optional(variable)? {
            None => Some(RECOVER_AFTER),
            Some(OFF) => None,
            Some(text) => Some(
                seconds(text, 20..=3600)
                    .map_err(|why| environment.invalid(variable, format!("{why}, or `{OFF}`")))?,
            ),
        };
        let variable = "OUTLAST_OUTAGE_SECONDS";
        let outage = match environment.optional(variable)? {
            None => OUTAGE,
            Some(text) => {
                seconds(text, 0..=3600).map_err(|why| environment.invalid(variable, why))?
            }
        };
        Ok(Self {
            cluster: environment.optional("CLUSTER_NAME")?.unwrap_or(cluster),
            lease,
            data,
            address: SocketAddr::new(ip, environment.port("MEMBERS", 7001)?),
            recover_after,
            outage,
        })
    }
}

/// Returns whether `STANDALONE` asks for a member without a cluster.
fn is_standalone(environment: &Environment) -> Result<bool, SetupError> {
    match environment.optional(STANDALONE)? {
        None | Some("no") => return Ok(false),
        Some("yes") => {}
        Some(_) => return Err(environment.invalid(STANDALONE, "must be `yes` or `no`")),
    }
    // An image or a shared file of variables can carry this setting into a deployment.
    for variable in ["LEASE", POD_IP] {
        if environment.optional(variable)?.is_some() {
            let why = format!("must not be set beside {variable}, because every pod would lead");
            return Err(environment.invalid(STANDALONE, why));
        }
    }
    Ok(true)
}

/// Parses whole seconds within `range`. `Builder::start` checks the same ranges, but its errors
/// cannot name the variable.
fn seconds(text: &str, range: RangeInclusive<u64>) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds) if range.contains(&seconds) => Ok(Duration::from_secs(seconds)),
        _ => Err(format!("must be whole seconds from {} to {}", range.start(), range.end())),
    }
}

const STANDALONE: &str = "STANDALONE";

/// The default of `RECOVER_AFTER_SECONDS`, which is the shortest wait that quorate allows.
const RECOVER_AFTER: Duration = Duration::from_secs(20);
/// The default of `OUTLAST_OUTAGE_SECONDS`. docs/anchors.md explains both times.
const OUTAGE: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    const REQUIRED: [(&str, &str); 3] =
        [("LEASE", "lease"), ("DATA", "/data"), (POD_IP, "10.0.0.7")];

    fn pod_with(pairs: &[(&str, &str)]) -> Environment {
        Environment::of(&[&REQUIRED, pairs].concat())
    }

    #[test]
    fn the_defaults_are_the_recommended_recovery() {
        let expected = Pod {
            cluster: "orders",
            lease: "lease",
            data: "/data",
            address: "10.0.0.7:7001".parse().unwrap(),
            recover_after: Some(Duration::from_secs(20)),
            outage: Duration::from_secs(60),
        };
        assert_eq!(Pod::read(&pod_with(&[]), "orders").unwrap(), expected);
    }

    #[test]
    fn variables_replace_the_defaults() {
        let environment = pod_with(&[
            (POD_IP, "fd00::7"),
            ("PORT_MEMBERS", "7002"),
            ("CLUSTER_NAME", "staging"),
            ("RECOVER_AFTER_SECONDS", "off"),
            ("OUTLAST_OUTAGE_SECONDS", "0"),
        ]);
        let expected = Pod {
            cluster: "staging",
            lease: "lease",
            data: "/data",
            address: "[fd00::7]:7002".parse().unwrap(),
            recover_after: None,
            outage: Duration::ZERO,
        };
        assert_eq!(Pod::read(&environment, "orders").unwrap(), expected);
    }

    #[test]
    fn an_outage_may_be_longer_than_the_default() {
        let environment = pod_with(&[("OUTLAST_OUTAGE_SECONDS", "300")]);
        assert_eq!(Pod::read(&environment, "orders").unwrap().outage, Duration::from_secs(300));
    }

    #[test]
    fn a_missing_variable_is_named() {
        for (name, _) in REQUIRED {
            let others: Vec<_> = REQUIRED.into_iter().filter(|pair| pair.0 != name).collect();
            let error = Pod::read(&Environment::of(&others), "orders").unwrap_err();
            assert!(error.to_string().contains(&format!("{name} is not set")), "{error}");
        }
    }

    #[test]
    fn an_invalid_variable_is_named_with_its_value_and_limit() {
        // Each row has a variable, an invalid value, and the end of the expected message.
        for (name, value, limit) in [
            ("LEASE", "", "must not be empty"),
            ("CLUSTER_NAME", "", "must not be empty"),
            (POD_IP, "10.0.0.7,fd00::7", "one IPv4 or IPv6 address"),
            ("PORT_MEMBERS", "0", "from 1 to 65535"),
            ("RECOVER_AFTER_SECONDS", "19", "from 20 to 3600, or `off`"),
            ("RECOVER_AFTER_SECONDS", "20s", "from 20 to 3600, or `off`"),
            ("OUTLAST_OUTAGE_SECONDS", "3601", "from 0 to 3600"),
        ] {
            let message = Pod::read(&pod_with(&[(name, value)]), "orders").unwrap_err().to_string();
            assert!(message.contains(&format!("{name}={value:?}")), "{message}");
            assert!(message.ends_with(limit), "{message}");
        }
    }

    #[test]
    fn running_alone_must_be_asked_for_outside_a_pod() {
        let is_alone = |pairs: &[(&str, &str)]| is_standalone(&Environment::of(pairs));
        assert!(!is_alone(&[]).unwrap());
        assert!(!is_alone(&[(STANDALONE, "no")]).unwrap());
        assert!(is_alone(&[(STANDALONE, "yes")]).unwrap());
        assert!(is_alone(&[(STANDALONE, "false")]).is_err());
        for variable in ["LEASE", POD_IP] {
            let error = is_alone(&[(STANDALONE, "yes"), (variable, "set")]).unwrap_err();
            assert!(error.to_string().contains(&format!("beside {variable}")), "{error}");
        }
    }
}

//! The choice of the Kubernetes API server that has the Lease.
//!
//! Pods that look for their Lease in different Kubernetes clusters form two clusters, and both
//! lead. So there is no fallback from one source of the configuration to the other.

use std::env;

use kube::config::{Config, KubeConfigOptions};

use super::{environment::Environment, error::SetupError};

/// The source of the address and the credentials of the API server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ApiServer {
    ServiceAccount,
    Kubeconfig,
}

impl ApiServer {
    pub(super) fn choose(environment: &Environment) -> Result<Self, SetupError> {
        let has_default_file = env::home_dir().is_some_and(|home| home.join(DEFAULT_FILE).exists());
        Self::choose_with(environment, has_default_file)
    }

    fn choose_with(environment: &Environment, has_default_file: bool) -> Result<Self, SetupError> {
        let is_pod = environment.has("KUBERNETES_SERVICE_HOST");
        let has_kubeconfig = has_default_file || environment.has("KUBECONFIG");
        match environment.optional(VARIABLE)? {
            Some("service-account") => Ok(Self::ServiceAccount),
            Some("kubeconfig") => Ok(Self::Kubeconfig),
            Some(_) => {
                Err(environment.invalid(VARIABLE, "must be `service-account` or `kubeconfig`"))
            }
            None if !is_pod => Ok(Self::Kubeconfig),
            None if !has_kubeconfig => Ok(Self::ServiceAccount),
            // Release 0.9 took the kubeconfig here, so neither choice is safe for every pod.
            None => Err(SetupError::Missing { variable: VARIABLE.to_owned(), remedy: REMEDY }),
        }
    }

    pub(super) async fn config(self) -> Result<Config, SetupError> {
        match self {
            Self::ServiceAccount => Config::incluster().map_err(|why| SetupError::kubernetes(&why)),
            Self::Kubeconfig => Config::from_kubeconfig(&KubeConfigOptions::default())
                .await
                .map_err(|why| SetupError::kubernetes(&why)),
        }
    }
}

const VARIABLE: &str = "LEASE_API";
/// The kubeconfig that is used without `KUBECONFIG`, relative to the home directory.
const DEFAULT_FILE: &str = ".kube/config";
const REMEDY: &str = "this pod has both a service account and a kubeconfig, so set it to \
    `service-account` or `kubeconfig`, whichever leads to the Lease of the pods that already run. \
    Pods of release 0.9 use their kubeconfig if they have one";

#[cfg(test)]
mod tests {
    use super::*;

    const POD: (&str, &str) = ("KUBERNETES_SERVICE_HOST", "10.96.0.1");
    const KUBECONFIG: (&str, &str) = ("KUBECONFIG", "/etc/other-cluster");

    fn choose(pairs: &[(&str, &str)], has_default_file: bool) -> Result<ApiServer, String> {
        ApiServer::choose_with(&Environment::of(pairs), has_default_file).map_err(|e| e.to_string())
    }

    #[test]
    fn a_process_with_one_source_takes_it() {
        assert_eq!(choose(&[POD], false), Ok(ApiServer::ServiceAccount));
        assert_eq!(choose(&[POD, ("KUBECONFIG", "")], false), Ok(ApiServer::ServiceAccount));
        assert_eq!(choose(&[KUBECONFIG], false), Ok(ApiServer::Kubeconfig));
    }

    #[test]
    fn a_pod_with_a_kubeconfig_must_choose() {
        for refused in [choose(&[POD, KUBECONFIG], false), choose(&[POD], true)] {
            assert!(refused.unwrap_err().contains("LEASE_API is not set"));
        }
        let chosen = |value| choose(&[POD, KUBECONFIG, (VARIABLE, value)], false);
        assert_eq!(chosen("service-account"), Ok(ApiServer::ServiceAccount));
        assert_eq!(chosen("kubeconfig"), Ok(ApiServer::Kubeconfig));
        assert!(chosen("own").unwrap_err().contains("must be"));
    }
}

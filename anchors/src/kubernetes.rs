//! An anchor in an annotation of a Kubernetes Lease.

use std::io::{self, ErrorKind};

use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, Client, ResourceExt as _, api::PostParams};
use quorate::member::Anchor;

use crate::report::with_causes;

/// An [`Anchor`] that keeps its record in the annotation `quorate/record` of a Lease.
///
/// Create the Lease without that annotation, and allow the pods to `get` and `update` it. Its other
/// fields are neither used nor changed.
///
/// Calls fail with [`ErrorKind::NotFound`] while the Lease is missing. It is never created here,
/// because a mistyped name would then found a second cluster.
///
/// ```no_run
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_anchors::KubernetesLease;
///
/// let client = kube::Client::try_default().await?;
/// let member = quorate::Member::builder("orders")
///     .data("/data")
///     .listen("0.0.0.0:7001")
///     .anchor(KubernetesLease::new(client, "orders"), tokio::spawn)
///     .start()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct KubernetesLease {
    leases: Api<Lease>,
    namespace: String,
    name: String,
}

impl KubernetesLease {
    /// Uses the Lease `name` in the client's default namespace, which in a pod is the pod's own.
    pub fn new(client: Client, name: impl Into<String>) -> Self {
        let namespace = client.default_namespace().to_owned();
        Self { leases: Api::default_namespaced(client), namespace, name: name.into() }
    }

    async fn get(&self) -> io::Result<Lease> {
        self.leases.get(&self.name).await.map_err(|error| self.explain("get", &error))
    }

    fn explain(&self, verb: &str, error: &kube::Error) -> io::Error {
        let (kind, cause) = match error {
            kube::Error::Api(status) if status.is_not_found() => {
                (ErrorKind::NotFound, "it does not exist; create it without a record".to_owned())
            }
            kube::Error::Api(status) if status.is_forbidden() => {
                let remedy = "the pod's role must allow get and update on this Lease";
                (ErrorKind::PermissionDenied, format!("{}; {remedy}", status.message))
            }
            kube::Error::Api(status) => {
                (ErrorKind::Other, format!("{} (status {})", status.message, status.code))
            }
            other => (ErrorKind::Other, with_causes(other)),
        };
        let Self { namespace, name, .. } = self;
        io::Error::new(kind, format!("cannot {verb} the Lease {namespace}/{name}: {cause}"))
    }
}

impl Anchor for KubernetesLease {
    async fn read(&mut self) -> io::Result<Option<String>> {
        Ok(self.get().await?.annotations_mut().remove(ANNOTATION))
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let mut lease = self.get().await?;
        let current = lease.annotations_mut().insert(ANNOTATION.to_owned(), new.to_owned());
        if current.as_deref() != old {
            return Ok(false);
        }
        // The update carries the `resourceVersion` and the `uid` that were read. Without the `uid`,
        // the API server would create a Lease that has been deleted since, whatever its version.
        match self.leases.replace(&self.name, &PostParams::default(), &lease).await {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.is_conflict() => Ok(false),
            Err(error) => Err(self.explain("update", &error)),
        }
    }
}

const ANNOTATION: &str = "quorate/record";

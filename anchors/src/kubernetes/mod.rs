//! An anchor in an annotation of a Kubernetes Lease.

mod client;

use std::{
    fmt,
    io::{self, ErrorKind},
};

use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, Client, Config, ResourceExt as _, api::PostParams};
use quorate::member::Anchor;
use tokio::task::spawn_blocking;

use crate::{
    link::Link,
    refusals::{Refusals, UNCHANGED},
    report::with_causes,
};

/// An [`Anchor`] that keeps its record in the annotation `quorate/record` of a Lease.
///
/// Either use [`create_if_missing`](Self::create_if_missing), or create the Lease without that
/// annotation. Allow the pods to `get` and `update` it. Its other fields are neither used nor
/// changed.
///
/// A read is one request, and so is a write of the record that was last read or written. If any
/// other field of the Lease has changed since, that write returns `false`, and the next succeeds.
///
/// ```no_run
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_anchors::KubernetesLease;
///
/// let lease = KubernetesLease::from_config(kube::Config::incluster()?, "orders")?;
/// let member = quorate::Member::builder("orders")
///     .data("/data")
///     .listen("0.0.0.0:7001")
///     .secret(quorate::tcp::ClusterSecret::from_file("/etc/orders.secret")?)
///     .anchor(lease, tokio::spawn, &[])
///     .start()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct KubernetesLease {
    transport: Transport,
    namespace: String,
    name: String,
    /// The value of [`create_if_missing`](Self::create_if_missing).
    creates: bool,
    /// The Lease of the latest response, with which a write needs no read of its own. A stale copy
    /// does no harm, because the API server refuses a write with an outdated version.
    known: Option<Lease>,
    /// Its conditions are values of `resourceVersion`.
    refusals: Refusals<Option<String>>,
}

impl KubernetesLease {
    /// Uses the Lease `name` in the default namespace of `config`, which in a pod is the pod's own.
    ///
    /// The anchor has a client of its own, and so has each clone. It replaces that client after a
    /// dropped call or a failed connection. It turns off [`Config::default_retry`], because a
    /// member repeats its calls, and reports their errors in the meantime.
    ///
    /// With rustls, the client uses the default crypto provider of the process. If there is none,
    /// this installs `aws-lc-rs`, or `ring` if the build has only that. To use another provider,
    /// install it first.
    ///
    /// # Errors
    ///
    /// Fails if kube cannot create a client from `config`, as with an invalid certificate, or
    /// without any crypto provider.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn from_config(config: Config, name: impl Into<String>) -> Result<Self, kube::Error> {
        let namespace = config.default_namespace.clone();
        // This client only checks the configuration, and is dropped. Requests use a client that the
        // link creates, because only the link goes on connecting after a dropped call.
        client::create(config.clone())?;
        let transport = Transport::Owned { config: Box::new(config), link: Link::new() };
        Ok(Self {
            transport,
            namespace,
            name: name.into(),
            creates: false,
            known: None,
            refusals: Refusals::None,
        })
    }

    /// Uses the Lease `name` in the default namespace of a client that the application has built.
    ///
    /// **Prefer [`from_config`](Self::from_config)**, unless the client needs middleware. Then use
    /// the client for nothing else, and turn off [`Config::default_retry`]:
    ///
    /// - A shared client has a pool of idle connections. If they die silently, as when a load
    ///   balancer fails, each of them makes one call hang until the member drops it after 5 s. The
    ///   record is not renewed meanwhile, which pauses a cluster with `recover_after`.
    /// - By default, kube repeats a throttled request until the member drops the call. The member
    ///   then reports a timeout in place of the status 429.
    pub fn new(client: Client, name: impl Into<String>) -> Self {
        let namespace = client.default_namespace().to_owned();
        let transport = Transport::Provided(client);
        Self {
            transport,
            namespace,
            name: name.into(),
            creates: false,
            known: None,
            refusals: Refusals::None,
        }
    }

    /// Creates the Lease with the first write, and again after a deletion. Default: false, with
    /// which calls fail with [`ErrorKind::NotFound`] while the Lease is missing.
    ///
    /// The Lease then need not be in a manifest. That avoids two problems: Argo CD ignores Leases
    /// in manifests, and an uninstall would delete the Lease with its record.
    ///
    /// While the Lease exists, a role with `get` and `update` is enough. Creating it also needs
    /// `create`. **Limit the role to this one name**, because an instance with a mistyped name
    /// would otherwise found a second cluster:
    ///
    /// ```yaml
    /// - apiGroups: [coordination.k8s.io]
    ///   resources: [leases]
    ///   resourceNames: [orders]
    ///   verbs: [get, update, create]
    /// ```
    #[must_use]
    pub fn create_if_missing(mut self, create: bool) -> Self {
        self.creates = create;
        self
    }

    /// Reads the Lease. Returns [`Self::new_lease`] instead if the Lease is missing and may be
    /// created.
    async fn get(&mut self) -> io::Result<Lease> {
        let name = self.name.clone();
        let request = move |leases: Api<Lease>| async move { leases.get(&name).await };
        let lease = match self.transport.send(request).await {
            Ok(lease) => lease,
            Err(kube::Error::Api(status)) if status.is_not_found() && self.creates => {
                self.new_lease()
            }
            Err(error) => return Err(self.explain("get", &error)),
        };
        self.refusals.note_read(lease.resource_version());
        self.known = Some(lease.clone());
        Ok(lease)
    }

    /// Returns `false` if the Lease is no longer the version that `lease` was made from.
    async fn put(&mut self, lease: Lease) -> io::Result<bool> {
        // An update carries the `resourceVersion` and the `uid` that were read. Without the `uid`,
        // the API server would create a Lease that has been deleted since, whatever its version.
        let verb = if lease.metadata.uid.is_some() { "update" } else { "create" };
        let version = lease.resource_version();
        let name = self.name.clone();
        let request = move |leases: Api<Lease>| async move {
            leases.replace(&name, &PostParams::default(), &lease).await
        };
        match self.transport.send(request).await {
            Ok(written) => {
                self.refusals.note_write();
                self.known = Some(written);
                Ok(true)
            }
            Err(kube::Error::Api(status)) if status.is_conflict() => {
                // The version is outdated even if the record is unchanged, as after a new label. If
                // it were kept, every later write would use it, and fail.
                self.known = None;
                if self.refusals.may_be_race(version) {
                    return Ok(false);
                }
                // An admission webhook can refuse a write with any status.
                let cause = format!("{UNCHANGED}: {} (status {})", status.message, status.code);
                Err(self.error(verb, ErrorKind::Other, &cause))
            }
            Err(error) => Err(self.explain(verb, &error)),
        }
    }

    /// Returns a Lease that a PUT can create, but cannot write over an existing one.
    ///
    /// A POST has no name in its URL, so a role could not limit it to one name.
    fn new_lease(&self) -> Lease {
        let mut lease = Lease::default();
        lease.metadata.name = Some(self.name.clone());
        lease.metadata.resource_version = Some(UNUSED_VERSION.to_owned());
        lease
    }

    fn explain(&self, verb: &str, error: &kube::Error) -> io::Error {
        let (kind, cause) = match error {
            kube::Error::Api(status) if status.is_not_found() && !self.creates => {
                (ErrorKind::NotFound, "it does not exist; create it without a record".to_owned())
            }
            kube::Error::Api(status) if status.is_forbidden() => {
                let verbs = if self.creates { "get, update and create" } else { "get and update" };
                let remedy = format!("the pod's role must allow {verbs} on this Lease");
                (ErrorKind::PermissionDenied, format!("{}; {remedy}", status.message))
            }
            kube::Error::Api(status) if status.code == TOO_MANY_REQUESTS => {
                let cause = "the API server is throttling requests";
                (ErrorKind::Other, format!("{} (status {}); {cause}", status.message, status.code))
            }
            kube::Error::Api(status) => {
                (ErrorKind::Other, format!("{} (status {})", status.message, status.code))
            }
            other => (ErrorKind::Other, with_causes(other)),
        };
        self.error(verb, kind, &cause)
    }

    fn error(&self, verb: &str, kind: ErrorKind, cause: &str) -> io::Error {
        let Self { namespace, name, .. } = self;
        io::Error::new(kind, format!("cannot {verb} the Lease {namespace}/{name}: {cause}"))
    }
}

impl Anchor for KubernetesLease {
    async fn read(&mut self) -> io::Result<Option<String>> {
        Ok(record(&self.get().await?).map(str::to_owned))
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        // If the known Lease has a record other than `old`, it may be stale, so it is read again.
        let mut lease = match &self.known {
            Some(known) if record(known) == old => known.clone(),
            _ => self.get().await?,
        };
        if record(&lease) != old {
            return Ok(false);
        }
        lease.annotations_mut().insert(ANNOTATION.to_owned(), new.to_owned());
        self.put(lease).await
    }
}

/// The source of the client for each request.
enum Transport {
    /// The application's client, which is never replaced.
    Provided(Client),
    /// The anchor's own client, which `link` creates from `config`. It makes one request at a time,
    /// so its pool has no spare connections that could die unnoticed.
    Owned { config: Box<Config>, link: Link<Client> },
}

impl Transport {
    async fn send<F>(
        &mut self,
        request: impl FnOnce(Api<Lease>) -> F + Send + 'static,
    ) -> kube::Result<Lease>
    where
        F: Future<Output = kube::Result<Lease>> + Send + 'static,
    {
        let (config, link) = match self {
            Self::Provided(client) => {
                return request(Api::default_namespaced(client.clone())).await;
            }
            Self::Owned { config, link } => (Config::clone(config), link),
        };
        // kube reads files and may run a credential plugin, which must not block the runtime.
        let connect = async move {
            let created = spawn_blocking(move || client::create(config).map_err(ClientFailure));
            created.await.map_err(io::Error::from)?
        };
        // An `Err` makes the link discard the client. An error that a new client would get too is
        // therefore passed through inside an `Ok`.
        let request = move |client: Client| async move {
            match request(Api::default_namespaced(client.clone())).await {
                Err(error) if !is_from_working_server(&error) => Err(ClientFailure(error)),
                result => Ok((client, result)),
            }
        };
        // The link's test for an open connection is always true, because a kube client reconnects
        // by itself after the server has closed its connection.
        link.call(|_| true, connect, request).await.map_err(|failure| failure.0)?
    }
}

impl Clone for Transport {
    fn clone(&self) -> Self {
        match self {
            Self::Provided(client) => Self::Provided(client.clone()),
            Self::Owned { config, .. } => Self::Owned { config: config.clone(), link: Link::new() },
        }
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The configuration may have credentials in its headers or in the URL of its proxy.
        f.write_str(match self {
            Self::Provided(_) => "Provided",
            Self::Owned { .. } => "Owned",
        })
    }
}

/// An error after which the client is replaced.
struct ClientFailure(kube::Error);

impl From<io::Error> for ClientFailure {
    fn from(error: io::Error) -> Self {
        Self(kube::Error::Service(error.into()))
    }
}

/// Returns whether a new client would get the same error, as for the statuses 402 to 499. After a
/// status of 500 or more, a load balancer may choose another server. After 401, a new client loads
/// its credentials again.
fn is_from_working_server(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if (402..500).contains(&status.code))
}

/// Returns the anchor's record, which is the text that the members compare and replace.
fn record(lease: &Lease) -> Option<&str> {
    lease.annotations().get(ANNOTATION).map(String::as_str)
}

const TOO_MANY_REQUESTS: u16 = 429;

const ANNOTATION: &str = "quorate/record";

/// A `resourceVersion` that no Lease has, so a write with it cannot replace an existing one. It is
/// the revision of an empty etcd. The API server would take 0 for no condition.
const UNUSED_VERSION: &str = "1";

//! The cases, with their references and aims.

use crate::{
    Outcome, Run, calls,
    cluster::Cluster,
    large_values,
    stores::EtcdCluster,
    trees::{self, LARGE, SMALL},
    wire,
};

/// Cases that are measured on the same cluster.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// The measurement of quorate, and that of the reference.
    pub(crate) sides: [Measurement; 2],
    pub(crate) cases: &'static [Case],
}

/// Starts a new cluster, and returns a figure for each case. A smaller figure is better.
type Measurement = fn(&Run<'_>) -> Outcome<Vec<f64>>;

/// A line of the table. Its aim and its limit are quorate's speed over that of the reference.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) reference: &'static str,
    pub(crate) aim: f64,
    pub(crate) limit: f64,
}

impl Case {
    const fn new(name: &'static str, reference: &'static str, aim: f64) -> Self {
        Self { name, unit: "ms", reference, aim, limit: 0.0 }
    }

    const fn unit(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    const fn limit(self, limit: f64) -> Self {
        Self { limit, ..self }
    }
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "register",
        sides: [calls::register_below_new_parent, calls::register_below_existing_parent],
        cases: &[
            Case::new("1,000 at once, below a new parent", "existing parent", 0.9),
            Case::new("the slowest unrelated write", "existing parent", 0.9),
        ],
    },
    Scenario {
        name: "counter",
        sides: [calls::concurrent_additions, calls::concurrent_puts],
        cases: &[Case::new("Counter::add, 48 callers", "put", 0.7).unit("us/call")],
    },
    Scenario {
        name: "scan",
        sides: [trees::scan::<Cluster>, trees::scan::<EtcdCluster>],
        cases: &[
            Case::new("100,000 znodes", "etcd", 2.0).limit(1.5),
            Case::new("100,000 znodes, 10 ms away", "etcd", 2.0),
        ],
    },
    Scenario {
        name: "scan_size",
        sides: [|run| trees::scan_per_znode(run, LARGE), |run| trees::scan_per_znode(run, SMALL)],
        cases: &[Case::new("500,000 znodes", "100,000 znodes", 0.8).unit("ns/znode").limit(0.5)],
    },
    Scenario {
        name: "scan_writes",
        sides: [|run| trees::writes_beside_scans(run, 1), |run| trees::writes_beside_scans(run, 0)],
        cases: &[Case::new("p99 of writes during scans", "no scans", 0.5).limit(0.2)],
    },
    Scenario {
        name: "delete",
        sides: [trees::delete::<Cluster>, trees::delete::<EtcdCluster>],
        cases: &[
            Case::new("100,000 znodes", "etcd", 2.0),
            Case::new("100,000 znodes, 10 ms away", "etcd", 1.0),
        ],
    },
    Scenario {
        name: "large_tree",
        sides: [trees::backup_and_restart::<Cluster>, trees::backup_and_restart::<EtcdCluster>],
        cases: &[
            Case::new("backup of 500,000 znodes", "etcd", 2.0),
            Case::new("the same, 10 ms away", "etcd", 1.0),
            Case::new("restart of three members", "etcd", 1.5),
        ],
    },
    Scenario {
        name: "large_value",
        sides: [large_values::quorate, large_values::floor],
        cases: &[
            Case::new("a put of 1 MB", "floor", 0.3),
            Case::new("written to disk, per byte of log", "floor", 1.0 / 1.2).unit("bytes"),
        ],
    },
    Scenario {
        name: "restart",
        sides: [trees::restart::<Cluster>, trees::restart::<EtcdCluster>],
        cases: &[Case::new("three members, 10 znodes", "etcd", 4.0)],
    },
    Scenario {
        name: "get",
        sides: [calls::service_get, calls::client_get],
        cases: &[Case::new("Service::get beside four writers", "Client::get", 0.9)],
    },
    Scenario {
        name: "wire",
        sides: [wire::quorate, wire::apache],
        cases: &[
            Case::new("a lone set", "ZooKeeper", 1.6),
            Case::new("a lone sync and get", "ZooKeeper", 1.6),
            Case::new("a sync and a list of 100,000", "ZooKeeper", 2.0),
        ],
    },
    Scenario {
        name: "command",
        sides: [
            |run| calls::command(run, &["lock", "/l", "--", "true"]),
            |run| calls::command(run, &["set", "/l", "1"]),
        ],
        cases: &[Case::new("quorate lock /l -- true", "quorate set", 0.4)],
    },
];

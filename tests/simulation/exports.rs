//! The parts of the project's simulations that `tools/swarm` and the integration tests use.

pub use crate::sim::{
    anchored::{
        run_anchor_swarm, run_anchored, run_outages, run_recovery, run_stops, run_tie_breaks,
    },
    deployments::run_deployment,
    instances::{InstancesReport, run_instances, run_second_cluster},
    numbered::run_numbered,
    swarm::*,
};

/// Checkers for the histories that clients observe.
pub mod check {
    pub use crate::sim::check::*;
}

/// Breaks the connections of remote clients at random even without faults.
pub fn break_connections(builder: crate::sim::Builder) -> crate::sim::Builder {
    builder.break_connections()
}

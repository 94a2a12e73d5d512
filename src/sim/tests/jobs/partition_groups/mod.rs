//! The members of a group of partitions, their probations and their plans
//! (docs/design/recipes.md, "Partitions").
//!
//! A member here is an instance in the group, and not a member of the cluster. Most tests run all
//! instances on a sole member, each with a service of its own. A number in place of a
//! `Partitioning` is the number of partitions.

mod owners;
mod plans;
mod probations;
mod reports;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::{operating::TTL, outcomes::Scene, *};
use crate::{
    base::op::{OpError, Rights},
    service::{Group, Partitioning},
};

/// One call of `partitions`, whose jobs wait for their notice. Dropping it leaves the group.
struct Instance {
    service: Service,
    path: &'static str,
    terms: Log<Term>,
    call: Task<Result<(), Error>>,
}

impl Instance {
    /// Joins `/group` with a new service.
    fn start(scene: &mut Scene, options: impl Into<Partitioning>) -> Self {
        Self::join(scene, &scene.service(0), "/group", options)
    }

    /// Joins the group at `path`, and runs the cluster for `PROMPT`.
    fn join(
        scene: &mut Scene,
        service: &Service,
        path: &'static str,
        options: impl Into<Partitioning>,
    ) -> Self {
        let terms = Log::new();
        let log = terms.clone();
        let call = scene.fleet.spawn(service.partitions(path, options, move |_, term: Term| {
            log.push(term.clone());
            term.stopping()
        }));
        scene.fleet.run_for(PROMPT);
        Self { service: service.clone(), path, terms, call }
    }

    /// Returns the number of partitions that the instance owns. No group here has more than 8.
    fn share(&self) -> usize {
        (0..8).filter_map(|partition| self.service.partition_term(self.path, partition)).count()
    }

    #[track_caller]
    fn assert_denied(&self) {
        let error = self.call.take().unwrap_err();
        assert!(matches!(error.op_cause(), Some(OpError::NoAuth { .. })), "{error}");
    }

    /// Ends the call with a failure.
    fn fail(self, scene: &mut Scene) {
        self.terms.last().fail("no database");
        scene.fleet.until(|| self.call.is_finished());
    }
}

/// Returns the options of an instance with this identity, in a group of two partitions.
fn named(identity: &'static str) -> Partitioning {
    Partitioning::new(2).identity(identity)
}

/// Returns the paths of the children of `members` that end with `suffix`, oldest first. The suffix
/// gives the kind of znode: `-member`, `-probation` or `-instance`.
fn find_members(scene: &mut Scene, suffix: &str) -> Vec<String> {
    let followed = scene.fleet.wait(scene.operator().follow_tree("/group/members")).unwrap();
    let znodes = followed.latest();
    znodes.keys().map(ToString::to_string).filter(|path| path.ends_with(suffix)).collect()
}

/// Asserts that `instance` gets its share of one partition this many TTLs after its start. It must
/// have just been started, which has taken `PROMPT` of that time. The range allows another `PROMPT`
/// on either side.
#[track_caller]
fn expect_probation(scene: &mut Scene, instance: &Instance, ttls: u32) {
    let length = ttls * TTL;
    scene.fleet.expect(length.saturating_sub(2 * PROMPT)..=length, || instance.share() == 1);
}

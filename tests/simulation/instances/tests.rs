//! Properties of instances that depend on time, and that the random runs do not check.

use std::time::Duration;

use super::{Conditions, run::Run};
use crate::{
    Path,
    client::{Client, Completion},
    sim::runner::Runner as _,
};

/// For 7 s, the instances get more writes than their slow disks can take at once. The backlog thus
/// lasts longer than the 5 s that a ready instance may be behind.
#[test]
#[ignore = "slow"]
fn a_burst_of_writes_leaves_the_instances_ready() {
    let mut conditions = Conditions::IDEAL;
    // This is the duration of each sync of a disk.
    conditions.commit_latency = Duration::from_millis(50);
    let result = Run::new(3, 3, conditions, 0).execute(|run| {
        run.heal("the cluster is bootstrapped")?;
        let mut writes = Vec::new();
        let clients = [run.world.client(0)?, run.world.client(1)?, run.world.client(2)?];
        let end = run.world.cluster.now + Duration::from_secs(7);
        let mut was_behind = false;
        run.wait("the burst ends", |world| {
            for at in 0..3 {
                assert!(world.is_ready(at), "{}", world.describe());
            }
            if world.cluster.now < end {
                let write = |client: &Client| client.set(&Path::root(), "", None);
                // 27 writes in each step are nine for each instance, and 1,350 per second in all.
                writes.extend(clients.iter().cycle().take(27).map(write));
            }
            let applied = |at| world.status(at).map(|status| status.applied);
            was_behind |= (1..3).any(|at| applied(at) != applied(0));
            writes.iter().all(Completion::is_done).then_some(())
        })?;
        assert!(was_behind, "the burst must leave an instance behind for a while");
        writes
            .into_iter()
            .try_for_each(|write| write.wait().map(drop))
            .map_err(|error| error.to_string())
    });
    result.unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn a_voter_may_stop_as_soon_as_it_is_ready_after_the_bootstrap() {
    for at in 0..3 {
        let mut run = Run::new(3, 3, Conditions::IDEAL, at as u64);
        run.wait("it is ready", |world| world.is_ready(at).then_some(())).expect("a bootstrap");
        // The instance asks for the permission to stop. An outer error would be a failure of the
        // simulation, and an inner one a refusal.
        assert_eq!(run.may_stop(at), Ok(Ok(())), "machine {at}");
    }
}

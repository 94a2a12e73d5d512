//! A server that founds a cluster alone while its ensemble is down, after its disk was replaced
//! before (docs/design/identity.md, "Two clusters with one name").

use super::{PRODUCTION, SECOND, World, id, run};
use crate::sim::{deployments::Outcome, machine::State, runner::Runner as _};

#[test]
#[ignore = "slow"]
fn a_sole_founder_stops_for_good_when_its_ensemble_returns() {
    run(3, &(), |world, ()| {
        world.configure(PRODUCTION, 0..3, 3);
        world.bootstrap(0..3)?;
        world.replace_disk(0, SECOND)?;
        found_alone_and_meet(world)
    })
    .unwrap();
}

/// Server 1 starts empty with a configuration that lists only itself, before the others return.
fn found_alone_and_meet(world: &mut World) -> Outcome {
    world.run_for(2 * SECOND)?;
    world.stop(0..3);
    world.empty(0..1);
    world.run_for(SECOND)?;
    world.configure_one(0, PRODUCTION, 1, 1, 1);
    // The server would otherwise set its store aside, and join.
    world.settings(0).ensemble.rejoins_after_removal = false;
    world.bootstrap(0..1)?;
    assert_eq!(world.required_status(0)?.id, id(1));

    world.start(1..3);
    let exit = world.run_for(20 * SECOND).expect_err("both clusters serve");
    assert!(exit.contains("machine 0 has exited") || exit.contains("ending"), "{exit}");

    // No other server could tell it again.
    world.stop(1..3);
    world.cluster.machines[0].state = State::Down(world.cluster.now);
    let exit = world.run_for(5 * SECOND).expect_err("the second cluster has started again");
    assert!(exit.contains("second cluster"), "{exit}");
    Ok(None)
}

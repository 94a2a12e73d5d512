//! Tests that count the syncs, connections and probes of instances at rest, and that learners lose
//! nothing by having no connections to each other.
//!
//! A cluster is *at rest* if it has no faults and no changes of its membership.

use std::{ops::Range, time::Duration};

use super::{Conditions, run::Run};
use crate::{service::Service, sim::runner::Runner as _};

const SECOND: Duration = Duration::from_secs(1);
/// The time in which instances come to rest. It is longer than the slowest probe interval (10 s),
/// and than an instance remembers a peer that has probed it (15 s).
const SETTLING: Duration = Duration::from_secs(17);

/// Starts the first `running` of `machines` instances together, and lets them come to rest. The
/// first `founders` are the founders.
fn at_rest(founders: usize, running: usize, machines: usize) -> Result<Run, String> {
    let mut run = Run::new(founders, machines, Conditions::IDEAL, 1);
    for at in running..machines {
        run.shut_down(at);
    }
    run.wait_until_ready(0..running)?;
    // Unlike `run_for`, this runs the cluster without the writes of the scenarios' checks.
    run.world.cluster.run_script_for(SETTLING)?;
    Ok(run)
}

/// Returns the number of connections that all instances dial. Each direction counts.
fn connections(run: &Run) -> usize {
    let instances = run.world.cluster.machines.iter().filter_map(|machine| machine.instance());
    instances.map(|instance| instance.dials.len()).sum()
}

/// Returns the number of probes that these machines have sent to each other so far.
fn probes_among(run: &Run, machines: Range<usize>) -> usize {
    let probes = run.world.cluster.names.probes.iter();
    let among = probes.filter(|((from, to), _)| machines.contains(from) && machines.contains(to));
    among.map(|(_, count)| count).sum()
}

/// The only call of the service is `ready`, so its session is never used.
#[test]
#[ignore = "slow"]
fn members_whose_services_are_only_ready_stop_syncing() -> Result<(), String> {
    let mut run = Run::new(3, 3, Conditions::IDEAL, 0);
    // Wait for the bootstrap. `run_for` would also run the scenarios' checks, which write.
    run.world.cluster.run_script_for(10 * SECOND)?;
    let service = Service::new(run.world.client(0)?);
    let mut ready = service.ready();
    let mut syncs_during = |time| {
        let cluster = &mut run.world.cluster;
        let before: u64 = cluster.machines.iter().map(|machine| machine.disk.syncs()).sum();
        cluster.run_script_for(time).unwrap();
        cluster.machines.iter().map(|machine| machine.disk.syncs()).sum::<u64>() - before
    };
    // While the service's session is open, the leader logs the time twice a second, and each of the
    // three members syncs that. One of the 20 entries may fall outside the 10 s.
    assert!(syncs_during(10 * SECOND) >= 3 * 19, "an open session needs the clock");
    assert_eq!(ready.try_take(), Some(Ok(())));
    // The service closes its unused session within two of its checks, which are 15 s apart. The
    // members then compare their states once more, up to 10 s later. Of those 40 s, 10 s have
    // passed above.
    syncs_during(33 * SECOND);
    assert_eq!(syncs_during(30 * SECOND), 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn learners_neither_dial_nor_probe_each_other_in_a_join_or_an_election() -> Result<(), String> {
    let mut run = at_rest(3, 7, 8)?;
    // Three voters dial each other, and each of four learners has both directions with each voter.
    assert_eq!(connections(&run), 6 + 6 * 4);
    let before = probes_among(&run, 3..7);
    // A fifth learner joins. The wait after that is longer than the slowest probe interval.
    run.start(7..8);
    run.wait_until_ready(0..8)?;
    run.world.run_for(11 * SECOND)?;
    assert_eq!(connections(&run), 6 + 6 * 5);

    // The number of peers that the first learner reports as connected. That includes the parked
    // ones, so it is all seven at first.
    let reachable = |run: &Run| {
        run.world.status(3).unwrap().peers.values().filter(|peer| peer.connected).count()
    };
    assert_eq!(reachable(&run), 7);
    run.shut_down(7);
    run.world.run_for(3 * SECOND)?;
    assert_eq!(reachable(&run), 6, "a learner reports another one that is down");

    // The remaining voters elect another leader.
    run.shut_down(run.world.leader().unwrap());
    run.world.run_for(3 * SECOND)?;
    run.write(3, "/under-the-next-leader")?;
    assert_eq!(probes_among(&run, 3..7), before);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_rescue_finds_the_learner_with_the_longer_log() -> Result<(), String> {
    let mut run = at_rest(1, 3, 3)?;
    // Each of the two learners has both directions with the only voter.
    assert_eq!(connections(&run), 4);
    // A starved machine receives only heartbeats, so machine 1 misses the write. It then asks for a
    // rescue that declares the voter lost, and must find that machine 2 is ahead of it.
    run.world.starve(1);
    run.write(2, "/acknowledged")?;
    run.shut_down(0);
    let outcome = run.request_rescue(1, &run.world.names(0..1))?;
    let outcome = run.wait("the rescue ends", |_| outcome.try_recv().ok())?;
    assert!(matches!(outcome, Err(crate::member::RescueError::Behind { .. })), "{outcome:?}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_learner_does_not_take_a_copy_for_a_learner_that_it_has_parked() -> Result<(), String> {
    let mut run = at_rest(1, 3, 4)?;
    assert_eq!(connections(&run), 4);
    // Machine 3 gets a copy of the disk of learner 1. `is_duplicate` exempts the copy from the
    // simulator's checks of votes and logs.
    let original = run.world.status(1).unwrap().id;
    let image = run.world.cluster.machines[1].disk.image();
    run.world.cluster.machines[3].replace_disk(image);
    run.world.cluster.machines[3].is_duplicate = true;
    // The copy reaches only the other learner.
    run.world.cut(3, 0);
    run.world.cut(3, 1);
    run.start(3..4);
    run.world.run_for(12 * SECOND)?;
    let reason = run.world.waiting(3).unwrap_or_default();
    assert!(reason.contains("is a copy"), "{reason}");
    run.shut_down(3);

    // Restart learner 2, so that it greets its peers again. If it had durably recorded the copy's
    // boot, its greeting would report that, and the leader would reject the original as rolled
    // back.
    run.shut_down(2);
    run.start(2..3);
    run.world.run_for(6 * SECOND)?;
    run.write(1, "/through-the-original")?;
    assert_eq!(run.world.status(1).unwrap().id, original);
    Ok(())
}

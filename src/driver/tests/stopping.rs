//! The request for the permission to stop, mostly with a fixed verdict about the other voters
//! (docs/design/instances.md, "Permission to stop").

use super::*;
use crate::{
    base::op::reserved,
    driver::probes::{
        Permission,
        stopping::{Remainder, StopRequest, Voters},
    },
};

/// Voters whose remainder is always the same.
struct Fixed(Remainder);

impl Voters for Fixed {
    fn remainder(&self, _: Duration, _: Duration) -> Remainder {
        self.0.clone()
    }

    fn probe(&self) {}

    fn name(&self, id: NodeId) -> String {
        format!("voter {id}")
    }
}

/// Asks for the permission in the name of `voter`, whose local state is `permission`. The sole
/// voter of the testbed only stores the znode.
fn request(
    sole: &mut Testbed,
    (voter, permission): (u64, &Arc<Permission>),
    remainder: Remainder,
) -> Result<(), String> {
    let request = StopRequest::new(&sole.client(1), Fixed(remainder));
    sole.finish(request.run(id(voter), permission))
}

/// Returns whether the znode of the permission exists, after time for a pending release.
fn is_held(sole: &mut Testbed) -> bool {
    sole.run(Duration::from_millis(50));
    sole.host(1).node().view().read(&path(reserved::STOPPING)).is_ok()
}

#[test]
fn a_permission_excludes_others_and_is_not_released_while_it_is_granted() {
    let mut sole = Testbed::sole_voter(|config| config);
    let holder = Arc::default();
    let other = Arc::default();
    request(&mut sole, (2, &holder), Remainder::Quorum).expect("it is free");
    assert!(!holder.is_stale(&sole.host(1).node().view(), id(2)));
    // `release` must do nothing while its own process still wants the permission.
    holder.release(&sole.client(1), id(2));
    assert!(is_held(&mut sole));

    // A refused request ends by releasing any permission in its own name, and the next request
    // waits for that release. The loop checks that this wait ends.
    for _ in 0..2 {
        let refusal = request(&mut sole, (3, &other), Remainder::Quorum).expect_err("it is held");
        assert!(refusal.starts_with("voter 2 has permission"), "{refusal}");
    }
}

#[test]
fn a_host_releases_a_permission_in_its_name_that_another_process_has_obtained() {
    let mut sole = Testbed::sole_voter(|config| config);
    // The request is in the name of the host's member, but not with the host's own `Permission`.
    request(&mut sole, (1, &Arc::default()), Remainder::Quorum).expect("it is free");
    assert!(!is_held(&mut sole));
}

/// Such a voter could not write the znode, and is of no use to the quorum anyway.
#[test]
fn a_voter_whose_disk_hangs_needs_a_quorum_and_no_write() {
    let mut sole = Testbed::sole_voter(|config| config);
    let permission = Arc::<Permission>::default();
    permission.set_disk_hung(true);
    let down = Remainder::NoQuorum("down".to_owned());
    assert_eq!(request(&mut sole, (2, &permission), down), Err("down".to_owned()));
    request(&mut sole, (2, &permission), Remainder::Quorum).expect("the others are a quorum");
    assert!(!is_held(&mut sole));
}

#[test]
fn a_leader_gets_the_permission_and_renews_it_while_it_shuts_down() {
    let mut testbed = Testbed::unturned(|config| config).ready();
    let leader = testbed.leader();
    // The leader asks first, so the follower is refused.
    for (member, is_granted) in [(leader, true), (leader % 3 + 1, false)] {
        let probes = testbed.host(member).probes();
        let result = testbed.finish(probes.may_stop_async());
        assert_eq!(result.is_ok(), is_granted, "{result:?}");
    }

    // This is the signal that a service is shutting down. Its argument, the date, is irrelevant.
    testbed.client(leader).shared().services.begin_shutdown(Duration::ZERO);
    testbed.run(Duration::from_millis(50));
    let view = testbed.host(leader).node().view();
    // A renewal is a write, which raises the znode's version from 0.
    assert_eq!(view.read(&path(reserved::STOPPING)).expect("it is held").1.version, 1);
}

#[test]
fn a_host_stays_alive_while_it_is_turned() {
    let mut sole = Testbed::sole_voter(|config| config);
    let probes = sole.host(1).probes();
    // This is longer than the second that a probe gives its node to respond.
    sole.run(Duration::from_millis(1_200));
    assert_eq!(probes.health().alive, Ok(()));
}

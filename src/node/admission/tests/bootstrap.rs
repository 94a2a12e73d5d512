//! The transitions of a founder, from an empty store to a cluster or to waiting for one.

use std::time::Duration;

use super::*;

/// Returns a `Hello` with the pins of the founders 1, 2 and 3.
fn hello_with_all_pins() -> Hello {
    let pins = (1..=3).map(|member: u8| pin(member.into(), boot(member, 1))).collect();
    Hello { pins, ..founder_hello() }
}

impl Fixture {
    /// Receives a `Hello` from the original store of a founder.
    fn greeted_by(&mut self, founder: u8, hello: Hello) {
        let frame = frame(founder.into(), boot(founder, 1), Body::Hello(hello));
        self.receive(&frame).0.expect("a founder is accepted");
    }

    /// Runs for `duration`, while the founders 2 and 3 keep confirming the bootstrap.
    fn run_with_agreement(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / self.node.config.tick_interval.as_millis() {
            self.tick();
            for founder in [2, 3] {
                self.greeted_by(founder, Hello { agrees: true, ..hello_with_all_pins() });
            }
            self.persist();
        }
    }
}

/// Longer than any listening period.
const LONG: Duration = Duration::from_secs(10);

#[test]
fn a_founder_probes_and_greets_the_others() {
    let mut fixture = Fixture::open(founding(&[1, 2, 3]).configured_members([id(4)]), None);
    assert_eq!(describe(&fixture.tick()), "probe 4, probe 2, probe 3, greet 2, greet 3");
    assert_eq!(fixture.admission.waiting(), Some(Waiting::Founders(vec![id(2), id(3)])));
}

#[test]
fn founders_listen_before_they_bootstrap() {
    let mut fixture = Fixture::founder();
    fixture.run_with_agreement(Duration::from_secs(2));
    assert!(!fixture.admission.takes_part());
    assert_eq!(fixture.admission.waits_for_permit(), Some(Waiting::Calls));

    fixture.run_with_agreement(LONG);
    assert!(fixture.admission.takes_part());
    let reopened = Fixture::open(founding(&[1, 2, 3]), fixture.record);
    assert!(reopened.admission.takes_part());
}

#[test]
fn a_founder_that_restarts_before_the_bootstrap_still_records_when_it_became_a_member() {
    let mut first_boot = Fixture::founder();
    first_boot.run_with_agreement(Duration::from_secs(2));
    assert!(!first_boot.admission.takes_part() && first_boot.record.is_some());

    let mut second_boot = Fixture::open(founding(&[1, 2, 3]), first_boot.record);
    second_boot.admission.identity.set_member_since_ms(9_000);
    assert_eq!(second_boot.admission.member_since_ms(), 9_000);
}

#[test]
fn a_bootstrap_needs_durable_pins_and_every_confirmation() {
    let confirmation = || Hello { agrees: true, ..hello_with_all_pins() };
    for persists_first in [false, true] {
        let mut fixture = Fixture::open(founding(&[1, 2, 3]).found_at_once(true), None);
        fixture.greeted_by(2, founder_hello());
        fixture.greeted_by(3, hello_with_all_pins());
        fixture.greeted_by(2, confirmation());
        if persists_first {
            fixture.persist();
        } else {
            fixture.greeted_by(3, confirmation());
        }
        assert!(!fixture.admission.takes_part());

        if persists_first {
            fixture.greeted_by(3, confirmation());
        } else {
            fixture.persist();
        }
        assert!(fixture.admission.takes_part());
    }
}

#[test]
fn a_founder_without_a_permit_still_adopts_a_completed_bootstrap() {
    let mut fixture = Fixture::open(founding(&[1, 2, 3]).never_found(true), None);
    fixture.run_with_agreement(LONG);
    assert!(!fixture.admission.takes_part());
    assert!(fixture.admission.presence(&fixture.node.context()).only_joins);

    fixture.greeted_by(2, Hello { founded: true, ..hello_with_all_pins() });
    assert!(fixture.admission.takes_part());
}

#[test]
fn the_data_of_a_cluster_forbids_a_bootstrap_even_after_a_restart() {
    let mut fixture = Fixture::founder();
    let (verdict, _) = fixture.receive(&frame(8, boot(8, 1), Body::PeerProbe(probe(OWN_LINEAGE))));
    assert_eq!(verdict, Ok(Verdict::Consumed));
    fixture.run_with_agreement(LONG);
    assert!(!fixture.admission.takes_part());
    assert_eq!(fixture.admission.waits_for_permit(), Some(Waiting::LivingCluster(id(8))));

    let mut reopened = Fixture::open(founding(&[1, 2, 3]), fixture.record);
    reopened.run_with_agreement(LONG);
    assert!(!reopened.admission.takes_part());
}

#[test]
fn an_unverified_contact_only_delays_the_bootstrap() {
    let mut fixture = Fixture::founder();
    fixture.run_with_agreement(Duration::from_secs(2));
    assert!(fixture.receive(&frame(8, boot(8, 1), traffic())).0.is_err());
    fixture.run_with_agreement(Duration::from_secs(2));
    assert_eq!(fixture.admission.waits_for_permit(), Some(Waiting::LivingCluster(id(8))));

    fixture.run_with_agreement(LONG);
    assert!(fixture.admission.takes_part());
}

#[test]
fn the_owner_can_suspend_the_bootstrap() {
    let mut fixture = Fixture::founder();
    fixture.admission.suspend_bootstrap(true);
    fixture.run_with_agreement(LONG);
    assert!(!fixture.admission.takes_part());

    fixture.admission.suspend_bootstrap(false);
    fixture.tick();
    assert!(fixture.admission.takes_part());
}

#[test]
fn a_silent_founder_can_replace_its_store_but_not_return_to_the_old_one() {
    let mut fixture = Fixture::founder();
    let hello_of = |store| frame(2, boot(store, 1), Body::Hello(founder_hello()));
    fixture.greeted_by(2, founder_hello());
    fixture.pass_elections(1);
    assert_eq!(fixture.receive(&hello_of(9)).0, Ok(Verdict::Accept { has_restarted: true }));

    fixture.pass_elections(1);
    assert_eq!(describe(&fixture.receive(&hello_of(2)).1), "reject 2 as Wiped");
    assert_eq!(fixture.admission.pin(id(2)), Some(boot(9, 1)));
}

#[test]
fn a_sole_founder_listens_unless_it_founds_at_once() {
    assert!(Fixture::open(founding(&[1]).found_at_once(true), None).admission.takes_part());

    let mut fixture = Fixture::open(founding(&[1]), None);
    while !fixture.admission.takes_part() {
        assert!(fixture.node.tick < 10_000, "the founder never bootstraps");
        fixture.tick();
    }
    let ticks = u32::try_from(fixture.node.tick).expect("it is small");
    assert!(fixture.node.config.tick_interval * ticks >= Duration::from_secs(5));
}

//! The transitions of a founder, from an empty store to a cluster or to waiting for one.

use slog::Level;
use testkit::log::LogCapture;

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
    assert!(!fixture.admission.takes_part_in_raft());
    assert_eq!(fixture.admission.waits_for_approval(), Some(Waiting::Calls));

    fixture.run_with_agreement(LONG);
    assert!(fixture.admission.takes_part_in_raft());
    let reopened = Fixture::open(founding(&[1, 2, 3]), fixture.local_record);
    assert!(reopened.admission.takes_part_in_raft());
}

#[test]
fn a_founder_that_restarts_before_the_bootstrap_still_records_when_it_became_a_member() {
    let mut first_boot = Fixture::founder();
    first_boot.run_with_agreement(Duration::from_secs(2));
    assert!(!first_boot.admission.takes_part_in_raft() && first_boot.local_record.is_some());

    let mut second_boot = Fixture::open(founding(&[1, 2, 3]), first_boot.local_record);
    // A store keeps the first time that is set. If the first boot had recorded one, although its
    // bootstrap was incomplete, this call would have no effect.
    second_boot.admission.identity.set_member_since_ms(9_000);
    assert_eq!(second_boot.admission.member_since_ms(), 9_000);
}

#[test]
fn a_bootstrap_needs_durable_pins_and_every_confirmation() {
    let confirmation = || Hello { agrees: true, ..hello_with_all_pins() };
    // The last confirmation and the write of the pins may come in either order.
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
        assert!(!fixture.admission.takes_part_in_raft());

        if persists_first {
            fixture.greeted_by(3, confirmation());
        } else {
            fixture.persist();
        }
        assert!(fixture.admission.takes_part_in_raft());
    }
}

#[test]
fn a_founder_without_an_approval_still_adopts_a_completed_bootstrap() {
    let mut fixture = Fixture::unasked(founding(&[1, 2, 3]), None);
    fixture.run_with_agreement(LONG);
    assert!(!fixture.admission.takes_part_in_raft());

    // Founder 2 reports that it has completed a bootstrap with these stores.
    fixture.greeted_by(2, Hello { founded: true, ..hello_with_all_pins() });
    assert!(fixture.admission.takes_part_in_raft());
}

#[test]
fn a_request_is_passed_on_only_until_it_has_expired_or_is_fulfilled() {
    let asks = |fixture: &Fixture| fixture.admission.asks_to_found(&fixture.node.context());
    assert!(!asks(&Fixture::unasked(founding(&[1, 2, 3]), None)));

    let mut paused = Fixture::founder();
    paused.tick();
    assert!(asks(&paused));
    paused.node.mono += Duration::from_secs(601);
    paused.run_with_agreement(LONG);
    assert!(!asks(&paused) && !paused.admission.takes_part_in_raft());

    let mut founded = Fixture::founder();
    founded.run_with_agreement(LONG);
    assert!(!asks(&founded) && founded.admission.takes_part_in_raft());
}

#[test]
fn the_data_of_a_cluster_forbids_a_bootstrap_even_after_a_restart() {
    let mut fixture = Fixture::founder();
    let (verdict, _) = fixture.receive(&frame(8, boot(8, 1), Body::PeerProbe(probe(OWN_LINEAGE))));
    assert_eq!(verdict, Ok(Verdict::Consumed));
    fixture.run_with_agreement(LONG);
    assert!(!fixture.admission.takes_part_in_raft());
    assert_eq!(fixture.admission.waits_for_approval(), Some(Waiting::LivingCluster(id(8))));

    let mut reopened = Fixture::open(founding(&[1, 2, 3]), fixture.local_record);
    reopened.run_with_agreement(LONG);
    assert!(!reopened.admission.takes_part_in_raft());
}

#[test]
fn an_unverified_contact_only_delays_the_bootstrap() {
    let mut fixture = Fixture::founder();
    fixture.run_with_agreement(Duration::from_secs(2));
    // A frame from an unknown sender suggests a cluster, but does not prove that the sender has
    // data.
    assert!(fixture.receive(&frame(8, boot(8, 1), traffic())).0.is_err());
    fixture.run_with_agreement(Duration::from_secs(2));
    assert_eq!(fixture.admission.waits_for_approval(), Some(Waiting::LivingCluster(id(8))));

    fixture.run_with_agreement(LONG);
    assert!(fixture.admission.takes_part_in_raft());
}

#[test]
fn the_owner_can_suspend_the_bootstrap() {
    let mut fixture = Fixture::founder();
    fixture.admission.suspend_bootstrap(true);
    fixture.run_with_agreement(LONG);
    assert!(!fixture.admission.takes_part_in_raft());

    fixture.admission.suspend_bootstrap(false);
    fixture.tick();
    assert!(fixture.admission.takes_part_in_raft());
}

#[test]
fn a_silent_founder_can_replace_its_store_but_not_return_to_the_old_one() {
    let mut fixture = Fixture::founder();
    let hello_of = |store| frame(2, boot(store, 1), Body::Hello(founder_hello()));
    fixture.greeted_by(2, founder_hello());
    // The first store keeps the id until it has been silent for an election timeout.
    fixture.pass_elections(1);
    assert_eq!(fixture.receive(&hello_of(9)).0, Ok(Verdict::Accept { has_restarted: true }));

    fixture.pass_elections(1);
    assert_eq!(describe(&fixture.receive(&hello_of(2)).1), "reject 2 as Wiped");
    assert_eq!(fixture.admission.pin(id(2)), Some(boot(9, 1)));
}

#[test]
fn a_sole_founder_listens_unless_it_founds_at_once() {
    assert!(Fixture::open(founding(&[1]).found_at_once(true), None).admission.takes_part_in_raft());

    let mut fixture = Fixture::open(founding(&[1]), None);
    while !fixture.admission.takes_part_in_raft() {
        assert!(fixture.node.tick < 10_000, "the founder never bootstraps");
        fixture.tick();
    }
    let ticks = u32::try_from(fixture.node.tick).expect("it is small");
    assert!(fixture.node.config.tick_interval * ticks >= Duration::from_secs(5));
}

#[test]
fn a_founder_probes_everyone_that_it_knows_once_per_heartbeat_until_the_bootstrap() {
    let mut fixture = Fixture::open(founding(&[1]).configured_members([id(1), id(4)]), None);
    fixture.dial(5);
    for _ in 0..2 {
        // The heartbeat interval is two ticks.
        assert_eq!(describe(&fixture.tick()), "probe 4, probe 5");
        assert_eq!(describe(&fixture.tick()), "");
    }

    fixture.pass(LONG);
    assert!(fixture.admission.takes_part_in_raft());
    assert_eq!(describe(&fixture.tick()), "");
}

#[test]
fn a_founder_that_founds_at_once_probes_only_a_founder_that_disagrees() {
    let mut fixture = Fixture::open(founding(&[1, 2]).found_at_once(true), None);
    fixture.dial(5);
    assert_eq!(describe(&fixture.tick()), "greet 2");

    // Founder 2 does not list this one. It may belong to a cluster that this one must join.
    fixture.receive_all(&[frame(2, boot(2, 1), rejection(Refusal::NotAMember, boot(1, 1), None))]);
    fixture.tick();
    assert_eq!(describe(&fixture.tick()), "probe 2, greet 2");
}

#[test]
fn a_founder_does_not_agree_unless_every_founder_has_answered_as_an_empty_one() {
    let joiner = Hello { founder: false, founded: true, ..founder_hello() };
    for (name, body, agrees) in [
        ("an empty founder", Body::Hello(founder_hello()), true),
        ("a founder of another cluster", Body::Hello(member_hello(9)), false),
        ("a joiner", Body::Hello(joiner), false),
        ("a member's traffic", traffic(), false),
    ] {
        let mut fixture = Fixture::open(founding(&[1, 2, 3]).found_at_once(true), None);
        fixture.receive_all(&[frame(3, boot(3, 1), body)]);
        fixture.greeted_by(2, hello_with_all_pins());
        fixture.persist();

        // The response to this greeting shows whether the founder agrees.
        let asks = Hello { reply: true, ..hello_with_all_pins() };
        let actions = fixture.receive_all(&[greeting(2, 2, 1, asks)]);
        let Some(Action::Send(_, Body::Hello(answer))) = actions.last() else {
            panic!("{name}: {actions:?}");
        };
        assert_eq!(answer.agrees, agrees, "{name}");
    }
}

/// A silent founder may have met a cluster since it agreed.
#[test]
fn the_confirmation_of_a_silent_founder_lapses_while_the_others_listen() {
    let mut fixture = Fixture::founder();
    fixture.run_with_agreement(Duration::from_secs(1));
    fixture.pass(Duration::from_secs(3));
    assert!(!fixture.admission.takes_part_in_raft());

    fixture.run_with_agreement(fixture.node.config.tick_interval);
    assert!(fixture.admission.takes_part_in_raft());
}

#[test]
fn a_probe_delays_a_bootstrap_unless_its_sender_could_join_the_new_cluster() {
    let joiner = PeerProbe { is_joining: true, ..empty_probe() };
    for (name, probe, wait) in [
        ("a joiner", joiner, Waiting::Calls),
        ("an unlisted founder", empty_probe(), Waiting::OtherBootstrap(id(8))),
        ("a member", leaderless_probe(OTHER_LINEAGE), Waiting::LivingCluster(id(8))),
    ] {
        let mut fixture = Fixture::open(founding(&[1]), None);
        fixture.receive_all(&[probing(8, probe)]);
        assert_eq!(fixture.admission.waits_for_approval(), Some(wait), "{name}");
    }
}

#[test]
fn a_frame_for_another_id_of_the_server_delays_a_bootstrap_but_not_a_restore() {
    for (fixture, wait) in [
        (Fixture::open(founding(&[1]), None), Waiting::LivingCluster(id(2))),
        (Fixture::restorer(), Waiting::Calls),
    ] {
        let mut fixture = numbered(fixture);
        // Only an existing cluster could know 201, another id of server 1.
        fixture.receive_all(&[Frame { to: id(201), ..plain(2, 2, 1) }]);
        assert_eq!(fixture.admission.waits_for_approval(), Some(wait));
        fixture.pass(LONG);
        assert!(fixture.admission.takes_part_in_raft());
    }
}

#[test]
fn only_a_cluster_with_a_leader_delays_a_restore() {
    let forbidden = PeerProbe { only_joins: true, ..empty_probe() };
    for (name, probe, wait) in [
        ("an empty founder", empty_probe(), Waiting::Calls),
        ("a process that has met a cluster", forbidden, Waiting::Calls),
        ("a survivor", leaderless_probe(OTHER_LINEAGE), Waiting::Calls),
        ("a running cluster", probe(OTHER_LINEAGE), Waiting::LivingCluster(id(8))),
    ] {
        let mut fixture = Fixture::restorer();
        fixture.receive_all(&[probing(8, probe)]);
        assert_eq!(fixture.admission.waits_for_approval(), Some(wait), "{name}");
    }
}

#[test]
fn a_restore_yields_only_to_a_cluster_that_has_shown_its_leader() {
    // To *yield* is to stop. The `claim` says that member 1 has another store in the sender's
    // cluster.
    let founder = || greeting(2, 2, 1, founder_hello());
    let claim = || greeting(8, 8, 1, member_hello(9));
    check(
        Fixture::restorer,
        vec![
            ("an empty founder", vec![founder()], NOT_A_MEMBER, "reject 2 as NotAMember"),
            ("an unknown cluster", vec![claim()], NOT_A_MEMBER, "probe 8, reject 8 as NotAMember"),
            (
                "a survivor",
                vec![probing(8, leaderless_probe(OTHER_LINEAGE)), claim()],
                "a restore has replaced its cluster",
                "probe 8",
            ),
            (
                "a running cluster",
                vec![probing(8, probe(OTHER_LINEAGE)), claim()],
                NOT_A_MEMBER,
                "probe 8, end as Wiped, reject 8 as NotAMember",
            ),
        ],
    );
}

#[test]
fn a_server_that_restores_a_backup_ignores_the_empty_servers() {
    let founder = || vec![greeting(2, 2, 1, founder_hello())];
    check(
        || numbered(Fixture::restorer()),
        vec![
            ("an empty founder", founder(), "this server is restoring a backup", ""),
            (
                "an unknown process",
                vec![plain(2, 2, 1)],
                NOT_A_MEMBER,
                "greet 2, probe 2, reject 2 as NotAMember",
            ),
        ],
    );
    check(
        || numbered(Fixture::open(founding(&[1]), None)),
        vec![("without a backup", founder(), NOT_A_MEMBER, "reject 2 as NotAMember")],
    );
}

#[test]
fn a_founder_that_is_rejected_as_wiped_never_bootstraps() {
    let mut fixture = Fixture::founder();
    let wiped = rejection(Refusal::Wiped, boot(1, 1), Some(boot(9, 1)));
    assert_eq!(describe(&fixture.receive_all(&[frame(2, boot(2, 1), wiped)])), "end as Wiped");
    fixture.persist();

    let mut reopened = Fixture::open(founding(&[1, 2, 3]), fixture.local_record);
    reopened.run_with_agreement(LONG);
    assert!(!reopened.admission.takes_part_in_raft());
}

#[test]
fn a_founder_reports_only_the_founders_that_do_not_list_it() {
    for (reason, wait) in [
        (Refusal::NotAMember, Waiting::Unlisted(vec![id(2)])),
        (Refusal::RolledBack, Waiting::Founders(vec![id(2), id(3)])),
    ] {
        let mut fixture = Fixture::founder();
        fixture.receive_all(&[frame(2, boot(2, 1), rejection(reason, boot(1, 1), None))]);
        assert_eq!(fixture.admission.waiting(), Some(wait));
    }
}

#[test]
fn a_process_only_joins_if_it_has_no_data_and_could_otherwise_become_a_founder() {
    // `member` shows a cluster with data, `named` is from a cluster that lists this store, and
    // `adoption` completes a bootstrap that includes it. A joiner is no founder in any case.
    // `empty_server` is an empty numbered server that waits to be added.
    let member = || probing(8, probe(OTHER_LINEAGE));
    let named = || greeting(2, 2, 1, member_hello(1));
    let adoption = greeting(2, 2, 1, Hello { founded: true, ..hello_with_all_pins() });
    for (name, mut fixture, frames, only_joins) in [
        ("a founder", Fixture::founder(), vec![member()], true),
        ("a founder that gets data", Fixture::founder(), vec![member(), adoption], false),
        ("a joiner", Fixture::joiner(), vec![member()], false),
        ("an unasked founder", Fixture::unasked(founding(&[1, 2]), None), vec![], false),
        ("a probed server", empty_server(), vec![member()], true),
        ("a greeted server", empty_server(), vec![named()], true),
    ] {
        fixture.receive_all(&frames);
        assert_eq!(fixture.only_joins(), only_joins, "{name}");
    }
}

#[test]
fn a_member_with_data_does_not_record_that_it_has_met_a_cluster() {
    for frame in [probing(8, probe(OTHER_LINEAGE)), greeting(8, 8, 1, member_hello(9))] {
        let mut fixture = Fixture::sole_voter();
        fixture.receive_all(&[frame]);
        assert!(!fixture.admission.has_local_record());
    }
}

/// A *late* founder is one whose peers already have a cluster. It reopens its store as a joiner,
/// which is safe only if no cluster was bootstrapped with that store.
#[test]
fn a_founder_is_late_only_if_a_cluster_exists_that_cannot_include_it() {
    let member = |from| probing(from, probe(OWN_LINEAGE));
    let founder = |from: u8| greeting(from.into(), from, 1, founder_hello());
    let unlisted = || frame(2, boot(2, 1), rejection(Refusal::NotAMember, boot(1, 1), None));
    let other_checksum = greeting(3, 3, 1, Hello { bootstrap: CHECKSUM + 1, ..founder_hello() });
    // 202 and 204 are new ids of the servers 2 and 4. Only server 2 is dialed, so 204 is a mere
    // *caller*. `CHECKSUM` is that of the founders' initial state, and differs with the
    // configuration.
    for (name, heals, frames, is_late) in [
        ("other founders with data", false, vec![member(2), unlisted()], true),
        ("another configuration", false, vec![member(2), other_checksum], true),
        ("other founders without data", false, vec![unlisted()], false),
        ("a founder with data", true, vec![member(2)], false),
        ("a replacement", true, vec![member(202)], true),
        ("a host that does not heal", false, vec![member(202)], false),
        ("a caller", true, vec![member(204)], false),
        ("an empty replacement", true, vec![member(2), probing(202, empty_probe())], false),
        ("all founders are pinned", true, vec![founder(2), founder(3), member(202)], false),
    ] {
        let mut fixture = numbered(Fixture::founder());
        fixture.node.config.heals = heals;
        fixture.dial(2);
        fixture.receive_all(&frames);
        assert_eq!(fixture.admission.is_late_founder(&fixture.node.context()), is_late, "{name}");
    }
}

const BOOTSTRAP_MESSAGE: &str = "bootstrapping a new cluster";

#[test]
fn a_bootstrap_is_logged_once_and_as_a_warning_if_a_member_was_silent() {
    let joiner = PeerProbe { is_joining: true, ..empty_probe() };
    for (answering, level) in [(vec![4, 5], Level::Info), (vec![4], Level::Warning)] {
        let log = LogCapture::default();
        let config = || founding(&[1]).configured_members(ids(&[1, 4, 5])).logger(log.logger());
        let mut fixture = Fixture::open(config(), None);
        for member in answering {
            fixture.receive_all(&[probing(member, joiner)]);
        }
        fixture.pass(LONG);
        fixture.persist();
        assert_eq!(log.levels_of(BOOTSTRAP_MESSAGE), [level]);

        Fixture::open(config(), fixture.local_record).tick();
        assert_eq!(log.levels_of(BOOTSTRAP_MESSAGE), [level]);
    }
}

#[test]
fn an_objection_is_logged_once() {
    let log = LogCapture::default();
    let mut fixture = Fixture::open(founding(&[1]).logger(log.logger()), None);
    fixture.receive_all(&[probing(8, probe(OTHER_LINEAGE))]);
    fixture.pass_elections(1);
    assert_eq!(log.levels_of("bootstrap is delayed"), [Level::Warning]);
}

#[cfg(feature = "tcp")]
#[test]
fn a_bootstrap_that_the_owner_has_approved_is_left_for_the_owner_to_log() {
    let log = LogCapture::default();
    let config = founding(&[1]).checked_by_owner(true).logger(log.logger());
    let mut fixture = Fixture::open(config, None);
    fixture.tick();
    assert!(fixture.admission.takes_part_in_raft());
    assert_eq!(log.levels_of(BOOTSTRAP_MESSAGE), []);
}

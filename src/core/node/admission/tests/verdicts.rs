//! The verdict on each kind of frame, in each state of the receiver.

use super::*;

#[test]
fn a_frame_must_name_this_cluster_and_this_member() {
    let elsewhere = Frame { cluster: ClusterId::named("other"), ..plain(2, 2, 2) };
    let for_other_id = Frame { to: id(201), ..plain(2, 2, 2) };
    check(
        Fixture::follower,
        vec![
            ("another cluster", vec![elsewhere], "other cluster", ""),
            ("another recipient", vec![for_other_id.clone()], "wrong address", ""),
            ("the own id as the sender", vec![plain(1, 1, 1)], "wrong address", ""),
        ],
    );
    check(
        || numbered(Fixture::follower()),
        vec![
            ("another id of this server", vec![for_other_id], CONSUMED, "answer 2"),
            ("another server", vec![Frame { to: id(203), ..plain(2, 2, 2) }], "wrong address", ""),
            ("this server as the sender", vec![plain(201, 9, 1)], "wrong address", ""),
        ],
    );
}

#[test]
fn a_rejection_names_the_recorded_store_of_a_member_that_has_no_pin() {
    let actions = Fixture::follower().receive_all(&[plain(3, 9, 1)]);
    let [Action::Send(_, Body::Refused { known: Some(known), .. })] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(known.incarnation.store, boot(3, 1).store);
}

#[test]
fn a_member_checks_the_store_of_each_sender() {
    check(
        Fixture::follower,
        vec![
            ("a pinned store", vec![plain(2, 2, 2)], ACCEPTED, ""),
            ("a recorded store without a pin", vec![plain(3, 3, 1)], ACCEPTED, ""),
            ("the first store of a learner", vec![plain(4, 4, 1)], ACCEPTED, ""),
            ("a replaced pinned store", vec![plain(2, 9, 1)], WIPED, "reject 2 as Wiped"),
            ("a later boot of another store", vec![plain(2, 9, 3)], WIPED, "reject 2 as Wiped"),
            ("a replaced recorded store", vec![plain(3, 9, 1)], WIPED, "reject 3 as Wiped"),
            (
                "the second store of a learner",
                vec![plain(4, 4, 1), plain(4, 9, 1)],
                WIPED,
                "reject 4 as Wiped",
            ),
            ("a removed member", vec![plain(5, 5, 1)], REMOVED, "reject 5 as Removed"),
            ("a second rejection in a tick", vec![plain(5, 5, 1), plain(5, 5, 1)], REMOVED, ""),
        ],
    );
}

/// A copy of a store also looks like a new boot. A new boot must therefore answer a greeting, which
/// goes to the member's known address.
#[test]
fn a_member_checks_the_boot_of_each_sender() {
    let unsolicited = Hello { answers: None, ..answer_after(boot(2, 2)) };
    // A twin has the counter of the pinned boot, but another nonce.
    let mut twin = plain(2, 2, 2);
    twin.incarnation.boot.nonce += 100;
    check(
        Fixture::follower,
        vec![
            ("an earlier boot", vec![plain(2, 2, 1)], ROLLED_BACK, "reject 2 as RolledBack"),
            ("another boot with that counter", vec![twin], ROLLED_BACK, "reject 2 as RolledBack"),
            ("a new boot", vec![plain(2, 2, 3)], UNANSWERED, "greet 2"),
            ("a second request in a tick", vec![plain(2, 2, 3), plain(2, 2, 3)], UNANSWERED, ""),
            ("a copy that greets", vec![greeting(2, 2, 3, unsolicited)], UNANSWERED, "greet 2"),
            ("an answer", vec![greeting(2, 2, 3, answer_after(boot(2, 2)))], RESTARTED, ""),
            (
                "an answer that lacks the pinned boot",
                vec![greeting(2, 2, 3, answer_after(boot(2, 1)))],
                ROLLED_BACK,
                "reject 2 as RolledBack",
            ),
        ],
    );
}

#[test]
fn only_a_response_to_this_boot_admits_a_new_boot() {
    let answer = answer_after(boot(2, 2));
    let this_boot = answer.answers;
    let other_boot = this_boot.map(|nonce| nonce + 1);
    // Each row has whether the sender asks for a reply, the boot nonce that it answers, and whether
    // it is admitted.
    let cases = [
        ("a response", false, this_boot, true),
        ("a response that asks back", true, this_boot, true),
        ("a response to another boot", false, other_boot, false),
        ("a request for another boot", true, other_boot, false),
        ("an announcement", false, None, false),
        ("a request", true, None, false),
    ];
    for (name, reply, answers, is_admitted) in cases {
        let frame = greeting(2, 2, 3, Hello { reply, answers, ..answer.clone() });
        let (verdict, actions) = if !is_admitted {
            (UNANSWERED, "greet 2")
        } else if reply {
            (RESTARTED, "greet 2 back, repeat")
        } else {
            (RESTARTED, "")
        };
        check(Fixture::follower, vec![(name, vec![frame], verdict, actions)]);
    }
}

#[test]
fn a_new_boot_must_have_kept_its_promises() {
    let answer_in = |term| {
        let mut hello = answer_after(boot(2, 2));
        hello.opening.term = term;
        vec![greeting(2, 2, 3, hello)]
    };
    check(
        || {
            let mut fixture = Fixture::follower();
            fixture.admission.record_promise(id(2), DurablePromise { term: 5, vote: 0, index: 0 });
            fixture
        },
        vec![
            ("the promised term", answer_in(5), RESTARTED, ""),
            ("an earlier term", answer_in(4), ROLLED_BACK, "reject 2 as RolledBack"),
        ],
    );
}

#[test]
fn an_accepted_hello_is_answered_and_checked_against_the_own_store() {
    // A leader that has not pinned this boot may have rejected its requests, so those are repeated.
    let asks = |pins| vec![greeting(2, 2, 2, Hello { reply: true, pins, ..member_hello(1) })];
    check(
        Fixture::follower,
        vec![
            ("this boot is pinned", asks(vec![pin(1, boot(1, 1))]), ACCEPTED, "greet 2 back"),
            ("this boot is unknown", asks(Vec::new()), ACCEPTED, "greet 2 back, repeat"),
            (
                "a later boot is pinned",
                asks(vec![pin(1, boot(1, 2))]),
                ACCEPTED,
                "end as RolledBack",
            ),
        ],
    );
}

#[test]
fn a_stranger_needs_a_report_or_a_member_without_a_leader() {
    // The `claim` is the stranger's own word that it knows this store. In a `report`, the leader
    // lists the stranger among its pins.
    let claim = || greeting(8, 8, 1, member_hello(1));
    let report = || greeting(2, 2, 2, Hello { pins: vec![pin(8, boot(8, 1))], ..member_hello(1) });
    let same_history = || probing(8, probe(OWN_LINEAGE));
    let other_history = || probing(8, probe(OTHER_LINEAGE));
    let unnamed = "it has not named its cluster yet";
    let rejects = "reject 8 as NotAMember";
    check(
        Fixture::follower,
        vec![
            ("unknown", vec![plain(8, 8, 1)], NOT_A_MEMBER, rejects),
            ("its own word", vec![same_history(), claim()], "no member has reported it yet", ""),
            ("reported", vec![report(), plain(8, 8, 1)], unnamed, "probe 8"),
            ("reported and related", vec![report(), same_history(), plain(8, 8, 1)], ACCEPTED, ""),
            (
                "reported but unrelated",
                vec![report(), other_history(), claim()],
                NOT_A_MEMBER,
                rejects,
            ),
            (
                "a request for the history",
                vec![probing(8, request(OTHER_LINEAGE))],
                CONSUMED,
                "answer 8",
            ),
        ],
    );
    check(
        leaderless,
        vec![
            (
                "unknown",
                vec![plain(8, 8, 1)],
                NOT_A_MEMBER,
                "greet 2, greet 3, greet 4, reject 8 as NotAMember",
            ),
            ("its own word", vec![claim()], unnamed, "probe 8"),
            ("related", vec![same_history(), claim()], ACCEPTED, ""),
            ("unrelated", vec![other_history(), claim()], NOT_A_MEMBER, rejects),
        ],
    );
}

#[test]
fn a_member_stops_only_for_a_rejection_by_its_own_cluster() {
    let by_leader = |reason, of, known| vec![frame(2, boot(2, 2), rejection(reason, of, known))];
    let own = boot(1, 1);
    check(
        Fixture::follower,
        vec![
            ("removed", vec![removal(2, 2)], CONSUMED, "end as Removed"),
            ("wiped", by_leader(Refusal::Wiped, own, Some(boot(9, 1))), CONSUMED, "end as Wiped"),
            (
                "rolled back",
                by_leader(Refusal::RolledBack, own, Some(boot(1, 2))),
                CONSUMED,
                "end as RolledBack",
            ),
            ("this boot is pinned", by_leader(Refusal::RolledBack, own, Some(own)), CONSUMED, ""),
            ("this store is recorded", by_leader(Refusal::Wiped, own, Some(own)), CONSUMED, ""),
            (
                "another store is rolled back",
                by_leader(Refusal::RolledBack, own, Some(boot(9, 2))),
                CONSUMED,
                "",
            ),
            ("a copy is rejected", by_leader(Refusal::Removed, boot(1, 2), None), CONSUMED, ""),
            ("by another store", vec![removal(2, 9)], CONSUMED, ""),
            ("by a stranger", vec![probing(8, probe(OWN_LINEAGE)), removal(8, 8)], CONSUMED, ""),
        ],
    );
    // A neighbor is an unrelated cluster of the same name. A newcomer has joined this cluster after
    // the end of the member's log. In `by_second_store`, the member pins store 9 for the learner,
    // so it ignores a rejection from store 4.
    let after_probe = |lineage| vec![probing(8, probe(lineage)), removal(8, 8)];
    let by_second_store = vec![plain(4, 9, 1), probing(4, probe(OWN_LINEAGE)), removal(4, 4)];
    check(
        || {
            let mut fixture = leaderless();
            fixture.node.config.configured_members = ids(&[1, 2, 3]);
            fixture
        },
        vec![
            ("by a learner's second store", by_second_store, CONSUMED, ""),
            (
                "by another store than the probed one",
                vec![probing(8, probe(OWN_LINEAGE)), removal(8, 9)],
                CONSUMED,
                "probe 8",
            ),
            ("by a stranger", vec![removal(8, 8)], CONSUMED, "probe 8"),
            ("by a neighbor", after_probe(OTHER_LINEAGE), CONSUMED, "probe 8"),
            ("by a newcomer", after_probe(OWN_LINEAGE), CONSUMED, "probe 8, end as Removed"),
        ],
    );
}

#[test]
fn an_empty_founder_accepts_only_its_founders() {
    let founder = |from, store| greeting(from, store, 1, founder_hello());
    // `CHECKSUM` is that of the founders' initial state, and differs with the configuration.
    let other_checksum = greeting(2, 2, 1, Hello { bootstrap: CHECKSUM + 1, ..founder_hello() });
    check(
        Fixture::founder,
        vec![
            ("a founder", vec![founder(2, 2)], ACCEPTED, ""),
            (
                "another configuration",
                vec![other_checksum],
                "it is configured with different members, intervals or limits",
                "reject 2 as OtherBootstrap",
            ),
            (
                "an id that was started twice",
                vec![founder(2, 2), founder(2, 9)],
                "another store is using its id",
                "",
            ),
            ("an unlisted founder", vec![founder(8, 8)], NOT_A_MEMBER, "reject 8 as NotAMember"),
            (
                "an unknown process",
                vec![plain(8, 8, 1)],
                NOT_A_MEMBER,
                "greet 8, probe 8, reject 8 as NotAMember",
            ),
            ("its second frame in a tick", vec![plain(8, 8, 1), plain(8, 8, 1)], NOT_A_MEMBER, ""),
            (
                "a cluster that has this store for this id",
                vec![greeting(8, 8, 1, member_hello(1))],
                NOT_A_MEMBER,
                "greet 8, probe 8, reject 8 as NotAMember",
            ),
            (
                "a cluster that has another store for this id",
                vec![greeting(8, 8, 1, member_hello(9))],
                NOT_A_MEMBER,
                "end as Wiped, greet 8, probe 8, reject 8 as NotAMember",
            ),
        ],
    );
}

#[test]
fn an_empty_member_joins_one_cluster() {
    let unsolicited = Hello { answers: None, ..answer_after(boot(8, 1)) };
    check(
        Fixture::joiner,
        vec![
            ("any caller", vec![plain(8, 8, 1)], ACCEPTED, ""),
            ("a caller that names it", vec![greeting(8, 8, 1, member_hello(1))], ACCEPTED, ""),
            (
                "a new boot that greets",
                vec![plain(8, 8, 1), greeting(8, 8, 2, unsolicited)],
                RESTARTED,
                "",
            ),
            ("its cluster", vec![probing(8, probe(OWN_LINEAGE)), plain(8, 8, 1)], ACCEPTED, ""),
            (
                "a second cluster",
                vec![
                    probing(8, probe(OWN_LINEAGE)),
                    probing(9, probe(OTHER_LINEAGE)),
                    plain(9, 9, 1),
                ],
                NOT_A_MEMBER,
                "reject 9 as NotAMember",
            ),
        ],
    );
}

#[test]
fn an_empty_server_follows_only_a_cluster_that_its_probes_have_reached() {
    // Server 8 calls, but only server 2 has a configured address. A response from 8 may have come
    // over that caller's own connection, and so proves nothing.
    let caller = |answer| vec![answer, probing(8, request(OWN_LINEAGE)), plain(8, 8, 1)];
    let old_release = greeting(8, 8, 1, Hello { release: Release::V0_2, ..member_hello(9) });
    check(
        empty_server,
        vec![
            ("a caller", vec![plain(8, 8, 1)], UNREACHED, "probe 2, probe 8"),
            ("a caller's rejection", vec![removal(8, 8)], UNREACHED, "probe 2, probe 8"),
            ("an answer on its connection", caller(probing(8, probe(OWN_LINEAGE))), UNREACHED, ""),
            ("another cluster is reached", caller(probing(2, probe(OTHER_LINEAGE))), UNREACHED, ""),
            ("its cluster is reached", caller(probing(2, probe(OWN_LINEAGE))), ACCEPTED, ""),
            ("a release without probes", vec![old_release], UNREACHED, "probe 2, probe 8"),
        ],
    );
}

#[test]
fn a_sole_founder_yields_only_to_an_older_cluster() {
    // To yield is to stop. `member_since_ms` tells when the caller became a member. It is 0 if the
    // caller is in contact with its own member 1.
    let call =
        |member_since_ms| vec![greeting(8, 8, 1, Hello { member_since_ms, ..member_hello(9) })];
    let rejects = "reject 8 as NotAMember";
    check(
        || {
            let mut fixture = Fixture::open(founding(&[1]).found_at_once(true), None);
            fixture.tick();
            fixture
        },
        vec![
            ("older", call(1), NOT_A_MEMBER, "end as Wiped, reject 8 as NotAMember"),
            ("younger", call(u64::MAX), NOT_A_MEMBER, rejects),
            ("in contact with its own member", call(0), NOT_A_MEMBER, rejects),
        ],
    );
}

#[test]
fn a_rollback_makes_the_store_unusable() {
    let mut fixture = Fixture::follower();
    let body = rejection(Refusal::RolledBack, boot(1, 1), Some(boot(1, 2)));
    assert_eq!(fixture.receive(&frame(2, boot(2, 2), body)).0, Ok(Verdict::Consumed));
    fixture.persist();

    let mut identity = StoreIdentity::new(id(1), boot(1, 2), CHECKSUM, None, None);
    let local_record = fixture.local_record.expect("a record was written");
    assert_eq!(identity.restore(local_record), Err(LocalRecordError::RolledBack));
}

/// Without a barrier, the new boot is *unrecorded* until the write ends, and its Raft messages are
/// dropped meanwhile.
#[test]
fn only_the_restart_of_the_leader_makes_a_follower_wait_for_its_disk() {
    for (leader, needs_barrier) in [(2, true), (3, false)] {
        let mut fixture = Fixture::follower();
        fixture.node.leader = Some(id(leader));
        let (verdict, _) = fixture.receive(&greeting(2, 2, 3, answer_after(boot(2, 2))));
        assert_eq!(verdict, Ok(Verdict::Accept { has_restarted: true }));
        assert_eq!(fixture.admission.needs_barrier(), needs_barrier);
        assert_eq!(fixture.admission.is_unrecorded(id(2)), !needs_barrier);

        fixture.persist();
        assert!(fixture.admission.has_pinned(id(2), boot(2, 3)));
        assert!(!fixture.admission.is_unrecorded(id(2)));
    }
}

#[test]
fn an_empty_server_may_join_only_a_cluster_that_has_answered_at_an_address_that_it_dials() {
    // The sender is server 2, whose member id is 102.
    for (dialed, tick, is_response, may_join) in [
        (Some(2), 1, true, true),
        (Some(102), 1, true, true),
        (Some(2), 1, false, false),
        (Some(3), 1, true, false),
        // A server without addresses can only be called, so it trusts any response. It learns that
        // it has none only at its first tick, when the transport reports them.
        (None, 1, true, true),
        (None, 0, true, false),
    ] {
        let mut fixture = Fixture::joiner();
        fixture.node.config.heals = true;
        // The transport names each peer by its server number, which is its id modulo 100.
        fixture.node.config.id_modulus = NonZeroU64::new(100);
        fixture.node.config.addresses_by_number = true;
        fixture.node.tick = tick;
        if let Some(address) = dialed {
            fixture.node.peers.insert(id(address), Peer::new("server:1".to_owned(), true));
        }

        let cx = fixture.node.context();
        let probe = PeerProbe { is_response, ..probe(OWN_LINEAGE) };
        fixture.admission.note_answer_or_call(
            &cx,
            id(102),
            boot(2, 1).store,
            probe,
            &mut Vec::new(),
        );
        let case = (dialed, tick, is_response);
        assert_eq!(fixture.admission.may_join_cluster(&cx, OWN_LINEAGE), may_join, "{case:?}");
        assert!(!fixture.admission.may_join_cluster(&cx, OTHER_LINEAGE), "{case:?}");
    }
}

#[test]
fn a_rejection_and_a_request_are_repeated_in_the_next_tick() {
    let mut fixture = Fixture::follower();
    for _ in 0..2 {
        assert_eq!(describe(&fixture.receive(&plain(5, 5, 1)).1), "reject 5 as Removed");
        assert_eq!(describe(&fixture.receive(&plain(2, 2, 3)).1), "greet 2");
        fixture.tick();
    }
}

/// The learners of a `Member` do not connect to each other, so they may have no pins of each other.
/// A copy of a store could then be the first to call.
#[test]
fn a_later_boot_of_a_recorded_store_must_answer_even_if_it_has_no_pin() {
    check(
        || {
            let mut fixture = Fixture::follower();
            // A `Member` sets this option.
            fixture.node.config.owner_chooses_voters = true;
            fixture
        },
        vec![
            ("a later boot", vec![plain(3, 3, 2)], UNANSWERED, "greet 3"),
            ("its answer", vec![greeting(3, 3, 2, answer_after(boot(3, 1)))], ACCEPTED, ""),
            ("the first boot", vec![plain(3, 3, 1)], ACCEPTED, ""),
            ("a pinned boot", vec![plain(2, 2, 2)], ACCEPTED, ""),
            ("an unrecorded store", vec![plain(4, 4, 2)], ACCEPTED, ""),
            ("another store", vec![plain(3, 9, 2)], WIPED, "reject 3 as Wiped"),
        ],
    );
}

/// A transport that names member ids has no address for a peer right after its start. A greeting
/// would then return on the caller's own connection, which may be that of a copy. `heals` marks a
/// server that replaces a lost store by itself.
#[test]
fn only_a_server_with_data_that_dials_member_ids_waits_to_dial_a_new_boot() {
    let healing = |mut fixture: Fixture| {
        fixture.node.config.heals = true;
        fixture
    };
    let restart =
        || vec![greeting(2, 2, 2, member_hello(1)), greeting(2, 2, 3, answer_after(boot(2, 2)))];
    let undialed = "it has restarted, and this member does not dial it yet";
    check(|| healing(Fixture::follower()), vec![("by id", restart(), undialed, "")]);
    check(|| numbered(Fixture::follower()), vec![("by number", restart(), RESTARTED, "")]);
    check(|| healing(Fixture::joiner()), vec![("without data", restart(), RESTARTED, "")]);
}

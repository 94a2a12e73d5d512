//! The text format of the record in an anchor (docs/design/anchor.md, "The record").
//!
//! Most tests add or change one line of `TEXT` and parse the result. If writing that record gives
//! `TEXT` again, the parser has ignored the line.

use super::*;

/// A record of the cluster `orders` without any optional line. `renewal` and `nonce` are random
/// numbers that writes change. `generations` counts the lineages that share the present tree.
const TEXT: &str = "quorate-anchor 1\ncluster orders\nstate closed\nzxid 7\nwait 30\n\
    renewal 4\nnonce 5\ngenerations 1\nlineages 01010101010101010101010101010101\n\
    applicants 8 9\nmembers 10.0.0.1:7001 [::1]:2";

/// Returns one lineage for each byte, the current cluster first and then its predecessors.
fn lineages(bytes: &[u8]) -> Vec<Lineage> {
    bytes.iter().map(|byte| Lineage::from_bytes([*byte; 16])).collect()
}

#[test]
fn the_format_is_stable_and_leaves_room_for_further_lines() {
    let record = Record {
        wait: Some(Duration::from_secs(30)),
        members: vec!["10.0.0.1:7001".into(), "[::1]:2".into()],
        applicants: vec![8, 9],
        renewal: 4,
        nonce: 5,
        ..Record::new(State::Closed, lineages(&[1]), 7)
    };
    assert_eq!(record.to_text("orders"), TEXT);
    assert_eq!(Record::parse(&format!("{TEXT}\nlater 1\n"), "orders"), Ok(record));
}

/// The line `active` has the wall-clock time, in milliseconds, at which jobs could last run.
#[test]
fn the_time_of_the_last_activity_is_optional() {
    let with = |word| TEXT.replace("nonce 5", &format!("nonce 5\nactive {word}"));
    let record = Record::parse(&with("1500"), "orders").unwrap();
    assert_eq!(record.active_at, Some(Duration::from_millis(1_500)));
    assert_eq!(record.to_text("orders"), with("1500"));
    assert_eq!(Record::parse(&with("soon"), "orders").unwrap().to_text("orders"), TEXT);
}

/// The line `commit` has the term and the index of the latest known commit of the cluster.
#[test]
fn the_last_commit_is_optional() {
    let with = |words| TEXT.replace("nonce 5", &format!("nonce 5\ncommit {words}"));
    let record = Record::parse(&with("3 12"), "orders").unwrap();
    assert_eq!(record.commit, Commit { term: 3, index: 12 });
    assert_eq!(record.to_text("orders"), with("3 12"));
    assert_eq!(Record::parse(&with("3"), "orders").unwrap().to_text("orders"), TEXT);
}

/// The line has the id of an offer for tie-breaks, and then `open` or the boot nonce of the winner.
#[test]
fn an_offer_is_open_or_has_a_winner_and_a_damaged_one_counts_as_deleted() {
    let with = |words| TEXT.replace("nonce 5", &format!("nonce 5\noffer {words}"));
    for (words, winner) in [("3 open", None), ("3 0", Some(0)), ("3 12", Some(12))] {
        let record = Record::parse(&with(words), "orders").unwrap();
        assert_eq!(record.offer, Some(Offer { id: OfferId::new(3).unwrap(), winner }));
        assert_eq!(record.to_text("orders"), with(words));
    }
    // These lack a word, have the invalid id 0, or have a wrong or surplus word.
    for words in ["", "3", "3 ", "0 open", "3 opened", "3 12 open", "x open"] {
        assert_eq!(Record::parse(&with(words), "orders").unwrap().offer, None, "{words:?}");
    }
}

/// The line `voters` has a shorter wait of at least 20 s, and the ids of the voters that may begin
/// a recovery after it. The line `invited` has a pause of the renewals of at most 60 s, and the
/// nonces of the processes that may apply during that pause.
#[test]
fn the_voters_and_the_invitation_are_optional_and_damaged_ones_count_as_missing() {
    let with = |line: &str| TEXT.replace("nonce 5", &format!("nonce 5\n{line}"));
    let text = with("voters 20 1 2\ninvited 60 7");
    let record = Record::parse(&text, "orders").unwrap();
    let ids = [1, 2].map(|id| NodeId::new(id).unwrap()).into();
    assert_eq!(record.listed, Some(ListedVoters { wait: RecoveryWait::MIN, ids }));
    assert_eq!(record.invitation, Some(Invitation { pause: PAUSE_MAX, nonces: vec![7] }));
    assert_eq!(record.to_text("orders"), text);

    let rewritten = |line| Record::parse(&with(line), "orders").unwrap().to_text("orders");
    let longest = format!("invited 0{}", " 7".repeat(MEMBERS_MAX));
    for line in ["invited 0", &longest] {
        assert_eq!(rewritten(line), with(line));
    }
    let too_long = format!("{longest} 7");
    for line in ["voters", "voters 19 1", "voters 20 0", "voters 20 x", "invited 61", &too_long] {
        assert_eq!(rewritten(line), TEXT, "{line}");
    }
}

#[test]
fn foreign_and_damaged_records_are_refused() {
    let one = "01010101010101010101010101010101";
    // Each case replaces `old` with `new` in `TEXT`. 65 applicants are one more than `MEMBERS_MAX`.
    // A zxid may be at most 2^61, a wait must fit into 32 bits, and a lineage of zeros stands for
    // none. An address must be a host and a port in printable ASCII.
    for (old, new, error) in [
        ("anchor 1", "anchor 2", RecordError::Format("quorate-anchor 2".into())),
        ("orders", "bills", RecordError::OtherCluster("bills".into())),
        ("closed", "open", RecordError::Field("state")),
        ("zxid 7", "zxid 9223372036854775807", RecordError::Field("zxid")),
        ("wait 30", "wait 99999999999", RecordError::Field("wait")),
        (one, "", RecordError::Field("lineages")),
        (one, &"0".repeat(32), RecordError::Field("lineages")),
        ("8 9", &"8 ".repeat(65), RecordError::Field("applicants")),
        ("[::1]:2", "nowhere", RecordError::Field("members")),
        ("[::1]:2", "\u{1b}:2", RecordError::Field("members")),
        ("[::1]:2", "\u{e9}:2", RecordError::Field("members")),
        (TEXT, &" ".repeat(BYTES_MAX), RecordError::TooLong(BYTES_MAX)),
    ] {
        assert_eq!(Record::parse(&TEXT.replace(old, new), "orders"), Err(error));
    }
}

#[test]
fn any_record_is_written_so_that_it_can_be_read() {
    // The name tries to add a line of its own. It is too long, and so are all the lists.
    let cluster = "a\nstate closed".repeat(999);
    let mut record = Record::new(State::Running, lineages(&[1; 99]), 7);
    record.applicants = (0..99).collect();
    record.members = vec![format!("{}:1", "a".repeat(250)); 99];
    record.members.insert(0, "a b\n:1".into());
    let parsed = Record::parse(&record.to_text(&cluster), &cluster).unwrap();
    assert_eq!(parsed.state, State::Running);
    // The last 64 applicants remain, and as many of the long addresses as fit into 16 KiB.
    assert_eq!(parsed.applicants, Vec::from_iter(35..99));
    assert!(parsed.members.len() > 40);

    // The last address is lengthened so that the text would end just below, at and just above the
    // limit of its size.
    record.members = parsed.members;
    let room = BYTES_MAX - record.to_text(&cluster).len();
    let last = record.members.pop().unwrap();
    for extra in room - 1..=room + 1 {
        let mut full = record.clone();
        full.members.push(format!("{}{last}", "a".repeat(extra)));
        assert!(Record::parse(&full.to_text(&cluster), &cluster).is_ok(), "{extra}");
    }
}

#[test]
fn a_cluster_is_replaced_only_by_a_record_that_names_it() {
    use RecordRelation::*;
    let rescuing = State::Rescuing { allows_empty: false };
    // The member is in cluster 2, which has succeeded cluster 1. Each case has the lineages in the
    // record, and the expected relation for each of the four `states` below. Cluster 3 succeeds
    // cluster 2 only if the record lists 2 after it. A closed record of cluster 2 counts as its
    // replacement too. A record is `Outdated` if it is blank, or describes a predecessor of the
    // member's cluster.
    for (listed, expected) in [
        (&[2, 1][..], [Current, Current, Rescuing, Replaced]),
        (&[3, 2, 1], [Replaced; 4]),
        (&[1], [Outdated; 4]),
        (&[3, 1], [Unrelated; 4]),
    ] {
        let relation = |state| Record::new(state, lineages(listed), 0).relation(&lineages(&[2, 1]));
        let states = [State::Founding, State::Running, rescuing, State::Closed];
        assert_eq!(states.map(relation), expected, "{listed:?}");
        assert_eq!(relation(State::Blank), Outdated);
    }
}

#[test]
fn the_idle_wait_and_the_positions_are_optional_and_damaged_ones_count_as_missing() {
    // The line `idle` says that the last voter has stopped serving, and has a wait in seconds and
    // that voter's id. A position is the Base64 form of an 8-byte key and its data. `?` marks it as
    // inexact: the schedule may have run further.
    let text =
        TEXT.replace("nonce 5", "nonce 5\nidle 3 7") + "\nschedules AAAAAAAAAAFh ?AAAAAAAAAAJi";
    let record = Record::parse(&text, "orders").unwrap();
    let position =
        |key, is_exact, data: &str| StoredPosition::from_body(key, is_exact, data.as_bytes());
    assert_eq!(record.idle, Some(Duration::from_secs(3)));
    assert_eq!(record.positions, [position(1, true, "a"), position(2, false, "b")]);
    assert_eq!(record.to_text("orders"), text);
    for line in ["idle", "idle endless", "schedules AAAA", "schedules AAAAAAAAAAFh !"] {
        let damaged = Record::parse(&format!("{TEXT}\n{line}"), "orders").unwrap();
        assert_eq!(damaged.to_text("orders"), TEXT, "{line}");
    }
}

/// The record has `PLACES` places for positions. The history here is the longest list of
/// predecessors, and a zxid with many digits.
#[test]
fn all_places_fit_beside_a_long_history_and_longer_positions_are_left_out() {
    let mut record = Record::new(State::Running, lineages(&[1; 99]), u64::MAX >> 4);
    record.members = vec!["100.100.100.100:7001".to_owned(); 30];
    // Each case has the size of a position's data, and the number of positions that fit. 65 bytes
    // are a usual size. 1,000 bytes take 1,346 characters, and nine of those fill the rest of
    // 16 KiB.
    for (bytes, fit) in [(65, StoredPosition::PLACES), (1_000, 9)] {
        let position = StoredPosition::from_body(1, false, &vec![1; bytes]);
        record.positions = vec![position; 200];
        let parsed = Record::parse(&record.to_text("orders"), "orders").unwrap();
        assert_eq!((parsed.positions.len(), parsed.members.len()), (fit, 30));
    }
}

#[test]
fn the_ancestors_of_positions_follow_their_data_unless_that_costs_a_place() {
    let mut record = Record::parse(TEXT, "orders").unwrap();
    let plain = StoredPosition::from_body(1, true, b"a");
    record.positions = vec![StoredPosition { ancestors: vec![2, 3], ..plain.clone() }];
    // These bytes are pinned, because other releases must be able to read them.
    let text = format!("{TEXT}\nschedules AAAAAAAAAAFhAAAAAAAAAAIAAAAAAAAAA4I");
    assert_eq!(record.to_text("orders"), text);
    assert_eq!(Record::parse(&text, "orders").unwrap().positions, record.positions);

    let deep = StoredPosition { ancestors: vec![2; 20], ..plain.clone() };
    record.positions = vec![deep; StoredPosition::PLACES];
    let parsed = Record::parse(&record.to_text("orders"), "orders").unwrap();
    assert_eq!(parsed.positions, vec![plain; StoredPosition::PLACES]);

    // The last byte counts more ancestors than there are.
    let damaged = StoredPosition::from_body(1, true, b"12345678\x82");
    assert_eq!((damaged.data.len(), damaged.ancestors.len()), (9, 0));
}

//! Tests of the dialing policy, against members that behave in a fixed way.
//!
//! A client that has lost its member waits at random for up to 300 ms, so 310 ms is the bound for
//! an undisturbed move: it adds two of the test's steps of 5 ms.
//!
//! The first argument of `Scene::new` and `Scene::connected` is the random seed.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use bytes::BytesMut;

use super::{CandidateAddresses, DialAction, Dialer, HANDSHAKE_TIMEOUT, Socket, SocketId};
use crate::{
    base::{id::Lineage, invariant::assert_detected},
    core::{
        remote::{
            Link, LinkEvent, LinkOptions, MemberState, PROTOCOL_VERSION, ServerMessage,
            ServerPayload, link::ReportedAddresses,
        },
        request::{AdminRequest, SubmitError},
    },
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Behavior {
    /// Completes the handshake after this many milliseconds, and has a leader.
    Serves(u64),
    /// The same, without a leader.
    Leaderless(u64),
    /// Completes the handshake at once, and reports a version that is too old, and the voter `b`.
    TooOld,
    /// Completes the handshake, and then says nothing.
    Hangs,
    /// Refuses the connection at once.
    Refuses,
    /// Accepts the connection, and never completes the handshake.
    Silent,
}

/// A dialer, its link and the members, in virtual time with steps of 5 ms.
struct Scene {
    now: Duration,
    link: Link,
    dialer: Dialer,
    /// An address that is not listed is silent.
    members: BTreeMap<String, Behavior>,
    /// The address of each dial in progress, and the time at which it ends.
    dials: BTreeMap<SocketId, (String, Duration)>,
    established: BTreeMap<SocketId, String>,
    /// The socket that the link uses.
    current: Option<SocketId>,
    /// The addresses that were dialed since the start, or since `stop_member`.
    dialed: Vec<String>,
}

impl Scene {
    fn new(seed: u64, given: &[&str]) -> Self {
        let options = LinkOptions { max_drift_ppm: 0, request_timeout: Duration::from_secs(10) };
        // The multiplication spreads small seeds, and the generator's state must not be 0.
        let mut random = testkit::random::XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let given = given.iter().map(ToString::to_string).collect();
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Self {
            now: Duration::ZERO,
            // The link needs random bytes only for sessions, which these tests do not open.
            link: Link::new(options, Duration::ZERO, || None),
            dialer: Dialer::new(given, logger, move || random.index(1_000) as f64 / 1_000.0),
            members: BTreeMap::new(),
            dials: BTreeMap::new(),
            established: BTreeMap::new(),
            current: None,
            dialed: Vec::new(),
        }
    }

    /// Starts with a client of member `a`, which reports these other members. The first `voters` of
    /// them vote.
    fn connected(seed: u64, others: Vec<String>, voters: usize) -> Self {
        let mut scene = Self::new(seed, &["a"]);
        scene.set("a", Behavior::Serves(1));
        scene.time_to_connect();
        scene.report(true, others, voters);
        scene.run(Duration::from_secs(1));
        scene
    }

    fn set(&mut self, address: &str, behavior: Behavior) {
        self.members.insert(address.to_owned(), behavior);
    }

    /// Lets the connected member report its state, with the addresses of the other members. The
    /// first `voters` of those are voters.
    fn report(&mut self, has_leader: bool, addresses: Vec<String>, voters: usize) {
        let state = MemberState {
            lineage: Lineage::from_bytes([1; 16]),
            has_leader,
            version: PROTOCOL_VERSION,
            addresses,
            voters,
            ..MemberState::default()
        };
        self.tell(state);
    }

    fn tell(&mut self, state: MemberState) {
        let mut frame = BytesMut::new();
        // The number 0 marks a message that answers no request.
        ServerMessage { number: 0, what: ServerPayload::State(state) }.put(&mut frame);
        self.link.receive(frame.freeze()).expect("valid");
    }

    /// Stops the connected member, which must be `a`.
    fn stop_member(&mut self) {
        self.set("a", Behavior::Refuses);
        self.dialed.clear();
        let socket = self.current.take().expect("it is connected");
        self.established.remove(&socket);
        self.dialer.failed(socket, &"closed", &mut self.link, self.now);
    }

    fn behavior(&self, address: &str) -> Behavior {
        self.members.get(address).copied().unwrap_or(Behavior::Silent)
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(5);
        self.link.begin_turn(self.now);
        self.link.tick();
        for (socket, (address, ends_at)) in self.dials.clone() {
            if ends_at > self.now {
                continue;
            }
            self.dials.remove(&socket);
            if matches!(self.behavior(&address), Behavior::Refuses | Behavior::Silent) {
                self.dialer.failed(socket, &"failed", &mut self.link, self.now);
            } else {
                self.established.insert(socket, address);
                self.dialer.established(socket, self.now);
            }
        }
        while let Some(action) = self.dialer.poll(&mut self.link, self.now) {
            self.act(action);
        }
        assert_eq!(self.dialer.check_invariants(&self.link), Ok(()));
        assert!(self.dialer.next_at(&self.link) > self.now, "the owner would spin");
    }

    fn act(&mut self, action: DialAction) {
        match action {
            DialAction::Open { socket, address, .. } => {
                let time = match self.behavior(&address) {
                    Behavior::Serves(millis) | Behavior::Leaderless(millis) => {
                        Duration::from_millis(millis)
                    }
                    Behavior::Silent => HANDSHAKE_TIMEOUT,
                    Behavior::Hangs | Behavior::Refuses | Behavior::TooOld => Duration::ZERO,
                };
                self.dialed.push(address.clone());
                self.dials.insert(socket, (address, self.now + time));
            }
            DialAction::Use(socket) => {
                assert_eq!(self.current.replace(socket), None);
                match self.behavior(&self.established[&socket]) {
                    Behavior::Hangs => {}
                    Behavior::TooOld => self.tell(MemberState {
                        lineage: Lineage::from_bytes([1; 16]),
                        has_leader: true,
                        version: 5,
                        addresses: vec!["b".to_owned()],
                        voters: 1,
                        ..MemberState::default()
                    }),
                    behavior => self.report(matches!(behavior, Behavior::Serves(_)), Vec::new(), 0),
                }
            }
            DialAction::Close(socket) => {
                self.dials.remove(&socket);
                self.established.remove(&socket);
                self.current.take_if(|current| *current == socket);
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step();
        }
    }

    /// Runs until a member serves the link, and returns the milliseconds that this took.
    fn time_to_connect(&mut self) -> u128 {
        let began = self.now;
        while !self.link.is_up() {
            assert!(self.now < began + Duration::from_secs(30), "dialed {:?}", self.dialed);
            self.step();
        }
        assert!(self.dials.is_empty() && self.established.len() == 1, "the others are closed");
        (self.now - began).as_millis()
    }
}

/// The seeds for the random order and delays of the dials.
const SEEDS: Range<u64> = 0..20;

/// Returns the addresses of the voters `b` and `c`, followed by those of learners.
fn voters_and_learners(learners: usize) -> Vec<String> {
    let learners = (0..learners).map(|number| format!("learner-{number}"));
    ["b".to_owned(), "c".to_owned()].into_iter().chain(learners).collect()
}

#[test]
fn clients_spread_over_the_voters_and_dial_no_learner() {
    let mut chosen = BTreeMap::<String, u32>::new();
    for seed in 0..200 {
        let mut scene = Scene::connected(seed, voters_and_learners(50), 2);
        scene.set("b", Behavior::Serves(1));
        scene.set("c", Behavior::Serves(1));
        scene.stop_member();
        assert!(scene.time_to_connect() <= 310);
        assert_eq!(scene.dialed.len(), 1, "{:?}", scene.dialed);
        *chosen.entry(scene.dialed.remove(0)).or_default() += 1;
    }
    assert_eq!(Vec::from_iter(chosen.keys()), ["b", "c"]);
    // An even spread would give each voter 100 clients.
    assert!(chosen.values().all(|clients| *clients > 70), "{chosen:?}");
}

#[test]
fn a_silent_voter_costs_one_stagger() {
    for seed in SEEDS {
        let mut scene = Scene::connected(seed, voters_and_learners(50), 2);
        scene.set("c", Behavior::Serves(1));
        scene.stop_member();
        assert!(scene.time_to_connect() <= 310 + 250);
    }
}

#[test]
fn a_member_is_found_among_many_silent_addresses() {
    for seed in SEEDS {
        let mut scene = Scene::connected(seed, voters_and_learners(30), 0);
        scene.set("c", Behavior::Serves(1));
        scene.stop_member();
        let time = scene.time_to_connect();
        // The stagger shrinks to 25 ms once no dial has succeeded for 750 ms, so 32 addresses do
        // not take 32 full staggers.
        assert!(time <= 2_500, "{time} ms");
    }
}

#[test]
#[ignore = "slow"]
fn silent_learners_do_not_delay_the_return_to_a_restarted_voter() {
    for seed in SEEDS {
        let mut scene = Scene::connected(seed, voters_and_learners(200), 2);
        scene.set("b", Behavior::Refuses);
        scene.set("c", Behavior::Refuses);
        scene.stop_member();
        scene.run(Duration::from_secs(5));
        // At most 32 learners are dialed at a time, and a voter's backoff is at most 1 s.
        assert!(scene.dials.len() <= 33, "{} sockets", scene.dials.len());
        scene.set("b", Behavior::Serves(1));
        let time = scene.time_to_connect();
        assert!(time <= 1_100, "{time} ms");
    }
}

#[test]
fn a_newer_list_replaces_the_earlier_one_unless_its_member_has_no_leader() {
    let mut scene = Scene::connected(1, voters_and_learners(5), 2);
    scene.report(true, vec!["d".to_owned()], 1);
    scene.run(Duration::from_secs(1));
    scene.stop_member();
    // `a` comes back without a leader. Its empty list of addresses must not replace the one with
    // `d`.
    scene.set("a", Behavior::Leaderless(0));
    scene.run(Duration::from_secs(10));
    assert!(scene.dialed.iter().all(|address| address == "a" || address == "d"));
    scene.set("d", Behavior::Serves(1));
    // A silent dial of `d` may take its 2 s, and the backoff after it 1 s.
    assert!(scene.time_to_connect() <= 3_100);
}

#[test]
fn a_near_member_that_cannot_serve_does_not_keep_the_client_from_a_distant_one() {
    for near in [Behavior::Leaderless(0), Behavior::Hangs] {
        for seed in SEEDS {
            let mut scene = Scene::new(seed, &["near", "distant"]);
            scene.set("near", near);
            scene.set("distant", Behavior::Serves(1_200));
            let time = scene.time_to_connect();
            // This is the distant handshake of 1,200 ms, one stagger, and a margin.
            assert!(time <= 1_600, "{near:?}: {time} ms");
        }
    }
}

#[test]
fn a_learner_serves_if_no_voter_does() {
    for seed in SEEDS {
        let mut scene = Scene::connected(seed, voters_and_learners(1), 2);
        scene.set("b", Behavior::Leaderless(0));
        scene.set("c", Behavior::Leaderless(0));
        scene.set("learner-0", Behavior::Serves(1));
        scene.stop_member();
        let time = scene.time_to_connect();
        assert!(time <= 5_000, "{time} ms");
    }
}

#[test]
fn a_large_cluster_without_a_leader_is_dialed_at_a_low_rate() {
    let mut scene = Scene::connected(1, voters_and_learners(50), 2);
    for address in voters_and_learners(50) {
        scene.set(&address, Behavior::Leaderless(0));
    }
    scene.stop_member();
    scene.run(Duration::from_secs(10));
    assert!(scene.dialed.len() <= 100, "{} dials", scene.dialed.len());
}

#[test]
fn overloaded_members_without_a_leader_are_dialed_one_at_a_time() {
    let mut scene = Scene::new(1, &["a", "b", "c"]);
    for address in ["a", "b", "c"] {
        scene.set(address, Behavior::Leaderless(900));
    }
    scene.run(Duration::from_secs(3));
    for _ in 0..2_000 {
        scene.step();
        assert!(scene.dials.len() <= 1);
    }
}

#[test]
fn broken_invariants_are_detected() {
    // Each pair has a part of the expected message, and a corruption of the connected scene.
    assert_detected::<Scene>(
        || Scene::connected(1, Vec::new(), 0),
        |scene| scene.dialer.check_invariants(&scene.link),
        &[
            ("connected without a socket", |scene| scene.dialer.current = None),
            ("is disconnected", |scene| scene.link.disconnected()),
            ("not established", |scene| scene.dialer.sockets.clear()),
            ("before the member has responded", |scene| scene.link.connected()),
            ("2 sockets are open", |scene| {
                let socket = Socket { address: "b".into(), opened_at: scene.now, dial_time: None };
                scene.dialer.sockets.insert(SocketId(9), socket);
            }),
        ],
    );
}

#[test]
fn the_member_in_use_stays_known_although_it_does_not_list_itself() {
    let mut scene = Scene::connected(0, vec!["b".to_owned()], 1);
    scene.set("b", Behavior::Serves(1));
    scene.stop_member();
    scene.time_to_connect();
    // The connection to `b` closes too. `b` has reported no addresses, and `a` still refuses.
    let socket = scene.current.take().unwrap();
    scene.established.remove(&socket);
    scene.dialer.failed(socket, &"closed", &mut scene.link, scene.now);
    assert!(scene.time_to_connect() < 1_000);
}

#[test]
fn no_more_addresses_are_learned_beyond_a_limit_but_the_known_ones_are_updated() {
    let mut candidates = CandidateAddresses::new(Vec::new());
    let addresses = Vec::from_iter((0..1_100).map(|number| format!("member-{number}")));
    candidates.learn(ReportedAddresses { addresses, voters: 0, is_complete: false });
    assert_eq!(candidates.len(), 1_024);
    let addresses = vec!["member-500".to_owned()];
    candidates.learn(ReportedAddresses { addresses, voters: 1, is_complete: false });
    // That address is now known as a voter's, so it is dialed first. It has had 0 failures. The
    // argument 0.0 is the random number that chooses among equally good addresses.
    assert_eq!(candidates.dial(Duration::ZERO, 0.0), Some(("member-500".to_owned(), 0)));
}

#[test]
fn a_member_that_is_too_old_leads_the_client_to_an_upgraded_one() {
    for seed in SEEDS {
        let mut scene = Scene::new(seed, &["a"]);
        scene.set("a", Behavior::TooOld);
        scene.link.admin_request(AdminRequest::Status);
        // The other member is restarting, so the request must wait for it.
        scene.set("b", Behavior::Refuses);
        scene.run(Duration::from_secs(3));
        assert!(!scene.link.is_up());
        scene.set("b", Behavior::Serves(100));
        assert!(scene.time_to_connect() <= 1_500);
        assert_eq!(scene.link.next_event(), None);
    }
}

#[test]
fn calls_fail_promptly_while_all_members_are_too_old_and_work_after_an_upgrade() {
    for seed in SEEDS {
        let mut scene = Scene::new(seed, &["a"]);
        let log = testkit::log::LogCapture::default();
        scene.dialer.set_logger(log.logger());
        scene.set("a", Behavior::TooOld);
        scene.set("b", Behavior::TooOld);
        // A later call waits for the backoff of the next dial.
        for _ in 0..10 {
            let ticket = scene.link.admin_request(AdminRequest::Status);
            scene.run(Duration::from_millis(1_500));
            let error = SubmitError::MemberTooOld { version: 5 };
            assert_eq!(scene.link.next_event(), Some(LinkEvent::Refused(ticket, error)));
        }
        assert!(scene.dialed.len() < 60, "{} dials in 15 s", scene.dialed.len());
        assert_eq!(log.take_warnings().len(), 2, "one for each address");

        scene.set("b", Behavior::Serves(1));
        assert!(scene.time_to_connect() <= 3_000);
    }
}

#[test]
fn the_failures_of_an_outage_are_forgotten_once_a_member_serves() {
    let mut scene = Scene::new(0, &["a"]);
    scene.set("a", Behavior::Refuses);
    let ticket = scene.link.admin_request(AdminRequest::Status);
    scene.run(Duration::from_secs(10));
    let unreachable = SubmitError::Unreachable { tried: "a: failed".to_owned() };
    assert_eq!(scene.link.next_event(), Some(LinkEvent::Refused(ticket, unreachable)));

    scene.set("a", Behavior::Serves(1));
    scene.time_to_connect();
    scene.step();
    assert_eq!(scene.dialer.candidates.describe_failures(), "");
    scene.stop_member();
    scene.set("a", Behavior::Serves(1));
    assert!(scene.time_to_connect() <= 310, "the backoff starts over");
}

#[test]
fn the_link_gives_a_distant_member_and_the_only_member_more_time() {
    // Returns the time for which the link waits for the state of a member that hangs.
    let patience = |given: &[&str], dial_millis| {
        let mut scene = Scene::new(0, given);
        let Some(DialAction::Open { socket, .. }) = scene.dialer.poll(&mut scene.link, scene.now)
        else {
            panic!("no dial has started")
        };
        let began = Duration::from_millis(dial_millis);
        scene.link.begin_turn(began);
        scene.dialer.established(socket, began);
        assert_eq!(scene.dialer.poll(&mut scene.link, began), Some(DialAction::Use(socket)));
        (0..5_000).step_by(100).find(|&millis| {
            scene.link.begin_turn(began + Duration::from_millis(millis));
            scene.link.tick();
            scene.link.reason_to_leave().is_some()
        })
    };
    // The link waits for twice the timeout of a ping, and that timeout is 500 ms plus the dial
    // time. If it knows only one member, it waits for 3 s.
    assert_eq!(patience(&["a", "b"], 0), Some(1_000));
    assert_eq!(patience(&["a", "b"], 400), Some(1_800));
    assert_eq!(patience(&["a"], 0), Some(3_000));
}

#[test]
fn a_dial_that_fails_does_not_hold_back_the_next() {
    let mut scene = Scene::new(0, &["a", "b", "c"]);
    for address in ["a", "b", "c"] {
        scene.set(address, Behavior::Refuses);
    }
    scene.run(Duration::from_millis(100));
    assert!(scene.dialed.len() >= 3, "{:?}", scene.dialed);
}

#[test]
fn an_abandoned_member_is_dialed_again_soon_if_there_is_no_other() {
    let mut scene = Scene::new(0, &["a"]);
    scene.set("a", Behavior::Hangs);
    scene.run(Duration::from_secs(3));
    scene.set("a", Behavior::Serves(1));
    assert!(scene.time_to_connect() < 500);
}

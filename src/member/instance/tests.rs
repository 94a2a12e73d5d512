//! The files of an instance, across crashes. The tests run each turn of the instance and its node.
//!
//! A `Process` runs a real `Instance` and its node on a disk in memory, in virtual time, and plays
//! the peers and the anchor. Tests stage a crash by creating the next process on the same disk, and
//! by putting files there that the crash would have left.
//!
//! A store exists if its file `MANIFEST` does. `data_dir.rs` describes the other files.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use super::*;
use crate::member::anchor::Patience;
use crate::{
    base::{
        id::{Boot, ClusterId, Lineage, NodeId, StoreId},
        op::CreateMode,
        time::Now,
    },
    driver::{HostContext, Inbox, MemoryNetwork, probes::stopping::Remainder},
    member::{
        anchor::{AnchorReply, AnchorRequest, Record, State},
        data_dir::{ANCHORED, FOUNDING, REPAIRS, RESCUED},
        introduction::{InstanceStage, Introduction},
        settings::{AnchorSettings, Settings},
        succession::RescuedState,
    },
    storage::wal::{Fault, MANIFEST, MemoryFs},
    transport::tcp::{Answer, ProbeOutcome},
};

/// The lineage of a cluster that the instance has not founded.
const OTHER: Lineage = Lineage::from_bytes([9; 16]);
const OWN_ADDRESS: &str = "10.0.0.1:1";

/// One run of an instance.
struct Process {
    instance: Instance,
    fs: MemoryFs,
    host: Option<Host>,
    /// The reason why the node has ended, which the next turn passes to the instance.
    ended: Option<Ended>,
    /// The text in the anchor.
    record: Option<String>,
    /// The number of reads of the anchor.
    reads: usize,
    /// The response at `OWN_ADDRESS`, at first that of this process itself. An empty instance
    /// responds at any other address.
    responder: Introduction,
    now: Duration,
}

impl Process {
    /// Creates a process that has not read its directory yet. Without an anchor, it is the only
    /// founder.
    fn new(fs: &MemoryFs, has_anchor: bool) -> Self {
        let founders: &[&str] = if has_anchor { &[] } else { &[OWN_ADDRESS] };
        Self::with_founders(fs, founders, MemoryNetwork::new())
    }

    /// Like [`new`](Self::new), with these founders, or with an anchor if there are none.
    fn with_founders(fs: &MemoryFs, founders: &[&str], network: MemoryNetwork) -> Self {
        let has_anchor = founders.is_empty();
        // The number of operations on the disk so far differs at each start, and so gives each
        // process its own nonce and random bytes.
        let mut random = u128::from(fs.operations()) << 32;
        let nonce = fs.operations() + 1;
        let ip = IpAddr::from([10, 0, 0, 1]);
        let settings = Settings {
            cluster: "a".to_owned(),
            founders: founders.iter().map(|address| (*address).to_owned()).collect(),
            seeds: BTreeSet::new(),
            found_at_once: true,
            never_found: false,
            is_in_process: false,
            are_founders_temporary: false,
            advertise: None,
            listen: (ip, 1).into(),
            session_ttl: Duration::from_secs(10),
            nonce,
            anchor: has_anchor.then_some(AnchorSettings {
                waits_for_successor: true,
                ip,
                machine: None,
                recover_after: None,
                outage: None,
            }),
        };
        let dir = DataDir {
            fs: Arc::new(fs.clone()),
            path: "/data".into(),
            cluster: ClusterId::named("a"),
            random: Box::new(move || {
                // Each call returns other bytes, so ids and lineages differ.
                random += 1 << 8;
                Ok(random.to_le_bytes())
            }),
        };
        let context = HostContext::new(Inbox::new());
        let client = context.client();
        let make_host: MakeHost = Box::new(move |config, log, restored| {
            let transport = network.connect(config.id(), context.inbox.clone());
            Host::with_context(config, log, restored, transport, &context)
        });
        let controller = Controller::new(settings);
        let logger = Logger::root(slog::Discard, slog::o!());
        Self {
            instance: Instance::new(
                controller,
                client,
                dir,
                Box::new(|config| config),
                make_host,
                logger,
            ),
            fs: fs.clone(),
            host: None,
            ended: None,
            record: None,
            reads: 0,
            responder: Introduction { nonce, ..Introduction::default() },
            now: Duration::ZERO,
        }
    }

    /// Lets the instance read its directory, which may start a node.
    fn started(mut self) -> Self {
        self.host = self.instance.start(self.now).unwrap();
        self
    }

    /// Returns the only member of a new cluster.
    fn founder(has_anchor: bool) -> Self {
        let mut process = Self::new(&MemoryFs::new(), has_anchor).started();
        process.run_until(Self::serves);
        process
    }

    /// Ends this process, and creates another with the same directory and anchor.
    fn successor(self) -> Self {
        Self { record: self.record, ..Self::new(&self.fs, self.instance.has_anchor) }
    }

    /// Takes a turn of the instance after 100 ms, answers its calls, and then runs the node.
    fn turn(&mut self) {
        self.now += Duration::from_millis(100);
        let output = self.instance.turn(self.ended.take(), Links::default(), self.now).unwrap();
        for action in output.transport {
            self.answer(action);
        }
        self.host = output.host.or(self.host.take());
        let Some(host) = &mut self.host else { return };
        let turn = host.turn(Now { mono: self.now, wall_ms: 0 });
        if turn.ended.is_some() {
            self.ended = turn.ended;
            self.host = None;
        }
    }

    fn answer(&mut self, action: TransportAction) {
        let mut controller = self.instance.controller.lock();
        match action {
            TransportAction::Probe(address, _) => {
                let empty = Introduction::default();
                let response = if address == OWN_ADDRESS { &self.responder } else { &empty };
                let result = Ok(Answer { bytes: response.encode(), local_ip: None });
                let outcome = ProbeOutcome { sockets: Vec::new(), socket: None, result };
                controller.probe_finished(&address, outcome, self.now);
            }
            TransportAction::CallAnchor(call) => {
                let reply = match call.request {
                    AnchorRequest::Read => {
                        self.reads += 1;
                        AnchorReply::Read(self.record.clone())
                    }
                    AnchorRequest::Replace { new, .. } => {
                        self.record = Some(new);
                        AnchorReply::Replaced(true)
                    }
                };
                controller.anchor_replied(call.number, reply, self.now);
            }
            _ => {}
        }
    }

    #[track_caller]
    fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = self.now + Duration::from_secs(60);
        while !condition(self) {
            assert!(self.now < deadline, "it waits: {}", self.instance.waiting.lock());
            self.turn();
        }
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        self.run_until(|process| process.now >= end);
    }

    /// Returns whether the instance is a member with a leader.
    fn serves(&self) -> bool {
        let controller = self.instance.controller.lock();
        controller.member_status().is_some_and(|status| status.leader.is_some())
    }

    fn status(&self) -> Status {
        self.host.as_ref().expect("a node runs").node().status()
    }

    fn record(&self) -> Record {
        Record::parse(self.record.as_ref().expect("it has been written"), "a").unwrap()
    }

    fn file(&self, name: &str) -> Option<Vec<u8>> {
        self.fs.contents(&path(name))
    }

    fn has(&self, name: &str) -> bool {
        self.file(name).is_some()
    }

    /// Lets the anchor name a successor of the cluster, in this `state`.
    fn supersede(&mut self, state: State) {
        let old = self.record();
        let lineages = vec![OTHER, old.lineages[0]];
        let wait = Some(Duration::ZERO);
        self.record = Some(Record { state, lineages, generations: 2, wait, ..old }.to_text("a"));
    }
}

fn path(name: &str) -> PathBuf {
    PathBuf::from("/data").join(name)
}

/// Returns a process that has retired from a replaced cluster, and its disk from before.
fn retired() -> (Process, MemoryFs) {
    let mut process = Process::founder(true);
    let before = process.fs.fork();
    process.supersede(State::Running);
    process.run_until(|process| process.has(SURVIVOR));
    (process, before)
}

#[test]
fn a_founder_keeps_its_intent_on_disk_until_its_cluster_has_a_leader() {
    let mut process = Process::new(&MemoryFs::new(), true).started();
    assert!(process.has(ANCHORED));
    process.run_until(|process| process.has(FOUNDING));
    let lineage = process.record().lineages[0];

    // The crash has come before the first node could write anything to its new store.
    let mut process = process.successor();
    drop(process.instance.dir.create_store(NodeId::new(7).unwrap()).unwrap());
    let mut process = process.started();
    // The intent must still be there when the cluster gets its leader. The next turn deletes it.
    process.run_until(|process| process.serves() || !process.has(FOUNDING));
    assert!(process.has(FOUNDING));
    process.turn();
    assert_eq!(process.status().lineage, lineage);
    assert!(!process.has(FOUNDING));

    // This intent names another cluster. The instance's write of that founding to the anchor may
    // still take effect, and it then needs the intent to recognize the record as its own.
    process.fs.put(&path(FOUNDING), OTHER.to_string().as_bytes());
    let mut process = process.successor().started();
    // The intent therefore stays, but must not make the member read its anchor more often than
    // every 5 s.
    process.run_until(Process::serves);
    process.run_for(1);
    process.reads = 0;
    process.run_for(5);
    assert!(process.has(FOUNDING));
    assert_eq!(process.reads, 1, "it is at rest regardless");
}

#[test]
fn a_founder_at_rest_has_no_intent_and_reads_its_anchor_once_in_five_seconds() {
    let mut process = Process::founder(true);
    process.run_for(1);
    assert!(!process.has(FOUNDING));
    process.reads = 0;
    process.run_for(5);
    assert_eq!(process.reads, 1);
}

#[test]
fn the_last_instance_closes_with_a_wait_only_if_a_session_remains() {
    // The wait is the session's TTL in seconds.
    for (has_session, wait) in [(false, 0), (true, 30)] {
        let mut process = Process::founder(true);
        let _session =
            has_session.then(|| process.instance.client.open_session(Duration::from_secs(30)));
        process
            .instance
            .controller
            .lock()
            .leave_within(Patience::exactly(Duration::from_secs(2)), process.now);
        process.run_until(|process| process.instance.controller.lock().has_left().is_some());
        assert_eq!(process.record().state, State::Closed);
        assert_eq!(process.record().wait, Some(Duration::from_secs(wait)));
        assert!(!process.has(SURVIVOR) && !process.has(MANIFEST));
        assert!(process.has("set-aside-1/REMOVED"), "the next closing replaces this store");
    }
}

#[test]
fn recoveries_and_closings_keep_one_old_store_each() {
    let mut process = Process::founder(true);
    let rescuing = State::Rescuing { allows_empty: false };
    for state in [rescuing, State::Closed, rescuing, State::Closed] {
        process.run_for(2);
        process.supersede(state);
        process.run_until(|process| !process.has(MANIFEST));
        assert_eq!(process.has(SURVIVOR), state == rescuing, "no cluster continues a closed one");
        process.run_until(Process::serves);
    }
    // Four stores were set aside, and only the latest of each kind is left. The last two have
    // reused the numbers of those that they replaced.
    let stores = [1, 2, 3].map(|number| process.has(&format!("set-aside-{number}/MANIFEST")));
    assert_eq!(stores, [true, true, false]);
}

#[test]
fn a_closing_on_a_full_disk_deletes_the_store() {
    let mut process = Process::founder(true);
    process.run_for(1);
    process.fs.set_capacity(0);
    process
        .instance
        .controller
        .lock()
        .leave_within(Patience::exactly(Duration::from_secs(2)), process.now);
    process.run_until(|process| process.instance.controller.lock().has_left().is_some());
    assert_eq!(process.record().state, State::Closed);
    assert!(process.instance.dir.open_store().unwrap().is_none());
}

#[test]
fn the_least_space_with_which_an_instance_founds_is_enough_for_a_session() {
    let mut process = Process::new(&MemoryFs::new(), true).started();
    // The capacity starts below `NEW_STORE_BYTES`, and grows by 128 KiB until the instance founds.
    // The odd 64 KiB are for the small files that outlast a store.
    let mut capacity = (3 << 20) + (1 << 16);
    while !process.serves() {
        capacity += 1 << 17;
        process.fs.set_capacity(capacity);
        process.run_for(3);
    }
    let mut session = process.instance.client.open_session(Duration::from_secs(5));
    process.run_for(2);
    assert!(matches!(session.try_take(), Some(Ok(_))) && !process.status().disk.is_full);

    // The store of that cluster must not take the space of the next one.
    process.supersede(State::Closed);
    process.run_until(|process| !process.serves());
    process.run_until(Process::serves);
}

#[test]
fn a_second_rescue_continues_from_the_kept_data_which_is_then_deleted() {
    let mut process = Process::founder(true);
    let kept = Path::new("/kept").unwrap();
    let _write = process.instance.client.create(&kept, "", CreateMode::Persistent);
    process.run_for(1);
    process.supersede(State::Running);
    process.run_until(|process| process.has(SURVIVOR));
    // The store of a replaced cluster is set aside, but not as that of a member that has left.
    assert!(process.has("set-aside-1/MANIFEST") && !process.has("set-aside-1/REMOVED"));
    let survivor = process.file(SURVIVOR).unwrap();

    let mut process = process.successor().started();
    // The successor has died too, and an operator marks its record.
    let state = State::Rescuing { allows_empty: false };
    process.record = Some(Record { state, ..process.record() }.to_text("a"));
    process.run_until(Process::serves);
    let mut read = process.instance.client.exists(&kept, Consistency::Linearizable);
    process.run_for(1);
    assert!(matches!(read.try_take(), Some(Ok(Some(_)))));
    assert!(!process.has(SURVIVOR));

    // A crash has come between the deletion of the intent and that of the data.
    process.fs.put(&path(SURVIVOR), &survivor);
    process.successor().started().run_until(|process| !process.has(SURVIVOR));
}

#[test]
fn a_restarted_member_of_a_replaced_cluster_keeps_its_data_without_starting_a_node() {
    let mut process = Process::founder(true);
    process.supersede(State::Running);
    let mut process = process.successor().started();
    process.run_until(|process| process.host.is_some() || process.has(SURVIVOR));
    assert!(process.host.is_none());
}

#[test]
fn a_store_is_set_aside_at_the_start_only_if_the_kept_data_was_taken_from_it() {
    let (process, before) = retired();
    let survivor = process.file(SURVIVOR).unwrap();
    let mut damaged = survivor.clone();
    damaged[10] ^= 1;
    for (bytes, is_set_aside) in [(&survivor, true), (&damaged, false)] {
        // The crash has come after the write of the kept data, and before the store was set aside.
        let fs = before.fork();
        fs.put(&path(SURVIVOR), bytes);
        assert_eq!(Process::new(&fs, true).started().has(MANIFEST), !is_set_aside);
    }

    // A store under another id stands for one with which the instance has joined the next cluster.
    // The kept data was not taken from that store, so the store must stay.
    let mut process = process.successor();
    drop(process.instance.dir.create_store(NodeId::new(7).unwrap()).unwrap());
    assert!(process.started().has(MANIFEST));
}

/// Leaves the file of a rescue that was interrupted, and returns the next process.
fn interrupt_rescue(process: Process) -> Process {
    let mut next = process.successor();
    let store = next.instance.dir.open_store().unwrap().unwrap();
    let config = next.instance.config_for(&store).build().unwrap();
    let (state, ..) = RescuedState::extract(config, store).unwrap();
    state.save(&next.instance.dir).unwrap();
    next
}

#[test]
fn each_rescue_adds_to_the_record_of_the_replaced_clusters() {
    let mut process = Process::founder(false);
    let mut replaced = BTreeSet::new();
    for _ in 0..2 {
        replaced.insert(process.status().lineage);
        process = interrupt_rescue(process).started();
        process.run_until(|process| !process.has(RESCUED));
        assert_eq!(process.instance.succession.lineages(), replaced);
    }

    // An instance with an anchor must refuse the interrupted rescue of a cluster without one.
    let fs = interrupt_rescue(process).fs;
    let refusal = Process::new(&fs, true).instance.start(Duration::ZERO).unwrap_err();
    assert!(matches!(refusal, MemberError::OtherKindOfCluster { has_anchor: false, .. }));
}

#[test]
fn a_blank_store_is_used_to_join_and_replaced_if_the_peers_know_another() {
    let id = NodeId::new(7).unwrap();
    let store = |byte| StoreId::from_bytes([byte; 16]);
    // A node ends with this if its peers know another store for its id. A *blank* store has an id,
    // but no data.
    let wiped = Ended::Wiped { id, known: store(1), own: store(2) };
    let mut process = Process::new(&MemoryFs::new(), false);
    drop(process.instance.dir.create_store(id).unwrap());
    let mut process = process.started();
    assert!(process.host.is_none());
    process.responder = Introduction {
        stage: InstanceStage::Member,
        lineage: Some(OTHER),
        ..Introduction::default()
    };
    process.run_until(|process| process.host.is_some());
    assert_eq!(process.status().id, id);

    process.host = None;
    process.ended = Some(wiped.clone());
    process.run_until(|process| process.host.is_some());
    assert_ne!(process.status().id, id);

    // A store with data may hold writes that exist nowhere else.
    let mut process = Process::founder(false).successor().started();
    process.host = None;
    assert!(process.instance.turn(Some(wiped), Links::default(), process.now).is_err());
    assert!(process.has(MANIFEST));
}

#[test]
fn an_instance_whose_cluster_was_rescued_sets_its_store_aside_and_never_bootstraps() {
    let mut process = Process::founder(false);
    process.host = None;
    // A node ends with this once another survivor has rescued its cluster.
    process.ended = Some(Ended::Succeeded);
    process.run_for(1);
    assert!(process.has("set-aside-1/MANIFEST"));

    let mut process = process.successor().started();
    process.run_for(1);
    assert!(process.host.is_none());
    assert!(process.instance.waiting.lock().contains("an existing cluster"));
}

#[test]
fn each_replacement_of_a_damaged_store_is_noted() {
    let mut process = Process::founder(true);
    for count in 1..=2 {
        // Zeros are no valid manifest.
        process.fs.put(&path(MANIFEST), &[0; 200]);
        process = process.successor().started();
        let repairs = String::from_utf8(process.file(REPAIRS).unwrap()).unwrap();
        assert_eq!(repairs.lines().count(), count);
    }
}

#[test]
fn a_warning_of_the_controller_appears_in_the_status_of_the_node() {
    let mut process = Process::founder(true);
    // The record names another cluster, and does not list this one as its predecessor.
    process.record = Some(Record { lineages: vec![OTHER], ..process.record() }.to_text("a"));
    process.run_until(|process| !process.status().warnings.is_empty());
    assert!(process.status().warnings[0].contains("split brain"));
}

/// The objection here is a caller that wants to join an existing cluster.
#[test]
fn an_objection_keeps_the_node_from_completing_its_bootstrap() {
    let network = MemoryNetwork::new();
    let founders = [OWN_ADDRESS, "b:1"];
    let mut process =
        Process::with_founders(&MemoryFs::new(), &founders, network.clone()).started();
    process.run_until(|process| process.host.is_some());
    let joiner =
        Introduction { nonce: 9, stage: InstanceStage::Joining, ..Introduction::default() };
    let source = IpAddr::from([10, 0, 0, 7]);
    process.instance.controller.lock().respond(source, &joiner.encode(), process.now);
    process.turn();

    // The other founder is a plain host that agrees to the bootstrap at once.
    let settings = process.instance.controller.lock().settings().clone();
    let id = settings.founder_id("b:1");
    let config = Config::founding(ClusterId::named("a"), id, settings.founder_ids());
    let config = config.checked_by_owner(true).build().unwrap();
    let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 0 });
    let inbox = Inbox::new();
    let transport = network.connect(id, inbox.clone());
    let mut other =
        Host::builder(config).transport(transport, inbox).open(Log::Memory.with(restored)).unwrap();

    // The objection stands for the listening period of 3 s, of which one turn has passed.
    let objection_ends = process.now + Duration::from_millis(2_900);
    while process.status().lineage == Lineage::NONE {
        assert!(process.now < Duration::from_secs(30), "it never completes the bootstrap");
        let _ = other.turn(Now { mono: process.now, wall_ms: 0 });
        process.turn();
    }
    assert!(process.now >= objection_ends, "{:?}", process.now);
}

/// An idle instance skips its turns, and calls `discard_status` afterwards. A status that was
/// requested before that sleep must not decide whether a voter may stop, which `remainder` does.
#[test]
fn a_status_from_before_a_sleep_does_not_count_as_a_new_one() {
    let mut process = Process::founder(false);
    process.instance.discard_status();
    process.turn();
    let remainder = process.instance.controller.lock().remainder(process.now, process.now);
    assert!(matches!(remainder, Remainder::Undecided(_)));
}

#[test]
fn a_rescue_file_is_taken_only_once_it_has_been_written_or_has_stayed_empty() {
    let mut process = Process::new(&MemoryFs::new(), false).started();
    // The instance polls the file twice a second, so five turns contain one poll.
    let poll = |process: &mut Process| (0..5).for_each(|_| process.turn());
    for _ in 0..2 {
        process.fs.put(&path("RESCUE"), b"");
        poll(&mut process);
        assert!(process.fs.take(&path("RESCUE")), "a shell may be about to write it");
        poll(&mut process);
    }
    // A file that is still empty at the second poll is taken.
    process.fs.put(&path("RESCUE"), b"");
    process.run_for(1);
    assert!(!process.has("RESCUE"));

    // A byte order mark, quotes, capitals, mixed separators and CRLF are all accepted.
    process.fs.put(&path("RESCUE"), "\u{feff}\"A:1\",'b:1';c:1\r\n".as_bytes());
    poll(&mut process);
    let result = String::from_utf8(process.file("RESCUE.result").unwrap()).unwrap();
    assert_eq!(result.lines().nth(1), Some("a:1 b:1 c:1"));
}

#[test]
fn a_rescue_file_that_cannot_be_read_is_refused_and_cannot_take_effect_later() {
    let process = Process::new(&MemoryFs::new(), false).started();
    process.fs.put(&path("RESCUE"), b"a:1");
    // The next read of the disk fails.
    process.fs.arm(&[Fault::FailRead(1)]);
    assert!(RescueFile::discard_stale(&process.instance.dir, &process.instance.logger).is_err());
    assert!(!process.has("RESCUE"));
    assert!(process.file("RESCUE.result").unwrap().starts_with(b"refused"));
}

#[test]
fn a_full_mailbox_does_not_keep_a_report_from_the_node() {
    let mut process = Process::founder(true);
    let mut report = process.instance.last_report.clone();
    report.for_node.warnings.push("a warning".to_owned());
    // A call that is refused completes at once, so this fills the mailbox.
    while process.instance.client.on_node(|_| ()).try_take().is_none() {}
    // The first attempt is refused, and the second finds the mailbox drained.
    for _ in 0..2 {
        process.instance.publish(report.clone(), process.now);
        let now = Now { mono: process.now, wall_ms: 0 };
        while process.host.as_mut().unwrap().turn(now).has_more {}
    }
    assert_eq!(process.status().warnings, ["a warning"]);
}

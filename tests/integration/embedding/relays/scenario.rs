//! A start, a crash of the leader, its restart from storage, a frozen leader, a partition that
//! outlasts the request timeout, and a restart of all relays, with 2% of the datagrams lost.

use std::thread::JoinHandle;

use testkit::wait::DEADLINE;

use super::*;

struct Scenario {
    fleet: Arc<Fleet>,
    relays: BTreeMap<u64, (Arc<Panel>, JoinHandle<Result>)>,
    run: fn(NodeId, &Fleet, &Panel) -> Result,
    token: u64,
}

impl Scenario {
    fn start(&mut self, id: u64) {
        let (fleet, panel, run) = (self.fleet.clone(), Arc::new(Panel::default()), self.run);
        let own = panel.clone();
        let thread = thread::spawn(move || run(NodeId::new(id).expect("not 0"), &fleet, &own));
        self.relays.insert(id, (panel, thread));
    }

    fn crash(&mut self, id: u64) -> Result {
        let (panel, thread) = self.relays.remove(&id).expect("it runs");
        panel.crash.store(true, SeqCst);
        thread.join().map_err(|_| "a relay has panicked")?
    }

    /// Waits until these relays see just each other and their leader's route, and until each has
    /// had the lock. Returns the leader.
    fn settle(&mut self, step: &str, ids: &[u64], expects_new_leader: bool) -> Result<u64> {
        let look = |this: &Self| -> Vec<Seen> {
            ids.iter().map(|id| this.relays[id].0.seen.lock().unwrap().clone()).collect()
        };
        let (started, first) = (Instant::now(), look(self));
        loop {
            assert!(started.elapsed() < DEADLINE, "{step}: {:#?}", look(self));
            if let Some((&id, _)) = self.relays.iter().find(|(_, relay)| relay.1.is_finished()) {
                self.crash(id)?;
            }
            let seen = look(self);
            let leader = ids.iter().zip(&seen).find_map(|(&id, it)| Some((id, it.leader_token?)));
            if let Some((id, token)) =
                leader.filter(|(_, token)| !expects_new_leader || *token > self.token)
            {
                let is_well = |(now, first): (&Seen, &Seen)| {
                    now.route == Some(token)
                        && now.relays == ids
                        && now.own_turns > first.own_turns + 1
                };
                if seen.iter().zip(&first).all(is_well) {
                    println!(
                        "  {step:<28} {:>8.2?}: relay {id} leads with token {token}",
                        started.elapsed()
                    );
                    self.token = token;
                    return Ok(id);
                }
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

pub(super) fn run_scenario(run: fn(NodeId, &Fleet, &Panel) -> Result) -> Result {
    let root = tempfile::tempdir()?;
    let all = [1, 2, 3];
    let others = |id: u64| all.into_iter().filter(|&it| it != id).collect::<Vec<_>>();
    let mut sockets = BTreeMap::new();
    for id in all.into_iter().filter_map(NodeId::new) {
        sockets.insert(id, UdpSocket::bind("127.0.0.1:0")?);
    }
    let fleet = Fleet {
        root: root.path().into(),
        sockets,
        leadership: Fenced::default(),
        lock: Fenced::default(),
    };
    let mut it = Scenario { fleet: Arc::new(fleet), relays: BTreeMap::new(), run, token: 0 };

    all.into_iter().for_each(|id| it.start(id));
    let leader = it.settle("start", &all, true)?;

    it.crash(leader)?;
    it.settle("crash the leader", &others(leader), true)?;
    it.start(leader);
    let leader = it.settle("restart it", &all, false)?;

    it.relays[&leader].0.freeze.store(true, SeqCst);
    it.settle("freeze the leader", &others(leader), true)?;
    it.relays[&leader].0.freeze.store(false, SeqCst);
    let leader = it.settle("thaw it", &all, false)?;

    it.relays[&leader].0.cut_off.store(true, SeqCst);
    it.settle("cut the leader off", &others(leader), true)?;
    thread::sleep(Duration::from_secs(9));
    it.relays[&leader].0.cut_off.store(false, SeqCst);
    it.settle("reconnect it", &all, false)?;

    it.relays.values().for_each(|relay| relay.0.cut_off.store(true, SeqCst));
    thread::sleep(Duration::from_secs(12));
    it.relays.values().for_each(|relay| relay.0.cut_off.store(false, SeqCst));
    it.settle("end an outage of 12 s", &all, false)?;

    let turns = |it: &Scenario| it.relays[&1].0.seen.lock().unwrap().turns_under_lock;
    let before = turns(&it);
    all.into_iter().try_for_each(|id| it.crash(id))?;
    all.into_iter().for_each(|id| it.start(id));
    it.settle("restart all from storage", &all, true)?;
    assert!(turns(&it) > before, "the count was lost");
    all.into_iter().try_for_each(|id| it.crash(id))
}

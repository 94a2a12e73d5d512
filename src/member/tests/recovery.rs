//! Recovery from lost votes, damaged stores and a lost quorum, with real sockets and files.
//!
//! Most instances here use their address as the name of their directory.

use std::{fs, path::PathBuf};

use super::*;

impl World {
    fn file(&self, dir: &str, name: &str) -> PathBuf {
        self.data.path().join(dir).join(name)
    }

    /// Flips a bit in the manifest of a store, so that its checksum fails.
    fn damage_manifest(&self, dir: &str) {
        let file = self.file(dir, "MANIFEST");
        let mut bytes = fs::read(&file).expect("there is a store");
        // The checksum covers the whole file, so the choice of the bit does not matter.
        bytes[30] ^= 4;
        fs::write(&file, bytes).expect("it is writable");
    }

    /// Writes a `RESCUE` file, and returns the result once it is no longer pending.
    fn rescue_by_file(&self, dir: &str, request: &str) -> String {
        let _ = fs::remove_file(self.file(dir, "RESCUE.result"));
        fs::write(self.file(dir, "RESCUE"), request).expect("it is writable");
        self.rescue_result(dir)
    }

    fn rescue_result(&self, dir: &str) -> String {
        let read = || fs::read_to_string(self.file(dir, "RESCUE.result")).ok();
        let result = until("there is a result", || read().filter(|it| !it.starts_with("pending")));
        assert!(!self.file(dir, "RESCUE").exists());
        result
    }
}

fn votes(member: &Member) -> bool {
    let status = member.client().status().wait().expect("it runs");
    status.members.get(&status.id).is_some_and(|it| it.voter)
}

#[test]
#[ignore = "slow"]
fn empty_founders_join_the_members_that_have_their_votes() {
    let at: [String; 4] = addresses();
    let mut world = World::new(&at[..2]);
    let all = at.each_ref().map(|it| world.start(it, it));
    ready(&all.each_ref());
    all[3].put("/a", "1").wait().expect("the cluster works");
    for founder in &all[..2] {
        founder.leave(DEADLINE).expect("a learner takes the vote");
    }

    world.is_new = false;
    let founders = [0, 1].map(|it| world.start(&format!("new-{it}"), &at[it]));
    ready(&founders.each_ref());
    assert_eq!(founders[0].get("/a").wait(), Ok(Some("1".into())));
    until("the votes have returned", || {
        (founders.iter().all(votes) && !all[2..].iter().any(votes)).then_some(())
    });
    until("there is no warning", || founders[0].health().warnings.is_empty().then_some(()));
}

#[test]
fn an_empty_founder_of_a_cluster_without_a_quorum_says_what_it_needs() {
    let at: [String; 2] = addresses();
    let mut world = World::new(&at);
    let [lost, survivor] = at.each_ref().map(|address| world.start(address, address));
    ready(&[&lost, &survivor]);
    drop(lost);

    world.is_new = false;
    let empty = world.start("empty", &at[0]);
    until("it gives the remedy", || {
        empty.waiting().filter(|why| why.contains("rescue the cluster on"))
    });
}

#[test]
fn sole_voters_that_become_peers_refuse_clients() {
    let at: [String; 2] = addresses();
    let world = World::new(&at);
    // Each directory first gets a cluster of its own.
    for address in &at {
        let alone = world.builder(address, address).founders([address]).start();
        let alone = alone.expect("the options are right");
        until("it has listed itself as the voter", || {
            alone.client().status().wait().ok()?.voter_list.addresses.pop_first()
        });
    }
    // Both then restart as founders of one cluster, and find each other.
    let [first, second] = at.each_ref().map(|it| world.start(it, it));
    for member in [&first, &second] {
        until("it refuses", || {
            member.health().ready.err().filter(|it| it.contains("another history"))
        });
        assert!(member.health().warnings.iter().any(|it| it.contains("split brain")));
        until("the status has the warning", || {
            member.client().status().wait().ok()?.warnings.pop()
        });
    }
    // With an empty directory, the second member joins the cluster of the first, and ends the
    // split.
    drop(second);
    let second = world.start("empty", &at[1]);
    ready(&[&first, &second]);
}

#[test]
fn a_damaged_store_is_replaced_a_limited_number_of_times() {
    let at: [String; 2] = addresses();
    let world = World::new(&at[..1]);
    let [founder, learner] = at.each_ref().map(|it| world.start(it, it));
    ready(&[&founder, &learner]);
    founder.put("/a", "1").wait().expect("the cluster works");
    drop(learner);
    world.damage_manifest(&at[1]);
    // This belongs to the volume, and must not be moved with the store.
    fs::create_dir(world.file(&at[1], "lost+found")).expect("it is writable");
    // After four earlier repairs, the next is the last that is allowed.
    fs::write(world.file(&at[1], "REPAIRS"), "earlier\n".repeat(4)).expect("it is writable");

    let learner = world.start(&at[1], &at[1]);
    ready(&[&learner]);
    assert_eq!(learner.get("/a").wait(), Ok(Some("1".into())));
    assert!(world.file(&at[1], "set-aside-1/MANIFEST").exists());
    assert!(world.file(&at[1], "lost+found").exists());

    drop(learner);
    world.damage_manifest(&at[1]);
    let refused = world.builder(&at[1], &at[1]).start().expect_err("the disk is broken");
    assert!(matches!(refused, MemberError::TooManyRepairs { attempts: 5, .. }), "{refused}");
}

#[test]
fn a_damaged_store_without_peers_is_an_error() {
    let [address] = addresses();
    let world = World::new(std::slice::from_ref(&address));
    ready(&[&world.start("data", &address)]);
    world.damage_manifest("data");
    // The member's id is unreadable, so only a probe shows that there is no other member.
    let member = world.start("data", &address);
    until("it fails", || member.health().alive.err());
    assert!(matches!(member.stop(), Err(MemberError::Store(_))));
    assert!(!world.file("data", "set-aside-1").exists());
}

#[test]
fn one_survivor_rescues_the_cluster_and_stale_requests_are_refused() {
    let at: [String; 3] = addresses();
    let world = World::new(&at[..2]);
    let start = |dir: &str, address: &str| {
        // A rescue waits for the longest TTL, so a short one saves time.
        let builder = world.builder(dir, address).session_ttl(Duration::from_secs(2));
        builder.start().expect("the options are right")
    };
    let [first, lost, learner] = at.each_ref().map(|it| start(it, it));
    ready(&[&first, &lost, &learner]);
    first.put("/a", "1").wait().expect("the cluster works");
    let refused = world.rescue_by_file(&at[0], &at[1]);
    assert!(refused.starts_with("refused") && refused.contains("has a leader"), "{refused}");

    drop((first, lost));
    // A request that is written while the instance is down must not take effect at its start.
    fs::write(world.file(&at[0], "RESCUE"), &at[1]).expect("it is writable");
    let first = start(&at[0], &at[0]);
    assert!(world.rescue_result(&at[0]).contains("predates this start"));
    // This request also declares the running learner lost.
    assert!(matches!(first.rescue(&at[1..]), Err(RescueError::Answers { .. })));

    // Two survivors are asked at once, and exactly one must succeed. The file has a byte order mark
    // and CRLF, as an editor on Windows writes it.
    let (by_call, by_file) = thread::scope(|scope| {
        let by_call = scope.spawn(|| first.rescue(&at[1..2]));
        let by_file = world.rescue_by_file(&at[2], &format!("\u{feff}{}\r\n", at[1]));
        (by_call.join().expect("no panic"), by_file)
    });
    assert_ne!(by_call.is_ok(), by_file.starts_with("done"), "{by_call:?}, {by_file}");
    let (rescuer, other) = if by_call.is_ok() { (&first, &learner) } else { (&learner, &first) };
    assert_eq!(rescuer.get("/a").wait(), Ok(Some("1".into())));
    // The other survivor has either heard of the rescue, or has already given up its store.
    let again = other.rescue(&at[1..2]);
    assert!(matches!(again, Err(RescueError::AlreadyRescued { .. } | RescueError::NoState)));
}

#[test]
fn a_member_without_founders_gives_its_vote_back() {
    let at: [String; 2] = addresses();
    let world = World::new(&at[..1]);
    let founder = world.start("old", &at[0]);
    // The learner's world has no founders, so the learner finds the cluster only through its seed.
    let other = World::new(&[]);
    let learner = other.builder("data", &at[1]).seeds(&at[..1]).start().expect("it has a seed");
    ready(&[&founder, &learner]);
    founder.leave(DEADLINE).expect("the learner takes the vote");

    let founder = world.builder("new", &at[0]).found_at_once(false).start().expect("it is empty");
    until("the vote has returned", || (votes(&founder) && !votes(&learner)).then_some(()));
}

#[test]
fn unusable_files_of_other_users_do_not_prevent_a_start() {
    let [address] = addresses();
    let world = World::new(std::slice::from_ref(&address));
    world.start("data", &address).put("/a", "1").wait().expect("the cluster works");
    // Directories in place of these two files cannot be read. `set-aside.pending` normally holds
    // the number of the directory to which a store is being moved, and here has no number.
    for name in ["RESCUE", "RESCUE.result"] {
        fs::create_dir(world.file("data", name)).expect("it is writable");
    }
    fs::write(world.file("data", "set-aside.pending"), "text").expect("it is writable");
    assert_eq!(world.start("data", &address).get("/a").wait(), Ok(Some("1".into())));
}

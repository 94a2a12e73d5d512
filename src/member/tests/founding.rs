//! The bootstrap check over real sockets, for instances and for hosts on a `TcpTransport`.
//!
//! `name_of` returns a host name that resolves to the given addresses, and `point` changes them, as
//! DNS would.

use std::fs;

use testkit::log::LogCapture;

use super::*;
use crate::{
    base::config::ConfigBuilder,
    driver::Driver,
    storage::store::MemoryStore,
    transport::tcp::{
        ClusterSecret, TcpOptions, TcpTransport,
        test_names::{name_of, point},
    },
};

/// Returns a world whose founders do not skip the check.
fn listening(founders: &[String]) -> World {
    World { is_new: false, ..World::new(founders) }
}

/// Waits until the member's reason for waiting contains `cause`.
fn wait_for_cause(member: &Member, cause: &str) {
    until_ok(cause, || {
        let waiting = member.waiting().unwrap_or_default();
        if waiting.contains(cause) { Ok(()) } else { Err(waiting) }
    });
}

/// Starts a host at the address `listen`. It dials `peers`, each of which is an id and an address.
fn host(config: ConfigBuilder, listen: &str, peers: &[(u64, &str)]) -> Driver {
    host_with(config, listen, peers, TcpOptions::default())
}

fn host_with(
    config: ConfigBuilder,
    listen: &str,
    peers: &[(u64, &str)],
    options: TcpOptions,
) -> Driver {
    let config = patient(config).build().unwrap();
    let inbox = Inbox::new();
    let tcp =
        TcpTransport::bind_with(config.id(), config.cluster(), listen, inbox.clone(), options);
    let tcp = tcp.unwrap();
    for (peer, address) in peers {
        tcp.connect(NodeId::new(*peer).unwrap(), address).unwrap();
    }
    let host = Host::builder(config).transport(tcp, inbox).open(MemoryStore::new());
    let driver = Driver::spawn(host.unwrap()).unwrap();
    drop(driver.found());
    driver
}

/// Returns the configuration of the host `id`, which bootstraps a cluster of the ids `founders`.
fn founder(id: u64, founders: &[u64]) -> ConfigBuilder {
    let ids = founders.iter().copied().filter_map(NodeId::new);
    Config::founding(ClusterId::named("tests"), NodeId::new(id).unwrap(), ids)
}

/// Like `wait_for_cause`, for a host. The reason counts only once the host has ended its listening.
fn wait_for_cause_of_host(host: &Driver, cause: &str) {
    until_ok(cause, || {
        let waiting = host.client().status().wait().unwrap().waiting;
        let waiting = waiting.map(|waiting| waiting.to_string()).unwrap_or_default();
        let is_final = !waiting.contains("listening");
        if waiting.contains(cause) && is_final { Ok(()) } else { Err(waiting) }
    });
}

#[test]
fn one_name_for_all_founders_starts_no_cluster_and_names_the_remedy() {
    let at: [String; 3] = addresses();
    let world = listening(&[name_of(&at)]);
    let all = at.each_ref().map(|address| world.start(address, address));
    // The remedy is to give each founder its own address, and to use the shared name as a seed.
    for member in &all {
        wait_for_cause(member, "only in `seeds`");
    }
}

#[test]
fn a_founders_name_may_have_addresses_that_are_unused() {
    let at: [String; 2] = addresses();
    let world = listening(&[name_of(&at)]);
    ready(&[&world.start("data", &at[1])]);
}

#[test]
fn a_seed_is_asked_at_every_address() {
    let at: [String; 2] = addresses();
    let old_world = World::new(&at[1..]);
    let old = old_world.start("data", &at[1]);
    until_ok("a write", || old.put("/data", "kept").wait());
    let world = listening(&at[..1]);
    // The seed's first address leads to the new founder itself, and only the second to the cluster.
    let new = world.builder("data", &at[0]).seeds([name_of(&at)]).start().unwrap();
    assert_eq!(until_ok("a read", || new.get("/data").wait()).unwrap(), "kept");
}

#[test]
fn founders_wait_for_one_request_which_a_member_with_data_discards() {
    let at: [String; 2] = addresses();
    let world = listening(&at);
    let start =
        |dir: &str| [0, 1].map(|n| world.builder(&format!("{dir}{n}"), &at[n]).start().unwrap());
    let request = world.data.path().join("first1/initialize");
    let all = start("first");
    wait_for_cause(&all[0], "nobody has asked");
    std::fs::write(&request, "").unwrap();
    until_ok("a write", || all[0].put("/data", "kept").wait());
    assert!(!request.exists());
    assert!(!all[0].found(), "it has data as soon as it has served");
    ready(&all.each_ref());
    std::fs::write(&request, "").unwrap();
    testkit::wait::until("the request is discarded", || !request.exists());
    let token = all[0].lock("/lock").acquire().wait().unwrap().term().token();
    drop(all);

    let all = start("second");
    wait_for_cause(&all[0], "`quorate init --data DIR`");
    wait_for_cause(&all[1], "nobody has asked");
    assert!(all[0].found());
    let later = until_ok("a lock", || all[1].lock("/lock").acquire().wait()).term().token();
    assert!(later > token, "{later} follows {token}");
    assert_eq!(all[1].ids("/ids", 1).next().wait(), Ok(1));
}

#[test]
fn never_found_is_refused_without_an_anchor() {
    let at: [String; 1] = addresses();
    let started = World::new(&at).builder("data", &at[0]).never_found(true).start();
    assert!(matches!(started, Err(MemberError::NeverFoundWithoutAnchor)), "{started:?}");
}

#[test]
fn a_bootstrap_beside_a_silent_seed_is_a_warning_that_names_it() {
    let at: [String; 2] = addresses();
    let log = LogCapture::default();
    let world = listening(&at[..1]);
    let builder = world.builder("data", &at[0]).seeds([&at[1]]).logger(log.logger());
    ready(&[&asked(builder)]);
    let text = log.text();
    let mut lines = text.lines().filter(|line| line.contains("bootstrapping a new cluster"));
    let line = lines.next().unwrap();
    assert!(line.contains("have not answered") && line.contains(&at[1]), "{text}");
    assert_eq!(lines.next(), None);
}

#[test]
fn a_copy_stops_beside_its_original_and_starts_once_that_is_gone() {
    let at: [String; 2] = addresses();
    let world = World::new(&at[..1]);
    let original = world.start("original", &at[0]);
    until_ok("a write", || original.put("/data", "kept").wait());
    drop(original);
    let [from, to] = ["original", "copy"].map(|dir| world.data.path().join(dir));
    fs::create_dir(&to).unwrap();
    for entry in fs::read_dir(&from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
    let original = world.start("original", &at[0]);
    ready(&[&original]);

    // `data` replaces the directory that `builder` was given, so that name does not matter.
    let start_copy = || World::new(&at[1..]).builder("", &at[1]).data(&to).start().unwrap();
    let copy = start_copy();
    wait_for_cause(&copy, "is a copy");
    assert!(matches!(copy.stop(), Err(MemberError::Copy { address }) if address == at[0]));
    drop((copy, original));
    let moved = start_copy();
    assert_eq!(until_ok("a read", || moved.get("/data").wait()).unwrap(), "kept");
}

#[test]
fn a_host_asks_every_address_of_a_configured_member() {
    let at: [String; 3] = addresses();
    let joiner = Config::joining(ClusterId::named("tests"), NodeId::new(2).unwrap());
    let _empty = host(joiner, &at[1], &[]);
    let old = host(founder(3, &[3]).found_at_once(true), &at[2], &[]);
    until_ok("it is ready", || old.client().status().wait().unwrap().check_ready());
    // The name of member 2 leads to the empty joiner first, and then to member 3, which has a
    // cluster.
    let new = host(founder(1, &[1]), &at[0], &[(2, &name_of(&at[1..]))]);
    wait_for_cause_of_host(&new, "member 3 belongs to an existing cluster");
}

#[test]
fn hosts_do_not_found_if_the_name_of_a_founder_leads_to_two() {
    let at: [String; 3] = addresses();
    let first = host(founder(1, &[1, 2]), &at[0], &[(2, &name_of(&at[1..]))]);
    let _twins = [1, 2].map(|n| host(founder(2, &[1, 2]), &at[n], &[(1, &at[0])]));
    wait_for_cause_of_host(&first, "several processes answer as member 2");
}

#[test]
fn connected_hosts_find_empty_founders_that_have_taken_their_names() {
    let at: [String; 4] = addresses();
    let names = [name_of(&at[..1]), name_of(&at[1..2])];
    // The name of member 1 is `names[0]`, and that of member 2 is `names[1]`. Each dials the other.
    let start = |id: u64, listen: &str| {
        host(founder(id, &[1, 2]), listen, &[(3 - id, &names[2 - id as usize])])
    };
    let old = [start(1, &at[0]), start(2, &at[1])];
    until_ok("it is ready", || old[0].client().status().wait().unwrap().check_ready());
    // The names move to new addresses, while the old members keep their connections.
    point(&names[0], &at[2..3]);
    point(&names[1], &at[3..]);
    let new = [start(1, &at[2]), start(2, &at[3])];
    for host in &new {
        wait_for_cause_of_host(host, "an existing cluster");
    }
}

#[test]
fn founders_wait_for_a_seed_that_rejects_their_secret() {
    let at: [String; 2] = addresses();
    let secret = ClusterSecret::new("the secret of the old cluster").unwrap();
    let old_world = World::new(&at[1..]);
    let old = old_world.builder("data", &at[1]).secret(secret).start().unwrap();
    ready(&[&old]);
    let world = listening(&at[..1]);
    let new = asked(world.builder("data", &at[0]).seeds([&at[1]]));
    wait_for_cause(&new, "the secret is missing or wrong");
    drop(old);
    ready(&[&new]);
}

#[test]
fn a_caller_without_the_secret_delays_a_sole_founder_only_while_it_calls() {
    let at: [String; 2] = addresses();
    // The stray host keeps dialing the founder's address, in order to reach some member 7.
    let stray = host(founder(2, &[2]).found_at_once(true), &at[1], &[(7, &at[0])]);
    let world = listening(&at[..1]);
    let secret = ClusterSecret::new("the secret of the new cluster").unwrap();
    let new = asked(world.builder("data", &at[0]).secret(secret));
    wait_for_cause(&new, "connecting to this address from 127.");
    drop(stray);
    ready(&[&new]);
}

#[test]
fn a_host_waits_for_a_configured_member_that_rejects_its_secret() {
    let at: [String; 2] = addresses();
    let secret = Some(ClusterSecret::new("the secret of the old cluster").unwrap());
    let options = TcpOptions { secret, ..TcpOptions::default() };
    let old = host_with(founder(2, &[2]).found_at_once(true), &at[1], &[], options);
    let new = host(founder(1, &[1]), &at[0], &[(2, &at[1])]);
    // This host starts later than `new`. Once it is ready, the listening period of `new` has
    // therefore ended too.
    let [address] = addresses();
    let unhindered = host(founder(3, &[3]), &address, &[]);
    let is_ready = |host: &Driver| host.client().status().wait().unwrap().check_ready();
    until_ok("it is ready", || is_ready(&unhindered));
    wait_for_cause_of_host(&new, "waiting for member 2 to answer");
    drop(old);
    until_ok("it is ready", || is_ready(&new));
}

#[test]
fn a_service_that_is_created_before_the_bootstrap_gets_the_fast_takeover() {
    let at: [String; 1] = addresses();
    let world = World::new(&at);
    let ttl = Duration::from_secs(3);
    // Nobody asks the member to bootstrap. `fast_takeover` sets a short TTL for the sessions of its
    // jobs.
    let member =
        world.builder("1", &at[0]).found_at_once(false).fast_takeover(ttl).start().unwrap();
    // `Service::new` takes its TTL from here.
    assert_eq!(*member.client().shared().fast_takeover.lock(), Some(ttl));
}

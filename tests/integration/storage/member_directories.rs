//! `Member`s start on the data directories that an earlier release left behind.
//!
//! `tests/stores/RELEASE/members` has the directories `1` to `4`, the members' old `addresses`, and
//! in `expected` a listing of `/app`. The members must keep their ids and roles, show the same
//! tree, and accept new writes.

#![expect(clippy::disallowed_methods, reason = "these members use real time, files and sockets")]

use std::{collections::BTreeSet, fs, path::Path as Dir};

use quorate::{Member, options::Release};
use testkit::{ports, wait};

use super::{
    recipes,
    releases::{FLOOR, V0_3, V0_10, copy, listing, path, stores},
};

/// The first three members vote, and the fourth is a learner.
const VOTERS: usize = 3;
const MEMBERS: usize = 4;

for_releases!(V0_2.., members_keep_their_identity_and_data);

fn members_keep_their_identity_and_data(release: Release) {
    let stored = stores(release).join("members");
    let data = tempfile::tempdir().expect("a directory");
    let members = start(&stored, data.path());
    wait::until_ok("ready members", || members.iter().try_for_each(|member| member.health().ready));

    // The file `MEMBERS` has a line for each member, which starts with its id and has its address.
    let known = fs::read_to_string(stored.join("1/MEMBERS")).expect("the list of members");
    let stored_ids: BTreeSet<&str> =
        known.lines().filter_map(|line| line.split(' ').next()).collect();
    let expected = fs::read_to_string(stored.join("expected")).expect("the listing");
    for (index, member) in members.iter().enumerate() {
        // A member that had discarded its store would have joined under a new id.
        let status = member.client().status().wait().expect("a status");
        assert!(stored_ids.contains(&*status.id.to_string()), "{} is a new id", status.id);
        assert_eq!(status.members.len(), MEMBERS);
        assert_eq!(status.members[&status.id].voter, index < VOTERS);
        // Newer rules take effect only after all members have run their release for an hour.
        assert_eq!(status.release, FLOOR);
        if release >= V0_10 {
            let stored = fs::read_to_string(stored.join("addresses")).expect("the addresses");
            let voters = stored.lines().take(VOTERS).map(str::to_owned).collect();
            assert_eq!(status.voter_list.addresses, voters);
        }

        // 7 is the last value that `tests/stores/common` has written. The linearizable read also
        // brings the view up to date.
        let report = member.get("/app/report").wait().expect("a read");
        assert_eq!(report, Some("7".into()));
        let view = member.client().view().wait().expect("a view");
        assert_eq!(listing(&view, &path("/app")), expected);
    }

    for (index, member) in members.iter().enumerate() {
        // Each member writes an old znode and a new one, and the next member reads them.
        let reader = &members[(index + 1) % MEMBERS];
        let value = index.to_string();
        for path in ["/app/config/color", &format!("/new/{index}/value")] {
            member.put(path, value.clone()).wait().expect("a write");
            assert_eq!(reader.get(path).wait().expect("a read"), Some(value.clone().into()));
        }
    }
    members[0].delete("/app/config/size").wait().expect("a write");
    assert_eq!(members[1].get("/app/config/size").wait().expect("a read"), None);
    let write = |term: quorate::service::Term| term.put("/app/report", "8").wait();
    members[2].with_lock_blocking("/locks/report", write).expect("the lock").expect("a write");
    assert_eq!(members[3].get("/app/report").wait().expect("a read"), Some("8".into()));
    if release >= V0_3 {
        check_recipes(&members[3]);
    }
}

fn check_recipes(member: &Member) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let check = async {
        let check = recipes::check_persistent_state(member);
        tokio::time::timeout(wait::DEADLINE, check).await
    };
    runtime.expect("a runtime").block_on(check).expect("in time").expect("the recipes work");
}

/// Starts the members on copies of their directories, on free ports.
fn start(stored: &Dir, data: &Dir) -> Vec<Member> {
    let addresses = ports::addresses::<MEMBERS>();
    let old_addresses = fs::read_to_string(stored.join("addresses")).expect("the addresses");

    let start_member = |index: usize| {
        let name = (index + 1).to_string();
        let dir = data.join(&name);
        copy(&stored.join(&name), &dir);

        // The ports that the members remember may belong to another process now.
        let replace = |word: &str| {
            let position = old_addresses.lines().position(|old| old == word);
            position.map_or_else(|| word.to_owned(), |position| addresses[position].clone())
        };
        let mut known = String::new();
        for line in fs::read_to_string(dir.join("MEMBERS")).expect("the members").lines() {
            known += &(line.split(' ').map(replace).collect::<Vec<_>>().join(" ") + "\n");
        }
        fs::write(dir.join("MEMBERS"), known).expect("a writable copy");

        Member::builder("members")
            .data(dir)
            .listen(&addresses[index])
            .founders(&addresses[..VOTERS])
            .start()
            .expect("a later release opens the directory")
    };
    (0..MEMBERS).map(start_member).collect()
}

//! A member whose data directory changes its meaning, or is deleted, while it runs.

use std::{env, fs, path::Path};

use fixtures::cluster::patient;
use quorate::Member;

use super::fixture::{has_run_in_child, value, wait_until};

fn start(data: &Path) -> Member {
    let builder = Member::builder("orders").data(data).listen("127.0.0.1:0");
    builder.founders(["127.0.0.1:0"]).found_at_once(true).configure(patient).start().unwrap()
}

#[test]
fn a_relative_path_keeps_its_meaning() {
    if has_run_in_child("service::directories::a_relative_path_keeps_its_meaning") {
        return;
    }
    let [home, elsewhere] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::create_dir(elsewhere.path().join("data")).unwrap();
    for run in 1..=2 {
        env::set_current_dir(&home).unwrap();
        let member = start("data".as_ref());
        env::set_current_dir(&elsewhere).unwrap();
        assert_eq!(member.counter("/starts").add(1).wait(), Ok(run));
        member.stop().unwrap();
    }
    assert_eq!(fs::read_dir("data").unwrap().count(), 0);
}

#[cfg(unix)]
#[test]
fn no_write_is_acknowledged_after_the_directory_was_deleted() {
    let data = tempfile::tempdir().unwrap();
    let member = start(data.path());
    member.put("/key", "first").wait().unwrap();
    assert_eq!(member.get("/key").wait(), Ok(value("first")));
    // The removal fails if the member prepares its next segment at that moment.
    wait_until(|| fs::remove_dir_all(data.path()).is_ok());
    assert!(member.put("/key", "second").wait().is_err());
    wait_until(|| member.health().alive.is_err());
}

#[cfg(unix)]
#[test]
fn an_idle_member_stops_after_its_directory_was_replaced() {
    let home = tempfile::tempdir().unwrap();
    let [data, old] = ["data", "old"].map(|name| home.path().join(name));
    let member = start(&data);
    member.put("/key", "kept").wait().unwrap();
    fs::rename(&data, &old).unwrap();
    fs::create_dir(&data).unwrap();
    wait_until(|| member.health().alive.is_err());
    let error = member.stop().unwrap_err();
    assert!(error.to_string().contains("data was moved"), "{error}");
    assert_eq!(fs::read_dir(data).unwrap().count(), 0);
    assert_eq!(start(&old).get("/key").wait(), Ok(value("kept")));
}

#[cfg(unix)]
#[test]
fn a_link_in_the_path_keeps_its_target() {
    let home = tempfile::tempdir().unwrap();
    let [link, old, new] = ["current", "old", "new"].map(|name| home.path().join(name));
    fs::create_dir(&old).unwrap();
    fs::create_dir(&new).unwrap();
    std::os::unix::fs::symlink(&old, &link).unwrap();
    let member = start(&link.join("data"));
    fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&new, &link).unwrap();
    member.put("/key", "kept").wait().unwrap();
    member.stop().unwrap();
    assert_eq!(fs::read_dir(new).unwrap().count(), 0);
    assert_eq!(start(&old.join("data")).get("/key").wait(), Ok(value("kept")));
}

//! Instances continue from the records that `tests/stores/lines/mod.rs` saved, which have the
//! optional lines of release 0.8 (docs/design/anchor.md, "The record").
//!
//! That module has a table of the stages. An instance ignores an optional line that it cannot
//! parse, so the tests depend on the effect of a line where they can.

use std::{future::pending, time::Duration};

use quorate::{Error, options::Release, service::Schedule};
use testkit::wait;
use tokio::select;

use super::anchored::{Instance, Stage, check_two_voters, field};

for_releases!(V0_8.., an_instance_joins_a_cluster_that_has_invited_another);

fn an_instance_joins_a_cluster_that_has_invited_another(release: Release) {
    let stage = load_with_recovery(release, "invited");
    let first = stage.resume(Some("data"));
    first.check_same_cluster();
    let second = stage.resume(None);
    second.check_same_cluster();
    second.check_data();
}

for_releases!(V0_8.., the_listed_voters_keep_their_votes_and_data);

fn the_listed_voters_keep_their_votes_and_data(release: Release) {
    for instance in check_two_voters(&load_with_recovery(release, "voters")) {
        check_commit(&instance);
    }
}

for_releases!(V0_8.., a_listed_voter_recovers_after_the_shorter_wait);

/// Without the line `voters`, the instance would wait for a quarter of an hour.
fn a_listed_voter_recovers_after_the_shorter_wait(release: Release) {
    let instance = load_with_recovery(release, "voters").resume(Some("data"));
    instance.check_successor();
    instance.check_data();
}

for_releases!(V0_8.., the_winner_of_a_tie_break_goes_on_alone_and_takes_the_loser_back);

fn the_winner_of_a_tie_break_goes_on_alone_and_takes_the_loser_back(release: Release) {
    let stage = load_with_recovery(release, "won");
    let winner = stage.resume(Some("data"));
    winner.check_same_cluster();
    check_commit(&winner);

    let loser = stage.resume(Some("other-data"));
    loser.check_same_cluster();
    loser.check_data();
    wait::until("the loser votes again", || {
        let status = loser.member.client().status().wait().expect("a status");
        status.members.values().filter(|member| member.voter).count() == 2
    });
}

for_releases!(V0_8.., a_voter_that_idled_serves_again_and_removes_the_line);

fn a_voter_that_idled_serves_again_and_removes_the_line(release: Release) {
    let instance = load(release, "idle").resume(Some("data"));
    instance.check_same_cluster();
    instance.check_data();
    assert!(!instance.new_record.contains("\nidle "), "{}", instance.new_record);
}

for_releases!(V0_8.., the_successor_of_an_idle_or_closed_cluster_inherits_an_exact_position);

/// Without the line `idle`, the wait of that stage would be endless.
fn the_successor_of_an_idle_or_closed_cluster_inherits_an_exact_position(release: Release) {
    for stage in ["idle", "closed"] {
        check_inherited_pause(&load(release, stage).resume(None));
    }
}

for_releases!(V0_8.., the_successor_of_a_running_cluster_inherits_a_position_in_doubt);

fn the_successor_of_a_running_cluster_inherits_a_position_in_doubt(release: Release) {
    check_inherited_pause(&load_with_recovery(release, "invited").resume(None));
}

/// Checks that the line `commit`, a term and an index, has not fallen.
fn check_commit(instance: &Instance) {
    let commit = |record| -> Vec<u64> {
        field(record, "commit").iter().map(|word| word.parse().expect("a number")).collect()
    };
    assert!(commit(&instance.new_record) >= commit(&instance.old_record));
}

/// Checks that the schedule is paused in a new tree, which only the line `schedules` can cause.
fn check_inherited_pause(instance: &Instance) {
    instance.check_successor();
    instance.check_empty();

    let member = &instance.member;
    let schedule = Schedule::every(Duration::from_secs(1));
    let is_paused = async {
        // The status is an error until the call below has created the schedule.
        let control = member.schedule_control(SCHEDULE);
        while !control.status().await.is_ok_and(|status| status.is_paused) {
            member.sleep(Duration::from_millis(50)).await?;
        }
        Ok::<_, Error>(())
    };
    let check = async {
        select! {
            ended = member.schedule(SCHEDULE, schedule, |_, _| pending::<()>()) => {
                panic!("the schedule ended: {ended:?}")
            }
            paused = tokio::time::timeout(wait::DEADLINE, is_paused) => paused,
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(check).expect("a pause").expect("a running member");
}

fn load(release: Release, stage: &str) -> Stage {
    Stage::load(release, &format!("lines/{stage}"))
}

fn load_with_recovery(release: Release, stage: &str) -> Stage {
    let mut stage = load(release, stage);
    stage.recover_after = Some(Duration::from_secs(20));
    stage
}

const SCHEDULE: &str = "/app/schedule";

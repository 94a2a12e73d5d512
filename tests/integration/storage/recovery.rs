//! Clusters with automatic recovery continue from each stage that `tests/stores/recovery/mod.rs`
//! saved.
//!
//! That module has a table of the stages. The *setting* is the `recover_after` that the cluster has
//! replicated, and the *option* is the one with which an instance is started. The anchor's record
//! has the setting as its `wait`. The *writer* is that module, run with an earlier release.

#![expect(clippy::disallowed_methods, reason = "the stores are real files")]

use std::{fs, time::Duration};

use quorate::{ClusterId, Config, NodeId, Service, options::Release};

use super::{
    anchored::{Instance, Stage, check_two_voters},
    releases::{first_host, open, open_stage, stores},
};

for_releases!(V0_7.., stores_keep_their_setting_and_their_digest);

/// A bare node has no option and no anchor, so it can have the setting only from its store.
fn stores_keep_their_setting_and_their_digest(release: Release) {
    // `open_stage` compares the status, with the digest of the state, to the file `expected`.
    for (stage, setting, predecessors) in [
        ("running", Some(FIRST_WAIT), 0),
        ("changed", Some(LATER_WAIT), 0),
        ("two-voters", Some(LATER_WAIT), 0),
        ("recovered", Some(LATER_WAIT), 1),
        ("recovered-empty", Some(LATER_WAIT), 2),
        ("turned-off", None, 2),
    ] {
        let (_data, cluster) = open_stage(release, &format!("recovery/{stage}"));
        let status = first_host(&cluster).node().status();
        assert_eq!(status.recover_after, setting, "{stage}");
        assert_eq!(status.predecessors.len(), predecessors, "{stage}");
    }
}

for_releases!(V0_7.., a_founding_is_completed);

fn a_founding_is_completed(release: Release) {
    let instance = resume(release, "founding", Some(FIRST_WAIT));
    instance.check_same_cluster();
    instance.check_empty();
}

for_releases!(V0_7.., a_member_keeps_its_cluster_and_data);

fn a_member_keeps_its_cluster_and_data(release: Release) {
    for (stage, wait) in [("running", FIRST_WAIT), ("changed", LATER_WAIT)] {
        let instance = resume(release, stage, Some(wait));
        instance.check_same_cluster();
        instance.check_data();
    }
}

for_releases!(V0_7.., two_voters_keep_their_votes_and_data);

fn two_voters_keep_their_votes_and_data(release: Release) {
    for instance in check_two_voters(&load(release, "two-voters", Some(LATER_WAIT))) {
        instance.check_setting(Some(LATER_WAIT));
    }
}

for_releases!(V0_7.., a_recovery_that_has_begun_keeps_the_data);

fn a_recovery_that_has_begun_keeps_the_data(release: Release) {
    let instance = resume(release, "marked", Some(LATER_WAIT));
    instance.check_successor();
    instance.check_data();
}

for_releases!(V0_7.., a_won_or_completed_recovery_keeps_its_cluster_and_data);

fn a_won_or_completed_recovery_keeps_its_cluster_and_data(release: Release) {
    for stage in ["survivor", "recovered"] {
        let instance = resume(release, stage, Some(LATER_WAIT));
        instance.check_same_cluster();
        instance.check_data();
    }
}

for_releases!(V0_7.., a_cluster_recovered_without_a_tree_continues_with_and_without_its_setting);

fn a_cluster_recovered_without_a_tree_continues_with_and_without_its_setting(release: Release) {
    for (stage, wait) in [("recovered-empty", Some(LATER_WAIT)), ("turned-off", None)] {
        let instance = resume(release, stage, wait);
        instance.check_same_cluster();
        instance.check_empty();
    }
}

for_releases!(
    V0_7..,
    an_empty_instance_replaces_a_record_with_a_finite_wait_and_knows_the_downtime
);

fn an_empty_instance_replaces_a_record_with_a_finite_wait_and_knows_the_downtime(release: Release) {
    // `None` starts the instance on an empty directory.
    let instance = load(release, "running", Some(FIRST_WAIT)).resume(None);
    instance.check_successor();
    instance.check_empty();
    // The *downtime* is the period between the two clusters. It must start at the time of the last
    // activity in the old record.
    instance.check_downtime();
}

for_releases!(V0_7.., a_backup_of_a_recovered_cluster_serves_without_an_anchor);

fn a_backup_of_a_recovered_cluster_serves_without_an_anchor(release: Release) {
    let backup = fs::read(stores(release).join("recovery/recovered/backup")).expect("the backup");
    let data = tempfile::tempdir().expect("a directory");
    let id = NodeId::new(1).expect("not 0");
    let config = Config::restoring(ClusterId::named("restored"), id, [id], [backup.into()]);
    let config = config.found_at_once(true).build().expect("a valid backup");
    let mut cluster = open([config], |_| data.path().into());
    let service = Service::new(cluster.client(id));
    // The writer left the counter at 41.
    assert_eq!(cluster.finish(service.counter("/recipes/counter").add(1)), Ok(42));
    assert_eq!(cluster.status(id).recover_after, None);
}

/// Resumes a stage with `wait` as the option, and checks that this is the setting.
fn resume(release: Release, stage: &str, wait: Option<Duration>) -> Instance {
    let instance = load(release, stage, wait).resume(Some("data"));
    instance.check_setting(wait);
    instance
}

fn load(release: Release, stage: &str, recover_after: Option<Duration>) -> Stage {
    let mut stage = Stage::load(release, &format!("recovery/{stage}"));
    stage.recover_after = recover_after;
    stage
}

/// The setting with which the writer founded its cluster.
const FIRST_WAIT: Duration = Duration::from_secs(20);
/// The setting from the stage `changed` on.
const LATER_WAIT: Duration = Duration::from_secs(24);

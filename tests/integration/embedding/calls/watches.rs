//! Watched subtrees and followed elections.

use quorate::{Zxid, options::Limits, tree::Lineage};

use super::*;

impl Cluster {
    #[track_caller]
    fn loaded(&mut self, call: CallId) -> Vec<(String, Bytes)> {
        match self.event(call) {
            Event::Loaded { view, .. } => {
                view.subtree(&path("/w")).unwrap().map(|it| (it.0.to_string(), it.1)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the position and the data of the next change.
    #[track_caller]
    fn changed(&mut self, call: CallId) -> ((Lineage, Zxid), Bytes) {
        match self.event(call) {
            Event::Changed { position, mut changes, .. } => {
                (position, changes.pop().unwrap().after.unwrap().data)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_watch_sees_the_calls_before_it_as_state_and_those_after_it_as_changes() {
    let mut cluster = Cluster::ready();
    let node = cluster.node(1);
    node.put("/w/a", "before").unwrap();
    let watch = node.watch_tree("/w").unwrap();
    node.put("/other", "").unwrap();
    node.put("/w/a", "after").unwrap();
    assert_eq!(cluster.loaded(watch), [("/w".into(), "".into()), ("/w/a".into(), "before".into())]);
    assert_eq!(cluster.changed(watch).1, "after");
    cluster.node(1).release(watch);
    assert_eq!(cluster.event(watch), Event::Released { call: watch });
    cluster.put("/w/a", "unseen");
    cluster.run(SECOND);
    assert!(!cluster.has_event(watch));
}

#[test]
fn a_watch_resumes_on_another_node_or_starts_from_the_present_state() {
    let mut cluster = Cluster::ready_with(|config| {
        let mut limits = Limits::default();
        limits.history_count_max = 50;
        config.limits(limits)
    });
    let first = cluster.node(1).watch_tree("/w").unwrap();
    assert_eq!(cluster.loaded(first), []);
    cluster.put("/w", "1");
    let (position, _) = cluster.changed(first);
    cluster.put("/w", "2");
    let resumed = cluster.node(2).resume_watch("/w", position).unwrap();
    assert_eq!(cluster.changed(resumed).1, "2");

    let ahead = (position.0, Zxid::new(1 << 40));
    for _ in 0..200 {
        cluster.put("/w", "3");
    }
    for position in [position, ahead] {
        let late = cluster.node(2).resume_watch("/w", position).unwrap();
        assert_eq!(cluster.loaded(late), [("/w".into(), "3".into())]);
    }
}

#[test]
fn a_watch_on_a_restarted_node_starts_with_the_latest_state() {
    let mut cluster = Cluster::ready();
    cluster.paused.insert(1);
    cluster.put("/w", "latest");
    cluster.restart(1);
    cluster.paused.clear();
    let watch = cluster.node(1).watch_tree("/w").unwrap();
    assert_eq!(cluster.loaded(watch), [("/w".into(), "latest".into())]);
}

#[test]
fn a_watch_shows_nothing_that_an_acl_hides() {
    let mut cluster = Cluster::ready();
    cluster.put("/w/secret", "hidden");
    cluster.restrict("/w/secret", Rights::WRITE);
    let [denied, watch] = ["/w/secret", "/w"].map(|at| cluster.node(1).watch_tree(at).unwrap());
    assert!(is_denied(&cluster.failure(denied)));
    assert_eq!(cluster.loaded(watch), [("/w".into(), "".into())]);
    cluster.put("/w/secret", "still hidden");
    cluster.put("/w/open", "shown");
    assert_eq!(cluster.changed(watch).1, "shown");
}

#[test]
fn a_watch_starts_again_when_an_acl_hides_or_reveals_znodes() {
    let mut cluster = Cluster::ready();
    cluster.put("/w/part/child", "");
    let watch = cluster.node(1).watch_tree("/w").unwrap();
    assert_eq!(cluster.loaded(watch).len(), 3);
    cluster.restrict("/w/part", Rights::WRITE);
    assert_eq!(cluster.loaded(watch).len(), 1);
    cluster.restrict("/w/part", Rights::READ);
    assert!(matches!(cluster.event(watch), Event::Changed { .. }));
    assert_eq!(cluster.loaded(watch).len(), 3);
    cluster.restrict("/w", Rights::WRITE);
    assert!(is_denied(&cluster.failure(watch)));
}

#[test]
fn a_follower_learns_of_each_leader_and_of_its_new_value() {
    let mut cluster = Cluster::ready();
    let call = cluster.node(0).follow_leader("/leader").unwrap();
    let expect = |cluster: &mut Cluster, leader: Option<(&'static str, &Fence)>| {
        let leader = leader.map(|(value, fence)| (value.into(), fence.token()));
        assert_eq!(cluster.event(call), Event::Leader { call, leader });
    };
    expect(&mut cluster, None);
    let first = cluster.node(1).join_election("/leader", "first").unwrap();
    let fence = cluster.acquired(first);
    expect(&mut cluster, Some(("first", &fence)));
    let second = cluster.node(2).join_election("/leader", "second").unwrap();
    cluster.run(SECOND);

    let proclaim = Op::Set { path: fence.znode().clone(), data: "moved".into(), version: None };
    cluster.node(1).txn_fenced(&fence, proclaim.into()).unwrap();
    expect(&mut cluster, Some(("moved", &fence)));
    cluster.node(1).release(first);
    let fence = cluster.acquired(second);
    expect(&mut cluster, Some(("second", &fence)));
    cluster.node(2).release(second);
    expect(&mut cluster, None);
}

//! Changes of the voters of a running cluster, and the causes for which instances cannot meet.

use std::{collections::BTreeSet, path::Path, time::Duration};

use fixtures::cluster::patient;
use quorate::{
    Client, Consistency::Linearizable, Error, Member, error::SubmitError, member::Builder,
    tcp::ClusterSecret,
};
use testkit::{ports, wait};

fn addresses<const N: usize>() -> [String; N] {
    [(); N].map(|()| ports::socket_address().to_string())
}

fn builder(data: &Path, listen: &str, founders: &[String]) -> Builder {
    let builder = Member::builder("voters").data(data.join(listen.replace(':', "-")));
    builder.listen(listen).founders(founders).found_at_once(true).configure(patient)
}

fn start(data: &Path, listen: &str, founders: &[String]) -> Member {
    builder(data, listen, founders).start().expect("it starts")
}

fn votes(member: &Member) -> bool {
    member.get("/").wait().expect("the cluster serves");
    let status = member.client().status().wait().expect("it runs");
    status.members[&status.id].voter
}

fn refusal(client: &Client, voters: &[&String]) -> String {
    match client.set_voters(voters, wait::DEADLINE).wait() {
        Err(Error::VotersNotSet { why, .. }) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_cluster_grows_replaces_a_dead_voter_and_shrinks_without_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let all @ [a, b, c, d] = &addresses();
    let founders = &all[..1];
    let first = start(data.path(), a, founders);
    first.put("/kept", "yes").wait().unwrap();
    let [second, third] = [b, c].map(|address| start(data.path(), address, founders));
    second.ready().wait().unwrap();
    second.client().set_voters([a, b, c], wait::DEADLINE).wait().unwrap();
    assert!([&first, &second, &third].into_iter().all(votes));
    wait::until("the outdated founders are reported", || {
        first.health().warnings.iter().any(|warning| warning.contains("stays in force"))
    });

    drop(third);
    let remote = Client::connect([a, b]).start().unwrap();
    let denied = remote.set_voters([a], wait::DEADLINE).wait().unwrap_err();
    assert!(denied.to_string().contains("permission denied"), "{denied}");
    assert!(refusal(first.client(), &[a, b, d]).contains(&format!("no member at {d}")));
    let fourth = start(data.path(), d, founders);
    first.client().set_voters([a, b, d], wait::DEADLINE).wait().unwrap();
    assert!(votes(&fourth));
    assert_eq!(fourth.client().status().wait().unwrap().members.len(), 3);

    fourth.client().set_voters([d], wait::DEADLINE).wait().unwrap();
    drop((first, second, fourth));
    // Its builder still lists only the first instance.
    let fourth = start(data.path(), d, founders);
    assert_eq!(fourth.get("/kept").wait().unwrap().unwrap(), "yes");
    let listed = fourth.client().status().wait().unwrap().voter_list.addresses;
    assert_eq!(listed, BTreeSet::from([d.clone()]));
}

#[test]
fn a_list_that_names_an_instance_twice_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let founders @ [a] = &addresses();
    let member = start(data.path(), a, founders);
    let alias = a.replace("127.0.0.1", "localhost");
    assert!(refusal(member.client(), &[a, &alias]).contains("the same instance"));
    let eight = (1..=8).map(|port| format!("a:{port}")).collect();
    for invalid in [vec![], vec![a.clone(), a.clone()], vec!["a".into()], vec!["a:0".into()], eight]
    {
        let result = member.client().set_voters(&invalid, wait::DEADLINE).wait();
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{invalid:?}: {result:?}");
    }
}

#[test]
fn a_founder_that_cannot_reach_its_advertised_address_starts() {
    let data = tempfile::tempdir().unwrap();
    let [listen, public] = addresses();
    let builder = builder(data.path(), &listen, std::slice::from_ref(&public));
    let member = builder.advertise(&public).start().unwrap();
    member.put("/up", "").wait().unwrap();
}

#[test]
fn a_newcomer_that_the_leader_cannot_reach_says_so() {
    let data = tempfile::tempdir().unwrap();
    let all @ [a, b, closed] = &addresses();
    let founder = start(data.path(), a, &all[..1]);
    founder.ready().wait().unwrap();
    let newcomer = builder(data.path(), b, &all[..1]).advertise(closed).start().unwrap();
    wait::until("the cause is named", || {
        newcomer.waiting().is_some_and(|why| why.contains(&format!("cannot connect to {closed}")))
    });
}

#[test]
fn a_founder_that_listens_in_the_other_address_family_says_so() {
    let data = tempfile::tempdir().unwrap();
    let [listen] = addresses();
    let member = start(data.path(), &listen, &[listen.replace("127.0.0.1", "[::1]")]);
    wait::until("the cause is named", || {
        member.waiting().is_some_and(|why| why.contains("listen on [::]:"))
    });
}

#[test]
fn every_instance_names_the_rescue_after_a_majority_has_lost_its_disks() {
    let data = tempfile::tempdir().unwrap();
    let founders = &addresses::<3>();
    let [survivor, second, third] = founders.each_ref().map(|at| start(data.path(), at, founders));
    survivor.put("/up", "").wait().unwrap();
    drop((second, third));
    let _empty = [1, 2].map(|at| start(&data.path().join("new"), &founders[at], founders));
    for address in founders {
        wait::until("the remedy is named", || {
            let status = Client::connect([address]).start().unwrap().status().wait();
            let waiting = status.ok().and_then(|status| status.waiting);
            waiting.is_some_and(|waiting| waiting.to_string().contains("quorate rescue"))
        });
    }
}

#[test]
fn a_wrong_secret_fails_before_the_timeout() {
    let data = tempfile::tempdir().unwrap();
    let all @ [a, _] = &addresses();
    let secret = |text: &str| ClusterSecret::new(text.repeat(16)).unwrap();
    let _member = builder(data.path(), a, &all[..1]).secret(secret("a")).start().unwrap();
    // Nothing listens at the second address.
    let client = Client::connect(all).secret(secret("b"));
    let client = client.request_timeout(Duration::from_secs(3_600)).start().unwrap();
    let result = quorate::Service::new(client).put("/a", "").wait_timeout(wait::DEADLINE);
    assert!(
        matches!(result, Some(Err(Error::Submit(SubmitError::NotAuthenticated { .. })))),
        "{result:?}"
    );
}

#[test]
fn a_pinned_client_does_not_move_to_another_member() {
    let data = tempfile::tempdir().unwrap();
    let all @ [a, b, c] = &addresses();
    let [first, second, third] = [a, b, c].map(|address| start(data.path(), address, all));
    let connect = Client::connect([a]).request_timeout(Duration::from_secs(1));
    let pinned = quorate::internal::pinned(connect).start().unwrap();
    second.ready().wait().unwrap();
    wait::until_ok("a read", || pinned.exists(&"/".parse().unwrap(), Linearizable).wait());
    drop(first);
    third.get("/").wait().unwrap();
    assert!(pinned.status().wait().is_err());
}

#[test]
fn a_newcomer_that_cannot_join_is_refused_with_the_remedy() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = &addresses();
    let first = start(data.path(), a, std::slice::from_ref(a));
    first.ready().wait().unwrap();
    let _second = builder(data.path(), b, &[b.clone(), c.clone()]).start().unwrap();
    let why = refusal(first.client(), &[b]);
    assert!(why.contains("has not joined"), "{why}");
}

#[test]
fn a_founder_whose_own_address_has_the_other_family_says_so() {
    let data = tempfile::tempdir().unwrap();
    let [a, b] = &addresses();
    let founders = [a.replace("127.0.0.1", "[::1]"), b.clone()];
    let member = start(data.path(), a, &founders);
    wait::until("the hint", || member.waiting().is_some_and(|why| why.contains("listen on [::]")));
}

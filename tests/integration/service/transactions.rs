//! Transactions that are written as closures.

use std::{cell::Cell, rc::Rc, time::Duration};

use futures_util::future::{try_join, try_join_all};
use quorate::{
    Bytes, Error, Service,
    service::Transaction,
    tree::{Acl, Check, Guard, Op, OpError, Outcome, Rights, Txn},
};

use super::fixture::*;

async fn number(tx: &Transaction, path: &str) -> Result<i64, Error> {
    let data = tx.get(path).await?;
    Ok(data.map_or(0, |data| str::from_utf8(&data).unwrap().parse().unwrap()))
}

async fn add(tx: &Transaction, path: &str, delta: i64) -> Result<(), Error> {
    tx.put(path, (number(tx, path).await? + delta).to_string())
}

fn fill(sim: &mut Sim, service: &Service, count: usize) {
    let put = |at| Op::Put { path: path(&format!("/many/{at}")), data: "0".into() };
    sim.wait(service.txn(Txn::all((0..count).map(put)))).unwrap();
}

#[test]
fn each_change_to_what_was_read_runs_the_closure_again() {
    on_member_and_remote(|mut sim| {
        let (service, rival) = (sim.service(sim.local), sim.service(sim.peer));
        for (written, runs) in [
            ("/value", 2),
            ("/absent", 2),
            ("/list/a", 2),
            ("/list/new", 2),
            ("/empty/new", 2),
            ("/missing/new", 2),
            ("/list/a/grandchild", 1),
            ("/list", 1),
            ("/other", 1),
        ] {
            for name in ["/absent", "/list", "/empty", "/missing"] {
                sim.wait(rival.delete_tree(name)).unwrap();
            }
            for name in ["/value", "/list/a", "/empty"] {
                sim.wait(rival.put(name, "old")).unwrap();
            }
            let count = Cell::new(0);
            let result = sim.wait(service.transact(async |tx| {
                try_join(tx.get("/value"), tx.get("/absent")).await?;
                try_join_all(["/list", "/empty", "/missing"].map(|name| tx.list(name))).await?;
                if count.replace(count.get() + 1) == 0 {
                    rival.put(written, "new").await?;
                }
                tx.put("/result", written)
            }));
            assert_eq!((result, count.get()), (Ok(()), runs), "{written}");
            assert_eq!(sim.read("/result"), value(written));
        }
    });
}

#[test]
fn all_reads_see_the_moment_of_the_first_and_add_nothing_to_the_log() {
    on_member_and_remote(|mut sim| {
        let (service, rival) = (sim.service(sim.local), sim.service(sim.peer));
        for name in ["/changed", "/deleted", "/recreated", "/grown/a", "/edited/a", "/gone/a"] {
            sim.wait(rival.put(name, "old")).unwrap();
        }
        let result = sim.wait(service.transact(async |tx| {
            assert_eq!(tx.get("/first").await?, None);
            for name in ["/deleted", "/recreated", "/gone"] {
                rival.delete_tree(name).await?;
            }
            for name in ["/changed", "/changed", "/recreated", "/new/a", "/grown/b", "/edited/a"] {
                rival.put(name, "new").await?;
            }
            // The member of the transaction has these writes afterwards.
            service.get("/").await?;
            for name in ["/changed", "/deleted", "/recreated"] {
                assert_eq!(tx.get(name).await?, value("old"), "{name}");
            }
            assert_eq!((tx.get("/new/a").await?, tx.list("/new").await?.len()), (None, 0));
            for name in ["/grown", "/edited", "/gone"] {
                assert_eq!(tx.list(name).await?, [("a".into(), "old".into())].into(), "{name}");
            }
            Ok::<_, Error>(service.client().status().await?.zxid)
        }));
        assert_eq!(result, Ok(sim.wait(service.client().status()).unwrap().zxid));
    });
}

#[test]
fn a_run_whose_moment_has_left_the_history_is_repeated_only_if_it_must() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/list/same", "same")).unwrap();
        let runs = Cell::new(0);
        let result = sim.wait(service.transact(async |tx| {
            tx.get("/first").await?;
            if runs.replace(runs.get() + 1) == 0 {
                for _ in 0..20 {
                    service.put("/large", vec![0; 1_000_000]).await?;
                }
            }
            assert_eq!(tx.get("/list/same").await?, value("same"));
            assert_eq!(tx.get("/list/absent").await?, None);
            assert_eq!(tx.list("/list").await?.len(), 1);
            // Even a closure that ignores the error does not get to act on it.
            Ok::<_, Error>(tx.get("/large").await.is_ok())
        }));
        assert_eq!((result, runs.get()), (Ok(true), 2));
    });
}

#[test]
fn a_transaction_sees_its_own_writes() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        for name in ["/a/kept", "/a/deleted", "/a/parent", "/a/renewed"] {
            sim.wait(service.put(name, "old")).unwrap();
        }
        let list = async |tx: &Transaction| try_join(tx.list("/a"), tx.get("/a/new/b")).await;
        let inside = sim.wait(service.transact(async |tx| {
            let earlier = try_join(tx.get("/a/deleted"), tx.list("/a"));
            tx.delete("/a/deleted")?;
            tx.delete("/a/renewed")?;
            for name in ["/a/parent/b", "/a/renewed/b", "/a/new/b"] {
                tx.put(name, vec![0; 600_000])?;
                tx.put(name, "new")?;
            }
            let (data, children) = earlier.await?;
            assert_eq!((data, children.get("deleted").cloned()), (value("old"), value("old")));
            list(&tx).await
        }));
        let expected = [("kept", "old"), ("new", ""), ("parent", "old"), ("renewed", "")];
        let expected = expected.map(|(name, data)| (name.to_owned(), Bytes::from(data))).into();
        assert_eq!(inside, Ok((expected, value("new"))));
        assert_eq!(sim.wait(service.transact(async |tx| list(&tx).await)), inside);
    });
}

#[test]
fn an_error_writes_nothing_and_a_leaked_handle_fails() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let result = sim.wait(service.transact(async |tx| {
            tx.put("/a", "1")?;
            Err::<(), Box<dyn std::error::Error>>("refused".into())
        }));
        assert_eq!(result.unwrap_err().to_string(), "refused");

        sim.wait(service.put("/parent/child", "")).unwrap();
        let result = sim.wait(service.transact(async |tx| {
            tx.put("/a", "1")?;
            tx.delete("/parent")
        }));
        assert!(matches!(result.unwrap_err().op(), Some(OpError::NotEmpty { .. })));

        let leaked = sim.wait(service.transact(async |tx| Ok::<_, Error>(tx))).unwrap();
        assert!(leaked.put("/a", "1").is_err());
        assert_eq!(sim.read("/a"), None);
    });
}

#[test]
fn a_thousand_reads_are_checked_and_the_limit_is_named() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        fill(&mut sim, &service, Transaction::READS_MAX - 1);
        let (term, _lock) = sim.hold(&service, "/lock");
        let runs = Cell::new(0);
        let result = sim.wait(term.transact(async |tx| {
            try_join_all((0..1_000).map(|at| tx.get(format!("/many/{at}")))).await?;
            if runs.replace(runs.get() + 1) == 0 {
                service.put("/many/999", "1").await?;
            }
            tx.put("/count", tx.list("/many").await?.len().to_string())
        }));
        assert_eq!((result, runs.get(), sim.read("/count")), (Ok(()), 2, value("8191")));

        let read = async |tx: Transaction| try_join(tx.list("/many"), tx.get("/count")).await;
        let error = sim.wait(service.transact(read)).unwrap_err().to_string();
        assert!(error.contains("8193") && error.contains("at most 8192"), "{error}");
        let write =
            async |tx: Transaction| (0..12_000).try_for_each(|at| tx.put(format!("/{at}"), ""));
        let error = sim.wait(service.transact(write)).unwrap_err().to_string();
        assert!(error.contains("12000") && error.contains("split the transaction"), "{error}");
    });
}

#[test]
fn a_slow_transaction_is_not_starved_by_fast_ones() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        fill(&mut sim, &service, 20);
        let commits = Rc::new(Cell::new(0));
        let _fast = [sim.service(sim.peer), service.clone()].map(|service| {
            let commits = Rc::clone(&commits);
            sim.spawn(async move {
                for step in 0_u64.. {
                    let name = format!("/many/{}", (step * 7 + commits.get()) % 20);
                    service.transact(async |tx| add(&tx, &name, 1).await).await.unwrap();
                    commits.set(commits.get() + 1);
                    service.sleep(SECOND / 10).await.unwrap();
                }
            })
        });
        sim.run_for(SECOND);
        let slow = service.transact(async |tx| {
            let all = tx.list("/many").await?;
            service.sleep(Duration::from_millis(700)).await?;
            tx.put("/count", all.len().to_string())
        });
        assert_eq!(sim.wait(slow), Ok(()));
        let before = commits.get();
        sim.run_for(SECOND);
        assert!(commits.get() > before + 10);
    });
}

#[test]
fn a_transaction_with_priority_delays_only_the_writers_of_its_tables() {
    for may_lock in [true, false] {
        on_member_and_remote(|mut sim| {
            let (service, other) = (sim.service(sim.local), sim.service(sim.peer));
            if !may_lock {
                let locks = path("/quorate-updates");
                sim.wait(service.put(&locks, "")).unwrap();
                sim.wait(service.client().set_acl(&locks, acl_without(Rights::CREATE), None))
                    .unwrap();
            }
            let longest_wait = Rc::new(Cell::new(Duration::ZERO));
            let rival = if may_lock { &other } else { &service };
            let writers = [(rival, "/a/x"), (rival, "/b/y"), (&other, "/c/z"), (&service, "/d/z")];
            let _writers = writers.map(|(service, name)| {
                let (service, longest_wait) = (service.clone(), Rc::clone(&longest_wait));
                sim.spawn(async move {
                    loop {
                        let start = service.now();
                        service.transact(async |tx| add(&tx, name, 1).await).await.unwrap();
                        if name.ends_with('z') {
                            longest_wait.set(longest_wait.get().max(service.now() - start));
                        }
                        service.sleep(SECOND / 2).await.unwrap();
                    }
                })
            });
            let slow = service.transact(async |tx| {
                let sum = number(&tx, "/a/x").await? + number(&tx, "/b/y").await?;
                service.sleep(2 * SECOND).await?;
                tx.put("/sum", sum.to_string())
            });
            assert_eq!(sim.wait(slow), Ok(()));
            sim.run_for(SECOND);
            assert!(longest_wait.get() < SECOND, "{longest_wait:?}");
        });
    }
}

#[test]
fn concurrent_transfers_apply_once_across_a_failover() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let transfers = (0..40).map(move |at| {
            service.transact(move |tx| async move {
                add(&tx, &format!("/accounts/{}", at % 4), -1).await?;
                add(&tx, "/accounts/all", 1).await
            })
        });
        let transfers = sim.spawn(try_join_all(transfers));
        sim.run_for(Duration::from_millis(20));
        sim.crash(sim.peer, SECOND);
        sim.join(transfers).unwrap();
        sim.await_start(sim.peer);
        assert_eq!([sim.read("/accounts/all"), sim.read("/accounts/3")], ["40", "-10"].map(value));
    });
}

#[test]
fn a_hidden_znode_fails_the_read_and_a_hidden_parent_does_not() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let restrict = |name, acl| service.client().set_acl(&path(name), acl, None);
        for name in ["/open/hidden", "/closed/open"] {
            sim.wait(service.put(name, "1")).unwrap();
        }
        for name in ["/open/hidden", "/closed"] {
            sim.wait(restrict(name, acl_without(Rights::READ))).unwrap();
        }
        let is_denied = |error: Error| matches!(error.op(), Some(OpError::NoAuth { .. }));
        let result = sim.wait(service.transact(async |tx| {
            assert!(is_denied(tx.get("/open/hidden").await.unwrap_err()));
            assert!(is_denied(tx.list("/open").await.unwrap_err()));
            add(&tx, "/closed/open", 1).await?;
            add(&tx, "/closed/absent", 1).await?;
            // The value of the snapshot stays hidden.
            restrict("/open/hidden", Acl::open()).await?;
            service.put("/open/hidden", "2").await?;
            Ok::<_, Error>(tx.get("/open/hidden").await.is_ok_and(|data| data == value("2")))
        }));
        assert_eq!((result, sim.read("/closed/open")), (Ok(false), value("2")));
    });
}

#[test]
fn the_commit_of_a_term_is_fenced_and_the_fence_takes_no_guard() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let (term, _lock) = sim.hold(&service, "/lock");
        let absent =
            |at| Guard { path: path(&format!("/absent/{at}")), check: Check::Exists(false) };
        let guarded = |txn| (0..Txn::GUARDS_MAX).map(absent).fold(txn, Txn::guard);
        let put = Op::Put { path: path("/a"), data: "1".into() };
        let one = sim.wait(term.txn(guarded(Txn::new(put.clone())))).unwrap().outcome;
        assert!(matches!(one, Outcome::Created { .. }), "{one:?}");
        let all = sim.wait(term.txn(guarded(Txn::all([put])))).unwrap().outcome;
        assert!(matches!(all, Outcome::Txn { results, .. } if results.len() == 1));
        let missing = Txn::new(Op::Delete { path: path("/missing"), version: None });
        let error = sim.wait(term.txn(guarded(missing))).unwrap_err();
        assert!(matches!(error.op(), Some(OpError::NoNode { .. })), "{error}");

        let rival = sim.service(sim.peer);
        let result = sim.wait(term.transact(async |tx| {
            add(&tx, "/a", 1).await?;
            rival.delete(term.fence().path).await
        }));
        assert!(matches!(result, Err(Error::TermLost { .. })), "{result:?}");
        assert_eq!(sim.read("/a"), value("1"));
    });
}

#[test]
fn a_transaction_runs_on_threads_and_in_spawned_tasks() {
    let (_cluster, member) = Members::single();
    let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
    concurrently([(*member).clone(), connect(&member)], |service| {
        let append = |tx: Transaction| {
            let old = tx.get("/log").wait()?.unwrap_or_default();
            tx.put("/log", [&old[..], b"x"].concat())
        };
        (0..20).for_each(|_| service.transact_blocking(append).unwrap());
        let task = runtime.spawn(async move {
            let name = String::from("/count");
            service.transact(async |tx| add(&tx, &name, 1).await).await
        });
        runtime.block_on(task).unwrap().unwrap();
    });
    assert_eq!(member.get("/log").wait().unwrap().unwrap().len(), 40);
    assert_eq!(member.get("/count").wait().unwrap(), value("2"));
}

#[test]
fn a_new_holder_has_the_writes_of_the_previous_one() {
    on_member_and_remote(|mut sim| {
        let (service, rival) = (sim.service(sim.local), sim.service(sim.peer));
        let followed = sim.wait(service.follow_tree("/records")).unwrap();
        let mut mirror = sim.wait(service.mirror("/records")).unwrap();
        for round in 1..=5 {
            let (term, lock) = sim.hold(&rival, "/lock");
            let next = sim.spawn(service.lock("/lock").acquire());
            sim.run_for(SECOND);
            let put = |at| term.put(format!("/records/{round}-{at}"), vec![0; 10_000]);
            sim.wait(try_join_all((0..300).map(put))).unwrap();
            drop(lock);
            let _held = sim.join(next).unwrap();
            assert_eq!(followed.error(), None);
            assert_eq!(followed.latest().len(), 1 + round * 300);
            mirror.next_timeout(Duration::ZERO).unwrap().unwrap();
            assert_eq!(mirror.znodes().len(), 1 + round * 300);
        }
    });
}

#[cfg(feature = "serde")]
#[test]
fn a_typed_mirror_reports_a_bad_value_and_keeps_the_last_good_one() {
    use quorate::tree::DifferenceKind::{Changed, Created, Deleted};
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/limits/never", "?")).unwrap();
        sim.wait(service.transact(async |tx| tx.put_json("/limits/a/b", &1))).unwrap();
        let mut mirror = sim.wait(service.mirror_json::<u32>("/limits")).unwrap();
        let bad_path = |error| match error {
            Error::Decode { path, .. } => path.to_string(),
            error => panic!("{error}"),
        };
        assert_eq!(bad_path(sim.wait(mirror.changed()).unwrap_err()), "/limits/never");
        assert!(mirror.values().is_empty() && matches!(mirror.error(), Some(Error::Behind { .. })));
        assert_eq!(sim.wait(mirror.changed()).unwrap()[0].kind, Created);
        let list = async |tx: Transaction| tx.list_json::<u32>("/limits").await;
        assert_eq!(bad_path(sim.wait(service.transact(list)).unwrap_err()), "/limits/never");
        sim.wait(service.delete("/limits/never")).unwrap();
        assert_eq!(sim.wait(service.transact(list)), Ok([].into()));

        for reported in [true, false] {
            sim.wait(service.put("/limits/a/b", "-1")).unwrap();
            assert_eq!(mirror.next_timeout(Duration::ZERO).is_some_and(|it| it.is_err()), reported);
            assert!(mirror.next_timeout(Duration::ZERO).is_none());
        }
        assert_eq!(bad_path(mirror.error().unwrap()), "/limits/a/b");
        assert_eq!(*mirror.values(), [(path("/limits/a/b"), 1)].into());

        sim.wait(service.put("/limits/a/b", "2")).unwrap();
        let change = sim.wait(mirror.changed()).unwrap().remove(0);
        assert!(matches!(change.kind, Changed { data: true, .. }));
        assert_eq!((change.before, change.after, mirror.error()), (Some(1), Some(2), None));
        sim.wait(service.delete("/limits/a/b")).unwrap();
        assert_eq!(sim.wait(mirror.changed()).unwrap()[0].kind, Deleted);
    });
}

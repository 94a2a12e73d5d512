//! Tests that need a process of their own: a global logger, a `fork`, and other programs.

#![expect(clippy::unwrap_used, reason = "a failed setup fails the test")]

use std::{
    sync::{Mutex, RwLock},
    time::Duration,
};

use quorate::{Member, member::Builder};
use testkit::ports;

/// Held exclusively during a fork, because the child would inherit the locks of other threads.
static FORKING: RwLock<()> = RwLock::new(());

fn sole_voter(data: &std::path::Path, address: &str) -> Builder {
    Member::builder("orders").data(data).listen(address).founders([address]).found_at_once(true)
}

#[cfg(feature = "tracing")]
#[test]
fn a_warning_reaches_an_application_that_uses_log() {
    struct Lines(Mutex<Vec<String>>);

    impl log::Log for Lines {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &log::Record<'_>) {
            self.0.lock().unwrap().push(format!("{} {}", record.target(), record.args()));
        }

        fn flush(&self) {}
    }

    static LINES: Lines = Lines(Mutex::new(Vec::new()));
    let _shared = FORKING.read().unwrap();
    log::set_logger(&LINES).unwrap();
    log::set_max_level(log::LevelFilter::Warn);
    let member = Member::standalone().start().unwrap();
    member.lead_blocking("/job", |_| Err::<(), _>("no database")).unwrap_err();
    let lines = LINES.0.lock().unwrap().clone();
    let is_expected = |line: &String| line.starts_with("quorate ") && line.contains("no database");
    assert!(lines.iter().any(is_expected), "{lines:?}");
}

/// Runs `child` in a forked process, and returns a function that says whether it has succeeded.
#[cfg(unix)]
fn in_child(child: impl FnOnce()) -> impl FnOnce() -> bool {
    use rustix::process::{Pid, WaitOptions, waitpid};
    let fork::Fork::Parent(pid) = fork::fork().unwrap() else {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child));
        std::process::exit(i32::from(result.is_err()));
    };
    move || {
        let (_, status) = waitpid(Pid::from_raw(pid), WaitOptions::empty()).unwrap().unwrap();
        status.exit_status() == Some(0)
    }
}

#[cfg(unix)]
#[test]
fn calls_in_the_child_of_a_fork_fail_and_leave_the_parent_alone() {
    use quorate::{Client, Error, Service, member::MemberError, tree::Filter};
    let _exclusive = FORKING.write().unwrap();
    let data = tempfile::tempdir().unwrap();
    let [address] = ports::addresses();
    let member = sole_voter(data.path(), &address).start().unwrap();
    let remote = Service::new(Client::connect([&address]).start().unwrap());
    let services = [member.service().clone(), remote];
    services[1].put("/key", "old").wait().unwrap();
    let mut handles = services.each_ref().map(|service| {
        let watcher = service.client().watch(Filter::Node("/key".parse().unwrap()), None);
        let ids = service.ids("/ids", 100);
        let lock = service.lock(format!("/lock-{}", ids.next().wait().unwrap()));
        let claims = (ids, Some(lock.acquire().wait().unwrap()));
        (watcher.wait().unwrap(), service.follow("/key").wait().unwrap(), claims)
    });

    // A thread may hold a lock at the moment of a fork, and the child then hangs. Idle threads
    // hold none, apart from microseconds in each tick.
    let (_, followed, _) = &mut handles[0];
    followed.get();
    assert_eq!(followed.next_timeout(Duration::from_millis(250)), None);
    let has_succeeded = in_child(|| {
        for (service, (watcher, followed, (ids, held))) in services.iter().zip(&mut handles) {
            assert_eq!(service.put("/key", "child").wait(), Err(Error::Forked));
            assert_eq!(service.get("/key").try_take(), Some(Err(Error::Forked)));
            assert_eq!(service.update("/key", |_| "child").wait(), Err(Error::Forked));
            assert_eq!(service.lead("/leader", async |_| {}).wait(), Err(Error::Forked));
            assert_eq!(service.with_lock_blocking("/lock", |_| ()), Err(Error::Forked));
            assert_eq!(watcher.blocking().next(), Some(Err(Error::Forked)));
            assert_eq!(followed.error(), Some(Error::Forked));
            assert_eq!(ids.next().wait(), Err(Error::Forked));
            let held = held.take().unwrap();
            assert!(!held.term().is_held());
            assert_eq!(held.term().put("/key", "child").wait(), Err(Error::Forked));
            assert_eq!(held.release().wait(), Err(Error::Forked));
        }
        assert!(matches!(member.stop(), Err(MemberError::Forked)));
    });
    assert!(has_succeeded());
    let other = Service::new(Client::connect([&address]).start().unwrap());
    assert_eq!(other.get("/key").wait().unwrap().unwrap(), "old");
}

#[cfg(unix)]
#[test]
fn the_child_of_a_fork_neither_writes_to_a_log_nor_unlocks_it() {
    use quorate::{
        ClusterId, NodeId,
        node::Write,
        wal::{Wal, WalError},
    };
    let _exclusive = FORKING.write().unwrap();
    let data = tempfile::tempdir().unwrap();
    let open = || Wal::open(data.path(), ClusterId::named("orders"), NodeId::new(1).unwrap());
    let mut write = Write::default();
    write.local = Some("record".into());
    let mut wal = Some(open().unwrap().0);
    let has_succeeded = in_child(|| {
        let result = wal.take().unwrap().persist(&write);
        assert!(matches!(result, Err(WalError::Forked { .. })), "{result:?}");
    });
    assert!(has_succeeded());
    assert!(matches!(open(), Err(WalError::Locked { .. })));
    wal.unwrap().persist(&write).unwrap();
}

/// A program that is being started has the same copies until its `exec`.
#[cfg(target_os = "linux")]
#[test]
fn a_stop_frees_the_directory_and_the_port_while_a_child_has_their_descriptors() {
    use std::io::{Read as _, Write as _};
    let _exclusive = FORKING.write().unwrap();
    let data = tempfile::tempdir().unwrap();
    let [address] = ports::addresses();
    let start = || sole_voter(data.path(), &address).reclaim_session(true).start();
    let member = start().unwrap();
    member.put("/key", "value").wait().unwrap();
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    let has_succeeded = in_child(|| reader.read_exact(&mut [0]).unwrap());

    member.stop().unwrap();
    let restarted = start();
    writer.write_all(&[0]).unwrap();
    assert!(has_succeeded());
    assert_eq!(restarted.unwrap().get("/key").wait().unwrap().unwrap(), "value");
}

//! What `status` and `health` say while a cluster with an anchor repairs itself.
//!
//! The anchor is in memory. A *trouble* is a line in which a command explains why the cluster does
//! not serve. Dropping a `Member` stands for the loss of its instance.
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

use std::{
    io,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

use fixtures::cluster::patient;
use quorate::{Member, member::Anchor};
use tempfile::TempDir;
use testkit::wait;

use crate::server::quorate;

/// An anchor whose clones share one record. All its calls fail while `is_down` is set.
#[derive(Clone, Default)]
struct MemoryAnchor {
    record: Arc<Mutex<Option<String>>>,
    is_down: Arc<AtomicBool>,
}

impl Anchor for MemoryAnchor {
    async fn read(&mut self) -> io::Result<Option<String>> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(io::Error::other("it is down"));
        }
        Ok(self.record.lock().unwrap().clone())
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        // This fails if the anchor is down.
        self.read().await?;
        let mut record = self.record.lock().unwrap();
        if record.as_deref() != old {
            return Ok(false);
        }
        *record = Some(new.to_owned());
        Ok(true)
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs the calls of an anchor on this thread, because these tests have no async runtime.
fn block_on(future: impl Future) {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    while future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        thread::park();
    }
}

/// The anchor, the data directories and the options that the instances of a test share.
struct Deployment {
    anchor: MemoryAnchor,
    data: TempDir,
    recover_after: Option<Duration>,
}

impl Deployment {
    fn new(recover_after: Option<Duration>) -> Self {
        Self { anchor: MemoryAnchor::default(), data: TempDir::new().unwrap(), recover_after }
    }

    /// Starts an instance in the directory `name`. A name that was used before restarts it.
    fn start(&self, name: &str) -> Member {
        let mut builder = Member::builder("anchored")
            .data(self.data.path().join(name))
            .listen("127.0.0.1:0")
            // The first instance does not listen for an existing cluster before it founds one.
            // `patient` sets timeouts that a busy machine does not reach.
            .found_at_once(true)
            .configure(patient)
            .anchor(self.anchor.clone(), |calls| thread::spawn(|| block_on(calls)), &["/"]);
        if let Some(wait) = self.recover_after {
            builder = builder.recover_after(wait);
        }
        builder.start().unwrap()
    }

    /// Starts instances, and waits until all of them vote.
    fn start_voters<const N: usize>(&self, names: [&str; N]) -> [Member; N] {
        let members = names.map(|name| {
            let member = self.start(name);
            wait::until_ok("it is ready", || member.health().ready);
            member
        });
        for member in &members {
            wait::until("all vote", || {
                let status = member.client().status().wait().unwrap();
                status.members.values().filter(|entry| entry.voter).count() == N
            });
        }
        members
    }
}

/// Returns the output and the errors of a command.
fn run(member: &Member, arguments: &[&str]) -> String {
    let address = member.transport().local_addr().to_string();
    let output = quorate().args(["--connect", &address]).args(arguments).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Waits until `status` and `health` each report a trouble that contains `expected`, without advice
/// to check certificates, which would mislead because they are not the cause.
fn wait_for_trouble(member: &Member, expected: &str) {
    for command in [&["status"][..], &["health", "--timeout", "2s"]] {
        wait::until_ok(expected, || {
            let text = run(member, command);
            let mut troubles = text.lines().filter(|line| line.starts_with("trouble"));
            let is_explained = troubles.any(|line| line.contains(expected));
            if is_explained && !text.contains("certificates") { Ok(()) } else { Err(text) }
        });
    }
}

#[test]
fn every_instance_says_when_the_recovery_follows() {
    // The wait is too long for the recovery to begin during the test.
    let deployment = Deployment::new(Some(Duration::from_secs(600)));
    let [survivor, second, third] = deployment.start_voters(["1", "2", "3"]);
    drop((second, third));
    let prospect = "a recovery follows once the record has not been renewed for 600s, at about";
    wait_for_trouble(&survivor, prospect);

    // Neither a new instance nor the restarted survivor can finish its start: the first has no
    // node, and the second knows no leader.
    wait_for_trouble(&deployment.start("new"), prospect);
    drop(survivor);
    wait_for_trouble(&deployment.start("1"), prospect);
}

#[test]
fn a_voter_says_that_its_tie_break_waits_for_the_anchor() {
    let deployment = Deployment::new(None);
    let [survivor, lost] = deployment.start_voters(["1", "2"]);
    deployment.anchor.is_down.store(true, Ordering::SeqCst);
    drop(lost);
    wait_for_trouble(&survivor, "waiting for the anchor, which cannot be used");
}

#[test]
fn an_instance_that_cannot_start_says_why() {
    let deployment = Deployment::new(None);
    deployment.anchor.is_down.store(true, Ordering::SeqCst);
    wait_for_trouble(&deployment.start("1"), "it is down");
}

#[test]
fn a_cluster_that_has_started_empty_is_not_called_restored() {
    let deployment = Deployment::new(None);
    let [first] = deployment.start_voters(["1"]);
    let lineage = first.client().status().wait().unwrap().lineage;
    // The last member that leaves *closes* the cluster in the record, so that the next instance
    // starts with an empty tree. The timeout of 6 s is not critical: if it passes on a busy
    // machine, the restart completes the closing.
    let _ = first.leave(Duration::from_secs(6));
    drop(first);

    let [next] = deployment.start_voters(["1"]);
    let status = run(&next, &["status"]);
    assert!(status.contains(&format!(", successor of {lineage}")), "{status}");
}

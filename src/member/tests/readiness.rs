//! `Member::health` of instances that lag, have a full disk, or do not respond.
//!
//! A *probe* here is a call of `health` or `may_stop`, as an orchestrator would make it.

use super::*;
use crate::{
    core::node::NotReady, member::builder::InProcess, storage::wal::MemoryFs,
    transport::tcp::Streams,
};

/// Three founders in this process, with their disks in memory. A member restarts with the same
/// disk.
struct Founders {
    /// The address and the in-process streams of each founder.
    places: Vec<InProcess>,
    disks: [MemoryFs; 3],
}

impl Founders {
    fn new() -> Self {
        let founders = ["a:1", "b:1", "c:1"].map(str::to_owned).to_vec();
        let place = |(address, streams): (&String, Streams)| InProcess {
            address: address.clone(),
            founders: founders.clone(),
            streams,
        };
        let places = founders.iter().zip(Streams::in_process(&founders)).map(place).collect();
        Self { places, disks: [(); 3].map(|()| MemoryFs::new()) }
    }

    fn start(&self, at: usize) -> Member {
        let builder = Builder::in_process("tests", self.places[at].clone(), self.disks[at].clone());
        builder.configure(patient).start().expect("the options are right")
    }

    fn start_all(&self) -> [Member; 3] {
        let all = [0, 1, 2].map(|at| self.start(at));
        ready(&all.each_ref());
        all
    }
}

#[test]
#[ignore = "slow"]
fn a_restarted_instance_is_ready_only_once_it_has_what_it_missed() {
    let founders = Founders::new();
    let [first, _second, third] = founders.start_all();
    drop(third);
    // 10 MiB take the third member a while to fetch, so that it could report readiness too early.
    for number in 0..40 {
        first.put("/bulk", vec![number; 256 << 10]).wait().expect("two are a quorum");
    }
    first.put("/price", "new").wait().expect("two are a quorum");
    let third = founders.start(2);
    ready(&[&third]);
    let path = "/price".parse().expect("a path");
    // A local read shows what the member had applied when it became ready.
    let price = third.client().get(&path, Consistency::Local).wait();
    assert_eq!(price.map(|(data, _)| data), Ok("new".into()));
}

#[test]
fn an_instance_with_a_full_disk_is_alive_but_not_ready_until_it_has_space() {
    let founders = Founders::new();
    let [first, second, third] = founders.start_all();
    founders.disks[2].set_capacity(0);
    let is_full = || third.health().check_ready() == Err(Unhealthy::NotReady(NotReady::DiskFull));
    until("it reports its disk", || is_full().then_some(()));
    until_ok("it is alive", || third.health().alive);
    ready(&[&first, &second]);
    founders.disks[2].set_capacity(1 << 40);
    ready(&[&third]);
}

#[tokio::test]
async fn the_async_probes_leave_the_runtime_free_and_agree_with_the_blocking_ones() {
    let [first, second, third] = Founders::new().start_all();
    until_ok("it may stop", || first.may_stop());
    // A probe gives up after a second, which a busy machine can exceed.
    let agree = async {
        while first.health_async().await.ready.is_err() {}
        while first.may_stop_async().await.is_err() {}
    };
    tokio::time::timeout(DEADLINE, agree).await.expect("the async probes succeed too");
    assert!(second.may_stop_async().await.is_err(), "the first has the permission");

    // A task that blocks makes the member's thread unresponsive.
    let (entered, has_entered) = crossbeam_channel::bounded(1);
    let (resume, resumed) = crossbeam_channel::bounded(1);
    third.client().spawn(async move {
        entered.send(()).expect("the test waits");
        resumed.recv().expect("the test resumes the thread");
    });
    has_entered.recv().expect("the member's thread runs the task");
    let mut probe = Box::pin(third.health_async());
    assert!(futures_util::FutureExt::now_or_never(&mut probe).is_none(), "it does not block");
    assert_eq!(probe.await.check_alive(), Err(Unhealthy::Unresponsive));
    resume.send(()).expect("the task waits");
}

#[test]
#[cfg(feature = "tls-no-provider")]
fn the_health_of_a_member_warns_of_an_expired_certificate() {
    let member = Member::standalone().start().unwrap();
    // The times count from the Unix epoch, so this certificate has long expired.
    let expiry = crate::core::node::CertificateExpiry {
        port: "member",
        ends_at: Duration::ZERO,
        renew_by: Duration::ZERO,
    };
    member.client().shared().mailbox.set_certificate(expiry);
    until("it warns", || {
        member.health().warnings.into_iter().find(|warning| warning.contains("has expired"))
    });
}

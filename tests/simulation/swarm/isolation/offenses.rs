//! Ordinary mistakes of an application, all within the default limits.
//!
//! `Offense::commit` prepares the znodes, and then makes the mistake through a `Client`, or through
//! a `Crowd` of ZooKeeper clients. The counts and sizes are large enough to saturate a link, a
//! member's thread or one of its budgets.

use std::{collections::VecDeque, convert::Infallible, future::pending, time::Duration};

use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::try_join_all;

use super::Way;
use crate::{
    base::{
        op::{Children, CreateMode, Filter, List, Op, Txn},
        path::Path,
    },
    client::{Client, Completion, Error, Session},
    core::request::Consistency,
    service::Service,
    sim::{sleep, swarm::zookeeper::crowd::Crowd},
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Offense {
    /// Many listings of a large directory, and a write behind them.
    Listings,
    /// One deletion of many znodes under many watches.
    WatchedDeletion,
    /// Short transactions that each visit thousands of znodes, and fail.
    HeavyTransactions,
    /// Large writes, each awaited, while one member has a slower link.
    BulkLoad,
    /// More changes of a followed value than the link of its follower carries.
    EventsOfAnotherWriter,
    /// Large writes, each replaced as soon as it has ended.
    RetryLoop,
    /// More small writes at once than a member takes.
    Flood,
    /// Thousands of sessions that are opened at once, and then closed at once.
    BurstOfSessions,
    /// Reads of a large value, in transactions and without.
    LargeReplies,
    /// Large writes at a steady rate, which a quorum can take and one member cannot.
    LastingLoad,
    /// A client follows thousands of values at once.
    ManyFollowers,
    /// Many small writes, while a member with a quarter of a core follows them many times.
    FollowedTrees,
    /// ZooKeeper clients that await each transaction, under the recursive watches of many others.
    WatchedWriters,
    /// Large writes with many in flight, beside jobs with a fast takeover.
    PipelinedLoad,
}

/// The znode with a large value. Another client follows it in [`Offense::EventsOfAnotherWriter`].
const FOLLOWED: &str = "/file";

impl Offense {
    pub(super) const ALL: [Self; 14] = [
        Self::Listings,
        Self::WatchedDeletion,
        Self::HeavyTransactions,
        Self::BulkLoad,
        Self::EventsOfAnotherWriter,
        Self::RetryLoop,
        Self::Flood,
        Self::BurstOfSessions,
        Self::LargeReplies,
        Self::LastingLoad,
        Self::ManyFollowers,
        Self::FollowedTrees,
        Self::WatchedWriters,
        Self::PipelinedLoad,
    ];

    /// Returns the ways in which it can be committed.
    pub(super) fn ways(self) -> &'static [Way] {
        match self {
            // ZooKeeper's protocol has no operation that deletes a subtree, and needs a connection
            // for each session.
            Self::HeavyTransactions | Self::BurstOfSessions => {
                &[Way::Leader, Way::Follower, Way::Client]
            }
            // A remote client might connect to the slower member, which would then limit its rate.
            Self::BulkLoad | Self::EventsOfAnotherWriter | Self::LastingLoad => {
                &[Way::Leader, Way::Follower]
            }
            Self::FollowedTrees => &[Way::Leader, Way::Follower, Way::Client],
            Self::ManyFollowers => &[Way::Client],
            Self::WatchedWriters => &[Way::ZooKeeper],
            _ => &[Way::Leader, Way::Follower, Way::Client, Way::ZooKeeper],
        }
    }

    /// Returns whether the offender watches its own changes.
    pub(super) fn watches(self) -> bool {
        self == Self::WatchedDeletion
    }

    /// Returns whether a single value can occupy a link for longer than a short TTL allows.
    pub(super) fn has_values_over_200_kb(self) -> bool {
        self == Self::RetryLoop
    }

    /// Follows the writes of the offender through the `service` of another machine: with 500 local
    /// copies of the directory, or with one of the value.
    pub(super) async fn follow(self, service: &Service) -> Result<Infallible, Error> {
        if self == Self::FollowedTrees {
            let _trees = try_join_all((0..500).map(|_| service.follow_tree(DIRECTORY))).await?;
            pending().await
        } else {
            let _value = service.follow(FOLLOWED).await?;
            pending().await
        }
    }

    /// Makes the mistake, through `crowd` if there is one, on links of `megabits`. Returns once all
    /// requests are answered.
    pub(super) async fn commit(
        self,
        client: &Client,
        crowd: Option<Crowd>,
        megabits: u64,
    ) -> Result<(), String> {
        let prepared = async {
            let session = client.open_session(TTL).await?;
            // The large value that several offenses read or overwrite. `put` takes a size in bytes.
            session.txn(put(FOLLOWED, 200_000)).await?;
            match self {
                // With their parent, these are the 10,000 znodes that one deletion may remove.
                Self::Listings | Self::WatchedDeletion | Self::HeavyTransactions => {
                    fill(&session, 9_999, 0).await?;
                }
                Self::ManyFollowers => fill(&session, FOLLOWED_VALUES, 6_000).await?,
                Self::FollowedTrees | Self::WatchedWriters => fill(&session, CHANGED, 0).await?,
                _ => {}
            }
            Ok(session)
        };
        let session = prepared.await.map_err(|error: Error| error.to_string())?;
        match crowd {
            Some(crowd) => self.through_port(crowd, &session, megabits).await,
            None if self == Self::LastingLoad => write_steadily(client, &session, megabits).await,
            None => {
                let result = self.through_client(client, &session, megabits).await;
                result.map_err(|error| error.to_string())
            }
        }
    }

    async fn through_client(
        self,
        client: &Client,
        session: &Session,
        megabits: u64,
    ) -> Result<(), Error> {
        // No child is ephemeral, so this listing visits them all and returns none.
        let filtered = || List::of(path(DIRECTORY)).only(Children::Ephemeral);
        let delete = || Op::DeleteTree { path: path(DIRECTORY) };
        // The bytes that the narrow link carries in a second.
        let second = megabits as usize * 125_000;
        match self {
            Self::Listings => {
                let lists = start(500, || session.list(filtered(), Consistency::Local));
                let write = session.txn(put("/small", 1));
                finish(start(500, || client.list(filtered(), Consistency::Local))).await;
                finish(lists).await;
                write.await?;
            }
            Self::WatchedDeletion => {
                let mut watchers = Vec::new();
                // The events of a remote client cross its link, so its number of watches depends on
                // that.
                let count = if client.is_remote() { megabits / 2 } else { 500 };
                for _ in 0..count {
                    watchers.push(client.watch(Filter::Subtree(path(DIRECTORY)), None).await?);
                }
                session.txn(Txn::new(delete())).await?;
            }
            Self::HeavyTransactions => {
                let lists = session.txn(Txn::all((0..2_000).map(|_| Op::List(filtered()))));
                // This fails each transaction after its deletion, so the next has the same work.
                let absent = || Op::Delete { path: path("/absent"), version: None };
                finish(start(60, || client.txn(Txn::all([delete(), absent()])))).await;
                let _ = lists.await;
            }
            Self::BulkLoad => {
                // As much as the narrow link carries in 8 s, and at most 60 MB.
                for _ in 0..(8 * second).min(60_000_000) / 200_000 {
                    session.txn(put(FOLLOWED, 200_000)).await?;
                }
            }
            Self::EventsOfAnotherWriter => {
                // Values of 100,000 bytes, at three times the rate of the narrow link.
                let interval = Duration::from_secs(100_000) / (3 * second as u32);
                for _ in 0..500 {
                    drop(session.txn(put(FOLLOWED, 100_000)));
                    sleep(client, interval).await;
                }
                // The writes were not awaited, so allow them time to finish.
                sleep(client, TTL).await;
            }
            Self::RetryLoop => {
                let until = client.now() + Duration::from_secs(if megabits < 100 { 12 } else { 2 });
                let mut writes = VecDeque::new();
                while client.now() < until {
                    // Keep 60 writes in flight.
                    writes.resize_with(60, || client.txn(put(FOLLOWED, 500_000)));
                    sleep(client, Duration::from_millis(50)).await;
                    writes.retain(|write| !write.is_done());
                }
                finish(writes).await;
            }
            Self::Flood => {
                let mut writes = VecDeque::new();
                // 75,000 writes, while a member takes 65,536 pending requests by default.
                for _ in 0..5 {
                    writes.extend(start(15_000, || client.txn(put("/small", 100))));
                    sleep(client, Duration::from_millis(10)).await;
                }
                finish(writes).await;
            }
            Self::BurstOfSessions => {
                let mut sessions = Vec::new();
                for opening in start(20_000, || client.open_session(TTL)) {
                    sessions.extend(opening.await);
                }
                finish(sessions.into_iter().map(|session| session.close()).collect()).await;
            }
            Self::LargeReplies => {
                let get = || Txn::new(Op::Get { path: path(FOLLOWED) });
                finish(start(100, || session.txn(get()))).await;
                finish(start(200, || client.get(&path(FOLLOWED), Consistency::Local))).await;
            }
            Self::ManyFollowers => {
                let service = Service::with_ttl(client.clone(), TTL);
                let loads: Vec<_> =
                    (0..FOLLOWED_VALUES).map(|number| service.follow(child(number))).collect();
                let mut values = Vec::new();
                for load in loads {
                    values.extend(load.await);
                }
            }
            Self::FollowedTrees => {
                let began = client.now();
                let mut writes = VecDeque::new();
                // 3,000 writes per second, for 10 s.
                for number in 0..30_000 {
                    let due = began + Duration::from_secs(1) * number / 3_000;
                    sleep(client, due.saturating_sub(client.now())).await;
                    writes.push_back(session.txn(put(&child(number % CHANGED), 10)));
                }
                finish(writes).await;
            }
            Self::PipelinedLoad => {
                let mut writes = VecDeque::new();
                // The same amount as in `BulkLoad`, with 64 writes in flight.
                for _ in 0..(8 * second).min(60_000_000) / 200_000 {
                    writes.push_back(session.txn(put(FOLLOWED, 200_000)));
                    if writes.len() == 64 {
                        finish(writes.drain(..1).collect()).await;
                    }
                }
                finish(writes).await;
            }
            Self::LastingLoad | Self::WatchedWriters => unreachable!("{self:?} has its own way"),
        }
        // Requests that have timed out may still be on their way. The offense is over only once a
        // further write has succeeded.
        while let Err(error) = session.txn(put("/small", 1)).await {
            if session.over().is_some() {
                return Err(error);
            }
            sleep(client, Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn through_port(
        self,
        mut crowd: Crowd,
        session: &Session,
        megabits: u64,
    ) -> Result<(), String> {
        match self {
            Self::Listings => {
                crowd.connect(40).await?;
                crowd.get_children(DIRECTORY, 10).await
            }
            Self::WatchedDeletion => {
                crowd.connect(20).await?;
                crowd.watch_subtree(DIRECTORY).await?;
                let delete = Txn::new(Op::DeleteTree { path: path(DIRECTORY) });
                session.txn(delete).await.map_err(|error| error.to_string())?;
                crowd.set_data(FOLLOWED, b"", 1).await
            }
            Self::RetryLoop => {
                crowd.connect(4).await?;
                // At 10 Mbit/s, one round takes up to 9 s. A write that times out closes its
                // connection.
                crowd.set_data(FOLLOWED, &[1; 500_000], 4).await?;
                // A client that has finished early has heard nothing since. It would give up while
                // its next write waits behind those of the others.
                crowd.ping().await?;
                crowd.set_data(FOLLOWED, &[1; 500_000], 4).await
            }
            Self::Flood => {
                crowd.connect(40).await?;
                crowd.set_data(FOLLOWED, &[1; 100], 1_000).await
            }
            Self::LargeReplies => {
                crowd.connect(4).await?;
                crowd.get_data(FOLLOWED, 50).await
            }
            Self::WatchedWriters => {
                crowd.connect(200).await?;
                crowd.watch_subtree(DIRECTORY).await?;
                let paths: Vec<String> = (0..CHANGED).map(child).collect();
                let write = async |mut writer: Crowd| {
                    writer.connect(1).await?;
                    for _ in 0..10 {
                        writer.set_all(&paths).await?;
                    }
                    Ok::<(), String>(())
                };
                let writers = try_join_all((0..8).map(|_| write(crowd.another())));
                let written = async { writers.await.map(drop) };
                // The watching clients keep reading until the writers are done. `listen` returns
                // only if a connection fails.
                written.or(async { Err(crowd.listen().await) }).await?;
                // The response follows all notifications.
                crowd.set_data(FOLLOWED, b"", 1).await
            }
            Self::PipelinedLoad => {
                crowd.connect(4).await?;
                // 6.4 MB at 10 Mbit/s, and 64 MB at 100 Mbit/s.
                for _ in 0..(megabits / 10).min(5) {
                    crowd
                        .set_data(FOLLOWED, &ZEROS[..200_000], if megabits < 100 { 8 } else { 16 })
                        .await?;
                }
                Ok(())
            }
            _ => unreachable!("{self:?} has no such way"),
        }
    }
}

/// Writes values of 100 kB at three times the rate of the narrow link, without awaiting them.
/// Unlike other offenders, this one is promised that its writes succeed soon, because a quorum can
/// take them.
async fn write_steadily(client: &Client, session: &Session, megabits: u64) -> Result<(), String> {
    let interval = Duration::from_secs(100_000) / (3 * 125_000 * megabits as u32);
    let began = client.now();
    let mut writes = VecDeque::new();
    let mut number = 0;
    while number < STEADY_WRITES || !writes.is_empty() {
        if number < STEADY_WRITES {
            writes.push_back((session.txn(put(FOLLOWED, 100_000)), client.now()));
        }
        number += 1;
        sleep(client, (began + interval * number).saturating_sub(client.now())).await;
        while let Some((oldest, sent_at)) = writes.front_mut() {
            if client.now() - *sent_at > HELD_BACK_MAX {
                return Err(format!("its write at {sent_at:.3?} takes over {HELD_BACK_MAX:?}"));
            }
            let Some(result) = oldest.try_take() else { break };
            result.map_err(|error| error.to_string())?;
            writes.pop_front();
        }
    }
    Ok(())
}

/// Creates `count` children of [`DIRECTORY`] with `bytes` each. Each transaction has at most 1,000
/// puts and 200 kB.
async fn fill(session: &Session, count: u32, bytes: usize) -> Result<(), Error> {
    session.create(&path(DIRECTORY), "", CreateMode::Persistent).await?;
    let numbers: Vec<u32> = (0..count).collect();
    for batch in numbers.chunks((200_000 / bytes.max(1)).min(1_000)) {
        let data = Bytes::from_static(&ZEROS[..bytes]);
        let put = |number: &u32| Op::Put { path: path(&child(*number)), data: data.clone() };
        session.txn(Txn::all(batch.iter().map(put))).await?;
    }
    Ok(())
}

fn child(number: u32) -> String {
    format!("{DIRECTORY}/{number}")
}

/// Makes a call `count` times, without waiting.
fn start<T>(count: usize, call: impl FnMut() -> Completion<T>) -> VecDeque<Completion<T>> {
    std::iter::repeat_with(call).take(count).collect()
}

/// Waits for `calls`. The offender is promised no success.
async fn finish<T>(calls: VecDeque<Completion<T>>) {
    for call in calls {
        let _ = call.await;
    }
}

fn put(to: &str, bytes: usize) -> Txn {
    Txn::new(Op::Put { path: path(to), data: Bytes::from_static(&ZEROS[..bytes]) })
}

fn path(text: &str) -> Path {
    Path::new(text).expect("it is valid")
}

static ZEROS: [u8; 500_000] = [0; 500_000];
const DIRECTORY: &str = "/tasks";
/// The number of values of [`Offense::ManyFollowers`].
const FOLLOWED_VALUES: u32 = 3_000;
/// The number of znodes that change under many watches or handles.
const CHANGED: u32 = 100;
/// The number of writes of [`Offense::LastingLoad`]. That offense always has a narrow link of 10
/// Mbit/s, so they are spread over almost 11 s, which is longer than the default TTL.
const STEADY_WRITES: u32 = 400;
/// The longest time that a write of `Offense::LastingLoad` may take. The leader waits for the slow
/// member for a fifth of the request timeout, which is 2 s, and then has a second to get through
/// the backlog.
const HELD_BACK_MAX: Duration = Duration::from_secs(3);
/// The TTL of the offender's sessions.
const TTL: Duration = Duration::from_secs(10);

//! Ordinary mistakes of an application, all within the default limits.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use super::Way;
use crate::{
    client::{Client, Completion, Error, Session},
    op::{Children, CreateMode, Filter, List, Op, Txn},
    path::Path,
    request::Consistency,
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
    BurstOfSessions,
    /// Reads of a large value, in transactions and without.
    LargeReplies,
}

/// The path that [`Offense::EventsOfAnotherWriter`] writes.
pub(super) const FOLLOWED: &str = "/file";

impl Offense {
    pub(super) const ALL: [Self; 9] = [
        Self::Listings,
        Self::WatchedDeletion,
        Self::HeavyTransactions,
        Self::BulkLoad,
        Self::EventsOfAnotherWriter,
        Self::RetryLoop,
        Self::Flood,
        Self::BurstOfSessions,
        Self::LargeReplies,
    ];

    /// Returns the ways in which it can be committed.
    pub(super) fn ways(self) -> &'static [Way] {
        match self {
            // The protocol has no such operations, and needs a connection for each session.
            Self::HeavyTransactions | Self::BurstOfSessions => {
                &[Way::Leader, Way::Follower, Way::Client]
            }
            // A client might connect to the slower member, which would set its pace.
            Self::BulkLoad | Self::EventsOfAnotherWriter => &[Way::Leader, Way::Follower],
            _ => &[Way::Leader, Way::Follower, Way::Client, Way::ZooKeeper],
        }
    }

    /// Returns whether the offender watches its own changes.
    pub(super) fn watches(self) -> bool {
        self == Self::WatchedDeletion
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
            session.txn(put(FOLLOWED, 200_000)).await?;
            if matches!(self, Self::Listings | Self::WatchedDeletion | Self::HeavyTransactions) {
                fill(&session).await?;
            }
            Ok(session)
        };
        let session = prepared.await.map_err(|error: Error| error.to_string())?;
        match crowd {
            Some(crowd) => self.through_port(crowd, &session).await,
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
                let count = if client.is_remote() { megabits / 2 } else { 500 };
                for _ in 0..count {
                    watchers.push(client.watch(Filter::Subtree(path(DIRECTORY)), None).await?);
                }
                session.txn(Txn::new(delete())).await?;
            }
            Self::HeavyTransactions => {
                let lists = session.txn(Txn::all((0..2_000).map(|_| Op::List(filtered()))));
                let absent = || Op::Delete { path: path("/absent"), version: None };
                finish(start(60, || client.txn(Txn::all([delete(), absent()])))).await;
                let _ = lists.await;
            }
            Self::BulkLoad => {
                for _ in 0..(8 * second).min(60_000_000) / 200_000 {
                    session.txn(put(FOLLOWED, 200_000)).await?;
                }
            }
            Self::EventsOfAnotherWriter => {
                let interval = Duration::from_secs(100_000) / (3 * second as u32);
                for _ in 0..500 {
                    drop(session.txn(put(FOLLOWED, 100_000)));
                    sleep(client, interval).await;
                }
                sleep(client, TTL).await;
            }
            Self::RetryLoop => {
                let until = client.now() + Duration::from_secs(if megabits < 100 { 12 } else { 2 });
                let mut writes = VecDeque::new();
                while client.now() < until {
                    writes.resize_with(60, || client.txn(put(FOLLOWED, 500_000)));
                    sleep(client, Duration::from_millis(50)).await;
                    writes.retain(|write| !write.is_done());
                }
                finish(writes).await;
            }
            Self::Flood => {
                let mut writes = VecDeque::new();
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
        }
        // Requests that have timed out may still be on their way.
        while let Err(error) = session.txn(put("/small", 1)).await {
            if session.over().is_some() {
                return Err(error);
            }
            sleep(client, Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn through_port(self, mut crowd: Crowd, session: &Session) -> Result<(), String> {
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
                // At 10 Mbit/s, one round takes 7 s. A write that times out closes its connection.
                crowd.set_data(FOLLOWED, &[1; 500_000], 4).await?;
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
            _ => unreachable!("{self:?} has no such way"),
        }
    }
}

/// Creates as many znodes as one transaction can delete.
async fn fill(session: &Session) -> Result<(), Error> {
    session.create(&path(DIRECTORY), "", CreateMode::Persistent).await?;
    let numbers: Vec<u32> = (0..9_999).collect();
    for batch in numbers.chunks(1_000) {
        let put =
            |number| Op::Put { path: path(&format!("{DIRECTORY}/{number}")), data: "".into() };
        session.txn(Txn::all(batch.iter().map(put))).await?;
    }
    Ok(())
}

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
const TTL: Duration = Duration::from_secs(10);

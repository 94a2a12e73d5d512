//! An ingest service. Its instances share the partitions of a source, limit their concurrent
//! uploads, follow a setting, number their batches, and take turns to report their progress.
//!
//! Start each instance with the same list, in a terminal of its own:
//!
//! ```console
//! founders=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
//! cargo run -p service --bin ingest -- 127.0.0.1:7001 data-1 $founders
//! cargo run -p service --bin ingest -- 127.0.0.1:7002 data-2 $founders
//! cargo run -p service --bin ingest -- 127.0.0.1:7003 data-3 $founders
//! quorate --connect 127.0.0.1:7001 set /ingest/settings '{"batch_size": 500}'
//! ```
//!
//! Without arguments, it runs alone and in memory.

use std::{
    env,
    error::Error as StdError,
    ops::Range,
    process::ExitCode,
    sync::Arc,
    time::{Duration, SystemTime},
};

use quorate::{
    Error, Member, Service,
    service::{FollowedJson, Ids, Schedule, Term},
};
use serde::Deserialize;
use tokio::{
    select,
    signal::unix::{SignalKind, signal},
    spawn,
    time::sleep,
};

const PARTITIONS: u32 = 6;
const UPLOADS_MAX: u32 = 2;
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Deserialize)]
struct Settings {
    batch_size: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn StdError>> {
    let mut terminated = signal(SignalKind::terminate())?;
    let builder = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => Member::standalone(),
        [listen, data, founders] => {
            Member::builder("ingest").data(data).listen(listen).founders(founders.split(','))
        }
        _ => return Err("usage: ingest [HOST:PORT DIRECTORY FOUNDER,FOUNDER,..]".into()),
    };
    let member = builder.session_ttl(Duration::from_secs(4)).start()?;
    let ingest = select! {
        ingest = Ingest::new(member.service().clone()) => Arc::new(ingest?),
        _ = terminated.recv() => return Ok(member.shutdown().await?),
    };

    let (consumer, reporter) = (Arc::clone(&ingest), ingest);
    let consume = move |partition, term| async move { consumer.consume(partition, term).await };
    let report = move |due, _| async move { reporter.report(due).await };
    let every_second = Schedule::every(Duration::from_secs(1)).at_most_once();
    // As tasks, the jobs keep running during the shutdown, and so can end in order.
    select! {
        ended = spawn(member.partitions("/ingest/partitions", PARTITIONS, consume)) => ended??,
        ended = spawn(member.schedule("/ingest/report", every_second, report)) => ended??,
        _ = terminated.recv() => {}
    }
    Ok(member.shutdown().await?)
}

struct Ingest {
    service: Service,
    settings: FollowedJson<Settings>,
    ids: Ids,
}

impl Ingest {
    async fn new(service: Service) -> Result<Self, Error> {
        service.ready().await?;
        let settings = service.follow_json("/ingest/settings").await?;
        let ids = service.ids("/ingest/batch-ids", 100);
        Ok(Self { service, settings, ids })
    }

    /// Runs while this instance owns the partition. Before a move, it finishes its batch.
    async fn consume(&self, partition: u32, term: Term) {
        while !term.is_stopping() {
            if let Err(error) = self.ingest_batch(partition, &term).await {
                eprintln!("partition {partition}: {error}");
            }
            sleep(PAUSE).await;
        }
    }

    async fn ingest_batch(&self, partition: u32, term: &Term) -> Result<(), Error> {
        let start = self.offset(partition).await?;
        let end = start + self.settings.latest().map_or(100, |it| it.batch_size);
        let id = self.ids.next().await?;
        let permit = self.service.semaphore("/ingest/uploads", UPLOADS_MAX);
        permit.run(|_| upload(id, partition, start..end)).await?;
        // Fenced: this fails once another instance owns the partition.
        term.put(format!("/ingest/offsets/{partition}"), end.to_string()).await?;
        let token = term.token().as_u64();
        println!("batch id={id} partition={partition} start={start} end={end} token={token}");
        Ok(())
    }

    async fn offset(&self, partition: u32) -> Result<u64, Error> {
        Ok(self.service.get_json(format!("/ingest/offsets/{partition}")).await?.unwrap_or(0))
    }

    /// Runs on one instance for each due time.
    async fn report(&self, due: SystemTime) {
        let mut records = 0;
        for partition in 0..PARTITIONS {
            match self.offset(partition).await {
                Ok(offset) => records += offset,
                Err(error) => return eprintln!("no report: {error}"),
            }
        }
        let due = due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        println!("report due={due} records={records}");
    }
}

/// Stands for the real work. An instance can fail between an upload and its checkpoint, so the
/// destination must tolerate records that are uploaded twice.
async fn upload(_id: u64, _partition: u32, _records: Range<u64>) {
    sleep(Duration::from_millis(20)).await;
}

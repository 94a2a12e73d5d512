//! The throughput of `Service::put`, compared with that of `Session::set`.

use std::{collections::VecDeque, time::Duration};

use quorate::{
    Path,
    client::{Client, Completion},
    service::Service,
};
use tokio::time::Instant;

use crate::{Outcome, load::pipeline, scenarios::Scale, table::Row};

/// Alternates between both calls on the same znodes, so that noise affects both.
pub(crate) async fn put_and_set(client: &Client, scale: Scale, in_flight: usize) -> Outcome<Row> {
    let service = Service::new(client.clone());
    let session = client.open_session(Duration::from_secs(30)).await?;
    let texts: Vec<_> = (0..ZNODES).map(|item| format!("/items/{item:04}")).collect();
    let paths: Vec<Path> = texts.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;
    pipeline(texts.iter().map(|path| service.put(path, VALUE))).await?;
    let mut sets = Vec::new();
    let mut puts = Vec::new();
    for _ in 0..scale.of(ROUNDS) {
        let set = paths.iter().cycle().map(|path| session.set(path, VALUE, None));
        sets.push(rate(set, in_flight).await?);
        let put = texts.iter().cycle().map(|path| service.put(path, VALUE));
        puts.push(rate(put, in_flight).await?);
    }
    Ok(Row::Throughput { sets: median(sets), puts: median(puts) })
}

/// Returns the writes per second in one round.
async fn rate<T>(writes: impl Iterator<Item = Completion<T>>, in_flight: usize) -> Outcome<f64> {
    let start = Instant::now();
    let mut pending = VecDeque::with_capacity(in_flight);
    let mut count = 0.0;
    for write in writes {
        count += 1.0;
        pending.push_back(write);
        if pending.len() == in_flight {
            pending.pop_front().ok_or("no write is in flight")?.await?;
        }
        if start.elapsed() >= ROUND {
            break;
        }
    }
    for write in pending {
        write.await?;
    }
    Ok(count / start.elapsed().as_secs_f64())
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}

const VALUE: &[u8] = &[7; 256];
const ZNODES: usize = 1_000;
const ROUNDS: usize = 20;
const ROUND: Duration = Duration::from_millis(150);

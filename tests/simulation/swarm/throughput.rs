//! Checks that the throughput of a client under a lasting load recovers after a refusal.
//!
//! This has a small cluster of its own, because every watch of the other workloads would have to
//! follow its thousands of writes per second.
//!
//! A remote client or a `ClientHost` slows down when its member refuses a write for lack of room.
//! Here it writes 2,500 times per second, and adds one burst that exceeds the session's limit. Its
//! backlog must then grow, which shows that it has slowed down, and must shrink again within
//! `RECOVERY_MAX`.

use std::{cell::Cell, collections::VecDeque, rc::Rc, time::Duration};

use crate::{
    base::{config::Limits, path::Path},
    client::{Client, Completion, Error, Session, Written},
    sim::{
        Cluster, Plan, Program, Rng, Violation, builder::MachineKind, clients::ClientKind, sleep,
    },
};

/// The state that the client shares with the check.
#[derive(Default)]
struct Shared {
    has_sent_burst: Cell<bool>,
    outcome: Cell<Option<Result<(), String>>>,
}

/// Runs the load on a machine beside a new cluster.
pub(super) fn check(
    plan: &Plan,
    machines: MachineKind,
    clients: ClientKind,
) -> Result<(), Violation> {
    let round_trip = Rng::stream(plan.seed(), STREAM).between(Duration::ZERO, ROUND_TRIP_MAX);
    let limits = Limits { session_pending_bytes_max: PENDING_BYTES_MAX, ..Limits::default() };
    let builder = Cluster::builder()
        .plan(plan)
        .machines(machines)
        .clients(clients)
        // The work of a turn takes virtual time.
        .costs(true)
        .round_trips(move |_, _| round_trip)
        .config(move |config| config.limits(limits.clone()));
    let mut cluster = builder.build().expect("these limits are valid");
    cluster.run_until(RECOVERY_MAX, |cluster| cluster.leader())?;
    let shared = Rc::new(Shared::default());
    let own = cluster.add_client_machine();
    let state = Rc::clone(&shared);
    cluster.application = Box::new(move |machine| {
        let state = Rc::clone(&state);
        Box::new(Program::new(async move |client: Client| {
            if machine == own {
                state.outcome.set(Some(load(&client, &state).await));
            }
        }))
    });
    let server = cluster.run_until(2 * RECOVERY_MAX, |cluster| {
        // `outside` is the process's remote client, and `server` the member that it is connected
        // to.
        let server = cluster.machine(own)?.process()?.outside.as_ref()?.server();
        server.filter(|_| shared.has_sent_burst.get())
    })?;
    // Just after the burst, the client's member crashes for 1 ms, without a loss of power (`None`).
    // The client then repeats the burst on its next connection. It must retry the writes that are
    // refused there, because `load` fails if a refusal reaches it.
    cluster.crash(server, None, Duration::from_millis(1));
    let result = cluster.run_until(2 * RECOVERY_MAX, |_| shared.outcome.take())?;
    result.map_err(|why| cluster.violation("throughput", why))
}

/// Writes at a constant rate. A burst makes the member refuse some writes, and the client slow
/// down.
async fn load(client: &Client, shared: &Shared) -> Result<(), String> {
    let session = loop {
        if let Ok(session) = client.open_session(RECOVERY_MAX).await {
            break session;
        }
    };
    let mut writes = VecDeque::new();
    let start = client.now();
    let mut burst_at = None;
    let mut has_slowed = false;
    for round in 1.. {
        sleep(client, (start + INTERVAL * round).saturating_sub(client.now())).await;
        take_results(&mut writes).map_err(|error| format!("a write has failed: {error}"))?;
        let since_burst = burst_at.map_or(Duration::ZERO, |at| client.now() - at);
        // The burst itself is gone within a few round trips, so a backlog that is still there after
        // 500 ms shows that the client has slowed down.
        let is_behind = writes.len() > BACKLOG_USUAL;
        has_slowed |= is_behind && since_burst > Duration::from_millis(500);
        if has_slowed && !is_behind {
            break;
        }
        if since_burst > RECOVERY_MAX {
            let state = if has_slowed { "is still behind" } else { "was never slowed down" };
            let waiting = writes.len();
            return Err(format!("after a burst, the client {state}; {waiting} writes wait"));
        }
        if round == WARM_UP_ROUNDS {
            burst_at = Some(client.now());
            shared.has_sent_burst.set(true);
            writes.extend((0..BURST).map(|_| write(&session, BURST_BYTES)));
        }
        writes.extend((0..WRITES_PER_ROUND).map(|_| write(&session, 8)));
    }
    Ok(())
}

fn write(session: &Session, bytes: usize) -> Completion<Written> {
    session.set(&Path::root(), vec![7; bytes], None)
}

/// Removes the writes that have completed.
fn take_results(writes: &mut VecDeque<Completion<Written>>) -> Result<(), Error> {
    while let Some(result) = writes.front_mut().and_then(Completion::try_take) {
        writes.pop_front();
        result?;
    }
    Ok(())
}

/// The interval between rounds. With `WRITES_PER_ROUND`, it gives 2,500 writes per second, which is
/// twice the pace that follows a refusal.
const INTERVAL: Duration = Duration::from_millis(10);
const WRITES_PER_ROUND: usize = 25;
/// The round in which the burst is sent.
const WARM_UP_ROUNDS: u32 = 30;
/// The number of writes in the burst.
const BURST: usize = 512;
const BURST_BYTES: usize = 200;
/// The member's limit on the pending bytes of a session. It is below the burst and below the
/// smallest window of a link, so that the burst is refused. It is more than the client needs at its
/// slower pace after a refusal.
const PENDING_BYTES_MAX: usize = 32 << 10;
/// The largest backlog of a client that keeps up: the writes of 100 ms.
const BACKLOG_USUAL: usize = 10 * WRITES_PER_ROUND;
/// The time in which the backlog must be gone. It is also the session's TTL, and the unit of the
/// other waits.
const RECOVERY_MAX: Duration = Duration::from_secs(10);
const ROUND_TRIP_MAX: Duration = Duration::from_millis(20);
/// The id of this check's stream of random numbers.
const STREAM: u64 = 0x58 << 32;

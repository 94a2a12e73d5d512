//! A TCP proxy on loopback that delays responses, counts round trips and silences connections.
//!
//! A *silent* connection stays open but delivers nothing, as after the failure of a load balancer.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::member::Anchor;
use testkit::wait::DEADLINE;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    select,
    time::{sleep, timeout},
};

/// The time after which a member drops a call of its anchor.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A delay for each round trip, with which one round trip fits into `CALL_TIMEOUT` but two do not.
pub(crate) const SLOW: Duration = Duration::from_secs(3);

pub(crate) struct Proxy {
    pub(crate) port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    delay: Duration,
    round_trips: usize,
    /// The number of thaws so far. A connection that was opened before the last thaw stays silent.
    generation: usize,
    /// Whether all connections are silent.
    is_frozen: bool,
}

impl Proxy {
    /// Forwards to `target` until the runtime ends, and delays the answer in each round trip.
    pub(crate) async fn start(target: u16, delay: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(Mutex::new(State { delay, ..State::default() }));
        let shared = Arc::clone(&state);
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                tokio::spawn(forward(client, target, Arc::clone(&shared)));
            }
        });
        Self { port, state }
    }

    /// Makes all open connections lose their bytes for good, and new ones too until [`Self::thaw`].
    pub(crate) fn freeze(&self) {
        self.state.lock().unwrap().is_frozen = true;
    }

    /// Lets the connections that are opened from here on work.
    pub(crate) fn thaw(&self) {
        let mut state = self.state.lock().unwrap();
        state.is_frozen = false;
        state.generation += 1;
    }

    /// Returns the number of round trips since the last call.
    pub(crate) fn take_round_trips(&self) -> usize {
        std::mem::take(&mut self.state.lock().unwrap().round_trips)
    }
}

/// Repeats a read as a member does, until `is_expected` accepts its result.
pub(crate) async fn read_until(
    anchor: &mut impl Anchor,
    is_expected: impl Fn(&io::Result<Option<String>>) -> bool,
) {
    let reads = async {
        loop {
            match timeout(CALL_TIMEOUT, anchor.read()).await {
                Ok(result) if is_expected(&result) => return,
                Ok(_) => sleep(Duration::from_millis(100)).await,
                // The call has timed out, so no further pause is needed.
                Err(_) => {}
            }
        }
    };
    timeout(DEADLINE, reads).await.expect("no read has had the expected result");
}

/// Forwards one connection to the port `target`, until it is closed.
async fn forward(mut client: TcpStream, target: u16, state: Arc<Mutex<State>>) -> io::Result<()> {
    let generation = state.lock().unwrap().generation;
    let mut server = TcpStream::connect(("127.0.0.1", target)).await?;
    let mut request = [0; 4096];
    let mut response = [0; 4096];
    // A round trip is the first piece of a response after a request. Further pieces are neither
    // counted nor delayed.
    let mut awaits_response = false;
    loop {
        let (is_request, length) = select! {
            length = client.read(&mut request) => (true, length?),
            length = server.read(&mut response) => (false, length?),
        };
        let (is_silent, delay) = {
            let state = state.lock().unwrap();
            (state.is_frozen || state.generation != generation, state.delay)
        };
        if is_silent {
            // Discarding the client's bytes keeps its connection open, so it sees no error.
            return tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop);
        }
        if length == 0 {
            return Ok(());
        }
        if is_request {
            awaits_response = true;
            server.write_all(&request[..length]).await?;
            continue;
        }
        if awaits_response {
            awaits_response = false;
            state.lock().unwrap().round_trips += 1;
            sleep(delay).await;
        }
        client.write_all(&response[..length]).await?;
    }
}

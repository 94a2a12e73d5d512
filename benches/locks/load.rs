//! The three measurements of a lock, and their table.

use std::{
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::measure::percentile;

use crate::Outcome;

pub(crate) struct Figures {
    /// The time of each acquisition and release of one lock, without contention.
    pub(crate) used_ns: Vec<u64>,
    /// The same with another name each time.
    pub(crate) new_ns: Vec<u64>,
    /// The acquisitions per second while all clients contend for one lock.
    pub(crate) handovers: f64,
}

impl Figures {
    /// Measures `clients`, each of which acquires and releases the lock with the given name.
    pub(crate) fn measure(
        clients: &mut [impl FnMut(&str) -> Outcome + Send],
        window: Duration,
    ) -> Outcome<Self> {
        // A warm-up, which also creates the used name.
        handovers(clients, window / 3)?;
        let mut used_ns = Vec::new();
        let mut new_ns = Vec::new();
        // The two kinds alternate, so that a slow period of the disk affects both.
        let start = Instant::now();
        while start.elapsed() < 2 * window {
            for client in clients.iter_mut() {
                let new = format!("/locks/{}", new_ns.len());
                for (name, samples) in [(USED, &mut used_ns), (new.as_str(), &mut new_ns)] {
                    let began = Instant::now();
                    client(name)?;
                    samples.push(u64::try_from(began.elapsed().as_nanos())?);
                }
            }
        }
        Ok(Self { used_ns, new_ns, handovers: handovers(clients, window)? })
    }

    pub(crate) fn print_head() {
        println!("| system | used name, ms | p99 | new name, ms | p99 | handovers per second |");
        println!("|---|---|---|---|---|---|");
    }

    pub(crate) fn print(self, system: &str) {
        print!("| {system} |");
        for mut samples in [self.used_ns, self.new_ns] {
            for share in [0.5, 0.99] {
                print!(" {:.3} |", percentile(&mut samples, share) / 1e3);
            }
        }
        println!(" {:.0} |", self.handovers);
    }
}

fn handovers(clients: &mut [impl FnMut(&str) -> Outcome + Send], window: Duration) -> Outcome<f64> {
    let start = Instant::now();
    thread::scope(|scope| {
        let mut contenders = Vec::new();
        for client in clients {
            contenders.push(scope.spawn(move || -> Outcome<u32> {
                let mut turns = 0;
                while start.elapsed() < window {
                    client(USED)?;
                    turns += 1;
                }
                Ok(turns)
            }));
        }
        let mut turns = 0;
        for contender in contenders {
            turns += contender.join().map_err(|_| "a contender has panicked")??;
        }
        Ok(f64::from(turns) / start.elapsed().as_secs_f64())
    })
}

const USED: &str = "/locks/used";

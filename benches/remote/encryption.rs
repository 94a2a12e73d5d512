//! Compares a cluster that has a secret, and so encrypts its connections, with one that has none.
//! The benchmark fails if the median ratio of their rates is below its target.

use std::{error::Error, path::Path, time::Duration};

use fixtures::{bench::members::leader, cluster::Founders};
use quorate::{Member, client::Client, tcp::ClusterSecret};

use crate::{Load, TTL, VALUE_BYTES, measured, write_keys};

pub(super) fn run(dir: &Path, round: Duration) -> Result<(), Box<dyn Error>> {
    let secret = ClusterSecret::new("the secret of the members")?;
    let (_plain_members, plain) = start(&dir.join("plain"), None)?;
    let (_encrypting_members, encrypted) = start(&dir.join("encrypted"), Some(secret))?;
    let paths = write_keys(&plain)?;
    write_keys(&encrypted)?;
    let sessions = [plain.open_session(TTL).wait()?, encrypted.open_session(TTL).wait()?];

    println!("{:<22} {:>9} {:>9} {:>6} {:>6}", "ops/s", "plain", "encrypted", "ratio", "target");
    let mut missed = Vec::new();
    for (name, load, in_flight, keys, target) in [
        ("a lone read", Load::LocalRead, 1, paths.len(), 0.9),
        ("a lone write", Load::Write(VALUE_BYTES), 1, paths.len(), 0.9),
        ("512 writes in flight", Load::Write(VALUE_BYTES), 512, paths.len(), 0.9),
        ("writes of 1 MB", Load::Write(1_000_000), 4, 4, 0.7),
    ] {
        let mut rounds = Vec::new();
        for number in 0..ROUNDS {
            let mut rates = [0.0; 2];
            // Each goes first in turn, because a cluster has work left after its round.
            for at in [number % 2, 1 - number % 2] {
                (rates[at], _) = measured(&sessions[at], &paths[..keys], load, in_flight, round)?;
            }
            rounds.push((rates[1] / rates[0], rates));
        }
        rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (ratio, [plain, encrypted]) = rounds[ROUNDS / 2];
        println!("{name:<22} {plain:>9.0} {encrypted:>9.0} {ratio:>6.2} {target:>6.2}");
        if ratio < target {
            missed.push(name);
        }
    }
    if missed.is_empty() {
        return Ok(());
    }
    Err(format!("encryption misses its target for {}", missed.join(", ")).into())
}

/// Starts three members, and a remote client of their leader.
fn start(
    dir: &Path,
    secret: Option<ClusterSecret>,
) -> Result<(Vec<Member>, Client), Box<dyn Error>> {
    let founders = Founders::new("bench", 3, dir).with_default_timeouts();
    let members = founders.start(|builder| match &secret {
        Some(secret) => builder.secret(secret.clone()),
        None => builder,
    });
    let mut connect = Client::connect([members[leader(&members)?].transport().local_addr()]);
    if let Some(secret) = secret {
        connect = connect.secret(secret);
    }
    Ok((members, connect.start()?))
}

const ROUNDS: usize = 15;

//! Copies a ZooKeeper tree into a quorate cluster, and verifies the copy.
//!
//! `cargo run --release --features zookeeper --example import -- --from-data /var/lib/zookeeper \
//!     --to new:2181 --to-auth digest:super:secret`
//!
//! This reads the files of a stopped server, or a copy of them; `--from-log DIR` names its
//! `dataLogDir`. `--from old:2181 --from-auth digest:super:secret` reads from a running server
//! instead. A running server does not report which znodes are containers or have a TTL, so these
//! become persistent znodes.
//!
//! Only znodes that are missing or differ are written, so a second run resumes an interrupted
//! import and picks up later changes. `docs/zookeeper.md` lists the preserved properties. The
//! import fails if a znode cannot be copied, or still differs at the end.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the importer uses sockets and threads"
)]

mod answer;
#[path = "../shared/options.rs"]
mod arguments;
mod client;
mod connection;
mod copy;
mod ends;
mod files;
mod node;
mod records;
mod replay;
mod rights;
mod snappy;
mod tally;
mod tree;
mod verify;
mod walk;
mod write;

use std::{env, error::Error, process::ExitCode};

use client::Client;
use copy::copy;
use ends::{Endpoints, Source};
use tally::Tally;
use verify::verify;
use walk::walk;

type Failure = Box<dyn Error>;

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode, Failure> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let options = arguments::options(&arguments, USAGE)?;
    let number = |name, default: usize| {
        options.get(name).map_or(Ok(default), |it| arguments::number(name, it))
    };
    let window = number("--window", 128)?.max(1);
    let counters_max = number("--counters-max", 10_000)?;
    let below = options.get("--below").copied().unwrap_or("/");
    if !below.starts_with('/') {
        return Err(format!("invalid path {below:?} for --below: must start with '/'").into());
    }
    let need = |name| options.get(name).copied().ok_or(format!("{name} is missing: {USAGE}"));
    let from = match (options.get("--from-data"), options.contains_key("--from")) {
        (Some(data), false) => {
            let log = options.get("--from-log").map(|it| it.as_ref());
            Source::Files(files::read(data.as_ref(), log)?)
        }
        (Some(_), true) => return Err("--from and --from-data exclude each other".into()),
        (None, _) => Source::Server(connect(need("--from")?, options.get("--from-auth").copied())?),
    };
    let to = connect(need("--to")?, options.get("--to-auth").copied())?;
    if below != "/" {
        // The ancestors are not copied, but must exist.
        let above = below.rsplit_once('/').map_or("", |it| it.0);
        if !above.is_empty() {
            write::make_all(&to, above)?;
        }
    }
    let ends = Endpoints { from, to, counters_max, tally: Tally::default() };
    ends.sync()?;
    walk("copied", (below, window), &ends.tally, |path| copy(&ends, path));
    ends.sync()?;
    walk("verified", (below, window), &ends.tally, |path| verify(&ends, path));
    let equal = ends.tally.print();
    if let Source::Server(_) = ends.from {
        println!("{HIDDEN}");
    }
    println!("{}", if equal { "the trees are equal" } else { "the trees differ" });
    Ok(if equal { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn connect(servers: &str, auth: Option<&str>) -> Result<Client, Failure> {
    let auth = auth.map(|it| {
        it.split_once(':').ok_or("--from-auth and --to-auth must have the form SCHEME:CREDENTIALS")
    });
    let connected = Client::connect(servers, auth.transpose()?);
    connected.map_err(|error| format!("cannot open a session at {servers}: {error}").into())
}

const HIDDEN: &str = "ZooKeeper's protocol does not identify container and TTL znodes, so they \
    were copied as persistent znodes. To preserve them, import its files with --from-data DIR";
const USAGE: &str = "import [--from HOST:PORT,..] [--from-data DIR [--from-log DIR]] --to \
    HOST:PORT,.. [--from-auth digest:USER:PASSWORD] [--to-auth digest:USER:PASSWORD] \
    [--below PATH] [--window REQUESTS] [--counters-max N]";

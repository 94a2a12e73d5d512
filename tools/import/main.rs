//! The importer of `quorate import`, for a running target. `--help` lists its options.
//!
//! `cargo run --release --features zookeeper --example import -- --from-data /var/lib/zookeeper \
//!     --to new:2181`

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the importer uses sockets and threads"
)]

#[expect(dead_code, reason = "the importer writes its output on the calling thread")]
#[path = "../../cli/src/console.rs"]
mod console;
#[expect(dead_code, reason = "only the command line imports into a new store")]
#[path = "../../cli/src/import/importer/mod.rs"]
mod importer;

use std::process::ExitCode;

use clap::Parser;

/// Copy a ZooKeeper tree into a running cluster, and verify the copy
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: importer::Options,
}

fn main() -> ExitCode {
    let options = match Arguments::try_parse() {
        Ok(arguments) => arguments.options,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    let Err(error) = options.run() else { return ExitCode::SUCCESS };
    console::log(format_args!("error: {error}"));
    ExitCode::FAILURE
}

//! The server of `quorate serve`, configured by flags only. `--help` lists them.
//!
//! `cargo run --release --features zookeeper --example zookeeper_server -- --id 1 \
//!     --client 127.0.0.1:2181 --data quorate-1`
//!
//! On SIGTERM or SIGINT, it completes the requests in flight and exits. Sessions stay open.

#![expect(clippy::disallowed_methods, reason = "the server uses files")]

#[path = "../../cli/src/console.rs"]
mod console;
#[path = "../../cli/src/input.rs"]
mod input;
mod platform;
#[path = "../../cli/src/serve/server/mod.rs"]
mod server;

use std::process::ExitCode;

use clap::{Args as _, Command, FromArgMatches as _};

fn main() -> ExitCode {
    let command = server::Options::augment_args(Command::new("zookeeper_server"))
        .about("Run a server for ZooKeeper clients")
        .mut_args(|it| it.env(None));
    let options =
        match command.try_get_matches().and_then(|it| server::Options::from_arg_matches(&it)) {
            Ok(options) => options,
            Err(error) => {
                let _ = error.print();
                return ExitCode::from(u8::from(error.use_stderr()));
            }
        };
    let _flush = console::FlushGuard;
    let stop = server::process::prepare().map_err(server::Failure::from);
    let Err(error) = stop.and_then(|stop| server::run(&options, &stop, &mut |_| {})) else {
        return ExitCode::SUCCESS;
    };
    console::log(format_args!("error: {error}"));
    ExitCode::FAILURE
}

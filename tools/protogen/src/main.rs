//! Regenerates `src/base/proto.rs` from `proto/quorate.proto`, without a protoc.
//!
//! Run from the project's root: `cargo run --manifest-path tools/protogen/Cargo.toml`.

use std::{error::Error, fs, path::Path, process::ExitCode};

fn main() -> ExitCode {
    let Err(error) = generate() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn generate() -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(["quorate.proto"], ["proto"])?;
    let out = std::env::temp_dir().join("quorate-protogen");
    fs::create_dir_all(&out)?;
    let mut config = prost_build::Config::new();
    config.bytes(["."]).skip_debug(["."]).out_dir(&out).compile_fds(descriptors)?;
    let code = fs::read_to_string(out.join("quorate.rs"))?;
    // The standard `Debug` is compiled only for the types that are printed, and prost's for all.
    let code = code.replace("#[derive(", "#[derive(Debug, ");
    let head = "//! Generated from proto/quorate.proto by tools/protogen; do not edit.\n\n";
    fs::write(Path::new("src/base/proto.rs"), format!("{head}{code}"))?;
    Ok(())
}

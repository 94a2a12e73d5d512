//! Writes the initial inputs of each corpus. This is an example because cargo-fuzz treats every
//! binary as a fuzz target.
//!
//! Run `RUSTFLAGS="--cfg fuzzing" cargo run --example seeds` in `fuzz/`.

use std::{fs, io, path::Path};

fn main() -> io::Result<()> {
    for target in quorate::internal::fuzz::TARGETS {
        let folder = Path::new("corpus").join(target.name);
        fs::create_dir_all(&folder)?;
        for (number, seed) in (target.seeds)().into_iter().enumerate() {
            fs::write(folder.join(format!("seed-{number:02}")), seed)?;
        }
    }
    Ok(())
}

//! The memory use of this process.

use std::{error::Error, fs};

/// Returns the resident set size of this process, in bytes. Needs Linux.
pub fn resident_bytes() -> Result<u64, Box<dyn Error>> {
    let statm = fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = statm.split(' ').nth(1).ok_or("statm has a second field")?.parse()?;
    Ok(pages * 4096)
}

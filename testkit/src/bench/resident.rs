//! Memory of this process.

use std::{error::Error, fs};

/// Memory that this process has in pages, as Linux counts it.
pub fn resident_bytes() -> Result<u64, Box<dyn Error>> {
    let statm = fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = statm.split(' ').nth(1).ok_or("statm has a second field")?.parse()?;
    Ok(pages * 4096)
}

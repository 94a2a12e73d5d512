//! The length of long tests.
//!
//! They are short by default, because an unoptimized build is slow. `QUORATE_TEST_LENGTH=full`
//! selects their full length. The length does not depend on the build, so a long run can use one
//! that is optimized and still has debug assertions (`--profile checked`).

use std::env::{self, VarError};

/// Returns `short` by default, and `full` if the tests run at full length.
pub fn pick<T>(short: T, full: T) -> T {
    if is_full() { full } else { short }
}

/// Returns whether the tests run at full length.
///
/// # Panics
///
/// Panics if the variable has an unknown value, so that a typing error cannot shorten a run.
pub fn is_full() -> bool {
    match env::var(VARIABLE).as_deref() {
        Err(VarError::NotPresent) | Ok("short") => false,
        Ok("full") => true,
        Ok(other) => panic!("{VARIABLE} must be \"short\" or \"full\", but is {other:?}"),
        Err(error) => panic!("{VARIABLE} must be \"short\" or \"full\": {error}"),
    }
}

const VARIABLE: &str = "QUORATE_TEST_LENGTH";

//! Random bytes from the operating system. The sans-IO core takes its seeds as arguments instead.

/// Returns `N` random bytes that are fit for secrets, or the operating system's error message.
pub(crate) fn bytes<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

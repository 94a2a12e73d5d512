//! Parsers for option values. They accept any unambiguous spelling, and quote an invalid value in
//! the error.

use std::{str::FromStr, time::Duration};

/// Parses a duration such as `2000`, `2s`, `1.5 s` or `10 min`. The default unit is milliseconds.
pub(crate) fn duration(option: &str, text: &str) -> Result<Duration, String> {
    let unit_at = text.find(char::is_alphabetic).unwrap_or(text.len());
    let (count, unit) = text.split_at(unit_at);
    let unit_ms = match unit.trim().to_lowercase().as_str() {
        "" | "ms" => Some(1.0),
        "s" | "sec" | "seconds" => Some(1_000.0),
        "m" | "min" | "minutes" => Some(60_000.0),
        "h" | "hours" => Some(3_600_000.0),
        _ => None,
    };
    let count: Option<f64> = count.trim().replace('_', "").parse().ok();
    let ms = count.zip(unit_ms).map(|(count, unit_ms)| count * unit_ms);
    let whole = ms.filter(|ms| *ms >= 0.0 && ms.fract() == 0.0);
    let duration = whole.map(|ms| Duration::from_millis(ms as u64));
    duration.ok_or_else(|| {
        format!("{option} takes whole milliseconds, or a duration such as `2s`, not `{text}`")
    })
}

/// Parses a size such as `4194304`, `4M` or `4 MiB`. The default unit is bytes.
pub(crate) fn size(option: &str, text: &str) -> Result<usize, String> {
    let unit_at = text.find(char::is_alphabetic).unwrap_or(text.len());
    let (count, unit) = text.split_at(unit_at);
    let unit_bytes: Option<usize> = match unit.trim().to_lowercase().as_str() {
        "" | "b" | "bytes" => Some(1),
        "k" | "kb" | "kib" => Some(1 << 10),
        "m" | "mb" | "mib" => Some(1 << 20),
        _ => None,
    };
    let count: Option<usize> = count.trim().replace('_', "").parse().ok();
    let size = count.zip(unit_bytes).and_then(|(count, bytes)| count.checked_mul(bytes));
    size.filter(|size| *size > 0)
        .ok_or_else(|| format!("{option} must be a positive size such as `4M`, not `{text}`"))
}

/// Parses an integer such as `10000` or `10_000`.
pub(crate) fn number<T: FromStr>(option: &str, text: &str) -> Result<T, String> {
    let digits = text.trim().replace('_', "");
    digits.parse().map_err(|_| format!("{option} must be a non-negative integer, not `{text}`"))
}

/// Parses a boolean.
pub(crate) fn yes(option: &str, text: &str) -> Result<bool, String> {
    match text.trim().to_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err(format!("{option} must be `yes` or `no`, not `{text}`")),
    }
}

/// Validates a listen address of the form `HOST:PORT`.
pub(crate) fn address<'a>(option: &str, text: &'a str) -> Result<&'a str, String> {
    let address = text.trim();
    let is_host = |host: &str| {
        !host.is_empty() && !host.contains(|c: char| ",;=/".contains(c) || c.is_whitespace())
    };
    match address.rsplit_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok() => Ok(address),
        _ => Err(format!("{option} must be a single HOST:PORT, not `{text}`")),
    }
}

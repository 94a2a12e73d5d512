//! Parsers for option values. They accept any unambiguous spelling, and quote an invalid value in
//! the error.

use std::{str::FromStr, time::Duration};

/// Parses a duration such as `2000`, `2s`, `1.5 s` or `10 min`. The default unit is milliseconds.
pub(crate) fn duration(option: &str, text: &str) -> Result<Duration, String> {
    let whole = milliseconds(text, 1.0).filter(|ms| ms.fract() == 0.0);
    let duration = whole.map(|ms| Duration::from_millis(ms as u64));
    duration.ok_or_else(|| {
        format!("{option} takes whole milliseconds, or a duration such as `2s`, not `{text}`")
    })
}

/// Returns the milliseconds in a duration such as `1.5 s`, `1h30m` or `1 minute`. A number alone
/// has a unit of `default_unit_ms`.
///
/// The libraries accept a mistyped duration: `humantime` takes `5M` for months and `1 5s` for 15 s,
/// and `fundu` takes `1 5s` for 5.001 s.
pub(crate) fn milliseconds(text: &str, default_unit_ms: f64) -> Option<f64> {
    let count = |text: &str| text.trim().parse::<f64>().ok().filter(|count| *count >= 0.0);
    let text = text.replace('_', "").to_lowercase();
    let mut rest = text.trim();
    if !rest.contains(char::is_alphabetic) {
        return Some(count(rest)? * default_unit_ms);
    }
    let mut total_ms = 0.0;
    while !rest.is_empty() {
        // Each iteration takes one number, and the letters after it as its unit.
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit_ms = match tail.strip_suffix(rest)? {
            "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => 1.0,
            "s" | "sec" | "secs" | "second" | "seconds" => 1_000.0,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000.0,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000.0,
            "d" | "day" | "days" => 86_400_000.0,
            "w" | "week" | "weeks" => 604_800_000.0,
            _ => return None,
        };
        total_ms += count(number)? * unit_ms;
    }
    Some(total_ms)
}

/// Parses a size such as `4194304`, `4M` or `4 MiB`. The default unit is bytes.
pub(crate) fn size(option: &str, text: &str) -> Result<usize, String> {
    let number = text.trim().trim_start_matches('+').to_lowercase().replace("bytes", "b");
    let size = parse_size::Config::new().with_binary().parse_size(number).ok();
    let size = size.and_then(|size| usize::try_from(size).ok());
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
    // The host `*` stands for all addresses.
    if !quorate::internal::is_address(&address.replacen("*:", "any:", 1)) {
        return Err(format!("{option} must be a single HOST:PORT, not `{text}`"));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_taken_as_they_are_typed_and_refused_by_name() {
        for (typed, ms) in [
            ("2000", 2_000),
            (" 2_000 ms ", 2_000),
            ("2s", 2_000),
            ("1.5 s", 1_500),
            ("10 min", 600_000),
            ("1H", 3_600_000),
            ("2 days", 172_800_000),
            ("0", 0),
        ] {
            assert_eq!(duration("--a", typed), Ok(Duration::from_millis(ms)), "{typed}");
        }
        for typed in ["", "s", "2 ticks", "-1", "1,5 s", "0.5", "nan", "1e3", "2s3", "2000 2"] {
            let refused = duration("--a", typed).expect_err(typed);
            assert!(
                refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
                "{refused}"
            );
        }
        assert_eq!(number("--a", " 10_000 "), Ok(10_000_u32));
        for typed in ["", "1,000", "-1", "1.5", "x", "99999999999"] {
            let refused = number::<u32>("--a", typed).expect_err(typed);
            assert!(
                refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
                "{refused}"
            );
        }
        for typed in ["localhost:2181", " 10.0.0.1:2181 ", "[::1]:2181", "*:80", "zk-1.zk.svc:0"] {
            assert_eq!(address("--a", typed), Ok(typed.trim()));
        }
        for typed in ["", "2181", ":2181", "a", "a:", "a:b", "a:1,b:2", "http://a:1", "a:70000"] {
            let refused = address("--a", typed).expect_err(typed);
            assert!(
                refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
                "{refused}"
            );
        }
    }

    #[test]
    fn sizes_and_switches_are_taken_as_they_are_typed() {
        for (typed, bytes) in [
            ("4194304", 4 << 20),
            (" +4M", 4 << 20),
            ("4 MiB", 4 << 20),
            ("512k", 512 << 10),
            ("4_096 Bytes", 4 << 10),
        ] {
            assert_eq!(size("--a", typed), Ok(bytes), "{typed}");
        }
        for typed in ["", "0", "M", "4X", "-1", "99999999999999999999"] {
            let refused = size("--a", typed).expect_err(typed);
            assert!(
                refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
                "{refused}"
            );
        }
        for (typed, wanted) in
            [("yes", true), (" Yes", true), ("true", true), ("no", false), ("off", false)]
        {
            assert_eq!(yes("--a", typed), Ok(wanted), "{typed}");
        }
        for typed in ["", "maybe", "2"] {
            let refused = yes("--a", typed).expect_err(typed);
            assert!(
                refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
                "{refused}"
            );
        }
    }
}

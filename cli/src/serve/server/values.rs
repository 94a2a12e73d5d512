//! Parsers for option values. They accept any unambiguous spelling, and quote an invalid value in
//! the error.

use std::{str::FromStr, time::Duration};

/// Parses a duration such as `2000`, `2s`, `1.5 s` or `10 min`. The default unit is milliseconds.
pub(crate) fn duration(option: &str, text: &str) -> Result<Duration, String> {
    let duration = exact_duration(text, Duration::from_millis(1));
    let duration = duration.filter(|duration| duration.subsec_nanos() % 1_000_000 == 0);
    duration.ok_or_else(|| {
        format!("{option} takes whole milliseconds, or a duration such as `2s`, not `{text}`")
    })
}

/// Parses a duration such as `1.5 s`, `1h30m` or `1 minute`, to the nanosecond. A number alone has
/// the unit `default_unit`. The milliseconds of the result fit into a `u64`.
///
/// The libraries accept a mistyped duration: `humantime` takes `5M` for months and `1 5s` for 15 s,
/// and `fundu` takes `1 5s` for 5.001 s.
pub(crate) fn exact_duration(text: &str, default_unit: Duration) -> Option<Duration> {
    let text = text.replace('_', "").to_lowercase();
    let mut rest = text.trim();
    let mut nanos = 0;
    if !rest.contains(char::is_alphabetic) {
        nanos = multiply(rest, default_unit.as_nanos())?;
        rest = "";
    }
    while !rest.is_empty() {
        // Each iteration takes one number, and the letters after it as its unit.
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit_ms = match tail.strip_suffix(rest)? {
            "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 86_400_000,
            "w" | "week" | "weeks" => 604_800_000,
            _ => return None,
        };
        nanos = multiply(number, unit_ms * 1_000_000)?.checked_add(nanos)?;
    }
    let whole = Duration::from_millis(u64::try_from(nanos / 1_000_000).ok()?);
    Some(whole + Duration::from_nanos((nanos % 1_000_000) as u64))
}

/// Multiplies a decimal number by `unit`, and rounds down. Floating point would make `1.1s` a
/// little more than 1,100 ms.
fn multiply(number: &str, unit: u128) -> Option<u128> {
    let number = number.trim();
    let number = number.strip_prefix('+').unwrap_or(number);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let times_unit = |digit: char| Some(u128::from(digit.to_digit(10)?) * unit);
    let mut part = 0;
    for digit in fraction.chars().rev() {
        part = (part + times_unit(digit)?) / 10;
    }
    let mut product = 0_u128;
    for digit in whole.chars() {
        product = product.checked_mul(10)?.checked_add(times_unit(digit)?)?;
    }
    product.checked_add(part)
}

/// Parses a size such as `4194304`, `4M` or `4 MiB`. The default unit is bytes.
pub(crate) fn size(option: &str, text: &str) -> Result<usize, String> {
    let number = text.trim().trim_start_matches('+').to_lowercase();
    let number = number.replace("bytes", "b").replace("byte", "b");
    // The library ignores spaces, and would take `1 5M` for 15M.
    let is_split = number.split(' ').skip(1).any(|word| word.contains(char::is_numeric));
    let config = parse_size::Config::new().with_binary();
    let size = if is_split { None } else { config.parse_size(number).ok() };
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

    /// Each case is a sum of up to three terms, whose exact value is computed with integers.
    #[test]
    fn every_duration_of_the_grammar_is_read_exactly() {
        let units = [
            (["ms", "millis", "milliseconds"], 1),
            (["s", "sec", "Seconds"], 1_000),
            (["m", "min", "minute"], 60_000),
            (["h", "hr", "HOURS"], 3_600_000),
            (["d", "day", "days"], 86_400_000),
            (["w", "week", "weeks"], 604_800_000),
        ];
        let mut draw = generator();
        for _ in 0..20_000 {
            let mut text = String::new();
            let mut micros = 0;
            for _ in 0..=draw(3) {
                let (names, unit_ms) = units[draw(6) as usize];
                let thousandths = draw(1_000_000);
                text += &term(thousandths, names[draw(3) as usize], &mut draw);
                text += ["", " "][draw(2) as usize];
                micros += thousandths * unit_ms;
            }
            let expected = Duration::from_micros(micros);
            assert_eq!(crate::cluster::time(&text), Ok(expected), "{text}");
            let whole = if micros % 1_000 == 0 { Some(expected) } else { None };
            assert_eq!(duration("--a", &text).ok(), whole, "{text}");
        }
        assert!(duration("--a", "99999999999999999999").is_err(), "it must not be shortened");
    }

    #[test]
    fn every_size_of_the_grammar_is_read_to_the_nearest_byte() {
        let units = [
            (["", "B", "byte", "Bytes"], 0),
            (["k", "K", "kB", "KiB"], 10),
            (["m", "M", "MB", "MiB"], 20),
            (["g", "G", "gb", "GiB"], 30),
        ];
        let mut draw = generator();
        for _ in 0..20_000 {
            let (names, shift) = units[draw(4) as usize];
            let thousandths = 1_000 + draw(1_000_000);
            let text = term(thousandths, names[draw(4) as usize], &mut draw);
            let expected = usize::try_from(((thousandths << shift) + 500) / 1_000).ok();
            assert_eq!(size("--a", &text).ok(), expected, "{text}");
        }
        assert!(size("--a", "1 5M").is_err(), "it must not be read as 15M");
    }

    /// Returns a repeatable source of numbers below its argument.
    fn generator() -> impl FnMut(u64) -> u64 {
        let mut state = 1_u64;
        move |end| {
            // These are the constants of Knuth's linear congruential generator.
            state = state.wrapping_mul(6_364_136_223_846_793_005);
            state = state.wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % end
        }
    }

    /// Writes a number and its unit, in one of their spellings.
    fn term(thousandths: u64, unit: &str, draw: &mut impl FnMut(u64) -> u64) -> String {
        let number = format!("{}.{:03}", thousandths / 1_000, thousandths % 1_000);
        let short = number.trim_end_matches('0').trim_end_matches('.');
        let number = [number.as_str(), short][draw(2) as usize];
        format!("{number}{}{unit}", ["", " "][draw(2) as usize])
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

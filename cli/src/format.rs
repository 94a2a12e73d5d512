//! Durations, times, sizes and users' text, in the form in which an operator reads them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::print;

/// Returns the time of this machine, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Formats a duration in its largest unit of which it has at least two, rounded down. The only
/// exception is `1s`, because milliseconds are shown only below a second.
pub(crate) fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{}ms", duration.as_millis()),
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7_200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Formats a time in UTC. A cluster without a wall clock reports 0, and RFC 3339 ends with the year
/// 9999.
pub(crate) fn time(unix_ms: u64) -> String {
    if !(1..YEAR_10000_MS).contains(&unix_ms) {
        return "an unknown time".to_owned();
    }
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(unix_ms)).to_string()
}

/// Like [`time`], with the milliseconds if there are any, so that the result can be passed to
/// `quorate schedule run --due`.
pub(crate) fn exact_time(moment: SystemTime) -> String {
    let unix_ms = unix_ms(moment);
    if unix_ms.is_multiple_of(1_000) || unix_ms >= YEAR_10000_MS {
        return time(unix_ms);
    }
    humantime::format_rfc3339_millis(moment).to_string()
}

/// Formats a time by its distance from `now_ms`.
pub(crate) fn relative(unix_ms: u64, now_ms: u64) -> String {
    let distance = duration(Duration::from_millis(unix_ms.abs_diff(now_ms)));
    if unix_ms > now_ms { format!("in {distance}") } else { format!("{distance} ago") }
}

pub(crate) fn bytes(bytes: u64) -> String {
    // Each unit is paired with the power of two that it stands for.
    let units = ["TiB", "GiB", "MiB", "KiB"].into_iter().zip([40, 30, 20, 10]);
    let unit = units.into_iter().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or(format!("{bytes} B"), |(name, shift)| {
        format!("{:.1} {name}", bytes as f64 / (1_u64 << shift) as f64)
    })
}

/// Returns untrusted text as one escaped line. It is cut after `max` characters, which only keeps
/// the output readable.
pub(crate) fn text(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        Some((end, _)) => print::line(&text[..end]) + "...",
        None => print::line(text),
    }
}

/// Formats ascending numbers as ranges, such as `0-2,7`. It shows at most [`RANGES_MAX`] of them.
pub(crate) fn ranges(numbers: impl IntoIterator<Item = u32>) -> String {
    first_ranges(numbers, RANGES_MAX)
}

/// Like [`ranges`], but shows up to `max` of them.
pub(crate) fn first_ranges(numbers: impl IntoIterator<Item = u32>, max: usize) -> String {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let word = |&(first, last): &(u32, u32)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    let words: Vec<String> = ranges.iter().take(max).map(word).collect();
    words.join(",") + if ranges.len() > max { ",..." } else { "" }
}

/// Returns a count with its noun.
pub(crate) fn count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Quotes an argument for a POSIX shell, so that a command can be copied whatever a name contains.
pub(crate) fn shell_word(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "/._-:".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    // Single quotes have no escapes, so a quote is written between two quoted parts.
    format!("'{}'", print::line(word).replace('\'', r"'\''"))
}

const RANGES_MAX: usize = 8;
const YEAR_10000_MS: u64 = 253_402_300_800_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        let seconds = [0, 119, 120, 7_199, 7_200, 172_800].map(Duration::from_secs);
        assert_eq!(seconds.map(duration), ["0ms", "119s", "2m", "119m", "2h", "2d"]);
        assert_eq!([1_023, 1_536, 3 << 30].map(bytes), ["1023 B", "1.5 KiB", "3.0 GiB"]);
        assert_eq!(ranges([0, 1, 2, 7, 9, 10]), "0-2,7,9-10");
        assert_eq!(ranges((0..100).map(|number| 2 * number)), "0,2,4,6,8,10,12,14,...");
        assert_eq!(time(86_400_000), "1970-01-02T00:00:00Z");
        assert_eq!(time(u64::MAX), time(0));
    }

    #[test]
    fn text_stays_text() {
        assert_eq!(text("\u{e9}\u{1b}\nrest", 3), "\u{e9}\\u{1b}\\n...");
        assert_eq!(shell_word("/a/b-1"), "/a/b-1");
        assert_eq!(shell_word("a'; rm $x"), r"'a'\''; rm $x'");
    }
}

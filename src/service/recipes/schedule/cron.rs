//! Schedules from cron expressions.
//!
//! The crate croner parses the expressions and searches for their times, and jiff provides the time
//! zones. A *gap* is the period that the clocks skip when they go forward in spring.
//!
//! Daylight saving time is easy to get wrong: one popular cron library skips a night when the
//! clocks go forward in spring, and returns past times when they go back in autumn. quorate
//! therefore evaluates cron expressions itself, and does not leave them to applications. The crates
//! that it uses for that do not appear in the API.

use std::time::SystemTime;

use croner::{
    Cron, JobType,
    errors::CronError,
    parser::{CronParser, FixedTimeRule},
};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};

use super::Schedule;
use crate::client::Error;

/// # Cron expressions
impl Schedule {
    /// Creates a schedule from a cron expression, whose times are those of the IANA time `zone`,
    /// such as `"Europe/Berlin"` or `"UTC"`. Requires the feature `cron`.
    ///
    /// The expression has five fields: the minute, the hour, the day of the month, the month and
    /// the day of the week. Each is `*`, a value, an ascending range, a list, or a step such as
    /// `*/15`, `5-50/15` or `5/15`, which continues to the end of the field. Months and weekdays
    /// may be names, and Sunday is 0 or 7. `L` is the last day of the month, `FRI#2` is its second
    /// Friday, and `@hourly`, `@daily`, `@weekly`, `@monthly` and `@yearly` stand for whole
    /// expressions.
    ///
    /// If both kinds of day are restricted, a day that matches either is due. `*`, `*/1` and `?`
    /// are no restriction. An expression means the same as in Debian's crontab and a Kubernetes
    /// CronJob, wherever those two agree. With `MON` as the weekday, they differ in these cases:
    ///
    /// | day of the month | here | Debian | Kubernetes |
    /// |---|---|---|---|
    /// | `*/2` | Mondays, and all odd days | Mondays that are odd days | as here |
    /// | `1,*` | every day | as here | Mondays |
    ///
    /// When the clocks change, the minute and the hour decide what happens:
    ///
    /// | minute and hour | a time that does not exist | a time that occurs twice |
    /// |---|---|---|
    /// | values, lists or ranges, as in `30 2,14` | runs when the gap ends | runs the first time |
    /// | with `*` or a step, as in `*/15 *` | is not due | runs both times |
    ///
    /// The rules of the zone are read once, from the system's time zone database. On Windows they
    /// are built in. For an image without that database, enable the feature `tzdb-bundle-always`
    /// of the crate `jiff`. `"UTC"` needs no database.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::InvalidArgument`], which names the field, if the expression is invalid
    /// or is never due, or if the zone is not in the database.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// use quorate::service::Schedule;
    /// let nightly = Schedule::cron("30 2 * * *", "Europe/Berlin")?;
    /// // 2026-01-15 00:00 UTC, which is 01:00 in Berlin.
    /// let midnight = SystemTime::UNIX_EPOCH + Duration::from_secs(1_768_435_200);
    /// assert_eq!(nightly.next_after(midnight), Some(midnight + Duration::from_secs(90 * 60)));
    ///
    /// let error = Schedule::cron("30 25 * * *", "UTC").unwrap_err();
    /// assert!(error.to_string().starts_with("invalid hour"));
    /// # Ok::<(), quorate::Error>(())
    /// ```
    #[doc(alias = "crontab", alias = "timezone")]
    pub fn cron(expression: &str, zone: &str) -> Result<Self, Error> {
        let words: Vec<&str> = expression.split_whitespace().collect();
        // A nickname, such as `@daily`, stands for a whole expression.
        let is_nickname = matches!(words[..], [word] if word.starts_with('@'));
        if !is_nickname {
            if words.len() != FIELDS.len() {
                return Err(invalid_expression(expression, SHAPE));
            }
            check_fields(&words)?;
        }

        let cron = parse(expression).map_err(|_| invalid_expression(expression, SHAPE))?;
        // An expression such as `0 0 30 2 *` parses, but would never run.
        if next(&cron, &TimeZone::UTC, SystemTime::UNIX_EPOCH).is_none() {
            let allowed = "due on a day of the month that exists in one of its months";
            return Err(invalid_expression(expression, allowed));
        }
        let zone = find_zone(zone)?;
        Ok(Self::from_fn(move |after| next(&cron, &zone, after)))
    }
}

fn invalid_expression(expression: &str, allowed: &'static str) -> Error {
    Error::invalid("cron expression", quote(expression), allowed)
}

fn parse(expression: &str) -> Result<Cron, CronError> {
    let words: Vec<&str> = expression.split_whitespace().collect();
    let needs_both_days =
        matches!(words[..], [_, _, day, _, weekday] if must_match_both([day, weekday]));
    // `sloppy_ranges` allows a step after a single value, as in `0/5`. With `dom_and_dow`, a day
    // must match both the day of the month and the day of the week.
    let parser = CronParser::builder().sloppy_ranges(true).dom_and_dow(needs_both_days);
    // `NoWildcard` gives the behavior in the table at `Schedule::cron`. Under croner's default
    // rule, `30 2,14 * * *` would skip a run in spring and repeat one in autumn.
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(expression)
}

/// Returns whether Debian's cron and Kubernetes agree that a due day must match both the day of the
/// month and the day of the week, whose fields are `days`. Each of the two programs requires that
/// if it takes either field to be unrestricted, and otherwise accepts a match of either.
fn must_match_both(days: [&str; 2]) -> bool {
    // Debian's cron looks only at the first character. Kubernetes looks for an entry that selects
    // every day.
    let in_debian = days.iter().any(|field| field.starts_with(['*', '?']));
    let in_kubernetes = days.iter().flat_map(|field| field.split(',')).any(|entry| {
        let (range, step) = entry.split_once('/').unwrap_or((entry, "1"));
        matches!(range, "*" | "?") && step.parse() == Ok(1_u8)
    });
    in_debian && in_kubernetes
}

/// Parses each field alone, because the parser's errors do not say which one is invalid.
fn check_fields(words: &[&str]) -> Result<(), Error> {
    for (index, (name, values)) in FIELDS.into_iter().enumerate() {
        let mut alone = ["*"; FIELDS.len()];
        alone[index] = words[index];
        // The option that allows `0/5` also allows `/5`, which is more likely a typing error.
        let has_bare_step = words[index].split(',').any(|entry| entry.starts_with('/'));
        if has_bare_step || parse(&alone.join(" ")).is_err() {
            let allowed = format!(
                "`*`, or {values}, or a list or an ascending range of those; a step must follow \
                 `*`, a value or a range"
            );
            return Err(Error::invalid(name, quote(words[index]), allowed));
        }
    }
    Ok(())
}

fn find_zone(name: &str) -> Result<TimeZone, Error> {
    // Without a database, jiff finds no name at all.
    if name.eq_ignore_ascii_case("UTC") {
        return Ok(TimeZone::UTC);
    }
    match TimeZone::get(name) {
        // The database has a placeholder for an unknown zone, which behaves as UTC.
        Ok(zone) if !zone.is_unknown() => Ok(zone),
        Ok(_) | Err(_) => Err(Error::invalid(
            "time zone",
            quote(name),
            "a name in the system's time zone database (the package tzdata), such as \
             \"Europe/Berlin\"",
        )),
    }
}

/// Returns the first due time after `after`. The search fails only beyond the year 5000, where
/// croner stops.
fn next(cron: &Cron, zone: &TimeZone, after: SystemTime) -> Option<SystemTime> {
    let after = Timestamp::try_from(after).ok()?;
    let mut due = search(cron, zone.clone(), after)?;
    // A *fixed time* is one whose minute and hour have neither `*` nor a step. In a gap, it runs
    // when the gap ends. The search misses that time if the gap ends on the next day, and that day
    // is not due, so look for such a gap before `due`.
    if cron.determine_job_type() == JobType::FixedTime {
        let changes = zone.following(after).map(|transition| transition.timestamp());
        let mut changes = changes.take_while(|change| *change < due);
        if let Some(gap_end) = changes.find(|change| skips_due_time(cron, zone, *change)) {
            due = gap_end;
        }
    }
    SystemTime::try_from(due).ok()
}

/// Returns the first time after `after` that croner finds.
fn search(cron: &Cron, zone: TimeZone, after: Timestamp) -> Option<Timestamp> {
    let is_inclusive = false;
    let due = cron.find_next_occurrence(&after.to_zoned_datetime(zone), is_inclusive).ok()?;
    Some(due.timestamp())
}

/// Returns whether the clocks of `zone` jump over a due time at the moment `change`.
fn skips_due_time(cron: &Cron, zone: &TimeZone, change: Timestamp) -> bool {
    let Ok(before) = change.checked_sub(SignedDuration::from_secs(1)) else { return false };
    let old_offset = zone.to_offset(before);
    // This is negative if the clocks go back, and then no time is skipped.
    let gap_seconds = zone.to_offset(change).seconds() - old_offset.seconds();
    // A clock that did not jump would show the skipped times right after the change.
    search(cron, TimeZone::fixed(old_offset), before)
        .is_some_and(|due| due.as_second() - change.as_second() < i64::from(gap_seconds))
}

fn quote(text: &str) -> String {
    format!("{text:?}")
}

/// The name and the values of each field.
const FIELDS: [(&str, &str); 5] = [
    ("minute of a cron expression", "from 0 to 59"),
    ("hour of a cron expression", "from 0 to 23"),
    ("day of the month of a cron expression", "from 1 to 31"),
    ("month of a cron expression", "from 1 to 12 or JAN to DEC"),
    ("day of the week of a cron expression", "from 0 to 7 or SUN to SAT"),
];
/// The form of an expression, for the error about one that has another.
const SHAPE: &str = "five fields: the minute, the hour, the day of the month, the month and the \
    day of the week";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn time(text: &str) -> SystemTime {
        SystemTime::try_from(text.parse::<Timestamp>().unwrap()).unwrap()
    }

    /// Asserts that `times` follow `start` and each other, for whichever moment between two of
    /// them the schedule is asked.
    #[track_caller]
    fn assert_times(expression: &str, zone: &str, start: &str, times: &[&str]) {
        let schedule = Schedule::cron(expression, zone).unwrap();
        let mut previous = time(start);
        for text in times {
            let due = time(text);
            let mut moment = previous;
            while moment < due {
                assert_eq!(schedule.next_after(moment), Some(due), "{text}, from {moment:?}");
                // Just under ten minutes, so that the moments also fall between whole seconds.
                moment += Duration::from_millis(599_999);
            }
            assert_eq!(schedule.next_after(due - Duration::from_nanos(1)), Some(due), "{text}");
            previous = due;
        }
    }

    #[test]
    fn a_fixed_time_that_does_not_exist_runs_when_the_gap_ends() {
        // On March 29, the clocks in Berlin jump from 02:00 to 03:00.
        let start = "2026-03-28T15:00+01:00";
        let times = ["2026-03-29T03:00+02:00", "2026-03-30T02:30+02:00"];
        assert_times("30 2 * * *", "Europe/Berlin", start, &times);
        let times = ["2026-03-29T03:00+02:00", "2026-03-29T14:30+02:00"];
        assert_times("30 2,14 * * *", "Europe/Berlin", start, &times);
        let times = ["2026-03-29T03:00+02:00", "2026-03-30T02:00+02:00"];
        assert_times("0,30 2 * * *", "Europe/Berlin", start, &times);
    }

    #[test]
    fn a_gap_that_ends_on_the_next_day_keeps_the_time_of_its_own_day() {
        // The clocks jump from 23:00 on Saturday, March 27, to midnight.
        let zone = "America/Nuuk";
        let start = "2027-03-27T12:00-02:00";
        let gap_end = "2027-03-28T00:00-01:00";
        assert_times("30 23 * * SAT", zone, start, &[gap_end, "2027-04-03T23:30-01:00"]);
        assert_times("0 23 27 * *", zone, start, &[gap_end]);
        assert_times("0,59 23 * * *", zone, start, &[gap_end, "2027-03-28T23:00-01:00"]);
        assert_times("30 23 * * SUN", zone, start, &["2027-03-28T23:30-01:00"]);
        assert_times("30 0 * * SUN", zone, start, &["2027-03-28T00:30-01:00"]);
        assert_times("*/30 23 * * SAT", zone, start, &["2027-04-03T23:00-01:00"]);

        let yearly = Schedule::cron("30 23 27 MAR *", zone).unwrap();
        assert_eq!(yearly.next_after(time("2026-04-01T00:00Z")), Some(time(gap_end)));
    }

    #[test]
    fn a_fixed_time_that_occurs_twice_runs_the_first_time() {
        // On October 25, the clocks in Berlin go back from 03:00 to 02:00.
        let start = "2026-10-24T15:00+02:00";
        let times = ["2026-10-25T02:30+02:00", "2026-10-26T02:30+01:00"];
        assert_times("30 2 * * *", "Europe/Berlin", start, &times);
        let times = ["2026-10-25T02:30+02:00", "2026-10-25T14:30+01:00"];
        assert_times("30 2,14 * * *", "Europe/Berlin", start, &times);
    }

    #[test]
    fn an_expression_with_a_wildcard_or_a_step_follows_the_clock() {
        let spring = ["2026-03-29T01:30+01:00", "2026-03-29T03:30+02:00"];
        assert_times("30 * * * *", "Europe/Berlin", "2026-03-29T01:00+01:00", &spring);
        let autumn = [
            "2026-10-25T02:00+02:00",
            "2026-10-25T02:30+02:00",
            "2026-10-25T02:00+01:00",
            "2026-10-25T02:30+01:00",
            "2026-10-26T02:00+01:00",
        ];
        assert_times("*/30 2 * * *", "Europe/Berlin", "2026-10-25T01:00+02:00", &autumn);
    }

    #[test]
    fn the_same_rules_hold_in_a_zone_that_changes_by_30_minutes() {
        // The clocks jump from 02:00 to 02:30 on October 4. They go back from 02:00 to 01:30 on
        // April 5, and the half hour that occurs twice is the `fold`.
        let zone = "Australia/Lord_Howe";
        let gap = ["2026-10-04T02:30+11:00", "2026-10-05T02:15+11:00"];
        assert_times("15 2 * * *", zone, "2026-10-04T00:00+10:30", &gap);
        let fold = ["2026-04-05T01:45+11:00", "2026-04-06T01:45+10:30"];
        assert_times("45 1 * * *", zone, "2026-04-05T00:00+11:00", &fold);
        let gap = ["2026-10-04T01:15+10:30", "2026-10-04T03:15+11:00"];
        assert_times("15 * * * *", zone, "2026-10-04T01:00+10:30", &gap);
        let fold = ["2026-04-05T01:45+11:00", "2026-04-05T01:45+10:30", "2026-04-05T02:45+10:30"];
        assert_times("45 * * * *", zone, "2026-04-05T01:00+11:00", &fold);
    }

    #[test]
    fn the_documented_forms_of_days_are_accepted() {
        // `due` is the first time after noon on Monday, February 2.
        for (expression, due) in [
            ("@daily", "2026-02-03T00:00Z"),
            ("0 0 L * *", "2026-02-28T00:00Z"),
            ("0 0 * * FRI#2", "2026-02-13T00:00Z"),
            ("0 0 * * 7", "2026-02-08T00:00Z"),
            ("0 0 20 * wed", "2026-02-04T00:00Z"),
            ("0 0 29 FEB *", "2028-02-29T00:00Z"),
        ] {
            let schedule = Schedule::cron(expression, "UTC").unwrap();
            assert_eq!(schedule.next_after(time("2026-02-02T12:00Z")), Some(time(due)));
        }
    }

    /// Returns the first 60 times of `expression`, from the night in which the clocks go back.
    fn first_times(expression: &str) -> Vec<SystemTime> {
        let schedule = Schedule::cron(expression, "Europe/Berlin").unwrap();
        let start = Some(time("2026-10-25T00:00+02:00"));
        std::iter::successors(start, |after| schedule.next_after(*after)).take(60).collect()
    }

    #[test]
    fn a_step_after_a_value_continues_to_the_end_of_the_field() {
        for (typed, plain) in [
            ("0/5 2 * * *", "*/5 2 * * *"),
            ("0 1/6 * * *", "0 1,7,13,19 * * *"),
            ("0 0 2/10 FEB/6 *", "0 0 2,12,22 2,8 *"),
            ("0 0 * * MON/2", "0 0 * * 1,3,5"),
        ] {
            assert_eq!(first_times(typed), first_times(plain), "{typed}");
        }
    }

    #[test]
    fn a_day_must_match_both_fields_only_if_one_is_unrestricted() {
        for (typed, plain) in [
            ("0 0 */1 * 1-5", "0 0 * * 1-5"),
            ("0 0 ? * 1-5", "0 0 * * 1-5"),
            ("0 0 */1,5 * 1-5", "0 0 * * 1-5"),
            ("0 0 15 * */1", "0 0 15 * *"),
            ("0 0 L * */1", "0 0 L * *"),
            ("0 0 */2 * 1,*", "0 0 */2 * *"),
            ("0 0 1-31 * MON", "0 0 * * *"),
            ("0 0 1/1 * MON", "0 0 * * *"),
            // Debian's cron and Kubernetes disagree on these two, so a day that matches either
            // field is due.
            ("0 0 */2 * MON", "0 0 1-31/2 * MON"),
            ("0 0 1,* * MON", "0 0 * * *"),
        ] {
            assert_eq!(first_times(typed), first_times(plain), "{typed}");
        }
    }

    #[test]
    fn an_error_names_the_field() {
        for (expression, zone, start) in [
            ("60 2 * * *", "UTC", "invalid minute of a cron expression \"60\""),
            ("*/0 2 * * *", "UTC", "invalid minute"),
            ("/15 2 * * *", "UTC", "invalid minute"),
            ("60/15 2 * * *", "UTC", "invalid minute"),
            ("30 22-2 * * *", "UTC", "invalid hour"),
            ("30 24 * * *", "UTC", "invalid hour"),
            ("30 2 0 * *", "UTC", "invalid day of the month"),
            ("30 2 * MON *", "UTC", "invalid month"),
            ("30 2 * * \u{e9}", "UTC", "invalid day of the week"),
            ("0 30 2 * * *", "UTC", "invalid cron expression \"0 30 2 * * *\": must be five"),
            ("", "UTC", "invalid cron expression"),
            ("@reboot", "UTC", "invalid cron expression"),
            ("0 0 30 2 *", "UTC", "invalid cron expression \"0 0 30 2 *\": must be due on a day"),
            ("30 2 * * *", "Europe/Bonn", "invalid time zone \"Europe/Bonn\""),
            ("30 2 * * *", "Etc/Unknown", "invalid time zone"),
        ] {
            let error = Schedule::cron(expression, zone).unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }
}

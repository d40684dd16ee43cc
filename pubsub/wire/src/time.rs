//! The cluster's logical time, and the formatting of durations. Durations in messages are whole
//! milliseconds, in fields whose names end in `_ms`.

use crate::cast;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The cluster time, in microseconds since 1970-01-01 UTC.
///
/// The leader assigns a time to each Raft log entry, and these times strictly increase. The cluster
/// time gradually follows the masters' wall clocks, but the clocks of two machines are never
/// compared.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct LogicalTime(u64);

/// The exclusive upper bound of [`LogicalTime`], in microseconds. The last valid time is
/// 9999-12-31T23:59:59.999999Z, so that the year always has four digits.
const MICROS_END: u64 = 253_402_300_800_000_000;

/// The error for a text that is not a time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid time {0:?}; use a duration such as 12h, a date such as 2026-11-23, or '2026-11-23 \
     18:00'"
)]
pub struct InvalidTime(String);

impl LogicalTime {
    /// The Unix epoch, which is earlier than the time of every log entry.
    pub const ZERO: Self = Self(0);

    /// Creates a time from microseconds since the Unix epoch. Later times than the end of the year
    /// 9999 are clamped to that point.
    pub fn from_unix_micros(micros: u64) -> Self {
        Self(micros.min(MICROS_END - 1))
    }

    /// Returns the number of microseconds since the Unix epoch.
    pub fn unix_micros(self) -> u64 {
        self.0
    }

    /// Returns this time plus `duration`, saturating at the end of the year 9999.
    pub fn plus(self, duration: Duration) -> Self {
        let micros = cast::micros(duration);
        Self::from_unix_micros(self.0.saturating_add(micros))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is actually later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// Formats the time for people, as RFC 3339 in UTC without the fractions of a second. An
    /// example is `2026-11-23T00:05:28Z`.
    pub fn to_the_second(self) -> String {
        format!("{:.19}Z", self.to_string())
    }

    /// Formats the time like the `_stamp` of Salt's events: `2026-11-23T00:06:30.290718+00:00`.
    pub fn salt_stamp(self) -> String {
        format!("{}+00:00", self.to_string().trim_end_matches('Z'))
    }

    /// Parses a time that an operator wrote: a duration before `now` (`12h`), an ISO 8601 date or
    /// time, or Salt's `StartTime` (`2026, Nov 23 18:00`). A time without an offset is in UTC, as
    /// job ids are.
    ///
    /// Fails if `text` has none of these forms, or is before 1970.
    pub fn parse(text: &str, now: Self) -> Result<Self, InvalidTime> {
        if let Ok(ago) = crate::duration::parse(text) {
            return Ok(Self(now.0.saturating_sub(cast::micros(ago))));
        }

        let in_salt_format = || {
            ["%Y, %b %d %H:%M:%S%.f", "%Y, %b %d %H:%M", "%Y, %b %d"]
                .iter()
                .find_map(|form| jiff::civil::DateTime::strptime(form, text).ok())
        };
        let in_utc =
            || jiff::tz::Offset::UTC.to_timestamp(text.parse().ok().or_else(in_salt_format)?).ok();

        // A timestamp with an explicit offset is tried first, then the forms without one.
        let micros = text
            .parse::<jiff::Timestamp>()
            .ok()
            .or_else(in_utc)
            .and_then(|time| u64::try_from(time.as_microsecond()).ok());
        micros.map(Self::from_unix_micros).ok_or_else(|| InvalidTime(text.into()))
    }

    /// Formats the time as Salt's `StartTime`, such as `2026, Nov 23 00:04:56.337738`.
    pub fn to_salt_start_time(self) -> String {
        match jiff::Timestamp::from_microsecond(self.0.cast_signed()) {
            Ok(stamp) => stamp.strftime("%Y, %b %d %H:%M:%S%.6f").to_string(),
            Err(_) => self.to_string(),
        }
    }

    /// Returns the UTC date as a number with the decimal digits `YYYYMMDD`.
    pub(crate) fn civil_day_digits(self) -> u64 {
        let (year, month, day) = civil_from_days(self.0 / 86_400_000_000);
        year * 10_000 + month * 100 + day
    }

    /// Returns the UTC time of day as a number with the decimal digits `hhmmssffffff`.
    pub(crate) fn civil_micros_digits(self) -> u64 {
        let micros_of_day = self.0 % 86_400_000_000;
        let seconds = micros_of_day / 1_000_000;
        let clock = (seconds / 3600) * 10_000 + (seconds / 60 % 60) * 100 + seconds % 60;
        clock * 1_000_000 + micros_of_day % 1_000_000
    }
}

/// Converts a number of days since 1970-01-01 to `(year, month, day)`.
///
/// This is `civil_from_days` from Howard Hinnant's "chrono-compatible low-level date algorithms",
/// restricted to dates from 1970 on.
fn civil_from_days(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_shifted + 2) / 5 + 1;
    let month = if month_shifted < 10 { month_shifted + 3 } else { month_shifted - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    (year, month, day)
}

impl fmt::Display for LogicalTime {
    /// Formats the time as RFC 3339 in UTC, with microseconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = civil_from_days(self.0 / 86_400_000_000);
        let seconds = self.0 % 86_400_000_000 / 1_000_000;
        let hour = seconds / 3600;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        let micros = self.0 % 1_000_000;
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z")
    }
}

impl fmt::Debug for LogicalTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The units that [`human`] uses, largest first. Each entry holds the unit's name, its length in
/// microseconds, and the smallest count for which the unit is used.
const UNITS: [(&str, u64, u64); 4] = [
    ("days", 86_400_000_000, 2),
    ("h", 3_600_000_000, 2),
    ("min", 60_000_000, 2),
    ("s", 1_000_000, 1),
];

/// Formats `duration` in the unit that suits its length, such as `250 ms`, `2.5 s` or `10 min`.
///
/// A count below 100 has one decimal, unless that decimal is zero. The rest is cut off, not
/// rounded.
pub fn human(duration: Duration) -> String {
    let micros = cast::micros(duration);
    let (unit, unit_micros) = UNITS
        .into_iter()
        .find(|(_, length, count_min)| micros / length >= *count_min)
        .map_or(("ms", 1_000), |(name, length, _)| (name, length));

    let count = micros / unit_micros;
    let tenths = micros % unit_micros * 10 / unit_micros;
    if count < 100 && tenths > 0 {
        format!("{count}.{tenths} {unit}")
    } else {
        format!("{count} {unit}")
    }
}

/// Formats a duration of `millis` milliseconds in the unit that suits its length, such as `250 ms`,
/// `2.5 s` or `10 min`.
pub fn human_millis(millis: u64) -> String {
    human(Duration::from_millis(millis))
}

/// Formats a latency of `micros` microseconds as milliseconds, such as `1.25 ms`.
///
/// The unit and the number of `decimals` (at most 3) are fixed, so that latencies in a column can
/// be compared. The rest is cut off, not rounded.
pub fn latency(micros: u64, decimals: usize) -> String {
    let millis = micros / 1_000;
    if decimals == 0 {
        return format!("{millis} ms");
    }

    // A precision cuts a string off after that many characters.
    let fraction = format!("{:03}", micros % 1_000);
    format!("{millis}.{fraction:.decimals$} ms")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_written_in_the_unit_that_suits_it() {
        for (millis, expected) in [
            (0, "0 ms"),
            (7, "7 ms"),
            (999, "999 ms"),
            (2_599, "2.5 s"),
            (5_000, "5 s"),
            (61_000, "61 s"),
            (119_900, "119 s"),
            (150_000, "2.5 min"),
            (600_000, "10 min"),
            (7_300_000, "2 h"),
            (200_000_000, "2.3 days"),
            (864_000_000, "10 days"),
        ] {
            assert_eq!(human_millis(millis), expected);
        }

        assert_eq!(human(Duration::from_micros(1_250)), "1.2 ms");
    }

    #[test]
    fn a_latency_has_a_fixed_number_of_decimals() {
        assert_eq!(latency(90, 2), "0.09 ms");
        assert_eq!(latency(220_000, 1), "220.0 ms");
        assert_eq!(latency(9_999, 0), "9 ms");
    }

    #[test]
    fn prints_as_utc() {
        for (micros, expected) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_400_000_001, "2000-02-29T00:00:00.000001Z"),
            (1_795_392_390_290_128, "2026-11-23T00:06:30.290128Z"),
            (u64::MAX, "9999-12-31T23:59:59.999999Z"),
        ] {
            assert_eq!(LogicalTime::from_unix_micros(micros).to_string(), expected);
        }
    }

    #[test]
    fn differences_never_go_below_zero() {
        let early = LogicalTime::from_unix_micros(5);
        let late = early.plus(Duration::from_millis(2));
        assert_eq!(late.since(early), Duration::from_millis(2));
        assert_eq!(early.since(late), Duration::ZERO);
    }
}

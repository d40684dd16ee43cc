//! The times that `when`, `once`, `range`, `after` and `until` name, such as `Sunday 5:00am`.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time, Weekday};
use jiff::tz::{AmbiguousOffset, TimeZone};

/// The names of the days of the week. The first three letters of each are a name, too.
const WEEKDAYS: [(&str, Weekday); 7] = [
    ("monday", Weekday::Monday),
    ("tuesday", Weekday::Tuesday),
    ("wednesday", Weekday::Wednesday),
    ("thursday", Weekday::Thursday),
    ("friday", Weekday::Friday),
    ("saturday", Weekday::Saturday),
    ("sunday", Weekday::Sunday),
];

/// The formats of a date. As in Salt, the month comes first in a date with slashes.
const DATE_FORMATS: [&str; 3] = ["%Y-%m-%d", "%m/%d/%Y", "%Y/%m/%d"];

/// A time that happens once, every day or every week.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    /// A time of day.
    Daily(Time),
    /// A time on one day of the week.
    Weekly(Weekday, Time),
    /// A date and time in the schedule's time zone.
    Local(DateTime),
    /// A date and time that was written with its offset from UTC.
    Exact(Timestamp),
}

impl Moment {
    /// The start of each day.
    pub(super) const MIDNIGHT: Self = Self::Daily(Time::constant(0, 0, 0, 0));

    /// Parses `text`, which is the value of `key`.
    pub(super) fn parse(key: &str, text: &str) -> Result<Self, String> {
        Self::read(text.trim()).ok_or_else(|| {
            format!(
                "{key} has the invalid time {:?}; write it like '5:00pm', '17:00', 'Sunday \
                 5:00am' or '2027-03-01 17:00'",
                format!("{text:.80}")
            )
        })
    }

    /// Parses the value of `once` with the `strptime` format in `once_fmt`.
    pub(super) fn parse_with_format(text: &str, format: &str) -> Result<Self, String> {
        let parsed = jiff::fmt::strtime::parse(format, text).and_then(|parts| {
            if parts.offset().is_some() || parts.timestamp().is_some() {
                parts.to_timestamp().map(Self::Exact)
            } else {
                parts.to_datetime().map(Self::Local)
            }
        });
        parsed.map_err(|error| {
            format!("once {text:?} does not match once_fmt {format:?} ({error}); correct either")
        })
    }

    fn read(text: &str) -> Option<Self> {
        if let Ok(exact) = text.parse() {
            return Some(Self::Exact(exact));
        }

        let text = text.to_ascii_lowercase();
        if let Some(time) = read_time(&text) {
            return Some(Self::Daily(time));
        }

        // ISO 8601 has a `T` between the date and the time.
        let has_date = text.starts_with(|first: char| first.is_ascii_digit());
        let is_separator = |each: char| each == ' ' || (has_date && each == 't');
        let (day, time) = text.split_once(is_separator).unwrap_or((&text, "0:00"));
        let day = day.trim_end_matches(',');
        let time = read_time(time)?;

        if let Some((_, weekday)) =
            WEEKDAYS.iter().find(|(name, _)| day == *name || day == &name[..3])
        {
            return Some(Self::Weekly(*weekday, time));
        }
        let mut dates = DATE_FORMATS.iter().filter_map(|form| Date::strptime(form, day).ok());
        dates.find(|date| date.year() >= 1970).map(|date| Self::Local(date.to_datetime(time)))
    }

    /// Returns the number of days after which the moment repeats, or `None` if it happens once.
    pub(super) fn period_days(self) -> Option<u8> {
        match self {
            Self::Daily(_) => Some(1),
            Self::Weekly(..) => Some(7),
            Self::Local(_) | Self::Exact(_) => None,
        }
    }

    /// Returns the first time at or after `from_ms` at which the moment happens in `zone`. Both
    /// times are in Unix milliseconds.
    pub(super) fn first_from(self, zone: &TimeZone, from_ms: u64) -> Option<u64> {
        let is_ahead = |time_ms: &u64| *time_ms >= from_ms;
        let (weekday, time) = match self {
            Self::Daily(time) => (None, time),
            Self::Weekly(weekday, time) => (Some(weekday), time),
            Self::Local(local) => return resolve(zone, local).filter(is_ahead),
            Self::Exact(exact) => return unix_ms(exact).filter(is_ahead),
        };

        // A time that a clock change has skipped may have moved here from the day before.
        let mut date = zone.to_datetime(timestamp(from_ms)?).date().yesterday().ok()?;
        loop {
            if weekday.is_none_or(|weekday| weekday == date.weekday())
                && let Some(found) = resolve(zone, date.to_datetime(time)).filter(is_ahead)
            {
                return Some(found);
            }
            date = date.tomorrow().ok()?;
        }
    }
}

/// Parses a time of day in lower case, such as `17:00`, `17:00:30`, `5pm` or `5:00 pm`.
fn read_time(text: &str) -> Option<Time> {
    let text = text.trim();
    let (digits, half_day) = match (text.strip_suffix("am"), text.strip_suffix("pm")) {
        (Some(digits), _) => (digits, Some(0)),
        (_, Some(digits)) => (digits, Some(12)),
        (None, None) => (text, None),
    };
    let numbers = digits.trim_end().split(':').map(|number| number.parse().ok());
    let numbers: Vec<i8> = numbers.collect::<Option<_>>()?;

    let (hour, minute, second) = match numbers[..] {
        [hour] if half_day.is_some() => (hour, 0, 0),
        [hour, minute] => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let hour = match half_day {
        Some(offset) if (0..=12).contains(&hour) => hour % 12 + offset,
        Some(_) => return None,
        None => hour,
    };
    Time::new(hour, minute, second, 0).ok()
}

/// Converts a local time to Unix milliseconds. A time that a clock change repeats counts the first
/// time, and one that it skips counts as the time of the change.
fn resolve(zone: &TimeZone, local: DateTime) -> Option<u64> {
    let ambiguous = zone.to_ambiguous_timestamp(local);
    let is_skipped = matches!(ambiguous.offset(), AmbiguousOffset::Gap { .. });
    let earlier = ambiguous.earlier().ok()?;
    unix_ms(if is_skipped { zone.following(earlier).next()?.timestamp() } else { earlier })
}

/// Converts Unix milliseconds to a timestamp. Returns `None` after the year 9999.
pub(super) fn timestamp(unix_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(unix_ms).ok()?).ok()
}

/// Converts a timestamp to Unix milliseconds. Returns `None` before the year 1970.
pub(super) fn unix_ms(time: Timestamp) -> Option<u64> {
    u64::try_from(time.as_millisecond()).ok()
}

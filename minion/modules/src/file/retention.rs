//! The `file.retention_schedule` state, which thins out a directory of backups.
//!
//! Each entry of the directory has a time, which comes from its name or from its modification time.
//! Each rule divides time into periods, and retains the oldest entry of each of the newest periods.
//! An entry that has a time and that no rule retains is removed.

use super::absolute_path_arg;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, StateResult, python,
};
use fancy_regex::Regex;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use saltern_wire::Value;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The directives that `strptime_format` may contain, with the text that each one matches.
const DIRECTIVES: [(char, &str); 9] = [
    ('Y', r"\d{4}"),
    ('y', r"\d\d"),
    ('m', "1[0-2]|0?[1-9]"),
    ('b', MONTHS),
    ('d', r"3[01]|[12]\d|0?[1-9]"),
    ('H', r"2[0-3]|[01]?\d"),
    ('M', r"[0-5]?\d"),
    ('S', r"[0-5]?\d"),
    ('f', r"\d{1,6}"),
];

const MONTHS: &str = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec";

/// A rule of the `retain` argument.
struct Rule {
    period: Period,
    /// The number of periods from which an entry is retained.
    count: usize,
}

#[derive(Clone, Copy)]
enum Period {
    Year,
    Month,
    Week,
    Day,
    Hour,
    /// A period for each single entry, for the rule `most_recent`.
    Instant,
}

/// The time of an entry.
#[derive(Clone, Copy)]
struct EntryTime {
    /// The local time, which determines the periods that the entry belongs to.
    local: DateTime,
    /// The instant, which orders entries correctly even if the clocks were put back between them.
    instant: Timestamp,
}

/// A parsed `strptime_format`.
pub(super) struct NameFormat {
    regex: Regex,
    /// The directive of each capture group of `regex`.
    directives: Vec<char>,
}

/// Checks the `file.retention_schedule` state by listing the entries to remove.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let rules = args.mapping("retain")?;
    let rules: Vec<Rule> =
        rules.iter().map(|(rule, count)| Rule::parse(rule, count)).collect::<Result<_, _>>()?;
    if rules.is_empty() {
        return Err(ArgumentError(
            "retain has no rule, so every backup would be removed; add a rule such as most_recent"
                .into(),
        )
        .into());
    }
    if !host.metadata(&name)?.is_some_and(|metadata| metadata.is_dir()) {
        return CheckOutcome::missing_prerequisite(format!(
            "{name} does not exist or is not a directory"
        ));
    }

    // Sort the entries into those that are retained, deleted and ignored.
    let times = entry_times(host, args, name.as_ref())?;
    let retained: BTreeSet<&OsString> = rules.iter().flat_map(|rule| rule.select(&times)).collect();
    let (dated, mut ignored): (Vec<_>, Vec<_>) =
        times.keys().partition(|name| times[*name].is_some());
    let deleted: Vec<OsString> =
        dated.into_iter().filter(|name| !retained.contains(name)).cloned().collect();
    let comment = |verb: &str| format!("{} backups {verb} removed from {name}.\n", deleted.len());
    if deleted.is_empty() {
        return CheckOutcome::in_sync(comment("were"));
    }

    // Salt's listing includes the directory and its parent.
    let dots = [OsString::from("."), OsString::from("..")];
    ignored.extend(&dots);
    let changes = json!({
        "retained": descending(retained),
        "deleted": descending(&deleted),
        "ignored": descending(ignored),
    });

    let predicted = StateResult::new(comment("would have been"), changes.clone());
    let report = StateResult::new(comment("were"), changes);
    CheckOutcome::needs_change(predicted, move |host| {
        let dir = Path::new(&name);
        for entry in &deleted {
            host.remove_below(dir, &dir.join(entry))?;
        }
        Ok(report)
    })
}

/// Returns the time of each entry of `dir`, by name. It is `None` if the name does not have the
/// form of `strptime_format`.
fn entry_times(
    host: &Host,
    args: &Args,
    dir: &Path,
) -> Result<BTreeMap<OsString, Option<EntryTime>>, FunctionError> {
    let format =
        args.non_empty_text("strptime_format")?.map(|text| NameFormat::parse(&text)).transpose()?;
    let zone = match args.non_empty_text("timezone")? {
        Some(name) => TimeZone::get(&name).map_err(|_| {
            ArgumentError(format!("unknown timezone {name:?}; use a name such as Europe/Berlin"))
        })?,
        None => TimeZone::system(),
    };

    let mut times = BTreeMap::new();
    for (path, metadata) in host.walk(dir, 1)? {
        let name = path.file_name().unwrap_or_default();
        let time = match &format {
            Some(format) => format.time_in(&name.to_string_lossy()).and_then(|local| {
                Some(EntryTime { local, instant: TimeZone::UTC.to_timestamp(local).ok()? })
            }),
            None => Timestamp::new(metadata.mtime(), metadata.mtime_nsec() as i32)
                .ok()
                .map(|instant| EntryTime { local: zone.to_datetime(instant), instant }),
        };
        times.insert(name.to_owned(), time);
    }
    Ok(times)
}

/// Returns `names` as a JSON list in descending order.
fn descending<'a>(names: impl IntoIterator<Item = &'a OsString>) -> Value {
    let sorted: BTreeSet<&OsString> = names.into_iter().collect();
    sorted.into_iter().rev().map(|name| name.to_string_lossy()).collect()
}

impl Rule {
    /// Parses one item of `retain`. `count` is a number or `all`.
    fn parse(rule: &str, count: &Value) -> Result<Self, ArgumentError> {
        let invalid = || {
            ArgumentError(format!(
                "invalid retention rule {rule}: {count}; give a number or `all` for most_recent, \
                 first_of_hour, first_of_day, first_of_week, first_of_month or first_of_year"
            ))
        };

        let period = match rule {
            "first_of_year" => Period::Year,
            "first_of_month" => Period::Month,
            "first_of_week" => Period::Week,
            "first_of_day" => Period::Day,
            "first_of_hour" => Period::Hour,
            "most_recent" => Period::Instant,
            _ => return Err(invalid()),
        };
        let count = match python::text(count).as_str() {
            "all" => usize::MAX,
            digits => digits.parse().map_err(|_| invalid())?,
        };

        // Salt retains one week more, because the week of New Year counts in both years.
        let extra = usize::from(matches!(period, Period::Week));
        Ok(Self { period, count: count.saturating_add(extra) })
    }

    /// Returns the names of the entries that this rule retains.
    fn select<'a>(&self, times: &'a BTreeMap<OsString, Option<EntryTime>>) -> Vec<&'a OsString> {
        let mut oldest: BTreeMap<_, ((i8, Timestamp), &OsString)> = BTreeMap::new();
        for (name, time) in times {
            let Some(time) = *time else { continue };

            // A week's number can occur at both ends of a year. Salt then prefers the earlier
            // weekday.
            let is_week = matches!(self.period, Period::Week);
            let weekday = if is_week { time.local.weekday().to_monday_zero_offset() } else { 0 };
            let candidate = ((weekday, time.instant), name);
            let first = oldest.entry(self.period.containing(time)).or_insert(candidate);
            *first = (*first).min(candidate);
        }
        oldest.into_values().rev().take(self.count).map(|(_, name)| name).collect()
    }
}

impl Period {
    /// Returns a key that identifies the period in which `time` lies. Later periods have greater
    /// keys.
    fn containing(self, time: EntryTime) -> (i16, [i8; 3], Option<Timestamp>) {
        let local = time.local;
        let (year, month, day, hour) = (local.year(), local.month(), local.day(), local.hour());
        match self {
            Self::Year => (year, [0; 3], None),
            Self::Month => (year, [month, 0, 0], None),
            Self::Week => (year, [local.date().iso_week_date().week(), 0, 0], None),
            Self::Day => (year, [month, day, 0], None),
            Self::Hour => (year, [month, day, hour], None),
            Self::Instant => (year, [month, day, hour], Some(time.instant)),
        }
    }
}

impl NameFormat {
    /// Parses a format of Python's `strptime`. Fails if it has a directive that is not supported.
    pub(super) fn parse(format: &str) -> Result<Self, ArgumentError> {
        let invalid = || {
            ArgumentError(format!(
                "unsupported strptime_format {format:?}; use only the directives %Y, %y, %m, %b, \
                 %d, %H, %M, %S, %f and %%"
            ))
        };

        let mut pattern = String::from("(?i)^");
        let mut directives = Vec::new();
        let mut characters = format.chars();
        while let Some(character) = characters.next() {
            if character != '%' {
                pattern += &fancy_regex::escape(&character.to_string());
                continue;
            }

            let letter = characters.next().ok_or_else(invalid)?;
            if letter == '%' {
                pattern.push('%');
                continue;
            }
            let (_, matched) =
                DIRECTIVES.iter().find(|(known, _)| *known == letter).ok_or_else(invalid)?;
            pattern += &format!("({matched})");
            directives.push(letter);
        }

        Ok(Self { regex: Regex::new(&pattern).map_err(|_| invalid())?, directives })
    }

    /// Returns the time that `name` contains, or `None` if the name does not have this format.
    fn time_in(&self, name: &str) -> Option<DateTime> {
        let captures = self.regex.captures(name).ok()??;
        if captures.get(0)?.end() != name.len() {
            return None;
        }

        // A field that the format lacks has the same default as in Python.
        let mut time = DateTime::constant(1900, 1, 1, 0, 0, 0, 0).with();
        for (index, directive) in self.directives.iter().enumerate() {
            let text = captures.get(index + 1)?.as_str();
            time = match directive {
                'Y' => time.year(text.parse().ok()?),
                'y' => {
                    let year: i16 = text.parse().ok()?;
                    time.year(year + if year < 69 { 2000 } else { 1900 })
                }
                'm' => time.month(text.parse().ok()?),
                'b' => {
                    let mut months = (1..).zip(MONTHS.split('|'));
                    time.month(months.find(|(_, month)| month.eq_ignore_ascii_case(text))?.0)
                }
                'd' => time.day(text.parse().ok()?),
                'H' => time.hour(text.parse().ok()?),
                'M' => time.minute(text.parse().ok()?),
                'S' => time.second(text.parse().ok()?),
                _ => time.subsec_nanosecond(format!("{text:0<9}").parse().ok()?),
            };
        }
        time.build().ok()
    }
}

//! Clock skew: libfaketime makes the wall clock of a master jump or run at another rate. The
//! monotonic clock is not changed, just as when NTP or an operator sets the time.
//!
//! The evidence for the fault is the timestamp at the start of the master's own log lines.

use super::{InjectedFault, Nemesis};
use crate::disk::replace_text;
use crate::real::namespaces::MissingPrerequisite;
use crate::real::testbed::Testbed;
use anyhow::Context;
use async_trait::async_trait;
use saltern_api_types::endpoints::{ChangeSetting, Endpoint};
use saltern_fleet::Environment;
use saltern_system::clock::SystemClock;
use saltern_wire::cast;
use saltern_wire::io::Clock as _;
use std::ops::Range;
use std::path::Path;

/// The paths at which Debian and other distributions install libfaketime.
const LIBFAKETIME_PATHS: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
];

/// The libfaketime setting for a correct clock.
pub const NO_SKEW: &str = "+0";

/// The minimum clock offset that counts as evidence of the fault, in seconds.
const OFFSET_MIN_SECONDS: i64 = 60;

/// The skews that the nemesis cycles through, each as a description and a libfaketime setting.
const SKEWS: [(&str, &str); 5] = [
    ("an hour ahead", "+3600"),
    ("half an hour back", "-1800"),
    ("ten minutes ahead and twice as fast", "+600 x2.0"),
    ("two minutes back and half as fast", "-120 x0.5"),
    ("thirty days ahead", "+2592000"),
];

/// Returns the path of libfaketime, or an error if it is not installed.
fn library() -> Result<&'static str, MissingPrerequisite> {
    let installed = LIBFAKETIME_PATHS.into_iter().find(|path| Path::new(path).exists());
    installed.ok_or_else(|| {
        MissingPrerequisite(
            "clock: libfaketime is not installed (`ops/setup --lab` installs it)".into(),
        )
    })
}

/// Returns the environment variables that let the test skew a process's clock. `dir` is the
/// process's own directory, which holds the file with the current skew.
///
/// Fails if libfaketime is not installed.
pub fn environment(dir: &str) -> Result<Environment, MissingPrerequisite> {
    Ok(Environment::from([
        ("LD_PRELOAD".into(), library()?.into()),
        ("FAKETIME_TIMESTAMP_FILE".into(), format!("{dir}/clock")),
        ("FAKETIME_NO_CACHE".into(), "1".into()),
        ("DONT_FAKE_MONOTONIC".into(), "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC".into(), "1".into()),
    ]))
}

/// Removes the libfaketime variables from `environment`, so that the process uses the real clock.
pub fn remove_faketime(environment: &mut Environment) {
    environment.retain(|name, _| name != "LD_PRELOAD" && !name.contains("FAKE"));
}

/// Sets the clock of the process whose directory is `dir` to `skew`, a libfaketime setting such as
/// `+3600`. The file is replaced atomically.
///
/// Fails if the file cannot be written.
pub fn set_skew(dir: &Path, skew: &str) -> std::io::Result<()> {
    replace_text(&dir.join("clock"), skew)
}

/// A nemesis that skews the wall clocks of a minority of the masters.
#[derive(Default)]
pub struct ClockSkew {
    /// The number of faults so far, which selects the next skew.
    next: usize,
    /// The indexes of the masters whose clocks are skewed.
    skewed: Vec<usize>,
    /// The real clock, with which the masters' timestamps are compared.
    clock: SystemClock,
}

#[async_trait]
impl Nemesis for ClockSkew {
    fn name(&self) -> &'static str {
        "clock"
    }

    fn check_supported(&self, testbed: &Testbed) -> Result<(), MissingPrerequisite> {
        library()?;
        if testbed.layout.clocks {
            Ok(())
        } else {
            Err(MissingPrerequisite(
                "clock: the masters were started with clocks of their own".into(),
            ))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        2_000..5_000
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let (description, skew) = SKEWS[self.next % SKEWS.len()];

        // Skew at most a minority of the clocks. Include the leader every other time, because its
        // clock stamps the log entries.
        let with_leader = self.next.is_multiple_of(2);
        let count = 1 + testbed.pick(0..(testbed.masters() - 1) / 2);
        self.next += 1;
        self.skewed = testbed.choose_masters(count, with_leader).await;
        testbed.mark_fault_start();
        for number in &self.skewed {
            set_skew(&testbed.cluster.fleet.masters[*number].dir, skew)?;
        }

        let names = testbed.names(&self.skewed);
        Ok(InjectedFault::new(format!("clock {description}: {names:?}"), names))
    }

    /// Returns proof that the first skewed master really runs with a wrong clock: the offset of a
    /// timestamp in its log. Returns `None` if there is no such proof yet.
    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some(victim) = self.skewed.first().copied() else { return Ok(None) };

        // Change a harmless setting to a random value, so that the master writes a log line with a
        // fresh timestamp.
        let mut client = testbed.cluster.client(victim);
        let value = testbed.pick(0..1_000) + 300;
        let written =
            client.send(ChangeSetting { name: "drain_spread_ms".into() }.body(&value.into())).await;
        if written.is_err() {
            return Ok(None);
        }

        // Compare the timestamp of that line with the real time.
        let process = testbed.cluster.fleet.masters[victim].process.as_ref();
        let process = process.context("the master is not running")?;
        let log = process.read_log();
        let Some(logged_at) = log
            .lines()
            .rev()
            .filter(|line| line.contains("cluster setting changed"))
            .find_map(parse_log_timestamp)
        else {
            return Ok(None);
        };

        let now = cast::saturating::<i64>(self.clock.wall_unix_micros() / 1_000_000);
        let offset = logged_at - now;
        let name = testbed.name(victim);
        Ok((offset.abs() >= OFFSET_MIN_SECONDS)
            .then(|| format!("{name} writes times that are {offset} s off")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.skewed) {
            set_skew(&testbed.cluster.fleet.masters[number].dir, NO_SKEW)?;
        }
        Ok(())
    }
}

/// Parses the timestamp at the start of a log line, such as `2026-11-24T10:20:30.5Z …`, into
/// seconds since 1970. Colour codes before it are skipped. Returns `None` if the line has no
/// timestamp of this century.
fn parse_log_timestamp(line: &str) -> Option<i64> {
    let start = line.find("20")?;
    let number = |from: usize, to: usize| line.get(start + from..start + to)?.parse::<i64>().ok();
    let year = number(0, 4)?;
    let month = number(5, 7)?;
    let day = number(8, 10)?;
    let hour = number(11, 13)?;
    let minute = number(14, 16)?;
    let second = number(17, 19)?;

    // Days from civil, <https://howardhinnant.github.io/date_algorithms.html#days_from_civil>.
    let shifted = if month <= 2 { year - 1 } else { year };
    let era = shifted.div_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let year_of_era = shifted.rem_euclid(400);
    let days = era * 146_097 + year_of_era * 365 + year_of_era / 4 - year_of_era / 100
        + day_of_year
        - 719_468;
    Some(((days * 24 + hour) * 60 + minute) * 60 + second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_timestamp_of_a_log_line() {
        assert_eq!(
            parse_log_timestamp("1970-01-01T00:00:00Z  INFO"),
            None,
            "only years that begin with 20 are recognized"
        );
        assert_eq!(parse_log_timestamp("2000-03-01T00:00:01.5Z  INFO x"), Some(951_868_801));
        assert_eq!(
            parse_log_timestamp("\u{1b}[2m2026-11-23T14:44:07.1Z\u{1b}[0m INFO"),
            Some(1_795_445_047)
        );
        assert_eq!(parse_log_timestamp("no time"), None);
    }

    #[test]
    fn removing_faketime_keeps_other_variables() {
        let mut environment = Environment::from([
            ("LD_PRELOAD".into(), "x".into()),
            ("SALTERN_FAULTS".into(), "y".into()),
        ]);
        environment.insert("DONT_FAKE_MONOTONIC".into(), "1".into());
        remove_faketime(&mut environment);
        assert_eq!(environment.keys().collect::<Vec<_>>(), ["SALTERN_FAULTS"]);
    }
}

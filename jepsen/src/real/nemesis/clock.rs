//! Wall clocks that step and run at another rate, by libfaketime: the monotonic clock is left
//! alone, as it is when NTP or an operator sets a clock.
//!
//! What shows it is what the master itself writes: the time at the head of the lines of its log.

use super::{Made, Nemesis};
use crate::real::inside::Absent;
use crate::real::testbed::Testbed;
use anyhow::Context;
use async_trait::async_trait;
use saltern_lab::fleet::Environment;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::cast;
use saltern_wire::io::Clock as _;
use std::ops::Range;
use std::path::Path;

/// Where Debian keeps the library, and where others do.
const LIBRARIES: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
];

/// A clock that is right.
pub const TRUE: &str = "+0";

/// How far a clock must be off for it to be seen, in seconds.
const OFF_MIN: i64 = 60;

/// What is done to a clock: for people, and as the library reads it.
const TURNS: [(&str, &str); 5] = [
    ("an hour ahead", "+3600"),
    ("half an hour back", "-1800"),
    ("ten minutes ahead and twice as fast", "+600 x2.0"),
    ("two minutes back and half as fast", "-120 x0.5"),
    ("thirty days ahead", "+2592000"),
];

fn library() -> Result<&'static str, Absent> {
    let found = LIBRARIES.into_iter().find(|path| Path::new(path).exists());
    found.ok_or_else(|| {
        Absent("clock: libfaketime is not installed (`ops/setup --lab` installs it)".into())
    })
}

/// What a process needs in its environment for its clock to be turned; `dir` is its own.
pub fn environment(dir: &str) -> Result<Environment, Absent> {
    Ok(Environment::from([
        ("LD_PRELOAD".into(), library()?.into()),
        ("FAKETIME_TIMESTAMP_FILE".into(), format!("{dir}/clock")),
        ("FAKETIME_NO_CACHE".into(), "1".into()),
        ("DONT_FAKE_MONOTONIC".into(), "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC".into(), "1".into()),
    ]))
}

/// Takes a clock that can be turned out of an environment.
pub fn forget(environment: &mut Environment) {
    environment.retain(|name, _| name != "LD_PRELOAD" && !name.contains("FAKE"));
}

/// Turns the clock of the member in `dir`.
pub fn set(dir: &Path, turn: &str) -> std::io::Result<()> {
    let next = dir.join("clock.next");
    std::fs::write(&next, turn)?;
    std::fs::rename(next, dir.join("clock"))
}

/// Turned clocks.
#[derive(Default)]
pub struct Clock {
    next: usize,
    turned: Vec<usize>,
    clock: SystemClock,
}

#[async_trait]
impl Nemesis for Clock {
    fn name(&self) -> &'static str {
        "clock"
    }

    fn possible(&self, testbed: &Testbed) -> Result<(), Absent> {
        library()?;
        if testbed.wanted.clocks {
            Ok(())
        } else {
            Err(Absent("clock: the masters were started with clocks of their own".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        2_000..5_000
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let (word, turn) = TURNS[self.next % TURNS.len()];

        // The leader's clock, which stamps, every other time; a minority of clocks at the most.
        let with_leader = self.next.is_multiple_of(2);
        let count = 1 + testbed.pick(0..(testbed.masters() - 1) / 2);
        self.next += 1;
        self.turned = testbed.draw(count, with_leader).await;
        testbed.harm();
        for number in &self.turned {
            set(&testbed.cluster.fleet.masters[*number].dir, turn)?;
        }

        let names = testbed.names(&self.turned);
        Ok(Made::new(format!("clock {word}: {names:?}"), names))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some(victim) = self.turned.first().copied() else { return Ok(None) };

        // A master that changes a setting says so in its log.
        let mut client = testbed.cluster.client(victim);
        let value = testbed.pick(0..1_000) + 300;
        let written = client.put::<_, Value>("/v1/config/drain_spread_ms", &value).await;
        if written.is_err() {
            return Ok(None);
        }

        let process = testbed.cluster.fleet.masters[victim].process.as_ref().context("it runs")?;
        let said = process.said();
        let Some(told) = said
            .lines()
            .rev()
            .filter(|line| line.contains("changed a setting"))
            .find_map(seconds_of)
        else {
            return Ok(None);
        };

        let now = cast::saturating::<i64>(self.clock.wall_unix_micros() / 1_000_000);
        let off = told - now;
        let name = testbed.name(victim);
        Ok((off.abs() >= OFF_MIN).then(|| format!("{name} writes times that are {off} s off")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.turned) {
            set(&testbed.cluster.fleet.masters[number].dir, TRUE)?;
        }
        Ok(())
    }
}

/// The time at the head of a line, in seconds since 1970: `2026-11-24T10:20:30.5Z …`, with or
/// without colours.
fn seconds_of(line: &str) -> Option<i64> {
    let at = line.find("20")?;
    let number = |from: usize, to: usize| line.get(at + from..at + to)?.parse::<i64>().ok();
    let year = number(0, 4)?;
    let month = number(5, 7)?;
    let day = number(8, 10)?;
    let hour = number(11, 13)?;
    let minute = number(14, 16)?;
    let second = number(17, 19)?;

    // Days from civil, <https://howardhinnant.github.io/date_algorithms.html#days_from_civil>.
    let shifted = if month <= 2 { year - 1 } else { year };
    let era = shifted.div_euclid(400);
    let in_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let of_era = shifted.rem_euclid(400);
    let days = era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + in_year - 719_468;
    Some(((days * 24 + hour) * 60 + minute) * 60 + second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_a_log_tells_its_time() {
        assert_eq!(seconds_of("1970-01-01T00:00:00Z  INFO"), None, "logs are of this century");
        assert_eq!(seconds_of("2000-03-01T00:00:01.5Z  INFO x"), Some(951_868_801));
        assert_eq!(
            seconds_of("\u{1b}[2m2026-11-23T14:44:07.1Z\u{1b}[0m INFO"),
            Some(1_795_445_047)
        );
        assert_eq!(seconds_of("no time"), None);
    }

    #[test]
    fn only_what_turns_clocks_is_forgotten() {
        let mut environment = Environment::from([
            ("LD_PRELOAD".into(), "x".into()),
            ("SALTERN_FAULTS".into(), "y".into()),
        ]);
        environment.insert("DONT_FAKE_MONOTONIC".into(), "1".into());
        forget(&mut environment);
        assert_eq!(environment.keys().collect::<Vec<_>>(), ["SALTERN_FAULTS"]);
    }
}

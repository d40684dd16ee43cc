//! Snapshots under load: a master is away until the others have purged what it lacks, so that only
//! a snapshot brings it back.

use super::{Made, Nemesis};
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use async_trait::async_trait;
use std::ops::Range;
use std::time::Duration;

/// How long the others may take to write and purge what a snapshot replaces.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(25);

/// What the log of a master says that took one in.
const INSTALLED: &str = "installed a snapshot";

/// A master that needs a snapshot.
pub struct Behind {
    /// Entries that it has to miss.
    entries: u64,
    away: Option<usize>,
    back: Option<usize>,
}

impl Behind {
    /// Away for so many entries.
    pub fn new(entries: u64) -> Self {
        Self { entries, away: None, back: None }
    }
}

#[async_trait]
impl Nemesis for Behind {
    fn name(&self) -> &'static str {
        "snapshot"
    }

    fn hold_ms(&self) -> Range<u64> {
        50..200
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let number = testbed.follower().await;
        testbed.kill(number);
        self.away = Some(number);
        let from = last_log(testbed).await;
        let end = testbed.site.now() + BEHIND_TIMEOUT;
        while testbed.site.now() < end && last_log(testbed).await < from + self.entries {
            tokio::time::sleep(Duration::from_millis(60)).await;
        }

        // It comes back while the load goes on, and the one who leads may change in the middle.
        testbed.start(number)?;
        (self.away, self.back) = (None, Some(number));

        // A master that does not come up is reported by `Testbed::make_whole`.
        let _ = testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await;

        Ok(Made::new(
            format!(
                "snapshot needed: {} was away for {} entries",
                testbed.name(number),
                self.entries
            ),
            testbed.names(&[number]),
        ))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some(number) = self.back else { return Ok(None) };
        let process = testbed.cluster.fleet.masters[number].process.as_ref();
        let installed = process.is_some_and(|process| process.said().contains(INSTALLED));
        Ok(installed.then(|| format!("{} {INSTALLED}", testbed.name(number))))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        self.back = None;
        if let Some(number) = self.away.take() {
            testbed.start(number)?;
        }
        Ok(())
    }
}

/// The newest entry that any master is known to have.
async fn last_log(testbed: &Testbed) -> u64 {
    let mut newest = 0;
    for number in testbed.running() {
        let status = testbed.status(number).await;
        let logs = status
            .iter()
            .flat_map(|status| status.members.iter().filter_map(|member| member.last_log));
        newest = logs.max().unwrap_or(0).max(newest);
    }
    newest
}

//! Snapshot transfer under load. A master stays offline until the others have purged the log
//! entries that it lacks, so that it can catch up only by installing a snapshot.

use super::{InjectedFault, Nemesis};
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use async_trait::async_trait;
use std::ops::Range;
use std::time::Duration;

/// The maximum time for the other masters to append and purge enough entries to make a snapshot
/// necessary. It allows for the slow clients of the soak test.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(90);

/// The log message of a master that has installed a snapshot.
const INSTALLED: &str = "installed a Raft snapshot";

/// A nemesis that keeps a follower offline until it needs a snapshot to catch up.
pub struct LaggingFollower {
    /// The number of log entries that the follower must miss.
    entries: u64,
    /// The index of the follower while it is offline.
    offline: Option<usize>,
    /// The index of the follower after its restart.
    restarted: Option<usize>,
}

impl LaggingFollower {
    /// Creates a nemesis that keeps a follower offline while the others append `entries` log
    /// entries.
    pub fn new(entries: u64) -> Self {
        Self { entries, offline: None, restarted: None }
    }
}

#[async_trait]
impl Nemesis for LaggingFollower {
    fn name(&self) -> &'static str {
        "snapshot"
    }

    fn hold_ms(&self) -> Range<u64> {
        50..200
    }

    /// Keeps a follower down while the cluster appends `self.entries` log entries, and then
    /// restarts it. By then it should need a snapshot to catch up.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let leader = testbed.leader().await;
        let number = testbed.choose_masters_to_stop(leader, 1, false)[0];
        testbed.kill(number);
        self.offline = Some(number);

        // Wait until the others have appended enough entries to purge those that the follower
        // lacks.
        let start_index = highest_log_index(testbed).await;
        let deadline = testbed.context.now() + BEHIND_TIMEOUT;
        while testbed.context.now() < deadline
            && highest_log_index(testbed).await < start_index + self.entries
        {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }

        // Restart the follower under load. The leader may change during the snapshot transfer.
        testbed.start(number)?;
        self.offline = None;
        self.restarted = Some(number);

        // A master that does not come up is reported by `Testbed::recover_all`.
        let _ = testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await;

        Ok(InjectedFault::new(
            format!(
                "snapshot needed: {} was away for {} entries",
                testbed.name(number),
                self.entries
            ),
            testbed.names(&[number]),
        ))
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some(number) = self.restarted else { return Ok(None) };
        let process = testbed.cluster.fleet.masters[number].process.as_ref();
        let installed = process.is_some_and(|process| process.read_log().contains(INSTALLED));
        Ok(installed.then(|| format!("{} {INSTALLED}", testbed.name(number))))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        self.restarted = None;
        if let Some(number) = self.offline.take() {
            testbed.start(number)?;
        }
        Ok(())
    }
}

/// Returns the highest log index that any running master reports for any member, or 0 if there is
/// none.
async fn highest_log_index(testbed: &Testbed) -> u64 {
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

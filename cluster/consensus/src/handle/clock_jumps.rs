//! Notices jumps of the masters' clocks, and has the leader record them ([`saltern_store::clock`]).
//!
//! **Invariant.** A leader that has seen a jump, or its correction, writes that to the log before
//! any other command. Until the entry arrives, each master applies its own reading of the clocks to
//! the tokens and jobs that it checks.

use super::Consensus;
use crate::mesh::message::ProposeRefusal;
use crate::raft::GroupError;
use saltern_store::clock::{ClockCommand, ClockVerdict, DOWNTIME_MAX};
use saltern_store::command::{Command, Proposal};
use saltern_wire::LogicalTime;
use saltern_wire::time::human;
use std::time::Duration;

/// The last log index of a cluster that has only been founded: it holds the first membership, the
/// first leader's empty entry and the bootstrap.
const FOUNDING_INDEX_MAX: u64 = 2;

impl Consensus {
    /// Returns the time against which to check the expiry of a token or a job that was created at
    /// `created`. It is ahead of [`Self::now`] if the masters' clocks have jumped since then.
    pub fn time_for(&self, created: LogicalTime) -> LogicalTime {
        let now = self.now();
        let clock = self.tables().clock();
        let recorded = clock.time_for(created, now);

        match self.latest_median().map(|median| clock.compare(now, median)) {
            Some(ClockVerdict::NewJump(ahead)) => {
                recorded.plus(ahead.saturating_sub(clock.jump().unwrap_or_default()))
            }
            Some(ClockVerdict::Plausible | ClockVerdict::KnownJump) | None => recorded,
        }
    }

    /// Returns `clock`, a reading of wall clocks, if it is close enough to the cluster's time to
    /// date and to delete data by it. Returns the cluster's time otherwise.
    pub fn plausible_time(&self, clock: LogicalTime) -> LogicalTime {
        let now = self.now();
        let is_plausible =
            clock.since(now) <= self.plausible_downtime() && now.since(clock) <= DOWNTIME_MAX;
        if is_plausible { clock } else { now }
    }

    /// Returns whether the log lacks a jump that this master has seen, or the end of one.
    pub fn has_unrecorded_clock_change(&self) -> bool {
        let Some(median) = self.latest_median() else { return false };
        let clock = self.tables().clock();
        let has_changed = match clock.compare(self.now(), median) {
            ClockVerdict::Plausible => clock.jump().is_some(),
            ClockVerdict::KnownJump => false,
            ClockVerdict::NewJump(_) => true,
        };
        has_changed || self.0.stamper.lock().has_declined_jump()
    }

    /// Returns how far the cluster's time may move forward without a confirmation. There is no
    /// limit while this master has no time and no history. Empty tables alone do not show that,
    /// because after a crash the log may still have to be applied.
    pub(super) fn plausible_downtime(&self) -> Duration {
        if self.tables().time() == LogicalTime::ZERO
            && self.0.group.leader_state().last_log <= FOUNDING_INDEX_MAX
        {
            return Duration::MAX;
        }
        self.tables().clock().plausible_downtime(self.now())
    }

    /// Writes the masters' clocks to the log, if they have changed in a way that it lacks. Only the
    /// leader calls this.
    ///
    /// Fails if that entry is not applied by the monotonic time `deadline`. The caller must not
    /// write its own command then.
    pub(super) async fn record_clocks(&self, deadline: Duration) -> Result<(), ProposeRefusal> {
        if !self.has_unrecorded_clock_change() {
            return Ok(());
        }

        // Of many waiting proposals, only the first one writes the entry.
        let remaining = deadline.saturating_sub(self.0.clock.monotonic());
        let write = async {
            let _first = self.0.recording_clocks.acquire().await;
            self.write_clocks().await
        };
        match tokio::time::timeout(remaining, write).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(GroupError::NotLeader(leader))) => Err(ProposeRefusal::NotLeader(leader)),
            Ok(Err(_)) | Err(_) => Err(ProposeRefusal::Busy),
        }
    }

    /// Writes the entry of [`Self::record_clocks`] if it is still needed, and logs its result.
    async fn write_clocks(&self) -> Result<(), GroupError> {
        let median = self.latest_median().filter(|_| self.has_unrecorded_clock_change());
        let Some(clocks) = median else { return Ok(()) };
        let had_jump = self.tables().clock().jump().is_some();

        let command = Command::Clock(ClockCommand::Compare { clocks });
        let proposal = Proposal {
            request: None,
            by: self.0.id,
            stamp: self.now(),
            command,
            actor: None,
            api_response: None,
        };
        self.0.group.write(proposal, false).await?;
        self.0.stamper.lock().handle_compared();

        match self.tables().clock().jump() {
            Some(jump) => tracing::warn!(
                "the masters' clocks are {} ahead of the cluster's time, which does not follow \
                 them; correct the clocks, or run `saltern cluster confirm-clock` if they are \
                 right",
                human(jump)
            ),
            None if had_jump => tracing::info!(
                "the masters' clocks agree with the cluster's time again; no action is needed"
            ),
            None => {}
        }
        Ok(())
    }

    /// Returns the median of the masters' clocks by the latest round of probes that a majority has
    /// answered, or `None` before the first one.
    fn latest_median(&self) -> Option<LogicalTime> {
        self.0.stamper.lock().median(self.0.clock.monotonic())
    }
}

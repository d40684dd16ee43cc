//! Handles finished jobs. An outcome is written to the outbox, and deleted once the masters have
//! committed it.
//!
//! **Invariants.** An outcome that cannot be written stays in memory, and the write is retried. A
//! committed outcome is recorded in the journal before its file is deleted, and both steps are
//! retried until they succeed. So a disk that is temporarily full or read-only causes only a delay,
//! and needs no restart. A job is reported as interrupted only when none of its processes is left.

use super::core::{AgentCore, RunningJob};
use crate::delivery::{DeliveryResult, OutcomeLocation};
use crate::job_rules::interrupted_outcome;
use crate::ledger::{Entry, LedgerStatus};
use crate::outbox::OutboxError;
use saltern_wire::job::{Outcome, ReturnVerdict};
use saltern_wire::{JobId, fault_point};
use std::time::Duration;

/// The pause before the cleanup of committed outcomes is retried after a disk error.
const CLEANUP_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The cleanup that remains to be done on disk for job outcomes whose delivery is finished.
#[derive(Default)]
pub(super) struct PendingCleanup {
    /// The entries that mark jobs as finished, which have been applied in memory but not yet
    /// written to the journal.
    entries: Vec<Entry>,
    /// The delivered outcomes whose files have not been removed yet.
    waiting: Vec<DeliveryResult>,
    /// The time of the next attempt, if the last one failed.
    retry_at: Option<Duration>,
}

impl PendingCleanup {
    /// Returns the time at which a failed cleanup is retried, or `None` if no retry is needed.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.retry_at
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.retry_at.is_some_and(|retry_at| now >= retry_at)
    }
}

impl AgentCore {
    /// Writes an outcome that the agent has produced to the outbox, and queues it for delivery. If
    /// the write fails, holds the outcome in memory and retries later.
    pub(super) fn store_outcome(&mut self, jid: JobId, outcome: Outcome) {
        match self.outbox.put(jid, &outcome) {
            Ok(()) => self.queue_outcome(jid),
            Err(error) => {
                self.log_refusal("outbox_unwritable", &error);
                let running = RunningJob {
                    needs_polling: true,
                    unwritten_outcome: Some(Box::new(outcome)),
                    ..RunningJob::default()
                };
                self.running.insert(jid, running);
            }
        }
    }

    /// Queues the outcome of the finished job `jid`, which is in the outbox. The outcome of a
    /// scheduled run with a local jid has to wait until the masters have a job for it.
    fn queue_outcome(&mut self, jid: JobId) {
        self.running.remove(&jid);
        if jid.is_local() {
            self.handle_run_finished(jid);
        } else {
            self.delivery.add(jid, OutcomeLocation::Disk);
        }
    }

    /// Checks whether job `jid` has finished, and queues its outcome if so. A job that is no longer
    /// running and has no outcome is reported as interrupted. An unfinished job is polled from now
    /// on.
    pub(super) fn check_job(&mut self, jid: JobId) {
        let Some(running) = self.running.get_mut(&jid) else { return };
        running.needs_polling = true;

        // Retry writing an outcome that could not be written before.
        if let Some(outcome) = running.unwritten_outcome.take() {
            self.store_outcome(jid, *outcome);
            return;
        }

        // A job with an outcome is finished, even if its supervisor still holds the lock.
        if self.collect_outcome(jid) {
            return;
        }

        // If the job is dead, look for its outcome once more. The supervisor may have written it
        // and exited since the first check.
        match self.executor.is_running(jid) {
            Ok(true) => {}
            Ok(false) if self.collect_outcome(jid) => {}
            Ok(false) => {
                // The outcome of a guarded run has to say whether the run was undone.
                let awaits_verdict = self.executor.ensure_guard(jid);
                if !self.continue_after_reboot(jid) && !awaits_verdict {
                    self.interrupt(jid);
                }
            }
            Err(error) => self.log_refusal(
                "jobs_unreadable",
                &format!("cannot check whether job {jid} is still running: {error}; retrying"),
            ),
        }
    }

    /// Queues the outcome of job `jid` for delivery, if it is in the outbox.
    ///
    /// Returns `false` only if there is certainly no outcome. A read error is logged and returns
    /// `true`, so that the caller does not report the job as interrupted.
    fn collect_outcome(&mut self, jid: JobId) -> bool {
        match self.outbox.discover(jid) {
            Ok(false) => false,
            Ok(true) => {
                self.executor.ensure_guard(jid);
                self.queue_outcome(jid);
                true
            }
            Err(error) => {
                self.log_refusal("outbox_unreadable", &error);
                true
            }
        }
    }

    /// Reports a job that died without an outcome as interrupted.
    ///
    /// If the job has left processes behind, only kills them. The report then waits until a later
    /// poll finds none.
    fn interrupt(&mut self, jid: JobId) {
        match self.executor.kill_leftover_processes(jid) {
            Ok(0) => {}
            // The next poll checks whether they are gone.
            Ok(count) => {
                tracing::warn!(%jid, count, "killed the remaining processes of a job whose \
                                             supervising process died; the job is reported as \
                                             interrupted, so check the host before you run it \
                                             again");
                return;
            }
            Err(error) => {
                self.log_refusal(
                    "remains_unreadable",
                    &format!("cannot list the remaining processes of job {jid}: {error}; retrying"),
                );
                return;
            }
        }

        let function = match self.rules.ledger().get(jid) {
            Some(
                LedgerStatus::Accepted { function, .. } | LedgerStatus::Claimed { function, .. },
            ) => function.clone(),
            Some(LedgerStatus::Refused { .. } | LedgerStatus::Settled { .. }) | None => {
                let spec = self.running.get(&jid).and_then(|running| running.spec.as_ref());
                spec.map_or_else(|| "the function".into(), |spec| spec.function.clone())
            }
        };

        tracing::warn!(%jid, function, "job was interrupted by a crash and will not be restarted; \
                                        check the host before you run it again");
        let outcome = self.executor.with_partial_results(jid, interrupted_outcome(&function));
        self.store_outcome(jid, outcome);
    }

    /// Records that the delivery of these outcomes is finished, because the masters have committed
    /// or permanently rejected them. Then cleans up their files.
    pub(super) fn settle(&mut self, settled: Vec<DeliveryResult>) {
        let jids: Vec<JobId> = settled.iter().map(jid_of).collect();
        self.to_accept.retain(|jid| !jids.contains(jid));
        self.settling.entries.extend(self.rules.handle_settled(&jids));
        self.settling.waiting.extend(settled);
        self.finish_settled(self.io.clock.monotonic());
    }

    /// Writes finished deliveries to the journal, and then removes their files. Schedules a retry
    /// for any step that fails.
    pub(super) fn finish_settled(&mut self, now: Duration) {
        self.settling.retry_at = None;
        if !self.settling.entries.is_empty() {
            if let Err(error) = self.journal.append(&self.settling.entries, self.rules.ledger()) {
                self.log_refusal("journal_unwritable", &error);
                self.settling.retry_at = Some(now + CLEANUP_RETRY_PAUSE);
                return;
            }
            self.settling.entries.clear();
        }

        for settled in std::mem::take(&mut self.settling.waiting) {
            if let Err(error) = self.remove_job_files(&settled) {
                self.log_refusal("outbox_unwritable", &error);
                self.settling.retry_at = Some(now + CLEANUP_RETRY_PAUSE);
                self.settling.waiting.push(settled);
            }
        }
    }

    /// Deletes a committed outcome, or sets aside one that the masters have rejected permanently.
    /// Then deletes the job's marker files.
    fn remove_job_files(&mut self, settled: &DeliveryResult) -> Result<(), OutboxError> {
        match settled {
            DeliveryResult::Done(jid, location, verdict) => {
                if *location == OutcomeLocation::Disk {
                    fault_point!("outbox.remove.before");
                    self.outbox.remove(*jid)?;
                    fault_point!("outbox.remove.after");
                }
                log_verdict(*jid, *verdict);
            }
            DeliveryResult::Invalid(jid, location, reason) => {
                if *location == OutcomeLocation::Disk {
                    self.outbox.set_aside(*jid)?;
                }
                tracing::error!(%jid, reason, "masters rejected a job result; it is kept as an \
                                               .aside file in the data directory and is not sent \
                                               again");
            }
        }

        let jid = jid_of(settled);

        // Only journalled jobs have marker files. A pure job, which has no side effects, is not
        // journalled. Trying to remove its markers would cost two syncs.
        if matches!(self.rules.ledger().get(jid), Some(LedgerStatus::Settled { .. }))
            && let Err(error) = self.dir.remove_job_markers(jid)
        {
            tracing::warn!(%jid, %error, "cannot remove the marker files of a finished job, which \
                                          does not affect its result; check that the data \
                                          directory is writable");
        }

        Ok(())
    }
}

fn jid_of(settled: &DeliveryResult) -> JobId {
    match settled {
        DeliveryResult::Done(jid, _, _) | DeliveryResult::Invalid(jid, _, _) => *jid,
    }
}

/// Logs the masters' verdict on the outcome of job `jid`.
fn log_verdict(jid: JobId, verdict: ReturnVerdict) {
    match verdict {
        ReturnVerdict::Committed | ReturnVerdict::Duplicate | ReturnVerdict::Part => {
            tracing::debug!(%jid, ?verdict, "job result stored by the masters")
        }
        ReturnVerdict::Conflict => {
            tracing::error!(%jid, "masters already have a different result of this job from this \
                                   minion; check whether another host uses this minion's key")
        }
        ReturnVerdict::Orphan | ReturnVerdict::Untargeted => {
            tracing::warn!(%jid, ?verdict, "masters stored a result for a job that is unknown or \
                                            did not target this minion; no action is needed");
        }
    }
}

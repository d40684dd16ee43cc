//! Pauses and resumes batched jobs, which run on a limited number of minions at a time, and formats
//! their progress.

use super::job::state_word;
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::Call;
use saltern_api_types::{Answer, JobState, JobSummary};
use saltern_model::batch::{BatchView, EndReason};
use saltern_wire::text::plural;
use saltern_wire::{JobId, Value};
use serde_json::json;

/// Pauses or resumes the batched job `jid` with `call`, and prints its progress.
pub(super) async fn pause_or_resume(
    jid: JobId,
    call: Call<Answer<BatchView>>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let answer = session.client.send(call).await?;
    let batch: BatchView = session.unwrap_response(answer)?;
    session.screen.show(&BatchProgressPage { jid, batch })?;
    Ok(0)
}

/// Formats the progress of a batched job as one line, such as
/// `10% (30 at a time): 30 running, 270 queued`.
pub(crate) fn progress_line(batch: &BatchView) -> String {
    let suffix = match (batch.status.end_reason, batch.status.paused) {
        (Some(EndReason::Failhard), _) => ", stopped because a minion failed",
        (Some(EndReason::Killed), _) => ", killed by an operator",
        (Some(EndReason::Frozen), _) => ", stopped because its environment was frozen",
        (Some(EndReason::Unordered), _) => ", stopped because its rule is no longer ordered",
        (None, true) => ", paused",
        (None, false) => "",
    };

    let cooling_down = if batch.cooling_down > 0 {
        format!(", {} waiting for --batch-wait", plural(batch.cooling_down, "slot"))
    } else {
        String::new()
    };
    let BatchView { policy, slots, running, held, .. } = batch;
    format!(
        "{} ({slots} at a time): {running} running, {held} queued{cooling_down}{suffix}",
        policy.size
    )
}

/// Returns the label for the state of `job` in a job list: `open`, `done`, `failed`,
/// `incomplete`, or `paused` for a paused batched job.
pub(super) fn state_label(job: &JobSummary) -> &'static str {
    let paused = job.batch.is_some_and(|batch| batch.status.paused);
    if job.state == JobState::Open && paused { "paused" } else { state_word(job) }
}

/// The progress of a batched job that was just paused or resumed, for printing.
struct BatchProgressPage {
    jid: JobId,
    batch: BatchView,
}

impl Printable for BatchProgressPage {
    fn document(&self) -> Value {
        json!({ "jid": self.jid, "batch": document(&self.batch) })
    }

    fn text(&self) -> String {
        format!("{}: {}\n", self.jid, progress_line(&self.batch))
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["ID", "BATCH", "SLOTS", "RUNNING", "QUEUED", "PAUSED"]);
        let BatchView { policy, slots, running, held, status, .. } = &self.batch;
        table.row([
            self.jid.to_string(),
            policy.size.to_string(),
            slots.to_string(),
            running.to_string(),
            held.to_string(),
            status.paused.to_string(),
        ]);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::batch::{BatchPolicy, JobStatus};
    use saltern_wire::batch::BatchSize;

    #[test]
    fn the_progress_line_shows_counts_and_why_a_batch_stopped() {
        let policy = BatchPolicy {
            size: BatchSize::Percentage(1000),
            wait_ms: 0,
            failhard: true,
            slot_timeout_ms: 60_000,
            ordered: false,
        };

        let mut batch = BatchView {
            policy,
            slots: 30,
            held: 270,
            running: 30,
            cooling_down: 0,
            status: JobStatus::default(),
        };

        assert_eq!(progress_line(&batch), "10% (30 at a time): 30 running, 270 queued");
        batch.status.paused = true;
        batch.cooling_down = 2;
        assert_eq!(
            progress_line(&batch),
            "10% (30 at a time): 30 running, 270 queued, 2 slots waiting for --batch-wait, paused"
        );

        batch.status.end_reason = Some(EndReason::Failhard);
        assert!(progress_line(&batch).ends_with("stopped because a minion failed"));
    }
}

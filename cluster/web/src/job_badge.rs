//! The badge that shows the state of a job, wherever jobs are listed.

use crate::components::{Tone, badge};
use maud::{Html, html};
use saltern_api_types::{JobOutcome, JobState, JobSummary};

/// Renders the state of a job as a whole, with the number of minions on which it failed.
pub(super) fn job_badge(job: &JobSummary) -> Html {
    let is_paused = job.batch.is_some_and(|batch| batch.status.paused);
    let progress = if is_paused { badge(Tone::Warn, "paused") } else { badge(Tone::Busy, "open") };

    match job.outcome {
        JobOutcome::Running => progress,
        JobOutcome::Succeeded => badge(Tone::Good, "done"),
        JobOutcome::Incomplete => badge(
            Tone::Warn,
            format!("{} missing or left out", job.targeted.saturating_sub(job.returned)),
        ),
        JobOutcome::Failed => html! {
            @if job.state == JobState::Open { (progress) " " }
            (badge(Tone::Bad, format!("{} failed", job.failed)))
        },
    }
}

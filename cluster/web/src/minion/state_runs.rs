//! The page of a minion's state runs: what failed, what drifted, what the last run changed, and the
//! list of earlier runs.
//!
//! The summary of a run outlives its job. The results of single states come from the job cache, and
//! are gone when the job is.

use super::{Frame, MinionRequest, View};
use crate::components::{
    code, job_link, job_path, live_section, revision_path, table, timestamp_with_age,
};
use crate::conditions::run_badge;
use crate::{json, states};
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::minion;
use saltern_api_types::revisions::{GoodRunView, RevisionStatus, RunRevision};
use saltern_model::host::StateRun;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::text::plural;
use saltern_wire::{JobId, LogicalTime, Value};

/// The most state runs that the page lists.
const RUNS_MAX: usize = 30;

/// The results of one state run or plan.
pub(crate) struct Results {
    /// The reason why these results are shown.
    pub(crate) heading: &'static str,
    /// The id of the job.
    pub(crate) jid: JobId,
    /// The time at which the minion returned.
    pub(crate) time: LogicalTime,
    /// The beginning of the first error, which is known even without the job.
    pub(crate) error: Option<String>,
    /// The minion's return, or `None` if the job has left the job cache.
    pub(crate) value: Option<Value>,
}

/// Serves `GET /ui/minions/{id}/states`. Fails if the state runs cannot be read.
pub async fn show(request: MinionRequest) -> Result<Response, HttpError> {
    let health = &request.frame.minion;
    let of_run = |heading, run: &StateRun| Results {
        heading,
        jid: run.jid,
        time: run.time,
        error: run.error.clone(),
        value: None,
    };

    // A later run of other states does not fix a failure, so both may have to be shown.
    let mut results = Vec::new();
    results.extend(health.failed_run.as_ref().map(|run| of_run("Failed state run", run)));
    if let Some(drift) = health.drift {
        results.push(Results {
            heading: "Plan that found drift",
            jid: drift.jid,
            time: drift.checked,
            error: None,
            value: None,
        });
    }
    if let Some(run) =
        health.last_run.as_ref().filter(|run| health.failed_run.as_ref() != Some(*run))
    {
        results.push(of_run("Last state run", run));
    }
    for entry in &mut results {
        entry.value = request.returned(entry.jid).await?.map(|returned| returned.value);
    }

    let fresh = Fresh::already_checked();
    let runs = minion::state_runs(request.state(), request.caller(), request.path_part(), fresh);
    let runs = runs.await?.0.value;

    let good_runs = request.frame.minion.last_good.as_deref().unwrap_or_default();
    let content = html! {
        (live_section("minion-revisions", last_good_table(good_runs)))
        (body(&request.frame, &results, &runs))
    };
    Ok(request.respond(View::States, content))
}

/// Renders the revisions at which the minion's SLS last succeeded, newest first.
fn last_good_table(runs: &[GoodRunView]) -> Html {
    if runs.is_empty() {
        return html! { p class="empty" { "This minion's last good revisions are not recorded." } };
    }

    let rows = html! {
        @for run in runs.iter().rev() {
            tr {
                th scope="row" { (run.sls_text()) }
                td {
                    @for (name, revision) in &run.files {
                        @if run.sls.contains_key(name) {
                            (revision_line(TreeKind::Files, name, revision))
                        }
                    }
                }
                td {
                    @for (name, revision) in &run.pillar {
                        (revision_line(TreeKind::Pillar, name, revision))
                    }
                }
                td class="wide" { @if let Some(jid) = run.job { (job_link(jid)) } }
            }
        }
    };
    table("Last good revisions", &["SLS", "States", "Pillar", "~Job"], rows)
}

/// Renders a revision of the environment `name`, as a link if the cluster still has it.
fn revision_line(tree: TreeKind, name: &Environment, revision: &RunRevision) -> Html {
    let id = revision.commit.short();
    let link = html! { a href=(revision_path(tree, name, revision.commit)) { (id) } };

    html! {
        div {
            @if *name != Environment::base() { (name) ":" }
            @match revision.status {
                RevisionStatus::Current => { (link) " (current)" },
                RevisionStatus::NotCurrent => { (link) },
                RevisionStatus::Unknown => { (id) " (no longer known)" },
            }
        }
    }
}

/// Renders each of `results`, and then the list of `runs`, which are ordered newest first.
pub(crate) fn body(frame: &Frame, results: &[Results], runs: &[StateRun]) -> Html {
    let content = html! {
        @for entry in results { (results_section(frame, entry)) }
        @if runs.is_empty() {
            p class="empty" { "No recent state run is recorded. Plans and dry runs do not count." }
        } @else {
            h2 { "History" }
            (runs_table(frame, runs))
        }
    };
    live_section("minion-states", content)
}

fn results_section(frame: &Frame, results: &Results) -> Html {
    html! {
        h2 { (results.heading) }
        p class="hint" {
            (timestamp_with_age(results.time, frame.now))
            @if results.value.is_some() {
                " · " a href=(job_path(results.jid).segment(frame.id())) { "Full result" }
            }
        }
        @if let Some(value) = &results.value {
            // A run that failed before its first state returns a list of errors instead.
            (states::notable_results(value).unwrap_or_else(|| html! {
                div class="change" { (json::preview(value)) }
            }))
        } @else {
            @if let Some(error) = &results.error { div class="change" { pre { (error) } } }
            p class="empty" {
                "Job " (results.jid) " has left the job cache, so its results are not available."
            }
        }
    }
}

fn runs_table(frame: &Frame, runs: &[StateRun]) -> Html {
    let rows = html! {
        @for run in runs.iter().take(RUNS_MAX) {
            tr {
                th scope="row" { (timestamp_with_age(run.time, frame.now)) }
                td class="wide" { (code(&run.function)) }
                td { (run_badge(run)) }
                td class="wide" { (run.states) }
                td class="wide" { a href=(job_path(run.jid).segment(frame.id())) { (run.jid) } }
            }
        }
    };

    let shown = runs.len().min(RUNS_MAX);
    let caption = format!("{shown} of {}, newest first", plural(runs.len(), "recorded run"));
    table(&caption, &["Time", "~Function", "Result", "~States", "~Job"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn last_good_runs_are_listed_newest_first() {
        let jid = "20261123180000000001";
        let revision =
            |digit: &str, status: &str| json!({"commit": digit.repeat(40), "status": status});
        let runs = json!([
            {
                "sls": {"base": ["app", "db"]}, "is_highstate": true, "job": jid,
                "files": {"base": revision("1", "unknown")},
                "pillar": {"base": revision("2", "not_current")},
            },
            {
                "sls": {"base": ["motd"]}, "is_highstate": false, "job": null,
                "files": {"base": revision("3", "current")},
                "pillar": {"base": revision("4", "current")},
            },
        ]);
        let runs: Vec<GoodRunView> = serde_json::from_value(runs).expect("two runs");

        let text = last_good_table(&runs).into_string();

        let (newer, older) = text.split_once("highstate (2 SLS)").expect("the highstate");
        assert!(newer.contains("motd") && !newer.contains("/ui/jobs"), "{text}");
        assert!(newer.contains("333333333333</a> (current)"), "{text}");
        assert!(newer.contains("444444444444</a> (current)"), "{text}");
        assert!(older.contains("<div>111111111111 (no longer known)</div>"), "{text}");
        assert!(older.contains("tree=pillar&amp;environment=base&amp;at=2222"), "{text}");
        assert!(older.contains(&format!("/ui/jobs/{jid}")), "{text}");
    }

    #[test]
    fn a_minion_without_a_good_run_has_a_notice_and_no_table() {
        let text = last_good_table(&[]).into_string();

        assert!(text.contains("are not recorded") && !text.contains("<table"), "{text}");
    }
}

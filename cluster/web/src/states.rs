//! Rendering of state results with their diffs: for one minion, for a whole job, and as drift.

use crate::components::{
    Tone, badge, fact, hidden_field, job_path, minion_link, result_link, revision_path,
    timestamp_with_age,
};
use crate::forms::{change_fields, checkbox, new_request_id, required_field};
use crate::layout::{Freshness, Page, Tab};
use crate::long_lists::{ITEMS_MAX, name_list};
use crate::notices::prose;
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, changes};
use saltern_api_types::changes::{Drift, GroupedChange, JobChanges, StateSummary};
use saltern_api_types::grouping::parse_state_results;
use saltern_model::access::Role;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::files::TreeKind;
use saltern_wire::plan::Leftover;
use saltern_wire::state_run::StateStatus;
use saltern_wire::text::{plural, truncate};
use saltern_wire::{LEFT_OUT, LogicalTime, MinionId, RequestId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The alert above the results of a run that a minion has undone.
const UNDONE_NOTE: &str =
    "This run was undone. Its changes are gone, unless they are named as not undone.";

// The following limits keep a page small enough that the browser does not stall.

/// The maximum number of entries in a page's main list, such as the Salt states of one run.
const ENTRIES_MAX: usize = 500;

/// The most items in a list inside an entry, such as the drifted states of one minion.
const NESTED_ITEMS_MAX: usize = 50;

/// The number of names of minions that the entries of one page share among them. Each entry still
/// gets [`NESTED_ITEMS_MAX`].
const NAMES_MAX: usize = 10_000;

/// The number of a rollout's changes, or of the kinds of drift, that are shown before the others
/// are folded.
const ENTRIES_SHOWN: usize = 10;

/// The most lines that are shown of one state's details.
const LINES_MAX: usize = 400;

/// The most characters that are shown of one line.
const LINE_CHARS_MAX: usize = 500;

/// Serves `GET /ui/drift`, which shows what has changed on hosts since their Salt states were
/// applied. Fails if the API cannot report that.
pub async fn drift(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = changes::drift(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, checks) = Freshness::split(answer);
    let now = freshness.now(&api);
    let body = html! {
        @if viewer.has_role(Role::Operator) {
            (check_form(&viewer, new_request_id(&api)))
        }
        (drift_body(&checks, now))
    };

    let page =
        Page { title: "Drift", tab: Tab::Drift, freshness: Some(freshness), stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Renders the form of the page Drift, which checks minions by making a plan for them.
pub(super) fn check_form(viewer: &Viewer, request_id: RequestId) -> Html {
    html! {
        form class="row" method="post" action="/ui/plan" {
            (change_fields(viewer, request_id))
            (hidden_field("kind", "compound"))
            (hidden_field("current", "true"))
            (required_field("target", "Target", "*", "web-* and G@os:Debian"))
            (checkbox("leftovers", "Also find leftovers", ""))
            button id="check" { "Check now" }
        }
    }
}

/// Returns whether the execution function `function` returns the results of states.
pub(super) fn returns_state_results(function: &str) -> bool {
    catalog::has(function, Flag::ReturnsStates)
}

/// Renders the results of a job with one entry for each distinct change, and the minions that
/// share it.
pub(super) fn distinct_changes(job: &JobChanges) -> Html {
    // A plan is a dry run whose changes can be applied later. Offer it only if it changes
    // something.
    let plan = job.plan_with_changes();
    let links = |minions: &[MinionId]| minion_links(job, minions);
    let changes = failures_first(job);
    let undone: Vec<MinionId> = job.undone_minions().into_iter().cloned().collect();

    html! {
        @if !undone.is_empty() { div class="alert bad" { (UNDONE_NOTE) (links(&undone)) } }
        @for notice in &job.notices { p class="alert warn" { (prose(notice)) } }
        h2 { (plural(job.changes.len(), "distinct change")) }
        dl class="facts small" {
            (fact("Revisions", revision_links(job)))
            @if let Some(plan) = plan {
                (fact("On the command line", html! { code { (job.apply_command(plan)) } }))
            }
        }

        @for stale in &job.stale {
            p { (badge(Tone::Warn, "stale")) " " (prose(stale)) }
        }

        (render_first(ENTRIES_MAX, job.errors.iter(), |(error, minions)| html! {
            article class="change" {
                @if error.starts_with(LEFT_OUT) {
                    h3 { (badge(Tone::Warn, "left out")) }
                } @else {
                    h3 { (badge(Tone::Bad, "no state ran")) }
                }
                (links(minions))
                pre { (error) }
            }
        }))
        (render_first(ENTRIES_MAX, changes.iter(), |change| change_entry(job, change)))

        @if !job.leftovers.is_empty() {
            h2 { (plural(job.leftovers.len(), "leftover")) }
            (render_first(ENTRIES_MAX, job.leftovers.iter(), |group| {
                leftover_entry(&group.leftover, Some(links(&group.minions)))
            }))
        }
        @if !job.unchanged.is_empty() {
            h2 { "No changes needed" }
            (links(&job.unchanged))
        }
        @if !job.applied_before.is_empty() {
            h2 { "Applied before, and not checked again" }
            (links(&job.applied_before))
        }
        @if !job.commands.is_empty() {
            h2 { "Commands run during the dry run" }
            (render_first(ENTRIES_MAX, job.commands.keys(), |command| html! {
                pre { (truncate(command, LINE_CHARS_MAX)) }
            }))
        }
    }
}

/// Renders the distinct changes of `plan` for the page of its rollout. All but the first are
/// folded, so that the waves stay within reach.
pub(super) fn planned_changes(plan: &JobChanges) -> Html {
    let changes = failures_first(plan);
    let failures = changes.iter().filter(|change| change.state.status.is_failure()).count();
    let (shown, folded) = changes.split_at(changes.len().min(failures.max(ENTRIES_SHOWN)));

    html! {
        p class="hint" {
            "The plan has " (plural(changes.len(), "distinct change")) ", from "
            (revision_links(plan)) "."
        }
        (render_first(ENTRIES_MAX, shown.iter(), |change| change_entry(plan, change)))
        @if !folded.is_empty() {
            details class="more" {
                summary { (plural(folded.len(), "more change")) }
                (render_first(ENTRIES_MAX, folded.iter(), |change| change_entry(plan, change)))
            }
        }
    }
}

/// Returns the changes of `job` with the failures first, and otherwise in the order of the run.
fn failures_first(job: &JobChanges) -> Vec<&GroupedChange> {
    let mut changes: Vec<&GroupedChange> = job.changes.iter().collect();
    changes
        .sort_by_key(|change| (!change.state.is_undo_report(), !change.state.status.is_failure()));
    changes
}

fn change_entry(job: &JobChanges, change: &GroupedChange) -> Html {
    state_entry(&change.state, Some(minion_links(job, &change.minions)))
}

/// Renders the revisions of `job` as links to their pages.
fn revision_links(job: &JobChanges) -> Html {
    let files = job.revisions.files.iter().map(|entry| (TreeKind::Files, entry));
    let pillar = job.revisions.pillar.iter().map(|entry| (TreeKind::Pillar, entry));

    html! {
        @for (index, (tree, (name, commit))) in files.chain(pillar).enumerate() {
            @if index > 0 { ", " }
            a href=(revision_path(tree, name, commit)) {
                code { (tree) "/" (name) " " (commit.short()) }
            }
        }
    }
}

/// Renders one minion's return as a list of states. Returns `None` if it holds no state results.
pub(super) fn state_results(value: &Value) -> Option<Html> {
    let mut states = parse_state_results(value).filter(|states| !states.is_empty())?;
    if states.len() > ENTRIES_MAX {
        states.sort_by_key(|state| !state.status.is_failure());
    }
    states.sort_by_key(|state| !state.is_undo_report());

    let entries = value.as_object()?.values();
    let revisions: BTreeSet<_> =
        entries.filter_map(|entry| entry["__revision__"].as_str()).collect();

    Some(html! {
        @if states.iter().any(StateSummary::is_undo_report) {
            p class="alert bad" { (UNDONE_NOTE) }
        }
        (render_first(NESTED_ITEMS_MAX, revisions.iter(), |revision| html! {
            p class="hint names" { "Revision " code { (truncate(revision, LINE_CHARS_MAX)) } }
        }))
        (render_first(ENTRIES_MAX, states.iter(), |state| state_entry(state, None)))
    })
}

/// Renders the states of one minion's return that failed, then those that changed or would change,
/// and counts the rest. Returns `None` if the return holds no state results.
pub(super) fn notable_results(value: &Value) -> Option<Html> {
    let mut states = parse_state_results(value).filter(|states| !states.is_empty())?;
    let total = states.len();
    states.retain(|state| state.status != StateStatus::Unchanged);
    states.sort_by_key(|state| !state.status.is_failure());

    Some(html! {
        (render_first(NESTED_ITEMS_MAX, states.iter(), |state| state_entry(state, None)))
        @if states.len() < total {
            p class="empty" { (plural(total - states.len(), "state")) " needed no change." }
        }
    })
}

/// Renders a summary of the latest drift checks, and a section for each distinct finding.
fn drift_body(checks: &[Drift], now: LogicalTime) -> Html {
    let drifted: Vec<&Drift> = checks.iter().filter(|check| check.has_drift()).collect();
    let with_leftovers: Vec<&Drift> = checks.iter().filter(|check| check.has_leftovers()).collect();
    let groups = equal_findings(checks);
    let (shown, folded) = groups.split_at(groups.len().min(ENTRIES_SHOWN));
    let oldest_check = checks.iter().map(|check| check.checked).min();
    let stale: BTreeSet<String> =
        checks.iter().flat_map(|check| &check.stale).map(ToString::to_string).collect();

    html! {
        p {
            "Drift is a change made on a host after its states were applied. This page shows the \
             latest check of each minion. "
            "On the command line, check again with " code { "saltern plan --drift '*'" } ". "
            "Add " code { "--leftovers" } " to find what the state tree no longer mentions."
        }
        dl class="facts" {
            (fact("Checked", count_minions(checks)))
            (fact("Drifted", count_minions(drifted.iter().copied())))
            @if !with_leftovers.is_empty() {
                (fact("With leftovers", count_minions(with_leftovers.iter().copied())))
            }
            @if let Some(oldest_check) = oldest_check {
                (fact("Oldest check", timestamp_with_age(oldest_check, now)))
            }
        }
        @for problem in stale.iter().take(NESTED_ITEMS_MAX) {
            p { (badge(Tone::Warn, "checked against stale files")) " " (prose(problem)) }
        }
        @for group in shown { (drift_section(group, now)) }
        @if !folded.is_empty() {
            details class="more" {
                summary { "Other findings on " (count_minions(folded.iter().flatten().copied())) }
                (render_first(ENTRIES_MAX, folded.iter(), |group| drift_section(group, now)))
            }
        }
    }
}

/// Groups the `checks` that have found something by their findings. The largest group is first.
fn equal_findings(checks: &[Drift]) -> Vec<Vec<&Drift>> {
    let mut groups: BTreeMap<String, Vec<&Drift>> = BTreeMap::new();
    for check in checks.iter().filter(|check| check.has_drift() || check.has_leftovers()) {
        let findings = serde_json::json!([
            check.states,
            check.unlisted,
            check.leftovers,
            check.unlisted_leftovers
        ]);
        groups.entry(findings.to_string()).or_default().push(check);
    }

    let mut groups: Vec<Vec<&Drift>> = groups.into_values().collect();
    groups.sort_by(|one, other| {
        other.len().cmp(&one.len()).then_with(|| one[0].minion.cmp(&other[0].minion))
    });
    groups
}

/// Renders the findings that all checks of `group` have in common.
fn drift_section(group: &[&Drift], now: LogicalTime) -> Html {
    let Some(drift) = group.first() else { return Html::default() };

    html! {
        section {
            @if group.len() == 1 {
                h2 { (minion_link(&drift.minion)) }
                p class="hint" {
                    a href=(job_path(drift.jid).segment(&drift.minion)) { "Plan" }
                    " from " (timestamp_with_age(drift.checked, now))
                }
            } @else {
                h2 { (count_minions(group.iter().copied())) }
                div class="names" {
                    (name_list(group, ITEMS_MAX, |check| result_link(check.jid, &check.minion)))
                }
            }
            (render_first(NESTED_ITEMS_MAX, drift.states.iter(), |state| state_entry(state, None)))
            @if drift.unlisted > 0 {
                p {
                    (badge(Tone::Warn, "drift")) " " (plural(drift.unlisted, "state"))
                    " not listed, because the plan has expired or is very long. Open the plan, or \
                     check again."
                }
            }
            (render_first(NESTED_ITEMS_MAX, drift.leftovers.iter(), |leftover| {
                leftover_entry(leftover, None)
            }))
            @if drift.unlisted_leftovers > 0 {
                p { (plural(drift.unlisted_leftovers, "leftover")) " not listed, for lack of room." }
            }
        }
    }
}

/// Formats the number of distinct minions in `checks`, such as "3 minions".
fn count_minions<'a>(checks: impl IntoIterator<Item = &'a Drift>) -> String {
    let minions: BTreeSet<_> = checks.into_iter().map(|check| &check.minion).collect();
    plural(minions.len(), "minion")
}

/// Renders the result of one state. `minions` is shown between the heading and the details.
fn state_entry(state: &StateSummary, minions: Option<Html>) -> Html {
    let tone = match state.status {
        _ if state.is_drift() || state.in_undone_run => Tone::Warn,
        StateStatus::Failed | StateStatus::Refused => Tone::Bad,
        StateStatus::Changed => Tone::Good,
        StateStatus::WouldChange => Tone::Busy,
        StateStatus::Unchanged | StateStatus::MayRun => Tone::Plain,
    };

    let heading = format!("{} {}", state.function, state.name);

    html! {
        article class="change" {
            h3 {
                (badge(tone, state.label()))
                code { (truncate(&heading, LINE_CHARS_MAX)) }
                span class="hint" { (truncate(&state.source, LINE_CHARS_MAX)) }
                @if let Some(reason) = &state.irreversible {
                    @let reason = truncate(reason, LINE_CHARS_MAX);
                    span title={ "It cannot be undone, because " (reason) } {
                        (badge(Tone::Warn, "cannot be undone"))
                    }
                }
            }
            @if let Some(minions) = minions { (minions) }
            (state_details(state))
        }
    }
}

/// Renders one leftover. `minions` is shown below its heading.
fn leftover_entry(leftover: &Leftover, minions: Option<Html>) -> Html {
    let heading = format!("{} {}", leftover.kind.as_str(), leftover.name);

    html! {
        article class="change" {
            h3 {
                (badge(Tone::Warn, "leftover"))
                code { (truncate(&heading, LINE_CHARS_MAX)) }
                span class="hint" { "was in " (truncate(&leftover.sls, LINE_CHARS_MAX)) }
            }
            @if let Some(minions) = minions { (minions) }
        }
    }
}

/// Renders the details of a state's result, with added and removed lines in colour.
fn state_details(state: &StateSummary) -> Html {
    // The report ends with what was not undone, so it must not be cut short.
    if state.is_undo_report() {
        return html! { pre { (state.comment) } };
    }

    // Ask for one line too many. If that line exists, it becomes the note that there is more.
    let mut lines = state.details(LINES_MAX + 1);
    if let Some(last) = lines.get_mut(LINES_MAX) {
        *last = "… the rest is in the output of saltern job show".into();
    }
    diff_lines(lines.iter().map(String::as_str))
}

/// Renders `lines`, with the added and the removed ones in colour.
pub(super) fn diff_lines<'a>(lines: impl Iterator<Item = &'a str>) -> Html {
    html! {
        pre {
            @for line in lines {
                span class=[diff_class(line)] { (truncate(line, LINE_CHARS_MAX)) "\n" }
            }
        }
    }
}

/// Returns the CSS class for an added or removed line of a diff, and `None` for any other line.
fn diff_class(line: &str) -> Option<&'static str> {
    match line.chars().next()? {
        '+' => Some("good"),
        '-' => Some("bad"),
        _ => None,
    }
}

/// Renders the number of `minions`, followed by links to their results in `job`.
fn minion_links(job: &JobChanges, minions: &[MinionId]) -> Html {
    let entries = job.changes.len() + job.errors.len() + job.leftovers.len();
    let names_max = (NAMES_MAX / entries.max(1)).clamp(NESTED_ITEMS_MAX, ITEMS_MAX);

    html! {
        div class="names" {
            (plural(minions.len(), "minion")) ": "
            (name_list(minions, names_max, |minion| result_link(job.jid, minion)))
        }
    }
}

/// Renders the first `limit` of `items`, followed by the number of omitted items if there are any.
fn render_first<T>(
    limit: usize,
    items: impl ExactSizeIterator<Item = T>,
    render: impl Fn(T) -> Html,
) -> Html {
    let omitted = items.len().saturating_sub(limit);

    html! {
        @for item in items.take(limit) { (render(item)) }
        @if omitted > 0 { " … and " (omitted) " more" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(minion: &str, unlisted: u32) -> Drift {
        let check = json!({
            "minion": minion, "jid": "20261123000630290107", "checked": 0, "states": [],
            "unlisted": unlisted,
        });
        serde_json::from_value(check).expect("a check")
    }

    #[test]
    fn minions_with_the_same_drift_share_one_section() {
        let mut checks = vec![check("clean", 0), check("db-1", 2)];
        checks.extend((0..800).map(|number| check(&format!("web-{number}"), 1)));

        let html = drift_body(&checks, LogicalTime::ZERO).into_string();

        assert_eq!(html.matches("<section>").count(), 2);
        assert!(html.contains("<h2>800 minions</h2>") && html.contains(">db-1<"), "{html}");
        assert!(!html.contains("clean"), "{html}");
    }

    #[test]
    fn unlisted_leftovers_are_a_finding() {
        let checks = [Drift { unlisted_leftovers: 3, ..check("db-1", 0) }];

        let html = drift_body(&checks, LogicalTime::ZERO).into_string();

        assert!(html.contains("With leftovers") && html.contains("3 leftovers not"), "{html}");
    }
}

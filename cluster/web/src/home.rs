//! The home page: the minions by condition, what needs an operator, what is running, the minions
//! with the worst figures, and one line about the masters.
//!
//! The page says that there are no problems only if no minion, recent job, rollout, orchestration
//! or master has one. It counts only what the user may read.

use crate::components::{Tone, badge, job_path, live_section, minion_link, minion_path, table};
use crate::conditions::{condition_badges, condition_reason, condition_tone};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::masters;
use crate::minions::{Filter, offline_caveat};
use crate::notices::problem_list;
use crate::rankings::{RANKED_MINIONS, busiest_minions, running_out_of_disk};
use crate::session::Viewer;
use crate::titles::job_action;
use crate::work::Work;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, minion, statistics};
use saltern_api_types::minion::{Condition, MinionCounts, MinionList, MinionOrder};
use saltern_api_types::query::MinionQuery;
use saltern_api_types::statistics::{RankBy, Ranking};
use saltern_api_types::{ClusterStatus, JobOutcome};
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MinionId};
use std::sync::Arc;

/// The most minions that the page names as needing attention. The list of minions has the others.
const NAMED_MINIONS_MAX: u32 = 8;

/// The data of the home page.
pub(super) struct Home {
    /// The counts of all minions, and the minions with the most serious conditions.
    pub(super) minions: MinionList,
    /// The minions with a Nagios check that does not report OK, ordered by id.
    pub(super) failing_checks: Vec<MinionId>,
    /// The minions with the worst figures.
    pub(super) rankings: Vec<Ranking>,
    /// The open and the recent jobs, rollouts and orchestrations.
    pub(super) work: Work,
    /// The state of the masters.
    pub(super) status: ClusterStatus,
    /// The number of keys that wait for a decision.
    pub(super) pending_keys: u64,
}

/// Serves `GET /ui/`. Fails if the API cannot report the state of the minions, jobs or masters.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = Query(MinionQuery {
        sort: Some(MinionOrder::Condition),
        limit: Some(NAMED_MINIONS_MAX),
        ..MinionQuery::default()
    });

    // The other reads happen while the masters are probed, which takes a round trip.
    let ((_, status), minions, failing_checks, rankings, work) = futures::try_join!(
        masters::read_status(&api, operator.scope.clone()),
        minion::list(State(Arc::clone(&api)), operator.clone(), query, fresh),
        minions_with_failing_checks(&api, operator.0.clone()),
        statistics::rankings(&api, &operator, None, &RankBy::ALL, RANKED_MINIONS),
        Work::read(&api, &operator),
    )?;
    let (freshness, minions) = Freshness::split(minions);
    let (_, rankings) = Freshness::split(rankings);
    let pending_keys = api.consensus.tables().counts().pending;
    let home = Home { minions, failing_checks, rankings, work, status, pending_keys };
    let now = freshness.now(&api);

    let page = Page {
        title: "Home",
        tab: Tab::Home,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: body(&home, now),
    };
    Ok(page.respond(&api, &viewer))
}

/// Returns the minions that `operator` may read and whose recent sample has a failing Nagios check.
async fn minions_with_failing_checks(
    api: &Arc<Api>,
    operator: Operator,
) -> Result<Vec<MinionId>, HttpError> {
    let answer = api.read_unpinned(move |api, tables| {
        let mut failing = Vec::new();
        for (ordinal, id) in tables.accepted() {
            let Some(summary) = api.summaries.get(ordinal) else { continue };
            if summary.is_current && !summary.failing_checks.is_empty() && operator.can_read(&id) {
                failing.push(id);
            }
        }
        failing.sort();
        Ok(failing)
    });
    Ok(answer.await?.0.value)
}

/// Renders the home page.
pub(super) fn body(home: &Home, now: LogicalTime) -> Html {
    html! {
        (live_section("home-now", html! {
            (count_tiles(home.minions.counts))
            @if home.minions.counts.of(Condition::Offline) > 0 {
                (offline_caveat(home.minions.coverage()))
            }
            (problems(home))
            (masters::status_line(&home.status))
        }))
        (live_section("home-minions", troubled_minions(&home.minions, now)))
        (live_section("home-work", home.work.render(now)))
        (live_section("home-usage", html! {
            (running_out_of_disk(&home.rankings))
            div class="heading" {
                h2 { "Highest usage" }
                a href="/ui/statistics" { "Graphs" }
            }
            (busiest_minions(&home.rankings))
        }))
    }
}

/// Renders the number of minions in each condition as a link to their list. A count of zero has no
/// colour, so that the others stand out.
fn count_tiles(counts: MinionCounts) -> Html {
    html! {
        ul class="tiles" aria-label="Minions by condition" {
            @for condition in Condition::ALL {
                @let count = counts.of(condition);
                @let tone = if count == 0 { Tone::Plain } else { condition_tone(condition) };
                @let filter = Filter { condition: Some(condition), ..Filter::default() };
                li {
                    a class=(tone.class()) href=(filter.path()) {
                        b { (count) } " "
                        span {
                            @if condition == Condition::Healthy { "of " (counts.all) " " }
                            (condition.label())
                        }
                    }
                }
            }
        }
    }
}

/// Renders the problems that need an operator, with errors before warnings. The conditions of
/// minions are not repeated here, but they keep the page from saying that there are no problems.
fn problems(home: &Home) -> Html {
    let mut errors = masters::errors(&home.status, |_| true);
    errors.extend(failed_jobs(&home.work));

    // The page's own warning about a rollout or an orchestration replaces that of the status.
    let (described, mut warnings): (Vec<String>, Vec<Html>) =
        home.work.warnings().into_iter().unzip();
    warnings.extend(failing_checks(&home.failing_checks));
    warnings.extend(masters::warnings(&home.status, |other| !described.contains(&other.subject)));
    if home.pending_keys > 0 {
        let keys = plural(home.pending_keys, "key");
        warnings.push(html! {
            a href="/ui/keys" { (keys) " waiting to be accepted or rejected" } "."
        });
    }

    let counts = home.minions.counts;
    html! {
        (problem_list(&errors, &warnings))
        @if errors.is_empty() && warnings.is_empty() && counts.healthy == counts.all {
            p class="calm" { (badge(Tone::Good, "No problems found.")) }
        }
    }
}

/// Describes the failures among the recent jobs, or returns `None` if there are none.
fn failed_jobs(work: &Work) -> Option<Html> {
    let mut failed = work.recent_jobs.iter().filter(|job| job.outcome == JobOutcome::Failed);
    let newest = failed.next()?;
    let others = failed.count();

    Some(html! {
        "A recent job, " a href=(job_path(newest.jid)) { (job_action(newest)) }
        ", failed on " (newest.failed) " of " (plural(newest.targeted, "minion")) "."
        @if others > 0 {
            " So did " a href="/ui/jobs?outcome=failed" { (plural(others, "other job")) } "."
        }
    })
}

/// Names the first of the `minions` with failing checks, or returns `None` if there are none.
fn failing_checks(minions: &[MinionId]) -> Option<Html> {
    let named = minions.chunks(NAMED_MINIONS_MAX as usize).next()?;

    Some(html! {
        "Nagios checks are failing on " (plural(minions.len(), "minion")) ":"
        @for (index, id) in named.iter().enumerate() {
            @if index > 0 { "," }
            " " a href=(minion_path(id)) { (id) }
        }
        @if minions.len() > named.len() { " and " (minions.len() - named.len()) " more" }
        "."
    })
}

/// Renders the minions of `page` that are not healthy, each with the reason for its most serious
/// condition. Renders nothing if all minions are healthy.
fn troubled_minions(page: &MinionList, now: LogicalTime) -> Html {
    let count = page.counts.all.saturating_sub(page.counts.healthy);
    if count == 0 {
        return Html::default();
    }

    let troubled =
        page.minions.iter().filter(|minion| !minion.conditions.contains(&Condition::Healthy));
    let shown = troubled.clone().count();
    let caption = format!("{shown} of {}, most serious first", plural(count, "minion"));
    let rows = html! {
        @for minion in troubled {
            tr {
                th scope="row" { (minion_link(&minion.id)) }
                td { (condition_badges(minion)) }
                td class="wide reason" {
                    @if let Some(worst) = minion.conditions.first() {
                        (condition_reason(minion, *worst, now))
                    }
                }
            }
        }
    };

    let by_condition = Filter { sort: MinionOrder::Condition, ..Filter::default() };
    html! {
        div class="heading" {
            h2 { "Minions that need attention" }
            a href=(by_condition.path()) { "All minions" }
        }
        div class="dense" { (table(&caption, &["Minion", "Condition", "~Reason"], rows)) }
    }
}

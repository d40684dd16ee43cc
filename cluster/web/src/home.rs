//! The home page: the hosts by condition, what needs an operator, what is running, the hosts with
//! the worst figures, and then the masters.
//!
//! The page says that there are no problems only if no host, recent job, rollout, orchestration or
//! master has one. It counts only what the user may read.

use crate::cluster::{self, Masters};
use crate::components::{Tone, badge, job_path, live_section, minion_link, minion_path, table};
use crate::conditions::{condition_badges, condition_reason, condition_tone};
use crate::hosts::{Filter, offline_caveat};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::rankings::{RANKED_HOSTS, busiest_hosts, running_out_of_disk};
use crate::session::Viewer;
use crate::work::Work;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::host;
use saltern_api::routes::{Api, statistics};
use saltern_api_types::JobOutcome;
use saltern_api_types::host::{Condition, HostCounts, HostOrder, HostPage};
use saltern_api_types::query::HostQuery;
use saltern_api_types::statistics::{RankBy, Ranking};
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MinionId};
use std::sync::Arc;

/// The most hosts that the page names as needing attention. The list of hosts has the others.
const NAMED_HOSTS_MAX: u32 = 8;

/// The data of the home page.
pub(super) struct Home {
    /// The counts of all hosts, and the hosts with the most serious conditions.
    pub(super) hosts: HostPage,
    /// The hosts with a Nagios check that does not report OK, ordered by id.
    pub(super) failing_checks: Vec<MinionId>,
    /// The hosts with the worst figures.
    pub(super) rankings: Vec<Ranking>,
    /// The open and the recent jobs, rollouts and orchestrations.
    pub(super) work: Work,
    /// The state of the masters.
    pub(super) masters: Masters,
}

/// Serves `GET /ui/`. Fails if the API cannot report the state of the hosts, jobs or masters.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = Query(HostQuery {
        sort: Some(HostOrder::Condition),
        limit: Some(NAMED_HOSTS_MAX),
        ..HostQuery::default()
    });

    // The other reads happen while the masters are probed, which takes a round trip.
    let (masters, hosts, failing_checks, rankings, work) = futures::try_join!(
        Masters::read(&api, operator.scope.clone()),
        host::list(State(Arc::clone(&api)), operator.clone(), query, fresh),
        hosts_with_failing_checks(&api, operator.0.clone()),
        statistics::rankings(&api, &operator, None, &RankBy::ALL, RANKED_HOSTS),
        Work::read(&api, &operator),
    )?;
    let (freshness, hosts) = Freshness::split(hosts);
    let (_, rankings) = Freshness::split(rankings);
    let home = Home { hosts, failing_checks, rankings, work, masters };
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

/// Returns the hosts that `operator` may read and whose recent sample has a failing Nagios check.
async fn hosts_with_failing_checks(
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
pub(super) fn body(home: &Home, now: LogicalTime) -> Markup {
    html! {
        (live_section("home-now", html! {
            (count_tiles(home.hosts.counts))
            @if home.hosts.counts.of(Condition::Offline) > 0 {
                (offline_caveat(home.hosts.coverage))
            }
            (problem_list(home))
        }))
        (live_section("home-hosts", troubled_hosts(&home.hosts, now)))
        (live_section("home-work", home.work.render(now)))
        (live_section("home-usage", html! {
            (running_out_of_disk(&home.rankings))
            div class="heading" {
                h2 { "Highest usage" }
                a href="/ui/statistics" { "Graphs" }
            }
            (busiest_hosts(&home.rankings))
        }))
        (cluster::sections(&home.masters))
    }
}

/// Renders the number of hosts in each condition as a link to their list. A count of zero has no
/// colour, so that the others stand out.
fn count_tiles(counts: HostCounts) -> Markup {
    html! {
        ul class="tiles" aria-label="Hosts by condition" {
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

/// Renders the problems that need an operator, with errors before warnings. The conditions of hosts
/// are not repeated here, but they keep the page from saying that there are no problems.
fn problem_list(home: &Home) -> Markup {
    let mut errors: Vec<Markup> = Vec::new();
    errors.extend(cluster::errors(&home.masters.status).iter().map(|error| html! { (error) }));
    errors.extend(failed_jobs(&home.work));

    let (linked, mut warnings): (Vec<_>, Vec<_>) = home.work.warnings().into_iter().unzip();
    warnings.extend(failing_checks(&home.failing_checks));
    warnings.extend(cluster::warnings(&home.masters.status, home.masters.pending_keys, &linked));

    let counts = home.hosts.counts;
    html! {
        @if !errors.is_empty() || !warnings.is_empty() {
            ul class="troubles" aria-label="Problems" {
                @for error in &errors { li class="bad" { (error) } }
                @for warning in &warnings { li class="warn" { (warning) } }
            }
        } @else if counts.healthy == counts.all {
            p class="calm" { (badge(Tone::Good, "No problems found.")) }
        }
    }
}

/// Describes the failures among the recent jobs, or returns `None` if there are none.
fn failed_jobs(work: &Work) -> Option<Markup> {
    let mut failed = work.recent_jobs.iter().filter(|job| job.outcome == JobOutcome::Failed);
    let newest = failed.next()?;
    let others = failed.count();

    Some(html! {
        "A recent job, " a href=(job_path(newest.jid)) { (newest.function) }
        ", failed on " (newest.failed) " of " (plural(newest.targeted, "host")) "."
        @if others > 0 {
            " So did " a href="/ui/jobs?outcome=failed" { (plural(others, "other job")) } "."
        }
    })
}

/// Names the first of the `hosts` with failing checks, or returns `None` if there are none.
fn failing_checks(hosts: &[MinionId]) -> Option<Markup> {
    let named = hosts.chunks(NAMED_HOSTS_MAX as usize).next()?;

    Some(html! {
        "Nagios checks are failing on " (plural(hosts.len(), "host")) ":"
        @for (index, id) in named.iter().enumerate() {
            @if index > 0 { "," }
            " " a href=(minion_path(id)) { (id) }
        }
        @if hosts.len() > named.len() { " and " (hosts.len() - named.len()) " more" }
        "."
    })
}

/// Renders the hosts of `page` that are not healthy, each with the reason for its most serious
/// condition. Renders nothing if all hosts are healthy.
fn troubled_hosts(page: &HostPage, now: LogicalTime) -> Markup {
    let count = page.counts.all.saturating_sub(page.counts.healthy);
    if count == 0 {
        return Markup::default();
    }

    let troubled = page.hosts.iter().filter(|host| host.conditions != [Condition::Healthy]);
    let shown = troubled.clone().count();
    let caption = format!("{shown} of {}, most serious first", plural(count, "host"));
    let rows = html! {
        @for host in troubled {
            tr {
                th scope="row" { (minion_link(&host.id)) }
                td { (condition_badges(host)) }
                td class="wide reason" {
                    @if let Some(worst) = host.conditions.first() {
                        (condition_reason(host, *worst, now))
                    }
                }
            }
        }
    };

    let by_condition = Filter { sort: HostOrder::Condition, ..Filter::default() };
    html! {
        div class="heading" {
            h2 { "Hosts that need attention" }
            a href=(by_condition.path()) { "All hosts" }
        }
        div class="dense" { (table(&caption, &["Host", "Condition", "~Reason"], rows)) }
    }
}

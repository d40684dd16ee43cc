//! The page of the masters: quorum, leader, their problems, their regions, and the effect of losing
//! one. The home page repeats the problems, and sums up the rest in one line.

use crate::components::{
    Tone, badge, code, coverage_warning, fact, live_section, master_anchor, master_path, table,
};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::minions::Filter;
use crate::notices::{cluster_warning, problem_list, prose};
use crate::session::Viewer;
use crate::text::NO_VALUE;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, cluster, forecast};
use saltern_api_types::query::ForecastQuery;
use saltern_api_types::{
    ClusterStatus, ClusterWarning, Forecast, MemberStatus, Presence, Resource,
};
use saltern_model::access::{ReadScope, Role};
use saltern_wire::master::MasterState;
use saltern_wire::text::plural;
use saltern_wire::time::{human, human_millis};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of regions for which the page forecasts the effect of their loss. Each
/// forecast is a separate read. The command `saltern cluster forecast` covers the others.
const FORECASTS_MAX: usize = 8;

/// The most log entries that a follower may lag behind without a warning. A busy cluster always has
/// some lag.
const NORMAL_LAG_MAX: u64 = 1000;

/// Serves `GET /ui/masters`. Fails if the API cannot report the cluster's status.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, status) = read_status(&api, operator.scope.clone()).await?;
    let forecasts = forecast_region_losses(&api, &status).await;

    let page = Page {
        title: "Masters",
        tab: Tab::Masters,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: body(&status, &forecasts),
    };
    Ok(page.respond(&api, &viewer))
}

/// Probes the masters. Fails if the API cannot report the cluster's status.
pub(super) async fn read_status(
    api: &Arc<Api>,
    scope: ReadScope,
) -> Result<(Freshness, ClusterStatus), HttpError> {
    let answer = cluster::status_for(Arc::clone(api), Role::Viewer, scope).await?;
    Ok(Freshness::split(answer))
}

/// Returns the name of each region with a forecast of the effect of losing it.
async fn forecast_region_losses(api: &Arc<Api>, status: &ClusterStatus) -> Vec<(String, Forecast)> {
    let mut forecasts = Vec::new();
    for name in regions_to_forecast(status) {
        let query = Query(ForecastQuery { lose: format!("region:{name}") });
        let answer =
            forecast::predict(State(Arc::clone(api)), Fresh::already_checked(), query).await;

        // A failed forecast is left out, because the rest of the page is useful without it.
        if let Ok(answer) = answer {
            let (_, forecast) = Freshness::split(answer);
            forecasts.push((name.to_owned(), forecast));
        }
    }

    forecasts
}

/// Returns the regions whose loss the page forecasts. Returns nothing unless there are several
/// regions, because no cluster survives the loss of its only one.
fn regions_to_forecast(status: &ClusterStatus) -> Vec<&str> {
    let names = regions(status);
    if names.len() <= 1 {
        return Vec::new();
    }
    names.into_iter().filter(|name| !name.is_empty()).take(FORECASTS_MAX).collect()
}

/// Returns the regions of all masters. A master without a region contributes an empty name.
fn regions(status: &ClusterStatus) -> BTreeSet<&str> {
    status.members.iter().map(|member| member.region.as_str()).collect()
}

fn voters(status: &ClusterStatus) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|member| matches!(member.role.as_str(), "leader" | "follower"))
}

/// Renders the page. `forecasts` has the name of each region with the forecast for its loss.
pub(super) fn body(status: &ClusterStatus, forecasts: &[(String, Forecast)]) -> Html {
    let problems =
        problem_list(&errors(status, is_about_masters), &warnings(status, is_about_masters));

    html! {
        (live_section("cluster-now", html! { (problems) (summary(status)) }))
        (live_section("cluster-masters", masters_table(status)))
        @if !forecasts.is_empty() {
            (live_section("cluster-forecast", forecast_section(forecasts)))
        }
        @if status.members.iter().any(|member| member.gateway.is_some()) {
            (live_section("cluster-gateway", gateway_section(&status.members)))
        }
        (live_section("cluster-rest", details_section(status)))
    }
}

/// Renders the one line about the masters that the home page has.
pub(super) fn status_line(status: &ClusterStatus) -> Html {
    let total = status.members.len();
    let reachable = status.members.iter().filter(|member| member.reachable).count();
    let tone = if !status.quorum || has_lost_redundancy(status) {
        Tone::Bad
    } else if reachable < total {
        Tone::Warn
    } else {
        Tone::Good
    };

    html! {
        p {
            a href="/ui/masters" { "Masters" } ": "
            (badge(tone, format!("{reachable} of {total} reachable"))) " "
            @if let Some(leader) = &status.leader {
                "The leader is " b { (leader) } ". "
            } @else {
                "There is no leader. "
            }
            "The failure tolerance is " (status.failure_tolerance) ". "
            (coverage_warning(status.coverage).unwrap_or_default())
        }
    }
}

fn is_about_masters(warning: &ClusterWarning) -> bool {
    matches!(warning.about, Some(Resource::Master(_) | Resource::Masters | Resource::Settings))
}

/// Describes the problems that stop writes or put them at risk, and then those of the status's
/// warnings that are errors and for which `is_wanted` holds.
pub(super) fn errors(
    status: &ClusterStatus,
    is_wanted: impl Fn(&ClusterWarning) -> bool,
) -> Vec<Html> {
    let mut errors = Vec::new();

    // A full disk comes first, because it can be the cause of the other errors.
    if let Some(disks) = status.full_disks_text() {
        errors.push(html! {
            a href="/ui/masters" { "Not every master can write" } ": " (disks)
            ". See runbook/disk-full.md in the documentation."
        });
    }

    let are_all_reachable = status.members.iter().all(|member| member.reachable);
    let is_disk_to_blame = are_all_reachable && !errors.is_empty();
    if !status.quorum && !is_disk_to_blame {
        errors.push(html! {
            a href="/ui/masters" { "No quorum" }
            ": the cluster cannot accept writes. Restart the masters that are down. If they are "
            "lost permanently, see runbook/quorum-lost.md in the documentation."
        });
    }

    for member in &status.members {
        let master = html! { "Master " a href=(master_path(&member.name)) { (member.name) } };
        if let Some(cause) = &member.quarantined {
            errors.push(html! {
                (master) " is quarantined: " (prose(cause))
                ". Run " (code("saltern-master rejoin")) " on its host."
            });
        } else if !member.reachable {
            errors.push(html! {
                (master) " is unreachable. Check its service and its network connection."
            });
        }
    }

    if status.quorum && has_lost_redundancy(status) {
        errors.push(html! {
            a href="/ui/masters" { "Failure tolerance is 0" }
            ": writes stop if one more voting master fails."
        });
    }

    let others = status.warnings.iter().filter(|&warning| warning.is_error && is_wanted(warning));
    errors.extend(others.map(cluster_warning));
    errors
}

/// Returns whether a cluster that is large enough to survive a failure can no longer do so.
fn has_lost_redundancy(status: &ClusterStatus) -> bool {
    status.failure_tolerance == 0 && voters(status).count() >= 3
}

/// Describes the masters' problems that are not errors, and then those of the status's other
/// warnings for which `is_wanted` holds.
pub(super) fn warnings(
    status: &ClusterStatus,
    is_wanted: impl Fn(&ClusterWarning) -> bool,
) -> Vec<Html> {
    let mut warnings = Vec::new();

    // A master that is quarantined or unreachable is already listed as an error.
    for member in &status.members {
        let is_healthy = member.quarantined.is_none() && member.reachable;
        let missing_revisions = member.files.as_ref().map_or(0, |files| files.missing);
        if is_healthy && missing_revisions > 0 {
            let revisions = plural(missing_revisions, "revision");
            warnings.push(html! {
                a href="/ui/files" {
                    (member.name) " is missing " (revisions) " of files or pillar"
                }
                "."
            });
        }
    }

    if let Some(reason) = status.timing.as_ref().and_then(|timing| timing.latency_warning.as_ref())
    {
        warnings.push(html! {
            "The timing profile does not suit the latency between the "
            a href="/ui/masters" { "masters" } ": " (prose(reason))
        });
    }
    if let Some(failure) = status.backup.as_ref().and_then(|backup| backup.failure.as_ref()) {
        warnings.push(html! {
            "The last scheduled " a href="/ui/masters#cluster-rest" { "backup" } " failed: "
            (prose(failure))
        });
    }

    let others = status.warnings.iter().filter(|&warning| !warning.is_error && is_wanted(warning));
    warnings.extend(others.map(cluster_warning));
    warnings
}

/// Renders the key figures: quorum, failure tolerance, leader, connected minions and open jobs.
fn summary(status: &ClusterStatus) -> Html {
    let voter_count = voters(status).count();
    let reachable_voters = voters(status).filter(|member| member.reachable).count();

    let is_at_risk = !status.quorum || has_lost_redundancy(status);
    let tolerance_tone = if is_at_risk { Tone::Bad } else { Tone::Good };
    let tolerance_text = match status.failure_tolerance {
        0 => "(writes stop if any voter fails)",
        1 => "more voter can fail without stopping writes",
        _ => "more voters can fail without stopping writes",
    };

    html! {
        dl class="facts" {
            (fact("Quorum", html! {
                (yes_or_no(status.quorum))
                " " (reachable_voters) " of " (plural(voter_count, "voter")) " reachable"
            }))
            (fact("Failure tolerance", html! {
                (badge(tolerance_tone, status.failure_tolerance)) " " (tolerance_text)
            }))
            (fact("Leader", html! {
                @if let Some(leader) = &status.leader {
                    b { (leader) } ", term " (status.term)
                } @else {
                    (badge(Tone::Bad, "none")) " in term " (status.term)
                }
            }))
            (fact("Minions connected", html! {
                a href="/ui/minions" { (status.minions_connected) " of " (status.minions_accepted) }
                " " (coverage_warning(status.coverage).unwrap_or_default())
            }))
            (fact("Open jobs", html! {
                a href="/ui/jobs?active=true" { (status.jobs_open) }
            }))
        }
    }
}

/// Renders a good "yes" or a bad "no".
fn yes_or_no(yes: bool) -> Html {
    if yes { badge(Tone::Good, "yes") } else { badge(Tone::Bad, "no") }
}

/// Renders the masters, grouped by region.
fn masters_table(status: &ClusterStatus) -> Html {
    // A leading `~` hides the column on narrow screens.
    let columns = [
        "Master",
        "Role",
        "Reachable",
        "Lag (log entries)",
        "~Round trip",
        "Minions",
        "~Zone",
        "~Address",
        "~Version",
    ];

    let rows = html! {
        @for region in regions(status) {
            tr class="group" {
                th scope="rowgroup" colspan=(columns.len()) {
                    @if region.is_empty() { "No region" } @else { "Region " (region) }
                }
            }
            @for member in &status.members {
                @if member.region == region { (master_row(member)) }
            }
        }
    };

    table("Masters by region", &columns, rows)
}

/// Renders one master as a row of the table of masters.
///
/// The columns are its name, role, reachability, lag in log entries, round-trip time, connected
/// minions, zone, API address and version.
fn master_row(member: &MemberStatus) -> Html {
    let role_tone = match member.role.as_str() {
        "leader" => Tone::Good,
        "quarantined" => Tone::Bad,
        "joining" => Tone::Busy,
        _ => Tone::Plain,
    };

    let is_draining = matches!(member.state, MasterState::Draining);
    let its_minions = Filter {
        master: member.name.clone(),
        presence: Some(Presence::Connected),
        ..Filter::default()
    };

    html! {
        tr id=(master_anchor(&member.name)) {
            th scope="row" { (member.name) }
            td {
                (badge(role_tone, &member.role))
                @if is_draining { " " (badge(Tone::Busy, "draining")) }
            }
            td { (yes_or_no(member.reachable)) }
            td class="number" {
                @match member.lag {
                    None => { "unknown" },
                    Some(lag) if lag > NORMAL_LAG_MAX => { (badge(Tone::Warn, lag)) },
                    Some(lag) => { (lag) },
                }
            }
            td class="wide" { (round_trip(member)) }
            td class="number" {
                @if let Some(count) = member.minions {
                    a href=(its_minions.path()) { (count) }
                } @else {
                    (NO_VALUE)
                }
            }
            td class="wide" { (member.zone) }
            td class="wide" { code { (member.endpoints.api) } }
            td class="wide" { (member.version.as_deref().unwrap_or(NO_VALUE)) }
        }
    }
}

/// Formats the round-trip time to a master, with percentiles if they have been measured.
fn round_trip(member: &MemberStatus) -> String {
    let format_micros = |micros| human(Duration::from_micros(micros));

    match (&member.round_trip, member.round_trip_us) {
        (Some(times), _) => {
            format!("{} (p99 {})", format_micros(times.p50_us), format_micros(times.p99_us))
        }
        (None, Some(micros)) => format_micros(micros),
        (None, None) => NO_VALUE.to_owned(),
    }
}

/// Renders what the loss of each region would mean for writes and minions.
fn forecast_section(forecasts: &[(String, Forecast)]) -> Html {
    let columns = [
        "Lost region",
        "~Masters lost",
        "Writes continue",
        "Failure tolerance",
        "Expected leader",
        "Minions that reconnect",
    ];

    html! {
        h2 { "Forecast: loss of a region" }
        (table("Predicted state after the loss, based on current measurements", &columns, html! {
            @for (region, forecast) in forecasts { (forecast_row(region, forecast)) }
        }))
    }
}

fn forecast_row(region: &str, forecast: &Forecast) -> Html {
    let outage = match (forecast.after.quorum, forecast.write_gap_ms) {
        // A quorum remains, but writes pause for a while.
        (true, Some((shortest_ms, longest_ms))) if longest_ms > 0 => {
            format!(
                "(after a pause of {} to {})",
                human_millis(shortest_ms),
                human_millis(longest_ms)
            )
        }
        // A quorum remains, and no pause is forecast.
        (true, _) => "(without a pause)".to_owned(),
        // The quorum is lost.
        (false, _) => "(until enough masters are back)".to_owned(),
    };

    html! {
        tr {
            th scope="row" { (region) }
            td class="wide" { (forecast.lost.join(", ")) }
            td { (yes_or_no(forecast.after.quorum)) " " (outage) }
            td class="number" { (forecast.after.failure_tolerance) }
            td { (forecast.after.leader.as_deref().unwrap_or(NO_VALUE)) }
            td class="number" { (forecast.minions_moved) }
        }
    }
}

/// Renders the status of each master's ports for stock minions.
fn gateway_section(members: &[MemberStatus]) -> Html {
    let rows = html! {
        @for member in members {
            tr {
                th scope="row" { (member.name) }
                @if let Some(ports) = &member.gateway {
                    @let is_open = ports.state == saltern_api_types::GatewayState::Listening;
                    td {
                        (badge(if is_open { Tone::Good } else { Tone::Warn }, ports.state))
                        @if let Some(error) = &ports.error { " " (prose(error)) }
                    }
                    td { (ports.minions) }
                    td class="wide" { (ports.ret_port) ", " (ports.publish_port) }
                } @else {
                    td { @if member.reachable { (badge(Tone::Warn, "off")) } @else { (NO_VALUE) } }
                    td { (NO_VALUE) }
                    td class="wide" { (NO_VALUE) }
                }
            }
        }
    };

    let caption = "A stock minion can be connected to several masters at once";
    html! {
        h2 { "Gateway for stock minions" }
        (table(caption, &["Master", "State", "Stock minions", "~Ports"], rows))
    }
}

/// Renders the details that operators need less often, such as ids, timing and the latest backup.
fn details_section(status: &ClusterStatus) -> Html {
    let (generation, version) = status.master_list;
    let latest_backup =
        status.backup.as_ref().map(|backup| match (&backup.newest, backup.age_seconds) {
            (Some(name), Some(age)) => {
                format!("{name}, {} ago", human(Duration::from_secs(age)))
            }
            (Some(name), None) => name.clone(),
            (None, _) => "none yet".to_owned(),
        });

    html! {
        h2 { "Details" }
        dl class="facts small" {
            (fact("Cluster id", code(status.cluster)))
            (fact("CA fingerprint", html! { code class="print" { (status.ca_fingerprint) } }))
            (fact("Feature level", status.level.to_string()))
            (fact("Master list", html! { "generation " (generation) ", version " (version) }))
            @if let Some(timing) = &status.timing {
                (fact("Timing profile", timing.timing.to_string()))
                @if !timing.preferred_region.is_empty() {
                    (fact("Preferred region", timing.preferred_region.as_str()))
                }
            }
            @if let Some(latest_backup) = latest_backup {
                (fact("Latest backup on this master", latest_backup))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{errors, regions_to_forecast};
    use crate::tests::cluster_status;

    #[test]
    fn a_full_disk_is_named_instead_of_the_quorum_that_it_has_cost() {
        let mut status = cluster_status("east");
        status.warnings.clear();
        status.quorum = false;
        status.members[0].reachable = true;
        status.members[0].quarantined = None;
        assert!(errors(&status, |_| true)[0].clone().into_string().contains("No quorum"));

        status.members[0].disk_full = true;
        let errors = errors(&status, |_| true);
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(
            errors[0].clone().into_string().contains("can write</a>: the disk of "),
            "{errors:?}"
        );
    }

    #[test]
    fn the_loss_of_a_region_is_forecast_only_if_there_is_another() {
        let mut status = cluster_status("east");
        status.members.extend(cluster_status("east").members);
        assert!(regions_to_forecast(&status).is_empty());

        status.members.extend(cluster_status("west").members);
        assert_eq!(regions_to_forecast(&status), ["east", "west"]);
    }
}

//! The cluster: does it take writes, what may still die, who leads, and what the loss of a region would mean.

use super::html::{Element, Html, Path, el};
use super::layout::{
    Fresh as Freshness, Mood, Page, Tab, badge, cell, fact, live, page, partly_heard, plural, row_name, span, table,
    wide,
};
use super::session::Viewer;
use crate::http::{Query, HttpError};
use crate::routes::extract::Fresh;
use crate::routes::region::Asked;
use crate::routes::{Api, cluster, region};
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_wire::api::{ClusterStatus, Forecast, MemberStatus};
use saltern_wire::master::MasterState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Regions whose loss is foretold: each is a reading of its own, and who has more asks `saltern cluster forecast`.
const FORETOLD_MAX: usize = 8;

/// Entries that a follower may lack without a word: the noise of a busy cluster.
const LAG_QUIET_MAX: u64 = 1000;

/// `GET /ui/`
pub async fn show(Shared(api): Shared<Arc<Api>>, viewer: Viewer, fresh: Fresh) -> Result<Response, HttpError> {
    let (freshness, status) = Freshness::of(cluster::status(Shared(Arc::clone(&api)), fresh).await?);
    let regions: BTreeSet<String> = status.members.iter().map(|member| member.region.clone()).collect();
    let mut foretold = Vec::new();
    if status.members.len() > 1 {
        for region in regions.into_iter().filter(|region| !region.is_empty()).take(FORETOLD_MAX) {
            let asked = Query(Asked { lose: format!("region:{region}") });
            // A region that cannot be foretold is left out: the rest of the page does not depend on it.
            if let Ok(answer) = region::foretell(Shared(Arc::clone(&api)), Fresh::whatever(), asked).await {
                foretold.push((region, Freshness::of(answer).1));
            }
        }
    }
    let pending = api.truth.tables().counts().pending;
    let shown = Page {
        title: "Cluster",
        place: Tab::Cluster,
        fresh: Some(freshness),
        stream: Some(Path::to("/ui/stream/events")),
        body: body(&status, &foretold, pending),
    };
    Ok(page(&api, &viewer, shown))
}

/// What the page says.
pub(super) fn body(status: &ClusterStatus, foretold: &[(String, Forecast)], keys_pending: u64) -> Html {
    let first = Html::from(troubles(status, keys_pending)).and(facts(status));
    let mut html = Html::from(live("cluster-now", first)).and(live("cluster-masters", masters(status)));
    if !foretold.is_empty() {
        html = html.and(live("cluster-forecast", forecast(foretold)));
    }
    html.and(live("cluster-rest", rest(status)))
}

/// Problems that need an operator, the worst first.
fn troubles(status: &ClusterStatus, keys_pending: u64) -> Element {
    let mut bad = Vec::new();
    let mut warn: Vec<Html> = Vec::new();
    if !status.quorum {
        bad.push(
            "No quorum: nothing can be written. Bring masters back, or see `saltern-master recover plan`.".to_owned(),
        );
    }
    for member in &status.members {
        let name = &member.name;
        if let Some(cause) = &member.quarantined {
            bad.push(format!("{name} is quarantined: {cause}. On its host: `saltern-master rejoin`."));
        } else if !member.reachable {
            bad.push(format!("{name} does not answer."));
        } else if let Some(files) = member.files.as_ref().filter(|files| files.lacking > 0) {
            let text = format!("{name} lacks {} of files or pillar", plural(files.lacking, "revision"));
            warn.push(Html::from(el("a").href(&Path::to("/ui/files")).text(text)).and("."));
        }
    }
    let voters = voters(status).count();
    if status.quorum && voters >= 3 && status.failure_tolerance == 0 {
        bad.push("One more failure of a voting master stops writes.".to_owned());
    }
    if let Some(unfit) = status.timing.as_ref().and_then(|timing| timing.unfit.as_ref()) {
        warn.push(Html::text(format!("The timing does not fit: {unfit}")));
    }
    if let Some(failure) = status.backup.as_ref().and_then(|backup| backup.failure.as_ref()) {
        warn.push(Html::text(format!("The last scheduled backup failed: {failure}")));
    }
    for warning in &status.warnings {
        warn.push(Html::text(format!("{}: {}; {}.", warning.subject, warning.text, warning.remedy)));
    }
    if keys_pending > 0 {
        let link = el("a").href(&Path::to("/ui/keys")).text(format!("{} to be decided", plural(keys_pending, "key")));
        warn.push(Html::from(link).and("."));
    }
    let item = |class, html: Html| el("li").class(class).child(html);
    let list = el("ul").class("troubles").attr("aria-label", "To be looked at");
    let list = list.children(bad.iter().map(|text| item("bad", Html::text(text))));
    let list = list.children(warn.iter().map(|html| item("warn", html.clone())));
    if bad.is_empty() && warn.is_empty() {
        return el("p").class("calm").child(badge(Mood::Good, "Nothing needs you."));
    }
    list
}

fn voters(status: &ClusterStatus) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|member| matches!(member.role.as_str(), "leader" | "follower"))
}

fn facts(status: &ClusterStatus) -> Element {
    let voters_all = voters(status).count() as u64;
    let answering = voters(status).filter(|member| member.reachable).count();
    let quorum = if status.quorum { badge(Mood::Good, "yes") } else { badge(Mood::Bad, "no") };
    let tolerance = status.failure_tolerance;
    let mood = if !status.quorum || (tolerance == 0 && voters_all >= 3) { Mood::Bad } else { Mood::Good };
    let may = match tolerance {
        0 => "no voter may die",
        1 => "one more voter may die",
        _ => "more voters may die",
    };
    let leader = match &status.leader {
        Some(leader) => Html::from(el("b").text(leader)).and(format!(", term {}", status.term)),
        None => Html::from(badge(Mood::Bad, "none")).and(format!(" in term {}", status.term)),
    };
    let connected = format!("{} of {}", status.minions_connected, status.minions_accepted);
    let connected = el("a").href(&Path::to("/ui/minions")).text(connected);
    let open = Path::to("/ui/jobs").ask("active", "true");
    el("dl")
        .class("facts")
        .child(fact("Quorum", Html::from(quorum).and(format!(" {answering} of {}", plural(voters_all, "voter")))))
        .child(fact("Failure tolerance", Html::from(badge(mood, tolerance)).and(format!(" {may}"))))
        .child(fact("Leader", leader))
        .child(fact("Minions connected", Html::from(connected).and(" ").and(partly_heard(status.coverage))))
        .child(fact("Open jobs", el("a").href(&open).text(status.jobs_open)))
}

/// The members, one region after the other.
fn masters(status: &ClusterStatus) -> Element {
    let heads = ["Master", "Role", "Answers", "Lag", "~Round trip", "Minions", "~Zone", "~Address", "~Version"];
    let regions: BTreeSet<&str> = status.members.iter().map(|member| member.region.as_str()).collect();
    let rows = regions.into_iter().flat_map(|region| {
        let named = if region.is_empty() { "no region".to_owned() } else { format!("Region {region}") };
        let head = el("th").attr("scope", "rowgroup").attr("colspan", heads.len()).text(named);
        let of = status.members.iter().filter(move |member| member.region == region).map(master);
        std::iter::once(el("tr").class("group").child(head)).chain(of)
    });
    table("Masters", &heads, rows)
}

fn master(member: &MemberStatus) -> Element {
    let role = match member.role.as_str() {
        "leader" => badge(Mood::Good, "leader"),
        "quarantined" => badge(Mood::Bad, "quarantined"),
        "joining" => badge(Mood::Busy, "joining"),
        other => badge(Mood::Plain, other),
    };
    let role = match member.state {
        MasterState::Draining => Html::from(role).and(" ").and(badge(Mood::Busy, "draining")),
        MasterState::Active | MasterState::Joining => Html::from(role),
    };
    let answers = if member.reachable { badge(Mood::Good, "yes") } else { badge(Mood::Bad, "no") };
    let lag = match member.lag {
        None => Html::text("unknown"),
        Some(lag) if lag > LAG_QUIET_MAX => Html::from(badge(Mood::Warn, lag)),
        Some(lag) => Html::text(lag),
    };
    let way = match (&member.round_trip, member.round_trip_us) {
        (Some(way), _) => format!("{} (p99 {})", micros(way.p50_us), micros(way.p99_us)),
        (None, Some(us)) => micros(us),
        (None, None) => "–".to_owned(),
    };
    el("tr")
        .child(row_name(member.name.as_str()))
        .child(cell(role))
        .child(cell(answers))
        .child(cell(lag).class("number"))
        .child(wide(way).class("number"))
        .child(cell(member.minions.map_or_else(|| "–".to_owned(), |count| count.to_string())).class("number"))
        .child(wide(member.zone.as_str()))
        .child(wide(el("code").text(&member.endpoints.api)))
        .child(wide(member.version.as_deref().unwrap_or("–")))
}

fn micros(us: u64) -> String {
    span(Duration::from_micros(us))
}

/// What would become of writes and minions without each region.
fn forecast(foretold: &[(String, Forecast)]) -> Html {
    let row = |(region, forecast): &(String, Forecast)| {
        let writes = match (forecast.after.quorum, forecast.write_gap_ms) {
            (true, Some((least, most))) if most > 0 => Html::from(badge(Mood::Good, "yes")).and(format!(
                " back within {} to {}",
                span(Duration::from_millis(least)),
                span(Duration::from_millis(most))
            )),
            (true, _) => Html::from(badge(Mood::Good, "yes")).and(" without a gap"),
            (false, _) => Html::from(badge(Mood::Bad, "no")).and(" until masters are back"),
        };
        el("tr")
            .child(row_name(region.as_str()))
            .child(wide(forecast.lost.join(", ")))
            .child(cell(writes))
            .child(cell(forecast.after.failure_tolerance.to_string()).class("number"))
            .child(cell(forecast.after.leader.clone().unwrap_or_else(|| "–".to_owned())))
            .child(cell(forecast.minions_moved.to_string()).class("number"))
    };
    let heads = ["Lost region", "~Masters lost", "Writes go on", "Tolerance then", "Leader then", "Minions that move"];
    Html::from(el("h2").text("If a region were lost")).and(table(
        "Forecast from what the masters measure now",
        &heads,
        foretold.iter().map(row),
    ))
}

/// What one asks for less often.
fn rest(status: &ClusterStatus) -> Html {
    let mut facts = el("dl")
        .class("facts small")
        .child(fact("Cluster", el("code").text(status.cluster)))
        .child(fact("CA fingerprint", el("code").class("print").text(status.ca_fingerprint)))
        .child(fact("Feature level", status.level.to_string()))
        .child(fact("Directory", format!("generation {}, version {}", status.directory.0, status.directory.1)));
    if let Some(timing) = &status.timing {
        facts = facts.child(fact("Timing", timing.timing.to_string()));
        if !timing.preferred_region.is_empty() {
            facts = facts.child(fact("Preferred region", timing.preferred_region.as_str()));
        }
    }
    if let Some(backup) = &status.backup {
        let newest = match (&backup.newest, backup.age_seconds) {
            (Some(newest), Some(age)) => format!("{newest}, {} ago", span(Duration::from_secs(age))),
            (Some(newest), None) => newest.clone(),
            (None, _) => "none yet".to_owned(),
        };
        facts = facts.child(fact("Newest backup of this master", newest));
    }
    Html::from(el("h2").text("Particulars")).and(facts)
}

//! The list of minions with its filters, and the export of that list as an inventory.

mod selection;

use crate::chart::sparkline;
use crate::components::{
    Tone, badge, compound_target, coverage_warning, glob_field, hidden_field, live_section,
    minion_link, narrow_switch, select_field, table_with_headings, target_field,
};
use crate::conditions::{check_badge, condition_badges, label_list, last_run};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::rankings::filesystem_gauge;
use crate::session::Viewer;
use crate::text::NO_VALUE;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::inventory::{self, InventoryFormat};
use saltern_api::routes::{Api, minion, statistics};
use saltern_api_types::minion::{Condition, MinionList, MinionOrder};
use saltern_api_types::query::MinionQuery;
use saltern_api_types::statistics::{HostSummary, Sparklines};
use saltern_api_types::{Coverage, MinionView, Presence};
use saltern_wire::LogicalTime;
use saltern_wire::freeze::Blocks;
use saltern_wire::text::plural;
use selection::Selection;
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use std::sync::Arc;

/// The number of minions on one page of the list. Each row reads an hour of statistics.
const MINIONS_PER_PAGE: u32 = 50;

/// The query parameters that select and order minions. An empty filter matches every minion.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Filter {
    /// The text to search for.
    #[serde(default)]
    pub(super) search: String,
    /// The compound target that the minions must match. A glob of ids is such a target.
    #[serde(default, alias = "id")]
    pub(super) target: String,
    /// The condition that the minions must have.
    #[serde(default, deserialize_with = "empty_as_none")]
    pub(super) condition: Option<Condition>,
    /// The connection status that the minions must have.
    #[serde(default, deserialize_with = "empty_as_none")]
    pub(super) presence: Option<Presence>,
    /// The name of the master that the minions must be connected to.
    #[serde(default)]
    pub(super) master: String,
    /// The order of the minions.
    #[serde(default)]
    pub(super) sort: MinionOrder,
    /// Whether the order is reversed.
    #[serde(default)]
    pub(super) descending: bool,
}

/// The query parameter that selects a page of the list.
#[derive(Debug, Deserialize)]
pub struct Paging {
    /// The number of minions on the previous pages.
    #[serde(default)]
    offset: u32,
}

/// The query parameters of the export, apart from the filter.
#[derive(Debug, Deserialize)]
pub struct ExportParameters {
    /// The format of the file. The default is CSV.
    format: Option<InventoryFormat>,
    /// The names of the grains to add, separated by commas.
    #[serde(default)]
    grains: String,
}

/// One page of the list.
pub(super) struct Listing {
    /// The minions and their counts.
    pub(super) page: MinionList,
    /// The number of minions on the previous pages.
    pub(super) offset: u32,
    /// The details of each minion in `page`, in the same order.
    pub(super) details: Vec<MinionDetails>,
}

/// The data that a row shows in addition to the [`MinionView`].
pub(super) struct MinionDetails {
    /// The figures of the newest sample, if there is one.
    pub(super) summary: Option<Arc<HostSummary>>,
    /// The usage during the last hour.
    pub(super) sparklines: Sparklines,
}

/// Reads the name of a variant. A form sends a field that the user has left out as empty text.
fn empty_as_none<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let name = String::deserialize(deserializer)?;
    if name.is_empty() {
        return Ok(None);
    }
    T::deserialize(IntoDeserializer::<D::Error>::into_deserializer(name)).map(Some)
}

/// Returns `text` without surrounding space, or `None` if nothing is left.
fn given(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

impl Filter {
    /// Returns the API's query for all minions that pass this filter.
    pub(super) fn to_query(&self) -> MinionQuery {
        MinionQuery {
            target: given(&self.target),
            search: given(&self.search),
            condition: self.condition,
            presence: self.presence,
            master: given(&self.master),
            sort: Some(self.sort),
            descending: self.descending,
            ..MinionQuery::default()
        }
    }

    /// Returns the name and the value of each parameter that differs from its default.
    pub(super) fn parameters(&self) -> Vec<(&'static str, &str)> {
        let sort = if self.sort == MinionOrder::default() { "" } else { self.sort.as_str() };
        let mut parameters = vec![
            ("search", self.search.as_str()),
            ("target", self.target.as_str()),
            ("condition", self.condition.map_or("", Condition::as_str)),
            ("presence", self.presence.map_or("", presence_name)),
            ("master", self.master.as_str()),
            ("sort", sort),
            ("descending", if self.descending { "true" } else { "" }),
        ];
        parameters.retain(|(_, value)| !value.is_empty());
        parameters
    }

    /// Returns the path of the first page of the minions that pass this filter.
    pub(super) fn path(&self) -> Path {
        let add = |path: Path, (name, value)| path.query(name, value);
        self.parameters().into_iter().fold(Path::new("/ui/minions"), add)
    }

    /// Returns a compound target for exactly the minions that pass this filter. Returns `None` if
    /// the filter selects by something that a target cannot express.
    pub(super) fn as_target(&self) -> Option<String> {
        if self.criteria().iter().any(|name| *name != "target") {
            return None;
        }
        let target = compound_target(&self.target);
        Some(target.map_or_else(|| "*".to_owned(), |target| target.expression))
    }

    /// Returns the names of the parameters that leave minions out.
    fn criteria(&self) -> Vec<&'static str> {
        let names = self.parameters().into_iter().map(|(name, _)| name);
        names.filter(|name| !matches!(*name, "sort" | "descending")).collect()
    }
}

/// Returns the word for a connection status, as the API spells it.
pub(super) fn presence_name(presence: Presence) -> &'static str {
    match presence {
        Presence::Connected => "connected",
        Presence::Disconnected => "disconnected",
        Presence::Unknown => "unknown",
    }
}

/// Serves `GET /ui/minions`. An invalid target is explained below the form. If the query names an
/// action on selected minions, this redirects to the form of that action.
///
/// Fails if the selection is invalid, or if the API cannot list the minions.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(filter): Query<Filter>,
    Query(Paging { offset }): Query<Paging>,
    Query(parameters): Query<Vec<(String, String)>>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    if let Some(selection) = Selection::parse(&parameters)? {
        return selection.follow(&api, operator, &filter, fresh).await;
    }

    let masters = api.master_list().map(|list| list.masters).unwrap_or_default();
    let master_names: Vec<&str> = masters.iter().map(|master| master.name.as_str()).collect();
    let form = filter_form(&filter, &master_names);
    let mut page =
        Page { title: "Minions", tab: Tab::Minions, freshness: None, stream: None, body: form };

    let query =
        MinionQuery { offset: Some(offset), limit: Some(MINIONS_PER_PAGE), ..filter.to_query() };
    let answer = minion::list(State(Arc::clone(&api)), operator.clone(), Query(query), fresh).await;
    let (freshness, minions) = match answer {
        Ok(answer) => Freshness::split(answer),
        Err(error) => return page.explain_invalid(&api, &viewer, error),
    };

    let details = read_details(&api, &operator, &minions.minions).await;
    let listing = Listing { page: minions, offset, details };
    page.body = html! { (page.body) (results(&viewer, &filter, &listing, freshness.now(&api))) };
    page.freshness = Some(freshness);
    page.stream = Some(all_events());
    Ok(page.respond(&api, &viewer))
}

/// Reads the details of each of `minions`. If the statistics cannot be read, the rows have no
/// graphs, and the page of each minion shows the error.
async fn read_details(
    api: &Arc<Api>,
    operator: &Operator,
    minions: &[MinionView],
) -> Vec<MinionDetails> {
    let ids = minions.iter().map(|minion| minion.id.clone()).collect();
    let answer = statistics::sparklines(api, operator, ids).await;
    let mut sparklines = answer.map(|answer| answer.0.value).unwrap_or_default();

    let mut details = Vec::new();
    for minion in minions {
        details.push(MinionDetails {
            summary: api.summaries.get(minion.ordinal),
            sparklines: sparklines.remove(&minion.id).unwrap_or_default(),
        });
    }
    details
}

/// Serves `GET /ui/inventory`, which downloads all minions that pass the filter as a file.
///
/// Fails if the target or the list of grains is invalid, or if the API cannot list the minions.
pub async fn export(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(filter): Query<Filter>,
    Query(export): Query<ExportParameters>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let query = MinionQuery { grains: given(&export.grains), ..filter.to_query() };
    inventory::download(&api, operator, query, export.format.unwrap_or(InventoryFormat::Csv)).await
}

/// Renders the form that filters the list and keeps its order. It offers the masters in
/// `master_names`.
pub(super) fn filter_form(filter: &Filter, master_names: &[&str]) -> Html {
    let mut masters = vec![("", "any")];
    masters.extend(master_names.iter().map(|name| (*name, *name)));
    let statuses = [Presence::Connected, Presence::Disconnected, Presence::Unknown];
    let mut presences = vec![("", "any")];
    presences.extend(statuses.map(presence_name).map(|name| (name, name)));
    let presence = filter.presence.map_or("", presence_name);

    let in_use = filter.criteria().into_iter().filter(|name| *name != "condition").count();
    let label =
        if in_use == 0 { "Filters".to_owned() } else { format!("Filters ({in_use} in use)") };
    let mut kept = filter.parameters();
    kept.retain(|(name, _)| matches!(*name, "condition" | "sort" | "descending"));

    html! {
        (narrow_switch(&label, "filters"))
        form id="filters" class="row filters" method="get" role="search" action="/ui/minions" {
            (glob_field("search", "Search", &filter.search, "name, OS, address or label"))
            (target_field(&filter.target))
            (select_field("presence", "Connection", &presences, presence))
            (select_field("master", "Master", &masters, &filter.master))
            @for (name, value) in kept { (hidden_field(name, value)) }
            button { "Filter" }
        }
    }
}

/// Renders the counts by condition, one page of minions, and what can be done with these minions.
pub(super) fn results(
    viewer: &Viewer,
    filter: &Filter,
    listing: &Listing,
    now: LogicalTime,
) -> Html {
    let page = &listing.page;
    let last = listing.offset as usize + page.minions.len();
    let first = listing.offset as usize + 1;
    let caption = format!("{first} to {last} of {}", plural(page.matching, "minion"));

    let headings = html! {
        th scope="col" class="tick" { (selection::page_checkbox(page)) }
        (sorting_heading(filter, MinionOrder::Id, "Minion", None))
        (sorting_heading(filter, MinionOrder::Condition, "Condition", None))
        (sorting_heading(filter, MinionOrder::Os, "OS", Some("wide")))
        (sorting_heading(filter, MinionOrder::Address, "Address", Some("wide")))
        th scope="col" class="wide" { "Labels" }
        (sorting_heading(filter, MinionOrder::LastRun, "Last state run", None))
        (sorting_heading(filter, MinionOrder::Cpu, "Processor", Some("wide")))
        (sorting_heading(filter, MinionOrder::Memory, "Memory", Some("wide")))
        (sorting_heading(filter, MinionOrder::Disk, "Disk", Some("wide")))
    };
    let rows = html! {
        @for (minion, details) in page.minions.iter().zip(&listing.details) {
            (minion_row(minion, details, now))
        }
    };
    let table = html! { div class="dense" { (table_with_headings(&caption, headings, rows)) } };

    let content = html! {
        (condition_choice(filter, page))
        (offline_caveat(page.coverage()))
        @if !page.minions.is_empty() {
            (selection::form(viewer, filter, page, table))
        } @else if page.matching > 0 {
            p class="empty" {
                "The list has only " (plural(page.matching, "minion")) ", so this page is empty. "
                a href=(filter.path()) { "Show the first page" }
            }
        } @else if page.counts.all == 0 && filter.criteria().is_empty() {
            p class="empty" {
                "There are no minions yet. A minion appears when its "
                a href="/ui/keys" { "key" } " is accepted."
            }
        } @else {
            p class="empty" {
                "No minions match the filter. " a href="/ui/minions" { "Show all minions" }
            }
        }
        (page_links(filter, listing))
    };

    html! {
        (live_section("minions", content))
        (export_form(filter))
    }
}

/// Renders the heading of the column that sorts the list by `order`. If the list already has that
/// order, its link reverses it.
fn sorting_heading(filter: &Filter, order: MinionOrder, name: &str, class: Option<&str>) -> Html {
    let is_current = filter.sort == order;
    let is_highest_first = filter.descending != order.is_by_usage();
    let direction = if is_highest_first { "descending" } else { "ascending" };
    let sorted =
        Filter { sort: order, descending: is_current && !filter.descending, ..filter.clone() };

    html! {
        th scope="col" class=[class] aria-sort=[is_current.then_some(direction)] {
            a href=(sorted.path()) { (name) }
        }
    }
}

/// Renders a warning if minions may count as offline only because their master did not report.
pub(super) fn offline_caveat(coverage: Coverage) -> Html {
    html! {
        @if let Some(warning) = coverage_warning(Some(coverage)) {
            p { (warning) " The minions of the other masters count as offline." }
        }
    }
}

/// Renders a link for each condition, with the number of minions that have it.
fn condition_choice(filter: &Filter, page: &MinionList) -> Html {
    let link = |condition: Option<Condition>, label: &str, count: u32| {
        let path = Filter { condition, ..filter.clone() }.path();
        let aria_current = (condition == filter.condition).then_some("true");
        html! {
            li {
                a href=(path) aria-current=[aria_current] {
                    (label) " " span class="count" { (count) }
                }
            }
        }
    };

    html! {
        ul class="choice tabs" aria-label="Conditions" {
            (link(None, "all", page.counts.all))
            @for condition in Condition::ALL {
                (link(Some(condition), condition.label(), page.counts.of(condition)))
            }
        }
    }
}

fn minion_row(minion: &MinionView, details: &MinionDetails, now: LogicalTime) -> Html {
    // The last figures of a silent minion would look like its present ones.
    let summary = details.summary.as_deref().filter(|summary| summary.is_current);
    let cpu = summary.and_then(|summary| summary.cpu_percent);
    let memory = summary.and_then(|summary| summary.memory_percent);
    let fullest = summary.and_then(|summary| summary.fullest.as_ref());

    html! {
        tr {
            td class="tick" { (selection::minion_checkbox(&minion.id)) }
            th scope="row" { (minion_link(&minion.id)) }
            td { (condition_badges(minion)) (problem_badges(minion, summary)) }
            td class="wide" { (minion.os.as_deref().unwrap_or(NO_VALUE)) }
            td class="wide" { (minion.address.as_deref().unwrap_or(NO_VALUE)) }
            td class="wide" { (label_list(&minion.labels)) }
            td { (last_run(minion, now)) }
            td class="wide" { (trend(&details.sparklines.cpu, cpu, "Processor")) }
            td class="wide" { (trend(&details.sparklines.memory, memory, "Memory")) }
            td class="wide" {
                @if let Some(usage) = fullest { (filesystem_gauge(usage)) } @else { (NO_VALUE) }
            }
        }
    }
}

/// Renders a short badge for a stock minion, and for each problem that is not a condition. The
/// minion's page explains them.
fn problem_badges(minion: &MinionView, summary: Option<&HostSummary>) -> Html {
    let checks = summary.map(|summary| summary.failing_checks.as_slice()).unwrap_or_default();

    html! {
        @if !minion.kind.is_native() { (badge(Tone::Plain, minion.kind)) " " }
        @if minion.cloned.is_some() { (badge(Tone::Warn, "cloned")) " " }
        @if minion.storage_error.is_some() { (badge(Tone::Warn, "storage error")) " " }
        @if minion.freezes.iter().any(|freeze| freeze.blocks == Blocks::AutomaticRuns) {
            (badge(Tone::Warn, "automatic runs frozen")) " "
        }
        @if let Some(problems) = minion.problems.text() { (badge(Tone::Warn, problems)) " " }
        @if let Some(worst) = checks.first() { (check_badge(worst)) }
    }
}

/// Renders the last hour of a share as a small graph, followed by its `current` value in percent.
fn trend(values: &[Option<f64>], current: Option<f64>, name: &str) -> Html {
    if current.is_none() && values.iter().all(Option::is_none) {
        return html! { (NO_VALUE) };
    }

    html! {
        span class="gauge" {
            (sparkline(values, Some(100.0), &format!("{name} in the last hour")))
            span class="figure" {
                @if let Some(percent) = current { (format!("{percent:.0} %")) } @else { (NO_VALUE) }
            }
        }
    }
}

fn page_links(filter: &Filter, listing: &Listing) -> Html {
    let previous = (listing.offset > 0).then(|| listing.offset.saturating_sub(MINIONS_PER_PAGE));
    let next = listing.page.next;
    let path = |offset: u32| filter.path().query("offset", offset);

    html! {
        @if previous.is_some() || next.is_some() {
            p class="paging" {
                @if let Some(offset) = previous {
                    a rel="prev" href=(path(offset)) { "Previous page" }
                }
                @if let Some(offset) = next { a rel="next" href=(path(offset)) { "Next page" } }
            }
        }
    }
}

/// Renders the form that downloads all minions that pass `filter`.
fn export_form(filter: &Filter) -> Html {
    html! {
        h2 { "Export" }
        p class="hint" { "The inventory has the minions of all pages of this list." }
        form class="row filters" method="get" action="/ui/inventory" {
            @for (name, value) in filter.parameters() { (hidden_field(name, value)) }
            (glob_field("grains", "Grains to add", "", "kernelrelease,mem_total"))
            button class="quiet" name="format" value="csv" { "Download CSV" }
            button class="quiet" name="format" value="json" { "Download JSON" }
        }
    }
}

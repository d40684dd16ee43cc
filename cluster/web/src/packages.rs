//! The page of packages: the minions by patch status, the search for a package, and the download of
//! either list.

use crate::components::{
    Tone, badge, code, glob_field, live_section, minion_path, table, target_field,
};
use crate::forms::{invalid, non_empty};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::long_lists::name_list;
use crate::notices::prose;
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::inventory::{InventoryFormat, attachment};
use saltern_api::routes::{Api, packages};
use saltern_api_types::packages::{
    PackageSearchPage, PackageStatus, PatchOverview, PatchStatus, PatchStatusPage, age_text, csv,
};
use saltern_api_types::query::{PackageSearchQuery, PatchStatusQuery, TargetQuery};
use saltern_model::access::Role;
use saltern_wire::MinionId;
use saltern_wire::text::{plural, truncate};
use serde::Deserialize;
use std::sync::Arc;

/// The number of minions or versions on one page.
const ROWS_PER_PAGE: usize = 50;

/// The most minions that one row of a search names. The download has all of them.
const NAMES_MAX: usize = 200;

/// The most characters of a minion's details in the list. Its own page has the rest.
const DETAILS_CHARS_MAX: usize = 240;

/// The most rows in the download of a search, which the master holds in memory.
const DOWNLOAD_ROWS_MAX: usize = 200_000;

/// The query parameters of the page and of its download.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// The glob of the packages to search for. Without one, the page lists minions.
    pub(super) name: String,
    /// The compound target that the minions must match.
    pub(super) target: String,
    /// The status that the listed minions must have.
    pub(super) status: Option<PatchStatus>,
    /// The end of the previous page.
    pub(super) after: Option<String>,
    /// The format of a download. The default is CSV.
    pub(super) format: Option<InventoryFormat>,
}

impl Filter {
    /// Returns the query for the first page of the search, or `None` if there is no search.
    fn search_query(&self) -> Option<PackageSearchQuery> {
        Some(PackageSearchQuery {
            name: non_empty(&self.name)?.to_owned(),
            selection: self.selection(),
            minions: true,
            after: None,
            limit: None,
        })
    }

    fn status_query(&self) -> PatchStatusQuery {
        PatchStatusQuery { selection: self.selection(), status: self.status, ..Default::default() }
    }

    fn selection(&self) -> TargetQuery {
        TargetQuery { target: non_empty(&self.target).map(str::to_owned), ..Default::default() }
    }

    /// Returns `route` with the parameters that select the list.
    fn path(&self, route: &'static str) -> Path {
        let status = self.status.map_or("", PatchStatus::as_str);
        let parameters = [("name", &*self.name), ("target", &*self.target), ("status", status)];
        let given = parameters.into_iter().filter(|(_, value)| !value.is_empty());
        given.fold(Path::new(route), |path, (name, value)| path.query(name, value))
    }

    /// Returns the path of the list of the targeted minions that have `status`.
    fn status_path(&self, status: Option<PatchStatus>) -> Path {
        Self { target: self.target.clone(), status, ..Self::default() }.path("/ui/packages")
    }
}

/// Serves `GET /ui/packages`. An invalid glob or target is explained below the form.
///
/// Fails if the API cannot read the packages.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(filter): Query<Filter>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let state = State(Arc::clone(&api));
    let limit = Some(ROWS_PER_PAGE);
    let results = if let Some(query) = filter.search_query() {
        let query = Query(PackageSearchQuery { after: filter.after.clone(), limit, ..query });
        let answer = packages::search(state, operator, query, fresh).await.map(Freshness::split);
        answer.map(|(freshness, found)| (freshness, search_results(&filter, &found)))
    } else {
        let after = filter.after.clone().map(MinionId::new).transpose()?;
        let query = Query(PatchStatusQuery { after, limit, ..filter.status_query() });
        let answer = packages::statuses(state, operator, query, fresh).await.map(Freshness::split);
        answer.map(|(freshness, page)| (freshness, statuses(&filter, &page)))
    };

    let body = search_form(&filter);
    let mut page =
        Page { title: "Packages", tab: Tab::Packages, freshness: None, stream: None, body };
    let (freshness, results) = match results {
        Ok(results) => results,
        Err(error) => return page.explain_invalid(&api, &viewer, error),
    };

    page.body = html! {
        (page.body)
        (live_section("packages", results))
        (patch_offer(&viewer, non_empty(&filter.target).unwrap_or("*"), non_empty(&filter.name)))
    };
    page.freshness = Some(freshness);
    page.stream = Some(all_events());
    Ok(page.respond(&api, &viewer))
}

/// Serves `GET /ui/packages/export`, which downloads all pages of the list as one file.
///
/// Fails if the glob or the target is invalid, or if the search finds too much.
pub async fn export(
    api: State<Arc<Api>>,
    operator: Extension<Operator>,
    Query(filter): Query<Filter>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let format = filter.format.unwrap_or(InventoryFormat::Csv);
    if let Some(query) = filter.search_query() {
        let found = whole_search(&api, &operator, query).await?;
        attachment(&api, "packages", format, found, |all| csv::of_group_members(&all.packages))
            .await
    } else {
        let all = all_statuses(&api, &operator, filter.status_query()).await?;
        attachment(&api, "patch-status", format, all, |all| csv::of_statuses(&all.minions)).await
    }
}

async fn whole_search(
    api: &State<Arc<Api>>,
    operator: &Extension<Operator>,
    mut query: PackageSearchQuery,
) -> Result<PackageSearchPage, HttpError> {
    let mut groups = Vec::new();
    loop {
        let fresh = Fresh::already_checked();
        let answer = packages::search(api.clone(), operator.clone(), Query(query.clone()), fresh);
        let mut page = answer.await?.0.value;
        groups.append(&mut page.packages);

        if groups.iter().map(|group| group.minions.len()).sum::<usize>() > DOWNLOAD_ROWS_MAX {
            return Err(invalid(format!(
                "the download would have more than {DOWNLOAD_ROWS_MAX} rows; narrow the search, or \
                 run `saltern package search` with --minions and --csv"
            )));
        }
        if page.next.is_none() {
            return Ok(PackageSearchPage { packages: groups, ..page });
        }
        query.after = page.next;
    }
}

async fn all_statuses(
    api: &State<Arc<Api>>,
    operator: &Extension<Operator>,
    mut query: PatchStatusQuery,
) -> Result<PatchStatusPage, HttpError> {
    let mut minions = Vec::new();
    loop {
        let fresh = Fresh::already_checked();
        let answer = packages::statuses(api.clone(), operator.clone(), Query(query.clone()), fresh);
        let mut page = answer.await?.0.value;
        minions.append(&mut page.minions);

        if page.next.is_none() {
            return Ok(PatchStatusPage { minions, ..page });
        }
        query.after = page.next;
    }
}

/// Renders the form that searches for a package and selects minions.
pub(super) fn search_form(filter: &Filter) -> Html {
    html! {
        form class="row" method="get" role="search" action="/ui/packages" {
            (glob_field("name", "Package or source package", &filter.name, "openssh*"))
            (target_field(&filter.target))
            button { "Search" }
        }
    }
}

/// Renders the counts by status, and one page of minions.
pub(super) fn statuses(filter: &Filter, page: &PatchStatusPage) -> Html {
    let count = filter.status.map_or(page.overview.all, |status| page.overview.of(status));
    let shown = format!("{} of {}", page.minions.len(), plural(count, "minion"));
    let caption = format!("{shown}. {}", page.overview.age_sentence());
    let columns = ["Minion", "Status", "~Updates", "~Security", "Age", "~Details"];
    let rows = html! {
        @for minion in &page.minions {
            tr {
                th scope="row" { (packages_link(&minion.id, minion.id.as_str())) }
                td { (status_badge(minion.status)) }
                td class="wide" { (count_text(minion.updates)) }
                td class="wide" { (count_text(minion.security_updates)) }
                td class="nowrap" { (age_text(minion.age_seconds)) }
                td class="wide names" { (prose(truncate(&minion.details(), DETAILS_CHARS_MAX))) }
            }
        }
    };

    html! {
        (status_choice(filter, page.overview))
        @if page.minions.is_empty() {
            p class="empty" { "No minions match the filter." }
        } @else {
            div class="dense" { (table(&caption, &columns, rows)) }
            (list_links(filter, page.next.as_ref().map(MinionId::as_str)))
        }
    }
}

/// Renders a link for each status, with the number of minions that have it.
fn status_choice(filter: &Filter, overview: PatchOverview) -> Html {
    let statuses = PatchStatus::ALL.map(|one| (Some(one), one.label(), overview.of(one)));
    let choices = [(None, "all", overview.all)].into_iter().chain(statuses);

    html! {
        ul class="choice tabs" aria-label="Patch statuses" {
            @for (status, label, count) in choices {
                @let aria_current = (status == filter.status).then_some("true");
                li {
                    a href=(filter.status_path(status)) aria-current=[aria_current] {
                        (label) " " span class="count" { (count) }
                    }
                }
            }
        }
    }
}

/// Renders one page of a search, and says which minions it cannot speak for.
pub(super) fn search_results(filter: &Filter, found: &PackageSearchPage) -> Html {
    let searched = plural(found.overview.all, "minion");
    let caption = format!("Searched {searched}. {}", found.overview.age_sentence());
    let columns = ["Package", "~Architecture", "Version", "Status", "Count", "~Age", "Minions"];
    let link = |id: &MinionId| packages_link(id, id.as_str());
    let rows = html! {
        @for group in &found.packages {
            @let package = &group.package;
            tr {
                th scope="row" { (package.installed.name) }
                td class="wide" { (package.installed.architecture) }
                td class="nowrap" { (package.installed.version) }
                td { (badge(package_tone(package.status), package.status_text())) }
                td { (group.count) }
                td class="wide nowrap" { (age_text(group.age_seconds)) }
                td { (name_list(&group.minions, NAMES_MAX, link)) }
            }
        }
    };

    html! {
        @if let Some(gap) = found.overview.gap_text() {
            p class="alert warn" {
                (gap) ", so this answer may be incomplete. "
                a href=(filter.status_path(None)) { "Show the reasons" }
            }
        }
        @if found.packages.is_empty() {
            p class="empty" {
                "No minion has reported a package that matches " (code(&filter.name)) ". " (caption)
            }
        } @else {
            div class="dense" { (table(&caption, &columns, rows)) }
            (list_links(filter, found.next.as_deref()))
        }
    }
}

/// Renders the links to the other pages of a list, and to its downloads.
fn list_links(filter: &Filter, next: Option<&str>) -> Html {
    let first = filter.path("/ui/packages");
    html! {
        p class="paging" {
            @if filter.after.is_some() { a href=(first) { "First page" } }
            @if let Some(next) = next {
                a rel="next" href=(first.query("after", next)) { "Next page" }
            }
            (download_links(filter))
        }
    }
}

/// Renders the links that download the whole list.
pub(super) fn download_links(filter: &Filter) -> Html {
    let path = |format: &str| filter.path("/ui/packages/export").query("format", format);
    html! {
        a href=(path("csv")) { "Download CSV" }
        a href=(path("json")) { "Download JSON" }
    }
}

/// Renders the command that installs the security updates on the compound `target`, or only those
/// of the `packages` that match a glob. An operator also gets a link to the form for such a plan.
pub(super) fn patch_offer(viewer: &Viewer, target: &str, packages: Option<&str>) -> Html {
    // A link can choose these words, and the user pastes them into a shell.
    let quote = |word: &str| format!("'{}'", word.replace('\'', r"'\''"));

    let mut command = format!("saltern apply -C {} --patch security", quote(target));
    let mut form = Path::new("/ui/plan").query("patch", "security").query("kind", "compound");
    if let Some(packages) = packages {
        command += &format!(" --package {}", quote(packages));
        form = form.query("packages", packages);
    }

    html! {
        h2 { "Install security updates" }
        p { "This command shows a plan, asks, and then installs the updates in waves:" }
        pre { (command) " --waves" }
        p class="hint" { "No host reboots unless you add " (code("--reboot if-needed")) "." }
        @if viewer.has_role(Role::Operator) {
            p class="actions" {
                a id="patch" class="button quiet" href=(form.query("target", target)) {
                    "Plan a patch run…"
                }
            }
        }
    }
}

/// Renders `text` as a link to the packages of `minion`.
pub(super) fn packages_link(minion: &MinionId, text: &str) -> Html {
    html! { a href=(minion_path(minion).segment("packages")) { (text) } }
}

/// Renders the patch status of a minion.
pub(super) fn status_badge(status: PatchStatus) -> Html {
    badge(tone(status), status.label())
}

/// Formats a number that may be unknown.
pub(super) fn count_text(count: Option<u32>) -> String {
    count.map_or_else(|| "?".to_owned(), |count| count.to_string())
}

fn package_tone(status: PackageStatus) -> Tone {
    match status {
        PackageStatus::SecurityUpdate => Tone::Bad,
        PackageStatus::RebootNeeded | PackageStatus::Unknown => Tone::Warn,
        PackageStatus::OtherUpdate | PackageStatus::NoUpdate => Tone::Plain,
    }
}

fn tone(status: PatchStatus) -> Tone {
    match status {
        PatchStatus::SecurityUpdates => Tone::Bad,
        PatchStatus::RebootNeeded | PatchStatus::Unknown => Tone::Warn,
        PatchStatus::OtherUpdates => Tone::Plain,
        PatchStatus::UpToDate => Tone::Good,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::viewer;

    #[test]
    fn a_link_cannot_add_a_command_to_the_one_that_patches() {
        let html = patch_offer(&viewer("alice"), "x'; reboot '", Some("$(id)")).into_string();

        let expected = r"-C 'x'\''; reboot '\''' --patch security --package '$(id)' --waves";
        assert!(html.contains(expected), "{html}");
    }

    #[test]
    fn an_empty_search_counts_the_minions_without_current_data() {
        let overview = PatchOverview { all: 4, without_current_data: 1, ..Default::default() };
        let found = PackageSearchPage { packages: Vec::new(), overview, next: None };

        let html = search_results(&Filter::default(), &found).into_string();

        assert!(html.contains("1 of 4 minions has no current data"), "{html}");
    }
}

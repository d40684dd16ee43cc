//! The page of a minion's packages: its patch status, its pending updates, the history, and the
//! installed packages.

use super::{MinionRequest, View};
use crate::components::{code, fact, live_section, timestamp};
use crate::long_lists::folded_table;
use crate::notices::prose;
use crate::packages::{Filter, count_text, download_links, patch_offer, status_badge};
use crate::session::Viewer;
use crate::titles::capitalised;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::packages;
use saltern_api_types::packages::{
    MinionPackages, MinionPatchStatus, PackageView, age_text, change_text,
};
use saltern_api_types::query::{PackageHistoryQuery, PackageListQuery};
use saltern_model::packages::PackageChange;

/// The columns of a list of packages.
const COLUMNS: [&str; 5] = ["Package", "~Architecture", "Version", "~Source", "Update"];

/// Serves `GET /ui/minions/{id}/packages`. Fails if the packages cannot be read.
pub async fn show(request: MinionRequest) -> Result<Response, HttpError> {
    let fresh = Fresh::already_checked;
    let all = Query(PackageListQuery::default());
    let list = packages::list(request.state(), request.caller(), request.path_part(), all, fresh());
    let list = list.await?.0.value;

    let all = Query(PackageHistoryQuery::default());
    let history =
        packages::history(request.state(), request.caller(), request.path_part(), all, fresh());
    let changes = history.await?.0.value.changes;

    let content = body(&request.viewer, &list, &changes);
    Ok(request.respond(View::Packages, content))
}

/// Renders the packages in `list`, and their `changes`, which are ordered newest first.
pub(crate) fn body(viewer: &Viewer, list: &MinionPackages, changes: &[PackageChange]) -> Html {
    let id = &list.minion.id;
    let everything = Filter { name: "*".to_owned(), target: id.to_string(), ..Filter::default() };

    let mut pending: Vec<&PackageView> =
        list.packages.iter().filter(|package| package.update.is_some()).collect();
    pending.sort_by_key(|package| !package.has_security_update());
    let urgent = pending.iter().filter(|package| package.has_security_update()).count();

    let content = html! {
        (status(&list.minion))
        @if !pending.is_empty() {
            h2 { "Pending updates" }
            @let caption = "Updates, with security updates first";
            (folded_table(caption, &COLUMNS, &pending, urgent, |package| package_row(package)))
        }
        @if urgent > 0 { (patch_offer(viewer, id.as_str(), None)) }
        @if !list.packages.is_empty() {
            h2 { "History" }
            @if changes.is_empty() {
                p class="empty" { "No change of a package has been recorded." }
            } @else {
                @let columns = ["Package", "~Architecture", "Change", "Reported"];
                (folded_table("Changes, newest first", &columns, changes, 0, change_row))
            }
            h2 { "Installed packages" }
            (folded_table("Packages by name", &COLUMNS, &list.packages, 0, package_row))
            p class="paging" { (download_links(&everything)) }
        }
    };
    live_section("minion-packages", html! { div class="dense" { (content) } })
}

fn status(minion: &MinionPatchStatus) -> Html {
    html! {
        dl class="facts small" {
            (fact("Patch status", status_badge(minion.status)))
            @if let Some(installed) = minion.installed {
                (fact("Installed", installed))
                (fact("Updates", count_text(minion.updates)))
                (fact("Security updates", count_text(minion.security_updates)))
                (fact("Running kernel", code(&minion.running_kernel)))
                (fact("Age of the data", age_text(minion.age_seconds)))
            }
        }
        @for remark in minion.caveat.iter().cloned().chain(minion.restarts()) {
            p class="alert warn" { (prose(capitalised(&remark))) }
        }
    }
}

fn package_row(package: &PackageView) -> Html {
    html! {
        tr {
            th scope="row" { (package.installed.name) }
            td class="wide" { (package.installed.architecture) }
            td { (package.installed.version) }
            td class="wide" { (package.installed.source) }
            td { (package.update_text()) }
        }
    }
}

fn change_row(change: &PackageChange) -> Html {
    html! {
        tr {
            th scope="row" { (change.name) }
            td class="wide" { (change.architecture) }
            td { (change_text(change)) }
            td { (timestamp(change.time)) }
        }
    }
}

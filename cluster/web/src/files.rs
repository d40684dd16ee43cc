//! The page for file and pillar environments: their sources, their revisions, and which masters
//! have each revision. It also lists the minion binaries, which the masters store in the same way.

use crate::components::{
    Tone, badge, environment_path, live_section, revision_path, table, timestamp,
};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::notices::prose;
use crate::revision::View;
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, revisions};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::EnvironmentQuery;
use saltern_api_types::revisions::RevisionSummary;
use saltern_fileserver::Survey;
use saltern_model::binary::BinaryRecord;
use saltern_model::environment::{EnvironmentRecord, FileRevision};
use saltern_model::staging::StagedRevision;
use saltern_wire::files::{Environment, ObjectId, Source, TreeKind};
use saltern_wire::master::MasterRecord;
use saltern_wire::text::plural;
use serde::Deserialize;
use std::sync::Arc;

/// The query parameters of the page.
#[derive(Debug, Deserialize)]
pub struct Parameters {
    /// The tree that `environment` belongs to: files, pillar or reactor.
    #[serde(default)]
    tree: TreeKind,
    /// The environment to show in detail. Without it, the page lists all environments.
    environment: Option<Environment>,
}

/// The masters of the cluster, and the revisions that each of them has.
struct Replicas {
    masters: Vec<MasterRecord>,
    survey: Survey,
}

/// Serves `GET /ui/files`: an overview of all file and pillar environments, or the details of the
/// one that the query names.
///
/// Extracting `Fresh` waits until this master's state is as recent as the request demands. Fails
/// with `NotFound` if the requested environment does not exist.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let answer = api.read(|_, tables| Ok(tables.environments())).await?;
    let (freshness, environments) = Freshness::split(answer);
    let (binaries, environments): (Vec<_>, Vec<_>) =
        environments.into_iter().partition(|record| record.tree == TreeKind::Binaries);

    // Find out which masters hold which file revisions.
    let masters = api.master_list().map(|list| list.masters.clone()).unwrap_or_default();
    let replicas = Replicas { masters, survey: api.files.survey().await };

    let (title, content) = match &parameters.environment {
        None => {
            let content = html! {
                (overview(&environments, &replicas))
                (binaries_table(binaries, &replicas))
            };
            ("Files".to_owned(), content)
        }
        Some(name) => {
            let title = format!("{}/{name}", parameters.tree);
            let environment = environments
                .iter()
                .find(|record| record.tree == parameters.tree && record.name == *name);
            let Some(environment) = environment else {
                let message = format!(
                    "environment {title} not found; run `saltern files environments` to list the \
                     environments"
                );
                return Err(HttpError::new(ApiErrorCode::NotFound, message));
            };

            let query =
                Query(EnvironmentQuery { tree: environment.tree, environment: name.clone() });
            let state = State(Arc::clone(&api));
            let summaries = revisions::summaries(state, operator, query, Fresh::already_checked());
            let summaries = summaries.await?.0.value;
            (title, environment_details(environment, &summaries, &replicas))
        }
    };

    let page = Page {
        title: &title,
        tab: Tab::Files,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: live_section("files", content),
    };

    Ok(page.respond(&api, &viewer))
}

/// Renders all environments, each with its current revision.
fn overview(environments: &[EnvironmentRecord], replicas: &Replicas) -> Html {
    if environments.is_empty() {
        return html! {
            p class="empty" {
                "No files have been published yet. To publish a state tree, use "
                code { "saltern files push" } "."
            }
        };
    }

    let rows = html! {
        @for EnvironmentRecord { tree, name, current, stale, protected, .. } in environments {
            @let path = environment_path(*tree, name);
            tr {
                th scope="row" {
                    a href=(path) { (tree) "/" (name) }
                    @if *protected { " " (badge(Tone::Good, "protected")) }
                    @if !stale.is_empty() { " " (badge(Tone::Warn, "stale")) }
                }
                td {
                    a href=(revision_path(*tree, name, current.version)) {
                        (commit_id(current.commit))
                    }
                }
                (revision_cells(*tree, current, replicas))
            }
        }
    };

    let columns =
        ["Environment", "Revision", "Masters", "~Description", "~Published by", "~Published"];
    html! {
        @for environment in environments { (freeze_warning(environment)) }
        @for environment in environments { (staged_note(environment)) }
        (table(&plural(environments.len(), "environment"), &columns, rows))
    }
}

/// Renders the minion binaries that `records` hold, newest first, or nothing if there are none.
fn binaries_table(mut records: Vec<EnvironmentRecord>, replicas: &Replicas) -> Html {
    if records.is_empty() {
        return html! {};
    }

    records.sort_by_key(|record| std::cmp::Reverse(record.current.version));
    let rows = html! {
        @for record in &records {
            @if let Some(binary) = BinaryRecord::of(record) {
                tr {
                    th scope="row" { code title=(binary.sha256) { (binary.sha256.short()) } }
                    td { (binary.architecture) }
                    (revision_cells(record.tree, &record.current, replicas))
                }
            }
        }
    };

    let columns =
        ["SHA-256", "Architecture", "Masters", "~Description", "~Uploaded by", "~Uploaded"];
    table("Minion binaries for upgrades", &columns, rows)
}

/// Renders the sources and the usable revisions of one environment.
fn environment_details(
    environment: &EnvironmentRecord,
    summaries: &[RevisionSummary],
    replicas: &Replicas,
) -> Html {
    let source_columns = ["Source", "Kind", "Commit", "~Watched by"];
    let revision_columns = [
        "Revision",
        "Minions",
        "Masters",
        "~Description",
        "~Published by",
        "~Published",
        "~Changed files",
    ];

    html! {
        @if environment.protected {
            p { (badge(Tone::Good, "protected")) " A push only stages a revision." }
        }
        (staged_note(environment))
        @for stale in &environment.stale {
            p {
                (badge(Tone::Warn, "stale")) " since " (timestamp(stale.since)) ": "
                code { (stale.source) } ": " (prose(&stale.reason))
            }
        }
        (freeze_warning(environment))
        @for warning in &environment.warnings { p class="alert warn" { (prose(&warning.message)) } }
        (table("Sources in order of priority: a file comes from the first source that has \
                it", &source_columns, html! {
            @for source in &environment.current.sources { (source_row(source)) }
        }))
        @if !environment.hidden.is_empty() {
            (table("Files that another source hides", &["File", "Source", "Hidden by"], html! {
                @for file in &environment.hidden {
                    tr { th scope="row" { (file.path) } td { (file.source) } td { (file.by) } }
                }
            }))
        }
        (table("Revisions that jobs can use, newest first", &revision_columns, html! {
            @for summary in summaries {
                @let revision = &summary.revision;
                @let path = revision_path(environment.tree, &environment.name, revision.version);
                tr {
                    th scope="row" {
                        a href=(path) { (commit_id(revision.commit)) }
                        @if revision.is_staged { " " (badge(Tone::Busy, "staged")) }
                        @if *revision == environment.current {
                            " " (badge(Tone::Good, "current"))
                        }
                    }
                    td {
                        @if summary.minions == 0 {
                            "0"
                        } @else {
                            a href=(path.query("view", View::Minions.as_str())) {
                                (summary.minions)
                            }
                        }
                    }
                    (revision_cells(environment.tree, revision, replicas))
                    td class="wide" { (summary.changed_text()) }
                }
            }
        }))
    }
}

/// Renders a warning if the environment is frozen.
fn freeze_warning(record: &EnvironmentRecord) -> Html {
    html! {
        @if let Some(notice) = record.freeze_notice() {
            p class="alert warn" { (prose(notice)) " " a href="/ui/freezes" { "Show the freeze" } }
        }
    }
}

/// Renders a note if a staged revision of the environment waits for its promotion.
fn staged_note(record: &EnvironmentRecord) -> Html {
    let Some(newest) = record.staged.first() else { return html! {} };
    let staged = StagedRevision::of(record.tree, &record.name, newest);
    let path = revision_path(record.tree, &record.name, newest.version);

    html! {
        p class="alert warn" {
            (prose(staged.waiting_text())) " " a href=(path) { "Show its changes" }
        }
    }
}

fn source_row(source: &Source) -> Html {
    html! {
        tr {
            th scope="row" { (source.name) }
            td { (source.kind.as_str()) }
            td {
                @if let Some(commit) = source.commit { (commit_id(commit)) }
            }
            td class="wide" {
                @if let Some(master) = &source.master { (master) }
            }
        }
    }
}

/// Renders an abbreviated commit id. The tooltip shows the full id.
fn commit_id(commit: ObjectId) -> Html {
    html! { code title=(commit) { (commit.short()) } }
}

/// Renders four cells for a revision: the masters that have it, its subject, author and time.
fn revision_cells(tree: TreeKind, revision: &FileRevision, replicas: &Replicas) -> Html {
    let replica_badge =
        |master: &MasterRecord| match replicas.survey.holds(master.id, tree, revision.commit) {
            Some(true) => badge(Tone::Good, &master.name),
            Some(false) => badge(Tone::Warn, format!("missing on {}", master.name)),
            None => badge(Tone::Bad, format!("{} is unreachable", master.name)),
        };

    html! {
        td {
            @for master in &replicas.masters { (replica_badge(master)) " " }
        }
        td class="wide" {
            (revision.subject) " "
            @if revision.forced { (badge(Tone::Warn, "forced")) }
        }
        td class="wide" { (revision.by) }
        td class="wide" { (timestamp(revision.time)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::binary::{Architecture, BinaryId};

    /// Returns the environment of a binary that was uploaded at the log index `version`.
    fn binary(version: u8) -> EnvironmentRecord {
        let commit = ObjectId([version; 20]);
        let current = FileRevision {
            commit,
            version: version.into(),
            generation: 1,
            time: LogicalTime::ZERO,
            by: "ada".into(),
            subject: format!("build {version}"),
            forced: false,
            is_staged: false,
            restores: None,
            promoted: None,
            replaced: None,
            sources: vec![saltern_model::binary::source_of(Architecture::Aarch64, commit)],
        };

        EnvironmentRecord {
            tree: TreeKind::Binaries,
            name: BinaryId::of(&[version][..]).unwrap().environment().clone(),
            protected: false,
            staged: Vec::new(),
            current,
            earlier: Vec::new(),
            stale: Vec::new(),
            hidden: Vec::new(),
            warnings: Vec::new(),
            freeze: None,
        }
    }

    #[test]
    fn minion_binaries_are_listed_newest_first_and_only_if_there_are_any() {
        let replicas = Replicas { masters: Vec::new(), survey: Survey::default() };

        let page = binaries_table(vec![binary(1), binary(2)], &replicas).into_string();

        assert!(page.find("build 2").unwrap() < page.find("build 1").unwrap(), "{page}");
        assert!(page.contains(binary(1).name.as_str()) && page.contains("aarch64"), "{page}");
        assert_eq!(binaries_table(Vec::new(), &replicas).into_string(), "");
    }
}

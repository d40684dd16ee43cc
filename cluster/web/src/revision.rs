//! The page of one revision of an environment: what it has changed, its files, and the minions that
//! have it or lack it.
//!
//! Every viewer may read the facts about a revision. Its files need the same permission as in the
//! API, so the page explains a refusal in their place.

use crate::components::{
    Tone, badge, code, environment_path, fact, revision_path, table, timestamp_with_age,
};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::long_lists::minion_list;
use crate::notices::prose;
use crate::session::Viewer;
use crate::states::diff_lines;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, files, revisions};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::files::{FileChange, FileView};
use saltern_api_types::query::{DiffQuery, EnvironmentQuery, FileListQuery, MinionRevisionsQuery};
use saltern_api_types::statistics::Unit;
use saltern_charts::format_value;
use saltern_model::environment::{FileRevision, REVISIONS_KEPT, current_of};
use saltern_model::rollback::History;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MinionId};
use serde::Deserialize;
use std::sync::Arc;

/// The number of changed files on one page. The API computes no more diffs for one response.
const CHANGES_PER_PAGE: usize = 100;

/// The number of files on one page. It is less than a full page of the API, so a longer response
/// shows that there are more.
const FILES_PER_PAGE: usize = 500;

/// The most lines that are shown of one file's diff.
const DIFF_LINES_MAX: usize = 1000;

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Parameters {
    tree: TreeKind,
    environment: Environment,
    /// The revision's number, or a prefix of its commit id. The default is the current revision.
    at: String,
    view: View,
    /// The last path of the previous page.
    after: String,
}

/// One of the parts of the page.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum View {
    /// The difference from the revision before.
    #[default]
    Changes,
    /// The list of files.
    Files,
    /// The minions that have the revision or lack it.
    Minions,
}

/// A revision with its place in its environment.
pub(super) struct Revision {
    pub(super) tree: TreeKind,
    pub(super) environment: Environment,
    pub(super) record: FileRevision,
    /// The newest earlier revision that the cluster keeps and that is not staged.
    pub(super) previous: Option<FileRevision>,
    /// Whether the cluster may have dropped revisions between `previous` and this one.
    pub(super) may_follow_gap: bool,
    /// Whether new jobs use this revision.
    pub(super) is_current: bool,
}

/// Serves `GET /ui/files/revision`. Fails if there is no such environment or revision.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let Parameters { tree, environment, at, view, after } = parameters;
    let query = Query(EnvironmentQuery { tree, environment: environment.clone() });
    let answer = files::log(State(Arc::clone(&api)), operator.clone(), query, fresh).await?;
    let (freshness, log) = Freshness::split(answer);
    let revision = Revision::find(tree, environment, &log, &at)?;

    let content = match view {
        View::Changes => revision.read_changes(&api, operator, after).await,
        View::Files => revision.read_files(&api, operator, after).await,
        View::Minions => revision.read_minions(&api, operator).await,
    };
    let body = html! {
        (revision.frame(view, freshness.now(&api)))
        @match &content {
            Ok(content) => { (content) },
            Err(error) => { p class="alert bad" role="alert" { (prose(&error.0.message)) } },
        }
    };

    let title = format!("{tree}/{}: {}", revision.environment, revision.record.subject);
    let page =
        Page { title: &title, tab: Tab::Files, freshness: Some(freshness), stream: None, body };
    let mut response = page.respond(&api, &viewer);
    if let Err(error) = content {
        *response.status_mut() = error.status();
    }
    Ok(response)
}

impl View {
    /// Returns the name of the part in a query.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Changes => "changes",
            Self::Files => "files",
            Self::Minions => "minions",
        }
    }
}

impl Revision {
    /// Renders the facts about the revision, and the links to the parts of its page.
    pub(super) fn frame(&self, current: View, now: LogicalTime) -> Html {
        let record = &self.record;
        let mut views = vec![(View::Changes, "Changes"), (View::Files, "Files")];
        if matches!(self.tree, TreeKind::Files | TreeKind::Pillar) {
            views.push((View::Minions, "Minions"));
        }

        html! {
            dl class="facts small" {
                (fact("Environment", html! {
                    a href=(environment_path(self.tree, &self.environment)) {
                        (self.tree) "/" (self.environment)
                    }
                }))
                (fact("Revision", html! {
                    code title=(record.commit) { (record.commit.short()) }
                    @if self.is_current { " " (badge(Tone::Good, "current")) }
                    @if record.is_staged { " " (badge(Tone::Busy, "staged")) }
                    @if record.forced { " " (badge(Tone::Warn, "forced")) }
                }))
                (fact("Number", record.version))
                (fact("Published by", &record.by))
                (fact("Published", timestamp_with_age(record.time, now)))
            }
            ul class="choice tabs" aria-label="Pages of this revision" {
                @for (view, label) in views {
                    @let aria_current = (view == current).then_some("page");
                    li { a href=(self.path(view)) aria-current=[aria_current] { (label) } }
                }
            }
        }
    }

    /// Renders the first page of `changes`, which are the differences from `previous`.
    pub(super) fn changes(&self, previous: &FileRevision, changes: &[FileChange]) -> Html {
        let shown = &changes[..changes.len().min(CHANGES_PER_PAGE)];
        let last = shown.last().filter(|_| changes.len() > shown.len());
        let earlier = revision_path(self.tree, &self.environment, previous.version);

        html! {
            p class="hint" {
                "Compared with " a href=(earlier) { (code(previous.commit.short())) }
                " (" (previous.subject) ")."
                @if self.may_follow_gap {
                    " This may include the changes of revisions in between, which the cluster no "
                    "longer keeps."
                }
            }
            @if shown.is_empty() { p class="empty" { "No file differs." } }
            @for change in shown { (file_change(change)) }
            @if let Some(last) = last { (self.next_page(View::Changes, &last.path)) }
        }
    }

    /// Renders the first page of `entries`, without the directories.
    pub(super) fn files(&self, entries: &[FileView]) -> Html {
        let shown = &entries[..entries.len().min(FILES_PER_PAGE)];
        let last = shown.last().filter(|_| entries.len() > shown.len());

        let rows = html! {
            @for file in shown {
                @if let Some(size) = file.size {
                    tr {
                        th scope="row" {
                            (code(&file.path))
                            @if let Some(target) = &file.link { " links to " (code(target)) }
                        }
                        td class="nowrap" { (format_value(size as f64, Unit::Bytes)) }
                        td class="wide" { (code(&file.mode)) }
                    }
                }
            }
        };

        html! {
            @if shown.is_empty() {
                p class="empty" { "This revision has no files." }
            } @else {
                div class="dense" { (table("Files by path", &["File", "Size", "~Mode"], rows)) }
            }
            @if let Some(last) = last { (self.next_page(View::Files, &last.path)) }
        }
    }

    /// Returns the revision of `log` that `at` selects. Fails with `NotFound` if there is none.
    fn find(
        tree: TreeKind,
        environment: Environment,
        log: &[FileRevision],
        at: &str,
    ) -> Result<Self, HttpError> {
        let current = current_of(log);
        let numbered = log.iter().find(|revision| revision.version.to_string() == at);
        let record = match numbered.or(current.filter(|_| at.is_empty())) {
            Some(record) => record.clone(),
            None => {
                let history = History { tree, environment: &environment, revisions: log };
                let found = history.find(at).cloned();
                found.map_err(|error| HttpError::new(ApiErrorCode::NotFound, error.to_string()))?
            }
        };

        let previous = log.iter().find(|older| older.version < record.version && !older.is_staged);
        let previous = previous.cloned();
        let is_current = current.is_some_and(|current| current.version == record.version);

        // Beyond the newest revisions, the cluster keeps only those that are still in use.
        let newer = log.iter().filter(|other| other.version >= record.version && !other.is_staged);
        let may_follow_gap = newer.count() >= REVISIONS_KEPT;
        Ok(Self { tree, environment, record, previous, may_follow_gap, is_current })
    }

    async fn read_changes(
        &self,
        api: &Arc<Api>,
        operator: Extension<Operator>,
        after: String,
    ) -> Result<Html, HttpError> {
        let Some(previous) = &self.previous else {
            return Ok(html! {
                p class="empty" { "The cluster has no earlier revision to compare this one with." }
            });
        };

        let query = Query(DiffQuery {
            tree: self.tree,
            environment: self.environment.clone(),
            from: Some(previous.commit.to_string()),
            to: Some(self.record.commit.to_string()),
            after,
        });
        let fresh = Fresh::already_checked();
        let changes = files::diff(State(Arc::clone(api)), operator, query, fresh).await?.0.value;
        Ok(self.changes(previous, &changes))
    }

    async fn read_files(
        &self,
        api: &Arc<Api>,
        operator: Extension<Operator>,
        after: String,
    ) -> Result<Html, HttpError> {
        let query = Query(FileListQuery {
            tree: self.tree,
            environment: self.environment.clone(),
            at: Some(self.record.commit.to_string()),
            path: String::new(),
            after,
        });
        let fresh = Fresh::already_checked();
        let entries = files::list(State(Arc::clone(api)), operator, query, fresh).await?.0.value;
        Ok(self.files(&entries))
    }

    async fn read_minions(
        &self,
        api: &Arc<Api>,
        operator: Extension<Operator>,
    ) -> Result<Html, HttpError> {
        let commit = self.record.commit;
        let mut having = api.consensus.tables().hosts_on(self.tree, &self.environment, commit);
        having.retain(|id| operator.can_read(id));

        let query = Query(MinionRevisionsQuery {
            tree: self.tree,
            environment: self.environment.clone(),
            lacking: Some(commit.to_string()),
            ..MinionRevisionsQuery::default()
        });
        let fresh = Fresh::already_checked();
        let answer = revisions::of_minions(State(Arc::clone(api)), operator, query, fresh).await?;
        let page = answer.0.value;

        let lacking: Vec<MinionId> = page.minions.into_iter().map(|minion| minion.id).collect();
        Ok(minions(&having, &lacking, page.next.is_some()))
    }

    fn path(&self, view: View) -> Path {
        revision_path(self.tree, &self.environment, self.record.version)
            .query("view", view.as_str())
    }

    fn next_page(&self, view: View, last: &str) -> Html {
        let path = self.path(view).query("after", last);
        html! { p class="paging" { a rel="next" href=(path) { "Next page" } } }
    }
}

/// Renders the minions that are `having` a revision and those `lacking` it. `has_more` says that
/// further minions may lack it.
pub(super) fn minions(having: &[MinionId], lacking: &[MinionId], has_more: bool) -> Html {
    html! {
        h2 { (plural(having.len(), "minion")) " on this revision" }
        p class="hint" { "The last successful run of at least one SLS has used this revision." }
        div class="names" { (minion_list(having)) }

        h2 { @if has_more { "At least " } (plural(lacking.len(), "minion")) " without it" }
        p class="hint" {
            "At least one SLS has not succeeded with this revision or with a later one that "
            "includes it, or no successful run is recorded."
        }
        div class="names" { (minion_list(lacking)) }
    }
}

fn file_change(change: &FileChange) -> Html {
    let (tone, label) = match (&change.old, &change.new) {
        (None, _) => (Tone::Good, "added"),
        (Some(_), None) => (Tone::Bad, "removed"),
        (Some(_), Some(_)) => (Tone::Busy, "changed"),
    };
    let both = change.old.as_ref().zip(change.new.as_ref());
    let modes = both.filter(|(old, new)| old.mode != new.mode);
    let has_other_content = both.is_none_or(|(old, new)| old.id != new.id);

    // The heading already names the file.
    let lines = change.diff.as_deref().unwrap_or_default().lines();
    let mut lines: Vec<&str> = lines.skip_while(|line| !line.starts_with("@@")).collect();
    let omitted = lines.len().saturating_sub(DIFF_LINES_MAX);
    lines.truncate(DIFF_LINES_MAX);

    html! {
        article class="change" {
            h3 { (badge(tone, label)) (code(&change.path)) }
            @if let Some((old, new)) = modes {
                p { "The mode has changed from " (code(&old.mode)) " to " (code(&new.mode)) "." }
            }
            @if !lines.is_empty() {
                (diff_lines(lines.iter().copied()))
            } @else if change.diff.is_none() && has_other_content {
                p class="empty" {
                    "There is no diff. The file is not text or is too large, or the diffs above "
                    "have reached the size limit of a page."
                }
            }
            @if omitted > 0 {
                p {
                    "The diff has " (plural(omitted, "more line")) ". See all of it with "
                    (code("saltern files diff")) "."
                }
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::tests::minion;
    use saltern_wire::files::ObjectId;
    use serde_json::json;

    fn record(version: u8, commit: u8, text: &str) -> FileRevision {
        let record = json!({
            "commit": ObjectId([commit; 20]), "version": version, "time": 0, "by": text,
            "subject": text, "forced": false, "sources": [],
        });
        serde_json::from_value(record).expect("a revision")
    }

    fn file(path: &str) -> FileView {
        let id = ObjectId([9; 20]);
        FileView { path: path.into(), size: Some(3), mode: "644".into(), id, link: None }
    }

    /// Returns the revision `at` of a history in which the third is a rollback to the first.
    fn find(at: &str, text: &str) -> Result<Revision, HttpError> {
        let log = [record(3, 0xaa, text), record(2, 0xbb, text), record(1, 0xaa, text)];
        Revision::find(TreeKind::Files, Environment::base(), &log, at)
    }

    /// Returns the name and the body of each part of the page, with `text` in every untrusted
    /// field.
    pub(crate) fn bodies(text: &str) -> [(&'static str, Html); 4] {
        let revision = find("2", text).expect("a revision");
        let diff = Some(format!("@@ -0,0 +1 @@\n+{}\n", text.replace(['\n', '\r'], "x")));
        let change = FileChange { path: text.into(), old: None, new: Some(file(text)), diff };
        [
            ("revision", revision.frame(View::Changes, LogicalTime::ZERO)),
            ("revision's changes", revision.changes(&record(1, 0xaa, text), &[change])),
            ("revision's files", revision.files(&[file(text)])),
            ("revision's minions", minions(&[minion("web-1")], &[minion("web-2")], false)),
        ]
    }

    #[test]
    fn a_revision_is_compared_with_the_one_before_it() {
        for (at, version, previous) in
            [("", 3, Some(2)), ("bbbbbbbbbbbb", 2, Some(1)), ("1", 1, None)]
        {
            let found = find(at, "x").expect("a revision");

            assert_eq!(found.record.version, version);
            assert_eq!(found.previous.map(|previous| previous.version), previous);
            assert_eq!(found.is_current, version == 3);
        }
        assert!(find("7", "x").is_err());
    }

    #[test]
    fn the_diff_of_an_old_revision_warns_that_it_may_span_several() {
        let log: Vec<_> = (1..=21).rev().map(|number| record(number, number, "x")).collect();

        for (at, warns) in [("3", false), ("2", true)] {
            let found = Revision::find(TreeKind::Files, Environment::base(), &log, at);
            let html = found.expect("a revision").changes(&log[20], &[]).into_string();

            assert_eq!(html.contains("revisions in between"), warns, "{html}");
        }
    }

    #[test]
    fn a_diff_shows_its_lines_without_its_header() {
        let diff = Some("--- a/a.sls\n+++ b/a.sls\n@@ -1 +1 @@\n-old\n+new\n".to_owned());
        let old = Some(file("a.sls"));
        let change = FileChange { path: "a.sls".into(), new: old.clone(), old, diff };

        let html = file_change(&change).into_string();

        assert!(html.contains("\"bad\">-old") && html.contains("\"good\">+new"), "{html}");
        assert!(!html.contains("+++"), "{html}");
    }

    #[test]
    fn a_long_list_of_files_continues_on_the_next_page() {
        let files: Vec<FileView> = (0..501).map(|number| file(&format!("{number:03}"))).collect();
        let revision = find("", "x").expect("a revision");

        assert!(revision.files(&files).into_string().contains("view=files&amp;after=499\""));
        assert!(!revision.files(&files[..500]).into_string().contains("Next page"));
    }
}

//! Environments of files and pillar: their sources, their revisions, and which masters have them.

use super::html::{Element, Html, Path, el};
use super::layout::{
    Fresh as Freshness, Mood, Page, Tab, badge, cell, live, page, plural, row_name, table, time, wide,
};
use super::session::Viewer;
use crate::http::{Query, HttpError};
use crate::routes::Api;
use crate::routes::extract::Fresh;
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_fileserver::Survey;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::environment::{EnvironmentRecord, FileRevision, Source};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::master::MasterRecord;
use serde::Deserialize;
use std::sync::Arc;

/// Which environment is shown; all in short, if none is named.
#[derive(Debug, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    tree: TreeKind,
    environment: Option<Environment>,
}

/// The masters, and what each of them holds.
struct Copies {
    masters: Vec<MasterRecord>,
    survey: Survey,
}

/// `GET /ui/files`
pub async fn show(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    Query(wanted): Query<Parameters>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, records) = Freshness::of(api.read(|_, tables| Ok(tables.environments())).await?);
    let masters = api.directory().map(|directory| directory.masters.clone()).unwrap_or_default();
    let copies = Copies { masters, survey: api.files.survey().await };
    let (title, body) = match &wanted.environment {
        None => ("Files".to_owned(), overview(&records, &copies)),
        Some(name) => {
            let title = format!("{}/{name}", wanted.tree);
            let record = records.iter().find(|record| record.tree == wanted.tree && record.name == *name);
            let absent = || {
                HttpError::new(
                    ApiErrorCode::NotFound,
                    format!("there is no environment {title}: `saltern files environments` lists them"),
                )
            };
            let body = history(record.ok_or_else(absent)?, &copies);
            (title, body)
        }
    };
    let (stream, body) = (Some(Path::to("/ui/stream/events")), live("files", body).into());
    Ok(page(&api, &viewer, Page { title: &title, place: Tab::Files, fresh: Some(freshness), stream, body }))
}

fn overview(records: &[EnvironmentRecord], copies: &Copies) -> Html {
    if records.is_empty() {
        let hint = el("code").text("saltern files push DIR");
        return el("p").class("empty").text("There are no files yet. Push a tree: ").child(hint).into();
    }
    let rows = records.iter().map(|EnvironmentRecord { tree, name, current, .. }| {
        let link = el("a").href(&Path::to("/ui/files").ask("tree", tree).ask("environment", name));
        let row = el("tr").child(row_name(link.text(format!("{tree}/{name}")))).child(cell(id(current.commit)));
        row.children(copies.cells(*tree, current))
    });
    let heads = ["Environment", "Revision", "Masters", "~Change", "~By", "~Since"];
    table(&plural(records.len() as u64, "environment"), &heads, rows).into()
}

fn history(record: &EnvironmentRecord, copies: &Copies) -> Html {
    let sources = record.current.sources.iter().map(source);
    let sources =
        table("Sources; the first that has a file wins", &["Source", "Kind", "Commit", "~Watched by"], sources);
    let row = |revision: &FileRevision| {
        el("tr").child(row_name(id(revision.commit))).children(copies.cells(record.tree, revision))
    };
    let heads = ["Revision", "Masters", "~Change", "~By", "~Since"];
    Html::from(sources).and(table("Usable revisions, the current one first", &heads, record.revisions().map(row)))
}

fn source(source: &Source) -> Element {
    el("tr")
        .child(row_name(Html::text(&source.name)))
        .child(cell(source.kind.as_str()))
        .child(cell(source.commit.map(id)))
        .child(wide(source.master.as_ref().map(Html::text)))
}

fn id(commit: ObjectId) -> Element {
    el("code").attr("title", commit).text(commit.short())
}

impl Copies {
    /// Which masters have a revision, what it changed, who made it and when.
    fn cells(&self, tree: TreeKind, revision: &FileRevision) -> [Element; 4] {
        let badges = self.masters.iter().map(|master| match self.survey.holds(master.id, tree, revision.commit) {
            Some(true) => badge(Mood::Good, &master.name),
            Some(false) => badge(Mood::Warn, format!("{} lacks it", master.name)),
            None => badge(Mood::Bad, format!("{} does not answer", master.name)),
        });
        let forced = revision.forced.then(|| badge(Mood::Warn, "forced"));
        [
            cell(badges.fold(Html::none(), |all, badge| all.and(badge).and(" "))),
            wide(Html::text(&revision.subject).and(" ").and(forced)),
            wide(Html::text(&revision.by)),
            wide(time(revision.time)),
        ]
    }
}

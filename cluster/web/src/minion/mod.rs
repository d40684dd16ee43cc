//! The pages of one minion. Each has a module of its own, and all share the frame in this module:
//! the minion's conditions with their reasons, its main facts, the actions, and the links between
//! the pages.
//!
//! Everything comes from the masters, so the pages also work for a minion that is offline. The
//! minion is never asked, because opening a page must not start a job.

pub mod connection;
pub mod data;
pub mod graphs;
pub mod history;
pub mod packages;
pub mod schedules;
pub mod state_runs;

use super::components::{
    Tone, badge, coverage_warning, fact, live_section, minion_path, workflow_path,
};
use super::conditions::{
    age, condition_badges, condition_reason, condition_tone, label_list, last_run,
};
use super::html::Path;
use super::layout::{Freshness, Page, Tab, all_events};
use super::minions::presence_name;
use super::notices::prose;
use super::session::Viewer;
use super::text::NO_VALUE;
use axum::Extension;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, job, minion};
use saltern_api_types::minion::Condition;
use saltern_api_types::query::JobListQuery;
use saltern_api_types::{ApiErrorCode, JobPage, MinionView, Presence, ReturnView};
use saltern_delivery::watch::Returns;
use saltern_model::access::Role;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_wire::agent::CLONED;
use saltern_wire::{JobId, LogicalTime, MinionId};
use std::sync::Arc;

/// The pages of a minion, in the order of their links.
const VIEWS: [View; 9] = [
    View::Graphs,
    View::States,
    View::Jobs,
    View::Packages,
    View::Grains,
    View::Pillar,
    View::Mine,
    View::Schedules,
    View::Connection,
];

/// One of the pages of a minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    /// Graphs, file systems and the problems of plugins.
    Graphs,
    /// The results of the latest state runs.
    States,
    /// The jobs that targeted the minion.
    Jobs,
    /// The packages, their pending updates and their history.
    Packages,
    /// The grains and their changes.
    Grains,
    /// The pillar, with secrets masked.
    Pillar,
    /// The values that the minion has published.
    Mine,
    /// The minion's own schedules and its beacons.
    Schedules,
    /// The connection to the masters, and its history.
    Connection,
}

/// The data of the frame: the facts about a minion that each of its pages shows.
pub struct Frame {
    /// The minion's health, connection and grains.
    pub(super) minion: MinionView,
    /// The cluster time against which ages are measured.
    pub(super) now: LogicalTime,
}

/// An extractor for the minion that a request's path names. It rejects the request if there is no
/// such minion, or if the user may not read it.
pub struct MinionRequest {
    api: Arc<Api>,
    viewer: Viewer,
    operator: Operator,
    freshness: Freshness,
    frame: Frame,
}

impl FromRequestParts<Arc<Api>> for MinionRequest {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, Response> {
        type Extractors = (Viewer, Extension<Operator>, PathPart, Fresh);
        let (viewer, Extension(operator), PathPart(id), fresh) =
            Extractors::from_request_parts(parts, api).await?;
        let request = Self::read(Arc::clone(api), viewer, operator, id, fresh).await;
        request.map_err(IntoResponse::into_response)
    }
}

impl MinionRequest {
    async fn read(
        api: Arc<Api>,
        viewer: Viewer,
        operator: Operator,
        id: String,
        fresh: Fresh,
    ) -> Result<Self, HttpError> {
        let caller = Extension(operator.clone());
        let answer = minion::show(State(Arc::clone(&api)), caller, PathPart(id), fresh).await?;
        let (freshness, minion) = Freshness::split(answer);

        let frame = Frame { minion, now: freshness.now(&api) };
        Ok(Self { api, viewer, operator, freshness, frame })
    }

    fn state(&self) -> State<Arc<Api>> {
        State(Arc::clone(&self.api))
    }

    fn caller(&self) -> Extension<Operator> {
        Extension(self.operator.clone())
    }

    fn path_part(&self) -> PathPart {
        PathPart(self.frame.id().to_string())
    }

    /// Returns the jobs that target this minion and match `query`, newest first. Fails if the
    /// master is too busy to search.
    async fn jobs(&self, query: JobListQuery) -> Result<JobPage, HttpError> {
        let query = Query(JobListQuery { minion: Some(self.frame.id().to_string()), ..query });
        let answer =
            job::list(self.state(), self.caller(), query, Fresh::already_checked()).await?;
        Ok(answer.0.value)
    }

    /// Returns what this minion returned for the job `jid`. Returns `None` if it has not returned,
    /// or if the job has left the job cache.
    async fn returned(&self, jid: JobId) -> Result<Option<ReturnView>, HttpError> {
        let id = self.frame.id();
        let returns = Returns::Shortened(Some(id.clone()));
        let fresh = Fresh::already_checked();

        match job::view(&self.api, self.operator.clone(), &jid.to_string(), returns, fresh).await {
            Ok(mut answer) => Ok(answer.0.value.returns.remove(id)),
            Err(HttpError(error)) if error.code == ApiErrorCode::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Responds with the page `view`, which has `content` below the frame.
    fn respond(self, view: View, content: Html) -> Response {
        let page = Page {
            title: self.frame.id().as_str(),
            tab: Tab::Minions,
            freshness: Some(self.freshness),
            // Rendering a pillar can be costly, so that page is not fetched again after each event.
            stream: (view != View::Pillar).then(all_events),
            body: html! { (render_frame(&self.viewer, &self.frame, view)) (content) },
        };
        page.respond(&self.api, &self.viewer)
    }
}

impl Frame {
    fn id(&self) -> &MinionId {
        &self.minion.id
    }
}

impl View {
    fn label(self) -> &'static str {
        match self {
            Self::Graphs => "Graphs",
            Self::States => "States",
            Self::Jobs => "Jobs",
            Self::Packages => "Packages",
            Self::Grains => "Grains",
            Self::Pillar => "Pillar",
            Self::Mine => "Mine",
            Self::Schedules => "Schedules and beacons",
            Self::Connection => "Connection",
        }
    }

    fn path(self, minion: &MinionId) -> Path {
        let segment = match self {
            Self::Graphs => return minion_path(minion),
            Self::States => "states",
            Self::Jobs => "jobs",
            Self::Packages => "packages",
            Self::Grains => "grains",
            Self::Pillar => "pillar",
            Self::Mine => "mine",
            Self::Schedules => "schedules",
            Self::Connection => "connection",
        };
        minion_path(minion).segment(segment)
    }
}

/// Renders the top of the page `current`.
pub(super) fn render_frame(viewer: &Viewer, frame: &Frame, current: View) -> Html {
    let may_open = |view: &View| *view != View::Pillar || viewer.has_role(Role::Admin);

    html! {
        (live_section("minion-now", html! {
            (facts(frame))
            (problem_list(frame))
            (action_links(viewer, frame))
        }))
        ul class="choice tabs" aria-label="Pages of this minion" {
            @for view in VIEWS.into_iter().filter(may_open) {
                @let aria_current = (view == current).then_some("page");
                li { a href=(view.path(frame.id())) aria-current=[aria_current] { (view.label()) } }
            }
        }
    }
}

fn facts(frame: &Frame) -> Html {
    let minion = &frame.minion;

    html! {
        dl class="facts small" {
            (fact("Condition", condition_badges(minion)))
            (fact("Last state run", last_run(minion, frame.now)))
            (fact("Connection", connection_status(frame)))
            @if !minion.kind.is_native() { (fact("Kind", minion.kind.to_string())) }
            (fact("OS", minion.os.as_deref().unwrap_or(NO_VALUE)))
            (fact("Address", minion.address.as_deref().unwrap_or(NO_VALUE)))
            @if !minion.labels.is_empty() { (fact("Labels", label_list(&minion.labels))) }
        }
    }
}

/// Renders whether the minion is connected, to which master, and since when.
fn connection_status(frame: &Frame) -> Html {
    let minion = &frame.minion;
    let (tone, preposition) = match minion.presence {
        Presence::Connected => (Tone::Plain, "to "),
        Presence::Disconnected => (Tone::Bad, " from "),
        Presence::Unknown => (Tone::Warn, " at "),
    };

    html! {
        @if tone == Tone::Plain {
            (presence_name(minion.presence)) " "
        } @else {
            (badge(tone, presence_name(minion.presence)))
        }
        @if let Some(master) = minion.masters_text() { (preposition) (master) }
        @if let Some(since) = minion.since { " " span class="soft" { (age(since, frame.now)) } }
        " " (coverage_warning(minion.coverage).unwrap_or_default())
    }
}

/// Renders the reason for each condition, followed by the minion's other problems.
fn problem_list(frame: &Frame) -> Html {
    let minion = &frame.minion;
    let mut problems = Vec::new();

    for &condition in &frame.minion.conditions {
        // Each freeze is described below.
        if !matches!(condition, Condition::Healthy | Condition::Frozen) {
            let reason = condition_reason(&frame.minion, condition, frame.now);
            problems.push((condition_tone(condition), reason));
        }
    }

    for freeze in &minion.freezes {
        let path = match freeze.owner.rollout() {
            Some(id) => workflow_path(WorkflowKind::Rollout, id),
            None => Path::new("/ui/freezes").query("target", frame.id()),
        };
        problems
            .push((Tone::Warn, html! { "This minion is " a href=(path) { (prose(freeze)) } "." }));
    }

    problems.extend(minion.cloned.map(|_| (Tone::Warn, prose(CLONED))));
    problems.extend(minion.storage_error.as_ref().map(|error| (Tone::Warn, prose(error))));

    if let Some(text) = minion.problems.text() {
        let link = html! { a href=(View::Schedules.path(frame.id())) { (text) } };
        problems.push((Tone::Warn, html! { "The minion reports " (link) "." }));
    }

    html! {
        @if !problems.is_empty() {
            ul class="troubles" aria-label="Problems" {
                @for (tone, problem) in &problems { li class=(tone.class()) { (problem) } }
            }
        }
    }
}

fn action_links(viewer: &Viewer, frame: &Frame) -> Html {
    let aimed = |path| Path::new(path).query("target", frame.id());
    let freezes = |form: &str| aimed("/ui/freezes").fragment(form);
    let key = Path::new("/ui/keys").query("id", frame.id());

    html! {
        p class="actions" {
            @if viewer.has_role(Role::Operator) {
                a class="button" href=(aimed("/ui/plan")) { "Plan…" }
                a class="button quiet" href=(aimed("/ui/run")) { "Run…" }
                @if frame.minion.freezes.iter().any(|freeze| freeze.owner.is_operator()) {
                    a class="button quiet" href=(freezes("unfreeze")) { "Unfreeze…" }
                } @else {
                    a class="button quiet" href=(freezes("freeze")) { "Freeze…" }
                }
            }
            a class="button quiet" href=(aimed("/ui/freezes")) { "Obstacles" }
            a class="button quiet" href=(key) { "View key" }
        }
    }
}

//! Jobs: what was asked, how far it is, what came back, and why a minion has not answered.

use super::html::{Element, Html, Path, el};
use super::layout::{
    Fresh as Freshness, Mood, Page, Tab, ago, badge, cell, fact, form, live, page, partly_heard, plural, row_name,
    short, span, table, time, wide,
};
use super::session::{Posted, Viewer, redirect};
use super::{json, states};
use crate::http::{Operator, PathPart, Query, HttpError};
use crate::routes::extract::{Fresh, RequestName};
use crate::routes::job::Page as Asked;
use crate::routes::{Api, changes, hold, job, story};
use axum::Extension;
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_delivery::watch::Returns;
use saltern_wire::access::Role;
use saltern_wire::api::changes::Changes;
use saltern_wire::api::{ApiErrorCode, JobPage, JobState, JobStory, JobSummary, JobView, Missing, ReturnView};
use saltern_wire::io::draw;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, LogicalTime, MinionId, RequestId};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// Jobs on one page.
const JOBS_ON_PAGE: usize = 50;

/// Minions on one page of a job: with values of some length they are what a browser lays out without a pause.
const ROWS_MAX: usize = 200;

/// Letters of a job's arguments in the list.
const ARGUMENTS_SHOWN: usize = 80;

/// Which jobs.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    active: bool,
    before: Option<JobId>,
}

/// `GET /ui/jobs`
pub async fn list(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(wanted): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let asked =
        Query(Asked { limit: Some(JOBS_ON_PAGE), before: wanted.before, active: wanted.active, ..Asked::default() });
    let (freshness, jobs) = Freshness::of(job::list(Shared(Arc::clone(&api)), operator, asked, fresh).await?);
    let now = freshness.as_of.max(api.truth.now());
    let shown = Page {
        title: "Jobs",
        place: Tab::Jobs,
        fresh: Some(freshness),
        stream: Some(Path::to("/ui/stream/events")),
        body: list_body(&viewer, &jobs, &wanted, now),
    };
    Ok(page(&api, &viewer, shown))
}

/// What the list says.
pub(super) fn list_body(viewer: &Viewer, jobs: &JobPage, wanted: &Parameters, now: LogicalTime) -> Html {
    let choice = |active: bool, name: &str| {
        let path = if active { Path::to("/ui/jobs").ask("active", "true") } else { Path::to("/ui/jobs") };
        el("li")
            .child(el("a").href(&path).attr_if("aria-current", (active == wanted.active).then_some("true")).text(name))
    };
    let which = el("ul")
        .class("choice")
        .attr("aria-label", "Which jobs")
        .child(choice(false, "All"))
        .child(choice(true, "Open"));
    let run = el("a").class("button").href(&Path::to("/ui/run")).text("Run something");
    let run = viewer.may(Role::Operator).then(|| el("p").class("actions").child(run));
    let heads = ["Job", "Function", "Target", "~By", "Opened", "State", "Returned"];
    let mut body = if jobs.jobs.is_empty() {
        Html::from(el("p").class("empty").text("There is no such job."))
    } else {
        table("Newest first", &heads, jobs.jobs.iter().map(|job| row(job, now))).into()
    };
    if let Some(next) = jobs.next {
        let mut path = Path::to("/ui/jobs").ask("before", next);
        if wanted.active {
            path = path.ask("active", "true");
        }
        body = body.and(el("p").child(el("a").attr("rel", "next").href(&path).text("Older ones")));
    }
    Html::from(run).and(which).and(live("jobs", body))
}

fn row(job: &JobSummary, now: LogicalTime) -> Element {
    let link = el("a").href(&Path::to("/ui/jobs").part(job.jid)).text(job.jid);
    el("tr")
        .child(row_name(link))
        .child(cell(el("code").text(short(&call(job), ARGUMENTS_SHOWN))))
        .child(cell(el("code").text(short(&job.target.expression, ARGUMENTS_SHOWN))))
        .child(wide(job.user.as_str()))
        .child(cell(ago(job.opened, now)))
        .child(cell(state(job)))
        .child(cell(progress(job)))
}

/// A job as an operator would type it.
fn call(job: &JobSummary) -> String {
    let mut call = job.function.clone();
    for argument in &job.arguments {
        call.push(' ');
        match argument.as_str() {
            Some(text) => call.push_str(text),
            None => call.push_str(&argument.to_string()),
        }
    }
    for (name, value) in &job.keywords {
        call.push_str(&format!(" {name}={value}"));
    }
    call
}

fn state(job: &JobSummary) -> Element {
    let paused = job.batch.is_some_and(|batch| batch.stand.paused);
    match job.state {
        JobState::Open if paused => badge(Mood::Warn, "paused"),
        JobState::Open => badge(Mood::Busy, "open"),
        JobState::Done if job.returned < job.targeted => badge(Mood::Warn, "done, some missing"),
        JobState::Done => badge(Mood::Good, "done"),
    }
}

fn progress(job: &JobSummary) -> Html {
    let said = format!("{} of {}", job.returned, job.targeted);
    let bar = el("progress")
        .attr("max", job.targeted.max(1))
        .attr("value", job.returned)
        .attr("aria-label", format_args!("Returned: {said}"));
    Html::from(bar).and(" ").and(el("span").class("nowrap").text(said))
}

/// What the page of one job is asked for.
#[derive(Debug, Default, Deserialize)]
pub struct Shown {
    #[serde(default)]
    after: String,
}

/// `GET /ui/jobs/{jid}`
pub async fn show(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Query(shown): Query<Shown>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, view) =
        Freshness::of(job::view(&api, operator.0.clone(), &jid, Returns::Shortened(None), fresh).await?);
    let now = freshness.as_of.max(api.truth.now());
    let stream = Path::to("/ui/stream/jobs").part(view.summary.jid);
    let title = format!("Job {}", view.summary.jid);
    let mut changes = None;
    if states::are_run_by(&view.summary.function) {
        // Returns that are too long to be compared are listed like those of any job.
        let answer = changes::show(Shared(Arc::clone(&api)), operator, PathPart(jid), Fresh::whatever()).await;
        changes = answer.ok().map(|answer| answer.0.value);
    }
    let page_of = Page {
        title: &title,
        place: Tab::Jobs,
        fresh: Some(freshness),
        stream: (view.summary.state == JobState::Open).then_some(stream),
        body: show_body(&viewer, &view, changes.as_ref(), &shown, now),
    };
    Ok(page(&api, &viewer, page_of))
}

/// What the page of one job says.
pub(super) fn show_body(
    viewer: &Viewer,
    view: &JobView,
    changes: Option<&Changes>,
    shown: &Shown,
    now: LogicalTime,
) -> Html {
    let job = &view.summary;
    let failed = view.returns.values().filter(|view| !view.success).count();
    let mut facts = el("dl")
        .class("facts")
        .child(fact("State", state(job)))
        .child(fact("Returned", progress(job)))
        .child(fact("Failed", if failed == 0 { Html::text("0") } else { badge(Mood::Bad, failed).into() }))
        .child(fact("Target", el("code").text(format!("{} ({})", job.target.expression, job.target.kind.as_str()))))
        .child(fact("By", format!("{}, through {}", job.user, view.master)))
        .child(fact("Opened", ago(job.opened, now)));
    if let Some(batch) = &job.batch {
        let said = format!(
            "{} at a time: {} held, {} running, {} resting",
            batch.width, batch.held, batch.running, batch.resting
        );
        facts = facts.child(fact("Batch", said));
    }
    let what = el("p").class("call").child(el("code").text(call(job)));
    let head = Html::from(facts).and(controls(job).filter(|_| viewer.may(Role::Operator)));
    Html::from(what)
        .and(live("job-now", head))
        .and(live("job-missing", missing(view)))
        .and(changes.map_or_else(|| live("job-returns", returns(view, shown)), states::of_job))
}

/// What can be done about it while it is open.
fn controls(job: &JobSummary) -> Option<Element> {
    if job.state == JobState::Done {
        return None;
    }
    let ask = |what: &'static str, name: &str| {
        let path = Path::to("/ui/jobs").part(job.jid).part("change").ask("what", what);
        el("a").class("button quiet").href(&path).text(name)
    };
    let mut actions = el("p").class("actions");
    if let Some(batch) = job.batch {
        let hold = if batch.stand.paused { ask("resume", "Resume…") } else { ask("pause", "Pause…") };
        actions = actions.child(hold).child(" ");
    }
    Some(actions.child(ask("kill", "End it…")))
}

fn missing(view: &JobView) -> Html {
    let count = view.unmatched.len() + view.missing.len();
    if count == 0 {
        return Html::none();
    }
    let open = view.summary.state == JobState::Open;
    let title = if open { "Not answered yet" } else { "Never answered" };
    let unmatched = view.unmatched.iter().map(|missing| missing_row(el("span").text(&missing.minion), missing));
    let targeted = view.missing.iter().map(|missing| missing_row(of(view.summary.jid, &missing.minion), missing));
    let rows = unmatched.chain(targeted).take(ROWS_MAX);
    let left = count.saturating_sub(ROWS_MAX);
    let more = (left > 0).then(|| el("p").text(format!("And {} more.", plural(left as u64, "minion"))));
    Html::from(el("h2").text(title))
        .and(partly_heard(view.coverage).map(|heard| el("p").child(heard)))
        .and(table(&plural(count as u64, "minion"), &["Minion", "State", "Why"], rows))
        .and(more)
}

fn missing_row(name: Element, missing: &Missing) -> Element {
    el("tr").child(row_name(name)).child(cell(standing(missing.state))).child(cell(missing.reason.as_str()))
}

fn of(jid: JobId, minion: &MinionId) -> Element {
    el("a").href(&Path::to("/ui/jobs").part(jid).part(minion)).text(minion)
}

/// Where a minion stands, as a state.
fn standing(progress: Progress) -> Element {
    match progress {
        Progress::Waiting => badge(Mood::Busy, "waiting"),
        Progress::Accepted => badge(Mood::Busy, "accepted"),
        Progress::Returned => badge(Mood::Good, "returned"),
        Progress::Failed => badge(Mood::Bad, "failed"),
        Progress::Interrupted => badge(Mood::Bad, "interrupted"),
        Progress::Expired => badge(Mood::Warn, "expired"),
        Progress::Unreachable => badge(Mood::Warn, "unreachable"),
        Progress::Cancelled => badge(Mood::Warn, "cancelled"),
        Progress::Held => badge(Mood::Plain, "held"),
        Progress::Superseded => badge(Mood::Plain, "superseded"),
        Progress::Skipped => badge(Mood::Warn, "skipped"),
        Progress::Killed => badge(Mood::Warn, "killed"),
    }
}

/// What came back: what failed first, then by id.
fn returns(view: &JobView, shown: &Shown) -> Html {
    let title = el("h2").text("Returned");
    if view.returns.is_empty() {
        return Html::from(title).and(el("p").class("empty").text("No minion has returned yet."));
    }
    let mut held: Vec<(&MinionId, &ReturnView)> = view.returns.iter().collect();
    held.sort_by_key(|(id, view)| (view.success, *id));
    let at = held.iter().position(|(id, _)| id.as_str() == shown.after).map_or(0, |at| at + 1);
    let rest = &held[at..];
    let rows = rest.iter().take(ROWS_MAX).map(|(id, view_of)| return_row(view.summary.jid, id, view_of));
    let caption = format!("{} of {}, what failed first", rest.len().min(ROWS_MAX), plural(held.len() as u64, "return"));
    let next = (rest.len() > ROWS_MAX).then(|| {
        let path = Path::to("/ui/jobs").part(view.summary.jid).ask("after", rest[ROWS_MAX - 1].0);
        el("p").child(el("a").attr("rel", "next").href(&path).text("The next ones"))
    });
    let heads = ["Minion", "State", "Value", "~Exit code", "~Took", "~Through"];
    Html::from(title).and(table(&caption, &heads, rows)).and(next)
}

fn return_row(jid: JobId, id: &MinionId, view: &ReturnView) -> Element {
    let more = json::is_long(&view.value).then(|| el("p").child(of(jid, id).text(": all of it")));
    el("tr")
        .child(row_name(of(jid, id)))
        .child(cell(standing(view.state)))
        .child(cell(json::value(&view.value).and(more)))
        .child(wide(view.retcode.to_string()).class("number"))
        .child(wide(span(Duration::from_millis(view.duration_ms))).class("number"))
        .child(wide(view.master.as_str()))
}

/// `GET /ui/jobs/{jid}/{minion}`: one minion's part, with all of what it returned.
pub async fn part(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    axum::extract::Path((jid, minion)): axum::extract::Path<(String, String)>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let minion = MinionId::new(minion)?;
    let (freshness, view) = Freshness::of(
        job::view(&api, operator.0.clone(), &jid, Returns::Shortened(Some(minion.clone())), fresh).await?,
    );
    if !view.minions.contains(&minion) {
        let message = format!("the job {} is not for {minion}: look at whom it is for", view.summary.jid);
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    }
    let stream = Path::to("/ui/stream/jobs").part(view.summary.jid);
    let whose = Query(story::Part { minion: minion.clone() });
    let told = story::tell(
        Shared(Arc::clone(&api)),
        operator,
        PathPart(view.summary.jid.to_string()),
        whose,
        Fresh::whatever(),
    );
    let told = Freshness::of(told.await?).1;
    let title = format!("{minion} in job {}", view.summary.jid);
    let shown = Page {
        title: &title,
        place: Tab::Jobs,
        fresh: Some(freshness),
        stream: (!view.returns.contains_key(&minion)).then_some(stream),
        body: part_body(&view, &minion, &told),
    };
    Ok(page(&api, &viewer, shown))
}

/// What the page of one minion's part says.
pub(super) fn part_body(view: &JobView, minion: &MinionId, told: &JobStory) -> Html {
    let job = &view.summary;
    let links = el("p")
        .class("actions")
        .child(el("a").class("button quiet").href(&Path::to("/ui/jobs").part(job.jid)).text("The whole job"))
        .child(" ")
        .child(el("a").class("button quiet").href(&Path::to("/ui/minions").part(minion)).text("The minion"));
    let mut facts = el("dl").class("facts");
    let mut value = Html::none();
    if let Some(view) = view.returns.get(minion) {
        facts = facts
            .child(fact("State", standing(view.state)))
            .child(fact("Exit code", view.retcode.to_string()))
            .child(fact("Took", span(Duration::from_millis(view.duration_ms))))
            .child(fact("Recorded through", view.master.as_str()));
        let whole = states::of_return(&view.value).unwrap_or_else(|| json::whole(&view.value));
        value = Html::from(el("h2").text("What it returned")).and(whole);
    } else if let Some(missing) = view.missing.iter().find(|missing| missing.minion == *minion) {
        facts = facts.child(fact("State", standing(missing.state))).child(fact("Why", missing.reason.as_str()));
    }
    let call = el("p").class("call").child(el("code").text(call(job)));
    let rows = told.steps.iter().map(|step| {
        let when = step.at.map_or_else(|| Html::text("now"), |at| time(at).into());
        el("tr").child(row_name(when)).child(cell(step.text.as_str()))
    });
    let remedy = told.remedy.as_ref().map(|remedy| el("p").class("alert warn").text(remedy));
    let why = Html::from(el("h2").text("How it came"))
        .and(table("Its part, step by step", &["When", "What"], rows))
        .and(remedy);
    Html::from(call).and(live("part", Html::from(facts).and(value).and(why))).and(links)
}

/// What is to be done about a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// No further minion gets it, and those that run it are asked to stop.
    Kill,
    /// No further minion's turn comes for now.
    Pause,
    /// Turns come again.
    Resume,
}

/// What is asked about.
#[derive(Debug, Deserialize)]
pub struct Change {
    what: What,
}

/// `GET /ui/jobs/{jid}/change?what=…`: says what would be done, and asks.
pub async fn confirm(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Query(change): Query<Change>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, view) =
        Freshness::of(job::view(&api, operator.0.clone(), &jid, Returns::Shortened(None), fresh).await?);
    let request = RequestId::from_bytes(draw(&*api.io.entropy));
    let title = match change.what {
        What::Kill => "End the job?",
        What::Pause => "Pause the job?",
        What::Resume => "Resume the job?",
    };
    let shown = Page {
        title,
        place: Tab::Jobs,
        fresh: Some(freshness),
        stream: None,
        body: confirm_body(&viewer, &view.summary, change.what, request),
    };
    Ok(page(&api, &viewer, shown))
}

fn confirm_body(viewer: &Viewer, job: &JobSummary, what: What, request: RequestId) -> Html {
    let (word, name, said) = match what {
        What::Kill => (
            "kill",
            "End it",
            "No further minion gets it. Those that may be running it are asked to stop it; what it has done until then stays \
             done.",
        ),
        What::Pause => ("pause", "Pause it", "No new turns begin until it is resumed. Minions that have it go on."),
        What::Resume => ("resume", "Resume it", "Turns come again, with the same batch size as before."),
    };
    let hidden =
        |name: &'static str, value: String| el("input").attr("type", "hidden").attr("name", name).attr("value", value);
    let button = el("button").attr("id", "do").text(name);
    let path = Path::to("/ui/jobs").part(job.jid);
    let ask = form(viewer, &path.clone().part("change"))
        .child(hidden("what", word.to_owned()))
        .child(hidden("request", request.to_string()))
        .child(
            el("p")
                .class("actions")
                .child(if what == What::Kill { button.class("danger") } else { button })
                .child(" ")
                .child(el("a").class("button quiet").href(&path).text("Leave it")),
        );
    let facts = el("dl")
        .class("facts")
        .child(fact("Job", job.jid.to_string()))
        .child(fact("Returned", format!("{} of {}", job.returned, job.targeted)));
    Html::from(el("p").class("call").child(el("code").text(call(job)))).and(facts).and(el("p").text(said)).and(ask)
}

/// `POST /ui/jobs/{jid}/change`
pub async fn change(
    Shared(api): Shared<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Extension(posted): Extension<Posted>,
) -> Result<Response, HttpError> {
    let name = RequestName::new(posted.field("request").parse::<RequestId>()?);
    let (api, operator, part) = (Shared(api), Extension(operator), PathPart(jid.clone()));
    let fresh = match posted.field("what") {
        "kill" => Freshness::of(hold::kill(api, operator, part, name).await?).0,
        "pause" => Freshness::of(hold::pause(api, operator, part, name).await?).0,
        "resume" => Freshness::of(hold::resume(api, operator, part, name).await?).0,
        other => {
            let message = format!("{other:?} cannot be done to a job: kill, pause or resume");
            return Err(HttpError::new(ApiErrorCode::Invalid, message));
        }
    };
    Ok(redirect(&Path::to("/ui/jobs").part(jid).ask("revision", fresh.revision)))
}

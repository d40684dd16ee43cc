//! Running a job: first a preview of the matching minions, then the submission.

use super::html::{Element, Html, Path, el};
use super::layout::{Fresh as Freshness, Page, Tab, fact, form, page, plural};
use super::minions::labelled;
use super::session::{Posted, Viewer, redirect};
use crate::http::{JsonBody, Operator, Query, HttpError};
use crate::routes::extract::{Fresh, RequestName};
use crate::routes::{Api, job};
use axum::Extension;
use axum::extract::State as Shared;
use axum::http::HeaderMap;
use axum::response::Response;
use saltern_wire::api::{ApiErrorCode, Submit};
use saltern_wire::io::draw;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, MinionId, Ordinal, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// Minions that are named before a job is sent; the others are counted.
const NAMED_MAX: usize = 50;

/// The kinds of targets, as the form and the command line name them.
const KINDS: [(&str, &str, TargetKind); 5] = [
    ("glob", "Glob over ids: web-*", TargetKind::Glob),
    ("list", "List of ids: web-1,web-2", TargetKind::List),
    ("grain", "Grain: os:Debian", TargetKind::Grain),
    ("regex", "Regular expression: web-[0-9]+", TargetKind::Regex),
    ("compound", "Compound: G@os:Debian and web-*", TargetKind::Compound),
];

/// The form's word for arguments that are not split at line breaks.
const UNSPLIT: &str = "none";

/// What was filled in.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    kind: String,
    #[serde(default)]
    target: String,
    #[serde(default)]
    function: String,
    #[serde(default)]
    arguments: String,
    #[serde(default)]
    split: String,
}

/// `GET /ui/run`: the form; and, once it is filled in, whom it would be for.
pub async fn show(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    Query(wanted): Query<Parameters>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let filled = !wanted.target.is_empty() && !wanted.function.is_empty();
    let request = RequestId::from_bytes(draw(&*api.io.entropy));
    let target = Target { kind: kind(&wanted.kind)?, expression: wanted.target.clone() };
    let (of, _) = if filled { api.jobs.resolve(Some(&operator.actor()), &target).await? } else { Default::default() };
    let answer = api
        .read(move |_, state| {
            let mut minions: Vec<MinionId> =
                of.iter().filter_map(|ordinal| state.minion_by_ordinal(Ordinal(ordinal))).collect();
            minions.sort();
            // It could not run anything there; whom else its target means is not for it to know.
            minions.retain(|minion| operator.sees(minion));
            Ok(minions)
        })
        .await?;
    let (freshness, minions) = Freshness::of(answer);
    let shown = Page {
        title: if filled { "Run this?" } else { "Run" },
        place: Tab::Run,
        fresh: Some(freshness),
        stream: None,
        body: if filled { confirm_body(&viewer, &wanted, &minions, request) } else { form_body(&wanted) },
    };
    Ok(page(&api, &viewer, shown))
}

pub(super) fn kind(word: &str) -> Result<TargetKind, HttpError> {
    if word.is_empty() {
        return Ok(TargetKind::Glob);
    }
    KINDS.iter().find(|(name, ..)| *name == word).map(|(_, _, kind)| *kind).ok_or_else(|| {
        let names: Vec<&str> = KINDS.iter().map(|(name, ..)| *name).collect();
        HttpError::new(ApiErrorCode::Invalid, format!("{word:?} is no kind of target: {}", names.join(", ")))
    })
}

/// The form.
pub(super) fn form_body(wanted: &Parameters) -> Html {
    let option = |(value, name, _): (&'static str, &'static str, TargetKind)| {
        el("option").attr("value", value).flag("selected", value == wanted.kind).text(name)
    };
    let field = |id: &'static str, value: &str, hint: &str| {
        el("input")
            .attr("name", id)
            .attr("id", id)
            .attr("value", value)
            .attr("placeholder", hint)
            .flag("required", true)
            .attr("spellcheck", "false")
            .attr("autocapitalize", "off")
    };
    let arguments = el("textarea")
        .attr("name", "arguments")
        .attr("id", "arguments")
        .attr("rows", "4")
        .attr("spellcheck", "false")
        .attr("aria-describedby", "arguments-hint")
        .text("\n")
        .text(&wanted.arguments);
    let hint = "Each one as on the command line, without the shell's quotes; name=value passes one by name.";
    let splits = [("lines", "One on each line"), (UNSPLIT, "All of the text is one, such as a script")];
    let splits = splits
        .map(|(value, name)| el("option").attr("value", value).flag("selected", value == wanted.split).text(name));
    let form = el("form")
        .class("column")
        .attr("method", "get")
        .action(&Path::to("/ui/run"))
        .child(labelled(
            "kind",
            "Target by",
            el("select").attr("name", "kind").attr("id", "kind").children(KINDS.map(option)),
        ))
        .child(labelled("target", "Target", field("target", &wanted.target, "web-*")))
        .child(labelled("function", "Function", field("function", &wanted.function, "test.ping")))
        .child(labelled("arguments", "Arguments", arguments))
        .child(el("p").class("hint").attr("id", "arguments-hint").text(hint))
        .child(labelled(
            "split",
            "How many arguments",
            el("select").attr("name", "split").attr("id", "split").children(splits),
        ))
        .child(el("p").class("actions").child(el("button").text("See whom it is for")));
    form.into()
}

/// Whom it would be for, and the question.
pub(super) fn confirm_body(viewer: &Viewer, wanted: &Parameters, minions: &[MinionId], request: RequestId) -> Html {
    let back = Path::to("/ui/run")
        .ask("kind", &wanted.kind)
        .ask("target", "")
        .ask("function", &wanted.function)
        .ask("arguments", &wanted.arguments)
        .ask("split", &wanted.split);
    let again = el("a").class("button quiet").href(&back).text("Change it");
    let mut facts = el("dl")
        .class("facts")
        .child(fact("Target", el("code").text(&wanted.target)))
        .child(fact("Minions", minions.len().to_string()));
    if !wanted.arguments.trim().is_empty() {
        facts = facts.child(fact("Arguments", el("pre").text("\n").text(&wanted.arguments)));
    }
    let call = el("p").class("call").child(el("code").text(&wanted.function));
    let head = Html::from(call).and(facts);
    if minions.is_empty() {
        let none = "No minions match the target: nothing would be sent.";
        return head.and(el("p").class("alert warn").text(none)).and(el("p").class("actions").child(again));
    }
    let names: Vec<&str> = minions.iter().take(NAMED_MAX).map(MinionId::as_str).collect();
    let left = minions.len().saturating_sub(NAMED_MAX);
    let more = if left > 0 { format!(" and {} more", plural(left as u64, "minion")) } else { String::new() };
    let hidden =
        |name: &'static str, value: &str| el("input").attr("type", "hidden").attr("name", name).attr("value", value);
    let ask = form(viewer, &Path::to("/ui/run"))
        .child(hidden("kind", &wanted.kind))
        .child(hidden("target", &wanted.target))
        .child(hidden("function", &wanted.function))
        .child(hidden("arguments", &wanted.arguments))
        .child(hidden("split", &wanted.split))
        .child(hidden("request", &request.to_string()))
        .child(actions(minions.len(), again));
    head.and(el("p").class("names").text(names.join(", ")).text(more)).and(ask)
}

fn actions(count: usize, again: Element) -> Element {
    let button = el("button").attr("id", "do").text(format!("Run it on {}", plural(count as u64, "minion")));
    el("p").class("actions").child(button).child(" ").child(again)
}

/// `POST /ui/run`
pub async fn submit(
    Shared(api): Shared<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Extension(posted): Extension<Posted>,
) -> Result<Response, HttpError> {
    let request: RequestId = posted.field("request").parse()?;
    let submit = Submit {
        target: Target { kind: kind(posted.field("kind"))?, expression: posted.field("target").to_owned() },
        function: posted.field("function").trim().to_owned(),
        arguments: Vec::new(),
        keywords: Map::new(),
        words: words(posted.field("arguments"), posted.field("split")),
        ttl_ms: None,
        batch: None,
        subset: None,
    };
    let answer =
        job::submit(Shared(api), Extension(operator), RequestName::new(request), HeaderMap::new(), JsonBody(submit))
            .await?;
    let (fresh, submitted) = Freshness::of(answer);
    Ok(redirect(&Path::to("/ui/jobs").part(submitted.jid).ask("revision", fresh.revision)))
}

/// The words in the form's text. Browsers send each line break as CR LF.
fn words(text: &str, split: &str) -> Vec<String> {
    if split == UNSPLIT {
        return vec![text.replace("\r\n", "\n")];
    }
    text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_stand_one_on_a_line_or_are_one_text() {
        assert_eq!(words("uname -sr\r\n\r\n 5 \n", "lines"), ["uname -sr", " 5 "]);
        assert_eq!(words("cd /\r\n\r\nls", UNSPLIT), ["cd /\n\nls"]);
        assert!(kind("grains").is_err() && kind("").is_ok());
    }
}

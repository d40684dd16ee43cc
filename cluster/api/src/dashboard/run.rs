//! The pages that start a job: a form, then a preview of the matching minions, then the submission.

use super::components::{
    code, fact, form_key_field, hidden_field, job_path, labelled, select_field,
};
use super::html::Path;
use super::layout::{Freshness, Page, Tab};
use super::session::{PostedForm, Viewer, redirect};
use crate::http::{HttpError, JsonBody, Operator, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use crate::routes::{Api, job};
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use saltern_wire::api::{ApiErrorCode, SubmitJobRequest};
use saltern_wire::io::draw;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::plural;
use saltern_wire::{Map, MinionId, Ordinal, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The most minions that the preview lists by name. The rest are only counted.
const NAMED_MINIONS_MAX: usize = 50;

/// The kinds of target that the form offers, each with its form value and its label.
const TARGET_KINDS: [(&str, &str, TargetKind); 10] = [
    ("glob", "Minion id glob: web-*", TargetKind::Glob),
    ("list", "Minion id list: web-1,web-2", TargetKind::List),
    ("grain", "Grain: os:Debian", TargetKind::Grain),
    ("regex", "Regular expression: web-[0-9]+", TargetKind::Regex),
    ("grain_regex", "Grain with a regular expression: os:(Debian|Ubuntu)", TargetKind::GrainRegex),
    ("pillar", "Pillar: role:web", TargetKind::Pillar),
    ("pillar_regex", "Pillar with a regular expression: role:web.*", TargetKind::PillarRegex),
    ("subnet", "Subnet: 10.0.0.0/8", TargetKind::Subnet),
    ("nodegroup", "Node group: web", TargetKind::NodeGroup),
    ("compound", "Compound: G@os:Debian and web-*", TargetKind::Compound),
];

/// The value of the field `split` that passes the whole text as a single argument.
const NO_SPLIT: &str = "none";

/// The fields of the form, as query parameters.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Parameters {
    /// The kind of target, as named in [`TARGET_KINDS`]. The default is a glob.
    #[serde(default)]
    kind: String,
    /// The target expression.
    #[serde(default)]
    target: String,
    /// The execution function, such as `test.ping`.
    #[serde(default)]
    function: String,
    /// The function's arguments as text.
    #[serde(default)]
    arguments: String,
    /// The way to split `arguments`: not at all for [`NO_SPLIT`], and by line otherwise.
    #[serde(default)]
    split: String,
}

/// Serves `GET /ui/run`. Shows the form, or the preview once target and function are filled in.
///
/// Fails if the target is invalid or cannot be resolved.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    Query(parameters): Query<Parameters>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let is_filled_in = !parameters.target.is_empty() && !parameters.function.is_empty();

    // The preview's form carries the request id, so submitting it twice starts only one job.
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));

    // Resolve the target to ordinals, the numbers by which the tables identify accepted minions.
    // Then look up their ids.
    let kind = parse_target_kind(&parameters.kind)?;
    let target = Target::new(kind, parameters.target.clone());
    let (ordinals, _) = if is_filled_in {
        api.jobs.resolve(Some(&operator.actor()), &target).await?
    } else {
        Default::default()
    };

    let response = api
        .read(move |_, tables| {
            let mut minions: Vec<MinionId> = ordinals
                .iter()
                .filter_map(|ordinal| tables.minion_by_ordinal(Ordinal(ordinal)))
                .collect();
            minions.sort();

            // The preview must not reveal minions outside the scope of the user's token.
            minions.retain(|minion| operator.can_read(minion));
            Ok(minions)
        })
        .await?;
    let (freshness, minions) = Freshness::split(response);

    let (title, body) = if is_filled_in {
        ("Run this job?", confirm_body(&viewer, &parameters, &minions, request_id))
    } else {
        ("Run", form_body(&parameters))
    };
    let page = Page { title, tab: Tab::Run, freshness: Some(freshness), stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Parses the form's name for a kind of target. An empty name means a glob.
///
/// Fails with `Invalid` if the name is unknown.
pub(super) fn parse_target_kind(kind_name: &str) -> Result<TargetKind, HttpError> {
    if kind_name.is_empty() {
        return Ok(TargetKind::Glob);
    }
    if let Some((_, _, kind)) = TARGET_KINDS.iter().find(|(name, ..)| *name == kind_name) {
        return Ok(*kind);
    }

    let names = TARGET_KINDS.map(|(name, ..)| name);
    let message =
        format!("invalid target type {kind_name:?}; expected one of: {}", names.join(", "));
    Err(HttpError::new(ApiErrorCode::Invalid, message))
}

/// Renders the form, filled in with `parameters`.
pub(super) fn form_body(parameters: &Parameters) -> Markup {
    let kinds = TARGET_KINDS.map(|(value, label, _)| (value, label));
    let splits = [
        ("lines", "One argument per line"),
        (NO_SPLIT, "All text is one argument, such as a script"),
    ];

    let arguments = html! {
        textarea name="arguments" id="arguments" rows="4" spellcheck="false"
            aria-describedby="arguments-hint"
        {
            // Browsers drop a line break right after `<textarea>`. This one protects the user's.
            "\n" (parameters.arguments)
        }
    };

    html! {
        form class="column" method="get" action="/ui/run" {
            (select_field("kind", "Target type", &kinds, &parameters.kind))
            (required_field("target", "Target", &parameters.target, "web-*"))
            (required_field("function", "Function", &parameters.function, "test.ping"))
            (labelled("arguments", "Arguments", arguments))
            p class="hint" id="arguments-hint" {
                "Write each argument as on the command line, but without shell quotes. "
                "Use name=value for a keyword argument."
            }
            (select_field("split", "Argument format", &splits, &parameters.split))
            p class="actions" { button { "Preview targets" } }
        }
    }
}

/// Renders a labelled text input that must be filled in.
fn required_field(name: &'static str, label: &str, value: &str, placeholder: &str) -> Markup {
    let control = html! {
        input name=(name) id=(name) value=(value) placeholder=(placeholder) required
            spellcheck="false" autocapitalize="off";
    };
    labelled(name, label, control)
}

/// Renders the preview: the job, the `minions` that it would run on, and the form that submits it.
pub(super) fn confirm_body(
    viewer: &Viewer,
    parameters: &Parameters,
    minions: &[MinionId],
    request_id: RequestId,
) -> Markup {
    // The target is left empty because a complete form would lead straight back to this preview.
    let edit_path = Path::new("/ui/run")
        .query("kind", &parameters.kind)
        .query("target", "")
        .query("function", &parameters.function)
        .query("arguments", &parameters.arguments)
        .query("split", &parameters.split);
    let edit_link = html! { a class="button quiet" href=(edit_path) { "Edit" } };

    html! {
        p class="call" { code { (parameters.function) } }
        dl class="facts" {
            (fact("Target", code(&parameters.target)))
            (fact("Minions", minions.len()))
            @if !parameters.arguments.trim().is_empty() {
                // HTML drops the first newline in a `pre`, so add one to preserve the user's own.
                (fact("Arguments", html! { pre { "\n" (parameters.arguments) } }))
            }
        }
        @if minions.is_empty() {
            p class="alert warn" { "No minions match the target, so the job cannot run. Edit the \
                                    target and try again." }
            p class="actions" { (edit_link) }
        } @else {
            (minion_names(minions))
            form method="post" action="/ui/run" {
                // The "form key" is the session's CSRF token.
                (form_key_field(viewer))
                (hidden_field("kind", &parameters.kind))
                (hidden_field("target", &parameters.target))
                (hidden_field("function", &parameters.function))
                (hidden_field("arguments", &parameters.arguments))
                (hidden_field("split", &parameters.split))
                (hidden_field("request", request_id))
                p class="actions" {
                    button id="do" { "Run on " (plural(minions.len(), "minion")) }
                    " "
                    (edit_link)
                }
            }
        }
    }
}

/// Renders the ids of the first minions and the number of the remaining ones.
fn minion_names(minions: &[MinionId]) -> Markup {
    let names: Vec<&str> = minions.iter().take(NAMED_MINIONS_MAX).map(MinionId::as_str).collect();
    let omitted = minions.len() - names.len();

    html! {
        p class="names" {
            (names.join(", "))
            @if omitted > 0 { " and " (plural(omitted, "more minion")) }
        }
    }
}

/// Serves `POST /ui/run` by submitting the job and redirecting to its page.
///
/// Fails if the form is invalid, or if the API rejects the job.
pub async fn submit(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let kind = parse_target_kind(form.field("kind"))?;
    let function = form.field("function").trim();
    let job = SubmitJobRequest {
        target: Target::new(kind, form.field("target").to_owned()),
        function: function.to_owned(),
        arguments: Vec::new(),
        keywords: Map::new(),
        raw_arguments: split_arguments(form.field("arguments"), form.field("split")),
        ttl_ms: None,
        batch: None,
        subset: None,
        // The user goes to the job's page, which shows the live output.
        follow: !saltern_wire::live::sources_of(function).is_empty(),
        returners: Vec::new(),
    };

    let answer = job::submit(state, operator, request, HeaderMap::new(), JsonBody(job)).await?;
    let (freshness, submitted) = Freshness::split(answer);

    // With `revision`, the next page waits until its master knows the job.
    Ok(redirect(&job_path(submitted.jid).query("revision", freshness.revision)))
}

/// Splits the form's text into one argument for each line that is not blank, or keeps it whole if
/// `split` is [`NO_SPLIT`].
fn split_arguments(text: &str, split: &str) -> Vec<String> {
    if split == NO_SPLIT {
        // Browsers send each line break as CR LF.
        return vec![text.replace("\r\n", "\n")];
    }
    text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_split_by_line_or_kept_whole() {
        assert_eq!(split_arguments("uname -sr\r\n\r\n 5 \n", "lines"), ["uname -sr", " 5 "]);
        assert_eq!(split_arguments("cd /\r\n\r\nls", NO_SPLIT), ["cd /\n\nls"]);
    }

    #[test]
    fn the_kind_of_target_is_optional_but_must_be_known() {
        assert!(parse_target_kind("").is_ok());
        assert!(parse_target_kind("grains").is_err());
    }
}

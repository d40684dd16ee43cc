//! The fields that the forms for jobs, plans, rollouts and tokens share, and their parsing.
//!
//! A form is a struct of strings, exactly as the user typed them. If a value is invalid, the page
//! can therefore show the form again with nothing lost.

use crate::components::{fact, form_key_field, hidden_field, labelled, select_field};
use crate::long_lists::target_code;
use crate::notices::prose;
use crate::session::Viewer;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api::routes::Api;
use saltern_api_types::ApiErrorCode;
use saltern_wire::batch::Batch;
use saltern_wire::io::draw;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{RequestId, cast, duration};
use serde::Deserialize;

/// The kinds of target that the forms offer, each with its form value and its label.
const TARGET_KINDS: [(&str, &str, TargetKind); 11] = [
    ("glob", "Minion id glob: web-*", TargetKind::Glob),
    ("list", "Minion id list: web-1,web-2", TargetKind::List),
    ("grain", "Grain: os:Debian", TargetKind::Grain),
    ("regex", "Regular expression: web-[0-9]+", TargetKind::Regex),
    ("grain_regex", "Grain with a regular expression: os:(Debian|Ubuntu)", TargetKind::GrainRegex),
    ("pillar", "Pillar: role:web", TargetKind::Pillar),
    ("pillar_regex", "Pillar with a regular expression: role:web.*", TargetKind::PillarRegex),
    ("pillar_exact", "Pillar without wildcards: role:web", TargetKind::PillarExact),
    ("subnet", "Subnet: 10.0.0.0/8", TargetKind::Subnet),
    ("nodegroup", "Node group: web", TargetKind::NodeGroup),
    ("compound", "Compound: G@os:Debian and web-*", TargetKind::Compound),
];

/// The value of a checkbox that is ticked.
pub const CHECKED: &str = "true";

/// The name of a field and its value.
pub type Field<'a> = (&'static str, &'a str);

/// The fields that select minions.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct TargetFields {
    /// The kind of target, as named in [`TARGET_KINDS`]. The default is a glob.
    kind: String,
    /// The target expression.
    pub target: String,
    /// The text between the keys of a grain or pillar target. The default is a colon.
    delimiter: String,
}

impl TargetFields {
    /// Returns the fields that describe `target`.
    pub fn of(target: &Target) -> Self {
        let kind = TARGET_KINDS.iter().find(|(_, _, kind)| *kind == target.kind);
        Self {
            kind: kind.map_or(target.kind.as_str(), |(name, ..)| *name).to_owned(),
            target: target.expression.clone(),
            delimiter: target.delimiter.clone().unwrap_or_default(),
        }
    }

    /// Returns the target. Fails with `Invalid` if its kind is unknown.
    pub fn parse(&self) -> Result<Target, HttpError> {
        Ok(Target {
            kind: parse_target_kind(&self.kind)?,
            expression: self.target.clone(),
            delimiter: Some(self.delimiter.clone()).filter(|delimiter| !delimiter.is_empty()),
        })
    }

    /// Returns the names and values of the fields.
    pub fn fields(&self) -> [Field<'_>; 3] {
        [("kind", &self.kind), ("target", &self.target), ("delimiter", &self.delimiter)]
    }

    /// Renders the controls. The delimiter is rarely needed, so it appears only if it is set.
    pub fn controls(&self) -> Html {
        let kinds = TARGET_KINDS.map(|(value, label, _)| (value, label));
        html! {
            (select_field("kind", "Target type", &kinds, &self.kind))
            (required_field("target", "Target", &self.target, "web-*"))
            @if !self.delimiter.is_empty() {
                (text_field("delimiter", "Delimiter", &self.delimiter, ":"))
            }
        }
    }

    /// Renders the target for a description list.
    pub fn fact(&self) -> Html {
        html! {
            (fact("Target", target_code(&self.target)))
            @if !self.kind.is_empty() { (fact("Target type", &self.kind)) }
        }
    }
}

/// The fields that make a job run on a few minions at a time.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct BatchFields {
    /// The batch size. If it is empty, all minions run the job at once.
    batch: String,
    /// The pause after each minion, as a duration.
    batch_wait: String,
    /// The checkbox that stops the batch at the first failure.
    failhard: String,
}

impl BatchFields {
    /// Returns the fields that describe `batch`.
    pub fn of(batch: Option<Batch>) -> Self {
        let Some(batch) = batch else { return Self::default() };
        let wait = (batch.wait_ms > 0).then(|| duration::write_millis(batch.wait_ms));
        Self {
            batch: batch.size.to_string(),
            batch_wait: wait.unwrap_or_default(),
            failhard: if batch.failhard { CHECKED.to_owned() } else { String::new() },
        }
    }

    /// Returns the batch options, or `None` if there is no batch size.
    ///
    /// Fails with `Invalid` if a value is malformed, or if it would have no effect.
    pub fn parse(&self) -> Result<Option<Batch>, HttpError> {
        let wait_ms = parse_millis(&self.batch_wait)?;
        let failhard = parse_checkbox("failhard", &self.failhard)?;
        let Some(size) = non_empty(&self.batch) else {
            if wait_ms.is_some() || failhard {
                return Err(invalid(
                    "only a batch can pause or stop at the first failure; enter a batch size",
                ));
            }
            return Ok(None);
        };

        let size = size.parse::<saltern_wire::batch::BatchSize>().map_err(invalid)?;
        Ok(Some(Batch { size, wait_ms: wait_ms.unwrap_or(0), failhard, minions_min: 0 }))
    }

    /// Returns the names and values of the fields.
    pub fn fields(&self) -> [Field<'_>; 3] {
        [("batch", &self.batch), ("batch_wait", &self.batch_wait), ("failhard", &self.failhard)]
    }

    /// Renders the controls.
    pub fn controls(&self) -> Html {
        html! {
            div class="row" {
                (text_field("batch", "Batch size, such as 5 or 10%", &self.batch, "all at once"))
                (text_field("batch_wait", "Pause, such as 30s", &self.batch_wait, "none"))
            }
            (checkbox("failhard", "Stop the batch at the first failure", &self.failhard))
        }
    }
}

/// Parses the form's name for a kind of target. An empty name means a glob.
///
/// Fails with `Invalid` if the name is unknown.
pub fn parse_target_kind(kind_name: &str) -> Result<TargetKind, HttpError> {
    if kind_name.is_empty() {
        return Ok(TargetKind::Glob);
    }
    if let Some((_, _, kind)) = TARGET_KINDS.iter().find(|(name, ..)| *name == kind_name) {
        return Ok(*kind);
    }

    let names = TARGET_KINDS.map(|(name, ..)| name).join(", ");
    Err(invalid(format!("invalid target type {kind_name:?}; expected one of: {names}")))
}

/// Returns whether the checkbox `name` is ticked. Fails with `Invalid` for an unknown `value`.
pub fn parse_checkbox(name: &str, value: &str) -> Result<bool, HttpError> {
    match value {
        CHECKED => Ok(true),
        "" | "false" => Ok(false),
        _ => Err(invalid(format!(
            "invalid value {value:?} for the switch {name}; use true or false"
        ))),
    }
}

/// Parses a duration such as `90s` into milliseconds. Returns `None` for an empty field.
///
/// Fails with `Invalid` if the duration is malformed.
pub fn parse_millis(text: &str) -> Result<Option<u64>, HttpError> {
    let parsed = non_empty(text).map(duration::parse).transpose().map_err(invalid)?;
    Ok(parsed.map(cast::millis))
}

/// Returns `text` without surrounding spaces, or `None` if nothing else is in it.
pub fn non_empty(text: &str) -> Option<&str> {
    Some(text.trim()).filter(|text| !text.is_empty())
}

/// Returns the error for a value that the user has to correct.
pub fn invalid(cause: impl ToString) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, cause.to_string())
}

/// Returns `error` if the user can fix it in the form, and fails with it otherwise.
///
/// A request with an unknown outcome must not lead back to the form. The new form would have a new
/// request id, and could carry out the request a second time.
pub fn correctable(error: HttpError) -> Result<HttpError, HttpError> {
    match error.0.code {
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Conflict
        | ApiErrorCode::Forbidden => Ok(error),
        ApiErrorCode::Denied
        | ApiErrorCode::Unknown
        | ApiErrorCode::NoQuorum
        | ApiErrorCode::Busy
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => Err(error),
    }
}

/// Renders the reason why a form was rejected, if it was.
pub fn problem_alert(problem: Option<&HttpError>) -> Html {
    html! {
        @if let Some(HttpError(error)) = problem {
            p class="alert bad" role="alert" { (prose(&error.message)) }
        }
    }
}

/// Gives the page with a rejected form the status of its `problem`.
pub fn with_problem_status(mut page: Response, problem: Option<&HttpError>) -> Response {
    if let Some(HttpError(error)) = problem {
        *page.status_mut() =
            StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::BAD_REQUEST);
    }
    page
}

/// Draws the request id of a form. Submitting the form twice then acts only once.
pub fn new_request_id(api: &Api) -> RequestId {
    RequestId::from_bytes(draw(&*api.io.entropy))
}

/// Renders the hidden fields that every change needs: the CSRF token and the request id.
pub fn change_fields(viewer: &Viewer, request_id: RequestId) -> Html {
    html! {
        (form_key_field(viewer))
        (hidden_field("request", request_id))
    }
}

/// Renders those of `fields` that have a value as hidden fields.
pub fn hidden_fields(fields: &[Field<'_>]) -> Html {
    html! {
        @for &(name, value) in fields {
            @if !value.is_empty() { (hidden_field(name, value)) }
        }
    }
}

/// Renders an optional, labelled text input.
pub fn text_field(name: &'static str, label: &str, value: &str, placeholder: &str) -> Html {
    super::components::glob_field(name, label, value, placeholder)
}

/// Renders a labelled text input that must be filled in.
pub fn required_field(name: &'static str, label: &str, value: &str, placeholder: &str) -> Html {
    let control = html! {
        input name=(name) id=(name) value=(value) placeholder=(placeholder) required
            spellcheck="false" autocapitalize="off";
    };
    labelled(name, label, control)
}

/// Renders a labelled input for several lines, with a height of `rows` lines.
pub fn lines_field(name: &'static str, label: &str, value: &str, rows: u8) -> Html {
    let control = html! {
        textarea name=(name) id=(name) rows=(rows) spellcheck="false" autocapitalize="off" {
            // Browsers drop a line break right after `<textarea>`. This one protects the user's.
            "\n" (value)
        }
    };
    labelled(name, label, control)
}

/// Renders a labelled checkbox, which is ticked if `value` is [`CHECKED`].
pub fn checkbox(name: &'static str, label: &str, value: &str) -> Html {
    html! {
        p class="field switch" {
            input type="checkbox" name=(name) id=(name) value=(CHECKED) checked[value == CHECKED];
            label for=(name) { (label) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_target_survives_a_form() {
        for kind in TargetKind::ALL {
            let target = Target { kind, expression: "a|b".into(), delimiter: Some("|".into()) };
            assert_eq!(TargetFields::of(&target).parse(), Ok(target));
        }
        assert_eq!(parse_target_kind(""), Ok(TargetKind::Glob));
    }

    #[test]
    fn batch_options_survive_a_form() {
        let size = "12.5%".parse().expect("a size");
        let batch = Some(Batch { size, wait_ms: 90_000, failhard: true, minions_min: 0 });

        assert_eq!(BatchFields::of(batch).parse(), Ok(batch));
        assert_eq!(BatchFields::of(None).parse(), Ok(None));
    }

    #[test]
    fn batch_options_that_would_be_ignored_are_refused() {
        for (batch, failhard, expected) in [
            ("", "true", "only a batch can pause or stop at the first failure; enter a batch size"),
            ("0", "", "invalid batch size"),
            ("1", "yes", "for the switch failhard; use true or false"),
        ] {
            let fields = BatchFields {
                batch: batch.into(),
                failhard: failhard.into(),
                ..Default::default()
            };

            let HttpError(error) = fields.parse().expect_err(expected);
            assert!(error.message.contains(expected), "{}", error.message);
        }
    }

    #[test]
    fn a_request_with_an_unknown_outcome_does_not_lead_back_to_its_form() {
        assert!(correctable(invalid("")).is_ok());
        assert!(correctable(HttpError::new(ApiErrorCode::Unknown, "")).is_err());
    }
}

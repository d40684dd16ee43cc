//! The form that describes a job, and its conversion to and from a request.
//!
//! **Invariant.** A form that is filled in from a request yields the same call again. Arguments
//! that would change their type or their boundaries as lines of text are written as JSON.

use crate::components::{labelled, select_field};
use crate::forms::{
    BatchFields, CHECKED, Field, TargetFields, checkbox, invalid, lines_field, parse_checkbox,
    text_field,
};
use crate::html::Path;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api_types::{JobSummary, SubmitJobRequest};
use saltern_delivery::submit::invocation;
use saltern_wire::batch::Batch;
use saltern_wire::config::list_items;
use saltern_wire::function::Invocation;
use saltern_wire::value::is_hidden;
use saltern_wire::{Decoder, Map, Value, catalog};
use serde::Deserialize;
use serde_json::json;

/// The value of the field `split` that makes an argument of each line that is not blank.
const LINES: &str = "lines";

/// The value of the field `split` that passes the whole text as a single argument.
const NO_SPLIT: &str = "none";

/// The value of the field `split` that reads the text as [`JsonArguments`].
const JSON: &str = "json";

/// The parameter with which a function offers a dry run.
const TEST: &str = "test";

/// The fields of the form.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct JobForm {
    /// The minions to run the job on.
    #[serde(flatten)]
    pub target: TargetFields,
    /// The execution function, such as `test.ping`.
    pub function: String,
    /// The function's arguments as text.
    pub arguments: String,
    /// The format of `arguments`: [`LINES`], which is the default, [`NO_SPLIT`] or [`JSON`].
    split: String,
    /// The checkbox that adds `test=True` to the arguments.
    dry_run: String,
    /// The batch options.
    #[serde(flatten)]
    batch: BatchFields,
    /// The names of returners, separated by commas.
    pub returners: String,
}

/// Arguments that are written as JSON.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct JsonArguments {
    arguments: Vec<Value>,
    keywords: Map,
}

impl JobForm {
    /// Fills in the form from `request`. Fails with `Invalid` if its arguments cannot be parsed.
    pub fn of_request(request: &SubmitJobRequest) -> Result<Self, HttpError> {
        let mut call = invocation(request)?;
        let is_dry_run = has_dry_run(&call.function)
            && call.keywords.get(TEST).and_then(Value::as_bool) == Some(true);
        if is_dry_run {
            call.keywords.shift_remove(TEST);
        }

        let (split, arguments) = write_arguments(&call);
        Ok(Self {
            target: TargetFields::of(&request.target),
            function: call.function,
            arguments,
            split: split.to_owned(),
            dry_run: if is_dry_run { CHECKED.to_owned() } else { String::new() },
            batch: BatchFields::of(request.batch),
            returners: request.returners.join(","),
        })
    }

    /// Fills in the form so that it repeats `job`. Fails as [`Self::of_request`] does.
    pub fn of_job(job: &JobSummary) -> Result<Self, HttpError> {
        let mut request =
            SubmitJobRequest::from_words(job.target.clone(), &job.function, Vec::new());
        request.arguments.clone_from(&job.arguments);
        request.returners.clone_from(&job.returners);
        request.batch = job.batch.map(|view| Batch {
            size: view.policy.size,
            wait_ms: view.policy.wait_ms,
            failhard: view.policy.failhard,
            minions_min: 0,
        });

        // Internal keywords say how the earlier job came about, which is not true of the new one.
        // Only `__env__` is part of the call: it selects the environment of `salt://` files.
        request.keywords.clone_from(&job.keywords);
        request.keywords.retain(|name, _| !name.starts_with("__") || name == "__env__");
        Self::of_request(&request)
    }

    /// Returns the form with plain line feeds. Browsers send each line break as CR LF, and a page
    /// would show the CR as a hidden character.
    #[must_use]
    pub fn normalized(self) -> Self {
        Self {
            function: self.function.trim().to_owned(),
            arguments: self.arguments.replace("\r\n", "\n"),
            ..self
        }
    }

    /// Returns whether the form names a target and a function.
    pub fn is_filled_in(&self) -> bool {
        !self.target.target.is_empty() && !self.function.is_empty()
    }

    /// Returns whether the switch for a dry run is on.
    pub fn is_dry_run(&self) -> bool {
        self.dry_run == CHECKED
    }

    /// Builds the request of a [normalized](Self::normalized) form.
    ///
    /// Fails with `Invalid` if a field is malformed, or if the function has no dry run although the
    /// form asks for one.
    pub fn to_request(&self) -> Result<SubmitJobRequest, HttpError> {
        let mut call = read_arguments(&self.function, &self.arguments, &self.split)?;
        if parse_checkbox("dry_run", &self.dry_run)? {
            make_dry_run(&mut call)?;
        }

        Ok(SubmitJobRequest {
            arguments: call.arguments,
            keywords: call.keywords,
            batch: self.batch.parse()?,
            returners: list_items(&self.returners).map(str::to_owned).collect(),
            ..SubmitJobRequest::from_words(self.target.parse()?, &self.function, Vec::new())
        })
    }

    /// Returns the names and values of all fields.
    pub fn fields(&self) -> Vec<Field<'_>> {
        let own: [Field<'_>; 5] = [
            ("function", &self.function),
            ("arguments", &self.arguments),
            ("split", &self.split),
            ("dry_run", &self.dry_run),
            ("returners", &self.returners),
        ];
        self.target.fields().into_iter().chain(own).chain(self.batch.fields()).collect()
    }

    /// Returns the path of the page on which this form can be edited.
    pub fn edit_path(&self) -> Path {
        let mut path = Path::new("/ui/run").query("edit", true);
        for (name, value) in self.fields() {
            if !value.is_empty() {
                path = path.query(name, value);
            }
        }
        path
    }

    /// Renders the controls. The function's input takes suggestions from the list `functions`.
    pub fn controls(&self) -> Html {
        let formats = [
            (LINES, "One argument per line"),
            (NO_SPLIT, "All text is one argument, such as a script"),
            (JSON, r#"JSON: {"arguments": […], "keywords": {…}}"#),
        ];
        let function = html! {
            input name="function" id="function" value=(self.function) placeholder="test.ping"
                list="functions" required spellcheck="false" autocapitalize="off";
        };

        html! {
            (self.target.controls())
            (labelled("function", "Function", function))
            (lines_field("arguments", "Arguments", &self.arguments, 4))
            p class="hint" {
                "Write each argument as on the command line, but without shell quotes. "
                "Use name=value for a keyword argument."
            }
            (select_field("split", "Argument format", &formats, &self.split))
            (checkbox("dry_run", "Dry run (test=True)", &self.dry_run))
            (self.batch.controls())
            @if !self.returners.is_empty() {
                (text_field("returners", "Returners", &self.returners, "none"))
            }
        }
    }
}

/// Returns whether `function` is built in and has the parameter `test`. Other functions might
/// accept `test=True` among their keywords, and then change the host anyway.
pub fn has_dry_run(function: &str) -> bool {
    catalog::find(function).is_some_and(|entry| entry.has_parameter(TEST))
}

/// Adds `test=True` to `call`. Fails with `Invalid` if that would not make it a dry run.
fn make_dry_run(call: &mut Invocation) -> Result<(), HttpError> {
    if !has_dry_run(&call.function) {
        return Err(invalid(format!(
            "{} has no dry run, so nothing was started; turn the switch off to run it for real",
            call.function
        )));
    }
    if call.keywords.keys().any(|name| name.eq_ignore_ascii_case(TEST)) {
        return Err(invalid("the arguments already set test; remove it, or turn the switch off"));
    }

    call.keywords.insert(TEST.to_owned(), Value::Bool(true));
    Ok(())
}

/// Parses `text`, which is in the format `split`, as the arguments of `function`.
///
/// Fails with `Invalid` if the format is unknown or the text is malformed.
fn read_arguments(function: &str, text: &str, split: &str) -> Result<Invocation, HttpError> {
    let words: Vec<String> = match split {
        "" | LINES => {
            text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
        }
        NO_SPLIT => vec![text.to_owned()],
        JSON => {
            let JsonArguments { arguments, keywords } =
                Decoder::MESSAGE.json::<JsonArguments>(text).map_err(|error| {
                    invalid(format!(
                        "invalid JSON arguments: {error}; write an object with the list \
                         \"arguments\" and the object \"keywords\""
                    ))
                })?;
            return Ok(Invocation { function: function.to_owned(), arguments, keywords });
        }
        _ => {
            return Err(invalid(format!(
                "invalid argument format {split:?}; expected lines, none or json"
            )));
        }
    };

    if words.is_empty() {
        return Ok(Invocation { function: function.to_owned(), ..Invocation::default() });
    }
    Invocation::from_words(function, &words).map_err(invalid)
}

/// Writes the arguments of `call` in the simplest format that [`read_arguments`] reads back
/// unchanged. Returns the format and the text.
fn write_arguments(call: &Invocation) -> (&'static str, String) {
    let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let keywords = call.keywords.iter().map(|(name, value)| format!("{name}={}", word(value)));
    let words: Vec<String> = call.arguments.iter().map(word).chain(keywords).collect();
    let text = words.join("\n");

    // A page replaces hidden characters with their code points, also inside a form.
    let is_replaced = |character: char| is_hidden(character) && !matches!(character, '\n' | '\t');
    for split in [LINES, NO_SPLIT] {
        let is_same = read_arguments(&call.function, &text, split).is_ok_and(|read| read == *call);
        if is_same && !text.contains(is_replaced) {
            return (split, text);
        }
    }

    let document = json!({ "arguments": call.arguments, "keywords": call.keywords });
    let mut escaped = String::new();
    for character in format!("{document:#}").chars() {
        if is_replaced(character) {
            let mut units = [0; 2];
            let units = character.encode_utf16(&mut units);
            escaped.extend(units.iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            escaped.push(character);
        }
    }
    (JSON, escaped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::target::Target;

    fn form(function: &str, arguments: &str, split: &str, dry_run: &str) -> JobForm {
        let fields = json!({
            "target": "*", "function": function, "arguments": arguments, "split": split,
            "dry_run": dry_run,
        });
        serde_json::from_value::<JobForm>(fields).expect("a form").normalized()
    }

    #[test]
    fn arguments_are_split_by_line_or_kept_whole() {
        let arguments = |text, split| {
            form("file.join", text, split, "").to_request().expect("a request").arguments
        };

        assert_eq!(arguments("a b\r\n\r\nc\n", LINES), [json!("a b"), json!("c")]);
        assert_eq!(arguments("cd /\r\n\r\nls", NO_SPLIT), [json!("cd /\n\nls")]);
    }

    #[test]
    fn the_switch_makes_a_dry_run() {
        let request = form("state.apply", "nginx", LINES, CHECKED).to_request().expect("a request");

        assert_eq!(request.keywords.get(TEST), Some(&Value::Bool(true)));
        let refilled = JobForm::of_request(&request).expect("a form");
        assert!(refilled.is_dry_run());
        assert_eq!(refilled.arguments, "nginx");
    }

    #[test]
    fn a_form_that_cannot_be_obeyed_is_refused() {
        for (form, expected) in [
            (form("cmd.run", "reboot", LINES, CHECKED), "has no dry run, so nothing was started"),
            (form("custom.thing", "", LINES, CHECKED), "has no dry run"),
            (form("state.apply", "test=False", LINES, CHECKED), "the arguments already set test"),
            (form("test.arg", "{", JSON, ""), "invalid JSON arguments"),
            (form("test.arg", "a", "words", ""), "invalid argument format"),
        ] {
            let HttpError(error) = form.to_request().expect_err(expected);
            assert!(error.message.contains(expected), "{}", error.message);
        }
    }

    #[test]
    fn a_refilled_form_makes_the_same_call() {
        for (function, arguments, keywords, split) in [
            ("cmd.run", json!(["uptime"]), json!({"cwd": "/tmp"}), LINES),
            ("cmd.run", json!(["cd /\n\nls"]), json!({}), NO_SPLIT),
            ("cmd.run", json!(["cd /\nls"]), json!({"cwd": "/tmp"}), JSON),
            ("cmd.run", json!(["cwd=/tmp"]), json!({}), JSON),
            ("cmd.run", json!(["echo \u{202E}\r"]), json!({}), JSON),
            ("test.arg", json!(["5", 5, ""]), json!({}), JSON),
        ] {
            let request = SubmitJobRequest {
                arguments: serde_json::from_value(arguments).expect("a list"),
                keywords: serde_json::from_value(keywords).expect("a map"),
                ..SubmitJobRequest::from_words(Target::glob("*"), function, Vec::new())
            };

            let form = JobForm::of_request(&request).expect("a form");

            assert_eq!(form.split, split, "{request:?}");
            assert!(!form.arguments.contains(['\u{202E}', '\r']), "{}", form.arguments);
            assert_eq!(form.to_request(), Ok(request));
        }
    }
}

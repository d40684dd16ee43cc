//! The `debconf.*` states, which store answers to the configuration questions of Debian packages.
//! Passwords never appear in a result or on a command line.

use crate::limit::{Limit, other_template_engine, source_in_object_store};
use crate::source::ContentSource;
use crate::validate::{checked_line, checked_word};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Host, StateFunction, StateResult, parameters,
    python,
};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The features of Salt's `debconf` module that are not built in.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(other_template_engine).of_states(&["debconf.set_file"]),
    Limit::check(source_in_object_store).of_states(&["debconf.set_file"]),
];

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new("debconf.set", parameters!("name, data, **kwargs"), |host, args| {
        CheckOutcome::or_missing_prerequisite(set(host, args))
    }),
    StateFunction::new(
        "debconf.set_file",
        parameters!("name, source, template=None, context=None, defaults=None, **kwargs"),
        set_file,
    ),
];

/// The output of `debconf-get-selections`. Each line has a package, a question, a type and a value,
/// separated by tabs.
struct Selections(String);

/// Checks that debconf stores the answers in `data` for the package `name`.
fn set(host: &Host, args: &Args) -> CheckResult {
    let package = args.word("name", "._-+:")?;
    let data = args.mapping("data")?;
    let answers = data
        .iter()
        .map(|(question, spec)| parse_answer(question, spec))
        .collect::<Result<Vec<_>, _>>()?;
    if !host.has_tool("debconf-get-selections") {
        return CheckOutcome::missing_prerequisite(
            "The package debconf-utils is not installed".into(),
        );
    }

    let current =
        host.cached(|| host.output(&host.tool("debconf-get-selections")).map(Selections))?;

    // Collect the answers that differ from the stored ones, as input for `debconf-set-selections`.
    let mut changes = Map::new();
    let mut input = String::new();
    for [question, kind, value] in answers {
        // Compare only the value. The stored type comes from the package's own template.
        let row_prefix = format!("{package}\t{question}\t");

        // Each stored row is `package`, `question`, `type` and `value`, separated by tabs.
        let mut stored = current.0.lines().filter_map(|row| row.strip_prefix(&row_prefix));
        if !stored.any(|rest| rest.split_once('\t').unwrap_or_default().1.trim() == value.trim()) {
            input += &format!("{package} {question} {kind} {value}\n");
            changes.insert(
                question,
                if kind == "password" { "(password hidden)".into() } else { value.into() },
            );
        }
    }

    if changes.is_empty() {
        return CheckOutcome::in_sync("All specified answers are already set");
    }

    let program = host.tool("debconf-set-selections").stdin(input);
    CheckOutcome::known_change(
        &format!("The configuration of {package}"),
        "changed",
        changes.into(),
        move |host| host.execute(&program),
    )
}

/// Checks the `debconf.set_file` state. As in Salt, every run loads the answers and reports no
/// changes.
fn set_file(host: &Host, args: &Args) -> CheckResult {
    // Salt has no argument for the hash of this source. It looks for the source in `base`, whatever
    // the state's environment is.
    let args = &args.clone().with("skip_verify", true).with("saltenv", "base");
    let source = ContentSource::new(args.required_text("source")?, args.clone())?;
    if let Some(problem) = source.missing_local_file(host) {
        return CheckOutcome::missing_prerequisite(problem);
    }

    let answers = if args.non_empty("template").is_some() {
        source.render(host, args.keywords().clone())?
    } else {
        source.fetch(host)?.bytes()?
    };

    let program = host.tool("debconf-set-selections").stdin(String::from_utf8_lossy(&answers));
    let predicted = StateResult::new("Debconf selections would have been set.", json!({}));
    CheckOutcome::may_change(predicted, move |host| {
        let output = host.run(&program)?;
        if output.retcode == 0 {
            return Ok(StateResult::unchanged("Debconf selections were set."));
        }

        // Report only the errors of debconf's database. The others quote a line of the file, which
        // may hold a password.
        let reason =
            output.stderr.lines().find(|line| line.starts_with("debconf:")).unwrap_or(
                "it is malformed; test the file with `debconf-set-selections --checkonly`",
            );
        Ok(StateResult::failure(format!("Unable to set debconf selections from file: {reason}")))
    })
}

/// Validates one entry of the argument `data`, and returns it as `[question, type, value]`.
fn parse_answer(question: &str, spec: &Value) -> Result<[String; 3], ArgumentError> {
    const TYPES: [&str; 9] = [
        "string",
        "boolean",
        "select",
        "multiselect",
        "password",
        "note",
        "text",
        "title",
        "error",
    ];

    let Some((kind, value)) =
        spec["type"].as_str().filter(|kind| TYPES.contains(kind)).zip(spec.get("value"))
    else {
        return Err(ArgumentError(format!(
            "invalid answer to the question {question}: it needs a `value`, and a `type` that is \
             one of {}",
            TYPES.join(", ")
        )));
    };

    let value =
        if kind == "boolean" { python::is_true(value).to_string() } else { python::text(value) };
    if value.ends_with('\\') {
        return Err(ArgumentError(format!(
            "the value for the question {question} ends with a backslash, which debconf does not \
             support; remove the backslash"
        )));
    }

    Ok([
        checked_word("a debconf question", question, "._-+/:")?,
        kind.into(),
        checked_line(question, &value)?,
    ])
}

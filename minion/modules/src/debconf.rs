//! `debconf.set`: answers to the questions of Debian's packages. A password stands in no result and
//! on no command line.

use crate::words::{line, word};
use crate::{Args, ArgumentError, Found, Host, Looked, State, parameters, python};
use saltern_wire::{Map, Value};

pub(crate) const STATES: &[State] = &[State::new(
    "debconf.set",
    "The questions of a package have these answers, each with type and value.",
    parameters!("name, data, **kwargs"),
    |host, args| Found::or_lacking(set(host, args)),
)];

/// What `debconf-get-selections` prints: owner, question, type and value.
struct Selections(String);

fn set(host: &Host, args: &Args) -> Looked {
    let package = args.word("name", "._-+:")?;
    let data = args.mapping("data")?;
    let answers = data
        .iter()
        .map(|(question, given)| answer(question, given))
        .collect::<Result<Vec<_>, _>>()?;
    if !host.has_tool("debconf-get-selections") {
        return Found::lacking("The package debconf-utils is not installed".into());
    }

    let current =
        host.cached(|| host.output(&host.tool("debconf-get-selections")).map(Selections))?;
    let mut changes = Map::new();
    let mut input = String::new();
    for [question, kind, value] in answers {
        // The package's own template decides about the type.
        let start = format!("{package}\t{question}\t");
        let mut stored = current.0.lines().filter_map(|row| row.strip_prefix(&start));
        if !stored.any(|rest| rest.split_once('\t').unwrap_or_default().1.trim() == value.trim()) {
            input += &format!("{package} {question} {kind} {value}\n");
            changes.insert(
                question,
                if kind == "password" { "(password hidden)".into() } else { value.into() },
            );
        }
    }

    if changes.is_empty() {
        return Found::as_wanted("All specified answers are already set");
    }

    let program = host.tool("debconf-set-selections").stdin(input);
    Found::to_be(
        &format!("The configuration of {package}"),
        "changed",
        changes.into(),
        move |host| host.execute(&program),
    )
}

/// Question, type and value.
fn answer(question: &str, given: &Value) -> Result<[String; 3], ArgumentError> {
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
        given["type"].as_str().filter(|kind| TYPES.contains(kind)).zip(given.get("value"))
    else {
        return Err(ArgumentError(format!(
            "{question} needs a value, and one of the types {}",
            TYPES.join(", ")
        )));
    };

    let value =
        if kind == "boolean" { python::is_true(value).to_string() } else { python::text(value) };
    if value.ends_with('\\') {
        return Err(ArgumentError(format!(
            "the value of {question} ends with a backslash, which debconf cannot take"
        )));
    }

    Ok([word("a question", question, "._-+/:")?, kind.into(), line(question, &value)?])
}

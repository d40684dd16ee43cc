//! Rewrites the arguments of a call for Salt.
//!
//! The master has parsed the arguments once, and has authorized the result (ADR 37). Salt parses
//! positional arguments again: a text such as `runas=root` and a mapping with `__kwarg__` become
//! keywords. Text from an event or a peer could then choose any parameter.
//!
//! **Invariant.** No positional argument that reaches Salt can become a keyword, for any caller.

use saltern_salt_protocol::packed;
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::catalog::{self, Entry, ParameterKind};
use saltern_wire::function::Invocation;
use saltern_wire::plan::DEPLOY;
use saltern_wire::{Map, Value, parameters};

/// The key with which Salt marks a mapping as keyword arguments.
const KEYWORDS_MARK: &str = "__kwarg__";

/// The value that replaces `queue=True`: the number of earlier state runs that a run waits for.
///
/// With `True`, Salt saves the job and ends its process without a return, so that the job looks
/// lost. With a number, the process waits.
pub(super) const QUEUE_LENGTH: u64 = 1000;

/// Rewrites `call` so that Salt gives each argument to the parameter that the catalog gives it to.
///
/// Fails with the reason if that is impossible.
pub(super) fn make_unambiguous(call: &mut Invocation) -> Result<(), String> {
    if let Some(name) = call.keywords.keys().find(|name| name.starts_with("__")) {
        return Err(format!("a stock minion reserves the keyword {name:?} for itself; remove it"));
    }

    if call.arguments.iter().chain(call.keywords.values()).any(has_encoded_bytes) {
        return Err("a stock minion would decode a mapping with `__bytes__`; pass text".into());
    }

    // If `mine_function` is null, false or empty, Salt runs `name`, which was not authorized.
    if call.function == "mine.send"
        && call.mine_send_inner_call().is_none_or(|inner| inner.function.is_empty())
    {
        return Err("mine.send names no function; set mine_function to the name of one".into());
    }

    if let Some(entry) = catalog::find(&call.function) {
        pass_by_name(call, entry)?;
        if entry.has_parameter("test") {
            normalize_test(&mut call.keywords).map_err(|error| error.to_string())?;
        }
    }

    let Some(value) = call.arguments.iter().find(|value| may_become_keyword(value)) else {
        return Ok(());
    };
    Err(format!(
        "a stock minion would read the positional argument {:.80} as a keyword; pass it by the \
         name of its parameter",
        value.to_string()
    ))
}

/// Replaces the functions and keywords of `call` that Salt has in another form.
pub(super) fn adapt(mut call: Invocation) -> Invocation {
    let keywords = &mut call.keywords;

    // The masters order and supersede deployments, so the minion only has to apply the states.
    if call.function == DEPLOY {
        call.function = "state.apply".into();
        keywords.insert("queue".into(), true.into());
    }
    if catalog::is_in_state_module(&call.function)
        && let Some(queue) = keywords.get_mut("queue").filter(|queue| **queue == true)
    {
        *queue = QUEUE_LENGTH.into();
    }

    // Salt writes each chunk straight to `dest`, and fails if that is a directory.
    if call.function == "cp.recv_chunked" {
        keywords.retain(|name, _| name != "name" && name != "sha256");
        keywords.entry("chunk").or_insert(Value::Null);
        keywords.entry("compressed").or_insert(Value::Bool(false));
    }
    call
}

/// Turns positional arguments into keywords, from the first one that is optional or that Salt could
/// misread. The order of optional parameters differs between Salt's releases and providers.
///
/// Changes nothing if an argument has no name. Fails if an argument is passed twice.
fn pass_by_name(call: &mut Invocation, entry: &Entry) -> Result<(), String> {
    let parameters = entry.parameters.get(..call.arguments.len());
    let Some(parameters) = parameters.filter(|all| all.iter().all(|one| one.is_single())) else {
        return Ok(());
    };

    let first = parameters.iter().zip(&call.arguments).position(|(parameter, value)| {
        parameter.form != ParameterKind::Required || may_become_keyword(value)
    });
    let Some(first) = first else { return Ok(()) };

    for (parameter, value) in parameters[first..].iter().zip(call.arguments.drain(first..)) {
        if call.keywords.insert(parameter.name.into(), value).is_some() {
            return Err(format!(
                "argument {} was passed twice; pass it either by position or by name",
                parameter.name
            ));
        }
    }
    Ok(())
}

/// Replaces all spellings of `test` with one boolean. Salt does a dry run for `test=0`, which the
/// masters would record as a real run.
fn normalize_test(keywords: &mut Map) -> Result<(), ArgumentError> {
    let (spellings, others): (Map, Map) = std::mem::take(keywords)
        .into_iter()
        .partition(|(name, _)| name.eq_ignore_ascii_case("test"));
    *keywords = others;

    let args = Args::bind(parameters!("test: any=None"), &[], &spellings)?;
    if let Some(test) = args.optional_flag("test")? {
        keywords.insert("test".into(), test.into());
    }
    Ok(())
}

/// Returns whether a part of `value` would be published as binary data. Salt turns that into text,
/// which no check has seen.
fn has_encoded_bytes(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
        Value::Array(items) => items.iter().any(has_encoded_bytes),
        Value::Object(map) => {
            packed::bytes_of(value).is_some() || map.values().any(has_encoded_bytes)
        }
    }
}

/// Returns whether Salt may read the positional argument `value` as one or more keywords.
fn may_become_keyword(value: &Value) -> bool {
    let Some(text) = value.as_str() else { return value.get(KEYWORDS_MARK).is_some() };
    let Some((name, rest)) = text.split_once('=') else { return false };

    // Python's idea of a letter depends on its version, so any character beyond ASCII counts.
    let continues_name = |c: char| !c.is_ascii() || c.is_alphanumeric() || "_.-".contains(c);
    let is_name = name.starts_with(|c: char| !c.is_ascii() || c.is_alphabetic() || c == '_')
        && name.chars().all(continues_name);
    let is_one_line = !rest.strip_suffix('\n').unwrap_or(rest).contains('\n');
    is_name && is_one_line && !rest.starts_with('=')
}

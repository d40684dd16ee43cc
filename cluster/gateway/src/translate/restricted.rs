//! The further checks for a caller who may not run any command.
//!
//! Permissions were designed for the built-in functions, which accept only the parameters in the
//! catalog, and validate what they put on a program's command line. Salt's functions have more
//! parameters, and often paste their arguments into a command line as they are.
//!
//! A function that is not built in gets its arguments unchecked, as it does through the bridge of a
//! native minion.

use saltern_wire::Value;
use saltern_wire::args::Args;
use saltern_wire::catalog;
use saltern_wire::function::Invocation;

/// The built-in functions whose namesakes in Salt allow more even with plain arguments.
const STRONGER_IN_SALT: [&str; 8] = [
    // These take a program as a plain word.
    "archive.list",
    "archive.tar",
    "git.submodule",
    // This returns the minion's options, which include its pillar.
    "config.items",
    // These store calls that the gateway never sees.
    "beacons.add",
    "beacons.modify",
    "schedule.add",
    "schedule.modify",
];

/// The beginnings of the names of the functions that may get any text. They treat it as data, or
/// run it as a command on a native minion too.
const TAKING_ANY_TEXT: [&str; 17] = [
    "cmd.exec_code",
    "cmd.retcode",
    "cmd.run",
    "cmd.shell",
    "cp.recv_chunked",
    "event.",
    "file.append",
    "file.prepend",
    "file.replace",
    "file.search",
    "file.write",
    "grains.",
    "match.",
    "mine.",
    "pillar.",
    "state.",
    "test.",
];

/// The characters other than letters and digits that a plain word may have.
const PLAIN_PUNCTUATION: &str = "._-/:@+,=*~%";

/// Fails with the reason if Salt could do more for `call` than a native minion would.
pub(super) fn check(call: &Invocation) -> Result<(), String> {
    let Some(what) = excess(call) else { return Ok(()) };
    Err(format!(
        "on a stock minion, {what} needs the permission for cmd.run with any arguments; change \
         the call, or ask an admin for that permission"
    ))
}

/// Names the part of `call` that needs more permission, or returns `None` if no part does.
fn excess(call: &Invocation) -> Option<String> {
    let function = call.function.as_str();
    let Some(entry) = catalog::find(function) else {
        // No native minion runs these, so `state.*` or `saltutil.*` is not meant to allow them.
        let is_only_in_salt =
            catalog::is_in_state_module(function) || saltern_bridge::needs_daemons(function);
        return is_only_in_salt.then(|| function.to_owned());
    };
    if STRONGER_IN_SALT.contains(&function) {
        return Some(function.to_owned());
    }

    let args = match Args::bind(entry.parameters, &call.arguments, &call.keywords) {
        Ok(args) => args,
        Err(error) => return Some(format!("this call of {function} ({error})")),
    };

    // Salt binds the arguments of the inner call by rules of its own.
    if let Some(inner) = call.mine_send_inner_call() {
        if !inner.arguments.is_empty() {
            return Some(format!("a positional argument for {} in {function}", inner.function));
        }
        return excess(&inner);
    }

    if TAKING_ANY_TEXT.iter().any(|prefix| function.starts_with(prefix)) {
        return None;
    }
    if let Some(name) = args.keywords().keys().next() {
        return Some(format!("the argument {name:?} of {function}"));
    }

    // A package manager takes a name with a slash for a package file, whose scripts it would run.
    let allows_slash = function != "pkg.install";
    let mut values = call.arguments.iter().chain(call.keywords.values());
    let value = values.find(|value| !is_plain(value, allows_slash))?;
    Some(format!("the argument {:.80} of {function}", value.to_string()))
}

/// Returns whether no text in `value` can become an option, a second word or shell syntax.
fn is_plain(value: &Value, allows_slash: bool) -> bool {
    let is_plain_text = |text: &str| {
        text.chars().all(|c| c.is_alphanumeric() || PLAIN_PUNCTUATION.contains(c))
            && (allows_slash || !text.contains('/'))
            && !text.split(',').any(|item| item.starts_with('-'))
    };
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
        Value::String(text) => is_plain_text(text),
        Value::Array(items) => items.iter().all(|item| is_plain(item, allows_slash)),
        Value::Object(map) => {
            map.iter().all(|(key, item)| is_plain_text(key) && is_plain(item, allows_slash))
        }
    }
}

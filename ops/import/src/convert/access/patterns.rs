//! Translates the patterns of Salt's access control lists. A translation never matches more than
//! the original does in Salt. An error is a clause with the reason and the remedy.

use saltern_model::access::{CallPattern, Grant, Role};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::{Invocation, check_name};
use saltern_wire::target::Glob;
use saltern_wire::{MinionId, Value};
use std::collections::BTreeMap;

/// The characters that have a special meaning in a glob.
pub(super) const GLOB_SYNTAX: [char; 3] = ['*', '?', '['];

/// The characters that have a special meaning only in a regular expression, apart from the dot.
pub(super) const REGEX_SYNTAX: [char; 7] = ['\\', '^', '$', '|', '(', '+', '{'];

/// Returns the glob for `regex`, which Salt matches against the beginning of a name. A single `.`
/// is taken for a literal dot.
///
/// Fails if `regex` has more than literal text, `.*`, `.+` and anchors.
pub(super) fn to_glob(regex: &str) -> Result<String, String> {
    let is_literal = |each: &char| each.is_alphanumeric() || "_-.@".contains(*each);
    let unsupported = || format!("the regular expression {regex:?} has no glob; list the names");
    let body = regex.strip_prefix('^').unwrap_or(regex);

    let mut glob = String::new();
    let mut rest = body.trim_end_matches('$').chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '.' if rest.next_if_eq(&'*').is_some() => glob.push('*'),
            '.' if rest.next_if_eq(&'+').is_some() => glob.push_str("?*"),
            '\\' => glob.push(rest.next_if(|next| "-.".contains(*next)).ok_or_else(unsupported)?),
            _ if is_literal(&character) => glob.push(character),
            _ => return Err(unsupported()),
        }
    }

    if !body.ends_with('$') && !glob.ends_with('*') {
        glob.push('*');
    }
    Ok(glob)
}

/// Returns the function that `regex` spells out, or `None` if it has a wildcard or is only the name
/// of a module.
pub(super) fn exact_name(regex: &str) -> Option<String> {
    to_glob(&format!("{regex}$")).ok().filter(|name| check_name(name).is_ok())
}

/// Returns the globs of minion ids for the compound `target`.
///
/// Fails unless it consists of globs, `L@` lists and simple `E@` expressions, joined by `or`.
pub(super) fn target_globs(target: &str) -> Result<Vec<String>, String> {
    let unsupported =
        || format!("the target {target:?} is not a list of globs; name its minions by their ids");

    // The masters can tell which minions such a target matches today.
    let uses = |prefixes: &[&str]| prefixes.iter().any(|prefix| target.contains(prefix));
    let advice = format!(
        "list today's ids with `saltern minion list -C '{target}'`, and put them or a glob into \
         `targets`"
    );
    if uses(&["G@", "P@", "S@"]) {
        return Err(format!("a minion chooses its own grains, so they limit no user; {advice}"));
    }
    if uses(&["I@", "J@", "N@"]) {
        return Err(format!("the target {target:?} is not a list of globs; {advice}"));
    }

    let mut globs = Vec::new();
    for term in target.split(" or ").map(str::trim) {
        if term.contains(char::is_whitespace) || term.contains(['(', ')']) {
            return Err(unsupported());
        }
        match term.split_once('@') {
            None => globs.push(term.to_owned()),
            Some(("L", ids)) if !ids.contains(GLOB_SYNTAX) => {
                globs.extend(ids.split(',').map(str::to_owned));
            }
            Some(("E", regex)) => globs.push(to_glob(regex)?),
            Some(_) => return Err(unsupported()),
        }
    }
    Ok(globs)
}

/// Returns whether a name could match both `glob` and the blacklist's `entry`, which Salt tries as
/// a glob and as a regular expression. In doubt, the result is true.
pub(super) fn may_overlap(glob: &str, entry: &str) -> bool {
    if !entry.contains(GLOB_SYNTAX) && !entry.contains(REGEX_SYNTAX) {
        return Glob::new(glob).matches(entry) || Glob::new(&entry.replace('.', "?")).matches(glob);
    }
    if entry.contains('|') {
        return true;
    }

    // Compare the literal beginnings. A quantifier makes the character before it optional.
    let entry = entry.trim_start_matches('^');
    let is_word = |each: &char| each.is_alphanumeric() || *each == '_';
    let mut forbidden: String = entry.chars().take_while(is_word).collect();
    if entry[forbidden.len()..].starts_with(['*', '?', '{']) {
        forbidden.pop();
    }
    let allowed = glob.split(GLOB_SYNTAX).next().unwrap_or_default();
    allowed.starts_with(&forbidden) || (allowed != glob && forbidden.starts_with(allowed))
}

/// Returns the permission to call the glob `function` under Salt's `condition`, which is a mapping
/// with `args` and `kwargs`.
pub(super) fn call_pattern(function: &str, condition: &Value) -> Result<CallPattern, String> {
    let malformed =
        || "its arguments are malformed; give `args` as a list and `kwargs` as a mapping";

    let mut call =
        CallPattern { function: function.into(), args: Vec::new(), kwargs: BTreeMap::new() };
    for (key, value) in condition.as_object().ok_or_else(malformed)? {
        match (key.as_str(), value) {
            ("args", Value::Array(patterns)) => {
                call.args = patterns.iter().map(argument_regex).collect::<Result<_, _>>()?;
            }
            ("kwargs", Value::Object(patterns)) => {
                for (name, pattern) in patterns {
                    call.kwargs.insert(name.clone(), argument_regex(pattern)?);
                }
            }
            _ => return Err(malformed().into()),
        }
    }
    Ok(call)
}

/// Returns the regular expression for Salt's `pattern` of one argument.
///
/// Salt demands that the argument is present, whereas a grant matches a missing one as empty text.
/// The result therefore never matches empty text.
fn argument_regex(pattern: &Value) -> Result<String, String> {
    let text = if pattern.is_null() { Some(".*") } else { pattern.as_str() };
    match text {
        Some(".*") => Ok("(?s).+".into()),
        // Salt matches a boolean in Python's spelling, and a grant matches it as JSON.
        Some(boolean @ ("True" | "False")) => Ok(boolean.to_lowercase()),
        Some(regex) if !differs_from_python(regex) && !allows_missing_argument(regex) => {
            Ok(regex.into())
        }
        Some(_) | None => Err("the pattern of an argument would allow more than in Salt; write \
                               it under `calls` by hand"
            .into()),
    }
}

/// Returns whether `regex` has syntax to which Python gives another meaning: certain escapes, and
/// nested sets and operators within a set.
fn differs_from_python(regex: &str) -> bool {
    let has_operator = |set: &str| ["[", "&&", "--", "~~"].iter().any(|text| set.contains(text));

    // An escaped bracket does not end a set, and neither does one at its beginning.
    let simple = regex.replace(r"\]", "x").replace("[]", "[x").replace("[^]", "[x");
    let mut sets = simple.split(']').filter_map(|part| Some(part.split_once('[')?.1));
    sets.any(has_operator)
        || [r"\<", r"\>", r"\p", r"\P", r"\z"].iter().any(|escape| regex.contains(escape))
}

/// Returns whether a grant with `regex` as the pattern of an argument allows a call without it.
fn allows_missing_argument(regex: &str) -> bool {
    let function = "test.arg";
    let pattern = CallPattern {
        function: function.into(),
        args: vec![regex.into()],
        kwargs: BTreeMap::new(),
    };
    let grant = Grant {
        calls: vec![pattern],
        targets: vec!["*".into()],
        ..Grant::from_role(Role::Operator)
    };

    let minion = MinionId::new("any").ok();
    Invocation::from_words(function, &[])
        .map(|call| DescribedCall::look_up(&call))
        .is_ok_and(|call| grant.may_run("", &call, [minion.as_ref()].into_iter()).is_ok())
}

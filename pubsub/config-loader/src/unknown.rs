//! Finds unknown keys, and tells the operator what to do about them.

use crate::salt::{self, Handling, Role};
use crate::schema::Schema;
use saltern_wire::Value;
use saltern_wire::value::from_yaml;

/// The largest edit distance at which an unknown configuration key is taken for a typo of a known
/// one.
const TYPO_DISTANCE_MAX: usize = 3;

/// Returns the unknown top-level keys of a YAML document, each with its line number.
///
/// Returns no keys if the document is not a valid YAML mapping.
pub(crate) fn find<S: Schema>(text: &str) -> Vec<(usize, String)> {
    let Ok(Value::Object(document)) = from_yaml(text) else { return Vec::new() };

    let mut unknown = Vec::new();
    for name in document.keys() {
        if !S::keys().any(|key| key.name == name.as_str()) {
            unknown.push((line_of_key(text, name), name.clone()));
        }
    }
    unknown
}

/// Returns the number of the line that begins with `key`, or 1 if there is none.
fn line_of_key(text: &str, key: &str) -> usize {
    let begins_with_key = |line: &str| line.split(':').next().map(str::trim_end) == Some(key);
    text.lines().position(begins_with_key).map_or(1, |index| index + 1)
}

/// Returns a message of one line that says what to do about the unknown `key`.
pub(crate) fn explain<S: Schema>(key: &str) -> String {
    if let Some(message) = S::explain_unknown_key(key) {
        return message;
    }

    // A quoted YAML key may contain line breaks.
    let shown = key.escape_debug();
    if let Some(advice) = advice_on_salt_key(S::ROLE, key) {
        return format!("`{shown}` {advice}");
    }

    match nearest_key(key, S::keys().map(|known| known.name)) {
        Some(name) => format!("unknown key `{shown}`; did you mean `{name}`?"),
        None => format!(
            "unknown key `{shown}`; move it under `salt_options` if modules or templates read it, \
             or see reference/configuration.md in the documentation"
        ),
    }
}

/// Returns the one of the `known` keys of which `key` is probably a typo, if there is one.
pub fn nearest_key<'a>(key: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let (distance, name) = known.map(|name| (strsim::levenshtein(key, name), name)).min()?;

    // A few edits turn any short word into another.
    (distance <= TYPO_DISTANCE_MAX.min(key.len() / 2)).then_some(name)
}

/// Returns the rest of a sentence that begins with `key`, if the key is one of Salt's. The advice
/// is to remove the key only if that cannot change what hosts get.
fn advice_on_salt_key(role: Role, key: &str) -> Option<String> {
    let row = salt::classify(role, key)?;
    let consequence = row.consequence;
    Some(match row.handling {
        Handling::Same => return None,
        Handling::CliDefault => "is a Salt option; move it under `cli_defaults`".to_owned(),
        Handling::SaltOption | Handling::Kept => {
            "is a Salt option; move it under `salt_options`".to_owned()
        }
        Handling::Rewritten => format!("is a Salt option that has another form; {consequence}"),
        Handling::NotNeeded => {
            format!("is a Salt option that is not needed; remove it, because {consequence}")
        }
        Handling::Differs | Handling::Unsupported => {
            format!("is a Salt option that is not supported: {consequence}")
        }
    })
}

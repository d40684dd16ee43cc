//! Limits, parsing and display of the JSON values that come from operators and minions.
//!
//! Arguments, returns, grains and mine values pass through many components, each of which wraps
//! them in further structure. Their depth is limited where they enter the system, so that every
//! component can parse a value that was accepted.

mod parse;
mod python;

pub use crate::decoder::yaml::{deserialize_yaml_value, from_yaml};
pub use parse::{TooComplex, from_word};
pub use python::{quoted, repr};

use crate::Value;
use crate::limits::{RETURN_DEPTH_MAX, VALUE_DEPTH_MAX};
use serde::{Deserialize, Serialize};

/// The text that replaces a secret in output.
pub const MASK: &str = "(secret)";

/// The error for a value whose lists and mappings nest too deeply. It holds the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "a value exceeds the limit of {0} levels of nested lists and mappings; flatten it, or pass it \
     as a string"
)]
pub struct TooDeep(usize);

/// Checks the nesting depth of arguments, grains or mine values.
///
/// Fails if any of `values` nests deeper than [`VALUE_DEPTH_MAX`].
pub fn check_depth<'a>(values: impl IntoIterator<Item = &'a Value>) -> Result<(), TooDeep> {
    let all_fit = values.into_iter().all(|value| is_within_depth(value, VALUE_DEPTH_MAX));
    if all_fit { Ok(()) } else { Err(TooDeep(VALUE_DEPTH_MAX)) }
}

/// Checks the nesting depth of a job's return value.
///
/// Fails if it nests deeper than [`RETURN_DEPTH_MAX`].
pub fn check_return_depth(value: &Value) -> Result<(), TooDeep> {
    if is_within_depth(value, RETURN_DEPTH_MAX) { Ok(()) } else { Err(TooDeep(RETURN_DEPTH_MAX)) }
}

/// Returns whether `value` has at most `levels_left` levels of lists and mappings.
fn is_within_depth(value: &Value, levels_left: usize) -> bool {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
        Value::Array(items) => {
            levels_left > 0 && items.iter().all(|item| is_within_depth(item, levels_left - 1))
        }
        Value::Object(fields) => {
            levels_left > 0 && fields.values().all(|field| is_within_depth(field, levels_left - 1))
        }
    }
}

/// Returns whether `character` is invisible or changes where other characters appear. Code that
/// displays untrusted text replaces such characters.
///
/// These are control characters, directional marks (Unicode annex 9), zero-width joiners and
/// spaces, and other formatting characters.
pub fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{061C}'
                | '\u{200B}'..='\u{200F}'
                | '\u{2028}'..='\u{202E}'
                | '\u{2060}'..='\u{206F}'
                | '\u{FEFF}'
                | '\u{FFF9}'..='\u{FFFB}'
                | '\u{E0000}'..='\u{E007F}'
        )
}

/// Replaces every invisible character in `text`, except tabs, with `?`. This keeps a minion's
/// return from controlling the operator's terminal or disguising itself as other text.
pub fn sanitize(text: &str) -> String {
    text.chars()
        .map(|character| if is_hidden(character) && character != '\t' { '?' } else { character })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_nest_up_to_the_limit_and_no_deeper() {
        let deep =
            |depth: usize| (0..depth).fold(Value::from(1), |inner, _| Value::Array(vec![inner]));
        assert_eq!(check_depth([&deep(VALUE_DEPTH_MAX), &Value::Null]), Ok(()));
        assert_eq!(
            check_depth([&Value::Null, &deep(VALUE_DEPTH_MAX + 1)]),
            Err(TooDeep(VALUE_DEPTH_MAX))
        );
        assert_eq!(
            check_return_depth(&deep(RETURN_DEPTH_MAX)),
            Ok(()),
            "a return may nest deeper, because it can wrap an accepted argument"
        );
        assert_eq!(check_return_depth(&deep(RETURN_DEPTH_MAX + 1)), Err(TooDeep(RETURN_DEPTH_MAX)));
    }
}

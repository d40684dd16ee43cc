//! What values of operators and minions may be, and how they are shown.
//!
//! Arguments, returns, grains and mine values pass through many readers, each of which wraps them
//! in something of its own. They are bounded where they come in, so that whatever was taken can be
//! read by all of them.

mod python;
mod read;

pub use python::{quoted, repr};
pub use read::{TooComplex, from_word, from_yaml};

use crate::Value;
use crate::limits::{RETURN_DEPTH_MAX, VALUE_DEPTH_MAX};

/// A value nests deeper than it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a value nests deeper than {0} lists and mappings: flatten it, or pass it as text")]
pub struct TooDeep(usize);

/// Refuses arguments, grains and mine values of which one nests deeper than [`VALUE_DEPTH_MAX`].
pub fn check_depth<'a>(values: impl IntoIterator<Item = &'a Value>) -> Result<(), TooDeep> {
    let all_fit = values.into_iter().all(|value| fits(value, VALUE_DEPTH_MAX));
    if all_fit { Ok(()) } else { Err(TooDeep(VALUE_DEPTH_MAX)) }
}

/// Refuses a return that nests deeper than [`RETURN_DEPTH_MAX`].
pub fn check_return_depth(value: &Value) -> Result<(), TooDeep> {
    if fits(value, RETURN_DEPTH_MAX) { Ok(()) } else { Err(TooDeep(RETURN_DEPTH_MAX)) }
}

fn fits(value: &Value, left: usize) -> bool {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
        Value::Array(items) => left > 0 && items.iter().all(|item| fits(item, left - 1)),
        Value::Object(fields) => left > 0 && fields.values().all(|field| fits(field, left - 1)),
    }
}

/// Whether a letter cannot be seen, or makes others appear elsewhere: controls, marks of direction
/// (Unicode annex 9), joiners and spaces without width, and what is no letter. Code that displays
/// untrusted text replaces them.
pub fn is_hidden(letter: char) -> bool {
    letter.is_control()
        || matches!(
            letter,
            '\u{061C}' | '\u{200B}'..='\u{200F}' | '\u{2028}'..='\u{202E}' | '\u{2060}'..='\u{206F}' | '\u{FEFF}'
                | '\u{FFF9}'..='\u{FFFB}' | '\u{E0000}'..='\u{E007F}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_taken_nests_as_deep_as_the_limit_and_no_deeper() {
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
            "what was taken comes back wrapped"
        );
        assert_eq!(check_return_depth(&deep(RETURN_DEPTH_MAX + 1)), Err(TooDeep(RETURN_DEPTH_MAX)));
    }
}

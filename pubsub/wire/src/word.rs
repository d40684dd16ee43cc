//! Plain words: texts that have no syntax in a target, a path, YAML or a command line.

use crate::limits::LABEL_BYTES_MAX;

/// The error for a text that is not a plain word.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{shown:?} is no {what}: use up to {LABEL_BYTES_MAX} of a-z A-Z 0-9 . \
     _ - and /, a letter or digit first"
)]
pub struct WordError {
    /// The beginning of the rejected text.
    shown: String,
    /// The purpose of the word, such as "name of a label".
    what: String,
}

/// Checks the name of a secret, or the name or value of a label. `what` says which, for the
/// message.
///
/// Fails if `word` is too long, or would need quoting in a target, a path or YAML.
pub fn check_word(what: &str, word: &str) -> Result<(), WordError> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    if is_plain && word.starts_with(char::is_alphanumeric) && word.len() <= LABEL_BYTES_MAX {
        return Ok(());
    }

    Err(WordError { shown: word.chars().take(80).collect(), what: what.to_owned() })
}

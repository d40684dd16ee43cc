//! Validation of plain words: strings without characters that have a special meaning in a target, a
//! path, YAML or a command line.

use crate::limits::LABEL_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The error for a string that is not a plain word, as defined by [`check_word`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "invalid {what} {shown:?}; use up to {LABEL_BYTES_MAX} characters from a-z, A-Z, 0-9, '.', \
     '_', '-' and '/', starting with a letter or digit"
)]
pub struct WordError {
    /// The beginning of the rejected text.
    shown: String,
    /// The purpose of the word.
    what: WordKind,
}

/// The purpose of a plain word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the phrase of a variant documents it")]
pub enum WordKind {
    SecretName,
    LabelName,
    LabelValue,
    Grain,
    SavedCommandName,
}

impl fmt::Display for WordKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::SecretName => "secret name",
            Self::LabelName => "label name",
            Self::LabelValue => "label value",
            Self::Grain => "grain",
            Self::SavedCommandName => "name of a saved job",
        })
    }
}

/// Checks that `word` is a plain word, as required for the name of a secret and for the name or
/// value of a label. `what` describes the word's purpose in the error message.
///
/// Fails if `word` is too long, or would need quoting in a target, a path or YAML.
pub fn check_word(what: WordKind, word: &str) -> Result<(), WordError> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    if is_plain && word.starts_with(char::is_alphanumeric) && word.len() <= LABEL_BYTES_MAX {
        return Ok(());
    }

    Err(WordError { shown: word.chars().take(80).collect(), what })
}

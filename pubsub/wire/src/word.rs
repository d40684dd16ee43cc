//! Plain words: texts that have no syntax in a target, a path, YAML or a command line.

use crate::limits::LABEL_BYTES_MAX;

/// Checks the name of a secret, or the name or value of a label. None of them needs quoting in a target, a path or YAML.
pub fn check_word(what: &str, word: &str) -> Result<(), String> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    if is_plain && word.starts_with(char::is_alphanumeric) && word.len() <= LABEL_BYTES_MAX {
        return Ok(());
    }
    let shown: String = word.chars().take(80).collect();
    Err(format!(
        "{shown:?} is no {what}: use up to {LABEL_BYTES_MAX} of a-z A-Z 0-9 . _ - and /, a letter or digit first"
    ))
}

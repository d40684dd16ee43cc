//! The names of the returners that a job asks for, as in Salt's `--return` (ADR 81).

use crate::Value;

/// The maximum number of returners. The leader keeps a connection and a batch for each.
pub const RETURNERS_MAX: usize = 32;

/// The maximum length of a returner's name and of its module's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The reason why the names of returners are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReturnerNameError {
    /// A name is empty or too long, or has a character that is not allowed.
    #[error(
        "invalid returner name {name:?}; use 1 to {NAME_BYTES_MAX} letters, digits, '_' or '-'"
    )]
    Invalid {
        /// The first 80 characters of the name.
        name: String,
    },
    /// A value is neither text nor a list of texts.
    #[error("{shown} does not name a returner; specify a name or a list of names")]
    NotText {
        /// The first 80 characters of the value, as JSON.
        shown: String,
    },
    /// There are more than [`RETURNERS_MAX`] names.
    #[error("there are more than {RETURNERS_MAX} returners; remove some")]
    TooMany,
}

/// Checks that `name` can be the name of a returner or of its module.
///
/// Fails with a message that names the value and the remedy.
pub fn check_name(name: &str) -> Result<(), ReturnerNameError> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(ReturnerNameError::Invalid { name: format!("{name:.80}") })
}

/// Parses the value of `--return`, `ret` or `returner`: names separated by commas, a list of names,
/// or null. Returns each name once.
///
/// Fails if a name is invalid or if there are more than [`RETURNERS_MAX`].
pub fn parse_names(value: &Value) -> Result<Vec<String>, ReturnerNameError> {
    let mut names: Vec<String> = Vec::new();
    for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
        let text = item.as_str().or(item.is_null().then_some("")).ok_or_else(|| {
            let shown = format!("{:.80}", item.to_string());
            ReturnerNameError::NotText { shown }
        })?;

        for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            check_name(name)?;
            if !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
            check_count(names.len())?;
        }
    }
    Ok(names)
}

/// Fails if `count` returners are more than [`RETURNERS_MAX`].
pub fn check_count(count: usize) -> Result<(), ReturnerNameError> {
    if count > RETURNERS_MAX {
        return Err(ReturnerNameError::TooMany);
    }
    Ok(())
}

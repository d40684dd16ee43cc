//! Reads keys from environment variables and flags, whose values are plain text.

use crate::error::{ConfigLoadError, TextValueError};
use crate::key::ValueType;
use crate::schema::Schema;
use crate::unknown;
use serde_json::{Value, json};

/// Reads configuration keys from the environment variables that begin with the program's prefix. An
/// empty variable counts as unset.
///
/// Fails if a variable names no key or has an invalid value.
pub fn read_environment<S: Schema>(
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<S, ConfigLoadError> {
    let mut merged = S::default();
    for (name, text) in variables {
        let Some(key) = name.strip_prefix(S::VARIABLE_PREFIX) else { continue };
        if text.is_empty() || S::RESERVED_VARIABLES.contains(&name.as_str()) {
            continue;
        }

        match read_key(&key.to_ascii_lowercase(), &text) {
            Ok(keys) => merged = S::merge(merged, keys),
            Err(cause) => return Err(ConfigLoadError::Environment { name, cause }),
        }
    }
    Ok(merged)
}

/// Builds a configuration from command-line flags, given as pairs of a configuration key and its
/// value.
///
/// Fails with [`ConfigLoadError::Flag`] if a value is invalid.
pub fn read_flags<S: Schema>(flags: &[(&str, &str)]) -> Result<S, ConfigLoadError> {
    let mut merged = S::default();
    for (key, text) in flags {
        match read_key(key, text) {
            Ok(keys) => merged = S::merge(merged, keys),
            Err(cause) => return Err(ConfigLoadError::Flag { name: flag_name(key), cause }),
        }
    }
    Ok(merged)
}

/// Returns the flag that sets `key`, such as `--data-dir` for `data_dir`.
pub fn flag_name(key: &str) -> String {
    format!("--{}", key.replace('_', "-"))
}

/// Returns a configuration in which only the key `name` is set, to the value parsed from `text`.
fn read_key<S: Schema>(name: &str, text: &str) -> Result<S, TextValueError> {
    let Some(key) = S::keys().find(|key| key.name == name) else {
        return Err(TextValueError::UnknownKey(unknown::explain::<S>(name)));
    };

    // Deserialize the value, so that it passes the same checks as a value in a file.
    let value = parse_value(key.value_type, text)?;
    serde_json::from_value(json!({ name: value })).map_err(TextValueError::Invalid)
}

/// Converts `text` to a value of the given type.
fn parse_value(value_type: ValueType, text: &str) -> Result<Value, TextValueError> {
    match value_type {
        ValueType::Text | ValueType::Path | ValueType::TextOrList => Ok(text.into()),
        ValueType::Integer | ValueType::PortOrMapping => match text.trim().parse::<u64>() {
            Ok(number) => Ok(number.into()),
            Err(_) => Err(TextValueError::NotInteger(text.into())),
        },
        ValueType::Boolean => match text.trim().parse::<bool>() {
            Ok(boolean) => Ok(boolean.into()),
            Err(_) => Err(TextValueError::NotBoolean(text.into())),
        },
        ValueType::List | ValueType::Mapping => Err(TextValueError::FileOnly),
    }
}

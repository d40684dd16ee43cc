//! Returners, which copy events, jobs and returns to a system outside the cluster (ADR 81).
//!
//! A returner is an automation whose cursor follows the event log. The leader writes to the
//! destination, so minions need neither a route to it nor its password.

mod config;
mod option_error;
pub mod plain;
pub mod postgres;

pub use config::BUILT_IN;
pub(super) use config::{parse, write};
pub use option_error::OptionError;

use super::{AutomationId, DefinitionKind};
use saltern_wire::returner::{ReturnerNameError, check_count, check_name};
use saltern_wire::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The key with which an option names a secret instead of a value, as in `{secret: NAME}`.
const SECRET_KEY: &str = "secret";

/// The definition of a returner. Its name is the name of its automation.
///
/// Besides what the fields select, it gets the returns of the jobs that name it (`--return`).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Returner {
    /// The name of the module that writes to the destination, such as `pgjsonb`.
    pub module: String,
    /// The module's options. A value of the form `{"secret": NAME}` stands for that secret's value.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub options: Map,
    /// The events that the returner gets (`event_return`), or `None` if it gets none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<EventSelection>,
    /// Whether the returner gets every job and every return (`master_job_cache`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job_cache: bool,
}

/// The tags of the events that a returner gets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventSelection {
    /// The globs of which a tag must match one. An empty list selects every tag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub whitelist: Vec<String>,
    /// The globs of which a tag must match none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blacklist: Vec<String>,
}

impl Returner {
    /// Returns the names of the secrets that the options use.
    pub fn secrets(&self) -> Vec<&str> {
        let mut names = Vec::new();
        let mut unvisited: Vec<&Value> = self.options.values().collect();
        while let Some(value) = unvisited.pop() {
            match (secret_name(value), value) {
                (Some(name), _) => names.push(name),
                (None, Value::Object(fields)) => unvisited.extend(fields.values()),
                (None, Value::Array(items)) => unvisited.extend(items),
                (None, _) => {}
            }
        }
        names
    }

    /// Returns the options with each `{"secret": NAME}` replaced by `value_of(NAME)`.
    pub fn options_with(&self, value_of: &dyn Fn(&str) -> String) -> Map {
        replace_secrets(&self.options, value_of)
    }
}

fn replace_secrets(fields: &Map, value_of: &dyn Fn(&str) -> String) -> Map {
    fields.iter().map(|(key, value)| (key.clone(), replace_in(value, value_of))).collect()
}

fn replace_in(value: &Value, value_of: &dyn Fn(&str) -> String) -> Value {
    match (secret_name(value), value) {
        (Some(name), _) => value_of(name).into(),
        (None, Value::Object(fields)) => replace_secrets(fields, value_of).into(),
        (None, Value::Array(items)) => {
            items.iter().map(|item| replace_in(item, value_of)).collect()
        }
        (None, plain) => plain.clone(),
    }
}

/// Returns `NAME` if `value` has the form `{"secret": NAME}`.
pub fn secret_name(value: &Value) -> Option<&str> {
    value.as_object().filter(|fields| fields.len() == 1)?.get(SECRET_KEY)?.as_str()
}

/// Returns whether the option `name` holds a password, and must therefore name a secret.
pub fn is_password_option(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words = ["pass", "passwd", "password", "token", "secret", "apikey", "authorization"];
    name.rsplit(['_', '.', '-']).next().is_some_and(|last| words.contains(&last))
        || name.replace('-', "_").ends_with("api_key")
}

/// Returns the name of the automation for the returner `name`.
pub fn id_of(name: &str) -> AutomationId {
    AutomationId(name.to_owned())
}

/// The reason why a job cannot use the returners that it names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NamedReturnerError {
    /// A name is invalid, or there are too many.
    #[error(transparent)]
    Name(#[from] ReturnerNameError),
    /// No returner has the name.
    #[error(
        "the returner {name} is not defined; see `saltern automation list --kind returner`, or \
         define it with the key `returner.{name}` in the file for `saltern automation push`"
    )]
    Undefined {
        /// The name.
        name: String,
    },
}

/// Checks the returners that a job names. `kind_of` returns the kind of the automation with a name.
///
/// Fails with a message that names the first one that is not defined.
pub fn check_defined(
    names: &[String],
    kind_of: impl Fn(&str) -> Option<DefinitionKind>,
) -> Result<(), NamedReturnerError> {
    check_count(names.len())?;
    for name in names {
        check_name(name)?;
        if !matches!(kind_of(name), Some(DefinitionKind::Returner(_))) {
            return Err(NamedReturnerError::Undefined { name: name.clone() });
        }
    }
    Ok(())
}

/// Validates the options of `returner`, if its module is built in.
fn check_options(returner: &Returner) -> Result<(), String> {
    match postgres::Columns::of_module(&returner.module) {
        Some(columns) => {
            let options = returner.options_with(&|_| SECRET_KEY.to_owned());
            postgres::Options::parse(columns, &options).map(drop).map_err(|error| error.to_string())
        }
        None => plain::check(returner),
    }
}

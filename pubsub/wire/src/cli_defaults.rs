//! The options of Salt's configuration that are defaults for the flags of its commands.
//!
//! The cluster's setting `cli_defaults` holds them for `salt` and `salt-run`, and the minion's key
//! of that name for `salt-call`. An option has no effect other than that of its flag.

use crate::batch::BatchSize;
use crate::lowstate::text_of;
use crate::{Map, Value};

/// The longest time that an option can name, in seconds. It is the limit of `--timeout`.
const SECONDS_MAX: u32 = 86_400;

/// The values of `--out`.
const OUTPUTTERS: &str = "nested highstate json yaml txt raw pprint newline_values_only quiet";

/// The values of `--state-output`.
const STATE_OUTPUTS: &str =
    "full terse mixed changes filter full_id terse_id mixed_id changes_id filter_id";

/// Each option's name in Salt's configuration, its long flag, and its values.
pub const OPTIONS: &[(&str, &str, Values)] = &[
    ("async", "async", Values::Switch(true)),
    ("batch", "batch", Values::BatchSize),
    ("batch_safe_limit", "batch-safe-limit", Values::Integer(0, u32::MAX)),
    ("batch_safe_size", "batch-safe-size", Values::BatchSize),
    ("batch_wait", "batch-wait", Values::Seconds),
    ("cli_summary", "summary", Values::Switch(true)),
    ("color", "no-color", Values::Switch(false)),
    ("failhard", "failhard", Values::Switch(true)),
    ("force_color", "force-color", Values::Switch(true)),
    ("no_color", "no-color", Values::Switch(true)),
    ("output", "out", Values::OneOf(OUTPUTTERS)),
    ("output_indent", "out-indent", Values::Integer(-1, 64)),
    ("retcode_passthrough", "retcode-passthrough", Values::Switch(true)),
    ("show_jid", "show-jid", Values::Switch(true)),
    ("show_timeout", "hide-timeout", Values::Switch(false)),
    ("state_compress_ids", "state-compress-ids", Values::Switch(true)),
    ("state_output", "state-output", Values::OneOf(STATE_OUTPUTS)),
    ("state_output_diff", "output-diff", Values::Switch(true)),
    ("state_output_pct", "state-output-pct", Values::Switch(true)),
    ("state_verbose", "state-verbose", Values::OneOf("true false")),
    ("static", "static", Values::Switch(true)),
    ("subset", "subset", Values::Integer(1, u32::MAX)),
    ("timeout", "timeout", Values::Integer(1, SECONDS_MAX)),
    ("verbose", "verbose", Values::Switch(true)),
];

/// The values that an option can have.
#[derive(Debug, Clone, Copy)]
pub enum Values {
    /// A boolean whose flag takes no value. The flag is passed if the option equals this field:
    /// `color: false` gives `--no-color`.
    Switch(bool),
    /// A whole number from the first bound to the second.
    Integer(i64, u32),
    /// A number of seconds, which may have a fraction.
    Seconds,
    /// A number of minions, or a percentage.
    BatchSize,
    /// One of these words, which are separated by spaces.
    OneOf(&'static str),
}

/// The error for an option that no command obeys, or for a value that its flag does not take.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDefault(String);

/// Checks every option in `defaults`. Fails like [`to_flag`].
pub fn check(defaults: &Map) -> Result<(), InvalidDefault> {
    defaults.iter().try_for_each(|(name, value)| to_flag(name, value).map(drop))
}

/// Returns the word of a command line, such as `--timeout=30`, that gives the option `name` its
/// `value`. Returns `None` if the value needs no flag.
///
/// Fails if there is no such option, or if the value is invalid.
pub fn to_flag(name: &str, value: &Value) -> Result<Option<String>, InvalidDefault> {
    let Some((_, flag, values)) = OPTIONS.iter().find(|(known, ..)| *known == name) else {
        let names: Vec<&str> = OPTIONS.iter().map(|(name, ..)| *name).collect();
        return Err(InvalidDefault(format!("unknown option {name:?}; use {}", names.join(", "))));
    };

    let text = text_of(value);
    let (is_valid, expected) = match *values {
        Values::Switch(meaning) if value.is_boolean() => {
            return Ok((*value == meaning).then(|| format!("--{flag}")));
        }
        Values::Switch(_) => (false, "true or false".into()),
        Values::Integer(min, max) => (
            text.parse::<i64>().is_ok_and(|number| (min..=i64::from(max)).contains(&number)),
            format!("a whole number from {min} to {max}"),
        ),
        Values::Seconds => (
            value.as_f64().is_some_and(|seconds| (0.0..=f64::from(SECONDS_MAX)).contains(&seconds)),
            format!("a number of seconds from 0 to {SECONDS_MAX}"),
        ),
        Values::BatchSize => (text.parse::<BatchSize>().is_ok(), "a number or a percentage".into()),
        Values::OneOf(words) => {
            (words.split(' ').any(|word| word == text), words.replace(' ', ", "))
        }
    };

    if !is_valid {
        return Err(InvalidDefault(format!("`{name}` cannot be {value}; use {expected}")));
    }
    Ok(Some(format!("--{flag}={text}")))
}

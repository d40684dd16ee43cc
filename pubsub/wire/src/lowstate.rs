//! Reads the options of a Salt command that is written as a mapping, which Salt calls a lowstate.
//!
//! Reaction files and the requests of salt-api have this form. Each function removes the options
//! that it reads, so that the caller can refuse those that remain.

use crate::function::Invocation;
use crate::target::{Target, TargetError, TargetKind};
use crate::{Map, Value};

/// The key that marks a mapping among the positional arguments as keyword arguments.
pub const KEYWORDS_MARK: &str = "__kwarg__";

/// The maximum number of items in an `arg` whose strings are read as words. Finding the keywords
/// among them takes quadratic time.
const ARGUMENTS_MAX: usize = 1000;

/// The reason why an option is invalid. Values are given as JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LowstateError {
    /// `tgt_type` is unknown.
    #[error(transparent)]
    TargetKind(#[from] TargetError),
    /// `tgt` is missing or has the wrong type.
    #[error(
        "a job needs a string as tgt, but got {0}; put the target in quotes, or set `tgt_type: \
         list` for a list of ids"
    )]
    NoTarget(String),
    /// The arguments are given in two styles.
    #[error("`args` cannot be combined with `arg` or `kwarg`; use one style")]
    MixedStyles,
    /// The keyword arguments are not a mapping.
    #[error("expected `name: value` but got {0}; put positional arguments under arg")]
    NotKeywords(String),
    /// `arg` is not a list.
    #[error("`arg` must be a list, but is {0}; put a dash before each argument")]
    NotList(String),
    /// `arg` has too many items.
    #[error("`arg` has more than {max} items; pass them as one list", max = ARGUMENTS_MAX)]
    TooManyArguments,
    /// The named option is not a positive integer.
    #[error("invalid {0} {1}; use a whole number above 0")]
    Count(&'static str, String),
    /// The named option or keyword argument is repeated.
    #[error("the call gives {0} twice; remove one of them")]
    Twice(String),
}

impl From<LowstateError> for String {
    fn from(error: LowstateError) -> Self {
        error.to_string()
    }
}

/// Takes `tgt`, `tgt_type` and `delimiter` from `options`. Fails if they make no target.
pub fn take_target(options: &mut Map) -> Result<Target, LowstateError> {
    let kind = match options.shift_remove("tgt_type") {
        Some(name) => TargetKind::parse(&text_of(&name))?,
        None => TargetKind::Glob,
    };
    let delimiter = options.shift_remove("delimiter").map(|delimiter| text_of(&delimiter));

    // Salt also takes a compound target as a list, with which an event could supply operators.
    let target = options.shift_remove("tgt").unwrap_or_default();
    let items: Option<Vec<&str>> =
        target.as_array().and_then(|items| items.iter().map(Value::as_str).collect());
    let expression = match (target.as_str(), items) {
        (Some(expression), _) => expression.to_owned(),
        (None, Some(items)) if kind == TargetKind::List => items.join(","),
        (None, _) => return Err(LowstateError::NoTarget(target.to_string())),
    };
    Ok(Target { kind, expression, delimiter })
}

/// Takes the function's arguments from `options`: either `args`, or `arg` and `kwarg`.
///
/// Fails if they have the wrong type, or repeat a keyword.
pub fn take_arguments(function: &str, options: &mut Map) -> Result<Invocation, LowstateError> {
    let mut call = Invocation { function: function.into(), ..Invocation::default() };
    let [args, arg, kwarg] = ["args", "arg", "kwarg"]
        .map(|name| options.shift_remove(name).filter(|value| !value.is_null()));
    if args.is_some() && (arg.is_some() || kwarg.is_some()) {
        return Err(LowstateError::MixedStyles);
    }

    if let Some(keywords) = args.or(kwarg) {
        let maps = keywords.as_array().map_or(std::slice::from_ref(&keywords), Vec::as_slice);
        for map in maps {
            let entries =
                map.as_object().ok_or_else(|| LowstateError::NotKeywords(map.to_string()))?;
            add_all(&mut call.keywords, entries.clone())?;
        }
    }

    let Some(arg) = arg else { return Ok(call) };
    let items = arg.as_array().ok_or_else(|| LowstateError::NotList(arg.to_string()))?;
    for item in items {
        match item.as_object().filter(|map| map.contains_key(KEYWORDS_MARK)) {
            Some(keywords) => {
                let mut keywords = keywords.clone();
                keywords.shift_remove(KEYWORDS_MARK);
                add_all(&mut call.keywords, keywords)?;
            }
            None => call.arguments.push(item.clone()),
        }
    }
    Ok(call)
}

/// Fails if a client's `arguments` are too many to look for `NAME=VALUE` among them.
pub fn check_argument_count(arguments: &[Value]) -> Result<(), LowstateError> {
    if arguments.len() > ARGUMENTS_MAX { Err(LowstateError::TooManyArguments) } else { Ok(()) }
}

/// Takes the positive integer `name` from `options`, if it is there. Fails for any other value.
pub fn take_count(options: &mut Map, name: &'static str) -> Result<Option<u32>, LowstateError> {
    let Some(value) = options.shift_remove(name) else { return Ok(None) };
    let count = text_of(&value).parse::<u32>().ok();
    let count = count.filter(|count| *count > 0);
    count.map(Some).ok_or_else(|| LowstateError::Count(name, value.to_string()))
}

/// Adds `entries` to `map`. Fails if a key is there already.
pub fn add_all(
    map: &mut Map,
    entries: impl IntoIterator<Item = (String, Value)>,
) -> Result<(), LowstateError> {
    for (key, value) in entries {
        if map.insert(key.clone(), value).is_some() {
            return Err(LowstateError::Twice(key));
        }
    }
    Ok(())
}

/// Returns a string as it is, and any other value as JSON.
pub fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

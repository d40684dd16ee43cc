//! Reads the options of a beacon one by one, so that those that are left over can be refused.

use super::ON_CHANGE_ONLY;
use crate::python::Regex;
use saltern_wire::{Map, Value};
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::time::Duration;

/// The options of a beacon, or of one of its items, that have not been taken yet.
#[derive(Default)]
pub(super) struct Options {
    remaining: Map,
    /// The start of the full name of each option, such as `services.nginx.`.
    prefix: String,
    /// The options that the parser has asked for, which an error about an unknown one lists.
    known: Vec<&'static str>,
}

impl Options {
    /// Merges Salt's list of mappings. As in Salt, the last value of a repeated option counts.
    pub(super) fn from_list(items: &[Value]) -> Self {
        let remaining = items.iter().filter_map(Value::as_object).flat_map(Map::clone).collect();
        Self { remaining, ..Self::default() }
    }

    /// Reads the options of the item `name` in the option `parent`. Null stands for no options.
    ///
    /// Fails if `value` is neither a mapping nor null.
    pub(super) fn of_item(parent: &str, name: &str, value: &Value) -> Result<Self, String> {
        if !value.is_object() && !value.is_null() {
            return Err(format!("{parent}.{name} is {value}; use a mapping of options"));
        }
        let remaining = value.as_object().cloned().unwrap_or_default();
        Ok(Self { remaining, prefix: format!("{parent}.{name}."), known: Vec::new() })
    }

    /// Returns whether the option `key` is set and has not been taken.
    pub(super) fn contains(&self, key: &str) -> bool {
        self.remaining.contains_key(key)
    }

    /// Takes the option `key`. Returns `None` if it is absent or null.
    ///
    /// Fails if the value is not a `T`. `expected` describes a valid value.
    pub(super) fn take<T: DeserializeOwned>(
        &mut self,
        key: &'static str,
        expected: &str,
    ) -> Result<Option<T>, String> {
        self.known.push(key);
        let value = self.remaining.shift_remove(key).unwrap_or_default();
        serde_json::from_value(value.clone())
            .map_err(|_| format!("{}{key} is {value}; use {expected}", self.prefix))
    }

    /// Takes the option `key`. Fails if it is absent or not a `T`.
    pub(super) fn require<T: DeserializeOwned>(
        &mut self,
        key: &'static str,
        expected: &str,
    ) -> Result<T, String> {
        let value = self.take(key, expected)?;
        value.ok_or_else(|| format!("{}{key} is missing; set it to {expected}", self.prefix))
    }

    /// Takes the boolean option `key`, or returns `default` if it is absent.
    pub(super) fn flag(&mut self, key: &'static str, default: bool) -> Result<bool, String> {
        Ok(self.take(key, "True or False")?.unwrap_or(default))
    }

    /// Takes the option `key`, which is a number of seconds.
    pub(super) fn seconds(&mut self, key: &'static str) -> Result<Option<Duration>, String> {
        let seconds: Option<f64> = self.take(key, "a number of seconds")?;
        let convert = |seconds: f64| {
            Duration::try_from_secs_f64(seconds)
                .map_err(|_| format!("{}{key} is {seconds}; use a number of seconds", self.prefix))
        };
        seconds.map(convert).transpose()
    }

    /// Takes `onchangeonly` for a beacon that never reports anything but changes.
    pub(super) fn take_implied_on_change_only(&mut self) -> Result<(), String> {
        if self.flag(ON_CHANGE_ONLY, true)? {
            return Ok(());
        }
        Err("onchangeonly is false, but this beacon reports only changes; remove the option".into())
    }

    /// Takes all remaining options except `onchangeonly`, for a beacon whose keys are its items.
    pub(super) fn take_items(&mut self) -> Map {
        let all = std::mem::take(&mut self.remaining);
        let (remaining, items) = all.into_iter().partition(|(key, _)| key == ON_CHANGE_ONLY);
        self.remaining = remaining;
        items
    }

    /// Fails if an option has not been taken.
    pub(super) fn finish(mut self) -> Result<(), String> {
        let Some(key) = self.remaining.keys().next() else { return Ok(()) };
        self.known.sort_unstable();
        self.known.dedup();
        Err(format!("unknown option {}{key}; use {}", self.prefix, self.known.join(", ")))
    }
}

/// Removes from `value` the option that `error`, a message from [`Options::finish`], reports as
/// unknown. Only options of a watched item, such as a file or a service, are removed. Returns the
/// option's name, or `None` if the error is about something else.
pub(super) fn remove_unknown(value: &mut Value, error: &str) -> Option<String> {
    if let Some(list) = value.as_array_mut() {
        return list.iter_mut().find_map(|item| remove_unknown(item, error));
    }

    let (path, _) = error.strip_prefix("unknown option ")?.rsplit_once("; use ")?;
    for (item, options) in value.as_object_mut()? {
        let key = path.rsplit_once(format!(".{item}.").as_str()).map(|(_, key)| key);
        if let (Some(key), Some(options)) = (key, options.as_object_mut())
            && options.shift_remove(key).is_some()
        {
            return Some(key.to_owned());
        }
        if let Some(key) = remove_unknown(options, error) {
            return Some(key);
        }
    }
    None
}

/// Compiles a regular expression in Python's syntax.
pub(super) fn regex(pattern: &str) -> Result<Regex, String> {
    Regex::new(pattern).map_err(|error| error.to_string())
}

/// Parses an absolute path, and removes repeated and trailing slashes from it.
pub(super) fn absolute_path(text: &str) -> Result<PathBuf, String> {
    if !text.starts_with('/') {
        return Err(format!("the path {text:?} is relative; use an absolute path"));
    }
    Ok(PathBuf::from(text).components().collect())
}

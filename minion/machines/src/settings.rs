//! The keys of a provider or a machine, each with the place in which it was set.

pub use saltern_salt_config::cloud::ConfigError;

use saltern_salt_config::merge;
use saltern_wire::{Map, Value};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Display;

/// A key that a driver accepts.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    pub(crate) name: &'static str,
    pub(crate) scope: Scope,
    pub(crate) is_secret: bool,
}

/// A layer of the configuration. A key can be set in its own scope and in the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Provider,
    Profile,
    Map,
}

impl Key {
    /// Declares a key that only a provider can set. Listing and destroying see no profile, so every
    /// key that they need is of this kind.
    pub const fn provider(name: &'static str) -> Self {
        Self { name, scope: Scope::Provider, is_secret: false }
    }

    /// Declares a key that a provider or a profile can set, but not a map.
    pub const fn profile(name: &'static str) -> Self {
        Self { name, scope: Scope::Profile, is_secret: false }
    }

    /// Declares a key that a map can set too. The author of a map has no access to the cloud
    /// minion, so the key must not name a file or a command there, nor grant privileges.
    pub const fn map(name: &'static str) -> Self {
        Self { name, scope: Scope::Map, is_secret: false }
    }

    /// Marks the key as a credential. Every string in its value is masked in messages.
    pub const fn secret(self) -> Self {
        Self { is_secret: true, ..self }
    }
}

/// The keys and values of a provider, a profile or a machine. It has no `Debug`, because it holds
/// credentials.
#[derive(Clone, Default)]
pub struct Settings {
    /// The place to which an error about a missing key points.
    place: String,
    values: Map,
    /// The place in which each key was last set.
    places: BTreeMap<String, String>,
}

impl Settings {
    /// Creates settings whose keys were all set in `place`.
    pub fn new(place: impl Into<String>, values: Map) -> Self {
        let place = place.into();
        let places = values.keys().map(|key| (key.clone(), place.clone())).collect();
        Self { place, values, places }
    }

    /// Returns the value of `key`, or `None` if it is absent or null.
    pub fn value(&self, key: &str) -> Option<&Value> {
        self.values.get(key).filter(|value| !value.is_null())
    }

    /// Returns the value of `key` as a `T`, or `None` if it is absent or null. A number is also
    /// accepted as a string.
    ///
    /// Fails if the value has another type.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, ConfigError> {
        let Some(value) = self.value(key) else { return Ok(None) };

        T::deserialize(value).map(Some).or_else(|error| {
            let digits = value.as_number().map(|number| Value::from(number.to_string()));
            let parsed = digits.and_then(|digits| T::deserialize(digits).ok());
            parsed.map(Some).ok_or_else(|| self.error(key, error))
        })
    }

    /// Returns the value of `key` as a `T`.
    ///
    /// Fails if the key is absent, or if its value has another type.
    pub fn require<T: DeserializeOwned>(&self, key: &str) -> Result<T, ConfigError> {
        self.get(key)?.ok_or_else(|| self.error(key, "this key is required"))
    }

    /// Returns the strings of `key`, which is absent, one string or a list of strings.
    ///
    /// Fails if the value has another type.
    pub fn strings(&self, key: &str) -> Result<Vec<String>, ConfigError> {
        if self.value(key).is_some_and(Value::is_array) {
            return self.require(key);
        }
        Ok(self.get(key)?.into_iter().collect())
    }

    /// Returns the error `PLACE: KEY: PROBLEM`, with the place in which `key` was set.
    pub fn error(&self, key: &str, problem: impl Display) -> ConfigError {
        ConfigError::new(self.places.get(key).unwrap_or(&self.place), format!("{key}: {problem}"))
    }

    /// Overrides `key` with a `value` from `place`. Mappings are merged, and lists are replaced.
    pub(crate) fn set(&mut self, place: &str, key: &str, value: &Value) {
        let joins_lists = false;
        merge(&mut self.values, Map::from_iter([(key.into(), value.clone())]), joins_lists);
        self.places.insert(key.into(), place.into());
    }

    /// Sets the place to which an error about a missing key points.
    pub(crate) fn set_place(&mut self, place: &str) {
        self.place = place.into();
    }
}

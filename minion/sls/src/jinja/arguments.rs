//! The arguments of a filter, function or method, each by position or by name as in Python.

use crate::data::{Value, error, pairs, text};
use minijinja::Error;
use std::cell::RefCell;

/// The position of an argument that is given by name only.
pub(super) const NAMED: usize = usize::MAX;

pub(super) struct Arguments {
    pub by_place: Vec<Value>,
    pub by_name: Vec<(String, Value)>,
    unread: RefCell<Vec<String>>,
}

impl Arguments {
    pub(super) fn new(by_place: Vec<Value>, by_name: Vec<(String, Value)>) -> Self {
        Self {
            unread: RefCell::new(by_name.iter().map(|(name, _)| name.clone()).collect()),
            by_place,
            by_name,
        }
    }

    /// From minijinja's form, in which the last value may hold the named ones.
    pub(super) fn of(values: &[Value]) -> Self {
        let mut by_place = values.to_vec();
        let by_name = by_place.pop_if(|last| last.is_kwargs()).unwrap_or_default();
        Self::new(
            by_place,
            pairs(&by_name).into_iter().map(|(name, value)| (text(&name), value)).collect(),
        )
    }

    pub(super) fn get(&self, place: usize, name: &str) -> Option<Value> {
        self.unread.borrow_mut().retain(|unread| unread != name);
        let named = || self.by_name.iter().find(|(own, _)| own == name).map(|(_, value)| value);
        self.by_place.get(place).or_else(named).cloned()
    }

    /// An argument that counts only if it is not empty, as most of Salt's do.
    pub(super) fn given(&self, place: usize, name: &str) -> Option<Value> {
        self.get(place, name).filter(Value::is_true)
    }

    pub(super) fn needed(&self, place: usize, name: &str) -> Result<Value, Error> {
        let value = self.get(place, name).filter(|value| !value.is_undefined());
        value.ok_or_else(|| error(format!("the argument '{name}' is missing or undefined")))
    }

    pub(super) fn text(&self, place: usize, name: &str) -> Result<String, Error> {
        self.needed(place, name).map(|value| text(&value))
    }

    pub(super) fn text_or(&self, place: usize, name: &str, default: &str) -> String {
        self.get(place, name)
            .filter(|value| !value.is_none())
            .map_or_else(|| default.into(), |value| text(&value))
    }

    pub(super) fn flag(&self, place: usize, name: &str, default: bool) -> bool {
        self.get(place, name).map_or(default, |value| value.is_true())
    }

    pub(super) fn number(&self, place: usize, name: &str, default: usize) -> usize {
        self.get(place, name).and_then(|value| value.as_usize()).unwrap_or(default)
    }

    pub(super) fn delimiter(&self, place: usize) -> String {
        self.text_or(place, "delimiter", ":")
    }

    /// Refuses named arguments that were not read: ignoring one would give another result than
    /// Salt's.
    pub(super) fn end(&self) -> Result<(), Error> {
        self.unread
            .borrow()
            .first()
            .map_or(Ok(()), |name| Err(error(format!("the argument '{name}' is not supported"))))
    }
}

//! The arguments of a filter, function or method. As in Python, each may be passed by position or
//! by keyword.

use crate::data::{Value, pairs, python_str, template_error};
use minijinja::Error;
use minijinja::value::Kwargs;
use std::cell::{Cell, RefCell};

/// The position to pass for a keyword-only argument. No positional argument has this index.
pub(super) const KEYWORD_ONLY: usize = usize::MAX;

/// The positional and keyword arguments of one call from a template.
pub(super) struct Arguments {
    pub positional: Vec<Value>,
    pub keywords: Vec<(String, Value)>,
    /// The names of the keyword arguments that have not been read yet.
    unread: RefCell<Vec<String>>,
    /// The number of positional arguments up to the last one that has been read.
    read_count: Cell<usize>,
}

impl Arguments {
    pub(super) fn new(positional: Vec<Value>, keywords: Vec<(String, Value)>) -> Self {
        Self {
            unread: RefCell::new(keywords.iter().map(|(name, _)| name.clone()).collect()),
            read_count: Cell::new(0),
            positional,
            keywords,
        }
    }

    /// Converts minijinja's argument list, whose last value may be a map of keyword arguments.
    pub(super) fn from_values(values: &[Value]) -> Self {
        let mut positional = values.to_vec();
        let keywords = positional.pop_if(|last| last.is_kwargs()).unwrap_or_default();
        Self::new(
            positional,
            pairs(&keywords).into_iter().map(|(name, value)| (python_str(&name), value)).collect(),
        )
    }

    /// Returns the argument that was passed at `position` or by the keyword `name`, and marks it
    /// as read.
    pub(super) fn get(&self, position: usize, name: &str) -> Option<Value> {
        self.unread.borrow_mut().retain(|unread| unread != name);
        if position < self.positional.len() {
            self.read_count.set(self.read_count.get().max(position + 1));
        }

        let named =
            || self.keywords.iter().find(|(keyword, _)| keyword == name).map(|(_, value)| value);
        self.positional.get(position).or_else(named).cloned()
    }

    /// Returns the argument at `position` or with the keyword `name`, unless it is none.
    pub(super) fn given(&self, position: usize, name: &str) -> Option<Value> {
        self.get(position, name).filter(|value| !value.is_none())
    }

    /// Returns the arguments from the position `start` on and all keyword arguments, as minijinja's
    /// argument list. Marks all arguments as read.
    pub(super) fn forward(&self, start: usize) -> Vec<Value> {
        self.unread.borrow_mut().clear();
        let mut values = self.variadic().get(start..).unwrap_or_default().to_vec();
        if !self.keywords.is_empty() {
            values.push(Kwargs::from_iter(self.keywords.clone()).into());
        }
        values
    }

    /// Returns all positional arguments, and marks them as read.
    pub(super) fn variadic(&self) -> &[Value] {
        self.read_count.set(self.positional.len());
        &self.positional
    }

    /// Returns the call argument at `position` or with the keyword `name`, but only if it is
    /// truthy. Most of Salt's functions treat an empty argument as absent.
    pub(super) fn truthy(&self, position: usize, name: &str) -> Option<Value> {
        self.get(position, name).filter(Value::is_true)
    }

    /// Returns the call argument at `position` or with the keyword `name`. Fails if it is missing
    /// or undefined.
    pub(super) fn required(&self, position: usize, name: &str) -> Result<Value, Error> {
        let value = self.get(position, name).filter(|value| !value.is_undefined());
        value.ok_or_else(|| {
            template_error(format!(
                "the argument '{name}' of a filter or function is missing or undefined"
            ))
        })
    }

    /// Returns the call argument at `position` or with the keyword `name`, as a string. Fails if it
    /// is missing or undefined.
    pub(super) fn text(&self, position: usize, name: &str) -> Result<String, Error> {
        self.required(position, name).map(|value| python_str(&value))
    }

    /// Returns the call argument at `position` or with the keyword `name`, as a string. Returns
    /// `default` if it is missing or none.
    pub(super) fn text_or(&self, position: usize, name: &str, default: &str) -> String {
        self.get(position, name)
            .filter(|value| !value.is_none())
            .map_or_else(|| default.into(), |value| python_str(&value))
    }

    /// Returns whether the call argument at `position` or with the keyword `name` is truthy, or
    /// `default` if it is missing.
    pub(super) fn flag(&self, position: usize, name: &str, default: bool) -> bool {
        self.get(position, name).map_or(default, |value| value.is_true())
    }

    /// Returns the call argument at `position` or with the keyword `name`, as a number. Returns
    /// `default` if it is missing or not a non-negative integer.
    pub(super) fn number(&self, position: usize, name: &str, default: usize) -> usize {
        self.get(position, name).and_then(|value| value.as_usize()).unwrap_or(default)
    }

    /// Returns the argument `delimiter`, which separates the parts of a nested key. The default is
    /// `:`.
    pub(super) fn delimiter(&self, position: usize) -> String {
        self.text_or(position, "delimiter", ":")
    }

    /// Fails if an argument has not been read. Ignoring an unsupported argument would give a
    /// different result than Salt's.
    pub(super) fn reject_unused(&self) -> Result<(), Error> {
        if self.read_count.get() < self.positional.len() {
            return Err(template_error(format!(
                "argument {} is not supported by this filter or function; remove it",
                self.read_count.get() + 1
            )));
        }

        self.unread.borrow().first().map_or(Ok(()), |name| {
            Err(template_error(format!(
                "the argument '{name}' is not supported by this filter or function; remove it"
            )))
        })
    }
}

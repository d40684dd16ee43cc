//! Python's sequences other than lists and tuples: ranges and generators.

use super::values::{Checkpoint, List, integer, template_error};
use crate::error::SourceLocation;
use crate::warnings::Warnings;
use minijinja::Error;
use minijinja::value::{Enumerator, Object, ObjectRepr, Value};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The maximum length of a range, as in Jinja2's sandbox.
const RANGE_ITEMS_MAX: usize = 100_000;

/// The result of `range()`.
#[derive(Debug)]
pub(crate) struct Range {
    start: i128,
    stop: i128,
    step: i128,
}

/// The result of a filter such as `select` or `map`. Like a Python generator, it counts as true
/// even if it is empty, and a second loop over it finds no items. Authors rarely intend either, so
/// both cause a warning.
///
/// Only [`Generator::read`] consumes items. To all other code, a generator looks like a list of its
/// remaining items.
///
/// Python computes each item when it is read, whereas this type computes all items when the filter
/// is called. If the template changes the filter's input between the call and the read, the results
/// may differ, so that causes a warning too.
#[derive(Debug)]
pub(crate) struct Generator {
    items: Vec<Value>,
    /// The lists and maps from which the items were computed.
    sources: Sources,
    /// The number of items that have been asked for.
    position: AtomicUsize,
    filter: &'static str,
    warnings: Warnings,
    location: SourceLocation,
}

/// The lists and maps that Python would read while a generator yields its items.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// Those on which any item may depend.
    pub shared: Vec<Checkpoint>,
    /// Those that are read to find each item, and lastly to find that there is no further one.
    pub by_item: Vec<Vec<Checkpoint>>,
}

impl Range {
    /// Implements `range()`. Fails if the step is 0 or the range is too long.
    pub(crate) fn value(
        first: i64,
        second: Option<i64>,
        step: Option<i64>,
    ) -> Result<Value, Error> {
        let (start, stop) = second.map_or((0, first), |stop| (first, stop));
        let range = Self { start: start.into(), stop: stop.into(), step: step.unwrap_or(1).into() };
        if range.step == 0 {
            return Err(template_error("cannot create range with step of 0"));
        }
        if range.len() > RANGE_ITEMS_MAX {
            return Err(template_error("range has too many elements"));
        }
        Ok(Value::from_object(range))
    }

    fn len(&self) -> usize {
        let length = (self.stop - self.start + self.step - self.step.signum()) / self.step;
        usize::try_from(length.max(0)).unwrap_or(usize::MAX)
    }
}

impl Object for Range {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let index = key.as_usize().filter(|index| *index < self.len())?;
        Some(integer(self.start + index as i128 * self.step))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.len())
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.step {
            1 => write!(f, "range({}, {})", self.start, self.stop),
            step => write!(f, "range({}, {}, {step})", self.start, self.stop),
        }
    }
}

impl Generator {
    /// Creates the result of `filter`, which was called at `location`.
    pub(crate) fn value(
        items: Vec<Value>,
        sources: Sources,
        filter: &'static str,
        (warnings, location): (Warnings, SourceLocation),
    ) -> Value {
        Value::from_object(Self {
            items,
            sources,
            position: AtomicUsize::new(0),
            filter,
            warnings,
            location,
        })
    }

    /// Returns the sources of the items that have not been read yet.
    pub(crate) fn remaining_sources(&self) -> Sources {
        let by_item = self.sources.by_item.iter().skip(self.position.load(Ordering::Relaxed));
        Sources { shared: self.sources.shared.clone(), by_item: by_item.cloned().collect() }
    }

    /// Consumes the remaining items of the generator `value`, and returns them as a list. Any other
    /// value is returned unchanged.
    pub(crate) fn exhaust(value: &Value) -> Value {
        match value.downcast_object::<Self>() {
            Some(generator) => List::value(generator.read().collect()),
            None => value.clone(),
        }
    }

    /// Warns if `value`, which is about to become text, is a generator.
    pub(crate) fn warn_if_printed(value: &Value) {
        if let Some(generator) = value.downcast_object_ref::<Self>() {
            generator.warn("is printed as a list, whereas Salt does not print its items");
        }
    }

    /// Returns an iterator that uses the items up.
    pub(crate) fn read(self: Arc<Self>) -> impl Iterator<Item = Value> + Send + Sync {
        if self.rest().len() < self.items.len() {
            self.warn("is read twice and, as in Salt, yields each item only once");
        }
        std::iter::from_fn(move || {
            let position = self.position.fetch_add(1, Ordering::Relaxed);
            let own = self.sources.by_item.get(position).into_iter().flatten();
            if self.sources.shared.iter().chain(own).any(Checkpoint::has_changed) {
                self.warn("ignores a later change of its items or arguments, whereas Salt sees it");
            }
            self.items.get(position).cloned()
        })
    }

    fn rest(&self) -> &[Value] {
        self.items.get(self.position.load(Ordering::Relaxed)..).unwrap_or_default()
    }

    fn warn(&self, problem: &str) {
        let message = format!("the result of the filter {} {problem}; add `| list`", self.filter);
        self.warnings.add(self.location.error(message));
    }
}

impl Object for Generator {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.rest().to_vec())
    }

    fn is_true(self: &Arc<Self>) -> bool {
        if self.rest().is_empty() {
            self.warn("is empty but, as in Salt, counts as true");
        }
        true
    }
}

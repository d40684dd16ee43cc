//! The helpers of `for` loops, and the variable `loop`.
//!
//! As in Python, a loop takes an item only when it needs it. It therefore sees what its body does
//! to the list, and to the variables in its condition.

use super::{require_defined, rewrite, tracking};
use crate::data::{Generator, List, Value, iterate, list_of, template_error};
use crate::guard::Guard;
use minijinja::value::{Kwargs, Object, ObjectRepr};
use minijinja::{Environment, Error, ErrorKind, State};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

type Items = Box<dyn Iterator<Item = Value> + Send + Sync>;

/// The variable `loop`.
struct Loop {
    /// The items that have not been tested yet.
    items: Mutex<Items>,
    /// A macro that prints something for each item that meets the loop's condition.
    test: Option<Value>,
    level: Option<Arc<Level>>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The number of the pass, counted from 1.
    index: usize,
    previous: Option<Value>,
    current: Option<Value>,
    /// The later items that are known to meet the condition.
    ahead: VecDeque<Value>,
    /// Whether `ahead` has all later items.
    has_seen_end: bool,
    /// The arguments of the last call of `loop.changed`.
    compared: Option<Vec<Value>>,
}

/// One level of a recursive loop.
#[derive(Debug)]
struct Level {
    /// The whole loop, as a macro that takes the items and the level.
    body: Value,
    /// The number of outer levels.
    depth: usize,
}

/// Registers the helpers.
pub(super) fn register(jinja: &mut Environment<'_>) {
    jinja.add_filter(rewrite::ITERABLE, |state: &mut State<'_, '_>, value: Value| {
        items_of(state, value).map(Value::make_one_shot_iterator)
    });
    jinja.add_filter(rewrite::UNPACK, |state: &mut State<'_, '_>, value: Value| {
        if value.is_tuple() { Ok(value) } else { items_of(state, value).map(list_of) }
    });
    jinja.add_filter(rewrite::LOOP, start);
    jinja.add_function(
        rewrite::RECURSIVE,
        |state: &mut State<'_, '_>, items: Value, named: Kwargs| {
            Level { body: named.get("caller")?, depth: 0 }.run(state, items)
        },
    );
}

/// Returns how many later items the attribute `name` of `loop` depends on, or `None` for no items.
pub(super) fn lookahead_of(name: &str) -> Option<usize> {
    match name {
        "last" | "nextitem" => Some(1),
        "length" | "revindex" | "revindex0" => Some(usize::MAX),
        _ => None,
    }
}

/// Finds the later items on which the attribute `name` depends, if `subject` is the variable
/// `loop`. Fails if the loop's condition does.
pub(super) fn prepare_lookup(
    state: &mut State<'_, '_>,
    subject: &Value,
    name: &str,
) -> Result<(), Error> {
    let Some(variable) = subject.downcast_object_ref::<Loop>() else { return Ok(()) };
    variable.look_ahead(state, lookahead_of(name).unwrap_or(0))
}

/// Returns the items of `value`. Those of a foreign string are foreign.
fn items_of(state: &mut State<'_, '_>, value: Value) -> Result<Items, Error> {
    require_defined(state, &value)?;
    Ok(if value.is_undefined() {
        Box::new(std::iter::empty())
    } else if let Some(list) = value.downcast_object::<List>() {
        list.read()
    } else if let Some(generator) = value.downcast_object::<Generator>() {
        Box::new(generator.read())
    } else {
        Box::new(iterate(&tracking::with_guard(value, Guard::characters))?.into_iter())
    })
}

/// Implements [`rewrite::LOOP`]. `test` and `level` may be none.
fn start(
    state: &mut State<'_, '_>,
    items: Value,
    test: Value,
    level: Value,
) -> Result<Value, Error> {
    let variable = Value::from_object(Loop {
        items: Mutex::new(items_of(state, items)?),
        test: Some(test).filter(|test| !test.is_none()),
        level: level.downcast_object(),
        progress: Mutex::default(),
    });
    Ok(Value::make_one_shot_iterator(std::iter::repeat(variable)))
}

impl Loop {
    /// Finds the next `count` items, or as many as there are. Fails if the condition does.
    fn look_ahead(&self, state: &mut State<'_, '_>, count: usize) -> Result<(), Error> {
        while self.progress.lock().ahead.len() < count {
            let Some(item) = self.next_untested() else { break };
            let is_match = match &self.test {
                Some(test) => test.call(state, std::slice::from_ref(&item))?.is_true(),
                None => true,
            };
            self.progress.lock().ahead.extend(is_match.then_some(item));
        }
        Ok(())
    }

    /// Does the same as [`Self::look_ahead`] without testing a condition, which needs a [`State`].
    /// Returns whether that was enough.
    fn try_look_ahead(&self, count: usize) -> bool {
        while self.progress.lock().ahead.len() < count {
            if self.test.is_some() {
                return self.progress.lock().has_seen_end;
            }
            let Some(item) = self.next_untested() else { break };
            self.progress.lock().ahead.push_back(item);
        }
        true
    }

    fn next_untested(&self) -> Option<Value> {
        let item = self.items.lock().next();
        self.progress.lock().has_seen_end = item.is_none();
        item
    }

    /// Begins the next pass, and returns whether it has an item.
    fn advance(&self, state: &mut State<'_, '_>) -> Result<bool, Error> {
        self.look_ahead(state, 1)?;
        let mut progress = self.progress.lock();
        let Some(item) = progress.ahead.pop_front() else { return Ok(false) };
        progress.previous = progress.current.replace(item);
        progress.index += 1;
        Ok(true)
    }
}

impl Level {
    /// Runs the loop over `items`, and returns its output.
    fn run(self, state: &mut State<'_, '_>, items: Value) -> Result<Value, Error> {
        let body = self.body.clone();
        body.call(state, &[items, Value::from_object(self)]).map(tracking::restore)
    }
}

impl Object for Level {}

impl fmt::Debug for Loop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<LoopContext>")
    }
}

impl Object for Loop {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    /// Returns an attribute. Most lookups have called [`prepare_lookup`], but a subscript such as
    /// `loop[name]` has not.
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        if !self.try_look_ahead(lookahead_of(name).unwrap_or(0)) {
            let message =
                format!("a loop with `if` cannot look up '{name}' indirectly; write `loop.{name}`");
            return Some(template_error(message).into());
        }

        let Progress { index, previous, current, ahead, .. } = &*self.progress.lock();
        let depth = self.level.as_ref().map_or(0, |level| level.depth);
        Some(match name {
            "__current" => current.clone()?,
            "index" => (*index).into(),
            "index0" => index.checked_sub(1)?.into(),
            "revindex" => (ahead.len() + 1).into(),
            "revindex0" => ahead.len().into(),
            "first" => (*index == 1).into(),
            "last" => ahead.is_empty().into(),
            "length" => (index + ahead.len()).into(),
            "depth" => (depth + 1).into(),
            "depth0" => depth.into(),
            "previtem" => previous.clone()?,
            "nextitem" => ahead.front()?.clone(),
            _ => return None,
        })
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        let (Some(level), [items]) = (&self.level, values) else {
            return Err(template_error(
                "loop() needs one argument, and a loop that is `recursive`",
            ));
        };
        Level { body: level.body.clone(), depth: level.depth + 1 }.run(state, items.clone())
    }

    fn call_method(
        self: &Arc<Self>,
        state: &mut State<'_, '_>,
        name: &str,
        values: &[Value],
    ) -> Result<Value, Error> {
        match name {
            "__advance" => self.advance(state).map(Value::from),
            "cycle" => {
                let position =
                    self.progress.lock().index.saturating_sub(1).checked_rem(values.len());
                let value = position.map(|position| values[position].clone());
                value.ok_or_else(|| template_error("loop.cycle() needs at least one argument"))
            }
            "changed" => {
                let last = self.progress.lock().compared.replace(values.to_vec());
                Ok((last.as_deref() != Some(values)).into())
            }
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }
}

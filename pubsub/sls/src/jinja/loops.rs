//! The helpers of `for` loops, and the variable `loop`.
//!
//! As in Python, a loop takes each item only when it needs it. If the body appends to the list, the
//! loop visits the new items. If the body changes a value that the condition in
//! `{% for x in list if condition %}` reads, the later items are tested with the new value.

use super::{require_defined, rewrite, tracking};
use crate::data::values::{listed, note_iteration};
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
    /// The loop's `if` condition, as a macro that takes an item. The macro's output is empty unless
    /// the item meets the condition.
    test: Option<Value>,
    level: Option<Arc<Level>>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The number of the current iteration, counted from 1.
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

/// Returns how many items a loop must read ahead to know `loop.<name>`: one for `last`, and all for
/// `length`. Returns `None` for an attribute such as `index`, which needs none.
pub(super) fn lookahead_of(name: &str) -> Option<usize> {
    match name {
        "last" | "nextitem" => Some(1),
        "length" | "revindex" | "revindex0" => Some(usize::MAX),
        _ => None,
    }
}

/// Reads ahead as far as `loop.<name>` requires, if `subject` is the variable `loop`. Fails if
/// evaluating the loop's condition fails.
pub(super) fn prepare_lookup(
    state: &mut State<'_, '_>,
    subject: &Value,
    name: &str,
) -> Result<(), Error> {
    let Some(variable) = subject.downcast_object_ref::<Loop>() else { return Ok(()) };
    variable.look_ahead(state, lookahead_of(name).unwrap_or(0))
}

/// Returns whether `value` is the variable `loop`.
pub(super) fn is_loop(value: &Value) -> bool {
    value.downcast_object_ref::<Loop>().is_some()
}

/// Returns an iterator over the items of `value`. The characters of a foreign string are marked as
/// foreign too.
fn items_of(state: &mut State<'_, '_>, value: Value) -> Result<Items, Error> {
    require_defined(state, &value)?;
    Ok(if value.is_undefined() {
        Box::new(std::iter::empty())
    } else if let Some(list) = value.downcast_object::<List>() {
        list.read()
    } else if let Some(generator) = value.downcast_object::<Generator>() {
        Box::new(generator.read())
    } else {
        Box::new(iterate(&tracking::with_guard(listed(&value), Guard::characters))?.into_iter())
    })
}

/// Implements [`rewrite::LOOP`]. `test` is the macro for the loop's condition, and `level` is the
/// [`Level`] of a recursive loop. Each is Jinja's `none` if the loop has no such thing.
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
    /// Reads items until `ahead` has `count` that meet the loop's condition, or there are no more.
    /// Fails if evaluating the condition fails.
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

    /// Reads ahead like [`Self::look_ahead`], for a caller that has no [`State`]. Returns `false`
    /// if that would require evaluating the loop's condition, which is impossible without one.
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

    /// Moves to the next item that meets the condition. Returns `false` at the end of the loop.
    fn advance(&self, state: &mut State<'_, '_>) -> Result<bool, Error> {
        self.look_ahead(state, 1)?;
        let mut progress = self.progress.lock();
        let Some(item) = progress.ahead.pop_front() else { return Ok(false) };
        progress.previous = progress.current.replace(item);
        progress.index += 1;
        note_iteration();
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

    /// Returns an attribute of `loop`.
    ///
    /// In a loop with `if`, an attribute such as `loop.last` needs the condition's result for later
    /// items. [`prepare_lookup`] computes that beforehand if the template spells the attribute out.
    /// With a computed name, as in `loop[name]`, the lookup may fail.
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

//! The global functions of templates. These are Jinja's and Salt's own functions, and the helpers
//! whose calls [`super::rewrite`] inserts.

use super::arguments::Arguments;
use super::macros::Macro;
use super::salt::Salt;
use super::tracking::{active_guard, take_items};
use super::{filters, members, rewrite, warn};
use crate::data::values::{check_acyclic, entries_of, has_fallback, listed, note_change};
use crate::data::{Map, Range, Value, iterate, map_of, pairs, template_error, to_mutable};
use crate::tree::BASE;
use minijinja::value::{Kwargs, Object, ObjectRepr, Rest, ValueOrKwargs, from_args};
use minijinja::{Environment, Error, ErrorKind, State};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The name of a hidden template variable that holds the globals and all variables that the
/// outermost template was given.
pub(super) const ROOT_CONTEXT_VARIABLE: &str = "__sls_names";

/// The names and values of template variables. A later entry shadows an earlier one of the same
/// name. There are too few of them for a hash map to pay off.
pub(super) type Variables = Vec<(Value, Value)>;

/// The root context of a template, which resolves its variables and globals. The hidden variable
/// `__sls_names` refers to this object.
#[derive(Debug)]
pub(super) struct RootContext {
    pub variables: Variables,
    pub jinja: Arc<Environment<'static>>,
}

impl Object for RootContext {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get_value_by_str(key.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        if key == ROOT_CONTEXT_VARIABLE {
            return Some(Value::from_dyn_object(Arc::clone(self)));
        }

        let key = rewrite::original_name(key);
        let variable = self
            .variables
            .iter()
            .rfind(|(name, _)| name.as_str() == Some(key))
            .map(|(_, value)| value.clone());
        if key == "tplpath" && variable.is_some() {
            warn("tplpath is a path in Salt's cache, which Saltern does not fill; use tplfile");
        }
        variable
            .or_else(|| self.jinja.globals().find(|(name, _)| *name == key).map(|(_, value)| value))
    }
}

/// Registers the global functions.
///
/// Before minijinja compiles a template, `rewrite` inserts calls that make it behave as in Python's
/// Jinja. The `rewrite::*` constants are the names of those helpers.
pub(super) fn register(jinja: &mut Environment<'_>) {
    jinja.add_filter(rewrite::MUTABLE, |value: Value| to_mutable(&value));
    jinja.add_filter(rewrite::KEYWORDS, |value: Value| listed(&value));
    jinja.add_filter(rewrite::MACRO, Macro::wrap);
    jinja.add_filter(rewrite::MEMBER, members::prepare);
    jinja.add_filter(rewrite::ACYCLIC, |value: Value, namespace: Value| {
        note_change();
        check_acyclic(&namespace, &value).map(|()| value)
    });
    jinja.add_function(rewrite::LOAD, filters::parse_content);

    // Jinja2 has no such function, and templates test whether a variable `debug` is defined.
    jinja.remove_global("debug");
    jinja.add_function("__debug", minijinja::functions::debug);

    jinja.add_function("raise", |message: String| Err::<Value, _>(template_error(message)));
    jinja.add_function("range", Range::value);
    jinja.add_function("joiner", joiner);
    jinja.add_function("cycler", |Rest(items): Rest<Value>| {
        if items.is_empty() {
            return Err(template_error("cycler() needs at least one argument"));
        }
        Ok(Value::from_object(Cycler { items, position: AtomicUsize::new(0) }))
    });
    jinja.add_function("namespace", namespace);

    // `ifelse` is another name for `salt['match.ifelse']`, which reads no files of an environment.
    jinja.add_function(
        "ifelse",
        |state: &mut State<'_, '_>, mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());
            let salt = super::current_renderer().map(|renderer| Salt::value(&renderer, BASE));
            salt.unwrap_or_default().call_method(state, "match.ifelse", &values)
        },
    );

    for (name, ordered) in [("dict", false), ("odict", true)] {
        jinja.add_function(name, move |mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());

            // A copy of `opts` keeps the fallback, and so needs no list of the defaults.
            let original = values[0].clone();
            if has_fallback(&original) {
                values[0] = map_of(pairs(&original));
            }
            entries_of(&values, take_items).map(|entries| Map::copy_of(&original, entries, ordered))
        });
    }
}

/// Implements `namespace`, which takes the same arguments as `dict`.
fn namespace(Rest(mut values): Rest<Value>, named: Kwargs) -> Result<Value, Error> {
    values.push(named.into());
    let entries = entries_of(&values, take_items)?;
    let arguments = [Map::value(entries.clone(), /* ordered */ false)];
    let (attributes,): (Option<ValueOrKwargs>,) = from_args(&arguments)?;
    let namespace = minijinja::functions::namespace(attributes)?;

    // minijinja has copied the attributes' names, and a copy of a foreign string has no mark. Mark
    // them again, because a template can iterate over the names.
    if let Some(guard) = active_guard() {
        for name in iterate(&namespace)? {
            if let Some((original, _)) = entries.get_key_value(&name) {
                guard.mark_like(&name, original);
            }
        }
    }
    Ok(namespace)
}

/// Implements `joiner`. It creates a function that returns an empty string at its first call, and
/// the separator at every later one.
fn joiner(Rest(mut values): Rest<Value>, named: Kwargs) -> Value {
    values.push(named.into());
    let separator = Arguments::from_values(&values).get(0, "sep").unwrap_or_else(|| ", ".into());
    let was_called = AtomicBool::new(false);
    Value::from_function(move || {
        if was_called.swap(true, Ordering::Relaxed) { separator.clone() } else { "".into() }
    })
}

/// The result of `cycler`, which returns its items in turn.
#[derive(Debug)]
struct Cycler {
    items: Vec<Value>,
    position: AtomicUsize,
}

impl Object for Cycler {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let index = self.position.load(Ordering::Relaxed) % self.items.len();
        (key.as_str()? == "current").then(|| self.items[index].clone())
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        name: &str,
        _: &[Value],
    ) -> Result<Value, Error> {
        note_change();
        match name {
            "next" => {
                let index = self.position.fetch_add(1, Ordering::Relaxed) % self.items.len();
                Ok(self.items[index].clone())
            }
            "reset" => {
                self.position.store(0, Ordering::Relaxed);
                Ok(().into())
            }
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }

    fn render(self: &Arc<Self>, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<Cycler>")
    }
}

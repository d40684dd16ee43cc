//! Passes arguments to macros by Jinja2's rules, and marks the foreign parts of their output.

use super::{rewrite, tracking};
use crate::data::{Value, items, map_of, pairs, python_str, template_error, to_mutable, tuple};
use minijinja::value::{Object, ObjectRepr};
use minijinja::{Error, State};
use std::fmt;
use std::sync::Arc;

/// A macro, or the body of a `call` block.
#[derive(Debug)]
pub(super) struct Macro {
    /// The rewritten macro, which has the parameter [`rewrite::MISSING`].
    inner: Value,
    name: String,
    /// The parameters that the author has declared.
    declared: Vec<String>,
    /// Those of `varargs`, `kwargs` and `caller` that the macro uses without declaring them.
    special: Vec<String>,
}

impl Macro {
    /// Wraps `inner` if it is a rewritten macro. Any other value is unchanged.
    pub(super) fn wrap(inner: Value) -> Value {
        let parameters = items(&inner.get_attr("arguments").unwrap_or_default());
        let mut names = parameters.iter().filter_map(Value::as_str).map(rewrite::original_name);
        if !names.clone().any(|name| name == rewrite::MISSING) {
            return inner;
        }

        let declared = names.by_ref().take_while(|name| *name != rewrite::MISSING);
        Value::from_object(Self {
            declared: declared.map(str::to_owned).collect(),
            special: names.map(str::to_owned).collect(),
            name: python_str(&inner.get_attr("name").unwrap_or_default()),
            inner,
        })
    }

    fn uses(&self, special: &str) -> bool {
        self.special.iter().any(|name| name == special)
    }

    /// Returns one value for each parameter of the rewritten macro. Fails for a surplus argument.
    fn bind(&self, values: &[Value]) -> Result<Vec<Value>, Error> {
        // Keep the keywords' names as `Value`s. The guard recognizes a foreign string by its
        // address, so a copy in a `String` would lose its mark.
        let mut positional = values.to_vec();
        let mut keywords = pairs(&positional.pop_if(|last| last.is_kwargs()).unwrap_or_default());
        for (name, value) in &mut keywords {
            let is_caller = name.as_str() == Some("caller");
            *value = if is_caller { Self::wrap(value.clone()) } else { to_mutable(value) };
        }

        let mut positional = positional.iter().map(to_mutable);
        let mut take = |name: &str| {
            let index = keywords.iter().position(|(keyword, _)| keyword.as_str() == Some(name))?;
            Some(keywords.remove(index).1)
        };

        let mut bound = Vec::new();
        let mut missing = Vec::new();
        for name in &self.declared {
            let value = positional.next().or_else(|| take(name));
            missing.push(value.is_none());
            bound.push(value.unwrap_or_default());
        }
        bound.push(missing.into());

        let caller = if self.uses("caller") { take("caller") } else { None };
        for name in &self.special {
            bound.push(match name.as_str() {
                "varargs" => tuple(positional.by_ref()),
                "kwargs" => map_of(keywords.drain(..)),
                _ => caller.clone().unwrap_or_default(),
            });
        }

        let problem = match (positional.next(), keywords.first()) {
            (Some(_), _) => format!("takes at most {} arguments", self.declared.len()),
            (None, Some((name, _))) => format!("got the unknown or repeated argument '{name}'"),
            (None, None) => return Ok(bound),
        };
        Err(template_error(format!("the macro '{}' {problem}", self.name)))
    }
}

impl Object for Macro {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        Some(match key.as_str()? {
            "name" => self.name.as_str().into(),
            "arguments" => tuple(self.declared.iter().map(|name| name.as_str().into())),
            "catch_varargs" => self.uses("varargs").into(),
            "catch_kwargs" => self.uses("kwargs").into(),
            "caller" => self.uses("caller").into(),
            _ => return None,
        })
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        self.inner.call(state, &self.bind(values)?).map(tracking::restore)
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<Macro '{}'>", self.name)
    }
}

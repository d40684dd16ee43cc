//! The object `salt` of templates: `salt`, `salt.cmd` and `salt['cmd.run']` are a name that grows
//! until it is called.

use super::Renderer;
use super::arguments::Arguments;
use super::functions::{self, Scope};
use crate::data::{Value, error, from_json, get, to_json};
use crate::error::Feature;
use minijinja::value::{Object, ObjectRepr};
use minijinja::{Error, State};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::function::Invocation;
use std::fmt;
use std::sync::Arc;

/// The execution functions by which a pillar template reads the mine.
pub const MINE_FUNCTIONS: [&str; 2] = ["mine.get", "saltutil.runner"];

/// Parts of the names of those functions of a host that compute their result from their arguments.
const TRANSFORMING: [&str; 9] =
    ["hash", "digest", "encode", "decode", "base64", "crypt", "password", "nacl.", "pem"];

/// Whether the result of a function is another form of its arguments. What a command or a server
/// answers to a password is not: masking it would hide ordinary words on that host from then on.
fn transforms(function: &str) -> bool {
    match function.split_once('.') {
        // These pick values and change none. Within a nested template each filter is followed by
        // itself.
        Some(("pillar" | "grains" | "config" | "match", _) | ("slsutil", "renderer")) => false,
        _ => Renderer::has(function) || TRANSFORMING.iter().any(|part| function.contains(part)),
    }
}

#[derive(Clone)]
pub(super) struct Salt {
    renderer: Renderer,
    environment: String,
    name: String,
}

impl Salt {
    pub(super) fn value(renderer: &Renderer, environment: &str) -> Value {
        Value::from_object(Self {
            renderer: renderer.clone(),
            environment: environment.into(),
            name: String::new(),
        })
    }

    fn longer(&self, part: &str) -> String {
        if self.name.is_empty() { part.into() } else { format!("{}.{part}", self.name) }
    }

    fn run(&self, function: &str, values: &[Value]) -> Result<Value, Error> {
        let result = self.dispatch(function, values)?;
        if transforms(function) {
            super::secrets::follow(None, values, &result);
        }

        // Only the minion's own entry: otherwise one minion could make the pillar of all others
        // fail.
        if MINE_FUNCTIONS.contains(&function)
            && let Some(own) = get(&result, self.renderer.option("id"))
        {
            self.renderer.0.untrusted.add(&own);
        }
        Ok(result)
    }

    fn dispatch(&self, function: &str, values: &[Value]) -> Result<Value, Error> {
        let arguments = Arguments::of(values);
        if let Some(built_in) = functions::named(function) {
            return built_in(
                &Scope { renderer: &self.renderer, environment: &self.environment, function },
                &arguments,
            );
        }

        let host = &self.renderer.0.host;
        if !host.has(function) {
            let what = format!("the execution function '{function}'");
            return Err(crate::Error::not_built_in(Feature::Function, what).into_jinja());
        }

        if arguments
            .by_place
            .iter()
            .chain(arguments.by_name.iter().map(|(_, value)| value))
            .any(Value::is_undefined)
        {
            return Err(error(format!("an argument of {function} is undefined")));
        }

        let mut call = Invocation {
            function: function.into(),
            arguments: arguments.by_place.iter().map(to_json).collect(),
            keywords: arguments
                .by_name
                .iter()
                .map(|(name, value)| (name.clone(), to_json(value)))
                .collect(),
        };

        if catalog::has(function, Flag::NoShellInTemplates) {
            call.keywords.entry("python_shell").or_insert(false.into());
        }

        match host.call(call) {
            Ok(value) => Ok(from_json(&value, false)),
            Err(cause) => Err(cause.with_context(&format!("{function}: ")).into_jinja()),
        }
    }
}

impl fmt::Debug for Salt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<salt {}>", self.name)
    }
}

impl Object for Salt {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        if self.name.contains('.') { ObjectRepr::Plain } else { ObjectRepr::Map }
    }

    /// `'x.y' in salt` asks whether there is such a function. A module's name alone is always good.
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = self.longer(key.as_str()?);
        let known = !name.contains('.') || Renderer::has(&name) || self.renderer.0.host.has(&name);
        known.then(|| Value::from_object(Self { name, ..Self::clone(self) }))
    }

    fn call(self: &Arc<Self>, _: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        self.run(&self.name, values)
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        name: &str,
        values: &[Value],
    ) -> Result<Value, Error> {
        match (self.longer(name).as_str(), values) {
            ("get", [key, default @ ..]) => {
                Ok(self.get_value(key).or(default.first().cloned()).into())
            }
            (function, _) => self.run(function, values),
        }
    }
}

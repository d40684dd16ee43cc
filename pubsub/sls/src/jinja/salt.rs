//! The `salt` object, through which templates call execution functions.
//!
//! `salt`, `salt.cmd` and `salt['cmd.run']` are all the same kind of object. Each lookup appends to
//! a dotted name, and a call runs the function of that name.

use super::Renderer;
use super::arguments::Arguments;
use super::functions::{self, CallScope};
use super::{master_options, master_pillar};
use crate::data::{Value, from_json, list_of, template_error};
use crate::error::Feature;
use crate::guard::{Call, Harm, Refusal, Source, SourceKind};
use crate::master_calls;
use minijinja::value::{Object, ObjectRepr};
use minijinja::{Error, State};
use saltern_wire::catalog;
use saltern_wire::files::SaltUrl;
use std::fmt;
use std::sync::Arc;

/// Substrings of the names of execution functions that compute their result from their arguments,
/// such as hashes and encodings. Such a result is masked if an argument is a secret.
const TRANSFORMING_NAME_PARTS: [&str; 9] =
    ["hash", "digest", "encode", "decode", "base64", "crypt", "password", "nacl.", "pem"];

/// Returns whether the result of `function` is derived from its arguments, so that it must be
/// masked if an argument is a secret.
///
/// The reply of a command or a server that was given a password does not count. Masking it would
/// hide ordinary words on that host from then on.
fn derives_result_from_arguments(function: &str) -> bool {
    match function.split_once('.') {
        // These functions select values without changing them. A nested template tracks its own
        // filters.
        Some(("pillar" | "grains" | "config" | "match", _) | ("slsutil", "renderer")) => false,
        _ => {
            Renderer::has_function(function)
                || TRANSFORMING_NAME_PARTS.iter().any(|part| function.contains(part))
        }
    }
}

/// Returns whether `function` only looks values up or parses them, so that a foreign argument does
/// not make the rest of its result foreign.
///
/// Of `cp.*`, this holds only for reading the state tree. The other functions return a path that is
/// built from their arguments, or a text that the template's author has not written.
fn keeps_marks(function: &str, arguments: &Arguments) -> bool {
    if function == "cp.get_file_str" {
        return SaltUrl::parse(&arguments.text_or(0, "path", "")).is_some();
    }

    matches!(
        function.split_once('.'),
        Some(
            ("pillar" | "grains" | "config" | "match", _)
                | ("cp", "hash_file" | "list_master" | "list_master_dirs" | "list_states")
                | ("defaults", "get")
                | ("slsutil", "renderer" | "deserialize")
        )
    )
}

/// The `salt` object of a template, or a module or function that was looked up in it.
#[derive(Clone)]
pub(super) struct Salt {
    renderer: Renderer,
    environment: String,
    /// The dotted name looked up so far: empty for `salt` itself, then for example `cmd`, then
    /// `cmd.run`.
    name: String,
    /// The foreign value that is a part of the name, if there is one.
    chosen_by: Option<Source>,
}

impl Salt {
    /// Creates the `salt` object for a template in `environment`.
    pub(super) fn new(renderer: &Renderer, environment: &str) -> Self {
        Self {
            renderer: renderer.clone(),
            environment: environment.into(),
            name: String::new(),
            chosen_by: None,
        }
    }

    /// Returns the result of [`Self::new`] as a value for templates.
    pub(super) fn value(renderer: &Renderer, environment: &str) -> Value {
        Value::from_object(Self::new(renderer, environment))
    }

    /// Returns this object's dotted name with `part` appended.
    fn child_name(&self, part: &str) -> String {
        if self.name.is_empty() { part.into() } else { format!("{}.{part}", self.name) }
    }

    /// Runs an execution function with the arguments `values`. Records which parts of its result
    /// are secret or foreign.
    pub(super) fn run(&self, function: &str, values: &[Value]) -> Result<Value, Error> {
        if let Some(source) = self.chosen_by.clone() {
            return Err(Refusal { source, harm: Harm::Function }.into());
        }

        let scope =
            CallScope { renderer: &self.renderer, environment: &self.environment, function };
        master_pillar::warn_about_id(&scope, values);

        let result = self.dispatch(function, values)?;
        if derives_result_from_arguments(function) {
            master_options::warn_if_passed(values);
            super::secrets::track_derived(None, values, &result);
        }

        // The mine and peers return a map by minion, and so does the runner of the mine.
        let guard = &self.renderer.0.guard;
        let arguments = Arguments::from_values(values);
        let is_mine_runner = || arguments.text_or(0, "name", "") == "mine.get";
        let is_python_on_master = catalog::find(function).is_none() && self.renderer.is_on_master();
        let has_foreign_argument = || values.iter().any(|value| guard.source_in(value).is_some());
        Ok(match SourceKind::of_function(function) {
            Some(SourceKind::Runner) if is_mine_runner() => {
                guard.receive_by_minion(&result, SourceKind::Mine)
            }
            Some(SourceKind::Runner) => guard.receive(&result, SourceKind::Runner, None),
            Some(kind) => guard.receive_by_minion(&result, kind),
            None if keeps_marks(function, &arguments) => result,
            // Python can return grains and pillar values that were not among its arguments.
            None if is_python_on_master && !has_foreign_argument() => {
                let minion = self.renderer.minion();
                let inputs = list_of([minion.grains.clone(), minion.pillar.clone()]);
                guard.mark_copies(&inputs, &result)
            }
            None => guard.derive_from_call(values, result),
        })
    }

    /// Runs the execution function `function` with the arguments `values`: in this crate if it is
    /// built in, and otherwise through the [`Host`](super::Host). Fails if neither has it, or if
    /// the function fails.
    fn dispatch(&self, function: &str, values: &[Value]) -> Result<Value, Error> {
        let arguments = Arguments::from_values(values);
        let mut call = Call {
            function: function.into(),
            positional: arguments.positional.clone(),
            keywords: arguments.keywords.iter().cloned().collect(),
        };
        self.renderer.0.guard.prepare_call(&mut call)?;

        // On a minion, the host drops the keywords that Salt ignores.
        if master_calls::is_command(function) && self.renderer.is_pillar_on_master() {
            call.keywords.retain(|name, _| {
                let is_ignored = master_calls::is_ignored_by_commands(name);
                if is_ignored {
                    super::warning::warn(format!(
                        "{function} has no argument '{name}'. Correct its name or remove it"
                    ));
                }
                !is_ignored
            });
        }
        let to_call = || call.to_invocation();

        let host = &self.renderer.0.host;
        let needs_salt = host
            .needs_salt(&self.renderer.0.minion, function, &to_call)
            .map_err(crate::Error::into_jinja)?;
        if !needs_salt && let Some(built_in) = functions::find_built_in(function) {
            let arguments = functions::without_ignored(function, arguments);
            functions::check_arguments(function, &arguments)?;
            return built_in(
                &CallScope { renderer: &self.renderer, environment: &self.environment, function },
                &arguments,
            );
        }

        let from_roots = master_pillar::read_roots(&self.renderer, function, &arguments);
        if let Some(value) = from_roots.map_err(crate::Error::into_jinja)? {
            return Ok(value);
        }

        if !host.has_function(function) {
            let description = format!("the execution function '{function}'");
            let mut error = crate::Error::not_built_in(Feature::Function, &description);
            if let Some(advice) = host.advice_for_missing_function(function) {
                error.message = format!("{description} {advice}");
            }
            return Err(error.into_jinja());
        }

        // JSON would turn an undefined argument into null, so reject it here.
        if arguments
            .positional
            .iter()
            .chain(arguments.keywords.iter().map(|(_, value)| value))
            .any(Value::is_undefined)
        {
            return Err(template_error(format!(
                "an argument of {function} is undefined; check the variables that the template \
                 passes to it"
            )));
        }

        match host.call(to_call().into_indirect()) {
            Ok(value) => Ok(from_json(&value, /* ordered */ false)),
            Err(cause) => {
                let mut error = cause.with_context(&format!("{function}: "));
                if error.kind == crate::ErrorKind::Other {
                    error.kind = crate::ErrorKind::FunctionFailed;
                }
                Err(error.into_jinja())
            }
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

    /// Looks up a module or function. A function name is found only if the function exists, so that
    /// `'x.y' in salt` works. A module name is always found.
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = self.child_name(key.as_str()?);
        let known = !name.contains('.')
            || Renderer::has_function(&name)
            || self.renderer.0.host.has_function(&name);
        let chosen_by = self.chosen_by.clone().or_else(|| self.renderer.0.guard.source_in(key));
        known.then(|| Value::from_object(Self { name, chosen_by, ..Self::clone(self) }))
    }

    fn call(self: &Arc<Self>, _: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        self.run(&self.name, values)
    }

    /// Runs the function `name` below this object. `salt.get(key, default)` is a lookup instead, as
    /// on a Python `dict`.
    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        name: &str,
        values: &[Value],
    ) -> Result<Value, Error> {
        match (self.child_name(name).as_str(), values) {
            ("get", [key, default @ ..]) => {
                Ok(self.get_value(key).or(default.first().cloned()).into())
            }
            (function, _) => self.run(function, values),
        }
    }
}

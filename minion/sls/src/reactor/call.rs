//! Parses one entry of a rendered reaction file into a job or a runner call.
//!
//! Everything here reads data that still has placeholders in the place of the event's free text.
//! They are filled in last, when no name or keyword is left to be interpreted.

use crate::jinja::{EventGuard, free_texts};
use saltern_wire::api::SubmitJobRequest;
use saltern_wire::automation::reaction::Request;
use saltern_wire::automation::returner;
use saltern_wire::automation::runner::{Client, RunnerCall};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::function::Invocation;
use saltern_wire::lowstate::{add_all, take_arguments, take_count, take_target, text_of};
use saltern_wire::{Map, Value};

/// The sort key of a call without `order`. As in Salt, such calls come after the numbered ones.
pub(super) const UNORDERED: i64 = i64::MAX - 1;

/// One function of a reaction file, with its options.
pub(super) struct Declaration {
    /// The key by which the calls of a file are sorted.
    pub order: i64,
    /// The type and the function, such as `local.state.apply`.
    name: String,
    options: Map,
}

impl Declaration {
    /// Returns the functions that the `body` of the entry `id` declares, or why each is invalid.
    pub(super) fn all(id: &str, body: Value) -> Vec<Result<Self, String>> {
        if ["include", "extend", "exclude"].contains(&id) {
            return vec![Err(format!(
                "a reaction file cannot use `{id}`; list all files in the rule, or use Jinja's \
                 include"
            ))];
        }

        match body {
            Value::String(name) => vec![Self::parse(name, Value::Null)],
            Value::Object(functions) if !functions.is_empty() => {
                functions.into_iter().map(|(name, items)| Self::parse(name, items)).collect()
            }
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => {
                vec![Err(format!(
                    "the ID {id} names no function; put one below it, such as `local.state.apply:`"
                ))]
            }
        }
    }

    /// Parses the list of `items` below the key `name`. If `name` is only a type, such as `local`,
    /// one of the items is the function.
    fn parse(mut name: String, items: Value) -> Result<Self, String> {
        let not_a_list = format!("the options of {name} must be a list of `- key: value` entries");
        let items = match items {
            Value::Null => Vec::new(),
            Value::Array(items) => items,
            Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
                return Err(not_a_list);
            }
        };

        let mut options = Map::new();
        for item in items {
            match item {
                Value::String(function) if !name.contains('.') => {
                    name = format!("{name}.{function}");
                }
                Value::Object(entries) => add_all(&mut options, entries)?,
                Value::Null
                | Value::Bool(_)
                | Value::Number(_)
                | Value::String(_)
                | Value::Array(_) => return Err(not_a_list),
            }
        }

        let order = match options.shift_remove("order") {
            None => UNORDERED,
            Some(order) if order == "first" => 0,
            Some(order) if order == "last" => i64::MAX,
            Some(order) => order.as_i64().filter(|number| *number >= 0).ok_or_else(|| {
                format!("invalid order {order}; use first, last or a number from 0 on")
            })?,
        };
        Ok(Self { order, name, options })
    }

    /// Returns whether the options contain a string that is not a word, from any source.
    pub(super) fn has_free_text(&self) -> bool {
        !free_texts(&Value::Object(self.options.clone())).is_empty()
    }

    /// Returns the request with the event's data filled in, and whether it contains free text.
    pub(super) fn into_request(self, guard: &EventGuard) -> Result<(Request, bool), String> {
        let Self { name, options, .. } = self;
        if guard.has_placeholder(&name) {
            return Err(format!(
                "the function name {name:?} contains free text from the event; choose the \
                 function with `if` instead"
            ));
        }

        let (kind, function) = name.split_once('.').unwrap_or((name.as_str(), ""));
        let client = match kind {
            "local" | "cmd" if function.contains('.') => None,
            "runner" if function.contains('.') => Some(Client::Runner),
            "wheel" if function.contains('.') => Some(Client::Wheel),
            "caller" => {
                return Err(format!(
                    "{name} is not supported, because masters run no execution functions; use \
                     local.{function} with a target"
                ));
            }
            _ => {
                return Err(format!(
                    "{name} is not a reaction; write local, runner or wheel before a module and \
                     a function, and use reactor_phases instead of Thorium"
                ));
            }
        };

        let request = match client {
            None => job(function, options, guard)?,
            Some(client) => runner_call(client, function, options)?,
        };

        // Filling the request as a whole ensures that no field is forgotten.
        let unfilled = serde_json::to_value(request).map_err(|error| error.to_string())?;
        let untrusted = guard.has_placeholder(&unfilled.to_string());
        let filled = serde_json::from_value(guard.fill(unfilled));
        Ok((filled.map_err(|error| error.to_string())?, untrusted))
    }
}

/// Builds the job of a `local` reaction.
fn job(function: &str, mut options: Map, guard: &EventGuard) -> Result<Request, String> {
    let target = take_target(&mut options)?;
    let mut call = take_arguments(function, &mut options)?;
    take_written_keywords(&mut call, guard)?;

    let ttl_ms = take_count(&mut options, "timeout")?.map(|seconds| u64::from(seconds) * 1000);
    let subset = take_count(&mut options, "subset")?;
    let size = options.shift_remove("batch").map(|size| text_of(&size).parse::<BatchSize>());
    let size = size.transpose().map_err(|error| error.to_string())?;
    let batch = size.map(|size| Batch { size, wait_ms: 0, failhard: false, minions_min: 0 });
    let returners = returner::parse_names(&options.shift_remove("ret").unwrap_or_default())?;

    if let Some(option) = options.keys().next() {
        let remedy = match option.as_str() {
            "ret_config" | "ret_kwargs" => "define a second returner, and name it with `ret`",
            "expr_form" => "use tgt_type instead",
            _ => "put the function's own arguments under `args`",
        };
        return Err(format!("a local reaction does not support the option {option}; {remedy}"));
    }

    Ok(Request::Job(Box::new(SubmitJobRequest {
        target,
        function: call.function,
        arguments: call.arguments,
        keywords: call.keywords,
        raw_arguments: Vec::new(),
        ttl_ms,
        batch,
        subset,
        follow: false,
        returners,
    })))
}

/// Builds the call of a `runner` or `wheel` reaction. Its remaining options are keyword arguments.
fn runner_call(client: Client, function: &str, mut options: Map) -> Result<Request, String> {
    let Invocation { function, arguments, mut keywords } = take_arguments(function, &mut options)?;
    add_all(&mut keywords, options)?;
    Ok(Request::Runner(RunnerCall { client, function, arguments, keywords }))
}

/// Turns the positional arguments that are written as `name=value` into keyword arguments, as a
/// Salt minion does.
fn take_written_keywords(call: &mut Invocation, guard: &EventGuard) -> Result<(), String> {
    let written = call.take_written_keywords().map_err(|error| error.to_string())?;
    let unfolded = written.into_iter().map(|(name, value)| (name, guard.unfold(value)));
    Ok(add_all(&mut call.keywords, unfolded)?)
}

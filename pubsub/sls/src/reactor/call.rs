//! Parses one entry of a rendered reaction file into a job or a runner call.
//!
//! The data has placeholders in the place of foreign text. The options are revealed when they are
//! read, and the arguments get their marks back, so that the guard can check them.

use crate::data::{from_json, to_json};
use crate::guard::{Call, Guard, Harm};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::function::Invocation;
use saltern_wire::lowstate::{
    LowstateError, add_all, take_arguments, take_count, take_target, text_of,
};
use saltern_wire::reaction::Request;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::submission::SubmitJobRequest;
use saltern_wire::{Map, Value, returner};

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
    pub(super) fn all(id: &str, body: Value, guard: &Guard) -> Vec<Result<Self, String>> {
        if ["include", "extend", "exclude"].contains(&id) {
            return vec![Err(format!(
                "a reaction file cannot use `{id}`; list all files in the rule, or use Jinja's \
                 include"
            ))];
        }

        match body {
            Value::String(name) => vec![Self::parse(name, Value::Null, guard)],
            Value::Object(functions) if !functions.is_empty() => {
                functions.into_iter().map(|(name, items)| Self::parse(name, items, guard)).collect()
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
    fn parse(mut name: String, items: Value, guard: &Guard) -> Result<Self, String> {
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

        let order = match options.shift_remove("order").map(|order| revealed(&order, guard)) {
            None => UNORDERED,
            Some(order) if order == "first" => 0,
            Some(order) if order == "last" => i64::MAX,
            Some(order) => order.as_i64().filter(|number| *number >= 0).ok_or_else(|| {
                format!("invalid order {order}; use first, last or a number from 0 on")
            })?,
        };
        Ok(Self { order, name, options })
    }

    /// Returns the request. Fails if it is invalid, or if the guard refuses it.
    pub(super) fn into_request(self, guard: &Guard) -> Result<Request, String> {
        let Self { name, options, .. } = self;
        let marked_name = guard.restore(name.as_str().into());
        guard.forbid(&marked_name, Harm::Function).map_err(|refusal| refusal.to_string())?;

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

        match client {
            None => job(function, options, guard),
            Some(client) => runner_call(client, function, options, guard),
        }
    }
}

/// Builds the job of a `local` reaction.
fn job(function: &str, mut options: Map, guard: &Guard) -> Result<Request, String> {
    let mut call = marked(take_arguments(function, &mut options)?, guard);
    let mut options: Map =
        options.into_iter().map(|(name, value)| (name, revealed(&value, guard))).collect();
    let target = take_target(&mut options)?;

    // A Salt minion reads a positional `name=value` as a keyword argument.
    for (name, value) in guard.take_written_keywords(&mut call)? {
        if call.keywords.insert(name.clone(), value).is_some() {
            return Err(LowstateError::Twice(name).into());
        }
    }
    let call = checked(call, guard)?;

    let ttl_ms = take_count(&mut options, "timeout")?.map(|seconds| u64::from(seconds) * 1000);
    let subset = take_count(&mut options, "subset")?;
    let size = options.shift_remove("batch").map(|size| text_of(&size).parse::<BatchSize>());
    let size = size.transpose().map_err(|error| error.to_string())?;
    let batch = size.map(|size| Batch { size, wait_ms: 0, failhard: false, minions_min: 0 });
    let returners = returner::parse_names(&options.shift_remove("ret").unwrap_or_default())
        .map_err(|error| error.to_string())?;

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
fn runner_call(
    client: Client,
    function: &str,
    mut options: Map,
    guard: &Guard,
) -> Result<Request, String> {
    let mut call = take_arguments(function, &mut options)?;
    add_all(&mut call.keywords, options)?;

    let Invocation { function, arguments, keywords } = checked(marked(call, guard), guard)?;
    Ok(Request::Runner(RunnerCall { client, function, arguments, keywords }))
}

/// Turns the placeholders in the arguments of `call` into marked text.
fn marked(call: Invocation, guard: &Guard) -> Call {
    let mark = |value: &Value| guard.restore_all(&from_json(value, true));
    let keywords =
        call.keywords.iter().map(|(name, value)| (guard.reveal(name.clone()), mark(value)));
    Call {
        positional: call.arguments.iter().map(mark).collect(),
        keywords: keywords.collect(),
        function: call.function,
    }
}

/// Returns `call` as it is sent. Fails if the guard refuses it.
fn checked(mut call: Call, guard: &Guard) -> Result<Invocation, String> {
    guard.prepare_call(&mut call).map_err(|refusal| refusal.to_string())?;
    Ok(call.to_invocation())
}

/// Returns `value` with the foreign texts in place of its placeholders.
fn revealed(value: &Value, guard: &Guard) -> Value {
    to_json(&guard.restore_all(&from_json(value, true)))
}

//! Reads and writes the mine for stock minions.
//!
//! A stock minion does not stamp its reports. It waits for the reply to one before it sends the
//! next, so the master stamps each with the cluster's time, which rises with every log entry.
//! Values with `allow_tgt` need no translation, because they are stored in Salt's format.

use super::{Sender, Texts, invalid, is_trimmed, target, unexpected_response};
use saltern_delivery::inbox::{to_call_error, unreadable_table_error};
use saltern_model::stock::INCARNATION;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::limits::{MINE_VALUE_BYTES_MAX, RETURN_BYTES_MAX};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::value::check_depth;
use saltern_wire::{Map, Value};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of functions in one request. A minion's mine cannot have more.
const FUNCTIONS_MAX: usize = 256;

/// The fields of the request `_mine`.
#[derive(Deserialize)]
pub(super) struct Update {
    /// The new values by function.
    data: Map,
    /// Whether all other values of the minion are deleted.
    #[serde(default)]
    clear: bool,
}

/// The fields of the request `_mine_delete`.
#[derive(Deserialize)]
pub(super) struct Delete {
    fun: String,
}

/// The fields of the request `_mine_get`.
#[derive(Deserialize)]
pub(super) struct Get {
    tgt: Texts,
    tgt_type: String,
    /// The functions. A text separates them with commas.
    fun: Texts,
}

/// Stores the values of the sender.
///
/// Fails with `Invalid` if a value is too large or contains a secret. The others are still stored.
pub(super) async fn update(sender: &Sender<'_>, update: Update) -> Result<(), CallError> {
    let Update { data, clear } = update;
    check_count(data.len())?;
    let stamp = catch_up(sender).await?;

    let mut reports = Vec::new();
    if clear {
        reports = deletions(sender, stamp, |function| !data.contains_key(function))?;
    }

    let mut result = Ok(());
    for (function, value) in data {
        match problem_with(sender, &value).await? {
            None => reports.push(MineReport { function, value: Some(value), stamp }),
            Some(problem) => {
                result = Err(invalid(format!(
                    "cannot store the mine value of {function:.128}: {problem}"
                )));
            }
        }
    }

    sender.context.call(sender.minion, Call::MineReport(reports)).await?;
    result
}

/// Deletes one value of the sender.
pub(super) async fn delete(sender: &Sender<'_>, Delete { fun }: Delete) -> Result<(), CallError> {
    let reports = deletions(sender, catch_up(sender).await?, |function| function == fun)?;
    sender.context.call(sender.minion, Call::MineReport(reports)).await.map(drop)
}

/// Deletes all values of the sender.
pub(super) async fn flush(sender: &Sender<'_>) -> Result<(), CallError> {
    update(sender, Update { data: Map::new(), clear: true }).await
}

/// Returns the values that the sender may read by minion. As in Salt, they are grouped by function
/// if the request has a list or several functions.
pub(super) async fn get(sender: &Sender<'_>, request: Get) -> Result<Value, CallError> {
    let target = target(request.tgt, &request.tgt_type)?;
    let functions: Vec<&str> = match &request.fun {
        Texts::One(names) => names.split(',').take(FUNCTIONS_MAX + 1).collect(),
        Texts::List(names) => names.iter().map(String::as_str).collect(),
    };
    check_count(functions.len())?;
    let functions = BTreeSet::from_iter(functions);
    let is_grouped = functions.len() > 1 || matches!(request.fun, Texts::List(_));

    let mut grouped = Map::new();
    let mut bytes = 0;
    for function in functions {
        let call = Call::MineGet { target: target.clone(), function: function.to_owned() };
        let CallResponse::Mine(entries) = sender.context.call(sender.minion, call).await? else {
            return Err(unexpected_response());
        };
        if entries.is_empty() {
            continue;
        }

        let values: Value =
            entries.into_iter().map(|entry| (entry.minion.to_string(), entry.value)).collect();
        if !is_grouped {
            return Ok(values);
        }

        bytes += counted_bytes(&values);
        if bytes > RETURN_BYTES_MAX {
            return Err(invalid(format!(
                "the mine values exceed the limit of {RETURN_BYTES_MAX} bytes; read fewer functions"
            )));
        }
        grouped.insert(function.to_owned(), values);
    }
    Ok(grouped.into())
}

/// Catches up with the leader, and returns a stamp above those of all committed reports.
async fn catch_up(sender: &Sender<'_>) -> Result<MineStamp, CallError> {
    let context = sender.context;
    let confirm = |deadline: Duration| async move {
        let timeout = deadline.saturating_sub(context.io.clock.monotonic());
        context.consensus.confirm(timeout).await.map_err(|error| to_call_error(&error))
    };
    context.retry(sender.minion, confirm).await?;
    Ok(MineStamp { incarnation: INCARNATION, counter: context.tables().time().unix_micros() })
}

/// Returns the reports that delete those stored functions of the sender that `is_deleted` selects.
fn deletions(
    sender: &Sender<'_>,
    stamp: MineStamp,
    is_deleted: impl Fn(&str) -> bool,
) -> Result<Vec<MineReport>, CallError> {
    let stored = sender.context.tables().mine_functions_of(&sender.minion.id);
    let stored = stored.map_err(|error| unreadable_table_error(&error))?;

    let deleted = stored.into_iter().filter(|function| is_deleted(function));
    Ok(deleted.map(|function| MineReport { function, value: None, stamp }).collect())
}

/// Returns the reason why `value` cannot be stored, if there is one.
async fn problem_with(sender: &Sender<'_>, value: &Value) -> Result<Option<String>, CallError> {
    if is_trimmed(value) || value.to_string().len() > MINE_VALUE_BYTES_MAX {
        return Ok(Some(format!(
            "it exceeds the limit of {MINE_VALUE_BYTES_MAX} bytes or the minion's max_event_size; \
             make the function return less data"
        )));
    }

    // Other hosts would write a mask into their files.
    if sender.has_secret(value).await? {
        return Ok(Some("it contains a secret; share secrets with `saltern secret give`".into()));
    }
    Ok(check_depth([value]).err().map(|error| error.to_string()))
}

fn check_count(functions: usize) -> Result<(), CallError> {
    if functions <= FUNCTIONS_MAX {
        return Ok(());
    }
    Err(invalid(format!("the request has more than {FUNCTIONS_MAX} mine functions; use fewer")))
}

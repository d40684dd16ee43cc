//! `salt.wait_for_event`.

use super::size::list;
use super::{Task, would};
use crate::filter::TagPattern;
use saltern_model::automation::is_outside_log;
use saltern_model::event::Event;
use saltern_sls::run::StateCall;
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::limits::EVENT_TAG_BYTES_MAX;
use saltern_wire::{StateResult, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Salt's default for `timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum size of `id_list` in bytes of JSON. One log entry holds the ids that have been seen.
const IDS_BYTES_MAX: usize = 192 * 1024;

/// The events for which a state waits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct EventWait {
    /// The glob that the events' tags must match.
    pub(crate) tag: String,
    /// The ids that the events must name, as strings. An id that is listed twice needs two events.
    pub(crate) ids: Vec<Value>,
    /// The key in an event's data that holds its id, or a list of ids.
    pub(crate) event_id: String,
    /// The time after which the state fails.
    pub(crate) timeout: Duration,
}

/// Parses the arguments of `salt.wait_for_event`.
pub(super) fn parse(args: &Args, call: &StateCall) -> Result<Task, ArgumentError> {
    if let Some(node) = args.text("node")?.filter(|node| node != "master") {
        return Err(ArgumentError(format!(
            "node {node:?} is not supported, because only the cluster has an event bus; remove \
             `node`, and send the event with event.send"
        )));
    }

    let tag = args.required_text("name")?;
    if tag.len() > EVENT_TAG_BYTES_MAX {
        return Err(ArgumentError(format!(
            "the tag in `name` has more than {EVENT_TAG_BYTES_MAX} bytes; use a shorter glob"
        )));
    }
    if is_outside_log(&tag) {
        return Err(ArgumentError(format!(
            "events with the tag {tag} are not in the Raft log, so this state would never see \
             them; wait for salt/minion/*/start or salt/presence/change instead"
        )));
    }

    let ids: Vec<Value> = args.texts("id_list")?.into_iter().map(Value::from).collect();
    if json!(ids).to_string().len() > IDS_BYTES_MAX {
        return Err(ArgumentError(format!(
            "argument id_list has more than {IDS_BYTES_MAX} bytes; divide it among several states \
             that require the same state"
        )));
    }

    let event_id = args.text("event_id")?.unwrap_or_else(|| "id".into());
    let timeout = args.seconds("timeout")?.unwrap_or(DEFAULT_TIMEOUT);
    let wait = EventWait { tag, ids, event_id, timeout };
    Ok(if call.test {
        would(format!("Orchestration would wait for event '{}'", wait.tag))
    } else if wait.ids.is_empty() {
        Task::Done(wait.conclude(Vec::new(), Duration::ZERO))
    } else {
        Task::Wait(wait)
    })
}

impl EventWait {
    /// Adds the awaited ids that `event` names to `seen`, and returns whether there were any.
    pub(crate) fn observe(&self, event: &Event, seen: &mut Vec<Value>) -> bool {
        if !TagPattern::new(&self.tag).matches(&event.tag) {
            return false;
        }

        // The data that a minion sends is inside the envelope that its master writes.
        let own = event.data.get(&self.event_id).filter(|value| !value.is_null());
        let Some(named) = own.or_else(|| event.data["data"].get(&self.event_id)) else {
            return false;
        };
        let named = named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice);
        let named: BTreeSet<String> = named.iter().map(text_of).collect();

        let is_named = |id: &&Value| id.as_str().is_some_and(|id| named.contains(id));
        let mut missing = without(self.ids.iter().filter(is_named), seen.iter().filter(is_named));
        let mut counted = BTreeSet::new();
        missing.retain(|id| counted.insert(id.clone()));

        let has_grown = !missing.is_empty();
        seen.extend(missing.into_iter().map(Value::from));
        has_grown
    }

    /// Returns the ids that are still awaited after `seen`. The wait is over if there are none.
    pub(crate) fn missing(&self, seen: &[Value]) -> Vec<String> {
        without(self.ids.iter(), seen.iter())
    }

    /// Returns the state's result, after it has `waited` and has `seen` these ids.
    pub(super) fn conclude(&self, seen: Vec<Value>, waited: Duration) -> StateResult {
        let missing = self.missing(&seen);
        let changes = if seen.is_empty() { json!({}) } else { json!({ "minions_seen": seen }) };
        if missing.is_empty() {
            let seconds = waited.as_secs_f64();
            return StateResult::new(format!("All events seen in {seconds:.3} seconds."), changes);
        }

        let mut result = StateResult::new("Timeout value reached.", changes).failed();
        result.warnings.push(format!(
            "no event {} has come with the {} {}; check the sender, or raise `timeout`",
            self.tag,
            self.event_id,
            list(&missing)
        ));
        result
    }
}

/// Returns `ids` in their order, without one occurrence for each item of `seen`.
fn without<'a>(
    ids: impl Iterator<Item = &'a Value>,
    seen: impl Iterator<Item = &'a Value>,
) -> Vec<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for id in seen {
        *counts.entry(text_of(id)).or_default() += 1;
    }

    let mut missing = Vec::new();
    for id in ids.map(text_of) {
        match counts.get_mut(&id).filter(|count| **count > 0) {
            Some(count) => *count -= 1,
            None => missing.push(id),
        }
    }
    missing
}

/// Returns an id as text, because YAML reads a minion id such as `42` as a number.
fn text_of(id: &Value) -> String {
    id.as_str().map_or_else(|| id.to_string(), str::to_owned)
}

//! Evaluates `onlyif`, `unless` and `creates`, the conditions that can skip a state even though its
//! requisites are met.

use super::replay::{Halt, StepReplay};
use super::{Call, slot};
use crate::compile::State;
use crate::data::{Value, from_json, get, items, lookup_path, pairs, python_str, to_json};
use saltern_wire::Map;
use saltern_wire::function::Invocation;

/// The arguments of a state that also apply to the commands of its conditions.
pub const COMMAND_OPTIONS: [&str; 8] =
    ["cwd", "runas", "env", "prepend_path", "umask", "timeout", "success_retcodes", "shell"];

/// Returns the calls of execution functions that `state` makes in `onlyif`, `unless` and
/// `__slot__:` arguments. Slots within their arguments are not filled.
pub fn called_functions(state: &State) -> Vec<Invocation> {
    let conditions = [state.list("onlyif"), state.list("unless")].concat();
    let mut calls: Vec<Invocation> = conditions
        .iter()
        .filter_map(|entry| Some(condition_call(python_str(&get(entry, "fun")?), entry)))
        .collect();
    for mut value in state.chunk.values().map(to_json) {
        calls.extend(slot::find_slots(&mut value).into_iter().map(|(slot, _)| slot.call));
    }
    calls
}

/// Returns the call of `function` that a condition `entry` such as `{fun: …, args: […]}` describes.
fn condition_call(function: String, entry: &Value) -> Invocation {
    let mut call = Invocation { function, ..Invocation::default() };
    for (name, value) in pairs(entry) {
        match python_str(&name).as_str() {
            "fun" | "get_return" => {}
            "args" => call.arguments = items(&value).iter().map(to_json).collect(),
            name => {
                call.keywords.insert(name.into(), to_json(&value));
            }
        }
    }
    call
}

impl StepReplay<'_> {
    /// Evaluates the state's `onlyif`, `unless` and `creates`. Returns the comment for the state's
    /// result if it must be skipped, and `None` if it may run.
    ///
    /// As in Salt, all three conditions are evaluated, and the comment reports on each.
    pub(super) fn reason_to_skip(&mut self) -> Result<Option<String>, Halt> {
        let state = self.state;

        // Each verdict holds whether the condition skips the state, and its line of the comment.
        let mut verdicts = Vec::new();

        // The conditions' commands inherit some of the state's arguments.
        let excluded = state.list("cmd_opts_exclude");
        let options =
            COMMAND_OPTIONS.into_iter().filter(|name| !excluded.contains(&(*name).into()));
        let options: Map = options
            .filter_map(|name| Some((name.into(), to_json(state.chunk.get(name)?))))
            .collect();

        // `skips_if` is the result of the condition that skips the state.
        for (name, skips_if) in [("onlyif", false), ("unless", true)] {
            let Some(entries) = state.chunk.get(name).map(items) else { continue };
            if entries.is_empty() {
                return Err(Halt::Failed(format!(
                    "{name} is an empty list; add a command, or remove {name} from the state"
                )));
            }

            // An entry that is neither a command nor a function, such as `unless: true`, is
            // unusable. As in Salt, `onlyif` stops at the first such entry. `unless` skips such
            // entries, but is ignored altogether if its last entry is one.
            let is_usable = |entry: &Value| entry.as_str().is_some() || get(entry, "fun").is_some();
            let entries: Vec<Value> = match name {
                "onlyif" => entries.into_iter().take_while(is_usable).collect(),
                _ if entries.last().is_some_and(is_usable) => {
                    entries.into_iter().filter(is_usable).collect()
                }
                _ => Vec::new(),
            };

            if !entries.is_empty() {
                // Salt fails the state when it reaches an empty command, whereas a shell would
                // report a success. So run only the commands before the first empty one.
                let is_empty =
                    |entry: &Value| entry.as_str().is_some_and(|line| line.trim().is_empty());
                let end = entries.iter().position(is_empty).unwrap_or(entries.len());
                let outcome = self.all_hold(&entries[..end], &options)?;
                if outcome == Some(true) && end < entries.len() {
                    return Err(Halt::Failed(format!(
                        "{name} has an empty command; write a command, or remove it"
                    )));
                }

                // A command that could not be started skips the state, for either condition.
                let holds = outcome.unwrap_or(skips_if);
                verdicts.push((holds == skips_if, format!("{name} condition is {holds}")));
            }
        }

        // `creates` skips the state if all of its paths exist.
        if let Some(creates) = state.chunk.get("creates").filter(|creates| !creates.is_none()) {
            let mut all_exist = true;
            for path in items(creates) {
                all_exist = all_exist && self.value_of(Call::Exists(python_str(&path)))? == true;
            }

            let comment = creates.as_str().map_or_else(
                || "All files in creates exist".into(),
                |path| format!("{path} exists"),
            );
            verdicts.push((
                all_exist,
                if all_exist { comment } else { "Creates files not found".into() },
            ));
        }

        let (skips, comments): (Vec<bool>, Vec<String>) = verdicts.into_iter().unzip();
        Ok(skips.contains(&true).then(|| comments.join("\n")))
    }

    /// Returns whether all `entries` of an `onlyif`, `unless` or `check_cmd` hold, which means that
    /// each command succeeds and each function returns a truthy value. Stops at the first entry
    /// that does not hold. `options` are the commands' keyword arguments, such as `cwd`.
    ///
    /// Returns `None` if a command could not be started, in which case Salt skips the state.
    pub(super) fn all_hold(
        &mut self,
        entries: &[Value],
        options: &Map,
    ) -> Result<Option<bool>, Halt> {
        for entry in entries {
            let holds = match get(entry, "fun") {
                Some(function) => Some(self.function_holds(python_str(&function), entry)?),
                None => {
                    self.commands.push(python_str(entry));
                    self.value_of(Call::Command {
                        line: python_str(entry),
                        options: options.clone(),
                    })?
                    .as_bool()
                }
            };

            if holds != Some(true) {
                return Ok(holds);
            }
        }

        Ok(Some(true))
    }

    /// Calls the execution function of a condition `entry` such as `{fun: …, args: […]}`, and
    /// returns whether its result is truthy. If the entry has `get_return`, only the part of the
    /// result at that path is tested.
    fn function_holds(&mut self, function: String, entry: &Value) -> Result<bool, Halt> {
        let mut call = condition_call(function, entry);
        for value in call.arguments.iter_mut().chain(call.keywords.values_mut()) {
            self.fill_slots(value)?;
        }

        self.commands.push(call.function.clone());
        let value = from_json(self.value_of(Call::Condition(call))?, false);
        Ok(get(entry, "get_return").map_or(value.is_true(), |path| {
            lookup_path(&value, &path, ":").is_some_and(|part| part.is_true())
        }))
    }
}

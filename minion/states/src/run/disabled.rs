//! The grain `state_runs_disabled`, and the functions that change it.
//!
//! An entry of the grain is `highstate`, the name of an SLS, `<directory>.*` for the SLS files in a
//! directory, or a glob of state functions. As in Salt, only the SLS files that a call names are
//! checked, and not those that a top file or an `include` selects.

use super::engine::Engine;
use saltern_modules::{self as modules, Args, FunctionResult, Invocation};
use saltern_sls::pillar::{DISABLED_RUNS_GRAIN, disabled_runs_in};
use saltern_wire::{Map, Value};
use serde_json::json;

impl Engine {
    /// Implements `state.list_disabled`.
    pub(super) fn list_disabled(&self) -> Value {
        self.host.context.grains.get(DISABLED_RUNS_GRAIN).cloned().unwrap_or_else(|| "".into())
    }

    /// Returns the entries of the grain. A value that is not a list has none.
    pub(super) fn disabled_runs(&self) -> Vec<String> {
        disabled_runs_in(&self.host.context.grains)
    }

    /// Implements `state.disable` if `disables` is true, and `state.enable` otherwise.
    ///
    /// Fails if the grain cannot be set.
    pub(super) fn set_disabled(&self, args: &Args, disables: bool) -> FunctionResult {
        let status = if disables { "disabled" } else { "enabled" };
        let before = self.disabled_runs();
        let mut entries = before.clone();
        let mut lines = Vec::new();
        for name in args.texts("states")?.join(",").split(',').map(str::trim) {
            if entries.iter().any(|entry| entry == name) == disables {
                lines.push(format!("Info: {name} state already {status}."));
                continue;
            }

            lines.push(format!("Info: {name} state {status}."));
            if disables {
                entries.push(name.into());
            } else {
                entries.retain(|entry| entry != name);
            }
        }

        if entries != before {
            let arguments = vec![DISABLED_RUNS_GRAIN.into(), entries.into()];
            let call =
                Invocation { function: "grains.setval".into(), arguments, keywords: Map::new() };
            modules::call(&self.host, &call)?;
        }
        Ok(json!({"res": true, "msg": lines.join("\n")}).into())
    }

    /// Returns a message for each entry of the grain that disables the SLS `name`.
    pub(super) fn reasons_disabled(&self, name: &str) -> Vec<String> {
        let reason = |entry: &String| {
            if entry.contains(".*") {
                let directory = entry.split('.').next().unwrap_or_default();
                name.starts_with(&format!("{directory}.")).then(|| {
                    format!(
                        "The state file \"{name}\" is currently disabled by \"{entry}\", to \
                         re-enable, run state.enable {entry}."
                    )
                })
            } else {
                (entry == name).then(|| {
                    format!(
                        "The state file \"{name}\" is currently disabled, to re-enable, run \
                         state.enable {name}."
                    )
                })
            }
        };
        self.disabled_runs().iter().filter_map(reason).collect()
    }
}

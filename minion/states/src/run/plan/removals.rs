//! Predicts that a state will create a file again after an earlier state has removed it.
//!
//! A dry run checks each state against the host as it is now. If one state cleans a directory and a
//! later one manages a file in it, the dry run shows only the removal. A plan allows only what it
//! shows, so applying it would remove the file and then refuse to write it.

use saltern_sls::compile::State;
use saltern_wire::{StateResult, Value};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The functions of the `file` module that create their `name` if it is missing.
const CREATING_FUNCTIONS: [&str; 9] = [
    "copy",
    "decode",
    "directory",
    "hardlink",
    "managed",
    "recurse",
    "serialize",
    "symlink",
    "touch",
];

/// The paths that the states of a dry run would have removed so far.
#[derive(Default)]
pub(super) struct Removals {
    /// Each path, with the ID of the state that removes it.
    paths: Vec<(PathBuf, String)>,
}

impl Removals {
    /// Takes note of the dry-run result `report` of `state`, and returns the result that the plan
    /// should show. That is a pending change if the state has to restore a removed path.
    pub(super) fn predict(&mut self, state: &State, mut report: StateResult) -> StateResult {
        if state.module != "file" {
            return report;
        }

        let remover = self.remover_of(state).map(str::to_owned);
        let is_in_sync = report.result == Some(true) && !report.has_changes();
        if is_in_sync && let Some(remover) = &remover {
            let comment = format!(
                "The earlier state '{remover}' removes what this state manages, so this state will \
                 create it again"
            );
            let changes = json!({"newfile": state.name, "removed_by": remover});
            return StateResult { result: None, ..StateResult::new(comment, changes) };
        }

        let removed = removed_paths(&report.changes);
        self.paths.extend(removed.map(|path| (path.into(), state.id.clone())));

        // A state that would edit the file will find it missing, which must not count as a change
        // of the host.
        if let Some(remover) = remover
            && report.result.is_none()
            && let Some(changes) = report.changes.as_object_mut()
            && !changes.contains_key("newfile")
        {
            changes.insert("newfile".into(), json!(state.name));
            changes.insert("removed_by".into(), remover.into());
        }
        report
    }

    /// Returns the ID of an earlier state that removes a path which `state` would create again.
    fn remover_of(&self, state: &State) -> Option<&str> {
        if !CREATING_FUNCTIONS.contains(&state.function.as_str()) {
            return None;
        }

        let name = Path::new(&state.name);
        let is_recursive = state.function == "recurse";
        let affects =
            |path: &Path| name.starts_with(path) || (is_recursive && path.starts_with(name));
        self.paths
            .iter()
            .find(|(path, id)| *id != state.id && affects(path))
            .map(|(_, id)| id.as_str())
    }
}

/// Returns the paths that the `changes` of a `file` state report as removed.
///
/// The key `removed` holds one path or a list of paths. `file.directory` instead uses each path as
/// a key, whose value has the key `removed`.
fn removed_paths(changes: &Value) -> impl Iterator<Item = &str> {
    let removed = &changes["removed"];
    let listed = removed.as_array().map_or(std::slice::from_ref(removed), Vec::as_slice);
    let keyed = changes.as_object().into_iter().flatten();
    let keyed = keyed.filter(|(_, change)| change.get("removed").is_some());
    listed.iter().filter_map(Value::as_str).chain(keyed.map(|(path, _)| path.as_str()))
}

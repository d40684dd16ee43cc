//! Brings what a run needs of the masters before its first state, or refuses the run (P16).
//!
//! Every `salt://` that a state names is fetched. Templates of files are rendered once on trial, which fetches their imports and
//! asks the mine. A trial ends where its template asks the host: an earlier state may still change the answer.
//!
//! **Caveat.** What a template needs behind that point is fetched when its state runs, from the same revision.

use super::engine::Engine;
use crate::files::Remote;
use crate::modules::host::Source;
use crate::modules::{self, Body};
use saltern_sls::compile::{Low, State};
use saltern_sls::data::{self, deep_copy, pairs, text, to_json};
use saltern_sls::{BASE, Error, Place, Renderer, Tree};
use saltern_wire::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

/// With one of these a state may never read its source, so a fault of the source fails that state alone.
const CONDITIONS: [&str; 9] =
    ["onlyif", "unless", "creates", "if_missing", "onfail", "onfail_any", "onfail_all", "onchanges", "onchanges_any"];

/// Whether a template is being rendered on trial.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Trial {
    #[default]
    Off,
    On,
    /// The template has asked the host.
    Ended,
}

impl Trial {
    /// Whether a template may call `function` now.
    pub(super) fn admits(trial: &Cell<Self>, function: &str) -> bool {
        let is_constant = modules::find(function).is_some_and(|found| found.pure && matches!(found.body, Body::Now(_)));
        if trial.get() == Self::On && function != "mine.get" && !is_constant {
            trial.set(Self::Ended);
        }
        trial.get() != Self::Ended
    }
}

/// A file of the tree: environment and path.
type File = (String, String);

impl Engine {
    pub(super) fn prefetch(&self, low: &Low, renderer: &Renderer) -> Result<(), Vec<Error>> {
        let Some(remote) = &self.sources.remote else { return Ok(()) };
        fetch_named(remote, low).map_err(|error| vec![Place::default().refuse(error.to_string())])?;
        // Templates may change the pillar, which a trial must not.
        let (renderer, mut errors, mut inputs_hold) = (renderer.fork(), Vec::new(), true);
        for state in low.states() {
            let refuse = |cause: String| state.place.refuse(format!("state '{}': {cause}", state.id));
            let fault = self.try_source(remote, &renderer, state, inputs_hold).err();
            if let Some(cause) = remote.failure().or_else(|| self.sources.mine_failure()) {
                return Err(vec![refuse(cause)]);
            }
            errors.extend(fault.filter(|_| !is_conditional(state)).map(refuse));
            inputs_hold &= !changes_inputs(state);
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Fails if the state's source is missing, or a template that is bound to fail.
    fn try_source(&self, remote: &Remote, renderer: &Renderer, state: &State, inputs_hold: bool) -> Result<(), String> {
        let Some(source) = source_of(remote, state).map_err(|error| error.to_string())? else { return Ok(()) };
        if state.chunk.get("template").and_then(data::Value::as_str) != Some("jinja") {
            return Ok(());
        }
        let (environment, trial) = (environment_of(state), self.host.kept::<Cell<Trial>>());
        for path in paths_of(remote, state, &source).map_err(|error| error.to_string())? {
            let bytes = remote.read(&source.0, &path).map_err(|error| error.to_string())?.unwrap_or_default();
            trial.set(Trial::On);
            let rendered =
                renderer.file(&environment, &path, &String::from_utf8_lossy(&bytes), &variables(state, &path));
            let is_whole = trial.take() == Trial::On;
            if is_whole && inputs_hold && state.full_function() == "file.managed" && !has_slot(state) {
                rendered.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    /// Fails if the masters lack the environment of the call. The top file may come from any, unless the call names one.
    pub(super) fn require_environment(&self, names_sls: bool) -> io::Result<()> {
        let (Some(remote), environment) = (&self.sources.remote, self.sources.environment()) else { return Ok(()) };
        let any_will_do = !names_sls && self.sources.option("saltenv").is_null();
        if remote.revisions()?.files.keys().any(|name| any_will_do || name.as_str() == environment) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "The masters have no environment '{environment}': give them a tree with `saltern files push`, or set `file_client: local`"
        )))
    }

    /// The revision that a state comes from.
    pub(super) fn revision_of(&self, state: &State) -> Option<String> {
        let environment = state.chunk.get("__env__").map_or_else(|| BASE.into(), text);
        Some(self.sources.remote.as_ref()?.revision(&environment).ok()??.commit.to_string())
    }
}

/// Whether the state may never read its source.
fn is_conditional(state: &State) -> bool {
    let is_off = |key: &&str| state.chunk.get(*key).is_some_and(|value| !value.is_true());
    CONDITIONS.iter().any(|key| state.chunk.contains_key(*key)) || ["create", "replace"].iter().any(is_off)
}

/// Fetches all files that the states name, together.
fn fetch_named(remote: &Remote, low: &Low) -> io::Result<()> {
    let mut wanted = BTreeMap::<String, Vec<String>>::new();
    for state in low.states() {
        let script = (state.full_function() == "cmd.script").then(|| source_of(remote, state).ok().flatten()).flatten();
        for file in texts_of(state).iter().filter_map(|text| in_tree(state, text)).chain(script) {
            let paths = paths_of(remote, state, &file)?;
            wanted.entry(file.0).or_default().extend(paths);
        }
    }
    for (environment, paths) in wanted {
        let Some(revision) = remote.revision(&environment)? else { continue };
        revision.fetch_files(&paths)?;
        revision.modes()?;
    }
    Ok(())
}

/// The file itself, or for `file.recurse` the files below it.
fn paths_of(remote: &Remote, state: &State, (environment, path): &File) -> io::Result<Vec<String>> {
    if state.function != "recurse" {
        return Ok(vec![path.clone()]);
    }
    let entries = remote.entries(environment, path)?.into_iter().flatten();
    Ok(entries.filter(|entry| !entry.is_folder).map(|entry| format!("{path}/{}", entry.path)).collect())
}

/// The first `source` that exists; `None` if the state has none, or may take one from outside the tree.
fn source_of(remote: &Remote, state: &State) -> io::Result<Option<File>> {
    let by_name = state.full_function() == "cmd.script" && !state.chunk.contains_key("source");
    let urls: Vec<String> = state.list(if by_name { "name" } else { "source" }).iter().map(text).collect();
    for url in &urls {
        // In the name of `cmd.script`, arguments may follow.
        let url = if by_name { url.split(' ').next().unwrap_or_default() } else { url };
        let Some((environment, path)) = in_tree(state, url) else { return Ok(None) };
        if remote.revision(&environment)?.map_or(Ok(None), |revision| revision.entry(&path))?.is_some() {
            return Ok(Some((environment, path)));
        }
    }
    if urls.is_empty() {
        return Ok(None);
    }
    Err(io::Error::other(format!("Source file {} not found in saltenv '{}'", urls.join(", "), environment_of(state))))
}

fn in_tree(state: &State, url: &str) -> Option<File> {
    let environment = url.starts_with("salt://").then(|| environment_of(state))?;
    let Ok(Source::Tree { saltenv, path }) = Source::parse(url, &environment) else { return None };
    Some((saltenv.into(), path.into()))
}

fn environment_of(state: &State) -> String {
    ["saltenv", "__env__"].iter().find_map(|key| state.chunk.get(*key)?.as_str()).unwrap_or(BASE).into()
}

/// All texts in the arguments of a state, at any depth.
fn texts_of(state: &State) -> Vec<String> {
    let (mut texts, mut open) = (Vec::new(), state.chunk.values().map(to_json).collect::<Vec<_>>());
    while let Some(value) = open.pop() {
        match value {
            Value::String(text) => texts.push(text),
            Value::Array(items) => open.extend(items),
            Value::Object(map) => open.extend(map.into_iter().flat_map(|(key, value)| [key.into(), value])),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    texts
}

fn has_slot(state: &State) -> bool {
    texts_of(state).iter().any(|text| text.starts_with("__slot__:"))
}

/// Whether templates of later states may see other grains, pillar, mine values or accumulators than a trial does.
fn changes_inputs(state: &State) -> bool {
    matches!(state.module.as_str(), "module" | "grains")
        || state.function == "accumulated"
        || state.chunk.keys().any(|key| key.starts_with("reload_"))
}

/// The variables that `file.managed` gives to its template.
fn variables(state: &State, path: &str) -> data::Value {
    let unset = ["user", "group", "mode", "attrs"].map(|name| (name.to_owned(), data::Value::from(())));
    let arguments = state.chunk.iter().map(|(name, value)| match name.as_str() {
        "source" => (name.clone(), format!("salt://{path}").into()),
        "mode" => (name.clone(), format!("{:0>4}", text(value)).into()),
        _ => (name.clone(), value.clone()),
    });
    let mappings = ["defaults", "context"].into_iter().flat_map(|name| state.list(name));
    let given = mappings.flat_map(|mapping| pairs(&mapping)).map(|(name, value)| (text(&name), value));
    deep_copy(&data::map_of(unset.into_iter().chain(arguments).chain(given)))
}

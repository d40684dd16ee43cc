//! Compiled states, and the ordered list of them that Salt calls the low state.

use super::high::{Declaration, StateBody};
use super::order::{MissingListenTarget, Step};
use super::reaction::Reaction;
use super::requisite::{Requisite, is_requisite};
use crate::data::{Value, from_json, items, list_of, map_of, pairs, python_str, to_json};
use crate::error::SourceLocation;
use indexmap::IndexMap;
use saltern_wire::master_options::SaltVersion;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The state modules that react to `watch`. For a state of any other module, `watch` acts as
/// `require`.
const WATCH_MODULES: [&str; 13] = [
    "at",
    "cmd",
    "docker_container",
    "docker_image",
    "etcd",
    "event",
    "module",
    "mount",
    "pkg",
    "service",
    "supervisord",
    "system",
    "test",
];

/// The global arguments that any state may have. A state function receives one only if its
/// signature names it.
const GLOBAL_ARGUMENTS: [&str; 21] = [
    "state",
    "fun",
    "order",
    "onlyif",
    "unless",
    "creates",
    "check_cmd",
    "cmd_opts_exclude",
    "retry",
    "failhard",
    "parallel",
    "aggregate",
    "reload_modules",
    "reload_grains",
    "reload_pillar",
    "runas",
    "runas_password",
    "umask",
    "no_log",
    "fire_event",
    "saltenv",
];

/// The keys of a low chunk that Salt 3006 does not show.
const KEYS_SINCE_3008: [&str; 3] = ["__sls_included_from__", "__prereq__", "__prerequiring__"];

/// Returns whether `name` is a requisite, or another argument that any state may have.
pub fn is_global_argument(name: &str) -> bool {
    GLOBAL_ARGUMENTS.contains(&name) || is_requisite(name)
}

/// The arguments and the metadata of a [`State`], by name.
pub type Chunk = IndexMap<String, Value>;

/// One call of a state function, which Salt calls a low chunk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    /// The ID of the state's declaration.
    pub id: String,
    /// The state's `name` argument, such as the path of a managed file. Defaults to the ID.
    pub name: String,
    /// The state module, such as `file` in `file.managed`.
    pub module: String,
    /// The state function, such as `managed` in `file.managed`.
    pub function: String,
    /// The name of the SLS that declares the state.
    pub sls: String,
    /// The file and line at which the state is declared.
    pub location: SourceLocation,
    /// The complete low chunk under Salt's keys: arguments, requisites, `__id__`, `__env__` and so
    /// on.
    #[serde(with = "crate::data::saved::by_name")]
    pub chunk: Chunk,
    /// The state's position in the `names` list of its declaration, counted from 1. Zero if the
    /// declaration has no `names`.
    pub(super) name_order: u32,
    /// Whether the state is an entry of a `names` list, whose states share their ID.
    #[serde(default)]
    pub is_one_of_names: bool,
    /// Whether the state's module reacts to `watch`.
    pub(super) reacts_to_watch: bool,
    /// The mistake that the compiler has found in this state, such as a requisite that refers to no
    /// state. The run does not call such a state's function, but fails the state with this text as
    /// its comment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defect: Option<String>,
}

/// The low state: the compiled states of one run, and the order in which they run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Low {
    /// The warnings from rendering the SLS files. The compiler leaves this empty, and a caller that
    /// saves the states may fill it in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    pub(crate) states: Vec<Arc<State>>,
    /// The steps of the run in execution order. Each refers to a state by its index in `states`.
    pub(crate) steps: Vec<Step>,
    /// The `listen` relations, as pairs of indices into `states`: the listening state, then the
    /// state that it listens to.
    pub(crate) listeners: Vec<(usize, usize)>,
    pub(crate) missing_listen_targets: Vec<MissingListenTarget>,
    /// The indices of the states as `state.show_lowstate` lists them.
    #[serde(default)]
    pub(crate) listing: Vec<usize>,
    /// The release of Salt whose rules for requisites apply.
    #[serde(default)]
    pub(crate) salt_version: SaltVersion,
    /// The `watch`, `listen` and `onchanges` relations. They include those of the states that
    /// [`Low::retain_id`] has removed, because a change makes their reactions due all the same.
    pub(crate) reactions: BTreeSet<Reaction>,
}

impl State {
    /// Creates a state that no SLS declares. Requisites among its `arguments` have no effect.
    pub fn new(
        module: &str,
        function: &str,
        id: &str,
        name: &str,
        arguments: &saltern_wire::Map,
    ) -> Self {
        let keep_key_order = true;
        let head = [("state", module), ("name", name), ("__id__", id), ("fun", function)];
        let mut chunk = Chunk::from_iter(head.map(|(key, text)| (key.into(), text.into())));
        for (key, value) in arguments {
            chunk.insert(key.clone(), from_json(value, keep_key_order));
        }

        Self {
            id: id.into(),
            name: name.into(),
            module: module.into(),
            function: function.into(),
            sls: String::new(),
            location: SourceLocation::default(),
            chunk,
            name_order: 0,
            is_one_of_names: false,
            reacts_to_watch: false,
            defect: None,
        }
    }

    /// Returns the key of this state in the result of a run, which is
    /// `module_|-id_|-name_|-function` as in Salt.
    pub fn tag(&self) -> String {
        [&self.module, &self.id, &self.name, &self.function].map(String::as_str).join("_|-")
    }

    /// Returns the state function's full name, such as `file.managed`.
    pub fn full_function(&self) -> String {
        format!("{}.{}", self.module, self.function)
    }

    /// Returns the low chunk as JSON, with its `__slot__:` arguments unresolved.
    pub fn arguments(&self) -> saltern_wire::Map {
        self.chunk.iter().map(|(name, value)| (name.clone(), to_json(value))).collect()
    }

    /// Returns whether the state's function runs `check_cmd` itself, on the new file before it
    /// replaces the old one.
    pub fn runs_own_check_cmd(&self) -> bool {
        self.module == "file" && ["managed", "serialize"].contains(&self.function.as_str())
    }

    /// Returns the items of the argument `name`. A single value counts as a list of one, and a
    /// missing argument as an empty list.
    pub fn list(&self, name: &str) -> Vec<Value> {
        self.chunk.get(name).map(items).unwrap_or_default()
    }

    /// Returns whether the argument `name` is truthy, or `None` if the state does not have that
    /// argument.
    pub fn flag(&self, name: &str) -> Option<bool> {
        self.chunk.get(name).map(Value::is_true)
    }

    /// Expands the `body` that a declaration has for `module` into states: one for each distinct
    /// entry of `names`, or a single state if there is no `names`.
    pub(super) fn expand(
        id: &str,
        declaration: &Declaration,
        module: &str,
        body: &StateBody,
    ) -> Vec<Self> {
        // Build the part of the low chunk that all the states share.
        let head = [("state", module.into()), ("name", declaration.id.clone())]
            .into_iter()
            .chain(declaration.origin());
        let mut common_chunk: IndexMap<String, Value> =
            head.chain([("__id__", id.into())]).map(|(key, value)| (key.into(), value)).collect();
        let mut names = Vec::new();
        for (key, value) in body.arguments() {
            match key.as_str() {
                "names" => names.extend(items(&value)),
                // Ignore an argument named `state`, because that key holds the module.
                "state" => {}
                // A `name` that is not a string falls back to the ID.
                "name" if value.as_str().is_none() => {
                    common_chunk.insert(key, declaration.id.clone());
                }
                _ => {
                    common_chunk.insert(key, value);
                }
            }
        }

        // An entry of `names` is a name, or a map from a name to arguments for that state alone.
        // `name_order` is the entry's position, counted from 1, or 0 if there is no `names`.
        let function = body.functions().next().unwrap_or_default();
        let make_state = |(entry, name_order): (&Value, u32)| {
            let (name, own_arguments) =
                pairs(entry).into_iter().next().unwrap_or((entry.clone(), Value::UNDEFINED));
            let mut chunk = common_chunk.clone();
            chunk.insert("name".into(), name);
            chunk.extend(
                items(&own_arguments)
                    .iter()
                    .flat_map(pairs)
                    .map(|(key, value)| (python_str(&key), value)),
            );
            chunk.insert("fun".into(), function.into());

            let name = python_str(&chunk["name"]);
            let sls = declaration.sls.clone();
            let location = body.location.clone();
            Self {
                id: id.into(),
                name,
                module: module.into(),
                function: function.into(),
                sls,
                location,
                chunk,
                name_order,
                is_one_of_names: name_order > 0,
                reacts_to_watch: WATCH_MODULES.contains(&module),
                defect: None,
            }
        };

        if names.is_empty() {
            return vec![make_state((&common_chunk["name"], 0))];
        }

        let distinct =
            names.iter().enumerate().filter(|(index, name)| !names[..*index].contains(name));
        distinct.map(|(_, name)| name).zip(1..).map(make_state).collect()
    }

    /// Turns `watch` and `watch_any` into `require` and `require_any` if the state's module does
    /// not react to `watch`.
    pub(super) fn downgrade_watch(&mut self) {
        for (watch, require) in [("watch", "require"), ("watch_any", "require_any")] {
            if !self.reacts_to_watch
                && let Some(watched) = self.chunk.shift_remove(watch)
            {
                self.chunk.insert(
                    require.into(),
                    list_of([self.list(require), items(&watched)].concat()),
                );
            }
        }
    }
}

impl Low {
    /// Returns a run of `states` in their given order, in which none depends on another.
    pub fn in_sequence(states: Vec<State>) -> Self {
        let step = |state| Step {
            state,
            is_dry_run: false,
            dependencies: BTreeSet::new(),
            is_unconditional: false,
        };
        Self {
            warnings: Vec::new(),
            steps: (0..states.len()).map(step).collect(),
            listeners: Vec::new(),
            missing_listen_targets: Vec::new(),
            listing: (0..states.len()).collect(),
            salt_version: SaltVersion::default(),
            reactions: BTreeSet::new(),
            states: states.into_iter().map(Arc::new).collect(),
        }
    }

    /// Returns the states in the order in which they run.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        self.steps.iter().filter(|step| !step.is_dry_run).map(|step| &*self.states[step.state])
    }

    /// Returns the states that listen to another state, through `listen` or its `listen_in`.
    pub fn listening_states(&self) -> impl Iterator<Item = &State> {
        self.listeners.iter().map(|(listener, _)| &*self.states[*listener])
    }

    /// Returns the states for which `fails` is true, and the states that depend on one of them,
    /// directly or indirectly. A dependency through `onfail` does not count.
    pub fn stopped_by(&self, fails: impl Fn(&State) -> bool) -> Vec<&State> {
        let needs_success =
            |kind| !matches!(kind, Requisite::Onfail | Requisite::OnfailAny | Requisite::OnfailAll);

        // Dependencies come earlier in the order, so one pass finds them all.
        let mut stopped: BTreeSet<usize> = BTreeSet::new();
        for step in &self.steps {
            let mut awaited = step.dependencies.iter();
            if fails(&self.states[step.state])
                || awaited.any(|(kind, other)| needs_success(*kind) && stopped.contains(other))
            {
                stopped.insert(step.state);
            }
        }
        stopped.into_iter().map(|state| &*self.states[state]).collect()
    }

    /// Returns the low chunks in the format of `state.show_lowstate`.
    ///
    /// Salt 3008 lists the steps as they run, so the target of a `prereq` appears twice. Salt 3006
    /// lists the states by their `order` alone.
    pub fn show(&self) -> Value {
        let is_shown = |(key, _): &(String, Value)| {
            self.salt_version == SaltVersion::V3008 || !KEYS_SINCE_3008.contains(&key.as_str())
        };
        let chunks = self.listing.iter().map(|state| self.states[*state].chunk.clone());
        list_of(chunks.map(|chunk| map_of(chunk.into_iter().filter(is_shown))))
    }

    /// Removes all states from the run except those with the ID `id` and the states that they
    /// depend on, directly or indirectly.
    pub fn retain_id(&mut self, id: &str) {
        // Dependencies come earlier in the order, so one backward pass finds them all.
        let mut kept = BTreeSet::new();
        for step in self.steps.iter().rev() {
            if self.states[step.state].id == id || kept.contains(&step.key()) {
                kept.extend(step.awaited_steps().chain([step.key()]));
            }
        }

        self.steps.retain(|step| kept.contains(&step.key()));
        self.missing_listen_targets.retain(|missing| kept.contains(&(missing.state, false)));
        self.listing.retain(|state| kept.contains(&(*state, false)));
        self.listeners.retain(|(listener, _)| kept.contains(&(*listener, false)));
    }
}

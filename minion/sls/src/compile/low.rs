//! Single states, and the ordered list of them.

use super::high::{Body, Declaration};
use super::order::Step;
use crate::data::{Value, items, list_of, map_of, pairs, text};
use crate::error::Place;
use indexmap::IndexMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The state modules that react to `watch`. For all others it is a `require`.
const WATCHING: [&str; 12] = [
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
    "test",
];

/// One call of a state function, which Salt calls a low chunk.
#[derive(Debug, Clone)]
pub struct State {
    /// The ID of its declaration.
    pub id: String,
    /// What it manages.
    pub name: String,
    /// `file` of `file.managed`.
    pub module: String,
    /// `managed` of `file.managed`.
    pub function: String,
    /// The SLS that declares it.
    pub sls: String,
    /// Where that does so.
    pub place: Place,
    /// All of it under Salt's keys: arguments, requisites, `__id__`, `__env__` and so on.
    pub chunk: IndexMap<String, Value>,
    /// Its position among the `names` of its declaration, from 1; 0 without those.
    pub(super) name_order: u32,
    /// Whether its module reacts to `watch`.
    pub(super) reacts: bool,
}

/// The states of one run, in order.
#[derive(Debug, Clone)]
pub struct Low {
    pub(crate) states: Vec<Arc<State>>,
    pub(crate) steps: Vec<Step>,
    /// A listening state and the one that it listens to, as positions in `states`.
    pub(crate) listeners: Vec<(usize, usize)>,
}

impl State {
    /// The key of its result.
    pub fn tag(&self) -> String {
        [&self.module, &self.id, &self.name, &self.function].map(String::as_str).join("_|-")
    }

    /// `module.function`.
    pub fn full_function(&self) -> String {
        format!("{}.{}", self.module, self.function)
    }

    /// The items of an argument that is a list or a single value; none if it is not given.
    pub fn list(&self, name: &str) -> Vec<Value> {
        self.chunk.get(name).map(items).unwrap_or_default()
    }

    /// An argument as a truth value.
    pub fn flag(&self, name: &str) -> Option<bool> {
        self.chunk.get(name).map(Value::is_true)
    }

    /// The states of one body: one for each of its `names`.
    pub(super) fn expand(
        id: &str,
        declaration: &Declaration,
        module: &str,
        body: &Body,
    ) -> Vec<Self> {
        let head =
            [("state", module.into()), ("name", id.into())].into_iter().chain(declaration.origin());
        let mut shared: IndexMap<String, Value> =
            head.chain([("__id__", id.into())]).map(|(key, value)| (key.into(), value)).collect();
        let mut names = Vec::new();
        for (key, value) in body.arguments() {
            match key.as_str() {
                "names" => names.extend(items(&value)),
                "state" => {}
                "name" if value.as_str().is_none() => drop(shared.insert(key, id.into())),
                _ => drop(shared.insert(key, value)),
            }
        }

        let function = body.items.iter().find_map(Value::as_str).unwrap_or_default();
        let state = |(entry, name_order): (&Value, u32)| {
            let (name, own) =
                pairs(entry).into_iter().next().unwrap_or((entry.clone(), Value::UNDEFINED));
            let mut chunk = shared.clone();
            chunk.insert("name".into(), name);
            chunk
                .extend(items(&own).iter().flat_map(pairs).map(|(key, value)| (text(&key), value)));
            chunk.insert("fun".into(), function.into());

            let name = text(&chunk["name"]);
            let sls = declaration.sls.clone();
            let place = body.place.clone();
            Self {
                id: id.into(),
                name,
                module: module.into(),
                function: function.into(),
                sls,
                place,
                chunk,
                name_order,
                reacts: WATCHING.contains(&module),
            }
        };

        if names.is_empty() {
            return vec![state((&shared["name"], 0))];
        }

        let distinct = names.iter().enumerate().filter(|(at, name)| !names[..*at].contains(name));
        distinct.map(|(_, name)| name).zip(1..).map(state).collect()
    }

    /// Turns `watch` into `require` where the module cannot react.
    pub(super) fn settle_watch(&mut self) {
        for (watch, require) in [("watch", "require"), ("watch_any", "require_any")] {
            if !self.reacts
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
    /// The states in the order in which they run.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        self.steps.iter().filter(|step| !step.trial).map(|step| &*self.states[step.state])
    }

    /// As `state.show_lowstate` gives it, in which the target of a `prereq` stands twice.
    pub fn show(&self) -> Value {
        list_of(self.steps.iter().map(|step| map_of(self.states[step.state].chunk.clone())))
    }

    /// Keeps the states of one ID and all that they wait for.
    pub fn retain_id(&mut self, id: &str) {
        let mut kept = BTreeSet::new();
        for step in self.steps.iter().rev() {
            if self.states[step.state].id == id || kept.contains(&step.key()) {
                kept.extend(step.awaited().chain([step.key()]));
            }
        }

        self.steps.retain(|step| kept.contains(&step.key()));
        self.listeners.retain(|(listener, _)| kept.contains(&(*listener, false)));
    }
}

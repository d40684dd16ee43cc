//! Resolves requisites and sorts states: by requisites first, then by `order`, and a state moves up
//! to its earliest dependent.
//!
//! `a: prereq: [b]` makes three steps: a trial of `b`, which only looks, then `a`, then `b`.

use super::high::all;
use super::low::{Low, State};
use super::requisite::{REQUISITES, Reference, Requisite};
use crate::data::{Value, fits, is_pattern, text};
use crate::error::Error;
use indexmap::IndexMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How far `last` stands behind the highest number.
const LAST: f64 = 1_000_000.0;

/// A state by its position, and whether its trial is meant.
type Key = (usize, bool);

/// One visit of a state.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub state: usize,
    /// It only asks whether the state would change something, for the states that have it as
    /// `prereq`.
    pub trial: bool,
    /// The states that it waits for.
    pub needs: BTreeSet<(Requisite, usize)>,
}

impl Step {
    pub(super) fn key(&self) -> Key {
        (self.state, self.trial)
    }

    pub(super) fn awaited(&self) -> impl Iterator<Item = Key> {
        self.needs.iter().map(|(requisite, state)| (*state, *requisite == Requisite::Prereq))
    }
}

impl Low {
    pub(super) fn order(states: impl Iterator<Item = State>) -> Result<Self, Vec<Error>> {
        let distinct: IndexMap<String, State> = states.map(|state| (state.tag(), state)).collect();
        let mut graph = Graph::new(distinct.into_values().collect());
        all((0..graph.states.len()).map(|state| graph.resolve(state)))?;

        let steps = graph.sort().map_err(|error| vec![error])?;
        let mut listeners = Vec::new();
        all(steps.iter().map(|step| {
            listeners.extend(
                graph.targets(step.state, "listen")?.into_iter().map(|source| (step.state, source)),
            );

            listeners.extend(
                graph
                    .targets(step.state, "listen_in")?
                    .into_iter()
                    .map(|listener| (listener, step.state)),
            );
            Ok(())
        }))?;

        Ok(Self { states: graph.states.into_iter().map(Arc::new).collect(), steps, listeners })
    }
}

#[derive(Default)]
struct Graph {
    states: Vec<State>,
    /// The states that a reference means, by its module and target.
    index: BTreeMap<(String, String), Vec<usize>>,
    steps: BTreeMap<Key, Step>,
    /// For each step those that wait for it, in the order of their declarations.
    dependents: BTreeMap<Key, Vec<(Requisite, Key)>>,
    /// The `order` of states that have none.
    cap: f64,
}

impl Graph {
    fn new(states: Vec<State>) -> Self {
        let mut graph = Self { cap: 1.0, ..Self::default() };
        for (at, state) in states.iter().enumerate() {
            let files = state
                .list("__sls_included_from__")
                .into_iter()
                .map(|sls| text(&sls))
                .chain([state.sls.clone()]);
            let names = ["id", &state.module]
                .into_iter()
                .flat_map(|module| [(module, state.id.clone()), (module, state.name.clone())]);
            for (module, target) in names.chain(files.map(|sls| ("sls", sls))) {
                graph.index.entry((module.into(), target)).or_default().push(at);
            }

            graph
                .steps
                .insert((at, false), Step { state: at, trial: false, needs: BTreeSet::new() });
            let order = state.chunk.get("order").and_then(Value::as_i64).unwrap_or(0) as f64;
            if order >= graph.cap {
                graph.cap = order + 100.0;
            }
        }

        Self { states, ..graph }
    }

    /// The states that the requisite `name` of a state lists.
    fn targets(&self, state: usize, name: &str) -> Result<Vec<usize>, Error> {
        let state = &self.states[state];
        let mut targets = Vec::new();
        for item in state.list(name) {
            let Some(Reference { module, target }) = Reference::parse(&item, &state.place)? else {
                continue;
            };

            let found: Vec<&usize> = if is_pattern(&target) {
                self.index
                    .iter()
                    .filter(|(key, _)| key.0 == module && fits(&target, &key.1))
                    .flat_map(|(_, found)| found)
                    .collect()
            } else {
                self.index.get(&(module.clone(), target.clone())).into_iter().flatten().collect()
            };

            if found.is_empty() && !(module == "sls" && is_pattern(&target)) {
                let id = &state.id;
                return Err(state.place.refuse(format!(
                    "Referenced state does not exist for requisite [{name}: ({module}: \
                     {target})] in state [{id}]"
                )));
            }

            targets.extend(found);
        }

        Ok(targets)
    }

    fn resolve(&mut self, state: usize) -> Result<(), Error> {
        self.states[state].settle_watch();
        for (name, requisite) in REQUISITES {
            for target in self.targets(state, name)? {
                if requisite == Requisite::Prereq {
                    self.states[state].chunk.insert("__prerequiring__".into(), true.into());
                    self.add_trial(target);
                    self.link((target, false), Requisite::Require, state);
                }
                self.link((state, true), requisite, target);
                self.link((state, false), requisite, target);
            }
        }
        Ok(())
    }

    /// A trial waits for what its state waits for.
    fn add_trial(&mut self, state: usize) {
        if self.steps.contains_key(&(state, true)) {
            return;
        }

        self.states[state].chunk.insert("__prereq__".into(), true.into());
        self.steps.insert((state, true), Step { state, trial: true, needs: BTreeSet::new() });
        for (requisite, target) in self.steps[&(state, false)].needs.clone() {
            self.link((state, true), requisite, target);
        }
    }

    /// Makes a step wait, if there is that step.
    fn link(&mut self, step: Key, requisite: Requisite, target: usize) {
        if self.steps.get_mut(&step).is_some_and(|step| step.needs.insert((requisite, target))) {
            self.dependents
                .entry((target, requisite == Requisite::Prereq))
                .or_default()
                .push((requisite, step));
        }
    }

    /// Kahn's algorithm, which takes the lowest rank among the steps that are ready.
    fn sort(&mut self) -> Result<Vec<Step>, Error> {
        let mut waiting: BTreeMap<Key, usize> =
            self.steps.iter().map(|(key, step)| (*key, step.needs.len())).collect();

        let free = waiting.iter().filter(|(_, needs)| **needs == 0);
        let mut ready: BTreeSet<_> = free.map(|(key, _)| (self.rank(*key), *key)).collect();
        let mut sorted = Vec::new();
        while let Some((_, key)) = ready.pop_first() {
            sorted.extend(self.steps.remove(&key));
            for (_, dependent) in self.dependents.remove(&key).unwrap_or_default() {
                if *waiting.entry(dependent).and_modify(|needs| *needs -= 1).or_default() == 0 {
                    ready.insert((self.rank(dependent), dependent));
                }
            }
        }

        self.circle().map_or(Ok(sorted), Err)
    }

    /// Settles the `order` of a step's state, and gives what the step is sorted by.
    fn rank(&mut self, key: Key) -> ([i64; 2], String, String) {
        let mut order = self.declared_order(key.0)
            + f64::from(std::mem::take(&mut self.states[key.0].name_order)) / 10_000.0;
        if order < 0.0 {
            order += self.cap + LAST;
        }

        let mut earliest = order;
        let mut weight = Requisite::Onfail;
        for (requisite, (dependent, _)) in self.dependents.get(&key).into_iter().flatten() {
            if *requisite >= weight {
                (earliest, weight) = (earliest.min(self.declared_order(*dependent)), *requisite);
            }
        }

        let state = &mut self.states[key.0];
        state.chunk.insert(
            "order".into(),
            if order.fract() == 0.0 { (order as i64).into() } else { order.into() },
        );
        let label = format!("{}{}{}", state.module, state.name, state.function);
        ([earliest, order].map(|order| (order * 1e6).round() as i64), label, state.tag())
    }

    fn declared_order(&self, state: usize) -> f64 {
        let order = self.states[state].chunk.get("order").cloned().unwrap_or_default();
        match order.as_str() {
            Some("first") => 0.0,
            Some("last") => self.cap + LAST,
            Some(_) | None => f64::try_from(order).unwrap_or(self.cap),
        }
    }

    /// A circle among the steps that sorting has left, each of which waits for another of them.
    fn circle(&self) -> Option<Error> {
        let mut path = Vec::new();
        let mut key = *self.steps.keys().next()?;
        while !path.contains(&key) {
            path.push(key);
            key = self.steps[&key].awaited().find(|awaited| self.steps.contains_key(awaited))?;
        }

        let circle = path
            .iter()
            .skip_while(|step| **step != key)
            .chain([&key])
            .map(|(state, _)| &self.states[*state]);
        let names: Vec<String> =
            circle.map(|state| format!("'{}' ({})", state.id, state.place)).collect();
        Some(
            self.states[key.0]
                .place
                .refuse(format!("Recursive requisites were found: {}", names.join(" waits for "))),
        )
    }
}
